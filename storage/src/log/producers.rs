//! What the log remembers of producers: Kafka's `ProducerStateManager` and `ProducerAppendInfo`.
//!
//! Of each producer the last five batches are kept, by which a resent batch is known, and the open transaction. The first
//! offset of the oldest transaction that is open, or decided by a marker above the high watermark, bounds the last stable
//! offset.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, ProducerEpoch, ProducerId, Timestamp};

use super::{AppendError, ProducerView};
use crate::format::marker::EndTxnMarker;
use crate::format::producer_snapshot::ProducerEntry;
use crate::format::txn_index::AbortedTxn;

/// Batches remembered of each producer: clients have at most so many in flight.
const WINDOW: usize = 5;
const NO_SEQUENCE: i32 = -1;
/// How long a producer is remembered after a start at least, whatever the times of its records.
const REMEMBERED_MIN_MS: i64 = 600_000;

/// What the log remembers of a producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastBatch {
    pub(super) epoch: ProducerEpoch,
    /// Last offset of its last batch of data; `None` when there was none in this epoch.
    pub(super) data: Option<Offset>,
}

/// The producers that the log remembers.
pub(super) type LastBatches = HashMap<ProducerId, LastBatch>;

/// A batch that was appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PastBatch {
    pub(super) last_sequence: i32,
    pub(super) last_offset: Offset,
    pub(super) offset_delta: i32,
    pub(super) timestamp: Timestamp,
}

impl PastBatch {
    pub(super) fn base_offset(&self) -> Offset {
        Offset(self.last_offset.0 - i64::from(self.offset_delta))
    }

    /// Sequences wrap from `i32::MAX` to 0.
    fn first_sequence(&self) -> i32 {
        self.last_sequence.wrapping_sub(self.offset_delta) & i32::MAX
    }
}

const NO_BATCH: PastBatch = PastBatch {
    last_sequence: NO_SEQUENCE,
    last_offset: Offset(-1),
    offset_delta: 0,
    timestamp: Timestamp(-1),
};

#[derive(Clone, Copy, Debug)]
struct Producer {
    epoch: ProducerEpoch,
    /// Oldest first.
    window: [PastBatch; WINDOW],
    count: usize,
    last_timestamp: Timestamp,
    /// The clock when it was heard of last. Its records may be copies of old ones: by their times it would be forgotten before
    /// it has sent the last batch again, and that would be in the log twice.
    heard: Timestamp,
    coordinator_epoch: Option<i32>,
    /// The offset of its last marker, which a snapshot does not have.
    last_marker: Option<Offset>,
    transaction_start: Option<Offset>,
}

/// The part of a log that another cluster has written. That cluster's producer ids may equal this one's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Inherited {
    pub(super) end: Offset,
    /// The time at which its producers have expired, unless a restart has renewed them.
    pub(super) until: Timestamp,
}

impl Producer {
    fn new(epoch: ProducerEpoch) -> Self {
        Self {
            epoch,
            window: [NO_BATCH; WINDOW],
            count: 0,
            last_timestamp: Timestamp(-1),
            heard: Timestamp(-1),
            coordinator_epoch: None,
            last_marker: None,
            transaction_start: None,
        }
    }

    fn batches(&self) -> &[PastBatch] {
        &self.window[..self.count]
    }

    fn last(&self) -> Option<&PastBatch> {
        self.batches().last()
    }

    fn set_epoch(&mut self, epoch: ProducerEpoch) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.count = 0;
        }
    }

    fn push(&mut self, batch: PastBatch) {
        if self.count == WINDOW {
            self.window.copy_within(1.., 0);
            self.count -= 1;
        }
        self.window[self.count] = batch;
        self.count += 1;
    }
}

/// What the producer's state says to a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// It may be appended.
    Append,
    /// It is in the log already.
    Duplicate(PastBatch),
}

/// A transaction that a marker ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CompletedTxn {
    pub(super) producer_id: ProducerId,
    pub(super) first_offset: Offset,
    pub(super) last_offset: Offset,
    pub(super) aborted: bool,
}

