//! The wall clock that the brokers agree on, so that one wrong clock deletes and stamps nothing.
//!
//! Each clock is kept as its offset from this process's monotonic clock. A step of the own wall
//! clock therefore has no effect until [`ClusterClock::update`] has compared it with other clocks.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Instant;

use protocol_compat::ids::Timestamp;
use storage::mutation::Safeguard;

use super::clock::monotonic;

/// Clocks that differ by no more than this agree.
const TOLERANCE_MS: u64 = 2_000;
/// Stands for an agreed offset while there is no other clock to compare with.
const OWN: i64 = i64::MIN;

/// The result of asking other brokers for their clocks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Poll {
    /// No other broker is registered.
    Alone,
    /// No broker that responded reports its clock.
    Unsupported,
    /// The offsets of the brokers that responded. There may be none.
    Offsets(Vec<i64>),
}

#[derive(Debug)]
pub(crate) struct ClusterClock {
    start: Instant,
    agreed_offset_ms: AtomicI64,
    doubt_ms: AtomicI64,
    /// Whether the last poll was [`Poll::Alone`].
    was_alone: AtomicBool,
}

impl Default for ClusterClock {
    fn default() -> Self {
        let agreed_offset_ms = AtomicI64::new(OWN);
        Self {
            start: monotonic(),
            agreed_offset_ms,
            doubt_ms: AtomicI64::new(i64::MAX),
            was_alone: AtomicBool::new(true),
        }
    }
}

impl ClusterClock {
    /// The offset of a clock that read `wall` at the instant `at`.
    pub(crate) fn offset(&self, at: Instant, wall: Timestamp) -> i64 {
        let elapsed = at.saturating_duration_since(self.start).as_millis();
        wall.0.saturating_sub(i64::try_from(elapsed).unwrap_or(i64::MAX))
    }

    /// How far this node's wall clock is ahead of the agreed time; 0 within the tolerance.
    pub(crate) fn error_ms(&self, now: Instant, wall: Timestamp) -> i64 {
        // A caller that sees a new time must then see its doubt.
        let agreed = self.agreed_offset_ms.load(Ordering::SeqCst);
        if agreed == OWN || Safeguard::ClockAgreement.is_disabled() {
            return 0;
        }
        let error = self.offset(now, wall).saturating_sub(agreed);
        if error.unsigned_abs() <= TOLERANCE_MS { 0 } else { error }
    }

    /// The agreed time, given this node's clocks.
    pub(crate) fn time(&self, now: Instant, wall: Timestamp) -> Timestamp {
        Timestamp(wall.0.saturating_sub(self.error_ms(now, wall)))
    }

    /// How far the agreed time is ahead of the time that two clocks have reached. Whatever expires
    /// must wait that much longer. `i64::MAX` until a second clock is known, if there is one.
    pub(crate) fn doubt_ms(&self) -> i64 {
        if Safeguard::ClockAgreement.is_disabled() {
            0
        } else {
            self.doubt_ms.load(Ordering::SeqCst)
        }
    }

    /// [`Self::doubt_ms`], given whether another broker is registered now. A poll that found no
    /// other broker confirms nothing once there is one.
    pub(crate) fn doubt_ms_given(&self, has_peers: bool) -> i64 {
        let is_outdated = has_peers && self.was_alone.load(Ordering::SeqCst);
        if is_outdated && !Safeguard::ClockAgreement.is_disabled() {
            i64::MAX
        } else {
            self.doubt_ms()
        }
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.doubt_ms() == 0
    }

