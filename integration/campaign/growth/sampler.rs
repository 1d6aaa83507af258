//! Turns a meter's totals into the cost of one operation, without the idle cost.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::counts::{Count, Counts, divided, median};
use super::meter::Meter;

const IDLE_SLICES: usize = 25;
const IDLE_SLICE: Duration = Duration::from_millis(30);
const QUIET_SLICE: Duration = Duration::from_millis(5);

/// How long to measure.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    samples: usize,
    duration: Duration,
}

impl Effort {
    pub(crate) const CELL: Self = Self { samples: 3, duration: Duration::from_millis(20) };
    pub(crate) const TARGET: Self = Self { samples: 7, duration: Duration::from_millis(150) };

    /// A sample of a slow operation lasts longer, or one timer would outweigh its few repetitions.
    fn is_spent(self, repetitions: u32, start: Instant) -> bool {
        start.elapsed() >= self.duration * if repetitions < 10 { 3 } else { 1 }
    }
}

pub(crate) struct Sampler {
    meter: Meter,
    effort: Effort,
    /// Counts for each idle second. It is a median like the samples, so neither includes rare jobs.
    baseline: Counts,
    /// The mean counts for each idle second, and the resident memory.
    pub(crate) idle: Counts,
}

fn difference(after: &Counts, before: &Counts) -> Counts {
    after.iter().map(|(count, value)| (*count, value - before[count])).collect()
}

/// Waits until the work that set-up left behind has ended: until the CPU use is low or no longer
/// falls.
pub(crate) fn settle(meter: &Meter) -> Result<()> {
    const SLICE: Duration = Duration::from_millis(100);
    let (mut lowest, mut slices_above) = (Duration::MAX, 0);
    while lowest > SLICE / 20 && slices_above < 10 {
        let before = meter.cpu()?;
        sleep(SLICE);
        let used = meter.cpu()? - before;
        slices_above = if used < lowest { 0 } else { slices_above + 1 };
        lowest = lowest.min(used);
    }
    Ok(())
}

impl Sampler {
    /// Measures the idle cost.
    pub(crate) fn new(mut meter: Meter, effort: Effort) -> Result<Self> {
        settle(&meter)?;
        let first = (meter.totals()?, Instant::now());
        let (mut last, mut slices) = (first.clone(), Vec::new());
        let rate = |to: &(Counts, Instant), from: &(Counts, Instant)| {
            divided(&difference(&to.0, &from.0), (to.1 - from.1).as_secs_f64())
        };
        for _ in 0..IDLE_SLICES {
            sleep(IDLE_SLICE);
            let next = (meter.totals()?, Instant::now());
            slices.push(rate(&next, &last));
            last = next;
        }
        let mut idle = rate(&last, &first);
        idle.insert(Count::MemoryKib, meter.sum("status", "VmRSS")?);
        Ok(Self { meter, effort, baseline: median(&slices), idle })
    }

    pub(crate) fn measure(&mut self, operation: impl FnMut() -> Result<()>) -> Result<Counts> {
        self.measure_at_most(u32::MAX, operation)
    }

    /// Limits the repetitions in each sample, for an operation that changes a size.
    pub(crate) fn measure_at_most(
        &mut self,
        repetitions: u32,
        mut operation: impl FnMut() -> Result<()>,
    ) -> Result<Counts> {
        let resident = self.meter.reset_peak_kib()?;
        operation()?;
        self.await_quiet()?;
        let mut samples = Vec::new();
        for _ in 0..self.effort.samples {
            let (before, start, mut done) = (self.meter.totals()?, Instant::now(), 0);
            while done == 0 || (done < repetitions && !self.effort.is_spent(done, start)) {
                operation()?;
                done += 1;
            }
            self.await_quiet()?;
            let mut used = difference(&self.meter.totals()?, &before);
            let seconds = start.elapsed().as_secs_f64();
            for (count, value) in &mut used {
                *value = (*value - self.baseline[count] * seconds).max(0.0);
            }
            samples.push(divided(&used, done.into()));
        }
        let mut cost = median(&samples);
        cost.insert(Count::MemoryKib, (self.meter.sum("status", "VmHWM")? - resident).max(0.0));
        Ok(cost)
    }

    /// Waits for the work that follows a response, so that the sample includes it.
    fn await_quiet(&self) -> Result<()> {
        let quiet = QUIET_SLICE.mul_f64(0.1 + 2.0 * self.baseline[&Count::CpuUs] / 1e6);
        for _ in 0..100 {
            let before = self.meter.cpu()?;
            sleep(QUIET_SLICE);
            if self.meter.cpu()? - before <= quiet {
                break;
            }
        }
        Ok(())
    }
}
