//! The limits on remote work: quotas, concurrency and the budget of retries.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;

use super::lock;
use crate::quota::bucket::Bucket;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks;

/// The unused time that a quota may catch up with, and how often a waiter checks for a new quota.
const WINDOW: Duration = Duration::from_secs(1);
const RETRIES_PER_SECOND: u64 = 10;

/// A quota in bytes per second, for the whole broker.
#[derive(Debug, Default)]
pub(super) struct Rate(Mutex<Option<Bucket>>);

impl Rate {
    pub(super) fn set(&self, bytes_per_second: Option<u64>) {
        let (mut bucket, now) = (lock(&self.0), monotonic());
        match (bytes_per_second.map(|rate| rate as f64), &mut *bucket) {
            (Some(rate), Some(bucket)) => bucket.set_rate(rate, now),
            (rate, _) => *bucket = rate.map(|rate| Bucket::new(rate, WINDOW, WINDOW, now)),
        }
    }

    /// Waits until earlier transfers are paid for, and then charges this one.
    pub(super) async fn take(&self, bytes: u64) {
        while let Some(wait) = self.try_take(bytes) {
            sleep(wait.min(WINDOW)).await;
        }
    }

    fn try_take(&self, bytes: u64) -> Option<Duration> {
        let (mut bucket, now) = (lock(&self.0), monotonic());
        let bucket = bucket.as_mut()?;
        let wait = bucket.wait(now);
        if wait.is_zero() {
            bucket.charge(now, bytes as f64);
        }
        Some(wait).filter(|wait| !wait.is_zero())
    }
}

/// The broker's budget for retries of requests that the store has failed, however many partitions
/// have one. It does not apply while retries succeed, so that the end of an outage frees them all.
#[derive(Debug)]
pub(super) struct Retries {
    rate: Rate,
    succeeded: Mutex<Option<Instant>>,
}

impl Default for Retries {
    fn default() -> Self {
        let rate = Rate::default();
        rate.set(Some(RETRIES_PER_SECOND));
        Self { rate, succeeded: Mutex::default() }
    }
}

impl Retries {
    pub(super) async fn take(&self) {
        while let Some(wait) = self.try_take() {
            sleep(wait.min(WINDOW)).await;
        }
    }

    fn try_take(&self) -> Option<Duration> {
        let is_recovering = lock(&self.succeeded).is_some_and(|at| monotonic() - at < WINDOW * 2);
        if is_recovering { None } else { self.rate.try_take(1) }
    }

    pub(super) fn note_success(&self) {
        *lock(&self.succeeded) = Some(monotonic());
    }
}

/// A limit on concurrent work that can change while the work runs.
#[derive(Debug)]
pub(super) struct Slots {
    free: Semaphore,
    /// The permits that exist, and those that should.
    counts: Mutex<(usize, usize)>,
}

impl Default for Slots {
    fn default() -> Self {
        Self { free: Semaphore::new(0), counts: Mutex::default() }
    }
}

impl Slots {
    pub(super) fn resize(&self, wanted: usize) {
        let wanted = wanted.clamp(1, Semaphore::MAX_PERMITS);
        let mut counts = lock(&self.counts);
        self.free.add_permits(wanted.saturating_sub(counts.0));
        *counts = (counts.0.max(wanted), wanted);
    }

    /// Waits for a slot, in the order of the calls.
    pub(super) async fn take(&self) -> Option<SemaphorePermit<'_>> {
        loop {
            let permit = tasks::idle(self.free.acquire()).await.ok()?;
            let mut counts = lock(&self.counts);
            if counts.0 <= counts.1 {
                return Some(permit);
            }
            counts.0 -= 1;
            permit.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_lower_limit_applies_once_running_work_has_ended() {
        let slots = Slots::default();
        let take = || slots.take().now_or_never().flatten();
        slots.resize(3);
        let (first, second) = (take(), take());
        slots.resize(1);
        assert!(first.is_some() && second.is_some() && take().is_none());
        drop(first);
        assert!(take().is_none());
        drop(second);
        let third = take();
        assert!(third.is_some() && take().is_none());
        slots.resize(2);
        assert!(take().is_some());
    }

    #[test]
    fn retries_wait_for_their_budget_until_one_succeeds() {
        let retries = Retries::default();
        retries.rate.try_take(1_000_000);
        assert!(retries.try_take().is_some());
        *lock(&retries.succeeded) = Some(monotonic() + Duration::from_secs(3_600));
        assert_eq!(retries.try_take(), None);
    }

    #[test]
    fn a_transfer_above_the_quota_delays_the_next_one() {
        let rate = Rate::default();
        rate.set(Some(10));
        assert_eq!(rate.try_take(10_000), None);
        assert!(rate.try_take(1) > Some(Duration::from_secs(900)));
        rate.set(None);
        assert_eq!(rate.try_take(1), None);
    }
}
