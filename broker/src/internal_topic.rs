//! Appends to and reads a topic that holds state for every broker, on this broker or on the
//! partition's leader.

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, ProduceRequest, ProduceResponse, TopicName,
};
use kafka_protocol::protocol::Request;
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::hot::replication::{self, FollowerAnswer, FollowerFetch, Wanted};
use protocol_compat::ids::{
    BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid,
};
use storage::log::Appended;

use crate::core::Core;
use crate::net::context::{FETCH, PRODUCE};
use crate::net::nodes;
use crate::partition::each_partition::{OnPartition, on_partition};
use crate::partition::{Partition, reader};

/// The first flexible version.
const PRODUCE_VERSION: i16 = 9;
const FETCH_BYTES: u32 = 1 << 20;
/// Below the time after which a link gives up.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);
const LIST_OFFSETS_VERSION: i16 = 8;
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const LATEST: i64 = -1;

pub(crate) type OnLeader<T> = Pin<Box<dyn Future<Output = Result<T, ErrorCode>>>>;

pub(crate) enum Fetched {
    Records {
        records: Bytes,
        high_watermark: Offset,
    },
    /// Retention has deleted the records at the position.
    StartsAt(Offset),
    /// The log no longer has the records before the position.
    Truncated,
}

/// Where the next read continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Position {
    pub(crate) offset: Offset,
    /// The leader epoch of the last batch, by which the leader detects a truncation.
    pub(crate) epoch: Option<LeaderEpoch>,
}

/// The error of a response's code.
pub(crate) fn check(code: i16) -> Result<(), ErrorCode> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(code),
    }
}

pub(crate) fn leader(
    core: &Core,
    (topic, index): (&str, PartitionIndex),
) -> Result<(BrokerId, LeaderEpoch, TopicId), ErrorCode> {
    let image = core.image();
    let topic = image.topics().by_name(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok((partition.leader.ok_or(ErrorCode::LeaderNotAvailable)?, partition.leader_epoch, topic.id()))
}

/// Commits one batch, and returns its base offset. `here` appends it if this broker is the leader.
pub(crate) async fn append(
    core: &Rc<Core>,
    (topic, index): (&str, PartitionIndex),
    batch: Bytes,
    here: OnPartition<Bytes, Appended>,
) -> Result<Offset, ErrorCode> {
    let (leader, ..) = leader(core, (topic, index))?;
    if leader == core.shared.node_id() {
        let outcome =
            tokio::time::timeout(COMMIT_TIMEOUT, on_partition(core, topic, index, batch, here))
                .await;
        return Ok(outcome.unwrap_or(Err(ErrorCode::RequestTimedOut))?.base_offset);
    }
    let partition = PartitionProduceData::default().with_index(index.0).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(TopicName(text(topic)));
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(i32::try_from(COMMIT_TIMEOUT.as_millis()).unwrap_or(i32::MAX))
        .with_topic_data(vec![topic.with_partition_data(vec![partition])]);
    let response: Option<ProduceResponse> =
        nodes::ask(core, leader, (PRODUCE, PRODUCE_VERSION), &request).await;
    let response = response.and_then(|mut it| it.responses.pop()?.partition_responses.pop());
    let response = response.ok_or(ErrorCode::NetworkException)?;
    check(response.error_code)?;
    Ok(Offset(response.base_offset))
}

/// Reads committed records without waiting for new ones.
pub(crate) async fn fetch(
    core: &Rc<Core>,
    partition: (&str, PartitionIndex),
    position: Position,
) -> Result<Fetched, ErrorCode> {
    fetch_with(core, partition, position, |core, partition, position| {
        Box::pin(async move {
            partition.high_watermark_known().await?;
            fetch_here(core, partition, position).await
        })
    })
    .await
}

/// As [`fetch`], even if this broker is a new leader whose high watermark may be outdated.
pub(crate) async fn fetch_unconfirmed(
    core: &Rc<Core>,
    partition: (&str, PartitionIndex),
    position: Position,
) -> Result<Fetched, ErrorCode> {
    fetch_with(core, partition, position, fetch_here).await
}

async fn fetch_with(
    core: &Rc<Core>,
    (topic, index): (&str, PartitionIndex),
    position: Position,
    here: OnPartition<Position, Fetched>,
) -> Result<Fetched, ErrorCode> {
    let (leader, leader_epoch, topic_id) = leader(core, (topic, index))?;
    if leader == core.shared.node_id() {
        return on_partition(core, topic, index, position, here).await;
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
            let start = list_offset(core, leader, (topic, index), None, EARLIEST).await?;
            Ok(if start > position.offset { Fetched::StartsAt(start) } else { Fetched::Truncated })
        }
        code => Err(code),
    }
}

fn fetch_here(core: Rc<Core>, partition: Rc<Partition>, position: Position) -> OnLeader<Fetched> {
    Box::pin(async move {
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

/// Asks another broker for one of the special offsets of a partition that it leads.
pub(crate) async fn list_offset(
    core: &Rc<Core>,
    leader: BrokerId,
    (topic, index): (&str, PartitionIndex),
    epoch: Option<LeaderEpoch>,
    timestamp: i64,
) -> Result<Offset, ErrorCode> {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(index.0)
        .with_current_leader_epoch(epoch.map_or(-1, |epoch| epoch.0))
        .with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(TopicName(text(topic)));
    // A follower's latest offset would be the log end offset.
    let replica = if timestamp == LATEST { -1 } else { core.shared.node_id().0 };
    let request = ListOffsetsRequest::default()
        .with_replica_id(replica.into())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response: Option<ListOffsetsResponse> =
        nodes::ask(core, leader, (ListOffsetsRequest::KEY, LIST_OFFSETS_VERSION), &request).await;
    let found = response.and_then(|mut it| it.topics.pop()?.partitions.pop());
    let found = found.ok_or(ErrorCode::NetworkException)?;
    check(found.error_code)?;
    if found.offset >= 0 { Ok(Offset(found.offset)) } else { Err(ErrorCode::OffsetNotAvailable) }
}
