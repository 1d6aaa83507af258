//! A client that routes requests to leaders and coordinators, for clusters that are failing.
//!
//! Each method makes one attempt and returns an error for a broken connection or an error code.
//! Callers retry reads with [`crate::harness::eventually`], and writes with
//! [`crate::harness::retry_write`].

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, DeleteTopicsRequest,
    ElectLeadersRequest, FetchRequest, FindCoordinatorRequest, GroupId, MetadataRequest,
    MetadataResponse, OffsetCommitRequest, OffsetFetchRequest,
};
use protocol_compat::ErrorCode;
use protocol_compat::ids::Uuid;

use super::Client;
use super::batch::{Record, is_intact};
use super::requests::{committed_of, fetch_request, list_offsets_request, text, topic_name};

/// Connects to a set of brokers.
#[derive(Debug)]
pub struct Router {
    addresses: Vec<String>,
    next: AtomicUsize,
    timeout: Duration,
}

/// An error code in a response.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("{api} returned error code {code}")]
pub struct ResponseError {
    api: String,
    pub(crate) code: i16,
}

impl ResponseError {
    /// The error for which a stock client takes a response, such as a partition without a leader.
    #[must_use]
    pub fn new(api: &str, code: ErrorCode) -> Self {
        Self { api: api.to_owned(), code: code.code() }
    }
}

/// Turns an error code into an error.
pub fn success(api: &str, code: i16) -> Result<()> {
    ensure!(code == 0, ResponseError { api: api.to_owned(), code });
    Ok(())
}

/// A CreateTopics request with the replicas of each partition.
#[must_use]
pub fn create_request(
    topic: &str,
    assignment: &[&[i32]],
    configs: &[(&str, &str)],
) -> CreateTopicsRequest {
    let assignments = (0..).zip(assignment).map(|(index, replicas)| {
        CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids(replicas.iter().copied().map(BrokerId).collect())
    });
    let configs = configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name(topic))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.collect())
        .with_configs(configs.collect());
    CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000)
}

/// A DeleteTopics request, up to version 5.
#[must_use]
pub fn delete_request(topic: &str) -> DeleteTopicsRequest {
    DeleteTopicsRequest::default().with_topic_names(vec![topic_name(topic)]).with_timeout_ms(30_000)
}

impl Router {
    /// A client with these bootstrap servers.
    #[must_use]
    pub fn new(addresses: Vec<String>) -> Self {
        Self { addresses, next: AtomicUsize::new(0), timeout: Duration::from_secs(20) }
    }

    /// Sets the request timeout.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    fn connect(&self, address: &str) -> Result<Client> {
        Client::connect(address)?.with_patience(self.timeout)
    }

    /// Connects to the next bootstrap server that accepts connections.
    pub fn any(&self) -> Result<Client> {
        let count = self.addresses.len();
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        (first..first + count)
            .find_map(|index| self.connect(&self.addresses[index % count]).ok())
            .ok_or_else(|| io::Error::other("no broker accepts connections").into())
    }

    /// The metadata of all topics.
    pub fn metadata(&self) -> Result<MetadataResponse> {
        self.any()?.try_call(12, &MetadataRequest::default().with_topics(None))
    }

    /// The leader, replicas and ISR of a partition.
    pub fn partition(&self, topic: &str, index: i32) -> Result<MetadataResponsePartition> {
        find_partition(&self.any()?.try_metadata(12, &[topic])?, index).cloned()
    }

    /// Succeeds if every broker reports a leader and a full ISR for every partition.
    pub fn all_in_sync(&self) -> Result<()> {
        for address in &self.addresses {
            let request = MetadataRequest::default().with_topics(None);
            for topic in self.connect(address)?.try_call(12, &request)?.topics {
                for it in &topic.partitions {
                    let is_full = it.isr_nodes.len() == it.replica_nodes.len();
                    ensure!(it.leader_id.0 > 0 && is_full, "{address}: {:?} {it:?}", topic.name);
                }
            }
        }
        Ok(())
    }

    /// Connects to the leader of a partition.
    pub fn leader(&self, topic: &str, index: i32) -> Result<Client> {
        let metadata = self.any()?.try_metadata(12, &[topic])?;
        let leader = find_partition(&metadata, index)?.leader_id;
        let broker = metadata.brokers.iter().find(|broker| broker.node_id == leader);
        let broker =
            broker.ok_or_else(|| ResponseError::new("Metadata", ErrorCode::LeaderNotAvailable));
        let broker = broker.with_context(|| format!("{topic}-{index} has no leader"))?;
        self.connect(&format!("{}:{}", broker.host, broker.port))
    }

    /// Connects to the coordinator of a group (key type 0), transactional id (1) or share
    /// partition (2).
    pub fn coordinator(&self, key_type: i8, key: &str) -> Result<Client> {
        let request = FindCoordinatorRequest::default()
            .with_key_type(key_type)
            .with_coordinator_keys(vec![text(key)]);
        let found = self.any()?.try_call(6, &request)?.coordinators.remove(0);
        success("FindCoordinator", found.error_code)?;
        self.connect(&format!("{}:{}", found.host, found.port))
    }

    /// Creates a topic with the replicas of each partition, and returns its id.
    pub fn create(
        &self,
        topic: &str,
        assignment: &[&[i32]],
        configs: &[(&str, &str)],
    ) -> Result<Uuid> {
        let response = self.any()?.try_call(7, &create_request(topic, assignment, configs))?;
        success("CreateTopics", response.topics[0].error_code)?;
        Ok(response.topics[0].topic_id)
    }

    /// Deletes a topic if it exists.
    pub fn delete(&self, topic: &str) -> Result<()> {
        const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
        match self.any()?.try_call(5, &delete_request(topic))?.responses[0].error_code {
            UNKNOWN_TOPIC_OR_PARTITION => Ok(()),
            code => success("DeleteTopics", code),
        }
    }

    /// Starts a reassignment.
    pub fn reassign(&self, topic: &str, index: i32, replicas: &[i32]) -> Result<()> {
        let topic = ReassignableTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![reassignment(index, replicas)]);
        self.reassign_topics(vec![topic])
    }

    fn reassign_topics(&self, topics: Vec<ReassignableTopic>) -> Result<()> {
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics);
        let response = self.any()?.try_call(0, &request)?;
        success("AlterPartitionReassignments", response.error_code)?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|it| success("AlterPartitionReassignments", it.error_code))
    }

    /// Asks for `node` to lead every partition that it has a replica of. Succeeds if it leads all
    /// of them already.
    pub fn lead_all(&self, node: i32) -> Result<()> {
        self.lead(|_, _| Some(node)).with_context(|| format!("node {node} does not lead yet"))
    }

    /// As [`Self::lead_all`], for the leader that a function names for a topic and a partition.
    pub(crate) fn lead(&self, leader_of: impl Fn(&str, i32) -> Option<i32>) -> Result<()> {
        let (mut reassignments, mut elections) = (Vec::new(), Vec::new());
        for topic in self.metadata()?.topics {
            let name = topic.name.context("a topic has no name")?;
            let moves = topic.partitions.iter().filter_map(|it| {
                let index = it.partition_index;
                let node = leader_of(&name, index).filter(|node| *node != it.leader_id.0)?;
                let mut replicas: Vec<_> = it.replica_nodes.iter().map(|id| id.0).collect();
                let place = replicas.iter().position(|id| *id == node)?;
                replicas.rotate_left(place);
                Some((index, reassignment(index, &replicas)))
            });
            let (indexes, partitions): (Vec<_>, Vec<_>) = moves.unzip();
            if !indexes.is_empty() {
                let topic = ReassignableTopic::default().with_name(name.clone());
                reassignments.push(topic.with_partitions(partitions));
                elections
                    .push(TopicPartitions::default().with_topic(name).with_partitions(indexes));
            }
        }
        if !elections.is_empty() {
            self.reassign_topics(reassignments)?;
            let request = ElectLeadersRequest::default().with_topic_partitions(Some(elections));
            let response = self.any()?.try_call(2, &request)?;
            return Err(ResponseError::new("Metadata", ErrorCode::PreferredLeaderNotAvailable))
                .with_context(|| format!("an election is pending: {response:?}"));
        }
        Ok(())
    }

    /// Commits a group's offset for partition 0 of a topic.
    pub fn commit(&self, group: &str, topic: &str, offset: i64) -> Result<()> {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(vec![topic]);
        let response = self.coordinator(0, group)?.try_call(8, &request)?;
        success("OffsetCommit", response.topics[0].partitions[0].error_code)
    }

    /// The committed offset of a group that consumes one partition.
    pub fn committed(&self, group: &str) -> Result<Option<i64>> {
        let request =
            OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
        let response = self.coordinator(0, group)?.try_call(7, &request)?;
        success("OffsetFetch", response.error_code)?;
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        Ok(partition.map(|partition| partition.committed_offset))
    }
}

