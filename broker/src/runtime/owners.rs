//! Assigns this broker's replicas to its cores.
//!
//! The controller places replicas round-robin, so a rule that uses only the partition index puts a
//! broker's leaders on few cores whenever the numbers of brokers and cores have a common factor.
//! Here the replicas that have the same preferred leader go round the cores. That spreads leaders
//! and followers evenly, and also the leaderships that the broker takes over from a failed one.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol_compat::ids::{BrokerId, PartitionIndex, TopicId};

use super::placement::{CoreId, Placement};

#[derive(Debug, Default)]
struct TopicOwners {
    by_index: Vec<Option<CoreId>>,
    /// The cores that have applied the topic's deletion.
    released: usize,
}

#[derive(Debug, Default)]
struct State {
    topics: BTreeMap<TopicId, TopicOwners>,
    /// The turn of the next replica, by preferred leader.
    turns: BTreeMap<Option<BrokerId>, u64>,
}

/// A replica keeps its core until its topic is deleted or the process ends. Each core caches the
/// owners in its topics, so requests do not take the lock.
#[derive(Debug)]
pub(crate) struct Owners {
    placement: Placement,
    state: Mutex<State>,
}

impl Owners {
    pub(crate) fn new(placement: Placement) -> Self {
        Self { placement, state: Mutex::default() }
    }

    /// The owner of a replica. The first call for a replica chooses it.
    pub(crate) fn assign(
        &self,
        topic: TopicId,
        index: PartitionIndex,
        preferred_leader: Option<BrokerId>,
    ) -> CoreId {
        let State { topics, turns } = &mut *self.lock();
        let (owners, at) = (&mut topics.entry(topic).or_default().by_index, position(index));
        if owners.len() <= at {
            owners.resize(at + 1, None);
        }
        *owners[at].get_or_insert_with(|| {
            // Each leader's round starts 5/13 of the cores further, which keeps the rounds apart.
            let start = (turns.len() * self.placement.count() * 5 / 13) as u64;
            let turn = turns.entry(preferred_leader).or_insert(start);
            *turn += 1;
            self.placement.in_turn(*turn - 1)
        })
    }

    /// `None` if the partition has never had a replica in this process.
    pub(crate) fn get(&self, topic: TopicId, index: PartitionIndex) -> Option<CoreId> {
        *self.lock().topics.get(&topic)?.by_index.get(usize::try_from(index.0).ok()?)?
    }

    /// Each core calls this once it has deleted its replicas of a topic.
    pub(crate) fn release(&self, topic: TopicId) {
        let topics = &mut self.lock().topics;
        let owners = topics.entry(topic).or_default();
        owners.released += 1;
        if owners.released == self.placement.count() {
            topics.remove(&topic);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The indexes in the metadata are dense and not negative.
fn position(index: PartitionIndex) -> usize {
    index.0.unsigned_abs() as usize
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Uuid;

    use super::*;

    const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

    #[test]
    fn the_replicas_of_each_leader_are_spread_evenly_for_any_counts() {
        for (brokers, cores) in (1..=12).flat_map(|it| (1..=16).map(move |cores| (it, cores))) {
            let owners = Owners::new(Placement::new(cores));
            let mut counts = vec![vec![0; usize::from(cores)]; brokers];
            for index in 0..100_u8 {
                let leader = usize::from(index) % brokers;
                let id = Some(BrokerId(leader.try_into().unwrap()));
                counts[leader][owners.assign(TOPIC, PartitionIndex(index.into()), id).index()] += 1;
            }
            for of_leader in counts {
                let spread = of_leader.iter().max().unwrap() - of_leader.iter().min().unwrap();
                assert!(spread <= 1, "{brokers} brokers of {cores} cores: {of_leader:?}");
            }
        }
    }

    #[test]
    fn a_replica_keeps_its_core_until_every_core_has_deleted_the_topic() {
        let (owners, index) = (Owners::new(Placement::new(2)), PartitionIndex(3));
        let first = owners.assign(TOPIC, index, Some(BrokerId(1)));
        owners.release(TOPIC);
        assert_eq!(owners.assign(TOPIC, index, Some(BrokerId(2))), first);
        assert_eq!(owners.get(TOPIC, PartitionIndex(2)), None);
        owners.release(TOPIC);
        assert!(owners.lock().topics.is_empty());
    }
}
