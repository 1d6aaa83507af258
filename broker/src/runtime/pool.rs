//! Threads for what may block: opening and recovering logs, rolls, checkpoints, searches, recompression.
//!
//! What clients ask for may take long, as long as they like: searches and cold reads, which wait for disks, and compression, which
//! takes CPU. Such jobs never have all threads, so that a log that must begin a segment does not wait for them; nor does either kind
//! of them, so that a consumer's read does not wait until the backlog of a producer is compressed.
//!
//! The other jobs mostly wait for the disk, which serves many at once. Temporary threads join in while they queue up.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use tokio::sync::oneshot;

use super::background::{Background, Queues};
use super::tasks::{self, Failed, Task};

type Job = Box<dyn FnOnce() + Send>;

/// Each so many queued short jobs start a temporary thread, until the pool has [`BURST_THREADS`].
const JOBS_PER_THREAD: usize = 16;
const BURST_THREADS: usize = 16;

/// The pool has stopped, or the job panicked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the broker is stopping")]
pub(crate) struct PoolStopped;

/// A handle of the pool; the last one to go ends its threads after the jobs before.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    handle: Arc<Handle>,
}

/// The threads.
#[derive(Debug)]
pub(crate) struct PoolThreads {
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Handle {
    background: Arc<Queues>,
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.lock().closed = true;
        self.shared.changed.notify_all();
    }
}

/// What the threads take jobs from. The lock is held only to take one, never on the data path.
#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    threads: usize,
    temporary_max: usize,
    /// Replaces `changed` for simulated threads.
    #[cfg(test)]
    pushed: tokio::sync::Notify,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Short,
    /// It may wait long for a disk.
    Long,
    /// It may take much CPU.
    Heavy,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    running: usize,
}

#[derive(Default)]
struct State {
    short: Queue,
    long: Queue,
    heavy: Queue,
    temporary_threads: usize,
    closed: bool,
}

impl State {
    fn queue(&mut self, kind: Kind) -> &mut Queue {
        match kind {
            Kind::Short => &mut self.short,
            Kind::Long => &mut self.long,
            Kind::Heavy => &mut self.heavy,
        }
    }

    /// Takes the next job that may begin.
    fn next(&mut self, threads: usize) -> Option<(Kind, Job)> {
        let is_full = self.long.running + self.heavy.running >= (threads - 1).max(1);
        [Kind::Short, Kind::Long, Kind::Heavy].into_iter().find_map(|kind| {
            let queue = self.queue(kind);
            if kind != Kind::Short && (is_full || queue.running + 2 >= threads.max(3)) {
                return None;
            }
            let job = queue.jobs.pop_front()?;
            queue.running += 1;
            Some((kind, job))
        })
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("short", &self.short.jobs.len())
            .field("long", &self.long.jobs.len())
            .field("heavy", &self.heavy.jobs.len())
            .finish_non_exhaustive()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A thread's life.
    fn work(&self) {
        let mut state = self.lock();
        loop {
            let Some((kind, job)) = state.next(self.threads) else {
                if state.closed
                    && state.temporary_threads == 0
                    && state.long.jobs.is_empty()
                    && state.heavy.jobs.is_empty()
                {
                    return;
                }
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            drop(state);
            state = self.run(kind, job);
        }
    }

    /// The life of a temporary thread.
    fn drain(&self) {
        let mut state = self.lock();
        while let Some(job) = state.short.jobs.pop_front() {
            state.short.running += 1;
            drop(state);
            state = self.run(Kind::Short, job);
        }
        self.end_temporary(state);
    }

    fn end_temporary(&self, mut state: MutexGuard<'_, State>) {
        state.temporary_threads -= 1;
        if state.closed {
            self.changed.notify_all();
        }
    }

    fn run(&self, kind: Kind, job: Job) -> MutexGuard<'_, State> {
        tasks::run_job(Task::PoolJob, job, drop);
        let mut state = self.lock();
        state.queue(kind).running -= 1;
        if kind != Kind::Short {
            self.changed.notify_one();
        }
        state
    }
}

impl Pool {
    /// Starts `count` threads.
    ///
    /// # Errors
    /// The operating system gives no thread.
    pub(crate) fn start(count: usize) -> std::io::Result<(Self, PoolThreads)> {
        let count = count.max(1);
        let (pool, mut started) = Self::unstarted(count, BURST_THREADS.saturating_sub(count));
        let shared = &pool.handle.shared;
        for index in 0..count {
            let shared = Arc::clone(shared);
            started.threads.push(start_thread(index, move || shared.work())?);
        }
        Ok((pool, started))
    }

