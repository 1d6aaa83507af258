//! The `range` assignor: of each topic, consecutive partitions to each subscriber, in the order of instance ids, then of
//! member ids. Topics with as many partitions and the same subscribers are split alike.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::{PartitionIndex, TopicId};

use super::Subscriber;
use crate::group::records::consumer::Partitions;

pub(super) fn assign(
    subscribers: &[Subscriber<'_>],
    counts: &BTreeMap<TopicId, i32>,
) -> Vec<Partitions> {
    let mut order: Vec<usize> = (0..subscribers.len()).collect();
    // Static members first: their places outlive a restart.
    order.sort_by_key(|at| {
        let subscriber = &subscribers[*at];
        (subscriber.instance_id.is_none(), subscriber.instance_id, subscriber.member_id)
    });
    let mut assigned = vec![Partitions::new(); subscribers.len()];
    for (topic, count) in counts {
        let readers: Vec<usize> =
            order.iter().copied().filter(|at| subscribers[*at].topics.contains(topic)).collect();
        let Ok(share) = i32::try_from(readers.len()) else { continue };
        if share == 0 {
            continue;
        }
        let (quota, mut extra) = (count / share, count % share);
        let mut next = 0;
        for reader in readers {
            let end = next + quota + i32::from(extra > 0);
            extra -= i32::from(extra > 0);
            if end > next {
                let range: BTreeSet<_> = (next..end).map(PartitionIndex).collect();
                assigned[reader].insert(*topic, range);
            }
            next = end;
        }
    }
    assigned
}
