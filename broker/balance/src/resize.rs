//! Plans a change of one topic's replication factor.
//!
//! A partition either gains or loses replicas, and keeps its leader. The choice of brokers prefers
//! distinct racks, and then even replica counts: of the topic first, and then of the cluster.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, Partition, Place, State};
use crate::plan::{Load, Move, Plan, Reason};

/// Later passes revise each choice with the knowledge of all others.
const PASSES: usize = 3;

/// Why the replication factor cannot be changed now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ResizeError(String);

/// Plans the moves that give each partition of `topic` `factor` replicas. Partitions with a
/// reassignment in progress stay untouched.
///
/// # Errors
/// `factor` is below `min_isr`, or some partition cannot be changed safely.
pub fn resize(
    cluster: &Cluster,
    topic: &str,
    factor: usize,
    min_isr: usize,
    max_disk_percent: u8,
) -> Result<Plan, ResizeError> {
    let mut tally = Tally {
        cluster,
        topic,
        max_disk_percent,
        loads: <_>::default(),
        own: <_>::default(),
        copied: <_>::default(),
    };
    let mut changes = Vec::new();
    for (place, partition) in &cluster.partitions {
        let target = partition.target();
        tally.count(place, partition, &target, 1);
        if place.0 == topic && !partition.is_reassigning() && target.len() != factor {
            changes.push((place, partition, target));
        }
    }
    if factor < min_isr.max(1) && !changes.is_empty() {
        return Err(ResizeError(format!("min.insync.replicas is {min_isr}; lower it first")));
    }
    // The effective minimum is capped by the replica count, which rises before the ISR does.
    if let Some(count) = changes.iter().map(|it| it.2.len()).min().filter(|it| *it < min_isr) {
        return Err(ResizeError(format!(
            "with min.insync.replicas={min_isr}, acks=all would fail until the new replicas catch \
             up; set it to {count} on the topic first, and restore it afterwards"
        )));
    }
    let before = tally.loads.clone();
    for _ in 0..PASSES {
        for (place, partition, target) in &mut changes {
            tally.count(place, partition, target, -1);
            *target = tally
                .choose(partition, factor)
                .map_err(|reason| ResizeError(format!("partition {} {reason}", place.1)))?;
            tally.count(place, partition, target, 1);
        }
    }
    let moves = changes.into_iter().map(|(place, partition, to)| {
        let (from, size) = (partition.replicas.clone(), partition.size);
        Move { place: place.clone(), from, to, size, reason: Reason::Replicas }
    });
    Ok(Plan { moves: moves.collect(), before, after: tally.loads, ..Plan::default() })
}

/// What each broker holds with the choices so far.
struct Tally<'a> {
    cluster: &'a Cluster,
    topic: &'a str,
    max_disk_percent: u8,
    loads: BTreeMap<i32, Load>,
    /// The replicas of the topic.
    own: BTreeMap<i32, isize>,
    /// The bytes to receive.
    copied: BTreeMap<i32, i128>,
}

