//! Writes a directory's offset checkpoints.

mod pace;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use protocol_compat::ids::{Offset, TopicPartition};

pub use self::pace::{Load, Pace};
use crate::disk::FileSystem;
use crate::durable_offsets::{DurableOffsets, lock};
use crate::failure::{DirectoryFailed, failed};
use crate::format::names::{
    CLEANER_CHECKPOINT, HIGH_WATERMARK_CHECKPOINT, LOG_START_CHECKPOINT, RECOVERY_POINT_CHECKPOINT,
};
use crate::format::offset_checkpoint::{self, OffsetCheckpoint};
use crate::small_files;

/// The positions of a log that a restart needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogPositions {
    /// Data before this is durable and indexed.
    pub recovery_point: Offset,
    /// Offset before which everything is committed.
    pub high_watermark: Offset,
    /// The log start, if the log is tiered or does not start at its first segment's base.
    pub log_start: Option<Offset>,
    /// Offset before which everything was cleaned, where the log was ever compacted.
    pub first_dirty: Option<Offset>,
}

impl LogPositions {
    /// These positions, limited to a recovery point and a log end.
    pub(crate) fn at_most(self, recovery_point: Offset, end: Offset) -> Self {
        Self {
            recovery_point: self.recovery_point.min(recovery_point),
            high_watermark: self.high_watermark.min(end),
            log_start: self.log_start.map(|offset| offset.min(end)),
            first_dirty: self.first_dirty.map(|offset| offset.min(end)),
        }
    }

    /// The offset for each of [`FILES`].
    fn by_file(&self) -> [Option<Offset>; FILES.len()] {
        [self.log_start, Some(self.recovery_point), Some(self.high_watermark), self.first_dirty]
    }

    fn raise(&mut self, other: Self) {
        self.recovery_point = self.recovery_point.max(other.recovery_point);
        self.high_watermark = self.high_watermark.max(other.high_watermark);
        self.log_start = self.log_start.max(other.log_start);
        self.first_dirty = self.first_dirty.max(other.first_dirty);
    }
}

/// The checkpoint files in the order in which they are written: the log starts first, as files below one may be gone once it
/// is known; what was cleaned last.
const FILES: [&str; 4] = [
    LOG_START_CHECKPOINT,
    RECOVERY_POINT_CHECKPOINT,
    HIGH_WATERMARK_CHECKPOINT,
    CLEANER_CHECKPOINT,
];

/// How many partitions each call of [`Checkpoints::write_due`] pays for.
const PARTITIONS_PER_CALL: usize = 1000;
/// How many partitions each changed partition pays for.
const PARTITIONS_PER_CHANGE: usize = 4;

/// The offset checkpoints of one directory, for all its partitions, also those that no core has opened.
///
/// Cores note positions at any time; [`Checkpoints::write_due`] brings them to the disk, about every 5 s for the high
/// watermarks' sake. Older values are safe: a restart scans more, and begins with a lower watermark.
#[derive(Debug)]
pub struct Checkpoints {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    positions: Mutex<BTreeMap<TopicPartition, LogPositions>>,
    /// What the files hold. Its lock is held while they are written, so that an older state never replaces a newer.
    files: Mutex<[Option<Vec<u8>>; FILES.len()]>,
    /// The highest positions that the files may hold, counting a running or failed write.
    on_disk: Mutex<BTreeMap<TopicPartition, LogPositions>>,
    durable: DurableOffsets,
    /// Whether `positions` may differ from the files.
    is_stale: AtomicBool,
    /// The calls of [`Checkpoints::write_due`] since the files were written.
    calls: AtomicUsize,
    /// The numbers of the last write that has started, and of the last that has succeeded.
    started_write: AtomicUsize,
    completed_write: AtomicUsize,
    /// The journals that this process has listed. The lock is held while the list is written.
    pub(crate) journals: Mutex<Vec<String>>,
}

