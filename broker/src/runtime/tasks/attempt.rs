//! One run of a task or of a blocking job: catches its failure, and records its progress.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use super::failure::{self, Failed};
use super::kinds::{Life, Task};
use super::supervisor::Tracked;
use crate::runtime::host::{self, TaskHook};

thread_local! {
    static CURRENT: Cell<Option<Task>> = const { Cell::new(None) };
    static IS_RETIRING: Cell<bool> = const { Cell::new(false) };
}

/// The kind of the task or job that runs on this thread.
pub(crate) fn current() -> Option<Task> {
    CURRENT.get()
}

/// Declares that the current task returns on purpose, before its next wait.
pub(crate) fn retire() {
    IS_RETIRING.set(current().is_some());
}

#[inline]
fn enter<R>(task: Task, run: impl FnOnce() -> R) -> Result<R, Failed> {
    let outer = CURRENT.replace(Some(task));
    let result = catch_unwind(AssertUnwindSafe(run));
    CURRENT.set(outer);
    result.map_err(|_| failure::handle(task, "panicked"))
}

pub(super) struct Attempt<F> {
    task: Task,
    work: F,
    tracked: Option<Tracked>,
    hook: TaskHook,
}

impl<F> Attempt<F> {
    pub(super) fn new(task: Task, work: F) -> Self {
        let tracked = task.is_tracked().then(|| host::supervisor().track(task, None));
        Self { task, work, tracked, hook: TaskHook::new(task) }
    }
}

impl<F: Future + Unpin> Future for Attempt<F> {
    type Output = Result<F::Output, Failed>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { task, work, tracked, hook } = self.get_mut();
        let poll = || {
            if hook.is_parked() {
                return Poll::Pending;
            }
            if let Some(tracked) = tracked {
                tracked.note_poll();
            }
            Pin::new(work).poll(context)
        };
        enter(*task, poll)?.map(|output| match IS_RETIRING.take() || task.life() != Life::Loop {
            true => Ok(output),
            false => Err(failure::handle(*task, "returned unexpectedly")),
        })
    }
}

/// Runs a blocking job on this thread. The job makes progress while the thread uses any CPU time.
/// `then` gets its result.
pub(crate) fn run_job<R>(
    task: Task,
    job: impl FnOnce() -> R,
    then: impl FnOnce(Result<R, Failed>),
) {
    let tracked = host::supervisor().track(task, host::thread_clock());
    let run = || if TaskHook::new(task).is_parked() { Err(job) } else { Ok(job()) };
    let result = match enter(task, run) {
        // A simulated thread cannot block, so a parked job keeps everything that it owns.
        Ok(Err(parked)) => return std::mem::forget((parked, then, tracked)),
        Ok(Ok(result)) => Ok(result),
        Err(failed) => Err(failed),
    };
    drop(tracked);
    then(result);
}
