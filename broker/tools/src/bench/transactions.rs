//! Short transactions, one after another: a few records to one partition, and the commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest, TopicName,
    TransactionalId,
};
use kelda_client::client::{Client, name_of, text};
use kelda_client::error::CliError;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
use protocol_compat::ids::{ProducerEpoch, ProducerId};
use serde_json::json;

use super::cluster::Endpoint;
use super::frames::{ProduceShape, value};
use super::{Common, TopicArgs, cluster, process};

const RETRY: Duration = Duration::from_millis(5);
/// The newest version that names topics.
const PRODUCE_VERSION: i16 = 12;

#[derive(Clone, Debug, Args)]
pub(super) struct Transactions {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    topic: TopicArgs,
    /// Number of producers, each with its own transactional id and partition.
    #[arg(long, short = 'n', default_value_t = 10)]
    producers: usize,
    /// Records per transaction.
    #[arg(long, short, default_value_t = 1)]
    records: usize,
    /// Value size in bytes.
    #[arg(long, short, default_value_t = 100)]
    size: usize,
}

struct Producer {
    id: TransactionalId,
    topic: TopicName,
    partition: i32,
    coordinator: Client,
    leader: Client,
    producer: ProducerStamp,
}

fn invalid(error: impl std::fmt::Display) -> CliError {
    CliError::Failed(error.to_string())
}

/// Asks until there is an answer that time cannot heal.
fn ask<T>(mut ask: impl FnMut() -> Result<(i16, T), CliError>) -> Result<T, CliError> {
    loop {
        let (code, answer) = ask()?;
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => return Ok(answer),
            Some(code) if code.is_retriable() => std::thread::sleep(RETRY),
            _ => return Err(CliError::Failed(name_of(code))),
        }
    }
}

impl Producer {
    fn begin(
        bootstrap: &Endpoint,
        topic: &cluster::Topic,
        partition: i32,
    ) -> Result<Self, CliError> {
        let id = TransactionalId(text(&format!("{}-{partition}", topic.name)));
        let mut client = bootstrap.client()?;
        // In version 3 a request names one id, and every broker has it.
        let find = FindCoordinatorRequest::default().with_key(id.0.clone()).with_key_type(1);
        let coordinator = ask(|| {
            let found = client.call_up_to(&find, 3)?;
            Ok((found.error_code, format!("{}:{}", found.host.as_str(), found.port)))
        })?;
        let mut coordinator = bootstrap.at(&coordinator).client()?;
        let begin = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(60_000);
        let producer = ask(|| {
            let begun = coordinator.call(&begin)?;
            Ok((begun.error_code, (begun.producer_id, begun.producer_epoch)))
        })?;
        let producer = ProducerStamp {
            id: ProducerId(producer.0.0),
            epoch: ProducerEpoch(producer.1),
            base_sequence: 0,
        };
        let leader = topic.leader(partition).ok_or_else(|| invalid("a partition has no leader"))?;
        let leader = leader.client()?;
        let topic = TopicName(text(&topic.name));
        Ok(Self { id, topic, partition, coordinator, leader, producer })
    }

    /// One transaction.
    fn run(&mut self, values: &[Bytes], is_committed: bool) -> Result<(), CliError> {
        let mut batch = BatchBuilder::new(BatchOptions {
            producer: Some(self.producer),
            transactional: true,
            ..BatchOptions::default()
        });
        for value in values {
            let record = NewRecord { value: Some(value), ..NewRecord::default() };
            batch.push(record).map_err(invalid)?;
        }
        let data = PartitionProduceData::default()
            .with_index(self.partition)
            .with_records(Some(batch.build().map_err(invalid)?));
        let topic = TopicProduceData::default()
            .with_name(self.topic.clone())
            .with_partition_data(vec![data]);
        let produce = ProduceRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic]);
        ask(|| {
            let answer = self.leader.call_up_to(&produce, PRODUCE_VERSION)?;
            let mut parts = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
            Ok((parts.next().map_or(-1, |part| part.error_code), ()))
        })?;
        let end = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer.id.0.into())
            .with_producer_epoch(self.producer.epoch.0)
            .with_committed(is_committed);
        let (id, epoch) = ask(|| {
            let ended = self.coordinator.call(&end)?;
            Ok((ended.error_code, (ended.producer_id, ended.producer_epoch)))
        })?;
        self.producer.id = ProducerId(id.0);
        self.producer.epoch = ProducerEpoch(epoch);
        Ok(())
    }
}

/// Writes batches to each partition, each in a transaction of its own, of which one in ten is aborted.
pub(super) fn write(
    bootstrap: &Endpoint,
    topic: &cluster::Topic,
    batches: usize,
    shape: &ProduceShape,
) -> Result<(), CliError> {
    let values: Vec<_> = (0..shape.records).map(|at| value(at, shape.size_bytes)).collect();
    let partitions = 0..i32::try_from(topic.partition_count()).unwrap_or(i32::MAX);
    let producers = partitions.map(|partition| Producer::begin(bootstrap, topic, partition));
    let producers = producers.collect::<Result<Vec<_>, _>>()?;
    std::thread::scope(|scope| {
        let write = |mut producer: Producer| {
            (0..batches).try_for_each(|at| producer.run(&values, at % 10 != 0))
        };
        let running: Vec<_> =
            producers.into_iter().map(|producer| scope.spawn(move || write(producer))).collect();
        let mut ended = running.into_iter().map(|one| one.join());
        ended.try_for_each(|one| one.map_err(|_| invalid("a producer thread panicked"))?)
    })
}

impl Transactions {
    pub(super) fn run(self) -> Result<(), CliError> {
        let bootstrap = self.common.endpoint()?;
        let count = i32::try_from(self.producers.max(1)).unwrap_or(i32::MAX);
        let topic = cluster::Topic::open(&bootstrap, &self.topic, count)?;
        let (ended, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let mut running = Vec::new();
        for partition in 0..count {
            let mut producer = Producer::begin(&bootstrap, &topic, partition)?;
            let (ended, stop) = (Arc::clone(&ended), Arc::clone(&stop));
            let values = vec![Bytes::from(vec![b'x'; self.size]); self.records.max(1)];
            running.push(std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    producer.run(&values, true)?;
                    ended.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<_, CliError>(())
            }));
        }
        let cpu = || process::cpu(&self.common.pid).unwrap_or_default();
        std::thread::sleep(self.common.warmup());
        let (count_begin, cpu_begin) = (ended.load(Ordering::Relaxed), cpu());
        std::thread::sleep(self.common.duration());
        let transactions = ended.load(Ordering::Relaxed) - count_begin;
        let cpu = cpu().saturating_sub(cpu_begin).as_secs_f64();
        stop.store(true, Ordering::Relaxed);
        for producer in running {
            producer.join().map_err(|_| invalid("a producer thread panicked"))??;
        }
        topic.close()?;
        let transactions = u32::try_from(transactions).map_or(f64::MAX, f64::from);
        let per_second = transactions / self.common.duration().as_secs_f64();
        let per_cpu_s = if cpu > 0.0 { transactions / cpu } else { 0.0 };
        if self.common.json {
            result!("{}", json!({ "per_second": per_second, "per_cpu_s": per_cpu_s }));
        } else if self.common.pid.is_empty() {
            result!("{per_second:.0} transactions/s");
        } else {
            result!("{per_second:.0} transactions/s; {per_cpu_s:.0} per broker CPU second");
        }
        Ok(())
    }
}