fn reassignment(index: i32, replicas: &[i32]) -> ReassignablePartition {
    ReassignablePartition::default()
        .with_partition_index(index)
        .with_replicas(Some(replicas.iter().copied().map(BrokerId).collect()))
}

fn find_partition(metadata: &MetadataResponse, index: i32) -> Result<&MetadataResponsePartition> {
    let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    let unknown = || ResponseError::new("Metadata", ErrorCode::UnknownTopicOrPartition);
    partitions
        .find(|it| it.partition_index == index)
        .ok_or_else(unknown)
        .context("unknown topic or partition")
}

impl Client {
    /// The offset that ListOffsets returns for a timestamp, or for -1 (latest) or -2 (earliest).
    pub fn try_offset(&mut self, topic: &str, index: i32, timestamp: i64) -> Result<i64> {
        let response = self.try_call(7, &list_offsets_request(topic, index, timestamp))?;
        let partition = &response.topics[0].partitions[0];
        success("ListOffsets", partition.error_code)?;
        Ok(partition.offset)
    }

    /// Fetches one partition. A corrupt batch is an error, as it is for a stock consumer.
    pub fn try_fetch(&mut self, version: i16, request: &FetchRequest) -> Result<PartitionData> {
        let mut response = self.try_call(version, request)?;
        success("Fetch", response.error_code)?;
        let partition = response.responses.remove(0).partitions.remove(0);
        success("Fetch", partition.error_code)?;
        ensure!(is_intact(partition.records.as_deref().unwrap_or_default()), "corrupt batch");
        Ok(partition)
    }

    /// Reads a partition from its log start offset to its high watermark or, with
    /// `read_committed`, its last stable offset. Returns the final position and the records.
    pub fn try_read(
        &mut self,
        topic: &str,
        index: i32,
        read_committed: bool,
    ) -> Result<(i64, Vec<Record>)> {
        // A new leader rejects this request until its high watermark is current.
        self.try_offset(topic, index, -1)?;
        let (mut position, mut all) = (self.try_offset(topic, index, -2)?, Vec::new());
        loop {
            let request = fetch_request(topic, index, position);
            let data = self.try_fetch(12, &request.with_isolation_level(read_committed.into()))?;
            let end = if read_committed { data.last_stable_offset } else { data.high_watermark };
            if position >= end {
                return Ok((position, all));
            }
            let (next, records) = committed_of(&data, position);
            ensure!(next > position, "Fetch makes no progress at offset {position}");
            position = next;
            all.extend(records);
        }
    }
}
