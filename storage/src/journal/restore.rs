//! Applies journal entries to one log.
//!
//! A log syncs its segment before it rolls, truncates or closes it. An entry can therefore be
//! missing only from the newest segment, and only if the manifest still has the entry's generation.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use protocol_compat::batch::{BatchHeader, BatchIter};
use protocol_compat::ids::{Offset, TopicId, TopicPartition};

use crate::checkpointer::Checkpoints;
use crate::disk::{File, FileRef, FileSystem, OpenMode};
use crate::durable_offsets::Recorded;
use crate::failure::failed;
use crate::format::epoch_checkpoint::{self, EpochEntry};
use crate::format::journal::Entry;
use crate::format::manifest::{HeaderRules, Offsets, is_later_generation};
use crate::format::names::{self, EPOCH_CHECKPOINT, LOG_SUFFIX, MANIFEST, PartitionDirName};
use crate::log::evidence::{self, Evidence};
use crate::log::scan::intact_end;
use crate::log::tracker::replace_epoch_checkpoint;
use crate::log::{DirectoryFailed, tail};
use crate::mutation::Safeguard;
use crate::set_aside::{self, Reason};
use crate::{small_files, syncs, unreadable};

pub(super) fn read(file: &dyn File, position: u64, size: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; size];
    let count = file.read_at(&mut bytes, position)?;
    bytes.truncate(count);
    Ok(bytes)
}

/// Tells the entries that belong to a log from those that have been replaced.
enum History {
    Generation(u64),
    /// The manifest is gone, so another broker may have written to the log. An entry must then
    /// match the leader epochs, and may only extend the intact batches, which end at `end`.
    Unknown {
        rules: HeaderRules,
        end: (u64, Offset),
        /// The last generation that the log directory has recorded, or 0.
        generation: u64,
    },
}

/// The newest segment of a log.
pub(super) struct Target {
    name: TopicPartition,
    log_dir: PathBuf,
    pub(super) path: PathBuf,
    base: Offset,
    history: History,
    /// Batches before this offset are in synced segments.
    synced: Offset,
    /// The highest offset that an entry reports as durable.
    durable: Offset,
    /// The leader epochs of the manifest and of the entries, and whether the disk may lack some.
    epochs: Option<Vec<EpochEntry>>,
    has_unsynced_epochs: bool,
    file: Option<FileRef>,
    pub(super) needs_sync: bool,
    restored_bytes: u64,
    /// Holds the batches that cannot be applied to the log.
    stray: Option<(PathBuf, FileRef, Reason)>,
}

/// The base offset of a log without segments.
const NO_SEGMENT: Offset = Offset(i64::MAX);

impl Target {
    /// `holder` is the log directory that has the partition now, and `log_dir` that of the journal.
    pub(super) fn new(
        fs: &dyn FileSystem,
        [holder, log_dir]: [&Path; 2],
        checkpoints: &Checkpoints,
        name: TopicPartition,
    ) -> Result<Self, DirectoryFailed> {
        let dir = holder.join(names::partition_dir(&name.topic, name.partition));
        let evidence = Evidence::gather(fs, &dir, checkpoints, &name, false)?;
        let segments = evidence::segment_sizes(&evidence::list(fs, &dir)?);
        let recorded = checkpoints.durable().get(&name);
        let copy = evidence::read(fs, &dir.join(EPOCH_CHECKPOINT))?.unwrap_or_default();
        let copy = epoch_checkpoint::parse(&copy).unwrap_or_default();
        let last_in_copy = copy.last().copied();
        let history = if let Some(manifest) = &evidence.manifest {
            History::Generation(manifest.generation)
        } else if let Some(recorded) = recorded.filter(|_| segments.is_empty()) {
            History::Generation(recorded.generation)
        } else {
            History::Unknown {
                rules: HeaderRules { epochs: copy, ..HeaderRules::default() },
                end: (0, Offset(0)),
                generation: recorded.map_or(0, |it| it.generation),
            }
        };
        let epochs = evidence.manifest.map(|manifest| manifest.rules.epochs);
        let base = segments.last().map_or(NO_SEGMENT, |(base, _)| *base);
        Ok(Self {
            name,
            log_dir: log_dir.to_owned(),
            path: dir.join(names::file_name(base, LOG_SUFFIX)),
            base,
            history,
            synced: evidence.offsets.flushed,
            durable: Offset(0),
            has_unsynced_epochs: epochs
                .as_ref()
                .is_some_and(|it| it.last() != last_in_copy.as_ref()),
            epochs,
            file: None,
            needs_sync: false,
            restored_bytes: 0,
            stray: None,
        })
    }

