//! [`Forecast`]: when a file system will refuse producers if it keeps filling at its recent rate.
//! It does no IO.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Three intervals of retention by default, so that its steps even out.
const WINDOW: Duration = Duration::from_secs(15 * 60);
/// A nearly full disk is also judged by this much of its past, which shows a burst.
const SHORT_WINDOW: Duration = Duration::from_secs(30);
/// A nearly full disk deserves a warning if it fills within this time,
const NEAR_HORIZON: Duration = Duration::from_secs(24 * 3600);
/// and any other within this time, once the trend has lasted.
const FAR_HORIZON: Duration = Duration::from_secs(3600);
const LASTING: Duration = Duration::from_secs(10 * 60);

/// The trend of bytes or of inodes.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// What producers had left, oldest first.
    samples: VecDeque<(Instant, u64)>,
    last: Option<Estimate>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Estimate {
    pub(crate) until_full: Duration,
    /// Whether an operator should hear of it.
    pub(crate) is_urgent: bool,
}

impl Forecast {
    /// Notes that producers have `left` of a `total`.
    pub(super) fn add(&mut self, now: Instant, left: u64, total: u64) {
        while self.samples.pop_front_if(|(at, _)| now - *at > WINDOW).is_some() {}
        let until_full = |window: Duration| {
            let (since, before) = self.samples.iter().find(|(at, _)| now - *at <= window)?;
            let (span, used) = (now - *since, before.checked_sub(left).filter(|it| *it > 0)?);
            let seconds = span.as_secs_f64() * left as f64 / used as f64;
            Duration::try_from_secs_f64(seconds).ok().filter(|_| span >= SAMPLE_INTERVAL)
        };
        let is_near = left < total / 10;
        let short = is_near.then(|| until_full(SHORT_WINDOW)).flatten();
        let has_lasted = self.samples.front().is_some_and(|(at, _)| now - *at >= LASTING);
        self.last = until_full(WINDOW).into_iter().chain(short).min().map(|until_full| Estimate {
            until_full,
            is_urgent: (is_near && until_full < NEAR_HORIZON)
                || (has_lasted && until_full < FAR_HORIZON),
        });
        if self.samples.back().is_none_or(|(at, _)| now - *at >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, left));
        }
    }

    /// `None` unless the free space is shrinking.
    pub(super) fn estimate(&self) -> Option<Estimate> {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate after a reading in each of so many seconds.
    fn after(seconds: u64, total: u64, left: impl Fn(u64) -> u64) -> Option<Estimate> {
        let (mut forecast, start) = (Forecast::default(), Instant::now());
        for second in 0..=seconds {
            forecast.add(start + Duration::from_secs(second), left(second), total);
        }
        forecast.estimate()
    }

    fn estimate(seconds: u64, is_urgent: bool) -> Option<Estimate> {
        Some(Estimate { until_full: Duration::from_secs(seconds), is_urgent })
    }

    #[test]
    fn a_steady_rate_gives_the_time_that_is_left() {
        let left = |second| 3000 - second;
        assert_eq!(after(4, 5000, left), None);
        assert_eq!(after(100, 5000, left), estimate(2900, false));
        assert_eq!(after(1000, 5000, left), estimate(2000, true));
        assert_eq!(after(100, 50_000, left), estimate(2900, true));
    }

    #[test]
    fn a_disk_that_retention_keeps_level_does_not_fill() {
        assert_eq!(after(1800, 5000, |second| 3000 - second % 300), None);
        assert_eq!(after(100, 5000, |second| 3000 + second), None);
    }

    #[test]
    fn a_burst_on_a_nearly_full_disk_counts_at_once() {
        let left = |second: u64| 400 - 10 * second.saturating_sub(870);
        assert_eq!(after(900, 5000, left), estimate(10, true));
    }
}
