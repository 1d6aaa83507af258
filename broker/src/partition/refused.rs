//! Gives a retriable error also to the batches that are in flight behind the rejected one.
//!
//! A known producer would get OUT_OF_ORDER_SEQUENCE_NUMBER for them, and an unknown one would have
//! them appended, so that the retry of the first could never be (KAFKA-15591). The error may arise
//! before the topic is known, and on another core than the partition's, so the cores share this table.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use foldhash::quality::FixedState;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{PartitionIndex, ProducerEpoch, ProducerId, TopicId};

/// An entry lasts at least this long, which covers the requests that were in flight behind it.
const GENERATION: Duration = Duration::from_secs(30);
const GENERATION_ENTRIES_MAX: usize = 16_384;

/// A producer, its epoch, a partition, and the hash of the topic's name or id.
type Key = (ProducerId, ProducerEpoch, PartitionIndex, u64);

/// The failed batches of each producer and partition.
#[derive(Debug, Default)]
pub(crate) struct RefusedBatches(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    /// The current generation and the previous one.
    entries: [HashMap<Key, Awaited>; 2],
    began: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Awaited {
    /// The highest first sequence number of the rejected batch and of those behind it.
    sequence: i32,
    error: ErrorCode,
}

impl Generations {
    /// The error of an awaited batch that this one follows. Otherwise the entry is removed.
    fn overtaken(&mut self, key: &Key, sequence: i32) -> Option<ErrorCode> {
        for entries in &mut self.entries {
            let Some(awaited) = entries.get_mut(key) else { continue };
            // Producers retry in order. If a later batch comes a second time, the awaited one has
            // been written or given up.
            if sequence > awaited.sequence {
                awaited.sequence = sequence;
                return Some(awaited.error);
            }
            entries.remove(key);
        }
        None
    }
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

    /// Records a rejected batch, if its producer will retry. `topic` is a `str` or a [`TopicId`].
    pub(crate) fn note(
        &self,
        topic: impl Hash,
        index: PartitionIndex,
        batch: &[u8],
        error: ErrorCode,
        now: Instant,
    ) {
        if let Ok(header) = BatchHeader::parse(batch) {
            self.note_header(topic, index, &header, error, now);
        }
    }

    /// As [`Self::note`].
    pub(crate) fn note_header(
        &self,
        topic: impl Hash,
        index: PartitionIndex,
        header: &BatchHeader,
        error: ErrorCode,
        now: Instant,
    ) {
        if error.is_retriable() && header.producer().is_some() && header.base_sequence >= 0 {
            let (key, mut table) = (key(topic, index, header), self.lock(now));
            if table.overtaken(&key, header.base_sequence).is_none() {
                let awaited = Awaited { sequence: header.base_sequence, error };
                table.entries[0].insert(key, awaited);
            } else if let Some(awaited) = table.entries[1].remove(&key) {
                table.entries[0].insert(key, awaited);
            }
        }
    }

    /// The error of a rejected batch that this one would overtake.
    pub(super) fn earlier_error(
        &self,
        (name, id): (&str, TopicId),
        index: PartitionIndex,
        header: &BatchHeader,
        now: Instant,
    ) -> Option<ErrorCode> {
        let mut table = self.lock(now);
        let [by_name, by_id] = [key(name, index, header), key(id, index, header)]
            .map(|key| table.overtaken(&key, header.base_sequence));
        // The topic exists by now, and a producer gives up on one that stays unknown.
        let known = |code| match code {
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => {
                ErrorCode::NotLeaderOrFollower
            }
            code => code,
        };
        by_name.or(by_id).map(known)
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
    use protocol_compat::ids::Uuid;

    use super::*;

    #[test]
    fn later_batches_wait_only_while_the_retry_may_come() {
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
            refused.earlier_error(("t", id), index, &header, start + age).is_none()
        };
        refused.note("t", index, &batch(0, 3), ErrorCode::NotEnoughReplicas, start);
        refused.note("t", index, &batch(0, 4), ErrorCode::NotEnoughReplicas, start);
        let now = Duration::ZERO;
        assert!(!admits(0, 5, now) && admits(1, 4, now));
        // The whole pipeline fails a second time.
        refused.note("t", index, &batch(0, 3), ErrorCode::NotEnoughReplicas, start);
        assert!(!admits(0, 4, now) && !admits(0, 5, now));
        assert!(admits(0, 3, now) && admits(0, 4, now));
        // The producer has given up the first batch.
        refused.note(id, index, &batch(0, 3), ErrorCode::NotEnoughReplicas, start);
        assert!(!admits(0, 4, now) && admits(0, 4, now));
        refused.note(id, index, &batch(0, 3), ErrorCode::NotEnoughReplicas, start);
        assert!(!admits(0, 4, GENERATION) && admits(0, 5, 2 * GENERATION));
    }
}