/// The producers of one log.
#[derive(Clone, Debug, Default)]
pub(super) struct Producers {
    producers: HashMap<ProducerId, Producer>,
    /// First offsets of open transactions.
    ongoing: BTreeMap<Offset, ProducerId>,
    /// Transactions whose marker is not yet below the high watermark: first offset and marker offset.
    unreplicated: BTreeMap<Offset, Offset>,
    /// Only a leader knows it.
    pub(super) inherited: Option<Inherited>,
}

impl Producers {
    /// The producers of a snapshot file.
    pub(super) fn from_snapshot(
        entries: &[ProducerEntry],
        now: Timestamp,
        expiration_ms: i64,
    ) -> Self {
        let mut this = Self::default();
        for entry in entries {
            let mut producer = Producer::new(entry.epoch);
            producer.last_timestamp = entry.timestamp;
            producer.heard = heard_before(entry.timestamp, now, expiration_ms);
            producer.coordinator_epoch =
                (entry.coordinator_epoch >= 0).then_some(entry.coordinator_epoch);
            producer.transaction_start =
                (entry.txn_first_offset.0 >= 0).then_some(entry.txn_first_offset);
            if entry.last_offset.0 >= 0 {
                producer.push(PastBatch {
                    last_sequence: entry.last_sequence,
                    last_offset: entry.last_offset,
                    offset_delta: entry.offset_delta.max(0),
                    timestamp: entry.timestamp,
                });
            }
            if let Some(start) = producer.transaction_start {
                this.ongoing.insert(start, entry.producer_id);
            }
            this.producers.insert(entry.producer_id, producer);
        }
        this
    }

    /// The entries of a snapshot file, in any order.
    pub(super) fn snapshot(&self) -> Vec<ProducerEntry> {
        self.producers
            .iter()
            .map(|(id, producer)| {
                let last = producer.last().copied().unwrap_or(NO_BATCH);
                ProducerEntry {
                    producer_id: *id,
                    epoch: producer.epoch,
                    last_sequence: last.last_sequence,
                    last_offset: last.last_offset,
                    offset_delta: last.offset_delta,
                    timestamp: producer.last_timestamp,
                    coordinator_epoch: producer.coordinator_epoch.unwrap_or(-1),
                    txn_first_offset: producer.transaction_start.unwrap_or(Offset(-1)),
                }
            })
            .collect()
    }

    /// The last batches that compaction must leave of the producers, of those within a range or with none of data.
    pub(super) fn last_batches(&self, range: &Range<Offset>) -> LastBatches {
        let last = |(id, producer): (&ProducerId, &Producer)| {
            let data = producer.last().map(|last| last.last_offset).filter(|at| at.0 >= 0);
            let is_there = data.is_none_or(|data| range.contains(&data));
            is_there.then_some((*id, LastBatch { epoch: producer.epoch, data }))
        };
        self.producers.iter().filter_map(last).collect()
    }

    pub(super) fn contains(&self, id: ProducerId) -> bool {
        self.producers.get(&id).is_some_and(|producer| !self.is_inherited(producer))
    }

    pub(super) fn extent(&self, id: ProducerId) -> (Option<Offset>, Offset) {
        let Some(producer) = self.producers.get(&id) else { return (None, Offset(0)) };
        let last = producer.last().map(|it| it.last_offset).max(producer.last_marker);
        (producer.transaction_start, last.map_or(Offset(0), |it| Offset(it.0 + 1)))
    }

    pub(super) fn has_transaction_from(&self, offset: Offset) -> bool {
        self.producers.values().any(|it| {
            // A marker with a new epoch makes the producer forget its batches.
            it.last_marker >= Some(offset)
                || (it.coordinator_epoch.is_some() || it.transaction_start.is_some())
                    && it.last().is_some_and(|last| last.last_offset >= offset)
        })
    }

    pub(super) fn has_transactional(&self) -> bool {
        !self.ongoing.is_empty() || self.producers.values().any(|it| it.coordinator_epoch.is_some())
    }

    fn is_before_cut(&self, offset: Option<Offset>) -> bool {
        self.inherited.is_some_and(|it| offset.is_none_or(|offset| offset < it.end))
    }

