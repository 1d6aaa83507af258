//! How long a follower waits before it fetches a partition that its leader has rejected.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol_compat::hot::replication::Place;
use protocol_compat::ids::LeaderEpoch;

/// Usually one of the two brokers has not yet applied a leader change.
pub(super) const PARTITION_RETRY: Duration = Duration::from_millis(20);
/// The default of Kafka's `replica.fetch.backoff.ms`.
const PARTITION_RETRY_MAX: Duration = Duration::from_secs(1);

/// Since when each partition has been rejected, and in which epoch.
#[derive(Debug, Default)]
pub(super) struct Backoffs(BTreeMap<Place, (LeaderEpoch, Instant)>);

impl Backoffs {
    /// The wait grows with the duration of the fault, so that it adds little to a short one.
    pub(super) fn rejected(&mut self, place: Place, epoch: LeaderEpoch, now: Instant) -> Duration {
        let first = self.0.entry(place).or_insert((epoch, now));
        if first.0 != epoch {
            *first = (epoch, now);
        }
        (now.duration_since(first.1) / 4).clamp(PARTITION_RETRY, PARTITION_RETRY_MAX)
    }

    pub(super) fn reset(&mut self, place: Place) {
        self.0.remove(&place);
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};

    use super::*;

    #[test]
    fn only_a_lasting_rejection_slows_its_partition() {
        let (mut backoffs, start) = (Backoffs::default(), crate::runtime::clock::monotonic());
        let waits = [(0, 1, 0), (0, 1, 2), (0, 1, 60), (1, 1, 60), (0, 2, 61)].map(
            |(index, epoch, second)| {
                let place = (TopicId(Uuid::from_u128(7)), PartitionIndex(index));
                backoffs
                    .rejected(place, LeaderEpoch(epoch), start + Duration::from_secs(second))
                    .as_millis()
            },
        );
        assert_eq!(waits, [20, 500, 1000, 20, 20]);
    }
}
