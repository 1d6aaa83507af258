//! Appends that wait for a position, and long polls that wait for news.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use protocol_compat::ids::{BrokerEpoch, BrokerId, Offset};
use tokio::sync::Notify;

use crate::core::mailbox::Mailbox;
use crate::runtime::placement::CoreId;

/// The capacity that an empty queue keeps after a burst.
const IDLE_CAPACITY: usize = 256;

/// Appends that wait until a position passes their end; positions only grow, so a queue is enough.
#[derive(Debug)]
pub(crate) struct AppendWaiters<T> {
    queue: VecDeque<(Offset, T)>,
    /// The waiters at the front that [`Self::newly_written`] has returned.
    written: usize,
}

impl<T> Default for AppendWaiters<T> {
    fn default() -> Self {
        Self { queue: VecDeque::new(), written: 0 }
    }
}

impl<T> AppendWaiters<T> {
    /// Waits until the position is at least `end`. A duplicate may wait for less than those before it: it is released with
    /// them, since the answer of the batch that it repeats is on its way, too.
    pub(crate) fn push(&mut self, end: Offset, waiter: T) {
        self.queue.push_back((end, waiter));
    }

    pub(super) fn prefetch(&self) {
        storage::prefetch::ends(&self.queue);
    }

    /// Moves out, in order, everyone whose end the position has passed.
    #[cfg(test)]
    pub(crate) fn release(&mut self, position: Offset, out: &mut Vec<T>) {
        out.extend(self.passed(position));
    }

    pub(super) fn passed(&mut self, position: Offset) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || {
            let (_, waiter) = self.queue.pop_front_if(|(end, _)| *end <= position)?;
            self.written = self.written.saturating_sub(1);
            if self.queue.is_empty() {
                self.queue.shrink_to(IDLE_CAPACITY);
            }
            Some(waiter)
        })
    }

    /// Returns each waiter once, when the log has written its records. The waiters stay.
    pub(super) fn newly_written(&mut self, written: Offset) -> impl Iterator<Item = &T> {
        let from = self.written;
        self.written += self.queue.range(from..).take_while(|(end, _)| *end <= written).count();
        self.queue.range(from..self.written).map(|(_, waiter)| waiter)
    }

    /// Removes the selected ones of the waiters that [`Self::newly_written`] has returned.
    pub(super) fn take_written(&mut self, is_selected: impl Fn(&T) -> bool) -> Vec<T> {
        if !self.queue.range(..self.written).any(|(_, waiter)| is_selected(waiter)) {
            return Vec::new();
        }
        let (taken, kept): (Vec<_>, Vec<_>) =
            self.queue.drain(..self.written).partition(|(_, waiter)| is_selected(waiter));
        self.written = kept.len();
        kept.into_iter().rev().for_each(|waiter| self.queue.push_front(waiter));
        taken.into_iter().map(|(_, waiter)| waiter).collect()
    }

    /// Moves out everyone: the log takes no more.
    pub(crate) fn drain(&mut self, out: &mut Vec<T>) {
        self.written = 0;
        out.extend(self.queue.drain(..).map(|(_, waiter)| waiter));
    }

    /// Whether nobody waits.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

/// The partitions of a request or a session whose watches have fired.
#[derive(Debug, Default)]
pub(crate) struct Poll {
    changed: RefCell<Vec<u32>>,
    notify: Notify,
}

impl Poll {
    /// Records that the partition with this number has changed.
    pub(crate) fn wake(&self, index: u32) {
        self.changed.borrow_mut().push(index);
        self.notify();
    }

    /// Waits for changes, and returns the numbers of their partitions. It is never `None`.
    pub(crate) async fn changed(&self) -> Option<Vec<u32>> {
        while self.changed.borrow().is_empty() {
            self.notified().await;
        }
        Some(self.take())
    }

    /// The numbers of the partitions that have changed since the last call, in ascending order.
    pub(crate) fn take(&self) -> Vec<u32> {
        let mut changed = self.changed.take();
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// Waits until [`Self::take`] may return something.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }

    pub(crate) fn notify(&self) {
        self.notify.notify_one();
    }
}

/// The time of the last request in a follower's fetch session. Its idle partitions share it, so a
/// request need not visit them to show that the follower is alive.
#[derive(Debug)]
pub(crate) struct FollowerSession {
    pub(super) id: BrokerId,
    pub(super) epoch: Option<BrokerEpoch>,
    start: Instant,
    last_micros: AtomicU64,
}

impl FollowerSession {
    pub(crate) fn new(id: BrokerId, epoch: Option<BrokerEpoch>, now: Instant) -> Arc<Self> {
        Arc::new(Self { id, epoch, start: now, last_micros: AtomicU64::new(0) })
    }

    pub(crate) fn fetched(&self, now: Instant) {
        let micros = now.saturating_duration_since(self.start).as_micros();
        self.last_micros.store(u64::try_from(micros).unwrap_or(0), Ordering::Relaxed);
    }

    pub(super) fn last(&self) -> Instant {
        self.start + Duration::from_micros(self.last_micros.load(Ordering::Relaxed))
    }
}

/// Where a poll is.
#[derive(Clone, Debug)]
pub(crate) enum PollRef {
    /// On this core.
    Local(Rc<Poll>),
    /// On another core, under its number there.
    Remote {
        /// That core's mailbox.
        mailbox: Mailbox,
        /// Its id.
        core: CoreId,
        /// The poll.
        number: u64,
    },
}

impl PollRef {
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Local(a), Self::Local(b)) => Rc::ptr_eq(a, b),
            (Self::Remote { core: a, number: m, .. }, Self::Remote { core: b, number: n, .. }) => {
                a == b && m == n
            }
            (Self::Local(_), Self::Remote { .. }) | (Self::Remote { .. }, Self::Local(_)) => false,
        }
    }
}

