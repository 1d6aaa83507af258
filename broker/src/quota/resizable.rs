//! Limits on a broker's background work that a dynamic config can change while the work runs.
//!
//! A change takes constant time whatever its size, and applies to work that is already waiting.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;

use super::bucket::Bucket;
use crate::runtime::clock::monotonic;
use crate::runtime::{lock, tasks};

/// The unused time that a rate may catch up with, and how often a waiter checks for a new rate.
pub(crate) const WINDOW: Duration = Duration::from_secs(1);

/// A quota in bytes per second, for the whole broker.
#[derive(Debug, Default)]
pub(crate) struct Rate(Mutex<Option<Bucket>>);

impl Rate {
    /// `None` is unlimited, and 0 counts as 1.
    pub(crate) fn set(&self, bytes_per_second: Option<u64>) {
        let (mut bucket, now) = (lock(&self.0), monotonic());
        match (bytes_per_second.map(|rate| rate.max(1) as f64), &mut *bucket) {
            (Some(rate), Some(bucket)) => bucket.set_rate(rate, now),
            (rate, _) => *bucket = rate.map(|rate| Bucket::new(rate, WINDOW, WINDOW, now)),
        }
    }

    /// Waits until earlier transfers are paid for, and then charges this one.
    pub(crate) async fn take(&self, bytes: u64) {
        while let Some(wait) = self.try_take(bytes) {
            sleep(wait.min(WINDOW)).await;
        }
    }

    /// Charges a transfer, or returns how long earlier transfers remain unpaid.
    pub(crate) fn try_take(&self, bytes: u64) -> Option<Duration> {
        let (mut bucket, now) = (lock(&self.0), monotonic());
        let bucket = bucket.as_mut()?;
        let wait = bucket.wait(now);
        if wait.is_zero() {
            bucket.charge(now, bytes as f64);
        }
        Some(wait).filter(|wait| !wait.is_zero())
    }

    /// Charges a transfer that does not wait for earlier ones.
    pub(crate) fn charge(&self, bytes: u64) {
        if let Some(bucket) = &mut *lock(&self.0) {
            bucket.charge(monotonic(), bytes as f64);
        }
    }
}

/// A limit on concurrent work.
#[derive(Debug)]
pub(crate) struct Slots {
    free: Semaphore,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Exceeds `wanted` only by permits that were held when the limit was lowered.
    existing: usize,
    wanted: usize,
}

impl Default for Slots {
    fn default() -> Self {
        Self { free: Semaphore::new(0), counts: Mutex::default() }
    }
}

impl Slots {
    /// Work that holds a slot keeps it. 0 counts as 1.
    pub(crate) fn resize(&self, wanted: usize) {
        let wanted = wanted.clamp(1, Semaphore::MAX_PERMITS);
        let mut counts = lock(&self.counts);
        self.free.add_permits(wanted.saturating_sub(counts.existing));
        let removed = self.free.forget_permits(counts.existing.saturating_sub(wanted));
        *counts = Counts { existing: counts.existing.max(wanted) - removed, wanted };
    }

    /// Waits for a slot.
    pub(crate) async fn take(&self) -> Option<SemaphorePermit<'_>> {
        loop {
            let permit = tasks::idle(self.free.acquire()).await.ok()?;
            let mut counts = lock(&self.counts);
            if counts.existing <= counts.wanted {
                return Some(permit);
            }
            counts.existing -= 1;
            permit.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_slot_is_free_exactly_while_fewer_than_the_limit_are_held(
            steps in prop::collection::vec((0..4, 0..7_usize), 1..60),
        ) {
            const LIMITS: [usize; 7] = [0, 1, 2, 3, 10, 2_147_483_647, usize::MAX];
            let (slots, mut limit) = (Slots::default(), 1);
            let mut held = Vec::new();
            slots.resize(limit);
            for (step, at) in steps {
                match step {
                    0 => {
                        limit = LIMITS[at].max(1);
                        slots.resize(LIMITS[at]);
                        // `take` retires the excess one permit at a time.
                        prop_assert!(lock(&slots.counts).existing <= limit.max(held.len()));
                    }
                    1 => drop(held.pop()),
                    _ => {
                        let slot = slots.take().now_or_never().flatten();
                        prop_assert_eq!(slot.is_some(), held.len() < limit);
                        held.extend(slot);
                    }
                }
            }
        }
    }

    #[test]
    fn a_higher_limit_admits_work_that_waits() {
        let slots = Slots::default();
        slots.resize(1);
        let first = slots.take().now_or_never().flatten();
        let mut second = pin!(slots.take());
        assert!(first.is_some() && second.as_mut().now_or_never().is_none());
        slots.resize(2);
        assert!(second.now_or_never().flatten().is_some());
    }

    #[test]
    fn a_new_rate_applies_to_the_debt_of_earlier_transfers() {
        let rate = Rate::default();
        rate.set(Some(u64::MAX));
        rate.set(Some(10));
        assert_eq!(rate.try_take(10_000), None);
        assert!(rate.try_take(1) > Some(Duration::from_secs(900)));
        rate.set(Some(0));
        assert!(rate.try_take(1) > Some(Duration::from_secs(9_000)));
        rate.set(Some(10_000));
        assert!(rate.try_take(1) <= Some(WINDOW));
        rate.set(None);
        assert_eq!(rate.try_take(1), None);
    }
}
