//! An idempotent producer whose records can be checked from their offsets alone.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};

use super::background::Actor;
use super::consumer::read;
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::requests::produce_request;
use crate::wire::router::{Router, success};

/// Short, so that an append that waits for space does not delay the next attempt for long.
pub(super) const PRODUCE_TIMEOUT_MS: i32 = 2000;

/// The only producer of a partition. It sends one record at a time with acks=all, so each record's
/// offset is its sequence number.
#[derive(Clone, Debug)]
pub struct Producer {
    topic: String,
    partition: i32,
    id: i64,
    record_bytes: usize,
    key_of: fn(i64) -> i64,
    acknowledged: i64,
}

/// A value of this size that starts with the number.
pub(super) fn value_of(number: i64, bytes: usize) -> Vec<u8> {
    let mut value = number.to_be_bytes().to_vec();
    value.extend(vec![number.to_be_bytes()[7]; bytes.saturating_sub(value.len())]);
    value
}

impl Producer {
    /// A producer of records with distinct keys and values of this size, for an empty partition.
    #[must_use]
    pub fn new(topic: &str, partition: i32, record_bytes: usize) -> Self {
        let (topic, id) = (topic.to_owned(), fastrand::i64(1 << 32..1 << 62));
        Self { topic, partition, id, record_bytes, key_of: |offset| offset, acknowledged: 0 }
    }

    /// Derives each record's key from its offset.
    #[must_use]
    pub fn with_keys(self, key_of: fn(i64) -> i64) -> Self {
        Self { key_of, ..self }
    }

    /// The number of acknowledged records.
    #[must_use]
    pub fn acknowledged(&self) -> i64 {
        self.acknowledged
    }

    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    fn record(&self, offset: i64) -> Record {
        let key = Some((self.key_of)(offset).to_be_bytes().to_vec());
        let value = Some(value_of(offset, self.record_bytes));
        Record { offset, timestamp: now_ms(), key, value }
    }

    /// Makes one attempt to send the next record.
    pub fn send(&mut self, router: &Router) -> Result<()> {
        let offset = self.acknowledged;
        let batch = Batch::of(vec![self.record(offset)]);
        let batch = batch.from_producer(self.id, 0, i32::try_from(offset)?).bytes();
        let request = produce_request(&self.topic, self.partition, -1, batch)
            .with_timeout_ms(PRODUCE_TIMEOUT_MS);
        let response = router.leader(&self.topic, self.partition)?.try_call(9, &request)?;
        let response = &response.responses[0].partition_responses[0];
        success("Produce", response.error_code).with_context(|| self.name())?;
        let (name, stored) = (self.name(), response.base_offset);
        ensure!(stored == offset, "record {offset} of {name} was stored at offset {stored}");
        self.acknowledged += 1;
        Ok(())
    }

    /// Checks that the partition serves only what was sent, and from its log start offset on the
    /// last acknowledged record of each key. Returns the log start offset.
    pub fn read_back(&self, router: &Router) -> Result<i64> {
        let name = self.name();
        let (start, records) = read(router, &self.topic, self.partition).context(self.name())?;
        for record in &records {
            let sent = Record { timestamp: record.timestamp, ..self.record(record.offset) };
            ensure!(*record == sent, "{name} has another record at offset {}", record.offset);
        }
        let served = BTreeSet::from_iter(records.iter().map(|record| record.offset));
        // A record whose response was lost supersedes its key too.
        let end = self.acknowledged.max(served.last().map_or(0, |last| last + 1));
        let newest = BTreeMap::from_iter((start..end).map(|it| ((self.key_of)(it), it)));
        let missing = Vec::from_iter(newest.into_values().filter(|it| !served.contains(it)));
        ensure!(missing.is_empty(), "{name} does not serve the acknowledged offsets {missing:?}");
        Ok(start)
    }
}

impl Actor for Producer {
    fn step(&mut self, router: &Router) -> Result<()> {
        self.send(router)
    }

    fn verify(&self, router: &Router) -> Result<u64> {
        let start = self.read_back(router)?;
        ensure!(start == 0, "{} lost the records before offset {start}", self.name());
        Ok(self.acknowledged.unsigned_abs())
    }
}

/// The producers take turns, whether or not they succeed.
impl Actor for Vec<Producer> {
    fn step(&mut self, router: &Router) -> Result<()> {
        self.rotate_left(1);
        self[0].send(router)
    }

    fn verify(&self, router: &Router) -> Result<u64> {
        self.iter().map(|producer| producer.verify(router)).sum()
    }
}
