//! Assigns this broker's replicas to its cores.
//!
//! The controller places replicas round-robin, so a rule that uses only the partition index puts a
//! broker's leaders on few cores whenever the numbers of brokers and cores have a common factor.
//! Here the replicas that have the same preferred leader go round the cores. That spreads leaders
//! and followers evenly, and also the leaderships that the broker takes over from a failed one.
//!
//! Each core that a request touches costs several wake-ups and a journal write on every replica.
//! On a large machine, a topic therefore takes further cores only as its partitions fill them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol_compat::ids::{BrokerId, PartitionIndex, TopicId};

use super::placement::{CoreId, Placement};

/// A topic's replicas with one preferred leader share this many cores,
const FIRST_CORES: usize = 16;
/// until each of those has this many replicas. Each further core then gets as many.
const REPLICAS_PER_CORE: usize = 4;

/// The replicas of one topic that have the same preferred leader.
#[derive(Debug, Default)]
struct Spread {
    replicas: usize,
    /// The cores that they have taken, in that order.
    cores: Vec<CoreId>,
}

impl Spread {
    /// The core of one more replica: one that the topic has, or else `next_core`.
    fn add(&mut self, core_count: usize, next_core: impl FnOnce() -> CoreId) -> CoreId {
        let number = self.replicas;
        if number >= core_count * REPLICAS_PER_CORE {
            return next_core();
        }
        self.replicas += 1;
        let is_early = number < FIRST_CORES * REPLICAS_PER_CORE;
        let at = if is_early { number % FIRST_CORES } else { number / REPLICAS_PER_CORE };
        if at == self.cores.len() {
            self.cores.push(next_core());
        }
        self.cores[at]
    }
}

#[derive(Debug, Default)]
struct TopicOwners {
    by_index: Vec<Option<CoreId>>,
    /// By preferred leader. Empty on a broker of up to [`FIRST_CORES`] cores.
    spreads: BTreeMap<Option<BrokerId>, Spread>,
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
        let TopicOwners { by_index, spreads, .. } = topics.entry(topic).or_default();
        let (at, core_count) = (position(index), self.placement.count());
        if by_index.len() <= at {
            by_index.resize(at + 1, None);
        }
        let mut next_core = || {
            // Each leader's round starts 5/13 of the cores further, which keeps the rounds apart.
            let start = (turns.len() * core_count * 5 / 13) as u64;
            let turn = turns.entry(preferred_leader).or_insert(start);
            *turn += 1;
            self.placement.in_turn(*turn - 1)
        };
        *by_index[at].get_or_insert_with(|| match core_count {
            ..=FIRST_CORES => next_core(),
            _ => spreads.entry(preferred_leader).or_default().add(core_count, next_core),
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

    /// The replicas of each core that has any, after topics of these sizes were created.
    fn replicas_by_core(cores: u16, sizes: &[i32]) -> Vec<usize> {
        let (owners, mut counts) = (Owners::new(Placement::new(cores)), BTreeMap::new());
        for (topic, size) in (1..).map(|it| TopicId(Uuid::from_u128(it))).zip(sizes) {
            for index in (0..*size).map(PartitionIndex) {
                *counts.entry(owners.assign(topic, index, Some(BrokerId(1)))).or_default() += 1;
            }
        }
        counts.into_values().collect()
    }

    #[test]
    fn a_topic_takes_further_cores_of_a_large_machine_only_as_it_fills_them() {
        assert_eq!(replicas_by_core(100, &[16]), [1; 16]);
        assert_eq!(replicas_by_core(100, &[64]), [4; 16]);
        assert_eq!(replicas_by_core(100, &[200]), [4; 50]);
        assert_eq!(replicas_by_core(100, &[1000]), [10; 100]);
        assert_eq!(replicas_by_core(96, &[64; 6]), [4; 96]);
        assert_eq!(replicas_by_core(100, &[1; 300]), [3; 100]);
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