    /// Whether the producer's epoch and sequence may be those of another cluster's producer.
    fn is_inherited(&self, producer: &Producer) -> bool {
        self.is_before_cut(producer.last().map(|last| last.last_offset).or(producer.last_marker))
    }

    /// Whether a batch with the sequences of `past` is its retry. A producer that has moved here
    /// repeats the timestamp too, and no transaction continues across the cut.
    fn may_repeat(&self, past: &PastBatch, header: &BatchHeader) -> bool {
        !self.is_before_cut(Some(past.last_offset))
            || past.timestamp == header.max_timestamp
                && past.timestamp.0 >= 0
                && !header.attributes.is_transactional()
    }

    /// Whether a producer has a transaction open, in this epoch.
    pub(super) fn is_in_transaction(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        let producer = self.producers.get(&id).filter(|producer| producer.epoch == epoch);
        producer.is_some_and(|producer| producer.transaction_start.is_some())
    }

    /// When the producer that has had a transaction open for longest wrote last, by its records.
    pub(super) fn oldest_transaction(&self) -> Option<Timestamp> {
        let producer = self.ongoing.values().next()?;
        self.producers.get(producer).map(|producer| producer.last_timestamp)
    }

    pub(super) fn views(&self) -> Vec<ProducerView> {
        let mut views: Vec<ProducerView> = self
            .producers
            .iter()
            .map(|(id, producer)| ProducerView {
                producer_id: *id,
                epoch: producer.epoch,
                last_sequence: producer
                    .last()
                    .map(|last| last.last_sequence)
                    .filter(|sequence| *sequence >= 0),
                last_timestamp: producer.last_timestamp,
                coordinator_epoch: producer.coordinator_epoch,
                transaction_start: producer.transaction_start,
            })
            .collect();
        views.sort_unstable_by_key(|view| view.producer_id);
        views
    }

    /// Whether a batch of data may be appended at `offset`. Changes nothing.
    pub(super) fn check_data(
        &self,
        header: &BatchHeader,
        offset: Offset,
    ) -> Result<Verdict, AppendError> {
        let producer_id = header.producer_id;
        let Some(producer) = self.producers.get(&producer_id) else {
            // Nothing is known, perhaps because all was deleted or has expired: any sequence may come first.
            return Ok(Verdict::Append);
        };
        let first = header.base_sequence;
        // The coordinators' own appends carry no sequences.
        let sequenced = first >= 0;
        if sequenced
            && producer.epoch == header.producer_epoch
            && let Some(last) = header.last_sequence()
            && let Some(past) = producer
                .batches()
                .iter()
                .filter(|past| past.first_sequence() == first && past.last_sequence == last)
                .find(|past| self.may_repeat(past, header))
        {
            return Ok(Verdict::Duplicate(*past));
        }
        if self.is_inherited(producer) && producer.transaction_start.is_none() {
            return Ok(Verdict::Append);
        }
        check_epoch(producer, header, offset)?;
        if sequenced {
            let last = producer.last().map_or(NO_SEQUENCE, |last| last.last_sequence);
            let follows = if producer.epoch == header.producer_epoch {
                i64::from(first) == i64::from(last) + 1 || (first == 0 && last == i32::MAX)
            } else {
                first == 0
            };
            if !follows {
                return Err(AppendError::OutOfOrderSequence {
                    producer_id,
                    epoch: header.producer_epoch,
                    offset,
                    found: first,
                    last,
                });
            }
        }
        if producer.transaction_start.is_some() && !header.attributes.is_transactional() {
            return Err(AppendError::InvalidTransactionState { producer_id, offset });
        }
        Ok(Verdict::Append)
    }

    /// Whether an idempotent batch is newer than all of its producer's, and those precede `end`.
    pub(super) fn resumes_after(&self, header: &BatchHeader, end: Offset) -> bool {
        let Some(producer) = self.producers.get(&header.producer_id) else { return false };
        let is_newer = |last: &PastBatch| {
            (header.producer_epoch, header.base_sequence) > (producer.epoch, last.last_sequence)
        };
        !header.attributes.is_transactional()
            && producer.transaction_start.is_none()
            && producer.last().is_some_and(|last| last.last_offset < end && is_newer(last))
    }