    /// A pool for `threads` threads, none of which has started.
    pub(crate) fn unstarted(threads: usize, temporary_max: usize) -> (Self, PoolThreads) {
        let shared = Shared {
            state: Mutex::default(),
            changed: Condvar::new(),
            threads,
            temporary_max,
            #[cfg(test)]
            pushed: tokio::sync::Notify::new(),
        };
        let background = Queues::new(threads.saturating_sub(1).max(1));
        let pool = Self { handle: Arc::new(Handle { background, shared: Arc::new(shared) }) };
        (pool, PoolThreads { threads: Vec::new() })
    }

    /// Waits for the next job of a simulated thread.
    #[cfg(test)]
    pub(crate) async fn next_job(&self) -> impl FnOnce() {
        let shared = &self.handle.shared;
        loop {
            let next = shared.lock().next(shared.threads);
            match next {
                Some((kind, job)) => return move || drop(shared.run(kind, job)),
                None => shared.pushed.notified().await,
            }
        }
    }

    fn push(&self, job: Job, kind: Kind) {
        self.enqueue(|state| state.queue(kind).jobs.push_back(job));
    }

    fn enqueue(&self, add: impl FnOnce(&mut State)) {
        let shared = &self.handle.shared;
        let mut state = shared.lock();
        add(&mut state);
        let running = state.temporary_threads;
        let grows = running < shared.temporary_max.min(state.short.jobs.len() / JOBS_PER_THREAD);
        state.temporary_threads += usize::from(grows);
        drop(state);
        if grows {
            let own = Arc::clone(shared);
            if start_thread(shared.threads + running, move || own.drain()).is_err() {
                shared.end_temporary(shared.lock());
            }
        }
        shared.changed.notify_one();
        #[cfg(test)]
        shared.pushed.notify_one();
    }

    /// Runs a job some time soon. A panic of a job that has no waiter ends the process.
    pub(crate) fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        self.push(Box::new(job), Kind::Short);
    }

    /// Runs a job before those that are queued.
    pub(crate) fn spawn_first(&self, job: impl FnOnce() + Send + 'static) {
        self.enqueue(|state| state.short.jobs.push_front(Box::new(job)));
    }

    /// Runs a job that may take long some time.
    pub(crate) fn spawn_long(&self, job: impl FnOnce() + Send + 'static) {
        self.push(Box::new(job), Kind::Long);
    }

    /// Runs a job that may take minutes and that nobody waits for: on a thread of its own, with low priority.
    pub(crate) fn spawn_slow(&self, job: impl FnOnce() + Send + 'static) {
        // The thread finds it there: where none can be had, the pool does.
        let place: Arc<Mutex<Option<Job>>> = Arc::new(Mutex::new(Some(Box::new(job))));
        let theirs = Arc::clone(&place);
        if let Err(error) = super::host::spawn_low_priority(move || run_from(&theirs)) {
            tracing::debug!(%error, "failed to start a background thread");
            self.spawn_long(move || run_from(&place));
        }
    }

    /// Runs a job that no client waits for, behind the others of its kind.
    pub(crate) fn spawn_in(&self, kind: Background, job: impl FnOnce() + Send + 'static) {
        if let Some(work) = self.handle.background.push(kind, Box::new(job)) {
            self.push(work, Kind::Long);
        }
    }

    /// As [`Pool::call`], for a job of [`Pool::spawn_in`].
    pub(crate) async fn call_in<R: Send + 'static>(
        &self,
        kind: Background,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, PoolStopped> {
        let (run, receiver) = with_receiver(job);
        self.spawn_in(kind, run);
        result_of(receiver).await
    }

    /// Runs a job soon and gives back what it gave.
    ///
    /// # Errors
    /// The job panicked, or the pool has stopped.
    pub(crate) async fn call<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, PoolStopped> {
        result_of(self.start_job(job, Kind::Short)).await
    }

    /// As [`Pool::call`], for a job that may take long.
    ///
    /// # Errors
    /// As for [`Pool::call`].
    pub(crate) async fn call_long<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, PoolStopped> {
        result_of(self.start_job(job, Kind::Long)).await
    }

    /// As [`Pool::call`], for a job that may take much CPU.
    ///
    /// # Errors
    /// As for [`Pool::call`].
    pub(crate) async fn call_heavy<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, PoolStopped> {
        result_of(self.start_job(job, Kind::Heavy)).await
    }

    /// As [`Pool::call`], for a job of [`Pool::spawn_slow`].
    pub(crate) async fn call_slow<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, PoolStopped> {
        let (run, receiver) = with_receiver(job);
        self.spawn_slow(run);
        result_of(receiver).await
    }

