//! The source of every random choice in a run.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use kelda_coordinator::group::testkit::Random;

thread_local! {
    static RANDOM: RefCell<Random> = RefCell::new(Random::new(0));
}

pub(super) fn seed(seed: u64) {
    RANDOM.set(Random::new(Random::new(seed).next()));
}

pub(super) fn next() -> u64 {
    RANDOM.with_borrow_mut(Random::next)
}

pub(super) fn within(range: Range<u64>) -> u64 {
    range.start + next() % (range.end - range.start)
}

pub(super) fn one_in(count: u64) -> bool {
    within(0..count) == 0
}

pub(super) fn millis(range: Range<u64>) -> Duration {
    Duration::from_millis(within(range))
}

pub(super) fn pick<T: Clone>(choices: &[T]) -> T {
    choices[RANDOM.with_borrow_mut(|random| random.below(choices.len()))].clone()
}

/// Sleeps for a random number of milliseconds.
pub(super) async fn pause(range: Range<u64>) {
    let duration = millis(range);
    if !duration.is_zero() {
        tokio::time::sleep(duration).await;
    }
}
