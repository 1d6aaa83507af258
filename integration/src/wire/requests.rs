//! The requests that most tests send, with few words.

use anyhow::Result;
use bytes::Bytes;
use controller::broker_features;
use kafka_protocol::messages::broker_registration_request::{Feature, Listener};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    BrokerId, BrokerRegistrationRequest, DeleteRecordsRequest, FetchRequest, ListOffsetsRequest,
    MetadataRequest, MetadataResponse, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ids::Uuid;

use super::Client;
use super::batch::{CONTROL, Header, Record, read};

/// A text as the protocol crate wants it.
#[must_use]
pub fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

/// A topic name as the protocol crate wants it.
#[must_use]
pub fn topic_name(value: &str) -> TopicName {
    TopicName(text(value))
}

/// A Produce request of one partition.
#[must_use]
pub fn produce_request(topic: &str, partition: i32, acks: i16, records: Vec<u8>) -> ProduceRequest {
    let data =
        PartitionProduceData::default().with_index(partition).with_records(Some(records.into()));
    let topic =
        TopicProduceData::default().with_name(topic_name(topic)).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(acks).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

/// The registration of a broker that clients reach at this port of loopback, with one log directory.
#[must_use]
pub fn broker_registration(
    id: i32,
    cluster_id: &str,
    port: u16,
    directory: Uuid,
) -> BrokerRegistrationRequest {
    let features = broker_features().map(|(name, min, max)| {
        Feature::default()
            .with_name(text(name))
            .with_min_supported_version(min)
            .with_max_supported_version(max)
    });
    let listener = Listener::default()
        .with_name(text("PLAINTEXT"))
        .with_host(text("127.0.0.1"))
        .with_port(port);
    BrokerRegistrationRequest::default()
        .with_broker_id(BrokerId(id))
        .with_cluster_id(text(cluster_id))
        .with_incarnation_id(Uuid::new_v4())
        .with_listeners(vec![listener])
        .with_features(features.collect())
        .with_rack(None)
        .with_log_dirs(vec![directory])
        .with_previous_broker_epoch(-1)
}

/// A Fetch request of one partition, that answers at once, without a session.
#[must_use]
pub fn fetch_request(topic: &str, partition: i32, offset: i64) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_current_leader_epoch(-1)
        .with_last_fetched_epoch(-1)
        .with_log_start_offset(-1)
        .with_partition_max_bytes(1 << 20);
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(0)
        .with_min_bytes(1)
        .with_max_bytes(50 << 20)
        .with_session_id(0)
        .with_session_epoch(-1)
        .with_topics(vec![
            FetchTopic::default().with_topic(topic_name(topic)).with_partitions(vec![partition]),
        ])
}

/// A ListOffsets request of one partition.
#[must_use]
pub fn list_offsets_request(topic: &str, partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(partition)
        .with_current_leader_epoch(-1)
        .with_timestamp(timestamp);
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_timeout_ms(30_000).with_topics(
        vec![
            ListOffsetsTopic::default()
                .with_name(topic_name(topic))
                .with_partitions(vec![partition]),
        ],
    )
}

/// What a consumer of committed records makes of an answer to its fetch at an offset: where it goes on, and the records.
#[must_use]
pub fn committed_of(answer: &PartitionData, position: i64) -> (i64, Vec<Record>) {
    let (headers, mut records) = read(answer.records.as_ref().unwrap_or(&Bytes::new()));
    records.retain(|record| record.offset >= position);
    for aborted in answer.aborted_transactions.iter().flatten() {
        let of_it = headers
            .iter()
            .filter(|batch| batch.producer_id == aborted.producer_id.0)
            .skip_while(|batch| batch.base_offset < aborted.first_offset)
            .take_while(|batch| batch.attributes & CONTROL == 0);
        for batch in of_it {
            let offsets = batch.base_offset..batch.next_offset();
            records.retain(|record| !offsets.contains(&record.offset));
        }
    }
    (headers.last().map_or(position, Header::next_offset), records)
}

/// A request for topics by name.
#[must_use]
pub fn metadata_request(topics: &[&str], create: bool) -> MetadataRequest {
    let topics = topics
        .iter()
        .map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))))
        .collect();
    MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(create)
}

