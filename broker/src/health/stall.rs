//! Decides from periodic samples whether work has stalled: state machines without IO.
//!
//! Time is counted in samples, so a pause of the whole process is not a stall.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The time between two samples.
pub(super) const STEP: Duration = Duration::from_millis(250);
/// How long work must progress after a stall before the broker serves again.
const HOLD_MIN: Duration = Duration::from_secs(2);
const HOLD_MAX: Duration = Duration::from_secs(32);
/// A stall that follows another within this time doubles the hold.
const RELAPSE: Duration = Duration::from_secs(60);

/// Counts operations of one kind.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    started: AtomicU64,
    completed: AtomicU64,
}

impl Activity {
    pub(crate) fn start(&self) {
        self.started.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn complete(&self) {
        self.completed.fetch_add(1, Ordering::Relaxed);
    }

    /// Shows that a pending operation has finished one of its steps.
    pub(crate) fn note_progress(&self) {
        self.start();
        self.complete();
    }

    pub(super) fn completed(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }

    pub(super) fn is_pending(&self) -> bool {
        self.started.load(Ordering::Relaxed) > self.completed()
    }
}

/// Measures how long work has been pending without any completion.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wait {
    completed: u64,
    waited: Duration,
}

impl Wait {
    pub(super) fn sample(&mut self, is_pending: bool, completed: u64) -> Duration {
        let is_stuck = is_pending && completed == self.completed;
        self.waited = if is_stuck { self.waited + STEP } else { Duration::ZERO };
        self.completed = completed;
        self.waited
    }
}

/// Measures how long the quorum has moved on while this node could not write its metadata log.
///
/// Only a heartbeat response extends that time. Without a quorum the metadata does not become
/// stale and nobody can take over, so the broker must keep serving.
#[derive(Debug, Default)]
pub(super) struct MetadataLag {
    blocked: Wait,
    silent: Wait,
}

impl MetadataLag {
    /// The quorum counts as lost after `silence_max` without a further heartbeat response.
    pub(super) fn sample(
        &mut self,
        is_blocked: bool,
        heartbeats: u64,
        silence_max: Duration,
    ) -> Duration {
        let (blocked, silent) =
            (self.blocked.sample(is_blocked, 0), self.silent.sample(true, heartbeats));
        if silent > silence_max { Duration::ZERO } else { blocked.saturating_sub(silent) }
    }
}

/// Prolongs a stall, so that a failing disk does not make the broker flap.
#[derive(Debug)]
pub(super) struct Hold {
    hold: Duration,
    healthy_for: Duration,
}

impl Default for Hold {
    fn default() -> Self {
        Self { hold: HOLD_MIN, healthy_for: RELAPSE }
    }
}

impl Hold {
    /// Returns whether the broker counts as stalled.
    pub(super) fn sample(&mut self, is_stuck: bool) -> bool {
        if !is_stuck {
            self.healthy_for += STEP;
            return self.healthy_for < self.hold;
        }
        match std::mem::take(&mut self.healthy_for) {
            Duration::ZERO => {}
            healthy_for if healthy_for >= RELAPSE => self.hold = HOLD_MIN,
            _ => self.hold = (2 * self.hold).min(HOLD_MAX),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_metadata_log_lags_only_while_a_controller_responds() {
        let mut lag = MetadataLag::default();
        let mut sample = |is_blocked, heartbeats| lag.sample(is_blocked, heartbeats, 2 * STEP);
        let lags = [0, 0, 1, 2, 2, 2, 2, 3].map(|heartbeats| sample(true, heartbeats));
        assert_eq!(lags, [0, 0, 3, 4, 4, 4, 0, 8].map(|steps| steps * STEP));
        assert_eq!(sample(false, 4), Duration::ZERO);
    }

    #[test]
    fn a_slow_disk_waits_no_longer_than_one_operation() {
        let mut wait = Wait::default();
        let longest = (0..1_000).map(|sample| wait.sample(true, sample / 12)).max();
        assert_eq!(longest, Some(12 * STEP));
        assert_eq!(wait.sample(false, 999 / 12), Duration::ZERO);
    }

    #[test]
    fn repeated_stalls_are_held_for_longer() {
        let mut hold = Hold::default();
        assert!(!hold.sample(false));
        let mut held = |healthy_samples| {
            assert!(hold.sample(true) && hold.sample(true));
            (0..healthy_samples).filter(|_| hold.sample(false)).count()
        };
        assert_eq!([held(100), held(100), held(1_000), held(100)], [7, 15, 31, 7]);
    }
}
