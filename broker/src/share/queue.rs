//! Serves the ShareFetch requests that wait on a share partition in arrival order.
//!
//! Without the queue, the consumer whose connection is on the partition's core wins every race for
//! new records, and the other members of the group receive none. A session joins the queue once,
//! and its requests take their places without visiting the partition.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::Notify;

/// The arrival number of a session in which no request waits.
const NOT_WAITING: u64 = u64::MAX;

/// A session's place in the queues of all its partitions.
#[derive(Debug)]
pub(crate) struct Ticket {
    arrival: AtomicU64,
    completed: Notify,
}

impl Default for Ticket {
    fn default() -> Self {
        Self { arrival: AtomicU64::new(NOT_WAITING), completed: Notify::new() }
    }
}

impl Ticket {
    pub(super) fn begin_wait(&self) {
        static ARRIVALS: AtomicU64 = AtomicU64::new(0);
        self.arrival.store(ARRIVALS.fetch_add(1, Ordering::Relaxed), Ordering::SeqCst);
    }

    pub(super) fn end_wait(&self) {
        self.arrival.store(NOT_WAITING, Ordering::SeqCst);
        self.completed.notify_waiters();
    }

    fn arrival(&self) -> u64 {
        self.arrival.load(Ordering::SeqCst)
    }
}

/// A request that waits ahead of another.
#[derive(Debug)]
pub(super) struct Ahead(u64, Arc<Ticket>);

impl Ahead {
    pub(super) async fn completed(&self) {
        let mut completed = pin!(self.1.completed.notified());
        completed.as_mut().enable();
        if self.1.arrival() == self.0 {
            completed.await;
        }
    }
}

/// The sessions that read one share partition.
#[derive(Debug, Default)]
pub(super) struct FetchQueue {
    tickets: Vec<Weak<Ticket>>,
}

impl FetchQueue {
    /// Adds a session, unless it is in the queue.
    pub(super) fn join(&mut self, ticket: &Arc<Ticket>) {
        if self.tickets.iter().all(|it| it.as_ptr() != Arc::as_ptr(ticket)) {
            self.tickets.retain(|it| it.strong_count() > 0);
            self.tickets.push(Arc::downgrade(ticket));
        }
    }

    /// The request that has waited longest, if it arrived before that of `own`.
    pub(super) fn ahead_of(&self, own: Option<&Arc<Ticket>>) -> Option<Ahead> {
        let own = own.map_or(NOT_WAITING, |it| it.arrival());
        let all = self.tickets.iter().filter_map(Weak::upgrade).map(|it| Ahead(it.arrival(), it));
        all.filter(|it| it.0 < own).min_by_key(|it| it.0)
    }

    /// Removes a session until its next visit.
    pub(super) fn remove(&mut self, ahead: &Ahead) {
        self.tickets.retain(|it| it.as_ptr() != Arc::as_ptr(&ahead.1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_waits_longer_is_ahead() {
        let (mut queue, [a, b]) = (FetchQueue::default(), <[Arc<Ticket>; 2]>::default());
        [&a, &b, &a].into_iter().for_each(|ticket| queue.join(ticket));
        let yields = |queue: &FetchQueue| [&a, &b].map(|it| queue.ahead_of(Some(it)).is_some());
        assert_eq!(yields(&queue), [false, false]);
        b.begin_wait();
        assert_eq!(yields(&queue), [true, false]);
        a.begin_wait();
        assert_eq!(yields(&queue), [true, false]);
        b.end_wait();
        b.begin_wait();
        assert_eq!(yields(&queue), [false, true]);
        queue.remove(&queue.ahead_of(None).unwrap());
        assert_eq!(yields(&queue), [false, false]);
    }
}
