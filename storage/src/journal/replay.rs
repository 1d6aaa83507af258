//! Restores segments from the journals of a log directory, before any log is opened.
//!
//! A log syncs its segment before it rolls, truncates or closes it. An entry can therefore be
//! missing only from the newest segment, and only if the manifest still has the entry's generation.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use protocol_compat::batch::{BatchHeader, BatchIter};
use protocol_compat::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

use crate::checkpointer::Checkpoints;
use crate::dirs::{current_partitions, failed};
use crate::disk::{File, FileRef, FileSystem, OpenMode};
use crate::durable_offsets::Recorded;
use crate::format::epoch_checkpoint;
use crate::format::journal::{self, BLOCK, Entry, FrameHeader, Layout, MARKS};
use crate::format::manifest::{HeaderRules, Offsets};
use crate::format::names::{self, EPOCH_CHECKPOINT, LOG_SUFFIX};
use crate::log::DirectoryFailed;
use crate::log::evidence::{self, Evidence};

type Result<T> = std::result::Result<T, DirectoryFailed>;
type Key = (TopicId, PartitionIndex);

/// The names of the journals in a log directory.
pub(crate) fn find(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<String>> {
    let files = evidence::list(fs, dir)?.into_iter().filter(|entry| !entry.is_dir);
    Ok(files.map(|entry| entry.name).filter(|name| name.starts_with(journal::PREFIX)).collect())
}

/// Durably removes the journals. Their entries must be in synced segments.
pub(crate) fn remove(fs: &dyn FileSystem, dir: &Path) -> Result<()> {
    find(fs, dir)?.into_iter().try_for_each(|name| {
        let path = dir.join(name);
        let removed = fs.remove_file(&path).and_then(|()| fs.sync_dir(dir));
        removed.map_err(|cause| failed("removal of", &path, cause))
    })
}

/// Replays and removes every journal. Returns whether a segment was changed. The call can be
/// repeated after a crash or an error.
pub(crate) fn run(fs: &dyn FileSystem, dir: &Path, checkpoints: &Checkpoints) -> Result<bool> {
    let mut replay = Replay { fs, dir, checkpoints, names: None, logs: BTreeMap::new() };
    let (journals, mut is_damaged) = (find(fs, dir)?, false);
    for name in &journals {
        let path = dir.join(name);
        let missing_frames = replay.journal(&path, name)?;
        if missing_frames > 0 {
            is_damaged = true;
            tracing::error!(
                path = %path.display(), missing_frames,
                "the journal is damaged: after a power loss, this replica may lack its last records"
            );
        }
    }
    let mut restored_bytes = 0;
    for (key, log) in replay.logs {
        restored_bytes += log.map_or(Ok(0), |log| log.finish(key.0, checkpoints))?;
    }
    checkpoints.durable().journals_replayed();
    if is_damaged {
        // Only these offsets will show which logs have lost records.
        checkpoints.write()?;
    }
    if !journals.is_empty() {
        remove(fs, dir)?;
        tracing::info!(path = %dir.display(), restored_bytes, "replayed the journal");
    }
    Ok(restored_bytes > 0)
}

struct Reader<'a> {
    file: FileRef,
    path: &'a Path,
    layout: Layout,
}

impl Reader<'_> {
    fn read(&self, position: u64, size: usize) -> Result<Vec<u8>> {
        read(&*self.file, position, size).map_err(|cause| failed("reading of", self.path, cause))
    }

    /// The first sequence and the position of each region that has frames, oldest first.
    fn regions(&self) -> Result<Vec<(u64, u64)>> {
        let (Layout { region_bytes, salt }, mut regions) = (self.layout, Vec::new());
        for position in (0..).map(|index| self.layout.region_position(index)) {
            let block = self.read(position, BLOCK)?;
            let first = match FrameHeader::parse(salt, &block) {
                _ if block.is_empty() => break,
                Some((header, ..)) => Some(header),
                None => {
                    let region = self.read(position, region_bytes)?;
                    journal::frames(salt, &region).map(|(header, _)| header).next()
                }
            };
            regions.extend(first.map(|header| (header.sequence, position)));
        }
        regions.sort_unstable();
        Ok(regions)
    }
}

