//! DescribeShareGroupOffsets (90) with the lags of version 1 (KIP-1226). Names are Kafka's.

use kafka_protocol::protocol::StrBytes;

use super::fields::messages;
use super::offsets::HIDDEN_TOPICS_TAG;
use crate::ids::Uuid;
use crate::wire::structures;

structures! {
    /// A request of key 90.
    pub struct DescribeShareGroupOffsetsRequest {
        groups: Vec<GroupRequest>,
    }
    /// A group, and which of its topics; null for all.
    pub struct GroupRequest {
        group_id: StrBytes,
        topics: Option<Vec<TopicRequest>>,
    }
    /// Partitions of a topic.
    pub struct TopicRequest {
        topic_name: StrBytes,
        partitions: Vec<i32>,
    }
    /// The answer to a [`DescribeShareGroupOffsetsRequest`].
    pub struct DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        groups: Vec<GroupOffsets>,
        @HIDDEN_TOPICS_TAG hides_topics: bool,
    }
    /// A group.
    pub struct GroupOffsets {
        group_id: StrBytes,
        topics: Vec<TopicOffsets>,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
    /// A topic that it reads.
    pub struct TopicOffsets {
        topic_name: StrBytes,
        topic_id: Uuid,
        partitions: Vec<PartitionOffsets>,
    }
    /// Where the group starts in a partition, and how many records wait for it; -1 for unknown.
    pub struct PartitionOffsets {
        partition_index: i32,
        start_offset: i64,
        leader_epoch: i32,
        [(1..)] lag: i64,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
}

messages! {
    90 DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse,
}
