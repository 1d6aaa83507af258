//! Which of a broker's packs are live, and when a partition has to leave them.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::{LeaderEpoch, Timestamp, TopicId};

use super::Span;
use crate::positions::Key;

/// A partition is flushed after this many backups or this time.
const ROUNDS_MAX: u64 = 240;
const AGE_MAX_MS: i64 = 6 * 3_600_000;
/// A restore reads the directories of all live packs. Beyond this many pieces, flushes come sooner.
const PIECES_MAX: u64 = 256 << 10;
/// One backup flushes this part of the partitions, but at least this many.
const FLUSH_DIVISOR: usize = 32;
const FLUSHES_MIN: usize = 16;
/// A partition that is still in the packs after its turn waits this many backups for the next.
const RETRY_ROUNDS: u64 = 16;

/// The pieces of one partition.
#[derive(Clone, Copy, Debug)]
struct Pin {
    writer: LeaderEpoch,
    /// `None` until a pack with a piece is stored.
    packs: Option<Span>,
    since_round: u64,
    not_before_round: u64,
    pause_rounds: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pins: BTreeMap<Key, Pin>,
    /// The last pack with a piece of each topic, while that pack may be live.
    topics: BTreeMap<TopicId, Timestamp>,
    round: u64,
    /// The packs up to this one are to go soon.
    condemned: Timestamp,
}

impl Ledger {
    /// Notes a piece that waits for its pack.
    pub(super) fn pin(&mut self, key: Key, writer: LeaderEpoch) {
        let new = Pin {
            writer,
            packs: None,
            since_round: self.round,
            not_before_round: 0,
            pause_rounds: 0,
        };
        self.pins.entry(key).or_insert(new).writer = writer;
    }

    /// Notes that a pack has a piece of the partition, unless the partition was released meanwhile.
    pub(super) fn stored(&mut self, key: Key, pack: Timestamp) {
        self.topics.insert(key.0, pack);
        if let Some(pin) = self.pins.get_mut(&key) {
            pin.packs = Some((pin.packs.map_or(pack, |it| it.0), pack));
        }
    }

    pub(super) fn release(&mut self, key: Key) {
        self.pins.remove(&key);
    }

    /// Releases a deleted topic. Its bytes leave the bucket only with its packs.
    pub(super) fn release_topics(&mut self, deleted: &BTreeSet<TopicId>) {
        let last = deleted.iter().filter_map(|id| self.topics.remove(id)).max();
        self.condemn(last.unwrap_or_default());
        self.pins.retain(|key, _| !deleted.contains(&key.0));
    }

    /// Makes the partitions in the packs up to this one due.
    pub(super) fn condemn(&mut self, pack: Timestamp) {
        self.condemned = self.condemned.max(pack);
    }

    pub(super) fn writer(&self, key: Key) -> Option<LeaderEpoch> {
        Some(self.pins.get(&key)?.writer)
    }

    /// The topics that live packs may have.
    pub(super) fn topics(&self) -> BTreeSet<TopicId> {
        self.topics.keys().copied().chain(self.keys().map(|it| it.0)).collect()
    }

    /// The partitions that other brokers lead, and whose turn it is to be checked for their flush.
    pub(super) fn take_left(&mut self, leads: impl Fn(Key) -> bool) -> Vec<Key> {
        let left = self
            .pins
            .iter_mut()
            .filter(|(key, pin)| pin.not_before_round <= self.round && !leads(**key));
        let take = |(key, pin): (&Key, &mut Pin)| {
            pin.pause_rounds = (pin.pause_rounds * 2).clamp(1, ROUNDS_MAX);
            pin.not_before_round = self.round + pin.pause_rounds;
            *key
        };
        left.map(take).collect()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.pins.keys().copied()
    }

    /// The live packs, once the pack `next` has pieces of these partitions.
    pub(super) fn live(&self, next: Timestamp, keys: &BTreeSet<Key>) -> Vec<Span> {
        let spans = self.pins.iter().filter_map(|(key, pin)| match keys.contains(key) {
            true => Some((pin.packs.map_or(next, |it| it.0), next)),
            false => pin.packs,
        });
        let mut merged = Vec::<Span>::new();
        for (first, last) in BTreeSet::from_iter(spans) {
            match merged.last_mut().filter(|it| first <= it.1) {
                Some(span) => span.1 = span.1.max(last),
                None => merged.push((first, last)),
            }
        }
        merged
    }

