//! The quorum thread: takes requests and news, asks for one flush for all of a turn, publishes what is committed, answers.
//!
//! Nothing leaves before its records are committed: answers wait for the turn that they are of.

use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SendError, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use protocol_compat::ids::{BrokerId, LeaderEpoch};
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};

use crate::clock;
use crate::core::{Answer, Core};
use crate::error::ControllerError;
use crate::image::{MetadataDelta, MetadataImage};
use crate::peers::Heard;
use crate::raft::quorum::Event;
use crate::raft::snapshot::SnapshotId;

/// Most commands of a turn.
const TURN_COMMANDS: usize = 256;
/// How often the log's own timed work runs.
const TICK_MS: u64 = 1_000;
/// The log, `quorum-state` and snapshots each have at most one job in flight.
const DISK_THREADS: usize = 3;
/// How long the remaining disk jobs may delay the stop once the log has failed or is closed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What is called with each new image.
pub(crate) type Publisher = Box<dyn FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send>;

/// Decides a request; gives what sends the answer.
pub(crate) type Job = Box<dyn FnOnce(&mut Core) -> Result<Answer, ControllerError> + Send>;

/// What reaches the thread.
pub(crate) enum Command {
    Decide(Job),
    /// With leave to have it waiting.
    Hear(Heard, OwnedSemaphorePermit),
    Shutdown,
    /// A disk job has finished.
    JobDone,
    SnapshotDone(Result<SnapshotId, ControllerError>),
}

/// Blocking disk work of a controller. The job reports its own result to the controller.
pub type DiskJob = Box<dyn FnOnce() + Send>;

/// Runs jobs in the background.
pub(crate) type Spawn = Arc<dyn Fn(DiskJob) + Send + Sync>;

/// Sends commands to the driver and wakes it.
#[derive(Clone, Debug)]
pub(crate) struct Mailbox {
    sender: Sender<Command>,
    notify: Arc<Notify>,
}

impl Mailbox {
    pub(crate) fn new() -> (Self, Receiver<Command>) {
        let (sender, commands) = channel();
        (Self { sender, notify: Arc::default() }, commands)
    }

    /// Drops the command if the controller has stopped.
    pub(crate) fn send(&self, command: Command) {
        let _ = self.sender.send(command);
        self.notify.notify_one();
    }

    pub(crate) fn notify(&self) -> Arc<Notify> {
        Arc::clone(&self.notify)
    }
}

/// Starts the threads that run disk jobs. If none starts, jobs run on the caller's thread.
/// The threads end once the `Spawn` is dropped and its jobs have run; the channel then closes.
fn disk_threads() -> (Spawn, Receiver<Infallible>) {
    let (running, ended) = channel();
    let (sender, jobs) = channel::<DiskJob>();
    let jobs = Arc::new(Mutex::new(jobs));
    for _ in 0..DISK_THREADS {
        let (jobs, running) = (Arc::clone(&jobs), running.clone());
        let next = move || jobs.lock().unwrap_or_else(PoisonError::into_inner).recv().ok();
        let run = move || {
            std::iter::from_fn(next).for_each(|job| job());
            drop(running);
        };
        if let Err(error) = protocol_compat::threads::spawn("quorum-disk", None, run) {
            tracing::warn!(%error, "cannot start a thread for the metadata log");
        }
    }
    let spawn = move |job| {
        if let Err(SendError(job)) = sender.send(job) {
            job();
        }
    };
    (Arc::new(spawn), ended)
}

/// Who leads the metadata quorum, as a node knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Leadership {
    /// The quorum's epoch.
    pub epoch: LeaderEpoch,
    /// Its leader: the active controller.
    pub leader: Option<BrokerId>,
    /// Whether the node's image has all that was committed when its leader spoke last.
    pub is_current: bool,
}

/// The newest image, for everyone.
pub(crate) type SharedImage = Arc<RwLock<Arc<MetadataImage>>>;

/// The thread's loop.
pub(crate) struct Driver {
    pub(crate) core: Core,
    pub(crate) commands: Receiver<Command>,
    /// For the snapshot's thread.
    pub(crate) sender: Mailbox,
    /// Runs snapshot jobs; `None` runs them inline.
    pub(crate) spawn: Option<Spawn>,
    pub(crate) image: SharedImage,
    pub(crate) leads: watch::Sender<Leadership>,
    /// Set once a published image has been current.
    pub(crate) loaded: Arc<AtomicBool>,
    pub(crate) retrying: Arc<AtomicBool>,
    /// Set before the driver is dropped, because the process may exit as soon as `leads` closes.
    pub(crate) failure: Arc<OnceLock<String>>,
    pub(crate) publisher: Publisher,
    /// When the log's own timed work ran last.
    pub(crate) last_tick_ms: u64,
    /// Whether a clean stop is in progress.
    pub(crate) is_stopping: bool,
}

