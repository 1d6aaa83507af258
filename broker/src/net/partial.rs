//! A bound on the incomplete requests of one thread. Above the bound, the request that began first
//! goes on and the others wait.
//!
//! This is released API that the broker no longer uses: see `net::memory`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// Smaller parts are not counted: requests of this size never wait.
pub const SMALL_BYTES: usize = 64 << 10;
/// How long a request may be coming while others wait for its end.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// More of it may be read since then.
    Coming(Instant),
    /// Nothing more is read of it: others hold the memory.
    Waits,
    /// It is here, and waits for the logs.
    Whole,
}

#[derive(Debug)]
struct Held {
    connection: u64,
    bytes: usize,
    stage: Stage,
}

/// The parts of one core's connections.
#[derive(Debug, Default)]
pub struct Partials {
    /// By the order in which they began.
    held: RefCell<BTreeMap<u64, Held>>,
    total: Cell<usize>,
    began: Cell<u64>,
    changed: Notify,
}

/// The part of one connection; gone when dropped.
#[derive(Debug)]
pub struct Part<'a> {
    partials: &'a Partials,
    connection: u64,
    number: Option<u64>,
}

impl Partials {
    /// The part of a connection, as yet nothing.
    pub fn part(&self, connection: u64) -> Part<'_> {
        Part { partials: self, connection, number: None }
    }

    /// Bytes that are held.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.total.get()
    }

    /// Connections whose requests could have come to an end for long, while others wait.
    #[must_use]
    pub fn overdue(&self, now: Instant) -> Vec<u64> {
        let held = self.held.borrow();
        if held.values().all(|held| held.stage != Stage::Waits) {
            return Vec::new();
        }
        let is_late = |held: &&Held| matches!(held.stage, Stage::Coming(since) if now.duration_since(since) > PATIENCE);
        held.values().filter(is_late).map(|held| held.connection).collect()
    }
}

impl Part<'_> {
    /// So many bytes of a request have come; a small number is as good as none.
    pub fn set(&mut self, bytes: usize, now: Instant) {
        self.hold(bytes, Stage::Coming(now));
    }

    /// A request of so many bytes is here, but not handled.
    pub fn set_whole(&mut self, bytes: usize) {
        self.hold(bytes, Stage::Whole);
    }

    fn hold(&mut self, bytes: usize, stage: Stage) {
        if bytes <= SMALL_BYTES && self.number.is_none() {
            return;
        }
        let mut held = self.partials.held.borrow_mut();
        let before = self.number.and_then(|number| held.get(&number)).map_or(0, |held| held.bytes);
        if bytes <= SMALL_BYTES {
            let Some(number) = self.number.take() else { return };
            held.remove(&number);
            self.partials.total.set(self.partials.total.get() - before);
            self.partials.changed.notify_waiters();
            return;
        }
        let number = *self.number.get_or_insert_with(|| {
            self.partials.began.set(self.partials.began.get() + 1);
            self.partials.began.get()
        });
        let stage = match (held.get(&number).map(|held| held.stage), stage) {
            (Some(before @ Stage::Coming(_)), Stage::Coming(_)) => before,
            _ => stage,
        };
        held.insert(number, Held { connection: self.connection, bytes, stage });
        self.partials.total.set(self.partials.total.get() - before + bytes);
    }

    fn may_go_on(&self, limit: usize) -> bool {
        if self.number.is_none() || self.partials.total.get() <= limit {
            return true;
        }
        self.number == self.partials.held.borrow().keys().next().copied()
    }

    /// Waits until more of the request may be read. `now` tells the time.
    pub async fn go_on(&self, limit: usize, now: impl Fn() -> Instant) {
        if self.may_go_on(limit) {
            return;
        }
        self.set_stage(Stage::Waits);
        loop {
            let changed = self.partials.changed.notified();
            if self.may_go_on(limit) {
                break;
            }
            changed.await;
        }
        self.set_stage(Stage::Coming(now()));
    }

    fn set_stage(&self, stage: Stage) {
        let mut held = self.partials.held.borrow_mut();
        if let Some(held) = self.number.and_then(|number| held.get_mut(&number)) {
            held.stage = stage;
        }
    }
}

impl Drop for Part<'_> {
    fn drop(&mut self) {
        self.set(0, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn above_the_bound_the_first_goes_on_and_the_others_wait() {
        let (partials, now) = (Partials::default(), Instant::now());
        let (mut a, mut b, mut small) = (partials.part(1), partials.part(2), partials.part(3));
        a.set(6 * MIB, now);
        b.set(3 * MIB, now);
        assert!(a.may_go_on(10 * MIB) && b.may_go_on(10 * MIB));
        b.set(5 * MIB, now);
        assert!(a.may_go_on(10 * MIB), "it began first");
        assert!(!b.may_go_on(10 * MIB));
        small.set(SMALL_BYTES, now);
        assert!(small.may_go_on(10 * MIB), "small ones never wait");
        a.set(0, now);
        assert!(b.may_go_on(10 * MIB));
        drop(b);
        assert_eq!(partials.bytes(), 0);
    }

    #[test]
    fn what_is_coming_for_long_ends_while_somebody_waits() {
        let (partials, now) = (Partials::default(), Instant::now());
        let (mut slow, mut young) = (partials.part(1), partials.part(2));
        slow.set(MIB, now);
        let late = now + PATIENCE + Duration::from_secs(1);
        young.set(MIB, late);
        assert!(partials.overdue(late).is_empty(), "nobody waits");
        young.set_stage(Stage::Waits);
        assert_eq!(partials.overdue(late), [1], "who waits is not to blame");
        young.set_stage(Stage::Coming(late));
        assert!(partials.overdue(late).is_empty());
    }

    #[test]
    fn a_request_that_waits_for_the_logs_holds_memory_and_blames_nobody() {
        let (partials, now) = (Partials::default(), Instant::now());
        let (mut whole, mut slow) = (partials.part(1), partials.part(2));
        whole.set_whole(9 * MIB);
        slow.set(2 * MIB, now);
        assert_eq!(partials.bytes(), 11 * MIB);
        assert!(!slow.may_go_on(10 * MIB), "what would come could not be handled either");
        let late = now + PATIENCE + Duration::from_secs(1);
        assert!(partials.overdue(late).is_empty());
        whole.set(0, late);
        assert!(slow.may_go_on(10 * MIB));
    }
}
