//! All writes to the metadata log and to `quorum-state`. Each has its own [`Lane`], so the quorum
//! thread waits for no sync, and a vote does not queue behind the log.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use protocol_compat::ids::Offset;
use storage::disk::{FileSystem, OpenMode};

use super::lane::{Lane, Worker};
use super::log_port::LogPort;
use super::markers::VoterState;
use super::quorum::messages::LogEnd;
use super::quorum_store::QuorumStore;
use super::snapshot::{self, SnapshotId};
use crate::driver::Spawn;
use crate::error::{ControllerError, io_error};

/// A change to the log.
pub(super) enum LogOp {
    Append {
        batches: Bytes,
        now_ms: i64,
    },
    /// Syncs the log, which ends here.
    Sync(LogEnd),
    Truncate(LogEnd),
    /// Replaces the log with a snapshot from the leader.
    Install(SnapshotId, Bytes),
    /// Applies `metadata.max.retention.bytes` and `metadata.max.retention.ms`.
    Trim {
        bytes: i64,
        age_ms: i64,
        now_ms: i64,
    },
    Tick {
        now_ms: i64,
    },
    Close,
}

impl LogOp {
    /// Earlier syncs count only up to this offset.
    fn keeps(&self) -> Offset {
        match self {
            Self::Truncate(end) => end.offset,
            Self::Install(..) => Offset(0),
            _ => Offset(i64::MAX),
        }
    }
}

struct LogWriter {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    log: Box<dyn LogPort>,
    flushed: Offset,
    /// The last snapshot that the log was trimmed to.
    trimmed: LogEnd,
}

impl Worker for LogWriter {
    type Op = LogOp;

    fn run(&mut self, op: &LogOp) -> Result<(), ControllerError> {
        self.flushed = self.flushed.min(op.keeps());
        match op {
            LogOp::Append { batches, now_ms } => self.log.append(batches, *now_ms),
            LogOp::Sync(end) => self.log.flush(*end).map(|()| self.flushed = end.offset),
            LogOp::Truncate(end) => self.log.truncate(*end),
            LogOp::Install(id, bytes) => self.install(*id, bytes),
            LogOp::Trim { bytes, age_ms, now_ms } => self.trim(*bytes, *age_ms, *now_ms),
            LogOp::Tick { now_ms } => self.log.tick(*now_ms),
            LogOp::Close => self.log.close(),
        }
    }
}

impl LogWriter {
    /// The snapshots with their sizes, oldest first.
    fn snapshots(&self) -> Result<Vec<(SnapshotId, u64)>, ControllerError> {
        let entries = self.fs.list(&self.dir).map_err(io_error("list", &self.dir))?;
        Ok(entries
            .iter()
            .filter_map(|it| Some((SnapshotId::from_file_name(&it.name)?, it.size)))
            .collect())
    }

    fn install(&mut self, id: SnapshotId, bytes: &Bytes) -> Result<(), ControllerError> {
        snapshot::write_encoded(&*self.fs, &self.dir, id, std::slice::from_ref(bytes))?;
        self.log.reset(id.end())?;
        for (old, _) in self.snapshots()?.into_iter().filter(|(old, _)| *old != id) {
            snapshot::remove(&*self.fs, &self.dir.join(old.file_name()))?;
        }
        self.log.flush(id.end())?;
        self.flushed = id.end_offset;
        Ok(())
    }

    fn trim(&mut self, bytes: i64, age_ms: i64, now_ms: i64) -> Result<(), ControllerError> {
        loop {
            let (oldest, next) = match self.expired(bytes, age_ms, now_ms) {
                Ok(Some(pair)) => pair,
                Ok(None) => return Ok(()),
                // Appends must not wait for this.
                Err(error) => {
                    tracing::warn!(%error, "metadata retention failed: retrying after the next snapshot");
                    return Ok(());
                }
            };
            // The next snapshot may have been renamed into place only a moment ago.
            self.fs.sync_dir(&self.dir).map_err(io_error("sync", &self.dir))?;
            self.log.trim(next.end_offset, now_ms)?;
            snapshot::remove(&*self.fs, &self.dir.join(oldest.file_name()))?;
            self.trimmed = next.end();
        }
    }

