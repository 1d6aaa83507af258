//! What a log's jobs do on a pool thread. Each works on what it was given and tells what came of it.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::{Offset, Timestamp};

use super::DirectoryFailed;
use super::files::{SavedEntries, SegmentFiles};
use super::segment::IndexBytes;
use super::tracker::Tracker;
use super::write::{Mark, Opened};
use crate::disk::{File, FileRef, FileSystem, OpenMode};
use crate::failure::{failed, is_disk_full};
use crate::format::journal::BLOCK;
use crate::format::manifest::{HeaderRules, SegmentEntry};
use crate::format::names::{
    self, DELETED_SUFFIX, EPOCH_CHECKPOINT, INDEX_SUFFIX, LOG_SUFFIX, PARTITION_METADATA,
    SNAPSHOT_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX,
};
use crate::format::producer_snapshot::{self, ProducerEntry};
use crate::format::{offset_index, time_index, txn_index};
use crate::small_files::{self, if_present};
use crate::syncs::{self, Syncs};

/// What a save reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct SavedUpTo {
    /// Base of the segment whose indexes were saved.
    pub(super) segment: Offset,
    /// Entries that stand in its files now.
    pub(super) entries: SavedEntries,
    /// The size and the largest timestamp of the segment up to the saved offset.
    pub(super) size: u32,
    pub(super) max_timestamp: Option<(Timestamp, Offset)>,
    /// Data, indexes and producers before this are durable.
    pub(super) upto: Offset,
    /// Bytes of the log before that, by the log's own count.
    pub(super) mark: u64,
    /// Whether the segment is complete.
    pub(super) sealed: bool,
    /// The producer snapshot that was written.
    pub(super) snapshot: Option<Offset>,
    /// An earlier snapshot that stays, because the records after it may yet be truncated.
    pub(super) fallback: Option<Offset>,
}

/// Makes the files of a new segment, with space for `reserve` bytes where the file system has it.
/// Returns the reserved bytes.
pub(super) fn roll(files: &SegmentFiles, reserve: u64) -> Result<u64, DirectoryFailed> {
    let log = make(files)?;
    // Nothing in the segment may count as durable before its name is.
    small_files::sync_dir(&*files.fs, &files.dir)?;
    let reserved = reserve > 0 && log.reserve(0, reserve).is_ok();
    Ok(if reserved { reserve } else { 0 })
}

/// Makes the files of a new segment; their names are not durable yet.
pub(super) fn make(files: &SegmentFiles) -> Result<FileRef, DirectoryFailed> {
    let mut log = None;
    for suffix in [TIME_INDEX_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX] {
        let path = files.path(suffix);
        let file = files
            .fs
            .open(&path, OpenMode::Truncate)
            .map_err(|cause| failed("creation of", &path, cause))?;
        log = Some(file);
    }
    let log = log.expect("the last file of the loop");
    files.set_log(log.clone());
    Ok(log)
}

/// Which names may still be lost in a power cut.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Unsynced {
    /// None.
    Nothing,
    /// Those of files in the partition's directory; and files that were removed may come back.
    Files,
    /// The directory's own, too.
    Directory,
}

/// What must be durable before anything is appended. It is made so no earlier: a partition costs no sync until it is written
/// to, be it one of thousands that are created at once or that are opened after a crash.
#[derive(Debug)]
pub(super) struct Settle {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: Arc<Path>,
    pub(super) names: Unsynced,
    /// `partition.metadata`, where there is none yet.
    pub(super) identity: Option<Vec<u8>>,
    /// Where leader epochs begin, where that has changed: it must be known once their records are.
    pub(super) epochs: Option<Vec<u8>>,
    pub(super) tracker: Option<Arc<Tracker>>,
    /// The rules that the next batches follow; `None` if no batch follows.
    pub(super) rules: Option<HeaderRules>,
    /// The recovery point and the log end, if the directory's checkpoints may exceed them.
    pub(super) limits: Option<(Offset, Offset)>,
    /// Segments to sync first.
    pub(super) unsynced: Vec<Arc<SegmentFiles>>,
}

impl Settle {
    /// As [`Self::run`] if only the leader epochs have changed. One new epoch needs no sync.
    pub(super) fn start_epoch(self) -> Result<(), DirectoryFailed> {
        if let (Some(tracker), Some(rules)) = (&self.tracker, &self.rules)
            && tracker.lock()?.add_epoch(&rules.epochs)?
        {
            return Ok(());
        }
        syncs::alone(async |syncs| self.run(syncs).await)
    }

