//! What a log asks its shell to do, and what it gives to readers.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::DirectoryFailed;
use super::clean::Cleaner;
use super::jobs::SavedUpTo;
use super::load::Loaded;
use super::recovery_point::PendingSave;
use super::side_files::Unsettled;
use super::types::Starts;
use super::write::Opened;
use super::write::staging::Unit;
use crate::disk::FileRef;
use crate::syncs::{self, Job, Syncs};

/// One piece of work for the shell. At most one write-or-roll, one sync, one background job, one reservation of space and one
/// slow job of compaction of a log are out at a time; which completion to call is named at each variant.
#[derive(Debug)]
pub enum LogIo {
    /// Write the chunks at `pos`, then call [`super::Log::write_done`].
    Write {
        /// The active segment.
        file: FileRef,
        /// First byte.
        pos: u64,
        /// At most 1024 pieces and 4 MiB (more only when one batch is larger), after those of the write buffer.
        chunks: Vec<Bytes>,
    },
    /// fdatasync the file, then call [`super::Log::sync_done`].
    Sync {
        /// The oldest segment that is not synced.
        file: FileRef,
    },
    /// Run on a pool thread, then call [`super::Log::job_done`] with what it gave.
    Job(LogJob),
}

/// Which of a log's job slots a job holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Slot {
    /// The write's: nothing is written meanwhile.
    Front,
    /// The sync's.
    Sync,
    /// The background's.
    Back,
    /// That of space for later appends.
    Ahead,
    /// That of compaction.
    Clean,
}

/// What a job gave.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The files of the next segment exist, with space for so many bytes.
    Rolled(u64),
    /// A sync on a pool thread ended.
    Synced(io::Result<()>),
    /// Space was taken ahead, or refused.
    Reserved(bool),
    /// `None` if the segment cannot be written directly now.
    Direct(Option<Opened>),
    /// The new size of a file that is written directly; `None` if it could not grow.
    Extended(Option<u64>),
    /// Indexes and producers are durable up to `upto`.
    Saved(SavedUpTo),
    /// What must be durable before the next append is.
    Settled,
    /// The write buffer is in the page cache.
    BufferWritten,
    /// The active segment could not be reopened for lack of a descriptor.
    NoDescriptor,
    /// These start offsets are durable. Higher ones are deferred if the disk is full.
    LogStart { saved: Starts, is_deferred: bool },
    /// Files were renamed or removed.
    Deleted,
    /// The log was cut and read anew.
    Reloaded(Box<Loaded>),
    /// A step of a cleaning.
    Cleaner(Cleaner),
    /// The disk was full, and the work can be repeated.
    NoSpace(DirectoryFailed, Undo),
}

impl Outcome {
    /// The outcome of repeatable work that failed with `error`.
    pub(super) fn or_fail(error: DirectoryFailed, undo: Undo) -> Result<Self, DirectoryFailed> {
        if error.is_disk_full() { Ok(Self::NoSpace(error, undo)) } else { Err(error) }
    }
}

/// What a log takes back in order to repeat work that found the disk full.
#[derive(Debug)]
pub(super) enum Undo {
    /// Work before an append, for which the log's state asks again by itself.
    Nothing,
    /// The staged batches of a write, if it had any beside the write buffer.
    Write(Option<Unit>),
    Settle(Unsettled),
    /// The sync has not started, and is still requested.
    Sync,
    Save(Box<PendingSave>),
}

/// The name of the job that removes renamed segments.
pub(super) const REMOVE: &str = "remove";

enum Run {
    Blocking(Box<dyn FnOnce() -> LogJobDone + Send>),
    /// It writes only to this partition directory, and can share its syncs with other jobs.
    Sharing(Arc<Path>, Box<dyn FnOnce(Syncs) -> Job<'static, LogJobDone> + Send>),
}

/// Work that may block.
pub struct LogJob {
    name: &'static str,
    slot: Slot,
    is_slow: bool,
    run: Run,
}

impl LogJob {
    pub(super) fn new(
        name: &'static str,
        slot: Slot,
        run: impl FnOnce() -> Result<Outcome, DirectoryFailed> + Send + 'static,
    ) -> Self {
        Self {
            name,
            slot,
            is_slow: false,
            run: Run::Blocking(Box::new(move || LogJobDone { slot, result: run(), retry: None })),
        }
    }

    /// A job that blocks appends and can run in a group. A log has at most one of these at a time,
    /// so the jobs of a group never wait for each other's manifests.
    pub(super) fn sharing(
        name: &'static str,
        dir: Arc<Path>,
        run: impl AsyncFnOnce(&Syncs) -> Result<Outcome, DirectoryFailed> + Send + 'static,
    ) -> Self {
        let slot = Slot::Front;
        let start = move |syncs: Syncs| -> Job<'static, LogJobDone> {
            Box::pin(async move { LogJobDone { slot, result: run(&syncs).await, retry: None } })
        };
        Self { name, slot, is_slow: false, run: Run::Sharing(dir, Box::new(start)) }
    }

    /// A job of minutes that nobody waits for.
    pub(super) fn slow(
        name: &'static str,
        slot: Slot,
        run: impl FnOnce() -> Result<Outcome, DirectoryFailed> + Send + 'static,
    ) -> Self {
        Self { is_slow: true, ..Self::new(name, slot, run) }
    }

