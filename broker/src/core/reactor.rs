//! The thread of a core: a tokio current-thread runtime with the tasks that keep the core going.

use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use storage::disk::Engine;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;

use super::Core;
use super::mailbox::{Inbox, Message};
use super::shared::Shared;
use crate::runtime::clock::monotonic;
use crate::runtime::host::{EventLoop, Thread, on_unpark};
use crate::runtime::log_limiter::Quiet;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks::{self, Task};

/// Messages taken from the mailbox before other tasks run.
const MESSAGES_A_STEP: usize = 256;
/// The tasks that follow a turn of at most this length use its clocks.
const SHORT_TURN: Duration = Duration::from_micros(50);
/// A turn that takes longer than this is counted and logged: something blocked the core.
const STALL: Duration = Duration::from_millis(50);
/// A machine that is too busy stalls many turns: one line in this time says it.
const STALLS_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// A running core thread.
#[derive(Debug)]
pub(crate) struct CoreThread {
    thread: Thread,
    stop: Option<oneshot::Sender<()>>,
}

impl CoreThread {
    /// Starts the thread of a core.
    ///
    /// # Errors
    /// The operating system gives no thread, or no readiness queue.
    pub(crate) fn start(
        id: CoreId,
        shared: Arc<Shared>,
        inbox: Inbox,
        make_engine: impl FnOnce() -> io::Result<Box<dyn Engine>> + Send + 'static,
    ) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (ready, is_ready) = std::sync::mpsc::sync_channel(1);
        let thread = EventLoop::new()?.start(&format!("core-{}", id.0), move || {
            let engine = make_engine().and_then(|it| Ok((register_completions(&*it)?, it)));
            let (engine, started) = match engine {
                Ok(engine) => (Some(engine), Ok(())),
                Err(error) => (None, Err(error)),
            };
            let _ = ready.send(started);
            async move {
                if let Some((completions, engine)) = engine {
                    run(id, shared, inbox, engine, completions, stopped).await;
                }
            }
        })?;
        is_ready.recv().map_err(|_| io::Error::other("a core thread exited during startup"))??;
        Ok(Self { thread, stop: Some(stop) })
    }

    /// Asks the core to end; what it owns must be closed before.
    pub(crate) fn stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
    }

    /// Waits for the end of the thread.
    pub(crate) fn join(self) {
        self.thread.stop();
    }
}

/// The life of a core.
async fn run(
    id: CoreId,
    shared: Arc<Shared>,
    inbox: Inbox,
    engine: Box<dyn Engine>,
    completions: Option<AsyncFd<OwnedFd>>,
    stopped: oneshot::Receiver<()>,
) {
    let core = Core::new(id, shared, engine);
    #[cfg(test)]
    crate::runtime::host::core_started(&core);
    tasks::spawn(Task::Mailbox, tasks::idle(take_messages(Rc::clone(&core), inbox)));
    tasks::spawn(Task::Turns, tasks::idle(take_turns(Rc::clone(&core))));
    tasks::spawn(Task::Completions, tasks::idle(reap_when_ready(Rc::clone(&core), completions)));
    core.supervise(Task::Timers, crate::server::timers::run);
    core.supervise(Task::Metadata, crate::cluster::apply::run);
    core.supervise(Task::IsrChanges, crate::replication::alter_partition::run);
    let _ = stopped.await;
}

async fn take_messages(core: Rc<Core>, mut inbox: Inbox) {
    let mut messages: Vec<Message> = Vec::new();
    while inbox.receive(&mut messages, MESSAGES_A_STEP).await > 0 {
        core.read_clocks();
        for message in messages.drain(..) {
            message(&core);
        }
    }
}

async fn take_turns(core: Rc<Core>) {
    let lines = Quiet::new(1, STALLS_LOGGED_EVERY);
    loop {
        core.turn.wanted().await;
        core.read_clocks();
        let before = core.now();
        core.run_turn();
        let after = monotonic();
        let took = after - before;
        if took > SHORT_TURN {
            core.set_clocks(after);
        }
        if took > STALL {
            core.shared.metrics.stalls.inc();
            if let Some(held_back) = lines.line(after) {
                tracing::warn!(
                    ?took,
                    core = id_of(&core),
                    held_back,
                    "core was blocked: slow disk writes or CPU starvation"
                );
            }
        }
    }
}

fn id_of(core: &Core) -> u16 {
    core.id.0
}

/// Registers the descriptor that signals the engine's completions, if the engine has one.
fn register_completions(engine: &dyn Engine) -> io::Result<Option<AsyncFd<OwnedFd>>> {
    let Some(fd) = engine.readiness() else { return Ok(None) };
    #[allow(deprecated, reason = "an owned descriptor is what makes it sound")]
    AsyncFd::with_interest(fd.try_clone_to_owned()?, Interest::READABLE).map(Some)
}

async fn reap_when_ready(core: Rc<Core>, watched: Option<AsyncFd<OwnedFd>>) {
    let Some(watched) = watched else { return std::future::pending().await };
    core.engine.borrow_mut().use_edge_trigger();
    // io_uring interrupts `epoll` to post a completion, and only the next call reports the event.
    let weak = Rc::downgrade(&core);
    on_unpark(move || weak.upgrade().iter().for_each(|core| wake_to_reap(core, false)));
    let failure = poll_fn(|context| {
        while let Poll::Ready(mut ready) = watched.poll_read_ready(context)? {
            ready.clear_ready();
            wake_to_reap(&core, true);
        }
        Poll::Pending::<io::Result<()>>
    });
    if let Err(error) = failure.await {
        tracing::error!(%error, "failed to poll disk engine completions");
    }
}

/// Asks for a turn if the engine has work. An engine that cannot tell has work if it `is_ready`.
fn wake_to_reap(core: &Core, is_ready: bool) {
    if core.engine.borrow_mut().needs_reap().unwrap_or(is_ready) {
        core.turn.wake();
    }
}