impl Client {
    /// Produces with acks=all in version 9 and gives the partition's answer.
    pub fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        records: Vec<u8>,
    ) -> PartitionProduceResponse {
        self.produce_at(9, topic, partition, -1, records)
    }

    /// As [`Self::produce`], in a version below 13 and with these acks.
    pub fn produce_at(
        &mut self,
        version: i16,
        topic: &str,
        partition: i32,
        acks: i16,
        records: Vec<u8>,
    ) -> PartitionProduceResponse {
        self.try_produce(version, topic, partition, acks, records)
            .unwrap_or_else(|error| panic!("Produce version {version}: {error:#}"))
    }

    /// As [`Self::produce_at`].
    ///
    /// # Errors
    /// The connection ends.
    pub fn try_produce(
        &mut self,
        version: i16,
        topic: &str,
        partition: i32,
        acks: i16,
        records: Vec<u8>,
    ) -> Result<PartitionProduceResponse> {
        let mut answer =
            self.try_call(version, &produce_request(topic, partition, acks, records))?;
        let mut topic = answer.responses.pop().ok_or_else(|| anyhow::anyhow!("no topic"))?;
        topic.partition_responses.pop().ok_or_else(|| anyhow::anyhow!("no partition"))
    }

    /// Deletes the records of a partition before an offset; the code, and where the log begins.
    pub fn delete_records(&mut self, topic: &str, partition: i32, offset: i64) -> (i16, i64) {
        let partition =
            DeleteRecordsPartition::default().with_partition_index(partition).with_offset(offset);
        let topic = DeleteRecordsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
        let answer = self.call(2, &request.with_timeout_ms(30_000));
        let answer = &answer.topics[0].partitions[0];
        (answer.error_code, answer.low_watermark)
    }

    /// Fetches one partition in version 12; waits for nothing.
    pub fn fetch(&mut self, topic: &str, partition: i32, offset: i64) -> PartitionData {
        let mut answer = self.call(12, &fetch_request(topic, partition, offset));
        assert_eq!(answer.error_code, 0, "{answer:?}");
        answer.responses.pop().and_then(|mut topic| topic.partitions.pop()).expect("one partition")
    }

    /// As [`Self::fetch`], of committed records alone: up to the last stable offset, and with the transactions that were aborted.
    pub fn fetch_committed(&mut self, topic: &str, partition: i32, offset: i64) -> PartitionData {
        let request = fetch_request(topic, partition, offset).with_isolation_level(1);
        self.call(12, &request).responses.remove(0).partitions.remove(0)
    }

    /// Fetches partition 0 as a consumer whose last record has this leader epoch. Returns the end
    /// offset of the diverging epoch or -1, and the number of records.
    pub fn fetch_after(&mut self, topic: &str, last_epoch: i32, offset: i64) -> (i64, usize) {
        let mut request = fetch_request(topic, 0, offset);
        request.topics[0].partitions[0].last_fetched_epoch = last_epoch;
        let data = self.call(12, &request).responses.remove(0).partitions.remove(0);
        assert_eq!(data.error_code, 0, "{data:?}");
        (data.diverging_epoch.end_offset, read(&data.records.unwrap_or_default()).1.len())
    }

    /// The values of [`Self::committed_records`].
    pub fn read_committed(&mut self, topic: &str, partition: i32) -> Vec<String> {
        let records = self.committed_records(topic, partition).into_iter();
        let values = records.map(|record| record.value.unwrap_or_default());
        values.map(|value| String::from_utf8_lossy(&value).into_owned()).collect()
    }

    /// All records that a consumer of committed records gets from a partition, fetch after fetch.
    pub fn committed_records(&mut self, topic: &str, partition: i32) -> Vec<Record> {
        let (mut all, mut position) = (Vec::new(), 0);
        loop {
            let answer = self.fetch_committed(topic, partition, position);
            assert_eq!(answer.error_code, 0, "fetch at {position}: {answer:?}");
            let (next, records) = committed_of(&answer, position);
            if next == position {
                assert!(position >= answer.last_stable_offset, "nothing at {position}: {answer:?}");
                return all;
            }
            position = next;
            all.extend(records);
        }
    }

    /// All batches and records of a partition from `offset` to the high watermark, fetch after fetch.
    pub fn read_all(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> (Vec<Header>, Vec<Record>) {
        let (mut headers, mut records) = (Vec::new(), Vec::new());
        let mut position = offset;
        loop {
            let answer = self.fetch(topic, partition, position);
            assert_eq!(answer.error_code, 0, "fetch at {position}: {answer:?}");
            let (new_headers, new_records) = read(answer.records.as_ref().unwrap_or(&Bytes::new()));
            let Some(last) = new_headers.last() else {
                assert!(position >= answer.high_watermark, "nothing at {position}: {answer:?}");
                return (headers, records);
            };
            position = last.next_offset();
            headers.extend(new_headers);
            records.extend(new_records.into_iter().filter(|record| record.offset >= offset));
        }
    }

    /// ListOffsets of one partition.
    pub fn list_offset(
        &mut self,
        version: i16,
        topic: &str,
        partition: i32,
        timestamp: i64,
    ) -> ListOffsetsPartitionResponse {
        let mut answer = self.call(version, &list_offsets_request(topic, partition, timestamp));
        answer.topics.pop().and_then(|mut topic| topic.partitions.pop()).expect("one partition")
    }

    /// Metadata of topics by name.
    pub fn metadata(&mut self, version: i16, topics: &[&str], create: bool) -> MetadataResponse {
        self.call(version, &metadata_request(topics, create))
    }

    /// As [`Self::metadata`], of topics that are there.
    ///
    /// # Errors
    /// The connection ends.
    pub fn try_metadata(&mut self, version: i16, topics: &[&str]) -> Result<MetadataResponse> {
        self.try_call(version, &metadata_request(topics, false))
    }
}