    pub(super) async fn run(mut self, syncs: &Syncs) -> Result<(), DirectoryFailed> {
        let (fs, dir, names) = (self.fs.clone(), self.dir.clone(), self.names);
        let (tracker, rules) = (self.tracker.take(), self.rules.take());
        if let Some(tracker) = &tracker {
            tracker.sync_epochs_with(syncs).await?;
        }
        sync_segments(&self.unsynced)?;
        if let (Some(tracker), Some((recovery_point, end))) = (&tracker, self.limits) {
            tracker.lower_checkpoints(recovery_point, end)?;
        }
        let locked = tracker.as_deref().map(Tracker::lock).transpose()?;
        self.write(syncs).await?;
        let is_synced = match (locked, rules) {
            (Some(mut locked), Some(rules)) => {
                locked
                    .update_with(syncs, |manifest| {
                        // Compaction raises this offset from another job.
                        let contiguous_from =
                            manifest.rules.contiguous_from.max(rules.contiguous_from);
                        manifest.rules = HeaderRules { contiguous_from, ..rules };
                    })
                    .await?
            }
            _ => false,
        };
        let parent = dir.parent().filter(|_| names == Unsynced::Directory);
        for dir in [(!is_synced).then_some(&*dir), parent].into_iter().flatten() {
            syncs.dir(&*fs, dir).await.map_err(|cause| failed("sync of", dir, cause))?;
        }
        Ok(())
    }

    /// Writes the files; durable once the directory is synced.
    async fn write(self, syncs: &Syncs) -> Result<(), DirectoryFailed> {
        for (name, bytes) in [(PARTITION_METADATA, self.identity), (EPOCH_CHECKPOINT, self.epochs)]
        {
            let Some(bytes) = bytes else { continue };
            let path = self.dir.join(name);
            syncs
                .put(&*self.fs, &path, bytes)
                .await
                .map_err(|cause| failed("writing of", &path, cause))?;
        }
        Ok(())
    }
}

pub(super) fn sync_segments(segments: &[Arc<SegmentFiles>]) -> Result<(), DirectoryFailed> {
    segments.iter().try_for_each(|files| {
        files.sync().map_err(|cause| failed("sync of", &files.path(LOG_SUFFIX), cause))
    })
}

