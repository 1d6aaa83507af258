//! A transactional producer of the protocol of KIP-890, one request at a time.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use kafka_protocol::messages::TransactionalId;

use super::background::Actor;
use super::committer::long_id;
use super::consumer::read;
use super::producer::{PRODUCE_TIMEOUT_MS, value_of};
use crate::harness::is_retriable;
use crate::wire::requests::{produce_request, text};
use crate::wire::router::{Router, success};
use crate::wire::transactions::{Generation, Transactional};

/// The topic of all transactions. Each transactor has its own partition.
pub(super) const TOPIC: &str = "transactions";
/// The default of `transaction.max.timeout.ms`: no transaction expires during a cell.
const TIMEOUT_MS: i32 = 900_000;
const RECORD_BYTES: usize = 100;
const FLOOD_RECORD_BYTES: usize = 64 << 10;
/// The key type of a transactional id in FindCoordinator.
const TRANSACTION: i8 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Init,
    Write,
    End { commits: bool },
}

/// Writes one numbered record in each transaction.
#[derive(Clone)]
pub(super) struct Transactor {
    partition: i32,
    is_flood: bool,
    producer: Transactional,
    stage: Stage,
    /// Whether each ended transaction was committed.
    outcomes: Vec<bool>,
}

impl Transactor {
    /// Commits every transaction, under one id.
    pub(super) fn new(partition: i32) -> Self {
        let producer = Transactional {
            generation: Generation::Second,
            id: format!("{TOPIC}-{partition}"),
            timeout_ms: TIMEOUT_MS,
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
        };
        Self { partition, is_flood: false, producer, stage: Stage::Init, outcomes: Vec::new() }
    }

    /// Takes a new long id for each transaction, and aborts if its record is rejected. The
    /// coordinator's log thus keeps growing after the broker has begun to reject producers.
    pub(super) fn flood(partition: i32) -> Self {
        Self { is_flood: true, ..Self::new(partition) }
    }

    /// Whether the next step ends a transaction.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::End { .. })
    }

    fn value(&self, number: usize) -> Result<Vec<u8>> {
        let bytes = if self.is_flood { FLOOD_RECORD_BYTES } else { RECORD_BYTES };
        Ok(value_of(i64::try_from(number)?, bytes))
    }

    fn init(&mut self, router: &Router) -> Result<()> {
        if self.is_flood {
            let number = i64::try_from(self.outcomes.len())?;
            self.producer.id = long_id(&format!("{TOPIC}-{}", self.partition), number);
        }
        let request = self.producer.init_request(5, (-1, -1));
        let response = router.coordinator(TRANSACTION, &self.producer.id)?.try_call(5, &request)?;
        success("InitProducerId", response.error_code)?;
        self.producer.become_instance(response.producer_id.0, response.producer_epoch);
        Ok(())
    }

    fn write(&self, router: &Router) -> Result<()> {
        let mut batch = self.producer.batch(TOPIC, self.partition, "");
        batch.records[0].value = Some(self.value(self.outcomes.len())?);
        let request = produce_request(TOPIC, self.partition, -1, batch.bytes())
            .with_timeout_ms(PRODUCE_TIMEOUT_MS)
            .with_transactional_id(Some(TransactionalId(text(&self.producer.id))));
        let response = router.leader(TOPIC, self.partition)?.try_call(12, &request)?;
        success("Produce", response.responses[0].partition_responses[0].error_code)
    }

    fn end(&mut self, router: &Router, commits: bool) -> Result<()> {
        let request = self.producer.end_request(commits);
        let response = router.coordinator(TRANSACTION, &self.producer.id)?.try_call(5, &request)?;
        success("EndTxn", response.error_code)?;
        self.producer.become_instance(response.producer_id.0, response.producer_epoch);
        self.outcomes.push(commits);
        Ok(())
    }
}

impl Actor for Transactor {
    fn step(&mut self, router: &Router) -> Result<()> {
        self.stage = match self.stage {
            Stage::Init => self.init(router).map(|()| Stage::Write)?,
            Stage::Write => match self.write(router) {
                Err(error) if self.is_flood && is_retriable(&error) => {
                    Stage::End { commits: false }
                }
                written => written.map(|()| Stage::End { commits: true })?,
            },
            Stage::End { commits } => {
                self.end(router, commits)?;
                if self.is_flood { Stage::Init } else { Stage::Write }
            }
        };
        Ok(())
    }

    fn verify(&self, router: &Router) -> Result<u64> {
        let (_, records) = read(router, TOPIC, self.partition)?;
        let mut records = records.into_iter();
        let mut count = 0;
        for (number, _) in self.outcomes.iter().enumerate().filter(|(_, commits)| **commits) {
            let record =
                records.next().with_context(|| format!("transaction {number} is missing"))?;
            let is_expected = record.value == Some(self.value(number)?);
            ensure!(is_expected, "offset {} is not transaction {number}", record.offset);
            count += 1;
        }
        // Only transactions that ended after this copy of the actor was made may follow.
        let next = self.value(self.outcomes.len())?;
        if let Some(record) = records.find(|it| it.value.as_ref() < Some(&next)) {
            bail!("the record at offset {} is aborted or a duplicate", record.offset);
        }
        Ok(count)
    }
}