    /// Whether a marker may be appended at `offset`. Changes nothing.
    pub(super) fn check_marker(
        &self,
        header: &BatchHeader,
        marker: &EndTxnMarker,
        offset: Offset,
    ) -> Result<(), AppendError> {
        let Some(producer) = self.producers.get(&header.producer_id) else { return Ok(()) };
        if !self.is_inherited(producer) {
            check_epoch(producer, header, offset)?;
        }
        match producer.coordinator_epoch.filter(|_| !self.is_before_cut(producer.last_marker)) {
            Some(last) if last > marker.coordinator_epoch => Err(AppendError::CoordinatorFenced {
                producer_id: header.producer_id,
                found: marker.coordinator_epoch,
                last,
            }),
            _ => Ok(()),
        }
    }

    /// Notes a batch of data whose header has its final offsets and timestamps, and when it came.
    pub(super) fn append_data(&mut self, header: &BatchHeader, heard: Timestamp) {
        let producer = self
            .producers
            .entry(header.producer_id)
            .or_insert_with(|| Producer::new(header.producer_epoch));
        producer.set_epoch(header.producer_epoch);
        producer.push(PastBatch {
            last_sequence: header.last_sequence().unwrap_or(NO_SEQUENCE),
            last_offset: header.last_offset(),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp,
        });
        producer.last_timestamp = header.max_timestamp;
        producer.heard = heard;
        if header.attributes.is_transactional() && producer.transaction_start.is_none() {
            producer.transaction_start = Some(header.base_offset);
            self.ongoing.insert(header.base_offset, header.producer_id);
        }
    }

    /// Notes a marker; the entry for the transaction index when it aborted a transaction that has records.
    pub(super) fn append_marker(
        &mut self,
        header: &BatchHeader,
        marker: &EndTxnMarker,
    ) -> Option<AbortedTxn> {
        let producer = self
            .producers
            .entry(header.producer_id)
            .or_insert_with(|| Producer::new(header.producer_epoch));
        producer.set_epoch(header.producer_epoch);
        producer.coordinator_epoch = Some(marker.coordinator_epoch);
        producer.last_marker = Some(header.base_offset);
        producer.last_timestamp = marker.timestamp;
        producer.heard = producer.heard.max(marker.timestamp);
        let first_offset = producer.transaction_start.take()?;
        let completed = CompletedTxn {
            producer_id: header.producer_id,
            first_offset,
            last_offset: header.base_offset,
            aborted: marker.aborted,
        };
        self.ongoing.remove(&first_offset);
        self.unreplicated.insert(first_offset, completed.last_offset);
        let last_stable_offset =
            self.ongoing.keys().next().copied().unwrap_or(Offset(completed.last_offset.0 + 1));
        completed.aborted.then_some(AbortedTxn {
            producer_id: completed.producer_id,
            first_offset,
            last_offset: completed.last_offset,
            last_stable_offset,
        })
    }

    /// Whether there is room for an older batch of this producer.
    pub(super) fn lacks_older(&self, header: &BatchHeader) -> bool {
        self.producers.get(&header.producer_id).is_some_and(|producer| {
            producer.epoch == header.producer_epoch
                && (1..WINDOW).contains(&producer.count)
                && header.last_offset() < producer.window[0].base_offset()
        })
    }

    /// Whether a producer whose oldest known batch is at or after `offset` has room for older ones.
    pub(super) fn lack_older_from(&self, offset: Offset) -> bool {
        self.producers.values().any(|Producer { window: [oldest, ..], count, .. }| {
            (1..WINDOW).contains(count)
                && oldest.base_offset() >= offset
                && oldest.first_sequence() != 0
        })
    }

    /// Adds a batch that is older than all that is remembered of its producer, newest such first. Snapshots hold only the
    /// last batch of each, yet a client may resend any of five.
    pub(super) fn remember_older(&mut self, header: &BatchHeader) {
        if self.lacks_older(header)
            && let Some(producer) = self.producers.get_mut(&header.producer_id)
            && let Some(last_sequence) = header.last_sequence()
        {
            producer.window.copy_within(..WINDOW - 1, 1);
            producer.window[0] = PastBatch {
                last_sequence,
                last_offset: header.last_offset(),
                offset_delta: header.last_offset_delta,
                timestamp: header.max_timestamp,
            };
            producer.count += 1;
        }
    }