    /// Adopts the median of all clocks. With an even number, the time so far breaks the tie, or
    /// else the later clock: a timestamp that is too late deletes nothing early.
    pub(crate) fn update(&self, own: i64, poll: Poll) {
        let is_alone = poll == Poll::Alone;
        let (agreed, doubt_ms) = match poll {
            Poll::Alone | Poll::Unsupported => (OWN, 0),
            Poll::Offsets(others) if others.is_empty() => {
                if !self.was_alone.load(Ordering::SeqCst) {
                    return;
                }
                (OWN, i64::MAX)
            }
            Poll::Offsets(mut clocks) => {
                clocks.push(own);
                let stored = self.agreed_offset_ms.load(Ordering::Relaxed);
                let previous = if stored == OWN { i64::MAX } else { stored };
                let mut votes = clocks.clone();
                votes.extend(clocks.len().is_multiple_of(2).then_some(previous));
                votes.sort_unstable();
                let median = votes[votes.len() / 2];
                let agreed = if own.abs_diff(median) <= TOLERANCE_MS { own } else { median };
                let reaches = |clock: i64| clock.saturating_add_unsigned(TOLERANCE_MS) >= agreed;
                let continues = stored != OWN && self.is_confirmed() && reaches(previous);
                clocks.sort_unstable();
                let second = clocks[clocks.len() - 2];
                (
                    agreed,
                    if continues || reaches(second) { 0 } else { agreed.saturating_sub(second) },
                )
            }
        };
        // Other threads must not see a new time with the doubt of the old one.
        self.doubt_ms.fetch_max(doubt_ms, Ordering::SeqCst);
        self.agreed_offset_ms.store(agreed, Ordering::SeqCst);
        self.doubt_ms.store(doubt_ms, Ordering::SeqCst);
        self.was_alone.store(is_alone, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// The time that a node whose clock reads `own` uses after a poll, and whether it is confirmed.
    fn poll(clock: &ClusterClock, own: i64, others: &[i64]) -> (i64, bool) {
        clock.update(own, Poll::Offsets(others.to_vec()));
        (clock.time(clock.start, Timestamp(own)).0, clock.is_confirmed())
    }

    #[test]
    fn one_wrong_clock_of_three_changes_nothing() {
        for wrong in [RIGHT + HOUR, RIGHT - HOUR, i64::MAX / 2, 0] {
            assert_eq!(poll(&ClusterClock::default(), wrong, &[RIGHT, RIGHT]), (RIGHT, true));
            assert_eq!(poll(&ClusterClock::default(), RIGHT, &[wrong, RIGHT]), (RIGHT, true));
        }
    }

    #[test]
    fn a_step_counts_only_once_other_clocks_have_made_it() {
        let clock = ClusterClock::default();
        poll(&clock, RIGHT, &[RIGHT, RIGHT]);
        let later = RIGHT + HOUR;
        assert_eq!(clock.time(clock.start, Timestamp(later)).0, RIGHT, "before any poll");
        assert_eq!(poll(&clock, later, &[]), (RIGHT, true));
        assert_eq!(poll(&clock, later, &[RIGHT]), (RIGHT, true));
        assert_eq!(poll(&clock, RIGHT, &[RIGHT - HOUR]), (RIGHT, true));
        assert_eq!(poll(&clock, later, &[later, RIGHT]), (later, true));
    }

    #[test]
    fn the_only_broker_needs_a_second_clock_once_another_registers() {
        let clock = ClusterClock::default();
        clock.update(RIGHT, Poll::Alone);
        assert_eq!((clock.doubt_ms_given(false), clock.doubt_ms_given(true)), (0, i64::MAX));
        assert_eq!(poll(&clock, RIGHT, &[]), (RIGHT, false), "the other broker is silent");
        poll(&clock, RIGHT, &[RIGHT]);
        assert_eq!(clock.doubt_ms_given(true), 0);
    }

    #[test]
    fn a_starting_node_needs_a_second_clock() {
        let clock = ClusterClock::default();
        assert_eq!(poll(&clock, RIGHT + HOUR, &[]), (RIGHT + HOUR, false));
        assert_eq!(clock.doubt_ms(), i64::MAX);
        assert_eq!(poll(&clock, RIGHT + HOUR, &[RIGHT]), (RIGHT + HOUR, false));
        assert_eq!(clock.doubt_ms(), HOUR, "expiry follows the earlier of two clocks");
        assert_eq!(poll(&clock, RIGHT + HOUR, &[RIGHT, RIGHT]), (RIGHT, true));
    }

    #[test]
    fn a_starting_node_stamps_with_the_later_of_two_clocks() {
        let clock = ClusterClock::default();
        assert_eq!(poll(&clock, RIGHT - HOUR, &[RIGHT]), (RIGHT, false));
        assert_eq!(clock.doubt_ms(), HOUR);
    }

    #[test]
    fn a_node_alone_and_a_small_skew_use_the_own_clock() {
        let clock = ClusterClock::default();
        assert_eq!(poll(&clock, RIGHT + 900, &[RIGHT, RIGHT]), (RIGHT + 900, true));
        clock.update(RIGHT, Poll::Alone);
        assert_eq!(clock.time(clock.start, Timestamp(5)), Timestamp(5));
        assert!(clock.is_confirmed());
    }
}
