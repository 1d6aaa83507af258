//! The budget for retries of requests to the object store.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::lock;
use crate::quota::resizable::{Rate, WINDOW};
use crate::runtime::clock::monotonic;

const RETRIES_PER_SECOND: u64 = 10;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_wait_for_their_budget_until_one_succeeds() {
        let retries = Retries::default();
        retries.rate.try_take(1_000_000);
        assert!(retries.try_take().is_some());
        *lock(&retries.succeeded) = Some(monotonic() + Duration::from_secs(3_600));
        assert_eq!(retries.try_take(), None);
    }
}
