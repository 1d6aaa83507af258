//! The log directories of this broker: which partition is in which, what failed, what a restart needs to know.
//!
//! Everything here that touches files blocks and is for the pool; the rules of one directory are in [`storage::dirs`].

pub(crate) mod confirm;
mod cordon;
pub(crate) mod descriptors;
mod erasure;
mod full;
pub(crate) mod journals;
pub(crate) mod maintenance;
pub(crate) mod replicas;
pub(crate) mod set_aside;
pub(crate) mod space;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use controller::bootstrap::NodeIdentity;
use controller::image::topics::{DIRECTORY_WITHDRAWN, is_directory};
use protocol_compat::ids::{DirectoryId, PartitionIndex, Timestamp, TopicId, TopicPartition};
use storage::copy::{CopyError, LogCopy};
use storage::dirs::{DirError, FoundPartition, LogDir, QueuedJob};
use storage::disk::FileSystem;
use storage::format::names::{PartitionDirKind, future_partition_dir};
use storage::log::{DirectoryFailed, Log, LogConfig, LogError};
use storage::set_aside::Reason;
use tokio::sync::Notify;
use uuid::Uuid;

use self::journals::DirectoryJournals;
use self::space::volume::{Volume, Volumes};
use self::space::{Cost, Space};
use crate::core::Core;
use crate::runtime::background::Background;
use crate::runtime::host::sync_group_min;

/// The topic of the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The log directories, in the order of `log.dirs`.
#[derive(Debug)]
pub(crate) struct Directories {
    list: Vec<Directory>,
    pub(crate) volumes: Volumes,
    /// Those that could not be read when the broker started: offline until it is restarted.
    unreadable: Vec<PathBuf>,
    /// Partitions that were there at the start, once [`Directories::set_strays_aside`] has been asked those that the metadata knows.
    found: Vec<(DirectoryId, FoundPartition)>,
    /// Positions in `found`, ordered by partition. Built when the first log is opened.
    found_by_name: OnceLock<Vec<usize>>,
    /// Told when one fails.
    failed: Notify,
    reconciled_offset: i64,
    /// The broker epoch of a log directory that is an old copy.
    outdated_epoch: Option<i64>,
    holders: BTreeMap<(TopicId, PartitionIndex), DirectoryId>,
    set_aside: Mutex<BTreeMap<PathBuf, set_aside::Usage>>,
}

/// A log directory.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) log_dir: LogDir,
    pub(crate) volume: Arc<Volume>,
    /// Made by the core that starts first.
    pub(crate) journals: OnceLock<Arc<DirectoryJournals>>,
    /// Partitions opened here, for placing new ones.
    partitions: AtomicUsize,
    /// Deleted partitions whose directories are not renamed yet.
    undeleted: Mutex<Vec<TopicPartition>>,
    /// Directories that are still to be removed, such as the copies of failed moves.
    abandoned: Mutex<Vec<PathBuf>>,
    /// Whether deleted partitions are left on the disk.
    needs_sweep: AtomicBool,
    is_cordoned: AtomicBool,
}

/// What is known of a partition that is to be opened.
#[derive(Clone, Debug)]
pub(crate) struct OpenLog {
    /// Name of its topic.
    pub topic: Arc<str>,
    /// Id of its topic.
    pub topic_id: TopicId,
    /// Its index.
    pub index: PartitionIndex,
    /// Where the metadata says that it is.
    pub assigned: Option<DirectoryId>,
    /// Its settings.
    pub config: LogConfig,
    /// The wall clock.
    pub now: Timestamp,
}

/// A log could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// The directory that the metadata names is not one of ours, or is offline.
    #[error("log directory {0} is missing or offline")]
    NoDirectory(DirectoryId),
    /// Every directory is offline.
    #[error("no log directory is online")]
    AllOffline,
    /// The log cannot be read.
    #[error("{error}")]
    Log {
        /// Where it is.
        directory: DirectoryId,
        /// What is wrong.
        error: LogError,
    },
}

impl OpenError {
    /// The directory that failed, where one did.
    #[must_use]
    pub(crate) fn failed_directory(&self) -> Option<(DirectoryId, &DirectoryFailed)> {
        match self {
            Self::Log { directory, error: LogError::Directory(failure) } => {
                Some((*directory, failure))
            }
            Self::Log { .. } | Self::NoDirectory(_) | Self::AllOffline => None,
        }
    }
}

