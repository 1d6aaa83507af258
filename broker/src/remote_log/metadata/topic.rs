//! Creates, appends to and reads `__remote_log_metadata`, on this broker or on the partition's leader.

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TopicName};
use kelda_client::client::text;
use kelda_config::tiered::TieredConfig;
use kelda_tiered::record::TOPIC;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use protocol_compat::hot::replication::{self, FollowerAnswer, FollowerFetch, Wanted};
use protocol_compat::ids::{
    BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid,
};

use super::Position;
use crate::core::Core;
use crate::kraft::auto_create;
use crate::net::context::{FETCH, PRODUCE};
use crate::net::nodes;
use crate::partition::each_partition::on_partition;
use crate::partition::outcome::AppendTarget;
use crate::partition::{self, Incoming, Partition, reader};
use crate::remote_log::error::check;
use crate::remote_log::rebuild::{EARLIEST, list_offset};
use crate::replica::Acks;

/// The first flexible version.
const PRODUCE_VERSION: i16 = 9;
const FETCH_BYTES: u32 = 1 << 20;
/// Below the time after which a link gives up.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);
const REPLICATION_FACTOR: &str = "rlmm.config.remote.log.metadata.topic.replication.factor";

type OnLeader<T> = Pin<Box<dyn Future<Output = Result<T, ErrorCode>>>>;

pub(super) enum Fetched {
    Records {
        records: Bytes,
        high_watermark: Offset,
    },
    /// Retention has deleted the records at the position.
    StartsAt(Offset),
    /// The log no longer has the records before the position.
    Truncated,
}

/// Creates the topic. By default it has three replicas, or as many as there are registered brokers.
pub(super) async fn create(
    core: &Rc<Core>,
    config: &TieredConfig,
    is_explained: &mut bool,
) -> Result<(), ErrorCode> {
    let image = core.image();
    let count = |brokers: usize| i16::try_from(brokers).unwrap_or(i16::MAX);
    let active = count(image.brokers().filter(|broker| broker.is_active()).count());
    let registered = count(image.brokers().count());
    let replicas = config.metadata_replication_factor.unwrap_or_else(|| registered.clamp(1, 3));
    if active < replicas {
        if !std::mem::replace(is_explained, true) {
            tracing::error!(
                "cannot create {TOPIC} with {replicas} replicas on {active} active brokers, so no \
                 segment is uploaded: start more brokers or lower {REPLICATION_FACTOR}"
            );
        }
        return Err(ErrorCode::InvalidReplicationFactor);
    }
    if replicas < 3 && config.metadata_replication_factor.is_none() && !core.config().is_alone {
        tracing::warn!(
            replicas,
            "creating {TOPIC} with fewer than 3 replicas: no more brokers are registered"
        );
    }
    let min_isr = config.metadata_min_isr.unwrap_or(if replicas < 3 { 1 } else { 2 });
    let configs = [
        ("cleanup.policy", "delete".to_owned()),
        ("retention.ms", config.metadata_retention_ms.to_string()),
        ("retention.bytes", "-1".to_owned()),
        ("min.insync.replicas", min_isr.min(replicas).to_string()),
        ("remote.storage.enable", "false".to_owned()),
        // Replicas delete their segments because of these records.
        ("unclean.leader.election.enable", "false".to_owned()),
    ];
    auto_create::create_with(core, TOPIC, (config.metadata_partitions, replicas), &configs).await
}

fn leader(
    core: &Core,
    index: PartitionIndex,
) -> Result<(BrokerId, LeaderEpoch, TopicId), ErrorCode> {
    let image = core.image();
    let topic = image.topics().by_name(TOPIC).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok((partition.leader.ok_or(ErrorCode::LeaderNotAvailable)?, partition.leader_epoch, topic.id()))
}

/// Commits one batch, and returns the offset of its last record.
pub(super) async fn append(
    core: &Rc<Core>,
    index: PartitionIndex,
    values: &[Bytes],
) -> Result<Offset, ErrorCode> {
    let (mut batch, timestamp) = (BatchBuilder::new(BatchOptions::default()), core.wall_clock());
    for value in values {
        let record = NewRecord { timestamp, value: Some(value), ..NewRecord::default() };
        batch.push(record).map_err(|error| error.code)?;
    }
    let batch = batch.build().map_err(|error| error.code)?;
    let (leader, ..) = leader(core, index)?;
    if leader == core.shared.node_id() {
        return on_partition(core, TOPIC, index, batch, append_here).await;
    }
    let partition = PartitionProduceData::default().with_index(index.0).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(TopicName(text(TOPIC)));
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(i32::try_from(COMMIT_TIMEOUT.as_millis()).unwrap_or(i32::MAX))
        .with_topic_data(vec![topic.with_partition_data(vec![partition])]);
    let response: Option<ProduceResponse> =
        nodes::ask(core, leader, (PRODUCE, PRODUCE_VERSION), &request).await;
    let response = response.and_then(|mut it| it.responses.pop()?.partition_responses.pop());
    let response = response.ok_or(ErrorCode::NetworkException)?;
    check(response.error_code)?;
    Ok(Offset(response.base_offset.saturating_add(values.len() as i64 - 1)))
}