fn read(file: &dyn File, position: u64, size: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; size];
    let count = file.read_at(&mut bytes, position)?;
    bytes.truncate(count);
    Ok(bytes)
}

struct Replay<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    checkpoints: &'a Checkpoints,
    /// The partitions of the directory, once an entry needs them.
    names: Option<BTreeMap<Key, TopicPartition>>,
    /// `None` for a log that was deleted or moved.
    logs: BTreeMap<Key, Option<Target>>,
}

impl Replay<'_> {
    /// Returns how many frames were durable and needed, but are not intact.
    fn journal(&mut self, path: &Path, name: &str) -> Result<u64> {
        let unreadable = |cause| failed("replay of", path, cause);
        let layout = Layout::parse(name).ok_or_else(|| {
            let advice = "unknown journal format: start and stop the Kelda version that wrote it";
            unreadable(io::Error::other(advice))
        })?;
        let reader =
            Reader { file: self.fs.open_uncached(path).map_err(unreadable)?, path, layout };
        let (mut needed, mut durable) = (1, 1);
        for (mark, _) in journal::frames(layout.salt, &reader.read(0, MARKS * BLOCK)?) {
            (needed, durable) = (mark.needed.max(needed), mark.durable.max(durable));
        }
        let (regions, mut intact) = (reader.regions()?, Vec::new());
        let first = regions.partition_point(|(sequence, _)| *sequence <= needed).saturating_sub(1);
        for (_, position) in &regions[first..] {
            let region = reader.read(*position, layout.region_bytes)?;
            for (header, body) in journal::frames(layout.salt, &region) {
                (needed, durable) = (header.needed.max(needed), header.durable.max(durable));
                if header.sequence >= needed {
                    intact.push(header.sequence);
                    journal::entries(body)
                        .try_for_each(|(entry, data)| self.entry(&entry, data))?;
                }
            }
        }
        intact.retain(|sequence| (needed..durable).contains(sequence));
        Ok(durable.saturating_sub(needed).saturating_sub(intact.len() as u64))
    }

    fn entry(&mut self, entry: &Entry, batches: &[u8]) -> Result<()> {
        let Self { fs, dir, checkpoints, .. } = *self;
        let key = (entry.topic_id, entry.partition);
        let log = match self.logs.entry(key) {
            Occupied(known) => known.into_mut(),
            Vacant(new) => {
                let names = self.names.take().map_or_else(|| partitions_by_id(fs, dir), Ok)?;
                let name = self.names.insert(names).remove(&key);
                new.insert(name.map(|name| Target::new(fs, dir, checkpoints, name)).transpose()?)
            }
        };
        let Some(log) = log else { return Ok(()) };
        log.apply(fs, entry, batches).map_err(|cause| failed("journal replay to", &log.path, cause))
    }
}

fn partitions_by_id(fs: &dyn FileSystem, dir: &Path) -> Result<BTreeMap<Key, TopicPartition>> {
    let mut by_id = BTreeMap::new();
    for name in current_partitions(fs, dir)? {
        let path = dir.join(names::partition_dir(&name.topic, name.partition));
        by_id.extend(evidence::topic_id(fs, &path)?.map(|id| ((id, name.partition), name)));
    }
    Ok(by_id)
}

/// Tells the entries that belong to a log from those that a truncation has replaced.
enum History {
    Generation(u64),
    /// The manifest is gone, so another broker may have written to the log. An offset and a leader
    /// epoch still identify a batch.
    Epochs(HeaderRules),
}

