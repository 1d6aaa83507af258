//! Log directories: lock, identity, clean-shutdown file, partitions, offset checkpoints.
//!
//! A [`LogDir`] is shared by all cores and the pool. Everything that touches the disk blocks, and is for start, stop and pool
//! threads; the rest takes a lock for a moment.
//!
//! ```text
//! open: lock, identity, was the last stop clean?, remove that mark | ... serve ... | close: checkpoints, mark, unlock
//! ```
//!
//! Once a call of the disk failed in a directory it is offline: [`LogDir::fail`] notes the first failure, nothing is retried.

mod offline;
mod open_log;
mod queue;
mod removal;
mod repair;
mod scrub_position;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use protocol_compat::ids::{DirectoryId, PartitionIndex, TopicId, TopicPartition, Uuid};

pub use self::offline::{Inspection, OfflineDir};
use self::queue::Queue;
pub use self::queue::{CloseBudget, QueuedJob};
pub use self::removal::Provenance;
use crate::checkpointer::{Checkpoints, LogPositions};
use crate::disk::{FileSystem, OpenMode};
use crate::durable_offsets::lock;
use crate::failure::failed;
use crate::format::clean_shutdown;
use crate::format::meta_properties::MetaProperties;
use crate::format::names::{self, PartitionDirKind, PartitionDirName};
use crate::journal::{self, replay};
use crate::log::evidence;
use crate::log::tracker::{Home, Tracker};
use crate::log::{Damage, DirectoryFailed, Log, LogConfig, LogJob, LogJobDone};
use crate::mutation::Safeguard;
use crate::small_files;

pub use self::repair::DamagedLog;

/// A log directory could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// The disk failed.
    #[error("{0}")]
    Disk(#[from] DirectoryFailed),
    /// Another process uses it.
    #[error("{path} is in use by another process")]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// It has no `meta.properties`: it was never formatted.
    #[error("{path} is not formatted: it has no meta.properties")]
    NotFormatted {
        /// The directory.
        path: PathBuf,
    },
    /// It has files but no `meta.properties`, so that it must not be formatted.
    #[error("{path} has no meta.properties but holds `{found}`: refusing to format it")]
    NotEmpty {
        /// The directory.
        path: PathBuf,
        /// Something in it.
        found: String,
    },
    /// `meta.properties` cannot be understood.
    #[error("{path}: {reason}")]
    BadIdentity {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
}

/// A partition found in a log directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundPartition {
    /// Topic and index; of deleted and stray ones the topic may be cut.
    pub partition: TopicPartition,
    /// What its directory's name says of it.
    pub kind: PartitionDirKind,
    /// From its `partition.metadata`, where there is one.
    pub topic_id: Option<TopicId>,
    /// Its directory.
    pub path: PathBuf,
}

/// A log directory in use by this process.
#[derive(Debug)]
pub struct LogDir {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    identity: MetaProperties,
    id: DirectoryId,
    was_clean: bool,
    /// Whether what the last process wrote is still in the page cache.
    in_cache: bool,
    previous_broker_epoch: Option<i64>,
    checkpoints: Arc<Checkpoints>,
    set_aside: Arc<AtomicU64>,
    is_interrupted: AtomicBool,
    state: Mutex<State>,
    queue: Queue<Self>,
    failure: OnceLock<DirectoryFailed>,
    lock: Mutex<Option<Lock>>,
}

#[derive(Debug, Default)]
struct State {
    /// Logs that were opened and not closed since: a start after a crash must recover them.
    open: BTreeSet<TopicPartition>,
    /// Logs that this process closed.
    closed: BTreeSet<TopicPartition>,
    /// Logs that an unclean stop left and that this process has not recovered yet.
    unrecovered: BTreeSet<TopicPartition>,
    /// [`LogDir::recovered`] was called while logs were unrecovered.
    owes_cache_marker: bool,
    trackers: BTreeMap<TopicPartition, Weak<Tracker>>,
}

pub(crate) struct Lock {
    _guard: Box<dyn Send + Sync>,
}

impl Lock {
    pub(crate) fn take(fs: &dyn FileSystem, dir: &Path) -> Result<Self, DirError> {
        let path = dir.join(names::LOCK);
        match fs.lock(&path) {
            Ok(guard) => Ok(Self { _guard: guard }),
            Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => {
                Err(DirError::Locked { path: dir.to_owned() })
            }
            Err(cause) => Err(failed("locking of", &path, cause).into()),
        }
    }
}

