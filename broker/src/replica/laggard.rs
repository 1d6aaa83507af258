//! Which replica holds a partition's high watermark back, and whether the ISR can do without it
//! (docs/self-healing.md). It does no IO.

use std::time::{Duration, Instant};

use controller::MetadataImage;
use controller::decide::maintenance::is_in_maintenance;
use controller::racks::{MinRacks, Zone};
use protocol_compat::ids::{BrokerId, Offset};

use crate::health::laggards::timing::{DELAY_MIN, LAG_FACTOR, Timing};

/// A replica that acknowledges records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Party {
    pub(super) id: BrokerId,
    pub(super) end: Offset,
    /// The time since it had all that the leader had, but at least the [`Latency`].
    pub(super) lag: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    id: BrokerId,
    since: Instant,
    /// What the others had then.
    end: Offset,
    delay_min: Duration,
}

/// Measures how long the quickest follower takes to acknowledge a record.
#[derive(Clone, Debug, Default)]
pub(super) struct Latency {
    /// When the leader's log reached an offset that no follower has yet.
    pending: Option<(Instant, Offset)>,
    last: Duration,
}

impl Latency {
    pub(super) fn last(&self) -> Duration {
        self.last
    }

    /// Takes the highest offset of any follower. Returns a measurement that has ended, if it can
    /// excuse a delay.
    #[inline]
    pub(super) fn observe(
        &mut self,
        acknowledged: Offset,
        log_end: Offset,
        now: Instant,
    ) -> Option<Timing> {
        let ended = self.pending.take_if(|(_, end)| acknowledged >= *end);
        if acknowledged < log_end {
            self.pending.get_or_insert((now, log_end));
        }
        self.last = now.saturating_duration_since(ended?.0);
        (self.last > DELAY_MIN / LAG_FACTOR).then_some(Timing::Latency(self.last))
    }
}

/// The replica that lacks records which most others have.
#[derive(Clone, Debug, Default)]
pub(super) struct Holder(Option<Wait>);

impl Holder {
    pub(super) fn get(&self) -> Option<BrokerId> {
        self.0.map(|it| it.id)
    }

    /// Takes the replicas' positions. Returns a wait that has ended, if it is evidence.
    #[inline]
    pub(super) fn observe(
        &mut self,
        parties: impl Iterator<Item = Party> + Clone,
        now: Instant,
    ) -> Option<(BrokerId, Duration)> {
        let ended =
            self.0.take_if(|wait| parties.clone().all(|it| it.id != wait.id || it.end >= wait.end));
        if self.0.is_none() {
            self.0 = Self::find(parties, now);
        }
        let ended = ended?;
        let delay = now.saturating_duration_since(ended.since);
        (delay >= ended.delay_min).then_some((ended.id, delay))
    }

    fn find(parties: impl Iterator<Item = Party> + Clone, now: Instant) -> Option<Wait> {
        let last = parties.clone().min_by_key(|it| it.end)?;
        let ahead = parties.clone().filter(|it| it.end > last.end);
        let end = ahead.clone().map(|it| it.end).min()?;
        let (count, lag) =
            ahead.fold((0, Duration::ZERO), |(count, lag), it| (count + 1, lag.max(it.lag)));
        let delay_min = DELAY_MIN.max(lag.saturating_mul(LAG_FACTOR));
        (count > 1 && 2 * count >= parties.count()).then_some(Wait {
            id: last.id,
            since: now,
            end,
            delay_min,
        })
    }
}

/// A follower that stays out of the ISR for as long as the others suffice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Exclusion {
    pub(super) id: BrokerId,
    /// The other members that must remain.
    members_min: usize,
    min_racks: MinRacks,
    /// One of these must be among them, or the ISR would shrink into one rack.
    other_racks: Option<Vec<BrokerId>>,
    /// The replicas that an operator is about to stop, which do not count.
    leaving: Vec<BrokerId>,
}

