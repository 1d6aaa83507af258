//! The clients of an operator episode. They work in rounds, so that they cost nothing in between.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use fastrand::Rng;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};

use super::connections::{Connections, Route};
use super::ledger::{Ledger, Partition};
use super::producers::{IdempotentProducer, TransactionalProducer};
use super::retry;
use crate::wire::batch::Record;
use crate::wire::requests::{text, topic_name};
use crate::wire::router::{Router, success};
use crate::wire::transactions::Generation;

/// Has a replica on every node.
pub(super) const EVENTS: Partition = Partition { topic: "events", index: 0, is_compacted: false };
/// Has a replica on every node.
pub(super) const TABLE: Partition = Partition { topic: "table", index: 0, is_compacted: true };
/// Exists only in procedures that create it, with the replicas that they need. It gets no
/// transactions, so that no transaction waits for it.
pub(super) const EXTRA: Partition = Partition { topic: "extra", index: 0, is_compacted: false };

const GROUP: &str = "readers";
/// The pause between rounds, or between attempts, while the operator works.
const PACE: Duration = Duration::from_millis(300);

/// Producers and a committing group, with their ledger.
pub(super) struct Clients {
    pub(super) ledger: Ledger,
    /// The partitions that are written and checked.
    pub(super) partitions: Vec<Partition>,
    brokers: Connections,
    idempotent: Vec<IdempotentProducer>,
    transactional: Vec<TransactionalProducer>,
    /// The last offset that the group tried to commit.
    offset: i64,
    random: Rng,
}

impl Clients {
    pub(super) fn new(addresses: Vec<String>, random: Rng) -> Self {
        let mut clients = Self {
            ledger: Ledger::default(),
            partitions: vec![EVENTS, TABLE],
            brokers: Connections::new(addresses),
            idempotent: Vec::new(),
            transactional: Vec::new(),
            offset: 0,
            random,
        };
        clients.add_producers();
        clients
    }

    pub(super) fn router(&self) -> &Router {
        &self.brokers.router
    }

    /// Adds one producer of each kind. The transaction protocol is drawn at random.
    pub(super) fn add_producers(&mut self) {
        let count = self.idempotent.len();
        self.idempotent.push(IdempotentProducer::new(format!("idempotent-{count}"), &self.ledger));
        let generation = if self.random.bool() { Generation::First } else { Generation::Second };
        let name = format!("transactional-{count}-{generation:?}");
        self.transactional.push(TransactionalProducer::new(name, generation, &self.ledger));
    }

    /// Every client writes `rounds` times. Some transactions stay open.
    pub(super) fn work(&mut self, rounds: u32) -> Result<()> {
        for _ in 0..rounds {
            self.plan_round();
            self.complete()?;
        }
        // Remembers the epochs. Only `check` waits for a broker with stale metadata.
        self.brokers.check_leader_epochs().ok();
        Ok(())
    }

    /// Runs `action` while the clients work, and lets them complete their round afterwards.
    pub(super) fn during<T>(&mut self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let result = std::thread::scope(|scope| {
            let (stop, stopped) = mpsc::channel::<()>();
            let clients = &mut *self;
            let load = scope.spawn(move || {
                clients.plan_round();
                loop {
                    let is_complete = clients.advance().is_ok();
                    if stopped.recv_timeout(PACE) != Err(RecvTimeoutError::Timeout) {
                        return;
                    }
                    if is_complete {
                        clients.plan_round();
                    }
                }
            });
            let result = action();
            drop(stop);
            load.join().map_err(|_| anyhow!("the clients panicked")).and(result)
        })?;
        self.complete().map(|()| result)
    }

    /// Leaves every transactional producer inside a transaction.
    pub(super) fn open_transactions(&mut self) -> Result<()> {
        for producer in &mut self.transactional {
            producer.plan(&[EVENTS, TABLE], &mut self.ledger, &mut self.random);
        }
        self.complete()
    }

    /// Commits or aborts the open transactions.
    pub(super) fn end_transactions(&mut self, commits: bool) -> Result<()> {
        self.transactional.iter_mut().for_each(|producer| producer.plan_end(commits));
        self.complete()
    }