impl Tally<'_> {
    /// Adds the replicas of `target` if `sign` is 1, and removes them if it is -1.
    fn count(&mut self, place: &Place, partition: &Partition, target: &[i32], sign: i8) {
        let bytes = i64::try_from(partition.size).unwrap_or(i64::MAX) * i64::from(sign);
        for (index, id) in target.iter().enumerate() {
            let load = self.loads.entry(*id).or_default();
            load.replicas = load.replicas.saturating_add_signed(sign.into());
            load.bytes = load.bytes.saturating_add_signed(bytes);
            if index == 0 {
                load.leaders = load.leaders.saturating_add_signed(sign.into());
            }
            if place.0 == self.topic {
                *self.own.entry(*id).or_default() += isize::from(sign);
            }
            if !partition.replicas.contains(id) || partition.adding.contains(id) {
                *self.copied.entry(*id).or_default() += i128::from(bytes);
            }
        }
    }

    fn state(&self, id: i32) -> State {
        self.cluster.brokers.get(&id).map_or(State::Cordoned, |broker| broker.state)
    }

    fn choose(&self, partition: &Partition, factor: usize) -> Result<Vec<i32>, String> {
        let (replicas, leader) = (&partition.replicas, partition.leader.ok_or("has no leader")?);
        let grows = factor > replicas.len();
        let (mut target, candidates) = if grows {
            (replicas.clone(), self.receivers(partition.size))
        } else {
            (vec![leader], partition.isr.clone())
        };
        while target.len() < factor {
            let unused = candidates.iter().copied().filter(|id| !target.contains(id));
            let Some(best) = unused.min_by_key(|id| self.cost(*id, &target, partition)) else {
                let (count, percent) = (target.len(), self.max_disk_percent);
                return Err(if grows {
                    format!(
                        "can have only {count}: no other broker is active with a disk that stays at most {percent}% full"
                    )
                } else {
                    format!("has an ISR of only {count}; wait until its replicas catch up")
                });
            };
            target.push(best);
        }
        if let Some(id) = target.iter().find(|id| self.state(**id).is_barred()) {
            return Err(format!("would stay on broker {id}, which is cordoned or unregistered"));
        }
        // The preferred leader stays first. If it is removed, the leader takes its place.
        target.sort_by_key(|id| Some(id) != replicas.first());
        Ok(target)
    }

    /// The brokers that can take another replica of this size.
    fn receivers(&self, size: u64) -> Vec<i32> {
        let brokers = self.cluster.brokers.iter().filter(|(id, broker)| {
            let needed = self.copied.get(id).unwrap_or(&0) + i128::from(size);
            broker.state == State::Active
                && broker.disk.is_none_or(|disk| disk.room(self.max_disk_percent) >= needed)
        });
        brokers.map(|(id, _)| *id).collect()
    }

    fn cost(&self, id: i32, chosen: &[i32], partition: &Partition) -> impl Ord + use<> {
        let rack = |id: &i32| self.cluster.brokers.get(id)?.rack.as_ref();
        (
            self.state(id).is_barred(),
            chosen.iter().filter(|other| rack(other).is_some() && rack(other) == rack(&id)).count(),
            partition.replicas.first() != Some(&id),
            self.own.get(&id).copied().unwrap_or(0),
            self.loads.get(&id).map_or(0, |load| load.replicas),
            // Ties go to the next broker after the leader, so that the followers rotate.
            (Some(id) < partition.leader, id),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Broker, Disk};

    /// Brokers from 1 in these racks, and in-sync partitions of 10 bytes on their preferred leaders.
    fn cluster(racks: &str, assignment: &[&[i32]]) -> Cluster {
        let broker =
            |rack: char| Broker { rack: Some(rack.into()), state: State::Active, disk: None };
        let partition = |ids: &&[i32]| Partition {
            replicas: ids.to_vec(),
            isr: ids.to_vec(),
            leader: Some(ids[0]),
            size: 10,
            ..Partition::default()
        };
        let places = (0..).map(|index| ("t".to_owned(), index));
        Cluster {
            brokers: (1..).zip(racks.chars().map(broker)).collect(),
            partitions: places.zip(assignment.iter().map(partition)).collect(),
        }
    }

    fn targets(cluster: &Cluster, factor: usize) -> String {
        match resize(cluster, "t", factor, 1, 100) {
            Ok(plan) => format!("{:?}", Vec::from_iter(plan.moves.iter().map(|it| &it.to))),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn replicas_are_spread_over_racks_and_brokers() {
        let single = cluster("aabb", &[&[1], &[2], &[3], &[4]]);
        assert_eq!(targets(&single, 2), "[[1, 3], [2, 4], [3, 1], [4, 2]]");
        assert_eq!(targets(&cluster("aab", &[&[1, 2, 3], &[2], &[1, 2]]), 2), "[[1, 3], [2, 3]]");
        let full = cluster("aaa", &[&[1, 2, 3], &[2, 1, 3], &[3, 1, 2]]);
        let after = resize(&full, "t", 2, 2, 100).unwrap().after;
        assert!(after.values().all(|it| *it == Load { replicas: 2, leaders: 1, bytes: 20 }));
    }

    #[test]
    fn only_the_leader_and_in_sync_replicas_remain() {
        let mut cluster = cluster("abcc", &[&[1, 2, 3, 4]]);
        let partition = cluster.partitions.values_mut().next().unwrap();
        (partition.leader, partition.isr) = (Some(4), vec![3, 4]);
        assert_eq!([1, 2].map(|factor| targets(&cluster, factor)), ["[[4]]", "[[4, 3]]"]);
        assert!(targets(&cluster, 3).contains("ISR of only 2"));
        cluster.partitions.values_mut().for_each(|it| it.leader = None);
        assert_eq!(targets(&cluster, 2), "partition 0 has no leader");
    }

    #[test]
    fn growth_that_would_block_producers_is_refused() {
        let error = resize(&cluster("abc", &[&[1]]), "t", 3, 2, 100).unwrap_err();
        assert!(error.to_string().contains("set it to 1"), "{error}");
        assert!(resize(&cluster("abc", &[&[1, 2]]), "t", 3, 2, 100).is_ok());
    }

    #[test]
    fn full_and_inactive_brokers_receive_nothing() {
        let mut cluster = cluster("abca", &[&[1], &[1]]);
        cluster.brokers.get_mut(&2).unwrap().state = State::Down;
        cluster.brokers.get_mut(&3).unwrap().disk = Some(Disk { total: 100, usable: 15 });
        assert_eq!(targets(&cluster, 2), "[[1, 3], [1, 4]]");
        assert!(targets(&cluster, 3).starts_with("partition 1 can have only 2"));
    }
}