impl std::fmt::Debug for Lock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Lock")
    }
}

fn kept_page_cache(fs: &dyn FileSystem, dir: &Path) -> Result<bool, DirectoryFailed> {
    let Some(cache) = fs.page_cache(dir) else { return Ok(false) };
    Ok(evidence::read(fs, &dir.join(names::PAGE_CACHE))?.is_some_and(|it| it == cache.as_bytes()))
}

impl LogDir {
    /// The identity in a directory; `None` when the directory is absent or empty, and may be formatted.
    ///
    /// # Errors
    /// A directory with other content, an identity that is not understood, or a failing disk.
    pub(crate) fn read_identity(
        fs: &dyn FileSystem,
        path: &Path,
    ) -> Result<Option<MetaProperties>, DirError> {
        let file = path.join(names::META_PROPERTIES);
        if let Some(bytes) = evidence::read(fs, &file)? {
            return match MetaProperties::parse(&bytes) {
                Ok(identity) => Ok(Some(identity)),
                Err(error) => Err(DirError::BadIdentity { path: file, reason: error.0 }),
            };
        }
        let entries = evidence::list(fs, path)?;
        match entries.into_iter().find(|entry| !names::is_allowed_in_empty_dir(&entry.name)) {
            None => Ok(None),
            Some(entry) => Err(DirError::NotEmpty { path: path.to_owned(), found: entry.name }),
        }
    }

    /// Gives a directory its identity, making it when it is absent. Durable on return.
    ///
    /// # Errors
    /// A failing disk.
    pub fn format(
        fs: &dyn FileSystem,
        path: &Path,
        identity: &MetaProperties,
    ) -> Result<(), DirectoryFailed> {
        let write = || {
            small_files::create_dir(fs, path)?;
            let file = path.join(names::META_PROPERTIES);
            small_files::replace(fs, &file, identity.encode().into_bytes())
        };
        write().map_err(|cause| failed("formatting of", path, cause))
    }

