//! The conditional append by which the partition leader orders the writes of all brokers.

use std::time::{Duration, Instant};

/// After so many conflicts a writer reserves the next turn. The leader's own broker would
/// otherwise win every race.
const CONFLICTS_BEFORE_RESERVING: u32 = 3;
const RESERVATION: Duration = Duration::from_secs(1);
const CONDITIONAL: i64 = 1 << 61;
const RESERVING: i64 = 1 << 60;

/// The log end offset that a writer expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Condition {
    log_end: i64,
    is_reserving: bool,
}

impl Condition {
    /// The condition of a write that has already lost `conflicts` races.
    #[must_use]
    pub fn new(log_end: i64, conflicts: u32) -> Self {
        Self { log_end, is_reserving: conflicts >= CONFLICTS_BEFORE_RESERVING }
    }

    /// The base offset of the batch carries the condition. It is never 0, so Kafka and earlier
    /// releases reject the batch instead of ignoring the condition.
    #[must_use]
    pub fn to_base_offset(self) -> i64 {
        self.log_end | CONDITIONAL | if self.is_reserving { RESERVING } else { 0 }
    }

    /// `None` for an ordinary batch.
    #[must_use]
    pub fn from_base_offset(offset: i64) -> Option<Self> {
        let (log_end, is_reserving) = (offset % RESERVING, offset & RESERVING != 0);
        (offset / CONDITIONAL == 1).then_some(Self { log_end, is_reserving })
    }
}

/// The leader's side of conditional appends.
#[derive(Clone, Copy, Default, Debug)]
pub struct Turns {
    reserved_until: Option<Instant>,
}

impl Turns {
    /// Whether a write must wait for another writer's reservation. That is not a conflict.
    #[must_use]
    pub fn is_reserved(&self, condition: Condition, now: Instant) -> bool {
        !condition.is_reserving && self.reserved_until.is_some_and(|until| now < until)
    }

    /// Whether to append. `log_end` is `None` while earlier batches wait for their offsets.
    pub fn admit(&mut self, condition: Condition, log_end: Option<i64>, now: Instant) -> bool {
        let is_met = log_end == Some(condition.log_end);
        if condition.is_reserving {
            self.reserved_until = (!is_met).then(|| now + RESERVATION);
        }
        is_met
    }
}