    pub(super) fn apply(
        &mut self,
        fs: &dyn FileSystem,
        entry: &Entry,
        batches: &[u8],
    ) -> io::Result<()> {
        match &self.history {
            History::Generation(it) if is_later_generation(entry.generation, *it) => {
                // The directory was replaced by an older copy, or the checkpoint is older.
                let reason = if self.base == NO_SEGMENT {
                    Reason::Unreplayed
                } else {
                    Reason::JournalConflict
                };
                return self.set_aside(fs, entry, batches, reason);
            }
            History::Generation(generation) if *generation != entry.generation => return Ok(()),
            History::Generation(_) => self.durable = self.durable.max(entry.durable),
            History::Unknown { rules, generation, .. }
                if matches_epochs(
                    rules,
                    batches,
                    !is_later_generation(*generation, entry.generation),
                ) => {}
            History::Unknown { .. } => {
                return self.set_aside(fs, entry, batches, Reason::JournalConflict);
            }
        }
        if (self.base == NO_SEGMENT || entry.segment > self.base)
            && let Some(last) = BatchIter::new(batches).map_while(Result::ok).last()
            && last.header.next_offset() > self.synced
            && !Safeguard::ProofOfDeletion.is_disabled()
        {
            // If the missing files return, the log must not open without these batches.
            self.durable = self.durable.max(last.header.next_offset());
            return self.set_aside(fs, entry, batches, Reason::Unreplayed);
        }
        if self.is_synced(entry, batches) {
            return Ok(());
        }
        self.has_unsynced_epochs |= self.add_epochs(batches);
        let position = u64::from(entry.position);
        let file = self.open(fs, position)?;
        let mut found = vec![0; batches.len()];
        let count = unreadable::read_around(fs, &self.path, &*file, &mut found, position)?;
        found.truncate(count);
        if found == batches {
            return Ok(());
        }
        if let History::Unknown { rules, end, .. } = &mut self.history {
            *end = intact_end(&*file, *end)?;
            let (end, next_offset) = *end;
            let equal = found.iter().zip(batches).take_while(|(a, b)| a == b).count();
            let extends = BatchIter::new(batches).map_while(Result::ok).any(|batch| {
                batch.position <= equal
                    && position + batch.position as u64 == end
                    && batch.header.base_offset >= next_offset
            });
            if !extends || rules.epochs.is_empty() {
                return self.set_aside(fs, entry, batches, Reason::JournalConflict);
            }
        }
        (self.needs_sync, self.restored_bytes) = (true, self.restored_bytes + batches.len() as u64);
        match file.write_all_at(&[Bytes::copy_from_slice(batches)], position) {
            // A write of part of an unreadable block fails too. The log then opens as damaged.
            Err(error)
                if unreadable::is_media_error(&error)
                    && read(&*file, position, batches.len()).is_err() =>
            {
                let last = BatchIter::new(batches).map_while(Result::ok).last();
                self.durable =
                    last.map_or(self.durable, |it| self.durable.max(it.header.next_offset()));
                self.set_aside(fs, entry, batches, Reason::Unreplayed)
            }
            written => written,
        }
    }

