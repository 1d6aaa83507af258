//! Idempotent and transactional producers that retry and recover as stock clients do.
//!
//! `plan` queues work and `advance` sends it until a request fails, so a producer keeps its id,
//! sequences and open transaction across anything that the operator does in between.

use std::collections::{BTreeMap, VecDeque};

use anyhow::{Result, bail};
use fastrand::Rng;
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};

use super::connections::{Connections, Route};
use super::ledger::{Ledger, Partition, RecordId, RecordKind};
use crate::wire::batch::{Batch, TRANSACTIONAL};
use crate::wire::requests::{produce_request, text};
use crate::wire::router::success;
use crate::wire::transactions::{Generation, Transactional};

/// OUT_OF_ORDER_SEQUENCE_NUMBER and UNKNOWN_PRODUCER_ID: an idempotent producer bumps its epoch.
const SEQUENCE_ERRORS: [i16; 2] = [45, 59];
/// Also INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED
/// and TRANSACTION_ABORTABLE: the application starts a new transactional producer.
const TRANSACTION_ERRORS: [i16; 7] = [45, 59, 47, 48, 49, 90, 120];
/// Transactions stay open during procedures, and must not time out on a slow machine.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;
/// The keys that a producer overwrites.
const KEYS: u32 = 3;

/// The response to a request: its value, or one of the error codes that a retry cannot cure.
type Reply<T> = std::result::Result<T, i16>;

fn reply<T>(api: &str, code: i16, fatal: &[i16], value: T) -> Result<Reply<T>> {
    if fatal.contains(&code) {
        return Ok(Err(code));
    }
    success(api, code).map(|()| Ok(value))
}

/// A producer that may be rejected once for each reported loss.
struct Identity {
    name: String,
    /// [`Ledger::disruptions`] when the producer got its epoch.
    disruptions: u32,
}

impl Identity {
    fn rejected(&mut self, code: i16, ledger: &mut Ledger) {
        if ledger.disruptions() == self.disruptions {
            ledger.anomaly(format!("{} got error code {code} without a reported loss", self.name));
        }
        self.disruptions = ledger.disruptions();
    }
}

/// Writes batches of one to three records to every partition.
pub(super) struct IdempotentProducer {
    identity: Identity,
    id: Option<i64>,
    /// The epoch and next sequence of each partition.
    positions: BTreeMap<Partition, (i16, i32)>,
    epoch: i16,
    queue: VecDeque<(Partition, Vec<RecordId>)>,
    first_key: u32,
}

impl IdempotentProducer {
    pub(super) fn new(name: String, ledger: &Ledger) -> Self {
        let identity = Identity { name, disruptions: ledger.disruptions() };
        let (positions, queue) = Default::default();
        Self { identity, id: None, positions, epoch: 0, queue, first_key: 0 }
    }

    fn key(&self, index: u32) -> String {
        format!("{}-{}", self.identity.name, self.first_key + index)
    }

    pub(super) fn plan(&mut self, partitions: &[Partition], ledger: &mut Ledger, random: &mut Rng) {
        for partition in partitions {
            let count = random.usize(1..=3);
            let add = |_| ledger.add(*partition, self.key(random.u32(..KEYS)), RecordKind::Plain);
            let records = (0..count).map(add).collect();
            self.queue.push_back((*partition, records));
        }
    }

    /// Deletes the keys that the producer has used. It never writes them again.
    pub(super) fn plan_tombstones(&mut self, partition: Partition, ledger: &mut Ledger) {
        let add = |index| ledger.add(partition, self.key(index), RecordKind::Tombstone);
        let records = (0..KEYS).map(add).collect();
        self.queue.push_back((partition, records));
        self.first_key += KEYS;
    }