impl Directory {
    /// Its id.
    #[must_use]
    pub(crate) fn id(&self) -> DirectoryId {
        self.log_dir.id()
    }

    /// Where it is.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        self.log_dir.path()
    }

    /// What is left in it.
    #[must_use]
    pub(crate) fn space(&self) -> &Arc<Space> {
        &self.volume.space
    }

    /// Whether its disk failed.
    #[must_use]
    pub(crate) fn is_offline(&self) -> bool {
        self.log_dir.failure().is_some()
    }

    fn fail_at_startup(&self, error: &DirectoryFailed) {
        // The start fails or waits instead: see `Directories::shortage`.
        if !error.is_shortage() && !error.is_disk_full() {
            tracing::error!(%error, "a log directory failed and is offline until the broker is restarted");
        }
        self.log_dir.fail(error);
    }
}

impl Directories {
    /// Takes the directories of this node into use, as far as they can be read.
    ///
    /// # Errors
    /// One is in use by another process, or none can be read. Or a disk is so full that its ballast
    /// does not suffice, and the call can be repeated.
    pub(crate) fn open(
        fs: &Arc<dyn FileSystem>,
        identity: &NodeIdentity,
    ) -> Result<Self, DirError> {
        let mut list = Vec::with_capacity(identity.directories.len());
        let mut found = Vec::new();
        let mut unreadable = identity.unreadable.clone();
        let paths = || identity.directories.iter().map(|(path, _)| path.as_path());
        let volumes = Volumes::new(fs, &identity.metadata.0, &Vec::from_iter(paths()));
        for (path, id) in &identity.directories {
            let others: Vec<_> = paths().filter(|other| other != path).collect();
            let volume = Arc::clone(volumes.of(path).expect("each directory has a volume"));
            let open = |fs| LogDir::open_beside(fs, path.clone(), *id, &others);
            let opened = match open(Arc::clone(fs)) {
                Err(DirError::Disk(it)) if it.is_disk_full() => volume.on_ballast(open),
                opened => opened,
            };
            let opened = opened.and_then(|log_dir| Ok((log_dir.partitions()?, log_dir)));
            let (partitions, log_dir) = match opened {
                Ok(opened) => opened,
                // Without the cluster's metadata there is nothing to serve.
                Err(DirError::Disk(failure))
                    if *path != identity.metadata.0
                        && !failure.is_shortage()
                        && !failure.is_disk_full() =>
                {
                    unreadable.push((path.clone(), failure.to_string()));
                    continue;
                }
                Err(error) => return Err(error),
            };
            // The metadata log is the controller's.
            let partitions =
                partitions.into_iter().filter(|found| *found.partition.topic != *METADATA_TOPIC);
            let before = found.len();
            found.extend(partitions.map(|partition| (log_dir.id(), partition)));
            if !log_dir.was_clean() && found.len() > before {
                tracing::info!(path = %path.display(), "unclean shutdown detected: recovering logs");
            }
            list.push(Directory {
                log_dir,
                volume,
                partitions: AtomicUsize::new(0),
                undeleted: Mutex::default(),
                abandoned: Mutex::default(),
                needs_sweep: AtomicBool::default(),
                journals: OnceLock::new(),
                is_cordoned: AtomicBool::default(),
            });
        }
        if let (true, Some((path, error))) = (list.is_empty(), unreadable.first()) {
            let cause = Arc::new(io::Error::other(error.clone()));
            let attempt = format!("opening of all log directories (first: {})", path.display());
            return Err(DirectoryFailed { attempt, cause }.into());
        }
        for (path, error) in &unreadable {
            tracing::error!(path = %path.display(), %error, "a log directory cannot be read and is offline until the broker is restarted");
        }
        let unreadable = unreadable.into_iter().map(|(path, _)| path).collect();
        let paths = list.iter().map(Directory::path).chain([identity.metadata.0.as_path()]);
        let usage = paths.map(|path| (path.to_owned(), set_aside::Usage::default())).collect();
        Ok(Self {
            set_aside: Mutex::new(usage),
            list,
            volumes,
            unreadable,
            found,
            found_by_name: OnceLock::new(),
            failed: Notify::new(),
            reconciled_offset: -1,
            outdated_epoch: None,
            holders: BTreeMap::new(),
        })
    }

