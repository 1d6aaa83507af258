//! How long something took: quantiles of the last minutes, as Kafka's dashboards show them, and a histogram since the start.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

/// The quantiles that Kafka's exporters write, spelled as they spell them: panels ask for these texts.
pub(crate) const QUANTILES: [(&str, f64); 6] = [
    ("0.50", 0.5),
    ("0.75", 0.75),
    ("0.95", 0.95),
    ("0.98", 0.98),
    ("0.99", 0.99),
    ("0.999", 0.999),
];

/// Upper ends of the histogram's buckets in microseconds; the last bucket has no end.
pub(crate) const BOUNDS_US: [u64; 12] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 50_000, 100_000, 500_000, 1_000_000, 5_000_000];

/// Each power of two has this many buckets: a quantile is right to a sixteenth of itself.
const STEPS: u64 = 8;
/// Up to 2^32 microseconds, more than an hour.
const BUCKETS: usize = (STEPS * 31) as usize;
/// After this long a sample counts half; about what the reservoirs of Kafka's metrics come to.
const HALF_LIFE: Duration = Duration::from_secs(60);
/// Weights begin anew when a sample would count for 2^this.
const EXPONENT_MAX: f64 = 64.0;
/// Samples within this time share one weight, which is then wrong by at most 0.12 %.
const WEIGHT_INTERVAL: Duration = Duration::from_millis(100);

/// One kind of waiting. Owned by one core.
#[derive(Debug)]
pub(crate) struct Latency {
    /// Samples by size; a later one weighs more, so that nothing needs to be taken away (forward decay).
    weights: RefCell<Box<[f64]>>,
    landmark: Cell<Instant>,
    /// The weight of a new sample, and when it expires.
    weight: Cell<(f64, Instant)>,
    counts: [Cell<u64>; BOUNDS_US.len() + 1],
    sum_us: Cell<u64>,
}

/// What a [`Latency`] holds at one moment; those of several cores add up.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct LatencyView {
    weights: Vec<f64>,
    /// Samples in each bucket of [`BOUNDS_US`], and above all of them.
    pub counts: [u64; BOUNDS_US.len() + 1],
    /// All samples added up.
    pub sum_us: u64,
}

impl Latency {
    /// No samples.
    #[must_use]
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            weights: RefCell::new(vec![0.0; BUCKETS].into()),
            landmark: Cell::new(now),
            weight: Cell::new((1.0, now)),
            counts: Default::default(),
            sum_us: Cell::new(0),
        }
    }

    /// Adds a sample.
    pub(crate) fn record(&self, now: Instant, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let (weight, expiry) = self.weight.get();
        let weight = if now < expiry { weight } else { self.renew_weight(now) };
        self.weights.borrow_mut()[bucket(us)] += weight;
        let at = BOUNDS_US.iter().take_while(|bound| **bound < us).count();
        self.counts[at].set(self.counts[at].get() + 1);
        self.sum_us.set(self.sum_us.get().saturating_add(us));
    }

    #[cold]
    fn renew_weight(&self, now: Instant) -> f64 {
        let mut exponent = self.exponent(now);
        if exponent > EXPONENT_MAX {
            let factor = (-exponent).exp2();
            self.weights.borrow_mut().iter_mut().for_each(|weight| *weight *= factor);
            self.landmark.set(now);
            exponent = 0.0;
        }
        let weight = exponent.exp2();
        self.weight.set((weight, now + WEIGHT_INTERVAL));
        weight
    }

    fn exponent(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.landmark.get()).as_secs_f64() / HALF_LIFE.as_secs_f64()
    }

    /// What it holds, weighed as of now.
    #[must_use]
    pub(crate) fn view(&self, now: Instant) -> LatencyView {
        let factor = (-self.exponent(now)).exp2();
        LatencyView {
            weights: self.weights.borrow().iter().map(|weight| weight * factor).collect(),
            counts: std::array::from_fn(|at| self.counts[at].get()),
            sum_us: self.sum_us.get(),
        }
    }
}

