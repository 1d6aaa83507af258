//! The broker's threads as threads of a simulated process.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::{
    ControllerConfig, ControllerError, ControllerHandle, MetadataDelta, MetadataImage,
};
use storage::disk::FileSystem;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::timeout;

use super::Backend::{self, Real, Simulated};
use super::interpose::is_simulated;
use super::process::Process;
use crate::core::Core;
use crate::runtime::host::system;
use crate::runtime::pool::{Pool, PoolThreads};
use crate::sim::random;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A byte of a large replica stands for 5 kB at 100 MB/s.
const MICROS_PER_BYTE: u64 = 50;

pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Task = Box::pin(task);
    if is_simulated() { spawn_local(task) } else { system::spawn(task) }
}

pub(crate) fn spawn_low_priority(job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let Some(process) = Process::try_current() else { return system::spawn_low_priority(job) };
    process.spawn_job(job);
    Ok(())
}

pub(crate) fn spawn_background(job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let Some(process) = Process::try_current() else { return system::spawn_background(job) };
    process.spawn_job(job);
    Ok(())
}

pub(crate) async fn run_blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if !is_simulated() {
        return system::run_blocking(job).await;
    }
    let (sender, result) = oneshot::channel();
    Process::current().spawn(async move { drop(sender.send(job())) });
    result.await.ok()
}

/// A simulated thread must not sleep, and transfers nothing to a real disk.
pub(crate) fn take_thread_bytes() -> u64 {
    if is_simulated() { 0 } else { system::take_thread_bytes() }
}

pub(crate) fn serves_http() -> bool {
    !is_simulated() && system::serves_http()
}

pub(crate) fn start_pool(threads: usize) -> io::Result<(Pool, PoolThreads)> {
    let Some(process) = Process::try_current() else { return system::start_pool(threads) };
    let (pool, no_threads) = Pool::unstarted(threads, 0);
    for _ in 0..threads {
        let (pool, own) = (pool.clone(), Rc::clone(&process));
        process.spawn(async move {
            loop {
                own.run_job(pool.next_job().await).await;
            }
        });
    }
    Ok((pool, no_threads))
}

/// Simulated nodes have too few partitions for a backlog, so half of them always defer.
pub(crate) fn blocking_jobs_max() -> usize {
    let defers = Process::try_current().is_some_and(|it| it.cores.borrow().len().is_multiple_of(2));
    if defers { 0 } else { system::blocking_jobs_max() }
}

/// Simulated nodes write too little to reach the bound, so those with one core have 32 KiB.
pub(crate) fn scan_bound_divisor() -> u64 {
    let is_small = Process::try_current().is_some_and(|it| it.cores.borrow().len() == 1);
    if is_small { 1 << 14 } else { system::scan_bound_divisor() }
}

/// Simulated nodes have too few partitions for a backlog, so a scenario lowers the threshold.
pub(crate) fn sync_group_min() -> usize {
    let shares =
        Process::try_current().is_some_and(|it| it.machine.conditions.sync_groups.is_held());
    if shares { 2 } else { system::sync_group_min() }
}

pub(crate) async fn start_step() {
    let is_late =
        Process::try_current().is_some_and(|it| it.machine.conditions.late_steps.is_held());
    if is_late && random::one_in(8) {
        random::pause(1..400).await;
    }
    system::start_step().await;
}

/// A job runs in one step, so its result waits for as long as its IO would have taken.
pub(crate) fn finish_job(deliver: impl FnOnce() + 'static) {
    let Some(process) = Process::try_current() else { return system::finish_job(deliver) };
    let duration = Duration::from_micros(process.disk.take_transferred_bytes() * MICROS_PER_BYTE);
    if duration.is_zero() {
        return deliver();
    }
    let large_replica = process.machine.conditions.large_replica.clone();
    process.spawn(async move {
        let _ = timeout(duration, large_replica.released()).await;
        deliver();
    });
}

/// Lets the simulated disk wake the core, and the checks inspect it.
pub(crate) fn core_started(core: &Rc<Core>) {
    if let Some(process) = Process::try_current() {
        process.cores.borrow_mut().push(Rc::clone(core));
    }
}

pub(crate) struct Controller;

impl Controller {
    pub(crate) fn start(
        config: ControllerConfig,
        fs: Arc<dyn FileSystem>,
        mut publisher: impl FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static,
    ) -> Result<ControllerHandle, ControllerError> {
        let Some(process) = Process::try_current() else {
            return system::Controller::start(config, fs, publisher);
        };
        let (handle, mut turns) = system::Controller::open(config, fs, move |image, delta| {
            let process = Process::current();
            if process.is_alive() {
                (process.observer)(&image);
            }
            publisher(image, delta);
        })?;
        turns.spawn_jobs_with(|job| Process::current().spawn_job(job));
        process.spawn(async move {
            let notify = turns.notify();
            while let Some(wait) = turns.timeout() {
                let _ = timeout(wait.max(Duration::from_millis(1)), notify.notified()).await;
                if let Err(error) = turns.take() {
                    tracing::error!(%error, "metadata log failed: stopping the controller");
                }
            }
        });
        Ok(handle)
    }
}

pub(crate) struct EventLoop(Backend<system::EventLoop, (mpsc::UnboundedSender<Task>, LocalSet)>);

impl EventLoop {
    pub(crate) fn new() -> io::Result<Self> {
        if !is_simulated() {
            return Ok(Self(Real(system::EventLoop::new()?)));
        }
        let (tasks, (sender, mut spawned)) = (LocalSet::new(), mpsc::unbounded_channel::<Task>());
        tasks.spawn_local(async move {
            while let Some(task) = spawned.recv().await {
                spawn_local(task);
            }
        });
        Ok(Self(Simulated((sender, tasks))))
    }

    pub(crate) fn spawner(&self) -> Spawner {
        Spawner(match &self.0 {
            Real(event_loop) => Real(event_loop.spawner()),
            Simulated((sender, _)) => Simulated(sender.clone()),
        })
    }

    pub(crate) fn start<F: Future<Output = ()> + 'static>(
        self,
        name: &str,
        main: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Thread> {
        let tasks = match self.0 {
            Real(event_loop) => return Ok(Thread(Real(event_loop.start(name, main)?))),
            Simulated((_, tasks)) => tasks,
        };
        // The caller may block until the closure has run.
        let main = {
            let _entered = tasks.enter();
            main()
        };
        let (stop, stopped) = oneshot::channel();
        Process::current().spawn_event_loop(tasks, async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = main => {}
            }
        });
        Ok(Thread(Simulated(stop)))
    }
}

#[derive(Debug)]
pub(crate) struct Spawner(Backend<system::Spawner, mpsc::UnboundedSender<Task>>);

impl Spawner {
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task: Task = Box::pin(task);
        match &self.0 {
            Real(spawner) => drop(spawner.spawn(task)),
            Simulated(sender) => drop(sender.send(task)),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Thread(Backend<system::Thread, oneshot::Sender<()>>);

impl Thread {
    pub(crate) fn stop(self) {
        if let Real(thread) = self.0 {
            thread.stop();
        }
    }
}