    /// Takes a formatted directory into use.
    ///
    /// Whether it belongs to this node and cluster is for the caller to see from [`LogDir::identity`], before it changes
    /// anything. A directory of Kafka before 3.7 has no id: `new_id` becomes it.
    ///
    /// # Errors
    /// In use, not formatted, or a failing disk.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        path: PathBuf,
        new_id: DirectoryId,
    ) -> Result<Self, DirError> {
        Self::open_beside(fs, path, new_id, &[])
    }

    /// As [`LogDir::open`], for a node with the log directories `others`. The journal is also
    /// replayed into partitions that an operator has moved there.
    ///
    /// # Errors
    /// As for [`LogDir::open`].
    pub fn open_beside(
        fs: Arc<dyn FileSystem>,
        path: PathBuf,
        new_id: DirectoryId,
        others: &[&Path],
    ) -> Result<Self, DirError> {
        let Some(mut identity) = Self::read_identity(&*fs, &path)? else {
            return Err(DirError::NotFormatted { path });
        };
        let lock = Lock::take(&*fs, &path)?;
        let id = match identity.directory_id {
            Some(id) => id,
            None => {
                identity.directory_id = Some(new_id);
                Self::format(&*fs, &path, &identity)?;
                new_id
            }
        };
        let checkpoints = Arc::new(Checkpoints::read(fs.clone(), path.clone())?);
        journal::list::require(&*fs, &path, &checkpoints)?;
        let mark_path = path.join(names::CLEAN_SHUTDOWN);
        let mark = evidence::read(&*fs, &mark_path)?;
        let mut was_clean = false;
        let mut previous_broker_epoch = None;
        match mark.as_deref().map(clean_shutdown::parse) {
            None => {}
            Some(Ok(epoch)) => {
                was_clean = true;
                previous_broker_epoch = epoch;
            }
            Some(Err(error)) => {
                tracing::warn!(path = %mark_path.display(), %error, "invalid clean shutdown file: assuming an unclean shutdown");
            }
        }
        if mark.is_some() {
            // Before anything changes: a crash from here on must be seen.
            let remove = || {
                fs.remove_file(&mark_path)?;
                fs.sync_dir(&path)
            };
            remove().map_err(|cause| failed("removal of", &mark_path, cause))?;
        }
        let in_cache = kept_page_cache(&*fs, &path)?;
        was_clean &= !replay::run(&*fs, &path, others, &checkpoints)?;
        let mut unrecovered = BTreeSet::new();
        if !was_clean {
            // A process that was killed may have made partitions whose names are not durable yet.
            small_files::sync_dir(&*fs, &path)?;
            unrecovered = evidence::current_partitions(&*fs, &path)?;
        }

        Ok(Self {
            queue: Queue::new(Arc::clone(&fs), path.join(names::META_PROPERTIES)),
            fs,
            path,
            identity,
            id,
            was_clean,
            in_cache,
            previous_broker_epoch,
            checkpoints,
            set_aside: Arc::default(),
            is_interrupted: AtomicBool::default(),
            state: Mutex::new(State { unrecovered, ..State::default() }),
            failure: OnceLock::new(),
            lock: Mutex::new(Some(lock)),
        })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whose it is.
    #[must_use]
    pub fn identity(&self) -> &MetaProperties {
        &self.identity
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> DirectoryId {
        self.id
    }

    /// Notes that all logs in it have been opened: what the machine's last stop may have damaged was found. While the page
    /// cache is the same, a next start need not look for it again.
    /// While a log is still unrecovered, this takes effect when the last one has been opened.
    pub fn recovered(&self) {
        {
            let mut state = self.state();
            state.owes_cache_marker = !state.unrecovered.is_empty();
            if state.owes_cache_marker || self.failure().is_some() {
                return;
            }
        }
        let Some(cache) = self.fs.page_cache(&self.path) else { return };
        let path = self.path.join(names::PAGE_CACHE);
        // Not synced: after a power loss it must not count anyway.
        let write = || {
            if !self.in_cache && !self.was_clean && !self.checkpoints.partitions().is_empty() {
                // The marker vouches for the recorded high watermarks, which recovery may have lowered.
                self.checkpoints.write()?;
            }
            let file = self.fs.open(&path, OpenMode::Truncate)?;
            file.write_all_at(&[cache.into()], 0)?;
            // The directory may have failed, and been distrusted, since the check above.
            self.failure().map_or(Ok(()), |_| self.distrust())
        };
        if let Err(error) = write() {
            tracing::debug!(path = %path.display(), %error, "failed to write the page cache marker");
        }
    }

    /// Makes every running and later opening of a log fail soon: see
    /// [`DirectoryFailed::is_interrupted`]. The next start recovers these logs. Never blocks.
    pub fn interrupt_recovery(&self) {
        self.is_interrupted.store(true, Ordering::Relaxed);
    }

    /// Whether everything that the previous process wrote is still readable, synced or not.
    #[must_use]
    pub fn kept_page_cache(&self) -> bool {
        self.in_cache
    }

    /// Whether [`LogDir::write_durable_offsets`] has anything to write. Never blocks.
    #[must_use]
    pub fn has_new_durable_offsets(&self) -> bool {
        self.checkpoints.durable().has_changed()
    }

    /// Records how far each log is flushed and committed, with one write and no sync. After a
    /// crash, invalid data below these offsets is damage rather than an unfinished write.
    ///
    /// # Errors
    /// A failing disk. A lack of space or descriptors only postpones the write.
    pub fn write_durable_offsets(&self) -> Result<(), DirectoryFailed> {
        self.checkpoints.durable().write_unsynced()
    }

    /// How many truncations have set committed records aside since the directory was opened.
    #[must_use]
    pub fn set_aside_count(&self) -> u64 {
        self.set_aside.load(Ordering::Relaxed)
    }

    /// Lets the next start verify all: what is cached may not be what the disk has.
    ///
    /// # Errors
    /// A failing disk.
    pub fn distrust(&self) -> io::Result<()> {
        small_files::remove_if_present(&*self.fs, &self.path.join(names::PAGE_CACHE))
    }

    /// Whether the last process that used it stopped cleanly.
    #[must_use]
    pub fn was_clean(&self) -> bool {
        self.was_clean
    }

    /// The broker epoch that the last process had when it stopped cleanly, if it told.
    #[must_use]
    pub fn previous_broker_epoch(&self) -> Option<i64> {
        self.previous_broker_epoch.filter(|epoch| *epoch >= 0)
    }

    /// The files of positions.
    #[must_use]
    pub fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    /// Notes that the disk failed; the first failure is kept. Whether this was the first.
    pub fn fail(&self, failure: &DirectoryFailed) -> bool {
        self.failure.set(failure.clone()).is_ok()
    }

    /// Why it is offline, if it is.
    #[must_use]
    pub fn failure(&self) -> Option<&DirectoryFailed> {
        self.failure.get()
    }

    pub(crate) fn shared_checkpoints(&self) -> Arc<Checkpoints> {
        Arc::clone(&self.checkpoints)
    }

    pub(crate) fn fs(&self) -> &Arc<dyn FileSystem> {
        &self.fs
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// All partitions in the directory, by name.
    ///
    /// # Errors
    /// A failing disk.
    pub fn partitions(&self) -> Result<Vec<FoundPartition>, DirectoryFailed> {
        let entries =
            self.fs.list(&self.path).map_err(|cause| failed("listing of", &self.path, cause))?;
        let mut found = Vec::new();
        for entry in entries.into_iter().filter(|entry| entry.is_dir) {
            let Some(name) = PartitionDirName::parse(&entry.name) else { continue };
            let path = self.path.join(&entry.name);
            let partition =
                TopicPartition { topic: name.topic.as_str().into(), partition: name.partition };
            let is_own =
                name.kind == PartitionDirKind::Current && self.checkpoints.lists(&partition);
            let topic_id = match self.topic_id(&path) {
                Err(it) if !is_own && it.cause.kind() == io::ErrorKind::PermissionDenied => None,
                topic_id => topic_id?,
            };
            found.push(FoundPartition { partition, kind: name.kind, topic_id, path });
        }
        Ok(found)
    }

    fn topic_id(&self, dir: &Path) -> Result<Option<TopicId>, DirectoryFailed> {
        evidence::topic_id(&*self.fs, dir)
    }

    /// Where a partition's log is or will be.
    #[must_use]
    pub fn partition_path(&self, topic: &str, partition: PartitionIndex) -> PathBuf {
        self.path.join(names::partition_dir(topic, partition))
    }

    /// Whether a partition of this topic is here, as far as its directory tells.
    #[must_use]
    pub fn holds(&self, partition: &TopicPartition, topic_id: TopicId) -> bool {
        let path = self.partition_path(&partition.topic, partition.partition);
        let is_there = self.fs.exists(&path).unwrap_or(false);
        is_there && self.topic_id(&path).is_ok_and(|id| id.is_none_or(|id| id == topic_id))
    }

    pub(crate) fn home(
        &self,
        partition: &TopicPartition,
        dir: &Path,
        config: &LogConfig,
        unique: Uuid,
    ) -> Home {
        Home {
            fs: self.fs.clone(),
            dir: dir.to_owned(),
            partition: partition.clone(),
            checkpoints: self.checkpoints.clone(),
            set_aside: self.set_aside.clone(),
            unique,
            index_interval_bytes: config.index_interval_bytes,
        }
    }

    /// Stops reads and scrubs that outlived a partition's log from writing to its directory.
    fn detach(&self, partition: &TopicPartition) {
        let tracker = self.state().trackers.remove(partition);
        if let Some(tracker) = tracker.and_then(|tracker| tracker.upgrade()) {
            tracker.detach();
        }
    }

    fn needs_no_recovery(&self, partition: &TopicPartition) {
        let mut state = self.state();
        if state.unrecovered.remove(partition) && state.owes_cache_marker {
            drop(state);
            self.recovered();
        }
    }

    /// Records damage in a log that is no longer in use. Every later open verifies the damaged
    /// segment from the disk, and fails until the log is repaired or its files are restored.
    ///
    /// # Errors
    /// A failing disk.
    pub fn mark_damaged(
        &self,
        partition: &TopicPartition,
        damage: &Damage,
    ) -> Result<(), DirectoryFailed> {
        let dir = self.partition_path(&partition.topic, partition.partition);
        let recorded = self.checkpoints.durable().get(partition).map(|it| it.offsets);
        let current = recorded.filter(|_| self.state().trackers.contains_key(partition));
        let end = damage.expected_end.max(current.map(|it| it.flushed.max(it.high_watermark)));
        evidence::write_marker(&*self.fs, &dir, damage, end.unwrap_or_default())?;
        // The marker forces a recovery of this log, so the others can still stop cleanly.
        self.state().open.remove(partition);
        self.needs_no_recovery(partition);
        Ok(())
    }

    /// Closes an idle log cleanly.
    ///
    /// # Errors
    /// A failing disk.
    pub fn close_log(&self, partition: &TopicPartition, log: Log) -> Result<(), DirectoryFailed> {
        let positions = log.closed_positions();
        log.close().run().into_result().map(|()| self.note_closed(partition, positions))
    }

    /// Queues a job for which [`LogJob::can_share_syncs`] holds. The thread that runs it calls
    /// `report`. Never blocks.
    pub fn queue_job(
        &self,
        job: LogJob,
        report: impl FnOnce(LogJobDone) + Send + 'static,
    ) -> QueuedJob {
        self.queue.push(job, Box::new(|_, done| report(done)))
    }

    /// As [`Self::queue_job`], for the work of [`Self::close_log`].
    pub fn queue_close(
        &self,
        partition: TopicPartition,
        log: Log,
        report: impl FnOnce(Result<(), DirectoryFailed>) + Send + 'static,
    ) -> QueuedJob {
        let positions = log.closed_positions();
        let finish = move |dir: &Self, done: LogJobDone| {
            report(done.into_result().map(|()| dir.note_closed(&partition, positions)));
        };
        self.queue.push(log.close(), Box::new(finish))
    }

    /// Runs a job, unless another thread's group has taken it. If `group_min` jobs are queued, the
    /// oldest join it, and `progress` is called after each of their steps. Blocks.
    pub fn run_queued(&self, job: QueuedJob, group_min: usize, progress: impl Fn()) {
        self.queue.run(self, job, group_min, progress);
    }

    fn note_closed(&self, partition: &TopicPartition, positions: LogPositions) {
        self.detach(partition);
        self.checkpoints.note(partition.clone(), positions);
        let mut state = self.state();
        state.open.remove(partition);
        state.closed.insert(partition.clone());
    }

    /// The clean stop, once all logs are closed: checkpoints, the mark with the broker's epoch, and the lock.
    ///
    /// The mark is left out when a log is still open or unrecovered, or when the directory is offline: the next start recovers then.
    ///
    /// # Errors
    /// A failing disk.
    pub fn close(&self, broker_epoch: i64) -> Result<(), DirectoryFailed> {
        if let Some(failure) = self.failure() {
            return Err(failure.clone());
        }
        self.checkpoints.write()?;
        let open = {
            let state = self.state();
            state.open.union(&state.unrecovered).count()
        };
        if open == 0 {
            replay::remove(&*self.fs, &self.path)?;
            let path = self.path.join(names::CLEAN_SHUTDOWN);
            let text = clean_shutdown::encode(broker_epoch);
            let write = || {
                small_files::write_new(&*self.fs, &path, text.into_bytes())?;
                self.fs.sync_dir(&self.path)
            };
            write().map_err(|cause| failed("writing of", &path, cause))?;
        } else {
            tracing::warn!(path = %self.path.display(), open, "logs are still open at shutdown: the next startup will recover them");
        }
        // The file stays, as Apache Kafka leaves it: another process may have opened it, and wait for the lock on this one.
        drop(lock(&self.lock).take());
        Ok(())
    }

    /// Whether a log is not closed or not recovered, so that [`Self::close`] writes no marker.
    #[must_use]
    pub fn has_open_logs(&self) -> bool {
        let state = self.state();
        !state.open.is_empty() || !state.unrecovered.is_empty()
    }
}

impl Log {
    /// The positions of this log once [`Log::close`] has succeeded.
    fn closed_positions(&self) -> LogPositions {
        LogPositions { recovery_point: self.written(), ..self.positions() }
    }

    /// The positions that the directory's checkpoints hold.
    #[must_use]
    pub fn positions(&self) -> LogPositions {
        let log_start = self.log_start_offset();
        let positions = LogPositions {
            recovery_point: self.recovery_point(),
            high_watermark: self.high_watermark(),
            log_start: (log_start != self.first_segment_offset() || self.is_tiered())
                .then_some(log_start),
            first_dirty: self.first_dirty_offset(),
        };
        if !self.is_cutting() || Safeguard::CheckpointOrder.is_disabled() {
            return positions;
        }
        // The truncation lowers the checkpoints to an end that is not known here yet. Positions
        // that are noted meanwhile must not raise them again.
        let end = self.kept_end();
        positions.at_most(end.min(self.first_segment_offset()), end)
    }
}

#[cfg(test)]
#[path = "dirs_tests.rs"]
mod tests;
