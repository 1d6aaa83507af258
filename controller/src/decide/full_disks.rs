//! The log directories that reject producers for lack of space. Their replicas lead a partition
//! only if no other can.
//!
//! Brokers report them with each heartbeat, so the metadata log needs no record of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::{BrokerId, DirectoryId};

use crate::image::topics::is_directory;

/// A little less than the default interval of heartbeats.
const HANDOVER_DELAY_MS: u64 = 1_500;
const IDLE_MS: u64 = 30_000;

/// A clone is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct FullDisks(Arc<BTreeMap<BrokerId, Report>>);

#[derive(Clone, Debug)]
struct Report {
    directories: BTreeSet<DirectoryId>,
    since_ms: u64,
}

impl FullDisks {
    pub(super) fn replace(
        &mut self,
        broker: BrokerId,
        directories: BTreeSet<DirectoryId>,
        now_ms: u64,
    ) {
        if !directories.is_empty() {
            let since_ms = self.0.get(&broker).map_or(now_ms, |it| it.since_ms);
            Arc::make_mut(&mut self.0).insert(broker, Report { directories, since_ms });
        } else if self.has_any(broker) {
            Arc::make_mut(&mut self.0).remove(&broker);
        }
    }

    /// The time between two idle records, where 0 means none. They would use up a full node's ballast.
    pub(crate) fn idle_interval_ms(&self, configured: u64) -> u64 {
        if configured == 0 || self.0.is_empty() { configured } else { configured.max(IDLE_MS) }
    }

    pub(super) fn has_any(&self, broker: BrokerId) -> bool {
        self.0.contains_key(&broker)
    }

    /// Whether a broker has been full for so long that the others would have reported it too.
    pub(super) fn stays_full(&self, broker: BrokerId, now_ms: u64) -> bool {
        self.0.get(&broker).is_some_and(|it| now_ms >= it.since_ms + HANDOVER_DELAY_MS)
    }

    /// A replica without an assigned directory may be in any of its broker's.
    pub(super) fn holds(&self, broker: BrokerId, directory: Option<DirectoryId>) -> bool {
        let directory = directory.filter(|id| is_directory(*id));
        self.0
            .get(&broker)
            .is_some_and(|full| directory.is_none_or(|id| full.directories.contains(&id)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{Bed, directory};
    use super::super::{Decision, elections, partitions};
    use super::*;

    /// Returns the leaders of `t` after a heartbeat and a periodic balancing.
    fn report(bed: &mut Bed, broker: i32, is_full: bool) -> [Option<i32>; 3] {
        bed.decide(|_, sessions, _| {
            let full = is_full.then(|| directory(broker));
            sessions.full_disks.replace(BrokerId(broker), full.into_iter().collect(), 0);
            Decision { records: Vec::new(), response: () }
        });
        bed.decide(|context, _, _| {
            assert_eq!(elections::leave_full_disks(context, BrokerId(broker), 1_000), []);
            let records = elections::leave_full_disks(context, BrokerId(broker), 2_000);
            Decision { records, response: () }
        });
        bed.decide(|context, _, _| Decision { records: elections::balance(context), response: () });
        [0, 1, 2].map(|index| bed.partition("t", index).leader.map(|id| id.0))
    }

    #[test]
    fn a_full_broker_leads_only_where_no_replica_in_the_isr_has_space() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2, 3]);
        bed.assigned("t", &[&[1, 2, 3][..]; 3]);
        bed.set_isr("t", 2, &[1]);
        bed.set_isr("t", 1, &[1, 2]);
        assert_eq!(report(&mut bed, 2, true), [Some(1); 3]);
        assert_eq!(report(&mut bed, 1, true), [Some(3), Some(1), Some(1)]);
        bed.assigned("new", &[&[1, 2, 3]]);
        assert_eq!(bed.partition("new", 0).leader, Some(BrokerId(3)));
        bed.decide(|context, _, _| {
            let placed = partitions::place(context, (6, 1), None).expect("placed");
            assert!(placed.iter().all(|it| it.replicas == [BrokerId(3)]));
            assert!(
                partitions::place(context, (1, 2), None).is_ok(),
                "with a full broker if need be"
            );
            Decision { records: Vec::new(), response: () }
        });
        report(&mut bed, 2, false);
        assert_eq!(report(&mut bed, 1, true), [Some(3), Some(2), Some(1)]);
        assert_eq!(report(&mut bed, 1, false), [Some(1); 3]);
    }
}