    /// All directories.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Directory> {
        self.list.iter()
    }

    /// Log directories that could not be read when the broker started.
    #[must_use]
    pub(crate) fn unreadable(&self) -> &[PathBuf] {
        &self.unreadable
    }

    /// Looks how much space there is. Blocks for a moment.
    pub(crate) fn refresh_space(&self, mark: Option<u64>) {
        self.volumes.refresh(mark);
    }

    /// What is left in a directory.
    #[must_use]
    pub(crate) fn space(&self, id: DirectoryId) -> Arc<Space> {
        self.get(id).map(|directory| Arc::clone(directory.space())).unwrap_or_default()
    }

    pub(crate) fn get(&self, id: DirectoryId) -> Option<&Directory> {
        self.list.iter().find(|directory| directory.id() == id)
    }

    /// The broker epoch of the last clean stop, if all directories agree on one.
    #[must_use]
    pub(crate) fn previous_broker_epoch(&self) -> Option<i64> {
        let mut epochs =
            self.list.iter().map(|directory| directory.log_dir.previous_broker_epoch());
        let first = epochs.next().flatten()?;
        epochs.all(|epoch| epoch == Some(first)).then_some(first)
    }

    /// Why a directory is offline.
    pub(crate) fn failure(&self, id: DirectoryId) -> Option<&DirectoryFailed> {
        self.get(id)?.log_dir.failure()
    }

    /// The errors of the offline directories, in one line.
    pub(crate) fn describe_failures(&self) -> String {
        let failures = self.list.iter().filter_map(|directory| directory.log_dir.failure());
        failures.map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    /// Notes that a disk failed; whether this was news.
    pub(crate) fn fail(&self, id: DirectoryId, failure: &DirectoryFailed) -> bool {
        let is_news = self.get(id).is_some_and(|directory| directory.log_dir.fail(failure));
        self.failed.notify_one();
        is_news
    }

    /// Waits until every directory has failed. For one caller.
    pub(crate) async fn all_failed(&self) {
        while self.list.iter().any(|directory| !directory.is_offline()) {
            self.failed.notified().await;
        }
    }

    /// Lets the next start verify all of a directory whose disk failed.
    pub(crate) fn distrust(&self, id: DirectoryId) {
        if let Some(Err(error)) = self.get(id).map(|directory| directory.log_dir.distrust()) {
            tracing::debug!(directory = %id, %error, "failed to mark the log directory for full recovery");
        }
    }

    /// Opens or creates the log of a partition, and recovers it after an unclean stop.
    /// The log of a tiered topic may start below its first segment.
    pub(crate) fn open_log(
        &self,
        request: &OpenLog,
        is_tiered: bool,
    ) -> Result<(DirectoryId, Log), OpenError> {
        let directory = match self.locate(request)? {
            Some(directory) => {
                directory.partitions.fetch_add(1, Ordering::Relaxed);
                directory
            }
            None => self.add_to_emptiest().ok_or(OpenError::AllOffline)?,
        };
        let partition =
            TopicPartition { topic: Arc::clone(&request.topic), partition: request.index };
        let (id, config) = (directory.id(), request.config.clone());
        let open = if is_tiered { LogDir::open_tiered_log } else { LogDir::open_log };
        let prepared = directory.prepare_open(&partition, request.topic_id);
        let opened = prepared.map_err(Into::into).and_then(|()| {
            open(
                &directory.log_dir,
                &partition,
                request.topic_id,
                config,
                Uuid::new_v4(),
                request.now,
            )
        });
        let (log, report) = opened.map_err(|error| {
            self.closed(id);
            OpenError::Log { directory: id, error }
        })?;
        if report.created {
            directory.space().charge(Cost::NEW_LOG);
        }
        if report.scanned && (report.cut_bytes > 0 || report.scanned_bytes > 0) {
            tracing::info!(
                %partition, scanned_bytes = report.scanned_bytes, cut_bytes = report.cut_bytes,
                rebuilt_indexes = report.rebuilt_indexes, "recovered a log"
            );
        }
        Ok((id, log))
    }

    /// The directory of a log, or `None` for a new log that may go anywhere.
    fn locate(&self, request: &OpenLog) -> Result<Option<&Directory>, OpenError> {
        let online = |directory: &&Directory| !directory.is_offline();
        if let Some(id) = request.assigned {
            let assigned = self.get(id).filter(online).ok_or(OpenError::NoDirectory(id))?;
            if self.list.len() == 1 {
                return Ok(Some(assigned));
            }
            let partition =
                TopicPartition { topic: Arc::clone(&request.topic), partition: request.index };
            if assigned.log_dir.holds(&partition, request.topic_id) {
                return Ok(Some(assigned));
            }
            // Somebody has moved it by hand, or the controller's word on a move did not come.
            return Ok(self.holder(&partition, request.topic_id).or(Some(assigned)));
        }
        let name = TopicPartition { topic: Arc::clone(&request.topic), partition: request.index };
        let found = self.found_as(&name).find(|(_, found)| {
            found.kind == PartitionDirKind::Current
                // Another topic had the name before.
                && found.topic_id.is_none_or(|id| id == request.topic_id)
        });
        found
            .map(|(id, _)| self.get(*id).filter(online).ok_or(OpenError::NoDirectory(*id)))
            .transpose()
    }

    /// Chooses the directory of a new log and counts the log in one step, because several threads
    /// open logs at the same time.
    fn add_to_emptiest(&self) -> Option<&Directory> {
        loop {
            let online = self.list.iter().filter(|it| !it.is_offline());
            let counts = online.map(|it| (it, it.partitions.load(Ordering::Relaxed)));
            let (directory, count) =
                counts.min_by_key(|(it, count)| (it.is_cordoned(), it.space().is_low(), *count))?;
            let add = |current| (current == count).then_some(count + 1);
            if directory.partitions.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
            {
                return Some(directory);
            }
        }
    }

    /// The directories of this name that were there at the start.
    fn found_as<'a>(
        &'a self,
        name: &'a TopicPartition,
    ) -> impl Iterator<Item = &'a (DirectoryId, FoundPartition)> {
        let name_at = |at: &usize| self.found.get(*at).map(|(_, found)| &found.partition);
        let order = self.found_by_name.get_or_init(|| {
            let mut order: Vec<usize> = (0..self.found.len()).collect();
            order.sort_by_key(name_at);
            order
        });
        let first = order.partition_point(|at| name_at(at) < Some(name));
        let rest = order[first..].iter().filter_map(|at| self.found.get(*at));
        rest.take_while(move |(_, found)| found.partition == *name)
    }

    /// Marks partitions of deleted topics, whose logs were dropped, so that [`Directories::remove`] or the next start removes
    /// them. Gives where they are now.
    ///
    /// # Errors
    /// A failing disk.
    pub(crate) fn mark_deleted(
        &self,
        id: DirectoryId,
        partitions: &[TopicPartition],
    ) -> Result<Vec<PathBuf>, DirectoryFailed> {
        let Some(directory) = self.get(id) else { return Ok(Vec::new()) };
        // Some of them may never have been opened.
        let less = |count: usize| Some(count.saturating_sub(partitions.len()));
        let _ = directory.partitions.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        directory.mark_deleted(partitions).inspect_err(|_| directory.delete_later(partitions))
    }

    /// The directory that has a partition of this topic.
    fn holder(&self, partition: &TopicPartition, topic_id: TopicId) -> Option<&Directory> {
        let mut online = self.list.iter().filter(|directory| !directory.is_offline());
        online.find(|directory| directory.log_dir.holds(partition, topic_id))
    }

    /// Removes what was marked deleted in a directory; what resists, and what is left when the broker stops, is for the next start.
    pub(crate) fn remove(
        &self,
        id: DirectoryId,
        marked: &[PathBuf],
        is_stopping: impl Fn() -> bool,
    ) {
        let Some(directory) = self.get(id) else { return };
        for path in marked {
            if is_stopping() {
                return;
            }
            if let Err(error) = directory.log_dir.remove(path) {
                tracing::warn!(%error, "failed to remove a deleted partition: retrying");
                directory.remove_later(path.clone());
            }
        }
    }

    /// Begins a copy of a partition that moves into a directory.
    ///
    /// # Errors
    /// The directory is offline, or fails.
    pub(crate) fn begin_copy(
        &self,
        id: DirectoryId,
        partition: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        now: Timestamp,
    ) -> Result<LogCopy, CopyError> {
        let directory = self.get(id).filter(|directory| !directory.is_offline());
        let directory = directory.ok_or_else(|| CopyError::Source(format!("{id} is offline")))?;
        let unique = Uuid::new_v4();
        directory.log_dir.begin_copy(partition, topic_id, config, unique, now).inspect_err(|_| {
            let name = future_partition_dir(&partition.topic, partition.partition, unique);
            directory.remove_later(directory.path().join(name));
        })
    }

    /// Gives a whole copy the partition's name.
    ///
    /// # Errors
    /// A failing disk.
    pub(crate) fn finish_copy(
        &self,
        id: DirectoryId,
        partition: &TopicPartition,
        copy: LogCopy,
    ) -> Result<(), DirectoryFailed> {
        let Some(directory) = self.get(id) else { return Ok(()) };
        directory.partitions.fetch_add(1, Ordering::Relaxed);
        // An interrupted move may have left an outdated copy under this name.
        let path = copy.path();
        directory
            .finish_deletions()
            .and_then(|()| directory.retire_duplicate(partition, &path))
            .and_then(|()| directory.log_dir.finish_copy(partition, copy))
            .inspect_err(|_| directory.remove_later(path))
    }

    /// Notes that a partition that will be opened again was closed.
    pub(crate) fn closed(&self, id: DirectoryId) {
        if let Some(directory) = self.get(id) {
            let less = |count: usize| count.checked_sub(1);
            let _ = directory.partitions.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        }
    }

    /// Removes a copy that did not get whole.
    pub(crate) fn drop_copy(&self, id: DirectoryId, copy: LogCopy) {
        let path = copy.path();
        drop(copy);
        self.remove(id, &[path], || false);
    }

    /// Where the last process was moving partitions to.
    #[must_use]
    pub(crate) fn unfinished_moves(&self) -> Vec<(DirectoryId, TopicId, PartitionIndex)> {
        let copies = self.found.iter().filter(|(_, it)| it.kind == PartitionDirKind::Future);
        copies.filter_map(|(id, it)| Some((*id, it.topic_id?, it.partition.partition))).collect()
    }

    /// Marks copies deleted that a crash left behind when a partition had just moved, or was about to: the metadata names the
    /// other directory, and the partition is there. Before any log is opened.
    pub(crate) fn set_copies_aside(
        &mut self,
        assigned: impl Fn(&FoundPartition) -> Option<DirectoryId>,
    ) {
        let is_current = |found: &FoundPartition| found.kind == PartitionDirKind::Current;
        let is_at = |id: DirectoryId, partition: &TopicPartition| {
            let mut all = self.found.iter();
            all.any(|(at, it)| *at == id && is_current(it) && it.partition == *partition)
        };
        let needless = |(id, found): &&(DirectoryId, FoundPartition)| {
            let right = assigned(found).filter(|right| right != id && is_current(found));
            right.is_some_and(|right| is_at(right, &found.partition))
        };
        let needless: Vec<_> = self.found.iter().filter(needless).cloned().collect();
        for (id, found) in needless {
            let right = assigned(&found).and_then(|right| self.get(right));
            let Some((directory, right)) = self.get(id).zip(right) else { continue };
            let kept =
                right.log_dir.partition_path(&found.partition.topic, found.partition.partition);
            if directory.log_dir.is_linked(&found.partition, &kept) {
                continue;
            }
            match directory.retire_duplicate(&found.partition, &kept) {
                Ok(()) => {
                    tracing::info!(partition = %found.partition, directory = %id, "retired duplicate replica: the partition is in another log directory");
                    self.found.retain(|(at, it)| *at != id || it.path != found.path);
                }
                Err(error) => {
                    directory.fail_at_startup(&error);
                }
            }
        }
    }

    /// Removes what deletions and moves of the last process left.
    pub(crate) fn remove_leftovers(&self, is_stopping: impl Fn() -> bool) {
        let is_deleted = |found: &&(_, FoundPartition)| {
            matches!(found.1.kind, PartitionDirKind::Deleted | PartitionDirKind::Future)
        };
        for (id, found) in self.found.iter().filter(is_deleted) {
            self.remove(*id, std::slice::from_ref(&found.path), &is_stopping);
        }
    }

    /// Renames partitions that the metadata does not know. Before any log is opened: a new topic may have the name of one that
    /// was deleted when the last process ended, and must neither get its records nor lose its own place.
    pub(crate) fn set_strays_aside(&mut self, is_known: impl Fn(&FoundPartition) -> bool) {
        self.set_found_aside(Reason::UnknownTopic, is_known);
    }

    fn set_found_aside(&mut self, reason: Reason, is_known: impl Fn(&FoundPartition) -> bool) {
        let is_stray =
            |found: &FoundPartition| found.kind == PartitionDirKind::Current && !is_known(found);
        for directory in &self.list {
            let here = self.found.iter().filter(|(id, _)| *id == directory.id());
            let strays: Vec<_> = here
                .filter(|(_, found)| is_stray(found))
                .map(|(_, found)| found.partition.clone())
                .collect();
            if strays.is_empty() {
                continue;
            }
            if let Err(error) = directory.log_dir.set_aside(&strays, reason, Uuid::new_v4) {
                directory.fail_at_startup(&error);
                continue;
            }
            tracing::warn!(
                path = %directory.path().display(), count = strays.len(), first = %strays[0],
                reason = reason.describe(),
                "renamed partitions that the metadata does not place here to *-stray: \
                 see `kelda log set-aside`"
            );
        }
        self.found.retain(|(_, found)| !is_stray(found));
    }

    /// Whether a directory is none of this node's any more: all that it is to have can be read, and this one is not among them.
    pub(crate) fn is_gone(&self, id: DirectoryId) -> bool {
        self.unreadable.is_empty() && self.get(id).is_none()
    }

    /// Says where partitions of this node cannot be found: `assigned` has the directory of each, as the metadata knows it.
    pub(crate) fn tell_missing(&self, assigned: impl Iterator<Item = DirectoryId>) {
        let mut missing: BTreeMap<DirectoryId, usize> = BTreeMap::new();
        let assigned = assigned.filter(|id| is_directory(*id) && *id != DIRECTORY_WITHDRAWN);
        for id in assigned.filter(|id| self.get(*id).is_none()) {
            *missing.entry(id).or_default() += 1;
        }
        for (directory, partitions) in missing {
            tracing::error!(
                %directory, partitions,
                "partitions are assigned to a missing log directory: check the mounts and log.dirs"
            );
        }
    }

    /// Closes an idle log cleanly.
    ///
    /// # Errors
    /// A failing disk.
    pub(crate) fn close_log(
        &self,
        id: DirectoryId,
        topic: &Arc<str>,
        index: PartitionIndex,
        log: Log,
    ) -> Result<(), DirectoryFailed> {
        let Some(directory) = self.get(id) else { return Ok(()) };
        let partition = TopicPartition { topic: Arc::clone(topic), partition: index };
        directory.log_dir.close_log(&partition, log)
    }

    /// See [`LogDir::run_queued`].
    pub(crate) fn run_queued(&self, id: DirectoryId, job: QueuedJob, progress: impl Fn()) {
        if let Some(directory) = self.get(id) {
            directory.log_dir.run_queued(job, sync_group_min(), progress);
        }
    }

    /// Completes a clean stop, once all logs are closed.
    /// Returns the paths of the directories that got no clean-shutdown marker.
    pub(crate) fn close_all(&self, broker_epoch: i64) -> Vec<String> {
        let is_unclean = |directory: &&Directory| {
            let closed = directory.log_dir.close(broker_epoch).inspect_err(|error| {
                tracing::warn!(path = %directory.path().display(), %error, "failed to close log directory cleanly");
            });
            closed.is_err() || directory.log_dir.has_open_logs()
        };
        self.list.iter().filter(is_unclean).map(|it| it.path().display().to_string()).collect()
    }

    /// Notes that all partitions are open.
    pub(crate) fn recovered(&self) {
        for directory in self.list.iter().filter(|directory| !directory.is_offline()) {
            directory.log_dir.recovered();
        }
    }

    /// Writes the checkpoint files; the directories where that failed.
    pub(crate) fn write_checkpoints(&self) -> Vec<(DirectoryId, DirectoryFailed)> {
        let online = self.list.iter().filter(|directory| !directory.is_offline());
        let write = |directory: &Directory| {
            directory.log_dir.checkpoints().write_due().err().map(|error| (directory.id(), error))
        };
        online.filter_map(write).collect()
    }
}