/// Prepares a synced segment for direct writes into `space`, which starts where its records end at
/// `offset`.
pub(super) fn open_direct(
    files: &SegmentFiles,
    offset: Offset,
    space: Range<u64>,
) -> Result<Option<Opened>, DirectoryFailed> {
    files.tracker.as_deref().map_or(Ok(()), Tracker::sync_epochs)?;
    let open = || {
        let file = files.open_log()?;
        let direct = files.open_direct(&*file).ok_or(io::ErrorKind::Unsupported)?;
        let used = usize::try_from(space.start % BLOCK as u64).unwrap_or(0);
        // If the device needs another alignment, this read makes the handle use the page cache.
        let mut partial_block = vec![0; BLOCK];
        if direct.handle().read_at(&mut partial_block, space.start - used as u64)? < used {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        partial_block.truncate(used);
        let end = Mark { offset, position: u32::try_from(space.start).map_err(io::Error::other)? };
        extend(&*file, space.clone())?;
        io::Result::Ok(Opened { file: direct, partial_block, end, size: space.end })
    };
    Ok(open().inspect_err(|error| tracing::debug!(%error, "not writing directly")).ok())
}

/// Adds allocated space to the end of a file. It reads as zeros.
pub(super) fn extend(file: &dyn File, space: Range<u64>) -> io::Result<()> {
    file.reserve(space.start, space.end - space.start)?;
    file.set_len(space.end)
}

/// Cuts a segment to its data, durably: nothing may come after zeros, for Kafka would cut the log there.
pub(super) fn cut(files: &SegmentFiles, size: u64) -> Result<(), DirectoryFailed> {
    syncs::alone(async |syncs| cut_with(syncs, files, size).await)
}

async fn cut_with(syncs: &Syncs, files: &SegmentFiles, size: u64) -> Result<(), DirectoryFailed> {
    let cut = async {
        let file = files.open_log()?;
        file.set_len(size)?;
        syncs.file(file).await
    };
    cut.await.map_err(|cause| failed("truncation of", &files.path(LOG_SUFFIX), cause))
}

/// What is to be made durable of a segment whose data is durable.
#[derive(Debug)]
pub(super) struct Save {
    pub(super) files: Arc<SegmentFiles>,
    pub(super) index: IndexBytes,
    /// The contents of the snapshot, if `upto` names one.
    pub(super) producers: Vec<ProducerEntry>,
    /// Snapshots that this one makes needless.
    pub(super) old_snapshots: Vec<Offset>,
    /// The size of a complete segment that holds more space than that.
    pub(super) release: Option<u64>,
    pub(super) upto: SavedUpTo,
}

impl Save {
    /// Leaves the producers in place, so that a failed save can be queued again.
    pub(super) async fn run(&mut self, syncs: &Syncs) -> Result<SavedUpTo, DirectoryFailed> {
        let (index, upto) = (std::mem::take(&mut self.index), self.upto);
        let Self { files, producers, old_snapshots, release, .. } = self;
        let SavedUpTo { size, max_timestamp, snapshot, .. } = upto;
        let indexes = files.tracker.as_ref().map(|_| index.checksums(files)).transpose();
        let indexes = indexes.map_err(|cause| failed("reading of", &files.dir, cause))?;
        let is_written = snapshot.is_some() || !index.is_empty();
        save_index(syncs, files, index).await?;
        let fs = &*files.fs;
        if let Some(offset) = snapshot {
            producers.sort_unstable_by_key(|producer| producer.producer_id);
            let bytes = producer_snapshot::encode(producers);
            let path = files.dir.join(names::file_name(offset, SNAPSHOT_SUFFIX));
            syncs
                .put(fs, &path, bytes)
                .await
                .map_err(|cause| failed("writing of", &path, cause))?;
        }
        let mut is_synced = false;
        // A log that nobody wrote to costs a clean stop nothing.
        if let (Some(tracker), Some(indexes), Offset(1..)) = (&files.tracker, indexes, upto.upto) {
            let entry = SegmentEntry { end: upto.upto, size, max_timestamp, indexes };
            is_synced = tracker.lock()?.add_segment(syncs, files.base, entry).await?;
        }
        if is_written && !is_synced {
            syncs
                .dir(fs, &files.dir)
                .await
                .map_err(|cause| failed("sync of", &files.dir, cause))?;
        }
        for &offset in &*old_snapshots {
            small_files::remove(fs, &files.dir.join(names::file_name(offset, SNAPSHOT_SUFFIX)))?;
        }
        if let Some(size) = *release {
            cut_with(syncs, files, size).await?;
        }
        Ok(upto)
    }
}

/// Appends entries to the index files of a segment and syncs them.
pub(super) async fn save_index(
    syncs: &Syncs,
    files: &SegmentFiles,
    index: IndexBytes,
) -> Result<(), DirectoryFailed> {
    let IndexBytes { from, points, times, aborted } = index;
    let parts = [
        (INDEX_SUFFIX, from.points * offset_index::ENTRY_BYTES, points),
        (TIME_INDEX_SUFFIX, from.times * time_index::ENTRY_BYTES, times),
        (TXN_INDEX_SUFFIX, from.aborted * txn_index::ENTRY_BYTES, aborted),
    ];
    for (suffix, position, bytes) in parts {
        if bytes.is_empty() {
            continue;
        }
        let path = files.path(suffix);
        let write = async {
            let file = files.fs.open(&path, OpenMode::Create)?;
            file.write_all_at(&[Bytes::from(bytes)], position as u64)?;
            syncs.file(file).await
        };
        write.await.map_err(|cause| failed("writing of", &path, cause))?;
    }
    Ok(())
}

/// The files of a segment, without the producers before it.
pub(super) const OWN_SUFFIXES: [&str; 4] =
    [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX];
/// All files that a segment may have; the snapshot is the one before it.
pub(super) const SEGMENT_SUFFIXES: [&str; 5] =
    [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, SNAPSHOT_SUFFIX];

/// Renames the files of segments so that no start finds them, oldest first: what is left is always one run of offsets.
pub(super) fn mark_deleted(
    fs: &dyn FileSystem,
    dir: &Path,
    bases: &[Offset],
) -> Result<(), DirectoryFailed> {
    mark_files_deleted(fs, dir, bases, &SEGMENT_SUFFIXES)
}

/// As [`mark_deleted`], for the files with these suffixes.
pub(super) fn mark_files_deleted(
    fs: &dyn FileSystem,
    dir: &Path,
    bases: &[Offset],
    suffixes: &[&str],
) -> Result<(), DirectoryFailed> {
    for base in bases {
        for suffix in suffixes {
            rename(fs, dir, (*base, suffix), "", DELETED_SUFFIX)?;
        }
        small_files::sync_dir(fs, dir)?;
    }
    Ok(())
}

/// Renames `BASE.SUFFIX` with `from` behind it to the same with `to`; absent is fine. A file that is
/// to be deleted is removed at once if its new name does not fit on the disk.
pub(super) fn rename(
    fs: &dyn FileSystem,
    dir: &Path,
    (base, suffix): (Offset, &str),
    from: &str,
    to: &str,
) -> Result<(), DirectoryFailed> {
    let name = names::file_name(base, suffix);
    let old = dir.join(format!("{name}{from}"));
    let renamed = match fs.rename(&old, &dir.join(format!("{name}{to}"))) {
        Err(error) if to == DELETED_SUFFIX && is_disk_full(&error) => fs.remove_file(&old),
        renamed => renamed,
    };
    if_present(renamed).map(drop).map_err(|cause| failed("renaming of", &old, cause))
}

/// Removes files that [`mark_deleted`] renamed.
pub(super) fn remove_deleted(
    fs: &dyn FileSystem,
    dir: &Path,
    bases: &[Offset],
) -> Result<(), DirectoryFailed> {
    for base in bases {
        for suffix in SEGMENT_SUFFIXES {
            let path = dir.join(format!("{}{DELETED_SUFFIX}", names::file_name(*base, suffix)));
            small_files::remove(fs, &path)?;
        }
    }
    Ok(())
}
