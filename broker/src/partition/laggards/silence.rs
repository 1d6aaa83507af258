//! Decides which followers are silent. It does no IO.
//!
//! It counts the steps of the core's timer and not the time, so the leader's own pause is no silence.

use std::time::{Duration, Instant};

use protocol_compat::ids::BrokerId;
use storage::journal::STEP;

use crate::health::laggards::timing::PATIENCE;

/// A follower also gets the time that its last response takes at this rate.
const BYTES_PER_SECOND: f64 = 2e6;
/// The reads within this time belong to one response.
const RESPONSE_TIME: Duration = Duration::from_millis(20);
/// The patience doubles with each verdict on a follower, at most so many times, until there has been
/// none for this long.
const DOUBLINGS_MAX: u32 = 3;
const FORGET: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    #[default]
    Heard,
    /// It has held a high watermark for this long since its last request.
    Holding(Duration),
    /// The time since the verdict was last confirmed.
    Silent(Duration),
}

impl State {
    fn is_silent(self) -> bool {
        matches!(self, Self::Silent(_))
    }
}

#[derive(Clone, Copy, Debug)]
struct Follower {
    id: BrokerId,
    state: State,
    /// When the reads of its last response began, and what it may still have to receive of them.
    sent_at: Option<Instant>,
    sent_bytes: u64,
    doublings: u32,
    /// The time since its last verdict ended.
    calm: Duration,
}

/// A core has few followers, so a list is the quickest map.
#[derive(Debug, Default)]
pub(super) struct Silences(Vec<Follower>);

impl Silences {
    #[inline]
    fn of(&mut self, id: BrokerId) -> &mut Follower {
        let at = self.0.iter().position(|it| it.id == id).unwrap_or_else(|| {
            let (state, sent_at, sent_bytes, doublings, calm) = Default::default();
            self.0.push(Follower { id, state, sent_at, sent_bytes, doublings, calm });
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    /// Returns whether the follower was silent.
    #[inline]
    pub(super) fn heard(&mut self, id: BrokerId) -> bool {
        std::mem::take(&mut self.of(id).state).is_silent()
    }

    #[inline]
    pub(super) fn sent(&mut self, id: BrokerId, bytes: u32, now: Instant) {
        let follower = self.of(id);
        if follower.sent_at.is_none_or(|at| now > at + RESPONSE_TIME) {
            (follower.sent_at, follower.sent_bytes) = (Some(now), 0);
        }
        follower.sent_bytes += u64::from(bytes);
    }

    #[inline]
    pub(super) fn holds(&mut self, id: BrokerId) {
        let follower = self.of(id);
        if follower.state == State::Heard {
            follower.state = State::Holding(Duration::ZERO);
        }
    }

    #[inline]
    pub(super) fn is_silent(&self, id: BrokerId) -> bool {
        self.0.iter().any(|it| it.id == id && it.state.is_silent())
    }

    /// Returns the followers that have become silent, or no longer count as such.
    /// `is_missed` tells whether one holds a high watermark or, with `true`, is outside an ISR.
    pub(super) fn step(
        &mut self,
        is_in_service: impl Fn(BrokerId) -> bool,
        is_missed: impl Fn(BrokerId, bool) -> bool,
    ) -> Vec<(BrokerId, bool)> {
        let mut changes = Vec::new();
        for Follower { id, state, sent_bytes, doublings, calm, .. } in &mut self.0 {
            let transfer = Duration::from_secs_f64(*sent_bytes as f64 / BYTES_PER_SECOND);
            let patience = PATIENCE * (1 << *doublings) + transfer;
            let next = match *state {
                State::Heard => State::Heard,
                _ if !is_in_service(*id) => State::Heard,
                State::Holding(time) if time < patience => State::Holding(time + STEP),
                State::Silent(time) if time < PATIENCE => State::Silent(time + STEP),
                _ if is_missed(*id, state.is_silent()) => State::Silent(Duration::ZERO),
                _ => State::Heard,
            };
            if next.is_silent() != state.is_silent() {
                changes.push((*id, next.is_silent()));
            }
            *calm = if next.is_silent() { Duration::ZERO } else { calm.saturating_add(STEP) };
            if next.is_silent() && !state.is_silent() {
                *doublings = DOUBLINGS_MAX.min(*doublings + 1);
            } else if *calm >= FORGET {
                *doublings = 0;
            }
            // What was sent takes its time whether or not the other followers are quicker.
            if !matches!(next, State::Holding(time) if time > STEP) {
                *sent_bytes =
                    sent_bytes.saturating_sub((BYTES_PER_SECOND * STEP.as_secs_f64()) as u64);
            }
            *state = next;
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: BrokerId = BrokerId(2);

    /// The whole seconds until the follower is silent.
    fn seconds(silences: &mut Silences, still_holds: bool) -> Option<u64> {
        let steps =
            (1..1_000).find(|_| silences.step(|_| true, |_, _| still_holds) == [(ID, true)]);
        steps.map(|steps| (STEP * steps).as_secs())
    }

    #[test]
    fn a_follower_is_silent_after_two_seconds_and_the_time_of_its_last_response() {
        for (bytes, expected) in [(1_000, 2), (10_000_000, 12)] {
            let mut silences = Silences::default();
            let now = crate::runtime::clock::monotonic();
            (0..2).for_each(|_| silences.sent(ID, bytes, now));
            silences.holds(ID);
            assert_eq!(seconds(&mut silences, true), Some(expected));
            assert!(silences.is_silent(ID) && silences.heard(ID) && !silences.is_silent(ID));
        }
    }

    #[test]
    fn each_relapse_gets_more_patience() {
        let mut silences = Silences::default();
        for expected in [2, 4, 8, 16, 16] {
            silences.holds(ID);
            assert_eq!(seconds(&mut silences, true), Some(expected));
            silences.heard(ID);
        }
    }

    #[test]
    fn a_follower_that_holds_nothing_is_never_silent() {
        let mut silences = Silences::default();
        silences.heard(ID);
        assert_eq!(seconds(&mut silences, true), None);
        silences.holds(ID);
        assert_eq!(seconds(&mut silences, false), None);
    }

    #[test]
    fn a_verdict_ends_when_the_follower_is_fenced() {
        let mut silences = Silences::default();
        silences.holds(ID);
        seconds(&mut silences, true);
        assert_eq!(silences.step(|_| false, |_, _| true), [(ID, false)]);
    }

    #[test]
    fn a_verdict_ends_when_the_core_no_longer_leads_the_follower() {
        let mut silences = Silences::default();
        silences.holds(ID);
        seconds(&mut silences, true);
        assert!((0..100).any(|_| silences.step(|_| true, |_, _| false) == [(ID, false)]));
    }
}
