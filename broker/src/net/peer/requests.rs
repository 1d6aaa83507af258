//! Builds the requests for a partition's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FetchRequest, ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    ProduceRequest, TopicName, TransactionalId,
};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::hot::replication::{FollowerFetch, Place, Wanted};
use protocol_compat::ids::{
    BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid,
};

use super::check;
use crate::net::link::PeerError;

/// The replica id of a request that comes from no follower.
pub(crate) const CONSUMER: BrokerId = BrokerId(-1);
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const EARLIEST_LOCAL: i64 = -4;
/// The size of a consumer's Fetch.
pub(crate) const FETCH_BYTES: i32 = 1 << 20;

/// A partition of another broker. Some APIs name its topic, and others give the id.
#[derive(Clone, Debug)]
pub(crate) struct PeerPartition {
    pub(crate) topic: Arc<str>,
    pub(crate) topic_id: TopicId,
    pub(crate) index: PartitionIndex,
    /// The leader rejects a request of another epoch.
    pub(crate) leader_epoch: LeaderEpoch,
}

impl PeerPartition {
    fn name(&self) -> TopicName {
        TopicName(text(&self.topic))
    }

    pub(crate) fn offset_query(&self, timestamp: i64) -> Vec<ListOffsetsTopic> {
        let partition = ListOffsetsPartition::default()
            .with_partition_index(self.index.0)
            .with_current_leader_epoch(self.leader_epoch.0)
            .with_timestamp(timestamp);
        vec![ListOffsetsTopic::default().with_name(self.name()).with_partitions(vec![partition])]
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProduceOptions {
    /// The newest version to negotiate. Versions after 12 no longer name the topic.
    pub(crate) version: i16,
    /// Without this, the leader responds once it has the records.
    pub(crate) awaits_commit: bool,
    pub(crate) timeout: Duration,
}

pub(super) fn produce(
    to: &PeerPartition,
    records: Bytes,
    options: ProduceOptions,
) -> ProduceRequest {
    let partition =
        PartitionProduceData::default().with_index(to.index.0).with_records(Some(records));
    let topic = TopicProduceData::default().with_name(to.name());
    ProduceRequest::default()
        .with_acks(if options.awaits_commit { -1 } else { 1 })
        .with_timeout_ms(i32::try_from(options.timeout.as_millis()).unwrap_or(i32::MAX))
        .with_topic_data(vec![topic.with_partition_data(vec![partition])])
}

/// A Fetch without a session, that does not wait, and that takes up to [`FETCH_BYTES`].
pub(crate) fn fetch(
    replica: (BrokerId, BrokerEpoch),
    wanted: Vec<Wanted>,
    forgotten: Vec<Place>,
) -> FollowerFetch {
    FollowerFetch {
        replica_id: replica.0,
        replica_epoch: replica.1,
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: FETCH_BYTES,
        partition_max_bytes: FETCH_BYTES,
        session_id: 0,
        session_epoch: -1,
        wanted,
        forgotten,
    }
}

pub(super) fn consumer_fetch(
    from: &PeerPartition,
    fetch_offset: Offset,
    last_fetched_epoch: Option<LeaderEpoch>,
) -> Result<Bytes, PeerError> {
    let wanted = Wanted {
        place: (from.topic_id, from.index),
        leader_epoch: from.leader_epoch,
        fetch_offset,
        last_fetched_epoch,
        log_start_offset: Offset(-1),
        directory: DirectoryId(Uuid::nil()),
    };
    let request = fetch((CONSUMER, BrokerEpoch(-1)), vec![wanted], Vec::new());
    request.encode().map_err(|_| PeerError::Malformed)
}

pub(crate) fn list_offsets(replica: BrokerId, topics: Vec<ListOffsetsTopic>) -> ListOffsetsRequest {
    ListOffsetsRequest::default().with_replica_id(replica.0.into()).with_topics(topics)
}

/// The result of a request for one partition.
pub(crate) fn offset_of(mut response: ListOffsetsResponse) -> Result<Offset, PeerError> {
    let found = response.topics.pop().and_then(|mut it| it.partitions.pop());
    let found = found.ok_or(PeerError::Malformed)?;
    check(found.error_code)?;
    if found.offset >= 0 {
        Ok(Offset(found.offset))
    } else {
        Err(ErrorCode::OffsetNotAvailable.into())
    }
}

pub(super) fn offset_for_leader_epoch(
    replica: BrokerId,
    of: &PeerPartition,
    epoch: LeaderEpoch,
) -> OffsetForLeaderEpochRequest {
    let partition = OffsetForLeaderPartition::default()
        .with_partition(of.index.0)
        .with_current_leader_epoch(of.leader_epoch.0)
        .with_leader_epoch(epoch.0);
    let topic = OffsetForLeaderTopic::default().with_topic(of.name());
    OffsetForLeaderEpochRequest::default()
        .with_replica_id(replica.0.into())
        .with_topics(vec![topic.with_partitions(vec![partition])])
}

/// A topic's name and a partition's index in another cluster.
type Foreign = (Arc<str>, i32);

/// The last version that names topics. Brokers before Kafka 2.8 have no topic ids.
pub(crate) const FOREIGN_FETCH_VERSION: i16 = 12;
/// Below the silence after which a connection to another cluster is closed.
const FOREIGN_TIMEOUT_MS: i32 = 10_000;

/// A consumer's Fetch from another cluster, of uncommitted records too.
pub(crate) struct ForeignFetch {
    /// The id and the epoch.
    pub(crate) session: (i32, i32),
    pub(crate) max_wait_ms: i32,
    pub(crate) max_bytes: usize,
    pub(crate) partition_bytes: usize,
    /// With the leader epoch and the offset.
    pub(crate) wanted: Vec<(Foreign, i32, Offset)>,
    pub(crate) forgotten: Vec<Foreign>,
}

impl ForeignFetch {
    /// Without a session and without a wait.
    pub(crate) fn once(wanted: Vec<(Foreign, i32, Offset)>, max_bytes: usize) -> Self {
        let (partition_bytes, forgotten) = (max_bytes, Vec::new());
        Self { session: (0, -1), max_wait_ms: 0, max_bytes, partition_bytes, wanted, forgotten }
    }

    pub(crate) fn request(&self, version: i16) -> FetchRequest {
        let size = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX);
        let topics = self.wanted.chunk_by(|a, b| a.0.0 == b.0.0).map(|wanted| {
            let partitions = wanted.iter().map(|((_, index), epoch, offset)| {
                FetchPartition::default()
                    .with_partition(*index)
                    .with_current_leader_epoch(*epoch)
                    .with_fetch_offset(offset.0)
                    .with_partition_max_bytes(size(self.partition_bytes))
            });
            FetchTopic::default()
                .with_topic(TopicName(text(&wanted[0].0.0)))
                .with_partitions(partitions.collect())
        });
        let forgotten = self.forgotten.chunk_by(|a, b| a.0 == b.0).map(|all| {
            let topic = ForgottenTopic::default().with_topic(TopicName(text(&all[0].0)));
            topic.with_partitions(all.iter().map(|(_, index)| *index).collect())
        });
        let request = FetchRequest::default()
            .with_max_wait_ms(self.max_wait_ms)
            .with_min_bytes(1)
            .with_max_bytes(size(self.max_bytes))
            .with_topics(topics.collect());
        if version < 7 {
            return request;
        }
        let request = request.with_session_id(self.session.0).with_session_epoch(self.session.1);
        request.with_forgotten_topics_data(forgotten.collect())
    }
}

/// One of the special offsets of partitions, each with its leader epoch.
pub(crate) fn foreign_offsets(partitions: &[(Foreign, i32)], timestamp: i64) -> ListOffsetsRequest {
    let topics = partitions.chunk_by(|a, b| a.0.0 == b.0.0).map(|all| {
        let partitions = all.iter().map(|((_, index), epoch)| {
            let partition = ListOffsetsPartition::default().with_partition_index(*index);
            partition.with_current_leader_epoch(*epoch).with_timestamp(timestamp)
        });
        ListOffsetsTopic::default()
            .with_name(TopicName(text(&all[0].0.0)))
            .with_partitions(partitions.collect())
    });
    list_offsets(CONSUMER, topics.collect())
}

/// One batch with `acks=all`.
pub(crate) fn foreign_produce(
    (topic, index): &Foreign,
    transactional_id: Option<&str>,
    records: Bytes,
) -> ProduceRequest {
    let partition = PartitionProduceData::default().with_index(*index).with_records(Some(records));
    let topic = TopicProduceData::default().with_name(TopicName(text(topic)));
    ProduceRequest::default()
        .with_transactional_id(transactional_id.map(|id| TransactionalId(text(id))))
        .with_acks(-1)
        .with_timeout_ms(FOREIGN_TIMEOUT_MS)
        .with_topic_data(vec![topic.with_partition_data(vec![partition])])
}
