//! Waits until a Fetch request has enough bytes.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::gather::{Visitor, Visits};
use super::read::{PollFor, Read, ReadRules, unwatch};
use super::session::Planned;
use crate::core::Core;
use crate::replica::waiters::{Poll, PollRef};
use crate::runtime::tasks;

/// With more partitions, a second visit of all costs more than watches that turn out to be unneeded.
const PROBED_MAX: usize = 8;

/// How long a request waits, and for how many bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    pub(crate) min_bytes: u64,
    pub(crate) max: Duration,
}

/// A request without a session. Its watches end with it, also if its connection closes.
struct Watching<'a> {
    core: &'a Rc<Core>,
    visits: &'a mut Visits,
    poll: &'a PollFor,
}

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        unwatch(self.core, &self.visits.planned, self.poll);
    }
}

/// Reads the planned partitions until they have `min_bytes` or an error, `wait` has passed, or
/// `until` completes.
pub(crate) async fn read_enough(
    core: &Rc<Core>,
    planned: &[Planned],
    rules: ReadRules,
    min_bytes: u64,
    wait: Duration,
    until: impl Future<Output = ()>,
) -> Vec<Read> {
    let mut visits = Visits::of(planned.to_vec());
    read_without_session(core, &mut visits, rules, Wait { min_bytes, max: wait }, until).await;
    tasks::cooperate().await;
    visits.reads
}

/// As [`read_enough`].
pub(crate) async fn read_without_session(
    core: &Rc<Core>,
    visits: &mut Visits,
    rules: ReadRules,
    wait: Wait,
    until: impl Future<Output = ()>,
) {
    let (all, waits_with_records) = (visits.allowed(), wait.min_bytes > 1);
    let mut visitor = Visitor { core, rules, poll: None, session: None, waits_with_records };
    if wait.max.is_zero() || all.len() <= PROBED_MAX {
        visits.visit(visitor, &all).await;
        if visits.max_wait(core, wait.max).is_zero()
            || all.is_empty()
            || visits.is_enough(wait.min_bytes)
        {
            return;
        }
        visitor.rules.is_again = true;
    }
    let poll = Rc::new(Poll::default());
    let number = core.polls.register(&poll);
    let poll_for = PollFor { local: PollRef::Local(Rc::clone(&poll)), number };
    let watching = Watching { core, visits, poll: &poll_for };
    let visitor = Visitor { poll: Some(&poll_for), ..visitor };
    let changed = |_: &mut Visits| Some(poll.take().into_iter().map(|at| at as usize).collect());
    poll_until_enough(visitor, watching.visits, &poll, wait, until, changed).await;
}

/// Visits all partitions, and then those whose watches fire. `changed` returns their positions, or
/// `None` to end the wait.
pub(super) async fn poll_until_enough(
    mut visitor: Visitor<'_>,
    visits: &mut Visits,
    poll: &Poll,
    wait: Wait,
    until: impl Future<Output = ()>,
    mut changed: impl FnMut(&mut Visits) -> Option<Vec<usize>>,
) {
    let began = Instant::now();
    let mut timeout = pin!(tokio::time::sleep_until(began + wait.max));
    let mut until = pin!(until);
    let all = visits.allowed();
    visits.visit(visitor, &all).await;
    visitor.rules.is_again = true;
    loop {
        let max = visits.max_wait(visitor.core, wait.max);
        if max.is_zero() || visits.is_enough(wait.min_bytes) {
            break;
        }
        if timeout.deadline() != began + max {
            timeout.as_mut().reset(began + max);
        }
        tokio::select! {
            biased;
            () = &mut timeout => break,
            () = poll.notified() => {}
            () = &mut until => break,
        }
        let Some(positions) = changed(visits) else { break };
        visits.visit(visitor, &positions).await;
        tasks::cooperate().await;
    }
}