    /// A job whose first step must not fail for lack of a descriptor, nor for lack of space if it
    /// `waits_for_space`: see [`LogJobDone::take_retry`]. `rest` gets any other result of that step.
    pub(super) fn retrying(
        name: &'static str,
        (slot, waits_for_space): (Slot, bool),
        first: impl Fn() -> Result<(), DirectoryFailed> + Send + 'static,
        rest: impl FnOnce(Result<(), DirectoryFailed>) -> Result<Outcome, DirectoryFailed>
        + Send
        + 'static,
    ) -> Self {
        let run = move || match first() {
            Err(error) if error.is_shortage() || (waits_for_space && error.is_disk_full()) => {
                let retry = Self::retrying(name, (slot, waits_for_space), first, rest);
                LogJobDone { slot, result: Err(error), retry: Some(Mutex::new(retry)) }
            }
            result => LogJobDone { slot, result: rest(result), retry: None },
        };
        Self { name, slot, is_slow: false, run: Run::Blocking(Box::new(run)) }
    }

    /// Whether the log's appends wait for this job.
    #[must_use]
    pub fn blocks_appends(&self) -> bool {
        self.slot == Slot::Front
    }

    /// Whether the job takes the place of a [`LogIo::Sync`].
    #[must_use]
    pub fn is_sync(&self) -> bool {
        self.slot == Slot::Sync
    }

    /// Gives the result that stands in for this job's own if the job panics. A compaction then leaves
    /// its log uncleanable, and any other job fails the log. `None` if the job may hold acknowledged
    /// records that only a replay of the journal restores.
    #[must_use]
    pub fn on_panic(&self) -> Option<impl FnOnce(DirectoryFailed) -> LogJobDone + use<>> {
        let (slot, is_slow) = (self.slot, self.is_slow);
        let done = move |error: DirectoryFailed| {
            let result = match slot {
                Slot::Clean if is_slow => Ok(Outcome::Cleaner(Cleaner::Ended(
                    super::CleaningOutcome::Uncleanable(error.to_string()),
                ))),
                _ => Err(error),
            };
            LogJobDone { slot, result, retry: None }
        };
        matches!(slot, Slot::Back | Slot::Ahead | Slot::Clean).then_some(done)
    }

    /// Whether it may take minutes and nobody waits for it: for a thread of low priority.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Splits a removal of files, for which the log need not wait, into a job that ends at once and
    /// the removal itself. The next start removes what is left. Any other job is returned whole.
    #[must_use]
    pub fn detach_removal(self) -> (Self, Option<Self>) {
        if self.name != REMOVE {
            return (self, None);
        }
        (Self::new("detached", self.slot, || Ok(Outcome::Deleted)), Some(self))
    }

    /// Does the work. Blocks; never panics on what it finds on disk.
    #[must_use]
    pub fn run(self) -> LogJobDone {
        syncs::alone(async |syncs| self.run_with(syncs.clone()).await)
    }

    pub(crate) async fn run_with(self, syncs: Syncs) -> LogJobDone {
        match self.run {
            Run::Blocking(run) => run(),
            Run::Sharing(_, start) => start(syncs).await,
        }
    }

    /// Whether the job gains from [`crate::dirs::LogDir::queue_job`].
    #[must_use]
    pub fn can_share_syncs(&self) -> bool {
        self.dir().is_some()
    }

    /// The partition directory of a job that can share its syncs.
    pub(crate) fn dir(&self) -> Option<&Arc<Path>> {
        match &self.run {
            Run::Blocking(_) => None,
            Run::Sharing(dir, _) => Some(dir),
        }
    }

    /// What it does, for logs and metrics: `roll`, `seal`, `checkpoint`, `delete`, `clean`, ...
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }
}

impl fmt::Debug for LogJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogJob").field("name", &self.name).finish_non_exhaustive()
    }
}

/// What a [`LogJob`] gave; to be handed to [`super::Log::job_done`], but for that of [`super::Log::close`].
#[derive(Debug)]
pub struct LogJobDone {
    pub(super) slot: Slot,
    pub(super) result: Result<Outcome, DirectoryFailed>,
    /// The mutex only keeps this type `Sync`.
    retry: Option<Mutex<LogJob>>,
}

impl LogJobDone {
    /// See [`LogJob::is_sync`].
    #[must_use]
    pub fn is_sync(&self) -> bool {
        self.slot == Slot::Sync
    }

    /// The job to run after a backoff, in place of reporting this result. The job lacked a
    /// descriptor or the space to write records that only memory and the journal hold.
    pub fn take_retry(&mut self) -> Option<LogJob> {
        self.retry.take()?.into_inner().ok()
    }

    /// How it ended, for the job of [`super::Log::close`], whose log is no more.
    ///
    /// # Errors
    /// The directory failed.
    pub fn into_result(self) -> Result<(), DirectoryFailed> {
        self.result.map(drop)
    }
}

/// Bytes of a segment file: whole batches, except that the last may be cut where no boundary was known.
#[derive(Clone, Debug)]
pub struct LogSlice {
    /// Keeps the file open over its deletion.
    pub file: FileRef,
    /// First byte: the start of the batch that holds the offset asked for.
    pub pos: u64,
    /// Bytes; 0 when there is nothing to read yet.
    pub len: u32,
    /// Size of the first batch, 0 when there is none. May exceed `len` unless `min_one_batch` was asked.
    pub first_batch_size: u32,
}
