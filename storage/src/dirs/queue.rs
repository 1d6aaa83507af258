//! Lets the jobs of many logs share their syncs, once they queue up for the pool's threads.
//!
//! The first append to a log and its close each take five or more syncs of small files. A thread
//! that finds a backlog of such jobs runs them as one group: see [`crate::syncs`].

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::disk::{DIRTY_KIB_PER_JOB, FileSystem, Volume};
use crate::durable_offsets::lock;
use crate::format::journal::BLOCK;
use crate::log::{Log, LogJob, LogJobDone};
use crate::syncs::{Job, Syncs};

/// The largest group. Its first log waits as long as its last.
const GROUP_JOBS_MAX: usize = 256;

type Report<Owner> = Box<dyn FnOnce(&Owner, LogJobDone) + Send>;
type Entry<Owner> = (LogJob, Report<Owner>);
type Group<Owner> = (Box<dyn Volume>, Vec<Entry<Owner>>);

/// A job in the queue of a log directory. Pass it to [`super::LogDir::run_queued`].
#[derive(Debug)]
#[must_use]
pub struct QueuedJob(u64);

/// Chooses the logs that leave the sync of their segment to the close. Their data stays dirty
/// meanwhile, and too much of it would keep all closes from forming groups.
#[derive(Debug, Default)]
pub struct CloseBudget {
    taken_bytes: u64,
}

impl CloseBudget {
    /// Whether to call [`Log::prepare_close`] instead of [`Log::release_journal`].
    pub fn take(&mut self, log: &Log) -> bool {
        const JOB_BYTES: u64 = DIRTY_KIB_PER_JOB << 10;
        let bytes = log.unsynced_bytes().next_multiple_of(BLOCK as u64);
        let fits = bytes <= JOB_BYTES / 2
            && self.taken_bytes + bytes <= GROUP_JOBS_MAX as u64 * JOB_BYTES / 4 * 3;
        self.taken_bytes += if fits { bytes } else { 0 };
        fits
    }
}

pub(super) struct Queue<Owner> {
    fs: Arc<dyn FileSystem>,
    /// A regular file of the log directory.
    anchor: PathBuf,
    /// Never held during IO, because a core takes it.
    jobs: Mutex<BTreeMap<u64, Entry<Owner>>>,
    next_id: AtomicU64,
}

impl<Owner> fmt::Debug for Queue<Owner> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("anchor", &self.anchor).finish_non_exhaustive()
    }
}

impl<Owner> Queue<Owner> {
    pub(super) fn new(fs: Arc<dyn FileSystem>, anchor: PathBuf) -> Self {
        Self { fs, anchor, jobs: Mutex::default(), next_id: AtomicU64::default() }
    }

    pub(super) fn push(&self, job: LogJob, report: Report<Owner>) -> QueuedJob {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        lock(&self.jobs).insert(id, (job, report));
        QueuedJob(id)
    }

    /// See [`super::LogDir::run_queued`].
    pub(super) fn run(
        &self,
        owner: &Owner,
        QueuedJob(id): QueuedJob,
        group_min: usize,
        progress: impl Fn(),
    ) {
        let mut jobs = lock(&self.jobs);
        let size = jobs.len().min(GROUP_JOBS_MAX);
        let Some((job, report)) = jobs.remove(&id) else { return };
        drop(jobs);
        let group = (size >= group_min).then(|| self.find_group(&job, size, group_min)).flatten();
        let Some((volume, mut group)) = group else { return report(owner, job.run()) };
        group.push((job, report));
        let syncs = Syncs::of_group(volume);
        let jobs = group.into_iter().map(|(job, report)| -> Job<'_, ()> {
            let done = job.run_with(syncs.clone());
            Box::pin(async move { report(owner, done.await) })
        });
        syncs.run_group(jobs.collect(), progress);
    }

    /// Takes the jobs that complete a group of at most `size` with `own`. Jobs that are not taken
    /// stay with their threads, which run them side by side.
    fn find_group(&self, own: &LogJob, size: usize, group_min: usize) -> Option<Group<Owner>> {
        let volume = self.fs.open_volume(&self.anchor, size)?;
        // A partition directory can be a link to another file system.
        own.dir().filter(|dir| volume.contains(dir))?;
        // The first sync rules out errors that are older than the group's writes.
        volume.sync().ok()?;
        let dir_of = |(id, (job, _)): (&u64, &Entry<Owner>)| Some((*id, Arc::clone(job.dir()?)));
        let mut others = Vec::from_iter(lock(&self.jobs).iter().take(size - 1).filter_map(dir_of));
        others.retain(|(_, dir)| volume.contains(dir));
        let mut jobs = lock(&self.jobs);
        others.retain(|(id, _)| jobs.contains_key(id));
        let taken = others.iter().filter_map(|(id, _)| jobs.remove(id));
        (others.len() + 1 >= group_min).then(|| (volume, taken.collect()))
    }
}
