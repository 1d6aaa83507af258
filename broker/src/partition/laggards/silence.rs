//! Decides which followers are silent. It does no IO.
//!
//! It counts the steps of the core's timer and not the time, so the leader's own pause is no silence.

use std::time::{Duration, Instant};

use protocol_compat::ids::BrokerId;
use storage::journal::STEP;

use crate::health::laggards::slowness::PATIENCE;

/// A follower also gets the time that its last response takes at this rate.
const BYTES_PER_SECOND: f64 = 2e6;
/// The reads within this time belong to one response.
const RESPONSE_TIME: Duration = Duration::from_millis(20);
/// The patience doubles with each verdict on a follower, at most so many times, until there has been
/// none for this long.
const DOUBLINGS_MAX: u32 = 3;
const FORGET: Duration = Duration::from_secs(120);

/// A follower that lacks records is probed after this time without a request.
const DOUBTED_AFTER: Duration = Duration::from_millis(500);

/// What else the broker knows of a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outlook {
    /// It is fenced, or self-healing is off.
    Ignored,
    InService,
    Unreachable,
}

/// The times count from the follower's last request.
#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    /// For how long it has lacked records, and for how long most other replicas have had them.
    lacking: Option<Duration>,
    holding: Option<Duration>,
    /// The time since the verdict was last confirmed.
    silent: Option<Duration>,
    /// When the reads of its last response began, and what it may still have to receive of them.
    sent_at: Option<Instant>,
    sent_bytes: u64,
    doublings: u32,
    /// The time since its last verdict ended.
    calm: Duration,
}

impl Follower {
    fn hear(&mut self) {
        (self.lacking, self.holding, self.silent) = (None, None, None);
    }

    fn step(&mut self, outlook: Outlook, is_missed: impl Fn(bool) -> bool) {
        let transfer = Duration::from_secs_f64(self.sent_bytes as f64 / BYTES_PER_SECOND);
        let has_passed = |time: Option<Duration>, limit| time.is_some_and(|it| it >= limit);
        // A failed probe is evidence without a comparison to the other replicas.
        let is_lost = outlook == Outlook::Unreachable && has_passed(self.lacking, PATIENCE);
        let is_due = match self.silent {
            Some(time) => time >= PATIENCE,
            None => {
                is_lost || has_passed(self.holding, PATIENCE * (1 << self.doublings) + transfer)
            }
        };
        if outlook == Outlook::Ignored || is_due && !is_missed(self.silent.is_none() && !is_lost) {
            self.hear();
        } else if is_due && self.silent.replace(Duration::ZERO).is_none() {
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
        }
        // The partition that it lacked records of may have another leader by now.
        self.lacking.take_if(|time| *time > 2 * PATIENCE);
        let times = [&mut self.lacking, &mut self.holding, &mut self.silent];
        times.into_iter().flatten().for_each(|time| *time += STEP);
        self.calm =
            if self.silent.is_some() { Duration::ZERO } else { self.calm.saturating_add(STEP) };
        if self.calm >= FORGET {
            self.doublings = 0;
        }
        // What was sent takes its time whether or not the other followers are quicker.
        if self.silent.is_some() || !has_passed(self.holding, 2 * STEP) {
            self.sent_bytes =
                self.sent_bytes.saturating_sub((BYTES_PER_SECOND * STEP.as_secs_f64()) as u64);
        }
    }
}

/// A core has few followers, so a list is the quickest map.
#[derive(Debug, Default)]
pub(super) struct Silences(Vec<(BrokerId, Follower)>);