/// Removes files of partitions that count no more, of which some logs are still to be dropped.
pub(crate) async fn discard(
    core: &Core,
    directory: DirectoryId,
    partitions: Vec<(TopicPartition, Option<Log>)>,
) {
    let shared = Arc::clone(&core.shared);
    let mark = move || {
        // Their files are closed here, not on the core.
        let names: Vec<_> = partitions.into_iter().map(|(name, _)| name).collect();
        shared.directories.mark_deleted(directory, &names)
    };
    match core.shared.pool.call(mark).await {
        Ok(Ok(marked)) => {
            let shared = Arc::clone(&core.shared);
            core.shared.pool.spawn_in(Background::Removal, move || {
                shared.directories.remove(directory, &marked, || shared.is_stopping());
            });
        }
        // Where they still stand under their names, no new topic may open them.
        Ok(Err(failure)) => core.shared.directory_failed(directory, &failure),
        Err(stopped) => {
            tracing::debug!(%directory, %stopped, "deferred partition deletion to the next startup");
        }
    }
}

#[cfg(test)]
mod tests {
    use controller::bootstrap::{BootstrapConfig, prepare};
    use storage::disk::sim::{Call, Fault, SimDisk};

    use super::*;
    use kelda_config::BrokerConfig;
    use kelda_config::bootstrap::bootstrap_config;