fn append_here(core: Rc<Core>, partition: Rc<Partition>, batch: Bytes) -> OnLeader<Offset> {
    Box::pin(async move {
        if partition.isr_count.get() < partition.min_isr() {
            return Err(ErrorCode::NotEnoughReplicas);
        }
        let batch = partition::trusted_batch(batch).map_err(|error| error.code)?;
        let (target, outcome) = AppendTarget::own();
        partition::append(&core, &partition, Incoming::Batch(batch), Acks::All, target);
        drop(partition);
        let outcome = tokio::time::timeout(COMMIT_TIMEOUT, outcome).await;
        Ok(outcome.unwrap_or(Err(ErrorCode::RequestTimedOut))?.last_offset)
    })
}

/// Reads committed records without waiting for new ones.
pub(super) async fn fetch(
    core: &Rc<Core>,
    index: PartitionIndex,
    position: Position,
) -> Result<Fetched, ErrorCode> {
    let (leader, leader_epoch, topic_id) = leader(core, index)?;
    if leader == core.shared.node_id() {
        return on_partition(core, TOPIC, index, position, fetch_here).await;
    }
    // With the replica id -1, a follower's request is that of a consumer.
    let request = FollowerFetch {
        replica_id: BrokerId(-1),
        replica_epoch: BrokerEpoch(-1),
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: FETCH_BYTES.cast_signed(),
        partition_max_bytes: FETCH_BYTES.cast_signed(),
        session_id: 0,
        session_epoch: -1,
        wanted: vec![Wanted {
            place: (topic_id, index),
            leader_epoch,
            fetch_offset: position.offset,
            last_fetched_epoch: position.epoch,
            log_start_offset: Offset(-1),
            directory: DirectoryId(Uuid::nil()),
        }],
        forgotten: Vec::new(),
    };
    let body = request.encode().map_err(|_| ErrorCode::InvalidRequest)?;
    let response = nodes::send(core, leader, (FETCH, replication::VERSION), body).await;
    let response = response.and_then(|it| FollowerAnswer::parse(it).ok()?.partitions.pop());
    let response = response.ok_or(ErrorCode::NetworkException)?;
    match response.error_code {
        ErrorCode::None if response.diverging_epoch.is_some() => Ok(Fetched::Truncated),
        ErrorCode::None => Ok(Fetched::Records {
            records: response.records,
            high_watermark: response.high_watermark,
        }),
        ErrorCode::OffsetOutOfRange => {
            let start = list_offset(core, leader, (TOPIC, index), None, EARLIEST).await?;
            Ok(if start > position.offset { Fetched::StartsAt(start) } else { Fetched::Truncated })
        }
        code => Err(code),
    }
}

fn fetch_here(core: Rc<Core>, partition: Rc<Partition>, position: Position) -> OnLeader<Fetched> {
    Box::pin(async move {
        partition.high_watermark_known().await?;
        let high_watermark = {
            let replica = partition.replica.borrow();
            let log = replica.log();
            if position.offset < log.log_start_offset() {
                return Ok(Fetched::StartsAt(log.log_start_offset()));
            }
            let has_diverged = |epoch| replica.parts_from(epoch, position.offset) != Ok(None);
            if position.offset > log.staged() || position.epoch.is_some_and(has_diverged) {
                return Ok(Fetched::Truncated);
            }
            log.high_watermark()
        };
        let weak = Rc::downgrade(&partition);
        drop(partition);
        let read = |partition: &Partition| {
            let mut replica = partition.replica.borrow_mut();
            replica.log_mut().read(position.offset, FETCH_BYTES, high_watermark, true)
        };
        let slice = reader::read(&core, &weak, read).await?;
        if slice.len == 0 {
            return Ok(Fetched::Records { records: Bytes::new(), high_watermark });
        }
        let copy = move || {
            let mut bytes = vec![0; slice.len as usize];
            let count = slice.file.read_at(&mut bytes, slice.pos).ok()?;
            Some(Bytes::from(bytes).slice(..count))
        };
        let records = core.shared.pool.call_long(copy).await.ok().flatten();
        let records = records.ok_or(ErrorCode::KafkaStorageError)?;
        Ok(Fetched::Records { records, high_watermark })
    })
}