    /// The oldest snapshot and its successor, if retention deletes the oldest.
    fn expired(
        &mut self,
        bytes: i64,
        age_ms: i64,
        now_ms: i64,
    ) -> Result<Option<(SnapshotId, SnapshotId)>, ControllerError> {
        let snapshots = self.snapshots()?;
        let [(oldest, _), (next, _), ..] = snapshots[..] else { return Ok(None) };
        let size = self.log.size_bytes()? + snapshots.iter().map(|(_, size)| size).sum::<u64>();
        let (path, mut head) = (self.dir.join(oldest.file_name()), [0; BATCH_OVERHEAD_BYTES]);
        self.fs
            .open(&path, OpenMode::Read)
            .and_then(|file| file.read_at(&mut head, 0))
            .map_err(io_error("read", &path))?;
        let age = BatchHeader::parse(&head)
            .map_or(i64::MAX, |it| now_ms.saturating_sub(it.max_timestamp.0));
        let is_expired =
            u64::try_from(bytes).is_ok_and(|bytes| size > bytes) || (0..age).contains(&age_ms);
        Ok(is_expired.then_some((oldest, next)))
    }
}

struct StateWriter {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    version: u64,
}

impl Worker for StateWriter {
    type Op = (u64, VoterState);

    fn run(&mut self, (version, state): &Self::Op) -> Result<(), ControllerError> {
        if let Some(election) = state.election() {
            QuorumStore::new(&self.dir).store(&*self.fs, &election)?;
        }
        state.store(&*self.fs, &self.dir)?;
        self.version = *version;
        Ok(())
    }
}

/// The quorum thread's view of its writes.
#[derive(Debug)]
pub(super) struct Disk {
    log: Lane<LogWriter>,
    state: Lane<StateWriter>,
    submitted_version: u64,
    is_closing: bool,
    /// A [`LogOp::Install`] has not finished.
    pub(super) is_installing: bool,
    /// The version of the durable [`VoterState`].
    pub(super) stored_version: u64,
    /// The log is durable up to this offset.
    pub(super) flushed: Offset,
    /// Retention has deleted the log before this snapshot.
    pub(super) trimmed: LogEnd,
}

impl Disk {
    pub(super) fn new(
        fs: Arc<dyn FileSystem>,
        dir: PathBuf,
        log: Box<dyn LogPort>,
        flushed: Offset,
    ) -> Self {
        let trimmed = LogEnd::default();
        Self {
            state: Lane::new(StateWriter { fs: Arc::clone(&fs), dir: dir.clone(), version: 0 }),
            log: Lane::new(LogWriter { fs, dir, log, flushed, trimmed }),
            submitted_version: 0,
            is_closing: false,
            is_installing: false,
            stored_version: 0,
            flushed,
            trimmed,
        }
    }

    pub(super) fn spawn_jobs_with(&mut self, spawn: Spawn) {
        (self.log.spawn, self.state.spawn) = (Some(Arc::clone(&spawn)), Some(spawn));
    }

    pub(super) fn push(&mut self, op: LogOp) {
        match op {
            LogOp::Sync(_) => self.log.queue.retain(|op| !matches!(op, LogOp::Sync(_))),
            LogOp::Tick { .. } => self.log.queue.retain(|op| !matches!(op, LogOp::Tick { .. })),
            LogOp::Close => self.is_closing = true,
            LogOp::Install(..) => self.is_installing = true,
            _ => {}
        }
        self.flushed = self.flushed.min(op.keeps());
        self.log.queue.push_back(op);
    }

    /// Queues a state and returns its version.
    pub(super) fn store(&mut self, state: VoterState) -> u64 {
        self.submitted_version += 1;
        self.state.queue = [(self.submitted_version, state)].into();
        self.submitted_version
    }

    /// Collects finished jobs and starts the next ones. A lack of space or descriptors is retried.
    pub(super) fn poll(&mut self, now: u64) -> Result<(), ControllerError> {
        self.collect(now)?;
        self.state.start(now);
        self.collect(now)?;
        self.log.start(now);
        self.collect(now)
    }

    fn collect(&mut self, now: u64) -> Result<(), ControllerError> {
        let is_open = !self.is_closing;
        let is_retried =
            |error: &ControllerError| is_open && (error.is_shortage() || error.is_disk_full());
        self.state.collect(now, is_retried)?;
        self.log.collect(now, is_retried)?;
        if let Some(writer) = &self.state.worker {
            self.stored_version = writer.version;
        }
        if let Some(writer) = &self.log.worker {
            self.flushed = self.log.queue.iter().map(LogOp::keeps).fold(writer.flushed, Ord::min);
            self.trimmed = writer.trimmed;
            self.is_installing = self.log.queue.iter().any(|op| matches!(op, LogOp::Install(..)));
        }
        Ok(())
    }

    pub(super) fn next_deadline(&self) -> u64 {
        self.log.next_deadline().min(self.state.next_deadline())
    }

    pub(super) fn is_retrying(&self) -> bool {
        self.log.is_retrying() || self.state.is_retrying()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.log.is_idle() && self.state.is_idle()
    }
}
