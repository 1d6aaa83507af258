//! What follows the failure of a task: a log line, a count, and possibly the end of the process.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::kinds::{OnFailure, Task};
use crate::runtime::host;

/// The failure is logged and counted already.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a task panicked")]
pub(crate) struct Failed;

#[cold]
pub(super) fn handle(task: Task, event: &str) -> Failed {
    host::supervisor().note_failure(task);
    match task.on_failure() {
        OnFailure::Restart => tracing::error!(%task, "task {event}: restarting it"),
        OnFailure::Contain => tracing::error!(%task, "task {event}"),
        OnFailure::Exit => {
            tracing::error!(%task, "task {event}: exiting, and the next start recovers the logs");
            host::abort();
        }
    }
    Failed
}

/// Runs a part of a job whose panic the caller handles.
pub(crate) fn contain<R>(part: impl FnOnce() -> R) -> Result<R, Failed> {
    catch_unwind(AssertUnwindSafe(part)).map_err(|_| {
        host::supervisor().note_failure(super::current().unwrap_or(Task::Step));
        Failed
    })
}

/// Fails the current task for a panic that is logged already.
pub(crate) fn propagate() -> ! {
    std::panic::resume_unwind(Box::new(Failed))
}

/// Ends the process if a panic drops it. A request holds one while it changes a log, a replica or a
/// coordinator, because closing its connection would leave that state half changed.
pub(crate) struct Critical;

impl Drop for Critical {
    #[inline]
    fn drop(&mut self) {
        if std::thread::panicking() {
            handle(Task::Step, "panicked while it changed a replica or a coordinator");
        }
    }
}
