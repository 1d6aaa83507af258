//! What happened in the last minute: rates, means and maxima over two samples of half a minute, as Kafka's sensors have them.

use std::time::{Duration, Instant};

/// `metrics.sample.window.ms`; Kafka keeps `metrics.num.samples` = 2 of them.
const WINDOW: Duration = Duration::from_secs(30);
const SAMPLES: usize = 2;

/// Some values and their times, as far as they are not old.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Recent {
    /// The running sample first.
    samples: [Option<Sample>; SAMPLES],
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    began: Instant,
    count: u64,
    sum: f64,
    max: f64,
}

impl Recent {
    /// Adds a value.
    pub(crate) fn record(&mut self, now: Instant, value: f64) {
        if self.samples[0].is_some_and(|running| now.duration_since(running.began) >= WINDOW) {
            self.samples.rotate_right(1);
            self.samples[0] = None;
        }
        let running =
            self.samples[0].get_or_insert(Sample { began: now, count: 0, sum: 0.0, max: value });
        running.count += 1;
        running.sum += value;
        running.max = running.max.max(value);
    }

    /// Adds what another has seen.
    pub(crate) fn add(&mut self, other: &Self) {
        for (ours, theirs) in self.samples.iter_mut().zip(other.samples) {
            *ours = match (*ours, theirs) {
                (Some(ours), Some(theirs)) => Some(Sample {
                    began: ours.began.min(theirs.began),
                    count: ours.count + theirs.count,
                    sum: ours.sum + theirs.sum,
                    max: ours.max.max(theirs.max),
                }),
                (ours, theirs) => ours.or(theirs),
            };
        }
    }

    fn live(&self, now: Instant) -> impl Iterator<Item = &Sample> {
        let is_live =
            move |sample: &&Sample| now.duration_since(sample.began) < WINDOW * SAMPLES as u32;
        self.samples.iter().flatten().filter(is_live)
    }

    /// The values' sum for each second. Less than a whole sample counts as one more.
    #[must_use]
    pub(crate) fn rate(&self, now: Instant) -> f64 {
        let Some(first) = self.live(now).map(|sample| sample.began).min() else { return 0.0 };
        let passed = now.duration_since(first);
        let passed = if passed < WINDOW { passed + WINDOW } else { passed };
        self.live(now).map(|sample| sample.sum).sum::<f64>() / passed.as_secs_f64()
    }

    /// The values' mean; not a number without one.
    #[must_use]
    pub(crate) fn mean(&self, now: Instant) -> f64 {
        let count: u64 = self.live(now).map(|sample| sample.count).sum();
        self.live(now).map(|sample| sample.sum).sum::<f64>() / count as f64
    }

    /// The largest value; not a number without one.
    #[must_use]
    pub(crate) fn max(&self, now: Instant) -> f64 {
        self.live(now).map(|sample| sample.max).fold(f64::NAN, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minute_of_values() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut recent = Recent::default();
        assert_eq!(recent.rate(start), 0.0);
        assert!(recent.mean(start).is_nan() && recent.max(start).is_nan());
        recent.record(at(0), 9.0);
        recent.record(at(10), 3.0);
        // 10 s, and one sample of half a minute more.
        assert_eq!(recent.rate(at(10)), 12.0 / 40.0);
        assert_eq!((recent.mean(at(10)), recent.max(at(10))), (6.0, 9.0));
        recent.record(at(40), 6.0);
        assert_eq!(recent.rate(at(40)), 18.0 / 40.0);
        assert_eq!((recent.mean(at(40)), recent.max(at(40))), (6.0, 9.0));
        // The first sample is older than a minute.
        assert_eq!(recent.rate(at(80)), 6.0 / 40.0);
        assert_eq!((recent.mean(at(80)), recent.max(at(80))), (6.0, 6.0));
        assert_eq!(recent.rate(at(200)), 0.0);
        assert!(recent.max(at(200)).is_nan());

        let mut other = Recent::default();
        other.add(&recent);
        other.record(at(45), 8.0);
        recent.add(&other);
        assert_eq!((recent.mean(at(80)), recent.max(at(80))), (20.0 / 3.0, 8.0));
    }
}