    fn start_job<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
        kind: Kind,
    ) -> oneshot::Receiver<Result<R, Failed>> {
        let (run, receiver) = with_receiver(job);
        self.push(run, kind);
        receiver
    }
}

fn start_thread(
    index: usize,
    run: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    protocol_compat::threads::spawn(&format!("pool-{index}"), Some(1 << 20), run)
}

fn run_from(place: &Mutex<Option<Job>>) {
    let job = place.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(job) = job {
        tasks::run_job(Task::SlowJob, job, drop);
    }
}

impl PoolThreads {
    /// Waits until the threads are gone; every [`Pool`] handle must be dropped before.
    pub(crate) fn join(self) {
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

fn with_receiver<R: Send + 'static>(
    job: impl FnOnce() -> R + Send + 'static,
) -> (Job, oneshot::Receiver<Result<R, Failed>>) {
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        let result = tasks::contain(job);
        super::host::finish_job(move || drop(sender.send(result)));
    };
    (Box::new(run), receiver)
}

/// A job's panic fails the long-lived task that waits for it. A request gets an error instead.
async fn result_of<R>(receiver: oneshot::Receiver<Result<R, Failed>>) -> Result<R, PoolStopped> {
    match tasks::idle(receiver).await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(Failed)) if tasks::current().is_some_and(Task::is_tracked) => tasks::propagate(),
        Ok(Err(Failed)) | Err(_) => Err(PoolStopped),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn each_kind_of_long_jobs_leaves_a_thread_for_the_other() {
        let job = || -> Job { Box::new(|| ()) };
        for (threads, due) in [
            (3, vec![Kind::Long, Kind::Heavy]),
            (5, vec![Kind::Long, Kind::Long, Kind::Long, Kind::Heavy]),
            (2, vec![Kind::Long]),
            (1, vec![Kind::Long]),
        ] {
            let mut state = State::default();
            for _ in 0..9 {
                state.long.jobs.push_back(job());
                state.heavy.jobs.push_back(job());
            }
            let begun = std::iter::from_fn(|| state.next(threads)).map(|(kind, _)| kind);
            assert_eq!(begun.collect::<Vec<_>>(), due, "{threads}");
        }
    }

    #[test]
    fn a_backlog_of_short_jobs_gets_more_threads_until_it_has_ended() {
        let (pool, threads) = Pool::start(1).expect("threads");
        let all_running = Arc::new(std::sync::Barrier::new(BURST_THREADS));
        let (tell, told) = mpsc::channel();
        let jobs = BURST_THREADS * JOBS_PER_THREAD;
        for number in 0..jobs {
            let (all_running, tell) = (Arc::clone(&all_running), tell.clone());
            pool.spawn(move || {
                if number < BURST_THREADS {
                    all_running.wait();
                }
                tell.send(()).expect("somebody listens");
            });
        }
        drop(pool);
        threads.join();
        assert_eq!(told.try_iter().count(), jobs);
    }

    #[test]
    fn a_background_job_delays_only_its_own_kind() {
        let (pool, threads) = Pool::start(1).expect("threads");
        let ((release, released), (tell, told)) = (mpsc::channel::<()>(), mpsc::channel());
        let job = |name| {
            let tell = tell.clone();
            move || tell.send(name).expect("somebody listens")
        };
        pool.spawn_in(Background::Removal, move || released.recv().unwrap_or(()));
        pool.spawn_in(Background::Removal, job("removal"));
        pool.spawn_long(job("read"));
        assert_eq!(told.recv(), Ok("read"));
        pool.spawn_in(Background::Transfer, job("upload"));
        assert_eq!(told.recv(), Ok("upload"));
        drop(release);
        assert_eq!(told.recv(), Ok("removal"));
        drop(pool);
        threads.join();
    }

    #[test]
    fn long_jobs_and_panics_leave_a_thread_for_the_others() {
        let (pool, threads) = Pool::start(2).expect("threads");
        let (release, released) = mpsc::channel::<()>();
        let released = Arc::new(Mutex::new(released));
        let (tell, told) = mpsc::channel();
        for number in 0..3 {
            let (released, tell) = (Arc::clone(&released), tell.clone());
            pool.spawn_long(move || {
                let _ = released.lock().expect("no panic").recv();
                let _ = tell.send(number);
            });
        }
        for _ in 0..3 {
            drop(pool.start_job::<()>(|| panic!("on purpose"), Kind::Short));
        }
        pool.spawn(move || tell.send(9).expect("somebody listens"));
        assert_eq!(told.recv(), Ok(9), "while the first long one still runs");
        drop(release);
        drop(pool);
        assert_eq!(told.iter().collect::<Vec<_>>(), [0, 1, 2], "none is forgotten at the end");
        threads.join();
    }
}