    #[test]
    fn only_a_lack_of_descriptors_at_startup_is_a_shortage() {
        for errno in [libc::EMFILE, libc::EIO] {
            let disk = SimDisk::new(1);
            let config = bootstrap_config(&BrokerConfig::default());
            let identity = prepare(&config, &disk).expect("formatted");
            disk.create_dir_all(&identity.metadata.0.join("stray-0")).expect("created");
            let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
            let mut directories = Directories::open(&fs, &identity).expect("opened");
            let (path_part, times) = (String::new(), u32::MAX);
            disk.inject(Fault { call: Call::Open, path_part, after: 0, times, errno });
            directories.set_strays_aside(|_| false);
            assert!(directories.all().all(Directory::is_offline));
            assert_eq!(directories.shortage().is_some(), errno == libc::EMFILE);
        }
    }

    fn two_directories(disk: &SimDisk) -> (Directories, [DirectoryId; 2]) {
        let config = BootstrapConfig {
            log_dirs: ["/d1", "/d2"].map(PathBuf::from).to_vec(),
            ..bootstrap_config(&BrokerConfig::default())
        };
        let identity = prepare(&config, disk).expect("formatted");
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        let directories = Directories::open(&fs, &identity).expect("opened");
        (directories, [0, 1].map(|at| identity.directories[at].1))
    }