impl Silences {
    #[inline]
    fn of(&mut self, id: BrokerId) -> &mut Follower {
        let at = self.0.iter().position(|it| it.0 == id).unwrap_or_else(|| {
            self.0.push((id, Follower::default()));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }

    /// A copy has its own connection, so it proves nothing of a follower that holds a high watermark.
    #[inline]
    pub(super) fn heard(&mut self, id: BrokerId, is_copy: bool) {
        let follower = self.of(id);
        if !is_copy || follower.holding.is_none() || follower.silent.is_some() {
            follower.hear();
        }
    }

    #[inline]
    pub(super) fn sent(&mut self, id: BrokerId, bytes: u32, now: Instant) {
        let follower = self.of(id);
        if follower.sent_at.is_none_or(|at| now > at + RESPONSE_TIME) {
            (follower.sent_at, follower.sent_bytes) = (Some(now), 0);
        }
        follower.sent_bytes += u64::from(bytes);
    }

    /// A member of an ISR lacks records. It `holds` the high watermark if most replicas have them.
    #[inline]
    pub(super) fn lacks_records(&mut self, id: BrokerId, holds: bool) {
        let follower = self.of(id);
        follower.lacking.get_or_insert_default();
        if holds {
            follower.holding.get_or_insert_default();
        }
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = BrokerId> {
        self.0.iter().filter(|it| it.1.silent.is_some()).map(|it| it.0)
    }

    /// The followers that the broker should probe now.
    pub(super) fn doubted(&self) -> impl Iterator<Item = BrokerId> {
        let lacking = self.0.iter().filter(|it| it.1.lacking == Some(DOUBTED_AFTER));
        lacking.map(|it| it.0).chain(self.silent())
    }

    /// `is_missed` tells whether a follower holds a high watermark or, with `false`, whether it
    /// lacks any record or is outside an ISR.
    pub(super) fn step(
        &mut self,
        outlook: impl Fn(BrokerId) -> Outlook,
        is_missed: impl Fn(BrokerId, bool) -> bool,
    ) {
        for (id, follower) in &mut self.0 {
            follower.step(outlook(*id), |holds| is_missed(*id, holds));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outlook::{Ignored, InService, Unreachable};
    use super::*;

    const ID: BrokerId = BrokerId(2);

    /// The whole seconds until the verdict changes.
    fn seconds(silences: &mut Silences, outlook: Outlook, is_missed: bool) -> Option<u64> {
        let before = silences.silent().count();
        let changes = |_: &u32| {
            silences.step(|_| outlook, |_, _| is_missed);
            silences.silent().count() != before
        };
        (1..1_000).find(changes).map(|steps| (STEP * steps).as_secs())
    }

    #[test]
    fn a_follower_is_silent_after_two_seconds_and_the_time_of_its_last_response() {
        for (bytes, expected) in [(1_000, 2), (10_000_000, 12)] {
            let mut silences = Silences::default();
            let now = crate::runtime::clock::monotonic();
            (0..2).for_each(|_| silences.sent(ID, bytes, now));
            silences.lacks_records(ID, true);
            assert_eq!(seconds(&mut silences, InService, true), Some(expected));
            silences.heard(ID, false);
            assert_eq!(silences.silent().count(), 0);
        }
    }

    #[test]
    fn the_requests_for_a_copy_do_not_hide_a_silence() {
        let mut silences = Silences::default();
        silences.lacks_records(ID, true);
        let is_found = (0..100).any(|_| {
            silences.heard(ID, true);
            silences.step(|_| InService, |_, _| true);
            silences.silent().count() == 1
        });
        assert!(is_found);
    }

    #[test]
    fn each_relapse_gets_more_patience_unless_a_probe_fails() {
        let mut silences = Silences::default();
        for (outlook, expected) in
            [(InService, 2), (InService, 4), (Unreachable, 2), (InService, 16), (InService, 16)]
        {
            silences.lacks_records(ID, true);
            assert_eq!(seconds(&mut silences, outlook, true), Some(expected));
            silences.heard(ID, false);
        }
    }

    #[test]
    fn a_follower_that_holds_nothing_is_silent_only_if_it_is_unreachable() {
        for (holds, outlook, is_missed, expected) in [
            (false, InService, true, None),
            (true, InService, false, None),
            (false, Unreachable, false, None),
            (false, Unreachable, true, Some(2)),
        ] {
            let mut silences = Silences::default();
            silences.lacks_records(ID, holds);
            assert_eq!(
                seconds(&mut silences, outlook, is_missed),
                expected,
                "{holds}, {outlook:?}"
            );
        }
    }

    #[test]
    fn a_verdict_ends_when_the_follower_is_fenced_or_no_longer_follows() {
        for (outlook, is_missed, expected) in [(Ignored, true, 0), (InService, false, 2)] {
            let mut silences = Silences::default();
            silences.lacks_records(ID, true);
            seconds(&mut silences, InService, true);
            assert_eq!(seconds(&mut silences, outlook, is_missed), Some(expected));
        }
    }
}
