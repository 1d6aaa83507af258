//! What was used in the last seconds: the machine behind the quotas of bytes and time, as Kafka has it.
//!
//! ```text
//!   samples    |--a--|-b-|   |---c---|     each takes what comes within `step` of its begin
//!              └────────── age ──────┘now  at least steps_max - 1 whole steps
//!   to wait = sum / rate - age
//! ```

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::time_to_fill;

/// How samples are taken: `quota.window.size.seconds` and `quota.window.num`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Steps {
    /// How long a sample is.
    pub step: Duration,
    /// How many count.
    pub steps_max: u32,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Sample {
    began: Instant,
    last: Instant,
    sum: f64,
}

/// The use of what may be used at some rate.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Window {
    rate: f64,
    steps: Steps,
    /// Oldest first.
    samples: VecDeque<Sample>,
    /// The last overdraft by an amount that is larger than the window, and its time. It outlives
    /// its sample. `None` if the window forgets such amounts, as Kafka's does.
    debt: Option<(Instant, f64)>,
}

impl Window {
    /// Nothing is used yet.
    #[must_use]
    pub(crate) fn new(rate: f64, steps: Steps) -> Self {
        Self { rate, steps, samples: VecDeque::new(), debt: None }
    }

    /// Makes an amount that is larger than the window count until the rate has paid for it.
    pub(super) fn with_debt(self, now: Instant) -> Self {
        Self { debt: Some((now, 0.0)), ..self }
    }

    fn debt(&self, now: Instant) -> f64 {
        let paid = |since| self.rate * now.saturating_duration_since(since).as_secs_f64();
        self.debt.map_or(0.0, |(since, debt)| (debt - paid(since)).max(0.0))
    }

    fn can_fit(&self, amount: f64) -> bool {
        let span = self.steps.step * self.steps.steps_max.saturating_sub(1);
        amount <= self.rate * span.as_secs_f64()
    }

    /// The rate.
    #[must_use]
    pub(crate) fn rate(&self) -> f64 {
        self.rate
    }

    /// Allows another rate from now on, also for what was used.
    pub(crate) fn set_rate(&mut self, rate: f64) {
        self.rate = rate;
    }

    pub(super) fn forget(&mut self, now: Instant) {
        if self.debt(now) == 0.0 {
            self.debt = self.debt.map(|_| (now, 0.0));
        }
        let kept = self.steps.step * self.steps.steps_max;
        let is_old = |sample: &Sample| now.saturating_duration_since(sample.last) >= kept;
        while self.samples.front().is_some_and(is_old) {
            self.samples.pop_front();
        }
    }

    /// For how long the samples count.
    fn age(&self, now: Instant) -> Duration {
        let oldest = self.samples.front().map_or(now, |sample| sample.began);
        let age = now.saturating_duration_since(oldest);
        let whole = age.as_nanos() / self.steps.step.as_nanos().max(1);
        let whole = u32::try_from(whole).unwrap_or(u32::MAX);
        // What has not passed counts as if nothing had been used in it.
        age + self.steps.step * self.steps.steps_max.saturating_sub(1).saturating_sub(whole)
    }

    /// What is left; less than nothing after more was used than may be.
    pub(crate) fn level(&mut self, now: Instant) -> f64 {
        self.forget(now);
        let used: f64 = self.samples.iter().map(|sample| sample.sum).sum();
        let (level, debt) = (self.rate * self.age(now).as_secs_f64() - used, self.debt(now));
        if debt > 0.0 { level.min(-debt) } else { level }
    }

    /// How long until it is not overdrawn.
    pub(crate) fn wait(&mut self, now: Instant) -> Duration {
        time_to_fill(self.level(now), self.rate)
    }

    /// Uses some, whether it is there or not, and says how long to wait for it.
    pub(crate) fn charge(&mut self, now: Instant, amount: f64) -> Duration {
        let running = self.samples.back_mut();
        let is_running =
            |sample: &&mut Sample| now.saturating_duration_since(sample.began) < self.steps.step;
        match running.filter(is_running) {
            Some(running) => {
                running.last = now;
                running.sum += amount;
            }
            None => self.samples.push_back(Sample { began: now, last: now, sum: amount }),
        }
        if self.debt.is_some() && !self.can_fit(amount) {
            self.debt = Some((now, -self.level(now)));
        }
        self.wait(now)
    }