    fn open(directories: &Directories, index: i32, assigned: Option<DirectoryId>) -> DirectoryId {
        let request = OpenLog {
            topic: "t".into(),
            topic_id: TopicId(Uuid::from_u128(7)),
            index: PartitionIndex(index),
            assigned,
            config: LogConfig::default(),
            now: Timestamp(0),
        };
        directories.open_log(&request, false).expect("a log").0
    }

    #[test]
    fn a_partition_that_was_moved_by_hand_is_opened_where_it_is() {
        let disk = SimDisk::new(1);
        let (directories, [first, second]) = two_directories(&disk);
        assert_eq!(open(&directories, 0, Some(first)), first);
        disk.rename(Path::new("/d1/t-0"), Path::new("/d2/t-0")).expect("moved");
        assert_eq!(open(&directories, 0, Some(first)), second);
    }

    #[test]
    fn new_partitions_that_open_at_the_same_time_go_to_different_directories() {
        let ((directories, _), start) =
            (two_directories(&SimDisk::new(1)), std::sync::Barrier::new(2));
        let every_other = |first| {
            let open_together = |index| {
                start.wait();
                open(&directories, index, None)
            };
            Vec::from_iter((first..100).step_by(2).map(open_together))
        };
        std::thread::scope(|scope| {
            let (odd, even) = (scope.spawn(|| every_other(1)), every_other(0));
            assert!(odd.join().expect("opened").iter().zip(&even).all(|(odd, even)| odd != even));
        });
    }
}