impl Driver {
    /// Publishes what is committed, and gives the answers that have waited for it.
    pub(crate) fn publish(&mut self) {
        while let Some((published, answers)) = self.core.committed_turn() {
            if let Some((image, delta)) = published {
                *self.image.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&image);
                (self.publisher)(image, delta);
            }
            answers.into_iter().for_each(|answer| answer());
        }
        let (before, mut now) = (*self.leads.borrow(), self.core.leadership());
        // The uncommitted writes of the active controller do not put it behind.
        now.is_current |= self.core.leads() && before == Leadership { is_current: true, ..now };
        if now.is_current {
            self.loaded.store(true, Ordering::Release);
        }
        self.leads.send_if_modified(|before| std::mem::replace(before, now) != now);
    }

    /// Serves until it is told to stop, everybody is gone, or the disk fails.
    pub(crate) fn run(mut self) {
        let (spawn, threads_ended) = disk_threads();
        self.spawn_jobs_with(spawn);
        // Closing this channel reports the stop, after which the directory may be opened again.
        let _leads = self.leads.clone();
        // The publisher may own the lock of the directory.
        let _publisher = self.serve();
        if threads_ended.recv_timeout(DRAIN_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("a metadata disk job is still running after the controller stopped");
        }
    }

    fn serve(mut self) -> Publisher {
        loop {
            let timeout = self.timeout();
            let first = self.commands.recv_timeout(timeout).ok();
            match self.step(first) {
                Ok(Continue(())) => {}
                Ok(Break(())) => return self.publisher,
                Err(error) => {
                    tracing::error!(%error, "metadata log failed: stopping the controller");
                    return self.publisher;
                }
            }
        }
    }

    pub(crate) fn spawn_jobs_with(&mut self, spawn: Spawn) {
        self.spawn = Some(Arc::clone(&spawn));
        let sender = self.sender.clone();
        self.core.spawn_jobs_with(Arc::new(move |job| {
            let sender = sender.clone();
            spawn(Box::new(move || {
                job();
                sender.send(Command::JobDone);
            }));
        }));
    }

    /// The time until the next turn is due.
    pub(crate) fn timeout(&mut self) -> Duration {
        if self.is_stopping {
            return Duration::from_millis(clock::STEP_MS_MAX);
        }
        let wait = self.core.next_deadline_ms().saturating_sub(self.core.now_ms());
        // Or the clock would stand still.
        Duration::from_millis(wait.min(clock::STEP_MS_MAX))
    }

    /// Runs one turn without waiting. Returns `None` after a clean stop.
    pub(crate) fn next_turn(mut self) -> Result<Option<Self>, ControllerError> {
        let first = self.commands.try_recv().ok();
        Ok(self.step(first)?.is_continue().then_some(self))
    }

    fn step(&mut self, first: Option<Command>) -> Result<ControlFlow<()>, ControllerError> {
        self.serve_or_close(first).inspect_err(|error| {
            self.failure.get_or_init(|| error.to_string());
        })
    }

    fn serve_or_close(
        &mut self,
        first: Option<Command>,
    ) -> Result<ControlFlow<()>, ControllerError> {
        if !self.is_stopping {
            self.turn(first)?;
            if !self.is_stopping {
                return Ok(Continue(()));
            }
            self.core.close()?;
        }
        // Dropping a request makes its caller respond with NOT_CONTROLLER.
        self.commands.try_iter().for_each(drop);
        match self.core.is_closed() {
            Ok(false) => return Ok(Continue(())),
            Ok(true) => tracing::info!("controller stopped"),
            Err(error) => tracing::error!(%error, "the metadata log was not closed cleanly"),
        }
        Ok(Break(()))
    }

    /// One turn: all that waits, one flush, what is committed by now.
    fn turn(&mut self, first: Option<Command>) -> Result<(), ControllerError> {
        let (mut next, mut count) = (first, 0);
        while let Some(command) = next.take() {
            match command {
                Command::Decide(job) => {
                    let answer = job(&mut self.core)?;
                    self.core.answer(answer);
                }
                Command::Hear(heard, _permit) => self.core.feed(Event::Heard(heard))?,
                Command::SnapshotDone(result) => self.core.end_snapshot(result),
                Command::JobDone => {}
                Command::Shutdown => {
                    self.is_stopping = true;
                    break;
                }
            }
            count += 1;
            if count < TURN_COMMANDS {
                next = self.commands.try_recv().ok();
            } else {
                self.sender.notify.notify_one();
            }
        }
        self.core.feed(Event::Tick)?;
        self.core.end_turn()?;
        self.retrying.store(self.core.is_retrying_writes(), Ordering::Relaxed);
        self.publish();
        if !self.is_stopping {
            self.core.idle_record()?;
            let now = self.core.now_ms();
            if now >= self.last_tick_ms + TICK_MS {
                self.last_tick_ms = now;
                self.core.tick()?;
                self.start_snapshot()?;
            }
        }
        Ok(())
    }

    fn start_snapshot(&mut self) -> Result<(), ControllerError> {
        let Some(job) = self.core.begin_snapshot()? else { return Ok(()) };
        let sender = self.sender.clone();
        let work = move || sender.send(Command::SnapshotDone(job.run()));
        match &self.spawn {
            Some(spawn) => spawn(Box::new(work)),
            None => work(),
        }
        Ok(())
    }
}
