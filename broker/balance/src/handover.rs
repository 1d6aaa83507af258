//! What maintenance mode changes, and whether its broker can then stop without an outage.

use controller::facts::Facts;
use controller::ranking::{Minimum, Ranking};
use protocol_compat::ids::BrokerId;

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

/// Plans maintenance of a broker. Other brokers in maintenance count as stopped, and a follower
/// that its leader does without counts as in sync. `minimum` takes the name of a partition's topic.
pub fn handover(
    cluster: &Cluster,
    id: i32,
    facts: &Facts,
    minimum: impl Fn(&str, &Partition) -> Minimum,
) -> Handover {
    let stays = |other: &i32| {
        let state = cluster.brokers.get(other).map(|broker| broker.state);
        *other != id && !matches!(state, None | Some(State::Maintenance { .. } | State::Down))
    };
    let mut handover = Handover::default();
    for (place, partition) in cluster.partitions.iter().filter(|it| it.1.isr.contains(&id)) {
        let minimum = minimum(&place.0, partition);
        let replicas = partition.replicas.iter().map(|it| (BrokerId(*it), None));
        let ranking = Ranking::new(facts, replicas, partition.leader.map(BrokerId), minimum);
        let others = partition.replicas.iter().copied().filter(stays).map(BrokerId);
        let isr = ranking.serving(
            others.filter(|it| partition.isr.contains(&it.0) || ranking.joins_on_need(*it)),
        );
        if !isr.is_empty() && partition.leader == Some(id) {
            handover.elections.push(place.clone());
        }
        let needed = ranking.minimum.replicas;
        let obstacle = match isr.len() {
            0 => Obstacle::SoleReplica,
            _ if ranking.minimum.is_met_by(isr.iter().copied()) => continue,
            remaining if remaining < needed => Obstacle::BelowMinIsr { remaining, needed },
            _ => Obstacle::BelowMinRacks,
        };
        handover.blocked.push(Blocked { place: place.clone(), obstacle });
    }
    handover
}

#[cfg(test)]
mod tests {
    use controller::facts::{Cause, Scope};
    use controller::racks::{MinRacks, Zone};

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
        let Handover { elections, blocked } = handover(&cluster, 1, &Facts::default(), |_, _| {
            Minimum { replicas: 2, ..Minimum::default() }
        });
        assert_eq!(elections, [("t".to_owned(), 0)]);
        assert_eq!(
            blocked.iter().map(|it| (it.place.1, it.obstacle)).collect::<Vec<_>>(),
            [(1, Obstacle::BelowMinIsr { remaining: 1, needed: 2 }), (2, Obstacle::SoleReplica)]
        );
        let zone = |id: BrokerId| Some(Zone::new(id, None));
        let racks = MinRacks::new(2, (&[1, 2, 3, 4].map(BrokerId), &[]), zone);
        let blocked = handover(&cluster, 1, &Facts::default(), |_, _| Minimum {
            replicas: 1,
            racks: racks.clone(),
        })
        .blocked;
        assert_eq!(
            blocked.iter().map(|it| (it.place.1, it.obstacle)).collect::<Vec<_>>(),
            [(1, Obstacle::BelowMinRacks), (2, Obstacle::SoleReplica)]
        );
        let slow = Facts(vec![(BrokerId(3), Cause::Slow, Scope::SeenBy(BrokerId(2)))]);
        let blocked =
            handover(&cluster, 1, &slow, |_, _| Minimum { replicas: 2, ..Minimum::default() })
                .blocked;
        assert_eq!(
            Vec::from_iter(blocked.iter().map(|it| it.place.1)),
            [2],
            "the slow follower rejoins"
        );
    }
}
