//! Which replica holds a partition's high watermark back (docs/self-healing.md). It does no IO.

use std::time::{Duration, Instant};

use protocol_compat::ids::{BrokerId, Offset};

use crate::health::laggards::slowness::{LAG_FACTOR, Timing};

/// A shorter delay is no evidence.
const DELAY_MIN: Duration = Duration::from_millis(75);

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
    pub(super) last: Duration,
}

impl Latency {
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
        let wait = Wait { id: last.id, since: now, end, delay_min };
        (count > 1 && 2 * count >= parties.count()).then_some(wait)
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
}