    /// Takes the batches of `other`, which describes the same log. Transactions stay as they are.
    pub(super) fn adopt(&mut self, other: Self) {
        for (id, known) in other.producers {
            match self.producers.get_mut(&id) {
                Some(own) if own.epoch == known.epoch && own.last() == known.last() => {
                    (own.window, own.count) = (known.window, known.count);
                }
                None if known.transaction_start.is_none() => {
                    self.producers.insert(id, known);
                }
                _ => {}
            }
        }
    }

    /// Takes each last batch of a snapshot that is newer than what a replay has found.
    /// Transactions stay as they are.
    pub(super) fn catch_up(&mut self, snapshot: Self) {
        for (id, stored) in snapshot.producers {
            let Some(last) = stored.last().copied() else { continue };
            let own = self.producers.entry(id).or_insert_with(|| Producer::new(stored.epoch));
            if stored.epoch >= own.epoch
                && own.last().is_none_or(|it| it.last_offset < last.last_offset)
            {
                own.set_epoch(stored.epoch);
                own.push(last);
                own.last_timestamp = own.last_timestamp.max(stored.last_timestamp);
                own.heard = own.heard.max(stored.heard);
            }
        }
    }

    /// Whether a transaction is open here that is not open in `other`.
    pub(super) fn has_transaction_beyond(&self, other: &Self) -> bool {
        self.ongoing.keys().any(|first| !other.ongoing.contains_key(first))
    }

    /// First offset that is not decided or whose decision is not below the high watermark.
    pub(super) fn first_unstable(&self) -> Option<Offset> {
        let ongoing = self.ongoing.keys().next();
        let unreplicated = self.unreplicated.keys().next();
        ongoing.into_iter().chain(unreplicated).min().copied()
    }

    /// Whether a transaction counts as unstable although its marker is before `offset`.
    pub(super) fn awaits_marker_below(&self, offset: Offset) -> bool {
        self.unreplicated.values().any(|marker| *marker < offset)
    }

    /// The high watermark moved: markers below it count.
    pub(super) fn high_watermark_moved(&mut self, high_watermark: Offset) {
        if !self.unreplicated.is_empty() {
            self.unreplicated.retain(|_, marker| *marker >= high_watermark);
        }
    }

    /// Forgets producers that are idle for too long and have no open transaction.
    pub(super) fn expire(&mut self, now: Timestamp, expiration_ms: i64) {
        self.producers.retain(|_, producer| !is_expired(producer, now, expiration_ms));
        self.producers.shrink_to(self.producers.len() * 2);
        let batches = self.producers.values().flat_map(Producer::batches);
        let mut offsets = batches.map(|past| past.last_offset);
        self.inherited.take_if(|it| it.until < now && offsets.all(|offset| offset >= it.end));
    }
}

fn is_expired(producer: &Producer, now: Timestamp, expiration_ms: i64) -> bool {
    producer.transaction_start.is_none() && now.0.saturating_sub(producer.heard.0) >= expiration_ms
}

/// When the producer of a batch that a start finds was heard of last, as far as that can be told.
pub(super) fn heard_before(batch: Timestamp, now: Timestamp, expiration_ms: i64) -> Timestamp {
    let least = now.0.saturating_sub(expiration_ms).saturating_add(REMEMBERED_MIN_MS);
    Timestamp(batch.0.max(least).min(now.0))
}

fn check_epoch(
    producer: &Producer,
    header: &BatchHeader,
    offset: Offset,
) -> Result<(), AppendError> {
    if header.producer_epoch < producer.epoch {
        return Err(AppendError::InvalidProducerEpoch {
            producer_id: header.producer_id,
            offset,
            found: header.producer_epoch,
            last: producer.epoch,
        });
    }
    Ok(())
}

#[cfg(test)]
#[path = "producers_tests.rs"]
mod tests;
