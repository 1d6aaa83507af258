//! An allowance that grows at a constant rate: the machine behind the quotas of changes, of connections, and of what moves.

use std::time::{Duration, Instant};

use super::time_to_fill;

/// What may be used now, and how fast it grows.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Bucket {
    /// What it grows by in a second.
    rate: f64,
    /// What it holds at most: so much of the rate as was left unused.
    window: Duration,
    /// Less than nothing after more was used than there was.
    level: f64,
    at: Instant,
}

impl Bucket {
    /// Begins with what `first` brings.
    #[must_use]
    pub(crate) fn new(rate: f64, window: Duration, first: Duration, now: Instant) -> Self {
        Self { rate, window, level: rate * first.min(window).as_secs_f64(), at: now }
    }

    fn grow(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.at);
        self.at = self.at.max(now);
        let most = self.rate * self.window.as_secs_f64();
        self.level = (self.level + self.rate * passed.as_secs_f64()).min(most);
    }

    /// Grows at another rate from now on.
    pub(crate) fn set_rate(&mut self, rate: f64, now: Instant) {
        self.grow(now);
        self.rate = rate;
        self.grow(now);
    }

    /// The rate.
    #[must_use]
    pub(crate) fn rate(&self) -> f64 {
        self.rate
    }

    /// What is left.
    pub(crate) fn level(&mut self, now: Instant) -> f64 {
        self.grow(now);
        self.level
    }

    /// How long until it is not overdrawn.
    pub(crate) fn wait(&mut self, now: Instant) -> Duration {
        time_to_fill(self.level(now), self.rate)
    }

    /// Uses some, whether it is there or not, and says how long to wait for it.
    pub(crate) fn charge(&mut self, now: Instant, amount: f64) -> Duration {
        self.grow(now);
        self.level -= amount;
        self.wait(now)
    }

    /// Forgets the debt that would take longer than `longest` to pay.
    pub(crate) fn limit_debt(&mut self, longest: Duration) {
        self.level = self.level.max(-self.rate * longest.as_secs_f64());
    }

    /// Uses some only if it is there.
    ///
    /// # Errors
    /// How long until it is.
    pub(crate) fn take(&mut self, now: Instant, amount: f64) -> Result<(), Duration> {
        let wait = self.charge(now, amount);
        if wait > Duration::ZERO {
            self.level += amount;
            return Err(wait);
        }
        Ok(())
    }

    /// Whether nothing of it is in use.
    pub(crate) fn is_full(&mut self, now: Instant) -> bool {
        self.level(now) >= self.rate * self.window.as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WINDOW: Duration = Duration::from_secs(10);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn what_is_left_unused_is_kept_for_the_window() {
        let start = Instant::now();
        let mut bucket = Bucket::new(100.0, WINDOW, SECOND, start);
        assert_eq!(bucket.charge(start, 100.0), Duration::ZERO);
        assert_eq!(bucket.charge(start, 50.0), Duration::from_millis(500));
        assert_eq!(bucket.wait(start + Duration::from_millis(200)), Duration::from_millis(300));
        assert_eq!(bucket.level(start + Duration::from_secs(60)), 1000.0);
        assert!(bucket.is_full(start + Duration::from_secs(60)));
    }

    #[test]
    fn what_is_not_there_is_not_taken() {
        let start = Instant::now();
        let mut bucket = Bucket::new(2.0, WINDOW, SECOND, start);
        assert_eq!([bucket.take(start, 1.0), bucket.take(start, 1.0)], [Ok(()); 2]);
        for _ in 0..3 {
            assert_eq!(bucket.take(start, 1.0), Err(Duration::from_millis(500)));
        }
        assert_eq!(bucket.take(start + Duration::from_millis(500), 1.0), Ok(()));
    }

    #[test]
    fn another_rate_counts_from_its_time_on() {
        let start = Instant::now();
        let mut bucket = Bucket::new(100.0, WINDOW, WINDOW, start);
        bucket.set_rate(10.0, start);
        assert_eq!(bucket.level(start), 100.0, "no more than the window of the new rate");
        assert_eq!(bucket.charge(start, 200.0), Duration::from_secs(10));
        bucket.set_rate(1000.0, start);
        assert_eq!(bucket.wait(start), Duration::from_millis(100));
    }

    proptest! {
        /// A client that waits as it is told, and otherwise sends what it can, has the limit in every minute, within 5 %.
        #[test]
        fn a_busy_client_has_the_limit(
            rate in 1_000.0..1e9_f64,
            sizes in prop::collection::vec(0.001..1.0_f64, 1..50),
        ) {
            let start = Instant::now();
            let mut bucket = Bucket::new(rate, WINDOW, SECOND, start);
            let (mut now, mut used, mut next) = (start, 0.0, sizes.iter().cycle());
            while now < start + 60 * SECOND {
                // No request is of more than a second's worth.
                let size = next.next().expect("endless") * rate;
                used += size;
                now += bucket.charge(now, size);
            }
            let of_limit = used / (rate * 60.0);
            prop_assert!((0.95..=1.05).contains(&of_limit), "{of_limit}");
        }

        /// Several connections that share a limit have it together.
        #[test]
        fn connections_share_what_there_is(rate in 1_000.0..1e6_f64, count in 2_usize..20) {
            let start = Instant::now();
            let mut bucket = Bucket::new(rate, WINDOW, SECOND, start);
            let mut free = vec![start; count];
            let mut used = 0.0;
            loop {
                let next = free.iter_mut().min().expect("some");
                if *next >= start + 60 * SECOND {
                    break;
                }
                let size = rate / 50.0;
                used += size;
                *next += bucket.charge(*next, size);
            }
            let of_limit = used / (rate * 60.0);
            prop_assert!((0.95..=1.05).contains(&of_limit), "{of_limit}");
        }

        /// Who stays below the limit never waits.
        #[test]
        fn a_client_below_the_limit_is_left_alone(
            rate in 1.0..1e9_f64,
            steps in prop::collection::vec((1_u64..5_000, 0.0..1.0_f64), 1..100),
        ) {
            let mut now = Instant::now();
            let mut bucket = Bucket::new(rate, WINDOW, SECOND, now);
            for (millis, part) in steps {
                let passed = Duration::from_millis(millis);
                now += passed;
                let waits = bucket.charge(now, rate * passed.as_secs_f64() * part * 0.999);
                prop_assert_eq!(waits, Duration::ZERO);
            }
        }
    }
}