impl Exclusion {
    pub(crate) fn new(
        image: &MetadataImage,
        (leader, replicas): (BrokerId, &[BrokerId]),
        id: BrokerId,
        (min_isr, min_racks): (usize, MinRacks),
        is_unreachable: bool,
    ) -> Self {
        let rack = |id| Zone::of(image, id);
        let others = || replicas.iter().copied().filter(|it| *it != id);
        // A distant replica may be intended, and a slow link can look like silence.
        let spans_racks = !is_unreachable && rack(id) != rack(leader);
        Self {
            id,
            // One copy is left no sooner than after `replica.lag.time.max.ms`.
            members_min: min_isr.max(2),
            min_racks,
            other_racks: spans_racks
                .then(|| others().filter(|it| rack(*it) != rack(leader)).collect()),
            leaving: others().filter(|it| is_in_maintenance(image, *it)).collect(),
        }
    }

    /// Whether an ISR with these members, and perhaps that follower, can do without it.
    pub(super) fn is_allowed(&self, members: &[BrokerId]) -> bool {
        let staying = || members.iter().filter(|it| **it != self.id && !self.leaving.contains(it));
        staying().count() >= self.members_min
            && self.min_racks.is_met_by(staying().copied())
            && self.other_racks.as_ref().is_none_or(|ids| staying().any(|it| ids.contains(it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::monotonic;

    fn parties(ends: &[i64], lag_ms: u64) -> impl Iterator<Item = Party> + Clone {
        let lag = Duration::from_millis(lag_ms);
        (1..).zip(ends).map(move |(id, end)| Party { id: BrokerId(id), end: Offset(*end), lag })
    }

    #[test]
    fn a_replica_holds_the_others_only_if_most_are_ahead_of_it() {
        for (ends, expected) in [
            (&[5, 5, 5][..], None),
            (&[9, 5], None),
            (&[9, 5, 5], None),
            (&[9, 7, 5], Some(3)),
            (&[5, 9, 9], Some(1)),
            (&[9, 9, 9, 5, 5], Some(4)),
            (&[9, 9, 5, 5, 5], None),
        ] {
            let mut holder = Holder::default();
            holder.observe(parties(ends, 0), monotonic());
            assert_eq!(holder.get().map(|id| id.0), expected, "{ends:?}");
        }
    }

    #[test]
    fn a_delay_counts_if_it_is_long_and_the_others_are_quick() {
        for (delay_ms, lag_ms, is_evidence) in [(200, 5, true), (50, 0, false), (200, 100, false)] {
            let (mut holder, start, delay) =
                (Holder::default(), monotonic(), Duration::from_millis(delay_ms));
            holder.observe(parties(&[9, 9, 5], lag_ms), start);
            assert_eq!(holder.observe(parties(&[20, 20, 8], lag_ms), start + delay / 2), None);
            let ended = holder.observe(parties(&[30, 30, 9], lag_ms), start + delay);
            assert_eq!(ended, is_evidence.then_some((BrokerId(3), delay)));
        }
    }

    #[test]
    fn the_isr_keeps_its_minimum_a_second_rack_and_room_for_a_stop() {
        let ids = |ids: &[i32]| Vec::from_iter(ids.iter().copied().map(BrokerId));
        let new = |min_isr| {
            let replicas = (BrokerId(1), &ids(&[1, 2, 3, 4])[..]);
            let minimum = (min_isr, MinRacks::default());
            Exclusion::new(&MetadataImage::default(), replicas, BrokerId(3), minimum, false)
        };
        let min_racks =
            MinRacks::new(3, (&ids(&[1, 2, 3, 4]), &[]), |id| Some(Zone::new(id, None)));
        for (exclusion, members, expected) in [
            (new(1), &[1, 2, 3][..], true),
            (new(1), &[1, 3], false),
            (new(3), &[1, 2, 3], false),
            (Exclusion { other_racks: Some(ids(&[4])), ..new(2) }, &[1, 2, 3], false),
            (Exclusion { other_racks: Some(ids(&[4])), ..new(2) }, &[1, 4], true),
            (Exclusion { min_racks, ..new(2) }, &[1, 2, 3], false),
            (Exclusion { leaving: ids(&[2]), ..new(2) }, &[1, 2], false),
        ] {
            assert_eq!(exclusion.is_allowed(&ids(members)), expected, "{exclusion:?}, {members:?}");
        }
    }
}
