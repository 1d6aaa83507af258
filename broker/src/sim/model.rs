//! What the cluster has promised its clients. Every later observation must agree with it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use controller::MetadataImage;
use controller::image::TopicImage;
use kelda_client::clock::wall_clock;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::client::{Outcome, ensure};
use super::os::machine::Condition;
use super::workload::{BULK, CHURN, COMPACTED, TIERED_SEGMENT_BYTES};
use super::{checks, random};

/// The committed metadata, as published by any node.
#[derive(Default)]
pub(super) struct MetadataModel {
    newest: RefCell<Arc<MetadataImage>>,
    epochs: RefCell<BTreeMap<Offset, LeaderEpoch>>,
    /// Whether a topic must exist or must not. Its entry is absent while a deletion is in doubt.
    pub topics: RefCell<BTreeMap<TopicId, bool>>,
    /// Held while nodes may publish the images of another quorum.
    pub is_forked: Condition,
}

impl MetadataModel {
    pub(super) fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&self.newest.borrow())
    }

    /// Goes back to the image of a backup.
    pub(super) fn rewind(&self, image: Arc<MetadataImage>) {
        self.epochs.borrow_mut().retain(|offset, _| *offset <= image.offset());
        let mut topics = self.topics.borrow_mut();
        topics.retain(|id, _| image.topics().by_id(*id).is_some_and(|it| &**it.name() != CHURN));
        self.newest.replace(image);
    }

    pub(super) fn published(&self, image: &Arc<MetadataImage>) {
        let (offset, epoch) = (image.offset(), image.provenance().epoch);
        if offset < Offset(0) || self.is_forked.is_held() {
            return;
        }
        let mut epochs = self.epochs.borrow_mut();
        let fits = epochs.range(..=offset).next_back().is_none_or(|(_, before)| *before <= epoch)
            && epochs.range(offset..).next().is_none_or(|(_, after)| *after >= epoch);
        assert!(fits, "committed metadata was overwritten at offset {offset} in epoch {epoch}");
        epochs.insert(offset, epoch);
        let before = self.image();
        if offset < before.offset() {
            return;
        }
        for (id, must_exist) in &*self.topics.borrow() {
            let exists = image.topics().by_id(*id).is_some();
            assert!(
                exists == *must_exist,
                "topic {id} {}",
                if exists { "returned" } else { "is lost" }
            );
        }
        if tracing::enabled!(tracing::Level::INFO) {
            for topic in image.topics().iter() {
                for (index, partition) in topic.partitions() {
                    if before.topics().partition(topic.id(), index) != Some(partition) {
                        tracing::info!(
                            "SIM @{offset} {}",
                            checks::describe(topic, index, partition)
                        );
                    }
                }
            }
        }
        self.newest.replace(Arc::clone(image));
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum TransactionState {
    #[default]
    Open,
    CommitRequested,
    Committed,
    Aborted,
}

/// A transaction has one outcome, on all partitions and for all time.
#[derive(Default)]
pub(super) struct Transaction(Cell<TransactionState>);

impl Transaction {
    pub(super) fn request_commit(&self) {
        if self.0.get() == TransactionState::Open {
            self.0.set(TransactionState::CommitRequested);
        }
    }

    pub(super) fn observe(&self, is_committed: bool, place: fmt::Arguments<'_>) {
        use TransactionState::{Aborted, CommitRequested, Committed, Open};
        let now = if is_committed { Committed } else { Aborted };
        let before = self.0.replace(now);
        let is_valid =
            before == now || matches!((before, now), (CommitRequested, _) | (Open, Aborted));
        assert!(is_valid, "a transaction that was {before:?} is {now:?}: {place}");
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FetchedRecord {
    pub offset: i64,
    /// The record's index in [`LogModel::sent`], from its header.
    pub number: usize,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub is_aborted: bool,
}

/// A `read_committed` Fetch response.
#[derive(Default)]
pub(super) struct Fetched {
    pub records: Vec<FetchedRecord>,
    /// The offset after the last batch.
    pub end: i64,
    pub log_start: i64,
    pub high_watermark: i64,
}

/// The value of `retention.ms` where records expire by time.
pub(super) const RETENTION_MS: i64 = 3000;

/// The total retention of a tiered topic.
#[derive(Clone, Copy)]
pub(super) enum Retention {
    Ms(i64),
    Bytes(usize),
}

struct SentRecord {
    timestamp: i64,
    /// Its share of its batch.
    bytes: usize,
    key: u8,
    value: Option<Vec<u8>>,
    /// A repair reported its loss.
    is_given_up: bool,
    transaction: Option<Rc<Transaction>>,
}

impl SentRecord {
    /// Compaction removes the records of aborted transactions.
    fn may_be_aborted(&self) -> bool {
        self.transaction.as_ref().is_some_and(|it| it.0.get() != TransactionState::Committed)
    }
}

/// What one partition had promised at the time of a backup.
pub(super) struct LogPromises {
    deleted_below: i64,
    kept_from: i64,
    committed: BTreeMap<i64, usize>,
    /// The number of the first record whose transaction may not have been committed.
    undecided_from: usize,
}

pub(super) struct Batch {
    pub bytes: Bytes,
    numbers: std::ops::Range<usize>,
}

/// One partition, which has a single producer.
pub(super) struct LogModel {
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub index: PartitionIndex,
    pub is_compacted: bool,
    /// The highest offset of an acknowledged DeleteRecords request.
    pub deleted_below: Cell<i64>,
    /// The highest offset of any DeleteRecords request.
    pub kept_from: Cell<i64>,
    pub retention: Cell<Option<Retention>>,
    sent: RefCell<Vec<SentRecord>>,
    /// The numbers of acknowledged or fetched records, by offset.
    committed: RefCell<BTreeMap<i64, usize>>,
}

impl fmt::Display for LogModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

impl LogModel {
    pub(super) fn new(topic: &TopicImage, index: PartitionIndex, is_compacted: bool) -> Self {
        let (deleted_below, kept_from, retention, sent, committed) = Default::default();
        let (topic, topic_id) = (Arc::clone(topic.name()), topic.id());
        Self {
            topic,
            topic_id,
            index,
            is_compacted,
            deleted_below,
            kept_from,
            retention,
            sent,
            committed,
        }
    }

    pub(super) fn committed_count(&self) -> usize {
        self.committed.borrow().len()
    }

    pub(super) fn promises(&self) -> LogPromises {
        let sent = self.sent.borrow();
        let is_undecided = |record: &SentRecord| {
            use TransactionState::{CommitRequested, Open};
            record
                .transaction
                .as_ref()
                .is_some_and(|it| matches!(it.0.get(), Open | CommitRequested))
        };
        LogPromises {
            deleted_below: self.deleted_below.get(),
            kept_from: self.kept_from.get(),
            committed: self.committed.borrow().clone(),
            undecided_from: sent.iter().position(is_undecided).unwrap_or(sent.len()),
        }
    }

    /// Gives up what was promised after a backup.
    pub(super) fn rewind(&self, promises: LogPromises) {
        self.deleted_below.set(promises.deleted_below);
        self.kept_from.set(promises.kept_from);
        self.committed.replace(promises.committed);
        let sent = self.sent.borrow();
        for transaction in sent[promises.undecided_from..].iter().flat_map(|it| &it.transaction) {
            if transaction.0.get() == TransactionState::Committed {
                transaction.0.set(TransactionState::CommitRequested);
            }
        }
    }

    /// Gives up offsets whose loss a repair has reported.
    pub(super) fn give_up(&self, offsets: std::ops::Range<i64>) {
        for (_, number) in self.committed.borrow_mut().extract_if(offsets, |_, _| true) {
            self.sent.borrow_mut()[number].is_given_up = true;
        }
    }

    /// The offsets and numbers of the records that neither DeleteRecords nor retention may delete.
    pub(super) fn kept_records(&self, offsets: std::ops::Range<i64>) -> Vec<(i64, usize)> {
        let (sent, committed) = (self.sent.borrow(), self.committed.borrow());
        let may_expire = |number: usize| match self.retention.get() {
            Some(Retention::Ms(ms)) => wall_clock().0 - sent[number].timestamp >= ms,
            // Brokers estimate the size of a segment that overlaps another.
            Some(Retention::Bytes(bytes)) => {
                sent[number + 1..].iter().map(|it| it.bytes).sum::<usize>() + TIERED_SEGMENT_BYTES
                    >= bytes
            }
            None => false,
        };
        let records = committed.range(offsets).map(|(offset, number)| (*offset, *number));
        records.filter(|(at, number)| *at >= self.kept_from.get() && !may_expire(*number)).collect()
    }

    /// Whether retention must still move a log start of `start`, if no more records arrive.
    pub(super) fn is_overdue(&self, start: i64) -> bool {
        let (sent, committed) = (self.sent.borrow(), self.committed.borrow());
        let size: usize = committed.range(start..).map(|(_, number)| sent[*number].bytes).sum();
        match self.retention.get() {
            Some(Retention::Ms(_)) => size > 0,
            Some(Retention::Bytes(bytes)) => size > bytes + 2 * TIERED_SEGMENT_BYTES,
            None => false,
        }
    }

    pub(super) fn last_offset(&self) -> Option<i64> {
        self.committed.borrow().last_key_value().map(|(offset, _)| *offset)
    }

    /// Builds the producer's next batch and advances its sequence number.
    pub(super) fn next_batch(
        &self,
        producer: &mut ProducerStamp,
        transaction: Option<&Rc<Transaction>>,
    ) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(*producer),
            transactional: transaction.is_some(),
            ..BatchOptions::default()
        });
        let mut sent = self.sent.borrow_mut();
        let numbers = sent.len()..sent.len() + random::pick(&[1, 2, 3]);
        for number in numbers.clone() {
            // Most keys fall out of use, because a later record would hide a stale one.
            let key = match transaction {
                Some(_) => number as u8,
                None if random::one_in(3) => random::pick(&[0, 1]),
                None => (number / 4 + random::pick(&[2, 3, 4, 5])) as u8,
            };
            let words = if &*self.topic == BULK { 2000 } else { random::pick(&[1, 2, 12]) };
            let is_tombstone = &*self.topic == COMPACTED && random::one_in(4);
            let value = (!is_tombstone).then(|| random::next().to_be_bytes().repeat(words));
            let record = NewRecord {
                timestamp: wall_clock(),
                key: Some(&[key]),
                value: value.as_deref(),
                headers: &[(b"number", Some(&number.to_be_bytes()))],
            };
            builder.push(record).expect("a small record");
            sent.push(SentRecord {
                timestamp: wall_clock().0,
                bytes: 0,
                key,
                value,
                is_given_up: false,
                transaction: transaction.cloned(),
            });
            producer.base_sequence += 1;
        }
        let bytes = builder.build().expect("a batch");
        sent[numbers.clone()]
            .iter_mut()
            .for_each(|it| it.bytes = bytes.len().div_ceil(numbers.len()));
        Batch { bytes, numbers }
    }

    pub(super) fn acknowledged(&self, batch: &Batch, base_offset: i64) {
        tracing::debug!(numbers = ?batch.numbers, base_offset, "SIM {self} acknowledged");
        (base_offset..).zip(batch.numbers.clone()).for_each(|(at, number)| self.commit(at, number));
    }

    fn commit(&self, offset: i64, number: usize) {
        let mut committed = self.committed.borrow_mut();
        let known = *committed.entry(offset).or_insert(number);
        assert!(known == number, "a committed record is lost: {self} reuses offset {offset}");
        let is_ordered = committed.range(..offset).next_back().is_none_or(|(_, it)| *it < number)
            && committed.range(offset + 1..).next().is_none_or(|(_, it)| *it > number);
        assert!(is_ordered, "a record is duplicated or out of order: {self} at offset {offset}");
    }

    /// Checks the response to a Fetch from offset `from`.
    pub(super) fn check_fetch(&self, node: BrokerId, from: i64, fetched: &Fetched) {
        let sent = self.sent.borrow();
        for FetchedRecord { offset, number, key, value, is_aborted } in &fetched.records {
            let place = format_args!("{self} on node {node} at offset {offset}");
            let record = sent.get(*number).filter(|it| {
                it.value.as_deref() == value.as_deref() && key.as_deref() == Some(&[it.key])
            });
            let record = record.unwrap_or_else(|| panic!("a record was never sent: {place}"));
            self.commit(*offset, *number);
            if let Some(transaction) = &record.transaction {
                transaction.observe(!is_aborted, place);
            }
        }
        for (offset, number) in self.committed.borrow().range(from..fetched.end) {
            let is_replaced = || sent[number + 1..].iter().any(|it| it.key == sent[*number].key);
            assert!(
                fetched.records.iter().any(|it| it.offset == *offset)
                    || self.is_compacted
                        && (is_replaced()
                            || sent[*number].may_be_aborted()
                            || sent[*number].value.is_none()),
                "a committed record is lost: {self} on node {node} skips offset {offset}"
            );
        }
    }

    /// Checks that a whole replica has caught up with all writes and deletions.
    pub(super) fn check_replica(&self, node: BrokerId, copy: &Fetched) -> Outcome {
        let (sent, committed) = (self.sent.borrow(), self.committed.borrow());
        let kept = committed.range(self.kept_from.get()..);
        let kept = kept.filter(|(_, it)| !(self.is_compacted && sent[**it].may_be_aborted()));
        let newest: BTreeMap<_, _> = kept.map(|(at, number)| (sent[*number].key, *at)).collect();
        for (key, offset) in newest {
            let (record, later) = sent[committed[&offset]..].split_first().expect("a sent record");
            if later.iter().any(|it| it.key == key && (it.is_given_up || it.value.is_none())) {
                // Compaction may have applied a record that the model cannot rely on.
                continue;
            }
            if record.value.is_none() {
                let last = copy.records.iter().rfind(|it| it.key.as_deref() == Some(&[key]));
                ensure!(
                    last.is_none_or(|it| it.offset == offset),
                    "a deleted key returned: {self} on node {node} lacks the tombstone at {offset}"
                );
                continue;
            }
            ensure!(
                copy.records.iter().any(|record| record.offset == offset),
                "a committed record is lost: {self} on node {node} lacks offset {offset}"
            );
        }
        ensure!(
            copy.log_start >= self.deleted_below.get(),
            "deleted records returned: {self} on node {node} starts at {}",
            copy.log_start
        );
        Ok(())
    }
}