impl Checkpoints {
    /// Reads the files. One that is missing or not understood counts as empty, which is safe.
    ///
    /// # Errors
    /// A failing disk.
    pub fn read(fs: Arc<dyn FileSystem>, dir: PathBuf) -> Result<Self, DirectoryFailed> {
        let read = |name: &str| -> Result<OffsetCheckpoint, DirectoryFailed> {
            let path = dir.join(name);
            let bytes = small_files::read_if_present(&*fs, &path)
                .map_err(|cause| failed("reading of", &path, cause))?;
            // Apache Kafka makes an empty file where it has nothing to write yet.
            let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
                return Ok(OffsetCheckpoint::new());
            };
            Ok(offset_checkpoint::parse(&bytes).unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "ignored unreadable checkpoint");
                OffsetCheckpoint::new()
            }))
        };
        let mut positions: BTreeMap<TopicPartition, LogPositions> = BTreeMap::new();
        for (partition, offset) in read(RECOVERY_POINT_CHECKPOINT)? {
            positions.entry(partition).or_default().recovery_point = offset;
        }
        let high_watermarks = read(HIGH_WATERMARK_CHECKPOINT)?;
        if high_watermarks.is_empty() && !positions.is_empty() {
            tracing::warn!(dir = %dir.display(), "high watermark checkpoint is missing: leaders wait for their ISR to fetch");
        }
        for (partition, offset) in high_watermarks {
            positions.entry(partition).or_default().high_watermark = offset;
        }
        for (partition, offset) in read(LOG_START_CHECKPOINT)? {
            positions.entry(partition).or_default().log_start = Some(offset);
        }
        for (partition, offset) in read(CLEANER_CHECKPOINT)? {
            positions.entry(partition).or_default().first_dirty = Some(offset);
        }
        let durable = DurableOffsets::read(fs.clone(), &dir)?;
        let (on_disk, positions) = (Mutex::new(positions.clone()), Mutex::new(positions));
        let (files, calls, started_write, completed_write, journals) = Default::default();
        let is_stale = AtomicBool::new(true);
        Ok(Self {
            fs,
            dir,
            positions,
            files,
            on_disk,
            durable,
            is_stale,
            calls,
            started_write,
            completed_write,
            journals,
        })
    }

    pub(crate) fn durable(&self) -> &DurableOffsets {
        &self.durable
    }

    /// Durably names the current run in the checksummed record.
    pub(crate) fn begin_run(&self, name: &str) -> Result<(), DirectoryFailed> {
        let _files = lock(&self.files);
        self.durable.set_run(name);
        self.durable.write_synced()
    }

    /// Whether any checkpoint has an entry for a partition.
    pub(crate) fn lists(&self, partition: &TopicPartition) -> bool {
        self.get(partition).is_some() || self.durable.get(partition).is_some()
    }

    /// The partitions that the checksummed record names, or that two of Kafka's files agree on.
    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        let mut all = self.durable.partitions();
        let positions = self.positions();
        let agreed =
            positions.iter().filter(|(_, it)| it.recovery_point.min(it.high_watermark).0 > 0);
        all.extend(agreed.map(|(partition, _)| partition.clone()));
        all
    }

    /// Ensures that the files hold no higher positions for a partition. Durable on return.
    pub(crate) fn lower(
        &self,
        partition: &TopicPartition,
        recovery_point: Offset,
        end: Offset,
    ) -> Result<(), DirectoryFailed> {
        if let Some(positions) = self.positions().get_mut(partition) {
            *positions = positions.at_most(recovery_point, end);
        }
        let is_higher = || {
            let on_disk = lock(&self.on_disk).get(partition).copied();
            on_disk.is_some_and(|it| it != it.at_most(recovery_point, end))
        };
        if !is_higher() {
            return Ok(());
        }
        // Logs that are truncated together share one write.
        let mut files = lock(&self.files);
        if is_higher() { self.write_files(&mut *files) } else { Ok(()) }
    }

    /// The current positions, which are about to be written.
    fn begin_write(&self) -> BTreeMap<TopicPartition, LogPositions> {
        let mut on_disk = lock(&self.on_disk);
        let all = self.positions().clone();
        for (partition, positions) in &all {
            on_disk.entry(partition.clone()).or_default().raise(*positions);
        }
        all
    }

    fn positions(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, LogPositions>> {
        lock(&self.positions)
    }

    /// What is known of a partition.
    #[must_use]
    pub fn get(&self, partition: &TopicPartition) -> Option<LogPositions> {
        self.positions().get(partition).copied()
    }

    /// Notes the positions of a partition.
    pub fn note(&self, partition: TopicPartition, positions: LogPositions) {
        if self.positions().insert(partition, positions) != Some(positions) {
            self.is_stale.store(true, Ordering::SeqCst);
        }
    }

    /// Forgets a partition that left the directory.
    pub fn forget(&self, partition: &TopicPartition) {
        self.positions().remove(partition);
        self.is_stale.store(true, Ordering::SeqCst);
        self.durable.forget(partition);
    }

    /// Forgets every partition that `is_stale` selects. Blocks. Durable on return.
    ///
    /// # Errors
    /// A failing disk.
    pub fn prune(
        &self,
        is_stale: impl FnMut(&TopicPartition) -> bool,
    ) -> Result<(), DirectoryFailed> {
        let mut stale = self.durable.partitions();
        stale.extend(self.positions().keys().cloned());
        stale.retain(is_stale);
        stale.iter().for_each(|partition| self.forget(partition));
        if stale.is_empty() { Ok(()) } else { self.write() }
    }

    /// Writes the files that have changed. Blocks: for a pool thread. Durable on return.
    ///
    /// # Errors
    /// A failing disk.
    pub fn write(&self) -> Result<(), DirectoryFailed> {
        let started = self.started_write.load(Ordering::SeqCst);
        let mut files = lock(&self.files);
        // A write that started during the wait has covered the caller's changes.
        let is_covered = self.completed_write.load(Ordering::SeqCst) > started;
        if is_covered { Ok(()) } else { self.write_files(&mut *files) }
    }

    /// The periodic write, whose cost follows the changes. Kafka's files list every partition, so a
    /// large directory with few changes replaces them only now and then, and syncs Kelda's record
    /// of the changes in between. Blocks: for a pool thread.
    ///
    /// # Errors
    /// A failing disk.
    pub fn write_due(&self) -> Result<(), DirectoryFailed> {
        let calls = self.calls.fetch_add(1, Ordering::Relaxed) + 1;
        match self.durable.changed_logs() {
            None => self.write(),
            Some(0) if !self.is_stale.load(Ordering::SeqCst) => Ok(()),
            Some(changed) => {
                let paid = calls * PARTITIONS_PER_CALL + changed * PARTITIONS_PER_CHANGE;
                let is_paid = self.positions().len() <= paid;
                if is_paid { self.write() } else { self.durable.sync_changes() }
            }
        }
    }

    fn write_files(&self, files: &mut [Option<Vec<u8>>]) -> Result<(), DirectoryFailed> {
        let number = self.started_write.fetch_add(1, Ordering::SeqCst) + 1;
        self.is_stale.store(false, Ordering::SeqCst);
        self.replace_files(files).inspect_err(|_| self.is_stale.store(true, Ordering::SeqCst))?;
        self.completed_write.store(number, Ordering::SeqCst);
        self.calls.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn replace_files(&self, files: &mut [Option<Vec<u8>>]) -> Result<(), DirectoryFailed> {
        let all = self.begin_write();
        self.durable.write_synced()?;
        for (at, name) in FILES.into_iter().enumerate() {
            let entries = all.iter().filter_map(|(name, it)| Some((name, it.by_file()[at]?)));
            let bytes = offset_checkpoint::encode_sorted(entries).into_bytes();
            if files[at].as_ref() == Some(&bytes) {
                continue;
            }
            // A failed write may have replaced the file all the same.
            files[at] = None;
            let path = self.dir.join(name);
            small_files::replace(&*self.fs, &path, bytes.clone())
                .map_err(|cause| failed("writing of", &path, cause))?;
            files[at] = Some(bytes);
        }
        *lock(&self.on_disk) = all;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::{PowerLoss, SimDisk};
    use protocol_compat::ids::PartitionIndex;

    #[test]
    fn positions_survive_and_unchanged_files_are_left_alone() {
        let disk = SimDisk::new(1);
        disk.create_dir_all("/d".as_ref()).expect("made");
        disk.sync_dir("/".as_ref()).expect("synced");
        let partition =
            |index| TopicPartition { topic: "t".into(), partition: PartitionIndex(index) };
        let checkpoints =
            Checkpoints::read(Arc::new(disk.clone()), "/d".into()).expect("nothing to read");
        let positions = |n| LogPositions {
            recovery_point: Offset(n),
            high_watermark: Offset(n + 1),
            log_start: (n > 5).then_some(Offset(n - 1)),
            first_dirty: (n < 5).then_some(Offset(n - 2)),
        };
        checkpoints.note(partition(0), positions(3));
        checkpoints.note(partition(1), positions(9));
        checkpoints.note(partition(2), positions(9));
        checkpoints.forget(&partition(2));
        checkpoints.write().expect("written");
        let changes = disk.changes();
        checkpoints.write().expect("nothing to do");
        assert_eq!(disk.changes(), changes);
        let disk = disk.power_loss(PowerLoss::DropUnsynced);
        let again = Checkpoints::read(Arc::new(disk), "/d".into()).expect("read");
        assert_eq!(again.get(&partition(0)), Some(positions(3)));
        assert_eq!(again.get(&partition(1)), Some(positions(9)));
        assert_eq!(again.get(&partition(2)), None);
    }
}