    /// Deletes the idempotent producers' keys from the compacted topic.
    pub(super) fn delete_keys(&mut self) -> Result<()> {
        self.idempotent.iter_mut().for_each(|it| it.plan_tombstones(TABLE, &mut self.ledger));
        self.complete()
    }

    /// Restarts the transactional applications, and forgets every epoch that a client has seen.
    pub(super) fn forget_epochs(&mut self) {
        self.transactional.iter_mut().for_each(|producer| producer.restart(&mut self.ledger));
        self.ledger.forget_producer_epochs();
        self.brokers.forget_leader_epochs();
    }

    fn plan_round(&mut self) {
        let Self { ledger, random, .. } = self;
        self.idempotent.iter_mut().for_each(|it| it.plan(&self.partitions, ledger, random));
        for producer in &mut self.transactional {
            if random.u8(..8) == 0 {
                producer.restart(ledger);
            }
            producer.plan(&[EVENTS, TABLE], ledger, random);
            if random.u8(..4) > 0 {
                producer.plan_end(random.u8(..3) > 0);
            }
        }
        self.offset += 1;
    }

    fn complete(&mut self) -> Result<()> {
        let completed = retry(|| self.advance().or_else(|error| self.stop_at_anomaly(error)));
        self.ledger.ensure_no_anomaly()?;
        completed.context("the clients make no progress")
    }

    fn stop_at_anomaly(&self, error: anyhow::Error) -> Result<()> {
        if self.ledger.ensure_no_anomaly().is_ok() { Err(error) } else { Ok(()) }
    }

    /// Lets every client send until it is done or a request fails.
    fn advance(&mut self) -> Result<()> {
        let mut result = self.commit();
        let Self { brokers, ledger, .. } = self;
        for producer in &mut self.idempotent {
            let advanced = producer.advance(brokers, ledger);
            result = result.and(advanced);
        }
        for producer in &mut self.transactional {
            let advanced = producer.advance(brokers, ledger);
            result = result.and(advanced);
        }
        result
    }

    /// Checks the group's offset and commits the next one.
    fn commit(&mut self) -> Result<()> {
        let (floor, offset) = (self.ledger.commit_floor(), self.offset);
        if floor == Some(offset) {
            return Ok(());
        }
        let group = GroupId(text(GROUP));
        let fetch = OffsetFetchRequest::default().with_group_id(group.clone()).with_topics(None);
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(EVENTS.topic))
            .with_partitions(vec![partition]);
        let commit = OffsetCommitRequest::default().with_group_id(group).with_topics(vec![topic]);
        self.brokers.call(&Route::Group(GROUP), |coordinator| {
            let response = coordinator.try_call(7, &fetch)?;
            success("OffsetFetch", response.error_code)?;
            let found = response.topics.first().and_then(|topic| topic.partitions.first());
            let found = found.map(|partition| partition.committed_offset);
            if found < floor {
                self.ledger.anomaly(format!("the group committed {floor:?} and has {found:?}"));
            }
            let response = coordinator.try_call(8, &commit)?;
            success("OffsetCommit", response.topics[0].partitions[0].error_code)
        })?;
        self.ledger.committed(offset);
        Ok(())
    }

    /// Fails if the leader epoch of a partition stays below one that a client has seen.
    pub(super) fn check_leader_epochs(&mut self) -> Result<()> {
        retry(|| self.brokers.check_leader_epochs())
    }

    /// Ends all transactions, and compares every partition with the ledger.
    pub(super) fn check(&mut self) -> Result<()> {
        let commits = self.random.u8(..4) > 0;
        self.end_transactions(commits)?;
        self.brokers.close_all();
        for partition in self.partitions.clone() {
            let records = self.read(partition)?;
            self.ledger.check(partition, &records).with_context(|| partition.to_string())?;
        }
        Ok(())
    }

    /// Reads the committed records of a partition that has no open transaction.
    pub(super) fn read(&mut self, partition: Partition) -> Result<Vec<Record>> {
        let Partition { topic, index, .. } = partition;
        let records = retry(|| {
            self.brokers.call(&Route::Leader(partition), |leader| {
                let end = leader.try_offset(topic, index, -1)?;
                let (position, records) = leader.try_read(topic, index, true)?;
                ensure!(position >= end, "a transaction hangs at offset {position} of {end}");
                Ok(records)
            })
        });
        records.with_context(|| format!("{partition} cannot be read"))
    }
}
