//! The rate of the scrubber, and how long a pass takes at that rate. It does no IO.

use std::time::Duration;

/// Bytes that one pool job verifies.
pub(super) const STEP_BYTES: u64 = 4 << 20;
/// The least that a step of a pass counts against the rate, because it also opens files and seeks.
pub(super) const STEP_COST_MIN: u64 = 256 << 10;
/// The automatic rate aims at a pass of this length.
const PERIOD: Duration = Duration::from_secs(2 * 24 * 3600);
/// The lowest automatic rate, in bytes per second.
const RATE_MIN: u64 = 8 << 20;
/// The part of the time in which the scrubber may read from a disk that is always busy, and from
/// one that is idle.
const DISK_SHARES: (f64, f64) = (0.1, 0.5);
/// The achieved rate is a mean over about this many steps, and is not used before a sixteenth of them.
const MEAN_STEPS: u32 = 256;

/// Decides the pause after each step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// `kelda.scrub.bytes.per.second`, if it is set.
    fixed: Option<u64>,
    /// What a whole pass counts against the rate.
    pub(super) pass_bytes: u64,
    /// The part of the recent steps that found no other operation on the disk.
    idle: f64,
    /// The bytes and the seconds of the recent steps with their pauses. Older steps weigh less.
    recent: (f64, f64),
    steps: u32,
}

impl Pace {
    pub(super) fn new(fixed: Option<u64>) -> Self {
        Self { fixed, ..Self::default() }
    }

    /// A step's duration includes its wait for the disk, so any load on the disk extends the pause.
    pub(super) fn pause(&mut self, bytes: u64, took: Duration, is_busy: bool) -> Duration {
        self.idle += (f64::from(u8::from(!is_busy)) - self.idle) / 16.0;
        let at = |rate| Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        if let Some(rate) = self.fixed {
            return at(rate);
        }
        let share = DISK_SHARES.0 + (DISK_SHARES.1 - DISK_SHARES.0) * self.idle;
        let for_size = at((self.pass_bytes / PERIOD.as_secs()).max(RATE_MIN)).saturating_sub(took);
        for_size.max(took.mul_f64(1.0 / share - 1.0)).min(at(RATE_MIN))
    }

    /// Notes a step of a pass, with its pause.
    pub(super) fn note_progress(&mut self, bytes: u64, took: Duration) {
        let kept = 1.0 - 1.0 / f64::from(MEAN_STEPS);
        self.recent =
            (self.recent.0 * kept + bytes as f64, self.recent.1 * kept + took.as_secs_f64());
        self.steps = self.steps.saturating_add(1);
    }

    /// How long a whole pass takes at the achieved rate, once that is known.
    pub(super) fn pass_time(&self) -> Option<Duration> {
        let seconds = match self.fixed {
            _ if self.steps >= MEAN_STEPS / 16 => {
                self.pass_bytes as f64 * self.recent.1 / self.recent.0
            }
            Some(rate) => self.pass_bytes as f64 / rate as f64,
            None => return None,
        };
        Duration::try_from_secs_f64(seconds).ok()
    }
}

/// Whether a pass of this length misses [`PERIOD`] by more than the estimate varies.
pub(super) fn is_too_slow(pass_time: Duration) -> bool {
    pass_time > PERIOD + PERIOD / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hours of a pass over a disk that needs `step_ms` for each step.
    fn hours(fixed: Option<u64>, gigabytes: u64, step_ms: u64, is_busy: bool) -> u64 {
        let pass_bytes = gigabytes * 1_000_000_000;
        let (mut pace, took) =
            (Pace { pass_bytes, ..Pace::new(fixed) }, Duration::from_millis(step_ms));
        for _ in 0..4000 {
            let pause = pace.pause(STEP_BYTES, took, is_busy);
            pace.note_progress(STEP_BYTES, took + pause);
        }
        (pace.pass_time().expect("an estimate").as_secs() + 1800) / 3600
    }

    #[test]
    fn the_automatic_rate_follows_the_size_of_the_data_and_the_idle_time_of_the_disk() {
        assert_eq!(hours(None, 100, 4, false), 3, "the lowest rate");
        assert_eq!(hours(None, 10_000, 4, false), 48);
        assert_eq!(hours(None, 10_000, 4, true), 48, "a tenth of a fast disk is enough");
        assert_eq!(hours(None, 10_000, 40, false), 53, "half of a slow, idle disk");
        assert_eq!(hours(None, 10_000, 40, true), 265, "a tenth of a slow, busy disk");
        assert_eq!(hours(None, 10_000, 400, true), hours(Some(RATE_MIN), 10_000, 400, true));
    }

    #[test]
    fn an_explicit_rate_depends_on_neither() {
        assert_eq!(hours(Some(1 << 20), 100, 0, false), 26);
        assert_eq!(hours(Some(1 << 20), 10_000, 0, true), 2649);
    }

    #[test]
    fn a_pass_is_too_slow_only_when_it_clearly_misses_its_period() {
        let is_slow = |hours: u64| is_too_slow(Duration::from_secs(hours * 3600));
        assert_eq!([48, 53, 265].map(is_slow), [false, false, true]);
        assert_eq!(Pace { pass_bytes: 1 << 50, ..Pace::new(None) }.pass_time(), None);
    }
}
