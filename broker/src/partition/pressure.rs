//! [`Pressure`]: when the cleaner takes a log on a full disk. It does no IO.

use std::time::{Duration, Instant};

use storage::log::{Cleanable, CleaningOutcome};

/// A log rests this many times as long as its last cleaning took.
const REST_FACTOR: u32 = 10;
/// A cleaning was in vain if it has freed less than this fraction of what it read.
const GAIN_DIVISOR: u64 = 100;
/// The dirty ratio that a log needs after one such cleaning. It doubles with each further one.
const FIRST_RATIO: f64 = 0.02;

/// What the last cleanings of a log have shown.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    rests_until: Option<Instant>,
    ratio_min: f64,
    pub(crate) lacked_room: bool,
}

impl Pressure {
    /// Whether a log should be cleaned for its space, before its own dirty ratio is reached.
    pub(crate) fn frees_space(self, cleanable: Cleanable) -> bool {
        cleanable.dirty_bytes > 0 && cleanable.dirty_ratio >= self.ratio_min
    }

    pub(crate) fn is_resting(self, now: Instant) -> bool {
        self.rests_until.is_some_and(|until| now < until)
    }

    /// After a cleaning that has ended `now`. `is_low` tells whether the disk rejects producers.
    pub(crate) fn after(
        self,
        outcome: &CleaningOutcome,
        is_low: bool,
        (now, took): (Instant, Duration),
    ) -> Self {
        let lacked_room = matches!(outcome, CleaningOutcome::NoRoom(_));
        let is_futile = is_low
            && matches!(outcome, CleaningOutcome::Done(it) if it.freed_bytes <= it.read_bytes / GAIN_DIVISOR);
        Self {
            rests_until: (lacked_room || is_futile).then(|| now + took * REST_FACTOR),
            ratio_min: if is_futile { (2.0 * self.ratio_min).max(FIRST_RATIO) } else { 0.0 },
            lacked_room,
        }
    }
}
