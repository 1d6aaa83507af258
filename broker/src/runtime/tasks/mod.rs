//! Starts and supervises every task and blocking job of a node. `clippy.toml` forbids other ways.
//!
//! Each task runs as an [`Attempt`] of a [`Task`] kind, whose row decides what follows a failure.
//! The [`Supervisor`] reports a task that has not been polled for 45 s. A task
//! therefore wraps each wait that may rightly last longer in [`idle`].
#![allow(clippy::disallowed_methods, reason = "this module is the replacement")]

mod attempt;
mod failure;
mod kinds;
mod supervisor;
mod waits;

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

use self::attempt::Attempt;
pub(crate) use self::attempt::{current, retire, run_job};
pub(crate) use self::failure::{Critical, Failed, contain, propagate};
pub(crate) use self::kinds::{OnFailure, Task};
pub(crate) use self::supervisor::{Stall, Supervisor};
pub(crate) use self::waits::{cooperate, idle, pause};
use super::backoff::Backoff;
use super::host::{self, Spawner};

// With boxed futures, tokio's task code is compiled once for each type of result.
pub(crate) type Local<T> = Pin<Box<dyn Future<Output = T>>>;
type Sendable = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Starts a task on this thread.
pub(crate) fn spawn<T: 'static>(
    task: Task,
    work: impl Future<Output = T> + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_local(Once::<Local<T>>(Attempt::new(task, Box::pin(work))))
}

/// As [`spawn`], as a member of `set`.
pub(crate) fn spawn_in<T: 'static>(
    set: &mut JoinSet<T>,
    task: Task,
    work: impl Future<Output = T> + 'static,
) {
    set.spawn_local(Once::<Local<T>>(Attempt::new(task, Box::pin(work))));
}

/// Starts a part of the current task as a member of `set`. The part is tracked under the same kind,
/// so its parent may wait for it with [`idle`].
pub(crate) fn spawn_part<T: 'static>(
    set: &mut JoinSet<T>,
    work: impl Future<Output = T> + 'static,
) {
    spawn_in(set, current().unwrap_or(Task::Step), work.inspect(|_| retire()));
}

/// As [`spawn`], on a thread that may have no `LocalSet`.
pub(crate) fn spawn_send(
    task: Task,
    work: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    host::spawn(Once::<Sendable>(Attempt::new(task, Box::pin(work))))
}

/// As [`spawn`], on the event loop of another thread.
pub(crate) fn spawn_on(
    spawner: &Spawner,
    task: Task,
    work: impl Future<Output = ()> + Send + 'static,
) {
    spawner.spawn(Once::<Sendable>(Attempt::new(task, Box::pin(work))));
}

/// As [`spawn`], on a runtime that is not simulated.
pub(crate) fn spawn_on_runtime(
    runtime: &Handle,
    task: Task,
    work: impl Future<Output = ()> + Send + 'static,
) {
    runtime.spawn(Once::<Sendable>(Attempt::new(task, Box::pin(work))));
}

/// Starts [`supervise`] on this thread.
pub(crate) fn spawn_loop<F: Future<Output = ()> + 'static>(
    task: Task,
    start: impl FnMut() -> F + 'static,
) -> JoinHandle<()> {
    spawn(Task::Step, supervise(task, start))
}

/// Runs a task inside the calling one. After a failure, `start` is called again if the kind allows
/// a restart. The caller must not wait for anything else, whose wake-ups would count as progress.
pub(crate) async fn supervise<F: Future<Output = ()>>(task: Task, mut start: impl FnMut() -> F) {
    let mut backoff = Backoff::default();
    while Attempt::new(task, Box::pin(start())).await.is_err()
        && task.on_failure() == OnFailure::Restart
    {
        backoff.pause().await;
    }
}

/// Ends a task together with its owner.
#[derive(Debug)]
pub(crate) struct AbortOnDrop(pub(crate) JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A task that has one attempt. Its `JoinHandle` reports a failure as a panic.
struct Once<F>(Attempt<F>);

impl<F: Future + Unpin> Future for Once<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        Poll::Ready(
            ready!(Pin::new(&mut self.0).poll(context)).unwrap_or_else(|Failed| propagate()),
        )
    }
}