impl LatencyView {
    /// Adds another core's samples.
    pub(crate) fn add(&mut self, other: &Self) {
        self.weights.resize(BUCKETS, 0.0);
        for (ours, theirs) in self.weights.iter_mut().zip(&other.weights) {
            *ours += theirs;
        }
        for (ours, theirs) in self.counts.iter_mut().zip(other.counts) {
            *ours += theirs;
        }
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    /// Samples since the start.
    #[must_use]
    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The quantiles of only the samples that were added after a view taken `elapsed` ago.
    pub(crate) fn quantiles_since_ms(
        &self,
        earlier: &Self,
        elapsed: Duration,
    ) -> Option<[f64; QUANTILES.len()]> {
        let decay = (-elapsed.as_secs_f64() / HALF_LIFE.as_secs_f64()).exp2();
        let old = earlier.weights.iter().chain(std::iter::repeat(&0.0));
        let added = self.weights.iter().zip(old).map(|(new, old)| new - old * decay);
        // Less than one sample is a rounding error.
        let weights: Vec<_> = added.map(|it| if it < decay / 2.0 { 0.0 } else { it }).collect();
        let has_samples = weights.iter().any(|weight| *weight > 0.0);
        has_samples.then(|| Self { weights, ..Self::default() }.quantiles_ms())
    }

    /// For each of [`QUANTILES`], milliseconds; 0 without samples.
    #[must_use]
    pub(crate) fn quantiles_ms(&self) -> [f64; QUANTILES.len()] {
        let all: f64 = self.weights.iter().sum();
        let mut passed = 0.0;
        let mut next = 0;
        let mut quantiles = [0.0; QUANTILES.len()];
        for (at, weight) in self.weights.iter().enumerate().filter(|(_, weight)| **weight > 0.0) {
            passed += weight;
            while next < QUANTILES.len() && passed >= QUANTILES[next].1 * all {
                quantiles[next] = middle_us(at) / 1e3;
                next += 1;
            }
        }
        quantiles
    }
}

/// The bucket of a size: exact up to [`STEPS`], then [`STEPS`] to each power of two.
fn bucket(us: u64) -> usize {
    if us < STEPS {
        return us as usize;
    }
    let power = u64::from(us.ilog2());
    let step = (us >> (power - u64::from(STEPS.ilog2()))) - STEPS;
    let at = (power - u64::from(STEPS.ilog2()) + 1) * STEPS + step;
    (at as usize).min(BUCKETS - 1)
}

/// The middle of a bucket.
fn middle_us(at: usize) -> f64 {
    let at = at as u64;
    if at < STEPS {
        return at as f64;
    }
    let (power, step) = (at / STEPS - 1, at % STEPS);
    let width = (1u64 << power) as f64;
    (STEPS + step) as f64 * width + width / 2.0 - 0.5
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(value: u64) -> Duration {
        Duration::from_millis(value)
    }

    #[test]
    fn buckets_follow_each_other_and_are_an_eighth_wide() {
        let mut last = 0;
        for us in 0..200_000 {
            let at = bucket(us);
            assert!(at == last || at == last + 1, "{us}");
            last = at;
            let off = (middle_us(at) - us as f64).abs();
            assert!(off <= us as f64 / 16.0, "{us} is told as {}", middle_us(at));
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_and_counts_of_a_hundred() {
        let start = Instant::now();
        let latency = Latency::new(start);
        for value in 1..=100 {
            latency.record(start, ms(value));
        }
        let view = latency.view(start);
        let about = |is: f64, due: f64| assert!((is - due).abs() <= due / 16.0, "{is} for {due}");
        let quantiles = view.quantiles_ms();
        about(quantiles[0], 50.0);
        about(quantiles[2], 95.0);
        about(quantiles[5], 100.0);
        assert_eq!(view.count(), 100);
        assert_eq!(view.sum_us, 5_050_000);
        // At most 1, 2.5, 5, 10, 50, 100 ms.
        assert_eq!(view.counts[3..9], [1, 1, 3, 5, 40, 50]);
    }

    #[test]
    fn old_samples_fade() {
        let start = Instant::now();
        let latency = Latency::new(start);
        for _ in 0..1000 {
            latency.record(start, ms(100));
        }
        let hour = start + Duration::from_secs(3600);
        latency.record(hour, ms(1));
        assert!(latency.view(hour).quantiles_ms()[4] < 1.1);
        // Beyond the largest exponent: weights began anew.
        let days = start + Duration::from_secs(3 * 86_400);
        latency.record(days, ms(7));
        let quantiles = latency.view(days).quantiles_ms();
        assert!((6.5..7.5).contains(&quantiles[0]), "{quantiles:?}");
        assert_eq!(latency.view(days).count(), 1002);
    }

    #[test]
    fn views_of_cores_add_up() {
        let start = Instant::now();
        let (one, other) = (Latency::new(start), Latency::new(start));
        one.record(start, ms(1));
        other.record(start, ms(9));
        let mut both = LatencyView::default();
        assert_eq!(both.quantiles_ms(), [0.0; 6]);
        both.add(&one.view(start));
        both.add(&other.view(start));
        assert_eq!((both.count(), both.sum_us), (2, 10_000));
        let quantiles = both.quantiles_ms();
        assert!(quantiles[0] < 1.1 && quantiles[4] > 8.5, "{quantiles:?}");
    }
}