/// The newest segment of a log.
struct Target {
    name: TopicPartition,
    path: PathBuf,
    base: Offset,
    history: History,
    /// Batches before this offset are in synced segments.
    synced: Offset,
    /// The highest offset that an entry reports as durable.
    durable: Offset,
    file: Option<FileRef>,
    needs_sync: bool,
    restored_bytes: u64,
    first_rejected: Option<Offset>,
}

impl Target {
    fn new(
        fs: &dyn FileSystem,
        dir: &Path,
        checkpoints: &Checkpoints,
        name: TopicPartition,
    ) -> Result<Self> {
        let dir = dir.join(names::partition_dir(&name.topic, name.partition));
        let evidence = Evidence::gather(fs, &dir, checkpoints, &name, false)?;
        let history = if let Some(manifest) = &evidence.manifest {
            History::Generation(manifest.generation)
        } else {
            let file = evidence::read(fs, &dir.join(EPOCH_CHECKPOINT))?.unwrap_or_default();
            let epochs = epoch_checkpoint::parse(&file).unwrap_or_default();
            History::Epochs(HeaderRules { epochs, ..HeaderRules::default() })
        };
        let segments = evidence::segment_sizes(&evidence::list(fs, &dir)?);
        let base = segments.last().map_or(Offset(i64::MAX), |(base, _)| *base);
        Ok(Self {
            name,
            path: dir.join(names::file_name(base, LOG_SUFFIX)),
            base,
            history,
            synced: evidence.offsets.flushed,
            durable: Offset(0),
            file: None,
            needs_sync: false,
            restored_bytes: 0,
            first_rejected: None,
        })
    }

    fn belongs(&mut self, entry: &Entry, batches: &[u8]) -> bool {
        match &self.history {
            History::Generation(generation) if *generation != entry.generation => false,
            History::Generation(_) => {
                self.durable = self.durable.max(entry.durable);
                true
            }
            History::Epochs(rules) => {
                let mut headers = BatchIter::new(batches).map_while(|it| Some(it.ok()?.header));
                let replaced = headers.find(|header| {
                    let epoch = rules.epoch_at(header.last_offset());
                    epoch.is_some_and(|epoch| epoch != header.partition_leader_epoch)
                });
                self.first_rejected = self.first_rejected.or_else(|| Some(replaced?.base_offset));
                replaced.is_none() && !rules.epochs.is_empty()
            }
        }
    }

    fn apply(&mut self, fs: &dyn FileSystem, entry: &Entry, batches: &[u8]) -> io::Result<()> {
        let is_synced = BatchHeader::parse(batches).is_ok_and(|it| it.base_offset < self.synced);
        if !self.belongs(entry, batches) || is_synced || entry.segment != self.base {
            return Ok(());
        }
        let position = u64::from(entry.position);
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = fs.open(&self.path, OpenMode::ReadWrite)?;
                // After a failed sync, the page cache shows bytes that the disk does not have.
                // The comparison below finds them once the cache is dropped.
                self.needs_sync = file.sync_data().is_err();
                file.drop_cached(position)?;
                self.file.insert(file)
            }
        };
        if read(&**file, position, batches.len())? != batches {
            file.write_all_at(&[Bytes::copy_from_slice(batches)], position)?;
            self.restored_bytes += batches.len() as u64;
        }
        Ok(())
    }

    /// Returns the number of restored bytes.
    fn finish(self, topic_id: TopicId, checkpoints: &Checkpoints) -> Result<u64> {
        if let Some(file) = self.file.filter(|_| self.needs_sync || self.restored_bytes > 0) {
            file.sync_data().map_err(|cause| failed("sync of", &self.path, cause))?;
        }
        if let Some(offset) = self.first_rejected {
            tracing::warn!(
                partition = %self.name, %offset,
                "discarded journal entries: another broker has continued the log without them"
            );
        }
        if let History::Generation(generation) = self.history {
            let (offsets, journaled) = (Offsets::default(), self.durable);
            checkpoints
                .durable()
                .merge(self.name, Recorded { topic_id, generation, offsets, journaled });
        }
        Ok(self.restored_bytes)
    }
}