    /// How long until `amount` fits into the window. An amount that is larger than the whole window
    /// waits only until the quota is no longer exceeded, because it would otherwise wait forever.
    pub(super) fn wait_for(&mut self, now: Instant, amount: f64) -> Duration {
        time_to_fill(self.level(now) - if self.can_fit(amount) { amount } else { 0.0 }, self.rate)
    }

    /// Whether nothing of it is in use.
    pub(crate) fn is_full(&mut self, now: Instant) -> bool {
        self.forget(now);
        self.samples.is_empty() && self.debt(now) == 0.0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STEPS: Steps = Steps { step: Duration::from_secs(1), steps_max: 11 };

    /// What a client is told that uses so much so long after the start.
    fn told(uses: &[(u64, f64)]) -> Vec<u128> {
        let start = Instant::now();
        let mut window = Window::new(100.0, STEPS);
        let waits = uses
            .iter()
            .map(|(ms, amount)| window.charge(start + Duration::from_millis(*ms), *amount));
        waits.map(|wait| wait.as_millis()).collect()
    }

    #[test]
    fn a_burst_of_ten_seconds_is_free_and_what_follows_waits_for_more_than_itself() {
        assert_eq!(told(&[(0, 1_000.0), (0, 50.0), (700, 0.0)]), [0, 500, 0]);
        // Only whole steps bring something, until ten have passed.
        assert_eq!(told(&[(0, 1_150.0), (1_500, 100.0), (3_500, 100.0)]), [1_500, 2_000, 3_000]);
        // The burst counts for eleven.
        assert_eq!(told(&[(0, 1_100.0), (10_500, 900.0), (11_000, 900.0)]), [1_000, 9_500, 7_500]);
    }

    #[test]
    fn another_rate_counts_for_what_was_used() {
        let start = Instant::now();
        let mut window = Window::new(100.0, STEPS);
        assert_eq!(window.charge(start, 2_000.0), Duration::from_secs(10));
        window.set_rate(1_000.0);
        assert_eq!((window.wait(start), window.level(start)), (Duration::ZERO, 8_000.0));
        assert!(!window.is_full(start) && window.is_full(start + Duration::from_secs(11)));
    }

    #[test]
    fn a_client_that_ignores_the_throttle_time_gets_large_batches_at_the_rate() {
        let start = Instant::now();
        let mut window = Window::new(100.0, STEPS).with_debt(start);
        let sent = (0..300).filter(|second| {
            let now = start + Duration::from_secs(*second);
            window.wait_for(now, 9_000.0).is_zero() && !window.charge(now, 9_000.0).is_zero()
        });
        assert_eq!(sent.collect::<Vec<_>>(), [0, 80, 160, 240]);
        assert!(!window.is_full(start + Duration::from_secs(300)));
        window.set_rate(1_000.0);
        assert!(window.is_full(start + Duration::from_secs(300)));
        window.set_rate(1.0);
        assert!(window.is_full(start + Duration::from_secs(300)), "a paid debt stays paid");
    }

    proptest! {
        /// A client that waits as it is told, and otherwise sends what it can, has the limit in ten minutes, within 5 %.
        #[test]
        fn a_busy_client_has_the_limit(
            rate in 1_000.0..1e9_f64,
            sizes in prop::collection::vec(0.001..1.0_f64, 1..50),
        ) {
            let start = Instant::now();
            let mut window = Window::new(rate, STEPS);
            let (mut now, mut used, mut next) = (start, 0.0, sizes.iter().cycle());
            while now < start + Duration::from_secs(600) {
                // No request is of more than a second's worth, and each takes a moment.
                let size = next.next().expect("endless") * rate;
                used += size;
                now += window.charge(now, size) + Duration::from_millis(1);
            }
            let of_limit = used / (rate * 600.0);
            prop_assert!((0.95..=1.05).contains(&of_limit), "{of_limit}");
        }

        /// Who stays below the limit never waits.
        #[test]
        fn a_client_below_the_limit_is_left_alone(
            rate in 1.0..1e9_f64,
            steps in prop::collection::vec((1_u64..1_000, 0.0..1.0_f64), 1..100),
        ) {
            let mut now = Instant::now();
            let mut window = Window::new(rate, STEPS);
            for (millis, part) in steps {
                let passed = Duration::from_millis(millis);
                now += passed;
                let waits = window.charge(now, rate * passed.as_secs_f64() * part * 0.9);
                prop_assert_eq!(waits, Duration::ZERO);
            }
        }
    }
}
