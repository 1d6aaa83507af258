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
const FIRST_CORES: usize = 8;
/// until each of those has this many replicas. Each further core then gets as many.
const REPLICAS_PER_CORE: usize = 8;

/// The replicas that have the same preferred leader.
#[derive(Debug)]
struct Round {
    /// The core that wins a tie.
    first: usize,
    /// How many replicas each core has got.
    replicas: Vec<u64>,
}

/// How many of one topic's replicas in a [`Round`] each core has.
type Spread = BTreeMap<CoreId, usize>;

impl Round {
    /// Chooses the core with the fewest replicas of the topic, and then of all topics.
    fn add(&mut self, placement: Placement, spread: &mut Spread) -> CoreId {
        let may_widen = spread.len() < FIRST_CORES
            || spread.values().all(|replicas| *replicas >= REPLICAS_PER_CORE);
        let cores = (self.first as u64..).take(placement.count()).map(|it| placement.in_turn(it));
        let core = cores
            .filter(|core| may_widen || spread.contains_key(core))
            .min_by_key(|core| (spread.get(core).copied(), self.replicas[core.index()]))
            .expect("a broker has a core");
        self.replicas[core.index()] += 1;
        *spread.entry(core).or_default() += 1;
        core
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
    /// By preferred leader.
    rounds: BTreeMap<Option<BrokerId>, Round>,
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
        let State { topics, rounds } = &mut *self.lock();
        let TopicOwners { by_index, spreads, .. } = topics.entry(topic).or_default();
        let (at, core_count) = (position(index), self.placement.count());
        if by_index.len() <= at {
            by_index.resize(at + 1, None);
        }
        *by_index[at].get_or_insert_with(|| {
            // Each leader's round starts 5/13 of the cores further, which keeps the rounds apart.
            let first = rounds.len() * core_count * 5 / 13;
            let new_round = || Round { first, replicas: vec![0; core_count] };
            let round = rounds.entry(preferred_leader).or_insert_with(new_round);
            match core_count {
                ..=FIRST_CORES => round.add(self.placement, &mut Spread::new()),
                _ => round.add(self.placement, spreads.entry(preferred_leader).or_default()),
            }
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
        for (brokers, cores) in (1..=12).flat_map(|it| (1..=8).map(move |cores| (it, cores))) {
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
        assert_eq!(replicas_by_core(100, &[8]), [1; 8]);
        assert_eq!(replicas_by_core(100, &[64]), [8; 8]);
        assert_eq!(replicas_by_core(100, &[400]), [8; 50]);
        assert_eq!(replicas_by_core(100, &[1000]), [10; 100]);
    }

    #[test]
    fn many_topics_of_any_sizes_load_all_cores_alike() {
        for cores in [9, 12, 13, 16, 24, 32, 96, 100] {
            for sizes in [[1, 1], [13, 13], [17, 17], [64, 12], [72, 1], [80, 200]] {
                let counts = replicas_by_core(cores, &sizes.repeat(60));
                let spread = counts.iter().max().unwrap() - counts.iter().min().unwrap();
                assert_eq!(counts.len(), usize::from(cores));
                assert!(spread <= REPLICAS_PER_CORE, "{sizes:?}: {counts:?}");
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
