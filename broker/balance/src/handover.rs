//! What maintenance mode changes, and whether its broker can then stop without an outage.

use crate::cluster::{Cluster, Partition, Place, State};
use crate::plan::{Blocked, Obstacle};

/// The effect of maintenance mode on one broker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Handover {
    /// The partitions that the broker leads and another broker can take over.
    pub elections: Vec<Place>,
    /// The partitions that would be offline or reject `acks=all` without the broker.
    pub blocked: Vec<Blocked>,
}

/// Plans maintenance of a broker. Other brokers in maintenance count as stopped. `min_isr` returns
/// the `min.insync.replicas` of a topic, and `spans_racks` whether an ISR of a topic's partition
/// meets `kelda.min.insync.racks`.
pub fn handover(
    cluster: &Cluster,
    id: i32,
    min_isr: impl Fn(&str) -> usize,
    spans_racks: impl Fn(&str, &Partition, &[i32]) -> bool,
) -> Handover {
    let stays = |other: &&i32| {
        let state = cluster.brokers.get(*other).map(|broker| broker.state);
        **other != id && !matches!(state, None | Some(State::Maintenance { .. } | State::Down))
    };
    let mut handover = Handover::default();
    for (place, partition) in cluster.partitions.iter().filter(|it| it.1.isr.contains(&id)) {
        let isr = Vec::from_iter(partition.isr.iter().filter(stays).copied());
        let remaining = isr.len();
        let needed = min_isr(&place.0).min(partition.replicas.len());
        if remaining > 0 && partition.leader == Some(id) {
            handover.elections.push(place.clone());
        }
        let obstacle = match remaining {
            0 => Obstacle::SoleReplica,
            _ if remaining < needed => Obstacle::BelowMinIsr { remaining, needed },
            _ if !spans_racks(&place.0, partition, &isr) => Obstacle::BelowMinRacks,
            _ => continue,
        };
        handover.blocked.push(Blocked { place: place.clone(), obstacle });
    }
    handover
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Broker;

    #[test]
    fn a_partition_needs_enough_other_in_sync_replicas() {
        let states = [State::Active, State::Active, State::Cordoned, State::running(true, true)];
        let brokers = states.map(|state| Broker { rack: None, state, disk: None });
        let partitions = [&[1, 2, 3][..], &[2, 1, 4], &[1, 4], &[2]].map(|isr| Partition {
            replicas: vec![1, 2, 3, 4],
            leader: Some(isr[0]),
            isr: isr.to_vec(),
            ..Partition::default()
        });
        let cluster = Cluster {
            brokers: (1..).zip(brokers).collect(),
            partitions: (0..).map(|index| ("t".to_owned(), index)).zip(partitions).collect(),
        };
        let Handover { elections, blocked } = handover(&cluster, 1, |_| 2, |_, _, _| true);
        assert_eq!(elections, [("t".to_owned(), 0)]);
        assert_eq!(
            blocked.iter().map(|it| (it.place.1, it.obstacle)).collect::<Vec<_>>(),
            [(1, Obstacle::BelowMinIsr { remaining: 1, needed: 2 }), (2, Obstacle::SoleReplica)]
        );
        let blocked = handover(&cluster, 1, |_| 1, |_, _, isr| isr.contains(&3)).blocked;
        assert_eq!(
            blocked.iter().map(|it| (it.place.1, it.obstacle)).collect::<Vec<_>>(),
            [(1, Obstacle::BelowMinRacks), (2, Obstacle::SoleReplica)]
        );
    }
}
