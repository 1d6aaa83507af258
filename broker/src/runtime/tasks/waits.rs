//! How a task waits without counting as stalled, and runs without holding its thread.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::Task;

const PULSE: Duration = Duration::from_secs(5);

/// Waits for new work, or for a job that the supervisor tracks itself.
///
/// The wait wakes its task periodically, but only while the task polls it. It therefore cannot hide
/// a task that is blocked elsewhere, as a flag would.
pub(crate) async fn idle<F: Future>(wait: F) -> F::Output {
    let (mut wait, mut pulse) = (pin!(wait), None::<Pin<Box<Sleep>>>);
    let poll = |context: &mut Context<'_>| {
        let polled = wait.as_mut().poll(context);
        if polled.is_pending() && pulse.as_ref().is_none_or(|it| it.is_elapsed()) {
            pulse = next_pulse(context);
        }
        polled
    };
    poll_fn(poll).await
}

#[inline(never)]
fn next_pulse(context: &mut Context<'_>) -> Option<Pin<Box<Sleep>>> {
    super::current().filter(|task| Task::is_tracked(*task))?;
    let mut pulse = Box::pin(sleep(PULSE));
    // A task that has used up its budget would not register the timer.
    if pin!(tokio::task::unconstrained(pulse.as_mut())).poll(context).is_ready() {
        context.waker().wake_by_ref();
    }
    Some(pulse)
}

/// Sleeps for a time that may exceed the stall timeout.
pub(crate) async fn pause(duration: Duration) {
    idle(sleep(duration)).await;
}

/// Yields if the task has used up tokio's budget, which sockets, timers and channels also charge.
/// Each of the broker's own waits that can end at once calls this, so a loop over any wait yields.
pub(crate) fn cooperate() -> impl Future<Output = ()> {
    tokio::task::consume_budget()
}