    pub(super) fn advance(&mut self, brokers: &mut Connections, ledger: &mut Ledger) -> Result<()> {
        let id = match self.id {
            Some(id) => id,
            None => {
                let request = InitProducerIdRequest::default().with_transactional_id(None);
                let response = brokers.router.any()?.try_call(4, &request)?;
                success("InitProducerId", response.error_code)?;
                ledger.issued(&self.identity.name, response.producer_id.0, response.producer_epoch);
                self.epoch = response.producer_epoch;
                *self.id.insert(response.producer_id.0)
            }
        };
        while let Some((partition, records)) = self.queue.front() {
            let position = self.positions.entry(*partition).or_insert((self.epoch, 0));
            let batch = Batch::of(records.iter().map(|it| ledger.record(*it)).collect());
            let batch = batch.from_producer(id, position.0, position.1).bytes();
            let written = brokers.call(&Route::Leader(*partition), |leader| {
                let it = leader.try_produce(9, partition.topic, partition.index, -1, batch)?;
                reply(&format!("{partition}"), it.error_code, &SEQUENCE_ERRORS, it.base_offset)
            })?;
            match written {
                Ok(base_offset) => {
                    ledger.appended(records, base_offset);
                    ledger.acknowledged(records);
                    position.1 += i32::try_from(records.len())?;
                    self.queue.pop_front();
                }
                Err(code) => {
                    // An earlier attempt may have been written, so the batch is not sent again.
                    self.identity.rejected(code, ledger);
                    self.epoch += 1;
                    self.positions.clear();
                    self.queue.pop_front();
                }
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum Step {
    Add(Partition),
    Write(Partition, RecordId),
    End { commits: bool },
}

/// Writes transactions of one record for each of two partitions.
pub(super) struct TransactionalProducer {
    identity: Identity,
    /// Its producer id is -1 until the coordinator has initialized it.
    state: Transactional,
    queue: VecDeque<Step>,
    /// The records that were sent in the open transaction.
    sent: Vec<RecordId>,
    /// Whether the plan ends inside a transaction.
    is_open: bool,
    transactions: u32,
}

impl TransactionalProducer {
    pub(super) fn new(name: String, generation: Generation, ledger: &Ledger) -> Self {
        let state = Transactional {
            generation,
            id: name.clone(),
            timeout_ms: TRANSACTION_TIMEOUT_MS,
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
        };
        let identity = Identity { name, disruptions: ledger.disruptions() };
        let (queue, sent) = Default::default();
        Self { identity, state, queue, sent, is_open: false, transactions: 0 }
    }

    /// Writes to these partitions, and leaves the transaction open.
    pub(super) fn plan(&mut self, partitions: &[Partition], ledger: &mut Ledger, random: &mut Rng) {
        self.transactions += 1;
        for partition in partitions {
            // No later record hides a wrong value of a key that is used once.
            let index = if random.bool() { 0 } else { self.transactions };
            let key = format!("{}-{index}", self.identity.name);
            if self.state.generation == Generation::First {
                self.queue.push_back(Step::Add(*partition));
            }
            let record = ledger.add(*partition, key, RecordKind::Transactional);
            self.queue.push_back(Step::Write(*partition, record));
        }
        self.is_open = true;
    }

    /// Ends the open transaction, if there is one.
    pub(super) fn plan_end(&mut self, commits: bool) {
        if std::mem::take(&mut self.is_open) {
            self.queue.push_back(Step::End { commits });
        }
    }

    /// Replaces the producer with a new instance, which aborts the open transaction.
    pub(super) fn restart(&mut self, ledger: &mut Ledger) {
        if !matches!(self.queue.front(), Some(Step::End { commits: true })) {
            ledger.aborted(&self.sent);
        }
        self.sent.clear();
        self.queue.clear();
        self.is_open = false;
        self.state.become_instance(-1, -1);
    }

    pub(super) fn advance(&mut self, brokers: &mut Connections, ledger: &mut Ledger) -> Result<()> {
        let coordinator = Route::Transaction(self.state.id.clone());
        if self.state.producer_id < 0 {
            let request = self.state.init_request(5, (-1, -1));
            let (id, epoch) = brokers.call(&coordinator, |client| {
                let it = client.try_call(5, &request)?;
                success("InitProducerId", it.error_code)?;
                Ok((it.producer_id.0, it.producer_epoch))
            })?;
            self.continue_as(id, epoch, ledger);
            self.identity.disruptions = ledger.disruptions();
        }
        while let Some(step) = self.queue.front().copied() {
            let reply = match step {
                Step::Add(partition) => self.add(partition, &coordinator, brokers)?,
                Step::Write(partition, record) => self.write(partition, record, brokers, ledger)?,
                Step::End { commits } => self.end(commits, &coordinator, brokers, ledger)?,
            };
            if let Err(code) = reply {
                self.identity.rejected(code, ledger);
                self.restart(ledger);
                bail!("{} got error code {code}", self.identity.name);
            }
            self.queue.pop_front();
        }
        Ok(())
    }

    fn continue_as(&mut self, id: i64, epoch: i16, ledger: &mut Ledger) {
        ledger.issued(&self.identity.name, id, epoch);
        self.state.become_instance(id, epoch);
    }

    fn add(&self, to: Partition, route: &Route, brokers: &mut Connections) -> Result<Reply<()>> {
        let request = self.state.add_request(&[(to.topic, &[to.index])]);
        brokers.call(route, |coordinator| {
            let topics = coordinator.try_call(3, &request)?.results_by_topic_v3_and_below;
            let code = topics[0].results_by_partition[0].partition_error_code;
            reply("AddPartitionsToTxn", code, &TRANSACTION_ERRORS, ())
        })
    }

    fn write(
        &mut self,
        partition: Partition,
        record: RecordId,
        brokers: &mut Connections,
        ledger: &mut Ledger,
    ) -> Result<Reply<()>> {
        let Partition { topic, index, .. } = partition;
        let (id, epoch) = (self.state.producer_id, self.state.epoch);
        let sequence = self.state.sequences.entry((topic.to_owned(), index)).or_default();
        let mut batch = Batch::of(vec![ledger.record(record)]).from_producer(id, epoch, *sequence);
        batch.attributes = TRANSACTIONAL;
        let request = produce_request(topic, index, -1, batch.bytes())
            .with_transactional_id(Some(TransactionalId(text(&self.state.id))));
        let version = if self.state.generation == Generation::First { 11 } else { 12 };
        self.sent.push(record);
        let written = brokers.call(&Route::Leader(partition), |leader| {
            let response = leader.try_call(version, &request)?;
            let it = &response.responses[0].partition_responses[0];
            reply(&format!("{partition}"), it.error_code, &TRANSACTION_ERRORS, it.base_offset)
        })?;
        Ok(written.map(|offset| {
            *sequence += 1;
            ledger.appended(&[record], offset);
        }))
    }

    fn end(
        &mut self,
        commits: bool,
        route: &Route,
        brokers: &mut Connections,
        ledger: &mut Ledger,
    ) -> Result<Reply<()>> {
        let version = if self.state.generation == Generation::First { 4 } else { 5 };
        let request = self.state.end_request(commits);
        let ended = brokers.call(route, |coordinator| {
            let it = coordinator.try_call(version, &request)?;
            let next = (it.producer_id.0, it.producer_epoch);
            reply("EndTxn", it.error_code, &TRANSACTION_ERRORS, next)
        })?;
        Ok(ended.map(|(id, epoch)| {
            let records = std::mem::take(&mut self.sent);
            if commits {
                ledger.acknowledged(&records)
            } else {
                ledger.aborted(&records)
            }
            if self.state.generation == Generation::Second {
                self.continue_as(id, epoch, ledger);
            }
        }))
    }
}