    /// Fails if the segment lacks the entry.
    pub(super) fn compare(
        &mut self,
        fs: &dyn FileSystem,
        entry: &Entry,
        batches: &[u8],
    ) -> io::Result<()> {
        let is_replaced = matches!(self.history, History::Generation(it) if it != entry.generation);
        if is_replaced || self.is_synced(entry, batches) {
            return Ok(());
        }
        let file = self.file.take().map_or_else(|| fs.open(&self.path, OpenMode::Read), Ok)?;
        let found = read(&**self.file.insert(file), entry.position.into(), batches.len())?;
        let is_held = found == batches && !self.add_epochs(batches);
        if is_held { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    /// Returns whether the batches start a leader epoch that the manifest lacks.
    fn add_epochs(&mut self, batches: &[u8]) -> bool {
        let Some(epochs) = &mut self.epochs else { return false };
        let starts = BatchIter::new(batches).map_while(Result::ok).map(|batch| EpochEntry {
            epoch: batch.header.partition_leader_epoch,
            start_offset: batch.header.base_offset,
        });
        starts.filter(|start| start.add_to(epochs)).count() > 0
    }

    fn is_synced(&self, entry: &Entry, batches: &[u8]) -> bool {
        entry.segment != self.base
            || BatchHeader::parse(batches).is_ok_and(|it| it.base_offset < self.synced)
    }

    fn open(&mut self, fs: &dyn FileSystem, position: u64) -> io::Result<FileRef> {
        if let Some(file) = &self.file {
            return Ok(file.clone());
        }
        let file = fs.open(&self.path, OpenMode::ReadWrite)?;
        // After a failed sync, the page cache shows bytes that the disk does not have.
        self.needs_sync = file.sync_data().is_err();
        file.drop_cached(position)?;
        Ok(self.file.insert(file).clone())
    }

    /// The batches may have been acknowledged, and the journal has their only copy.
    fn set_aside(
        &mut self,
        fs: &dyn FileSystem,
        entry: &Entry,
        batches: &[u8],
        reason: Reason,
    ) -> io::Result<()> {
        let (_, file, _) = match &self.stray {
            Some(stray) => stray,
            None => {
                let (path, file) = set_aside::create_for_entries(
                    fs,
                    &self.log_dir,
                    &self.name.topic,
                    entry,
                    reason,
                )?;
                self.stray.insert((path, file, reason))
            }
        };
        file.write_all_at(&[Bytes::copy_from_slice(batches)], file.size()?)
    }

    pub(super) fn has_set_aside(&self) -> bool {
        self.stray.is_some()
    }

    /// Makes the changes durable. Returns the number of restored bytes.
    pub(super) fn finish(
        self,
        fs: &dyn FileSystem,
        topic_id: TopicId,
        checkpoints: &Checkpoints,
    ) -> Result<u64, DirectoryFailed> {
        if let (Some(epochs), Some(dir), true) =
            (self.epochs, self.path.parent(), self.has_unsynced_epochs)
        {
            update_epochs(fs, dir, |known| *known = epochs)?;
        }
        if let Some(file) = self.file.filter(|_| self.needs_sync) {
            file.sync_data().map_err(|cause| failed("sync of", &self.path, cause))?;
        }
        if let Some((path, file, reason)) = self.stray {
            file.sync_data().map_err(|cause| failed("sync of", &path, cause))?;
            let (partition, set_aside) = (&self.name, path.display());
            if reason == Reason::Unreplayed {
                set_aside::warn_unreplayed(partition, &path);
            } else {
                tracing::warn!(
                    %partition, %set_aside,
                    "journaled records conflict with the log and were set aside: \
                     they are lost to consumers if they were acknowledged"
                );
            }
        }
        if let (History::Generation(generation), Some(dir)) = (self.history, self.path.parent()) {
            evidence::sync_generation(fs, dir, generation, checkpoints.durable().get(&self.name))?;
            let (offsets, journaled) = (Offsets::default(), self.durable);
            checkpoints
                .durable()
                .merge(self.name, Recorded { topic_id, generation, offsets, journaled });
        }
        Ok(self.restored_bytes)
    }
}

/// Durably edits the leader epochs of a log that has a manifest.
fn update_epochs(
    fs: &dyn FileSystem,
    dir: &Path,
    edit: impl FnOnce(&mut Vec<EpochEntry>),
) -> Result<(), DirectoryFailed> {
    let Some(mut manifest) = evidence::read_manifest(fs, dir)? else { return Ok(()) };
    edit(&mut manifest.rules.epochs);
    let path = dir.join(MANIFEST);
    let replaced = small_files::replace(fs, &path, manifest.encode());
    replaced.map_err(|cause| failed("writing of", &path, cause))?;
    syncs::alone(async |syncs| replace_epoch_checkpoint(syncs, fs, dir, &manifest).await)
}

/// Appends journaled records that an earlier replay set aside to their logs, where these have
/// returned to one of `holders`. Returns the number of restored bytes.
pub(super) fn resume(
    fs: &dyn FileSystem,
    log_dir: &Path,
    holders: &[&Path],
) -> Result<u64, DirectoryFailed> {
    let mut restored_bytes = 0;
    for entry in evidence::list(fs, log_dir)? {
        let stray = log_dir.join(&entry.name);
        let is_waiting = entry.is_dir
            && set_aside::is_stray(&entry.name)
            && set_aside::read_note(fs, &stray).is_ok_and(|it| it.0 == Reason::Unreplayed);
        let Some(name) = PartitionDirName::parse(&entry.name).filter(|_| is_waiting) else {
            continue;
        };
        // The id in the name begins with the generation.
        let id = entry.name.rsplit('.').next().and_then(|id| id.get(..16));
        let Some(generation) = id.and_then(|id| u64::from_str_radix(id, 16).ok()) else { continue };
        let name = names::partition_dir(&name.topic, name.partition);
        let returned = holders.iter().map(|holder| holder.join(&name)).find(|dir| {
            matches!(evidence::read_manifest(fs, dir), Ok(Some(it)) if it.generation == generation)
        });
        let Some(dir) = returned else { continue };
        let newest = evidence::segment_sizes(&evidence::list(fs, &dir)?).pop();
        let Some(((base, _), (_, source))) = newest.zip(tail::segments(fs, &stray)?.pop()) else {
            continue;
        };
        let path = dir.join(names::file_name(base, LOG_SUFFIX));
        restored_bytes += tail::extend(fs, (base, &path), &source)
            .map_err(|cause| failed("journal replay to", &path, cause))?;
        if let tail::End::Batch(last) = tail::end(fs, &stray)?
            && tail::holds(fs, &dir, &last)?
        {
            let starts =
                tail::epochs(fs, &source).map_err(|cause| failed("reading of", &source, cause))?;
            update_epochs(fs, &dir, |known| starts.iter().for_each(|it| _ = it.add_to(known)))?;
            tracing::info!(dir = %dir.display(), "restored journaled records that were set aside");
            fs.remove_dir_all(&stray).map_err(|cause| failed("removal of", &stray, cause))?;
        }
    }
    Ok(restored_bytes)
}

/// An offset and a leader epoch identify a batch. Epochs below the log start are unknown, and so
/// are those since the last sync, unless a truncation has removed their batches.
fn matches_epochs(rules: &HeaderRules, batches: &[u8], is_untruncated: bool) -> bool {
    BatchIter::new(batches).map_while(Result::ok).all(|batch| {
        let (epoch, offset) = (batch.header.partition_leader_epoch, batch.header.base_offset);
        let is_new =
            rules.epochs.last().is_some_and(|it| it.epoch < epoch && it.start_offset <= offset);
        (is_new && is_untruncated)
            || rules.epoch_at(batch.header.last_offset()).is_none_or(|it| it == epoch)
    })
}
