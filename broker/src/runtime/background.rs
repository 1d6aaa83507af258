//! Threads for blocking jobs that no client waits for.
//!
//! These jobs never use the pool's threads, and each kind has its own queue. A long removal
//! therefore delays neither a consumer's read nor an upload. Threads exist only while there is work.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::host;
use super::tasks::{self, Task};

type Job = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Background {
    /// Removes the directories of deleted partitions.
    Removal,
    /// Removes the segments that retention or compaction has replaced.
    Expiry,
    /// Verifies or measures files.
    Scan,
    /// Reads segments for an upload, a backup or a move to another log directory.
    Transfer,
}

impl Background {
    fn task(self) -> Task {
        match self {
            Self::Removal => Task::Removal,
            Self::Expiry => Task::Expiry,
            Self::Scan => Task::Scan,
            Self::Transfer => Task::Transfer,
        }
    }
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    threads: usize,
}

pub(super) struct Queues {
    queues: [Mutex<Queue>; 4],
    /// The threads for each kind that works on several logs at a time.
    threads_max: usize,
}

impl std::fmt::Debug for Queues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queues").finish_non_exhaustive()
    }
}

impl Queues {
    pub(super) fn new(threads_max: usize) -> Arc<Self> {
        Arc::new(Self { queues: Default::default(), threads_max })
    }

    fn lock(&self, kind: Background) -> MutexGuard<'_, Queue> {
        self.queues[kind as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a job. If the system gives no thread, returns the work of that thread instead.
    pub(super) fn push(self: &Arc<Self>, kind: Background, job: Job) -> Option<Job> {
        let threads_max = match kind {
            Background::Removal | Background::Scan => 1,
            Background::Expiry | Background::Transfer => self.threads_max,
        };
        let mut queue = self.lock(kind);
        queue.jobs.push_back(job);
        if queue.threads >= threads_max {
            return None;
        }
        queue.threads += 1;
        drop(queue);
        let work = || {
            let queues = Arc::clone(self);
            move || queues.work(kind)
        };
        host::spawn_background(work()).err().map(|_| Box::new(work()) as Job)
    }

    fn work(&self, kind: Background) {
        let mut queue = self.lock(kind);
        while let Some(job) = queue.jobs.pop_front() {
            drop(queue);
            tasks::run_job(kind.task(), job, drop);
            queue = self.lock(kind);
        }
        queue.threads -= 1;
    }
}