    /// Begins a backup, and returns the partitions that this broker leads and must flush now.
    pub(super) fn take_due(&mut self, now: Timestamp, leads: impl Fn(Key) -> bool) -> Vec<Key> {
        self.round += 1;
        let first = self.pins.values().filter_map(|it| Some(it.packs?.0)).min();
        self.topics.retain(|_, last| first.is_some_and(|it| it <= *last));
        let rounds = ROUNDS_MAX.min(PIECES_MAX / self.pins.len().max(1) as u64);
        let oldest = self.condemned.max(Timestamp(now.0.saturating_sub(AGE_MAX_MS)));
        let due = self.pins.iter().filter_map(|(key, pin)| {
            let (first, _) =
                pin.packs.filter(|_| pin.not_before_round <= self.round && leads(*key))?;
            (first <= oldest || self.round - pin.since_round >= rounds).then_some((first, *key))
        });
        // The budget must empty the packs as fast as their bound requires.
        let divisor = FLUSH_DIVISOR.min(rounds.max(1) as usize);
        let budget = (self.pins.len() / divisor).max(FLUSHES_MIN);
        let due = Vec::from_iter(BTreeSet::from_iter(due).into_iter().take(budget).map(|it| it.1));
        for key in &due {
            self.pins.entry(*key).and_modify(|it| it.not_before_round = self.round + RETRY_ROUNDS);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{PartitionIndex, Uuid};

    use super::*;

    fn key(topic: u128, index: i32) -> Key {
        (TopicId(Uuid::from_u128(topic)), PartitionIndex(index))
    }

    fn store(ledger: &mut Ledger, key: Key, pack: i64) {
        ledger.pin(key, LeaderEpoch(0));
        ledger.stored(key, Timestamp(pack));
    }

    fn live(ledger: &Ledger) -> Vec<(i64, i64)> {
        ledger.live(Timestamp(0), &BTreeSet::new()).iter().map(|it| (it.0.0, it.1.0)).collect()
    }

    #[test]
    fn a_partition_that_never_leaves_keeps_only_its_own_packs() {
        let mut ledger = Ledger::default();
        for (index, pack) in [(0, 1), (1, 2), (0, 3), (1, 5), (2, 7), (2, 9)] {
            store(&mut ledger, key(1, index), pack);
        }
        assert_eq!(live(&ledger), [(1, 5), (7, 9)]);
        ledger.release(key(1, 1));
        assert_eq!(live(&ledger), [(1, 3), (7, 9)]);
    }

    #[test]
    fn a_partition_of_another_leader_is_checked_again_at_growing_intervals() {
        let mut ledger = Ledger::default();
        store(&mut ledger, key(1, 0), 1);
        ledger.condemn(Timestamp(1));
        let is_checked = |_: &i64| {
            let left = ledger.take_left(|_| false);
            assert_eq!(ledger.take_due(Timestamp(2), |_| false), []);
            !left.is_empty()
        };
        assert_eq!(Vec::from_iter((0..20).filter(is_checked)), [0, 1, 3, 7, 15]);
    }

    #[test]
    fn a_deletion_makes_the_partitions_in_the_same_packs_due() {
        let mut ledger = Ledger::default();
        for (key, pack) in [(key(1, 0), 1), (key(2, 0), 2), (key(1, 1), 3)] {
            store(&mut ledger, key, pack);
        }
        // The topic's last piece is flushed, but its pack stays for the other partitions.
        ledger.release(key(2, 0));
        assert_eq!(ledger.take_due(Timestamp(4), |_| true), []);
        ledger.release_topics(&[key(2, 0).0].into());
        assert_eq!(ledger.take_due(Timestamp(5), |_| true), [key(1, 0)]);
    }

    #[test]
    fn busy_partitions_are_flushed_rarely_and_the_live_pieces_stay_bounded() {
        for (partitions, rounds, flushes_max) in [(1_000, 800, 3_400), (20_000, 40, 62_000)] {
            let (mut ledger, mut flushes) = (Ledger::default(), 0);
            for round in 1..=rounds {
                (0..partitions).for_each(|index| store(&mut ledger, key(1, index), round));
                for key in ledger.take_due(Timestamp(round), |_| true) {
                    ledger.release(key);
                    flushes += 1;
                }
                let packs: i64 = live(&ledger).iter().map(|it| it.1 - it.0 + 1).sum();
                assert!(
                    packs <= 280 && packs * i64::from(partitions) <= 2 * PIECES_MAX as i64 + 20_000
                );
            }
            assert!((1..=flushes_max).contains(&flushes), "{partitions}: {flushes}");
        }
    }
}
