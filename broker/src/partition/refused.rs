//! Keeps a new producer's batches in order across a retriable error.
//!
//! A log accepts any first sequence number from an unknown producer. If the cause of an error ends
//! between two pipelined requests, the second batch would be appended, and the retry of the first
//! could never be (KAFKA-15591). The error may arise before the topic is known, and on another core
//! than the partition's, so the cores share this table.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use foldhash::quality::FixedState;
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{PartitionIndex, ProducerEpoch, ProducerId, TopicId};

/// An entry lasts at least this long, which covers the requests that were in flight behind it.
const GENERATION: Duration = Duration::from_secs(30);
const GENERATION_ENTRIES_MAX: usize = 16_384;

/// A producer, its epoch, a partition, and the hash of the topic's name or id.
type Key = (ProducerId, ProducerEpoch, PartitionIndex, u64);

/// The lowest sequence number that failed, for each producer and partition.
#[derive(Debug, Default)]
pub(crate) struct RefusedBatches(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    /// The current generation and the previous one.
    entries: [HashMap<Key, i32>; 2],
    began: Option<Instant>,
}

fn key(topic: impl Hash, index: PartitionIndex, header: &BatchHeader) -> Key {
    (header.producer_id, header.producer_epoch, index, FixedState::default().hash_one(topic))
}

impl RefusedBatches {
    fn lock(&self, now: Instant) -> MutexGuard<'_, Generations> {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let age = table.began.map_or(Duration::MAX, |began| now.saturating_duration_since(began));
        if age >= GENERATION || table.entries[0].len() >= GENERATION_ENTRIES_MAX {
            let current = std::mem::take(&mut table.entries[0]);
            table.entries[1] = if age < 2 * GENERATION { current } else { HashMap::new() };
            table.began = Some(now);
        }
        table
    }

    /// Records a batch that its producer will retry. `topic` is a `str` or a [`TopicId`].
    pub(crate) fn note(&self, topic: impl Hash, index: PartitionIndex, batch: &[u8], now: Instant) {
        let Ok(header) = BatchHeader::parse(batch) else { return };
        if header.producer().is_some() && header.base_sequence >= 0 {
            let (key, mut table) = (key(topic, index, &header), self.lock(now));
            let before = table.entries.iter().find_map(|entries| entries.get(&key).copied());
            table.entries[0].insert(key, before.unwrap_or(i32::MAX).min(header.base_sequence));
        }
    }

    /// Whether an unknown producer's batch may be appended, because it overtakes no failed one.
    pub(super) fn admits(
        &self,
        (name, id): (&str, TopicId),
        index: PartitionIndex,
        header: &BatchHeader,
        now: Instant,
    ) -> bool {
        let (keys, mut table) =
            ([key(name, index, header), key(id, index, header)], self.lock(now));
        let mut failed =
            table.entries.iter().flat_map(|it| keys.iter().filter_map(|key| it.get(key)));
        let is_next = failed.all(|lowest| header.base_sequence <= *lowest);
        for entries in table.entries.iter_mut().filter(|_| is_next) {
            for key in &keys {
                entries.remove(key);
            }
        }
        is_next
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
    use protocol_compat::ids::Uuid;

    use super::*;

    #[test]
    fn later_batches_wait_for_the_retry_or_a_new_epoch_or_the_end_of_the_entry() {
        let batch = |epoch, base_sequence| {
            let stamp =
                ProducerStamp { id: ProducerId(7), epoch: ProducerEpoch(epoch), base_sequence };
            let mut builder = BatchBuilder::new(BatchOptions {
                producer: Some(stamp),
                ..BatchOptions::default()
            });
            builder.push(NewRecord::default()).expect("fits");
            builder.build().expect("a batch")
        };
        let (refused, start) = (RefusedBatches::default(), crate::runtime::clock::monotonic());
        let (id, index) = (TopicId(Uuid::from_u128(1)), PartitionIndex(0));
        let admits = |epoch, sequence, age| {
            let header = BatchHeader::parse(&batch(epoch, sequence)).expect("a header");
            refused.admits(("t", id), index, &header, start + age)
        };
        refused.note("t", index, &batch(0, 3), start);
        refused.note("t", index, &batch(0, 4), start);
        assert!(!admits(0, 4, Duration::ZERO) && admits(1, 4, Duration::ZERO));
        assert!(admits(0, 3, Duration::ZERO) && admits(0, 4, Duration::ZERO));
        refused.note(id, index, &batch(0, 3), start);
        assert!(!admits(0, 4, GENERATION) && admits(0, 4, 2 * GENERATION));
    }
}