/// Runs when a watch fires. If it returns true, it has taken over the duty to wake the poll.
pub(crate) struct Intercept(pub(crate) Box<dyn FnOnce() -> bool>);

impl std::fmt::Debug for Intercept {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Intercept")
    }
}

#[derive(Debug)]
struct Watch {
    poll: PollRef,
    index: u32,
    session: Option<Arc<FollowerSession>>,
    intercept: Option<Intercept>,
}

/// The polls that wait for the next change of one partition. Each watch fires once.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    watches: RefCell<Vec<Watch>>,
}

impl Watchers {
    /// Adds a watch, unless it exists. `index` is the partition's number in the poll.
    pub(crate) fn add(&mut self, poll: &PollRef, index: u32) {
        self.add_with(poll, index, None, None);
    }

    /// As [`Self::add`]. The requests of `session` count as fetches while the watch lasts.
    pub(crate) fn add_with(
        &mut self,
        poll: &PollRef,
        index: u32,
        session: Option<&Arc<FollowerSession>>,
        intercept: Option<Intercept>,
    ) {
        let (watches, session) = (self.watches.get_mut(), session.cloned());
        match watches.iter_mut().find(|watch| watch.index == index && watch.poll.is(poll)) {
            Some(watch) => (watch.session, watch.intercept) = (session, intercept),
            None => watches.push(Watch { poll: poll.clone(), index, session, intercept }),
        }
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = Arc<FollowerSession>> {
        let session = |at| self.watches.borrow().get(at).and_then(|it: &Watch| it.session.clone());
        (0..self.len()).filter_map(session)
    }

    /// Removes the watches of a poll.
    pub(crate) fn remove(&mut self, poll: &PollRef) {
        self.watches.get_mut().retain(|watch| !watch.poll.is(poll));
    }

    /// Fires and removes all watches.
    pub(crate) fn wake(&self) {
        for Watch { poll, index, intercept, .. } in self.watches.borrow_mut().drain(..) {
            if intercept.is_some_and(|it| it.0()) {
                continue;
            }
            match poll {
                PollRef::Local(poll) => poll.wake(index),
                PollRef::Remote { mailbox, number, .. } => {
                    mailbox.answer(move |core| core.polls.wake(number, index));
                }
            }
        }
    }

    /// The watches that are set.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.watches.borrow().len()
    }
}

/// The replica is gone, so its sessions must look for the next one.
impl Drop for Watchers {
    fn drop(&mut self) {
        self.wake();
    }
}

/// Polls of a core by number, for owners of partitions on other cores.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    next: Cell<u64>,
    polls: RefCell<HashMap<u64, Rc<Poll>>>,
}

impl Polls {
    /// Gives a poll a number.
    pub(crate) fn register(&self, poll: &Rc<Poll>) -> u64 {
        let number = self.next.get();
        self.next.set(number + 1);
        self.polls.borrow_mut().insert(number, Rc::clone(poll));
        number
    }

    /// Forgets a poll.
    pub(crate) fn unregister(&self, number: u64) {
        self.polls.borrow_mut().remove(&number);
    }

    pub(crate) fn get(&self, number: u64) -> Option<Rc<Poll>> {
        self.polls.borrow().get(&number).cloned()
    }

    pub(crate) fn wake(&self, number: u64, index: u32) {
        if let Some(poll) = self.polls.borrow().get(&number) {
            poll.wake(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_leave_in_order_as_the_position_passes_them() {
        let mut waiters = AppendWaiters::default();
        for end in [3, 5, 9] {
            waiters.push(Offset(end), end);
        }
        let mut out = Vec::new();
        waiters.release(Offset(2), &mut out);
        assert!(out.is_empty());
        waiters.release(Offset(5), &mut out);
        assert_eq!(out, [3, 5]);
        waiters.drain(&mut out);
        assert_eq!(out, [3, 5, 9]);
        assert!(waiters.is_empty());
    }

    #[test]
    fn a_watch_wakes_its_poll_unless_its_latest_intercept_takes_over() {
        let (poll, mut watchers) = (Rc::new(Poll::default()), Watchers::default());
        let takes_over = |result| Some(Intercept(Box::new(move || result)));
        for (index, intercept) in
            [(0, takes_over(true)), (1, takes_over(false)), (2, takes_over(true)), (2, None)]
        {
            watchers.add_with(&PollRef::Local(Rc::clone(&poll)), index, None, intercept);
        }
        watchers.wake();
        assert_eq!((poll.take(), watchers.len()), (vec![1, 2], 0));
    }

    #[test]
    fn only_written_waiters_are_reported_and_can_be_taken() {
        let mut waiters = AppendWaiters::default();
        (1..=5).for_each(|end| waiters.push(Offset(end), end));
        assert!(waiters.newly_written(Offset(3)).eq(&[1, 2, 3]));
        assert!(waiters.passed(Offset(1)).eq([1]));
        assert_eq!(waiters.take_written(|end| end % 2 == 0), [2]);
        assert!(waiters.newly_written(Offset(4)).eq(&[4]));
        assert!(waiters.passed(Offset(5)).eq([3, 4, 5]));
    }
}
