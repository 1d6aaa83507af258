//! WriteShareGroupState (85) and ReadShareGroupStateSummary (87) with the counts of version 1 (KIP-1226). Names are Kafka's.

use kafka_protocol::protocol::StrBytes;

use super::fields::messages;
use crate::ids::Uuid;
use crate::wire::structures;

structures! {
    /// A request of key 85.
    pub struct WriteShareGroupStateRequest {
        group_id: StrBytes,
        topics: Vec<WriteState>,
    }
    /// Partitions of a topic.
    pub struct WriteState {
        topic_id: Uuid,
        partitions: Vec<WritePartition>,
    }
    /// What has changed in a partition. Before version 1 the count is not told, which is not 0 but unknown.
    pub struct WritePartition {
        partition: i32,
        state_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        [(1..)] delivery_complete_count: i32,
        state_batches: Vec<StateBatch>,
    }
    /// Records in one state.
    pub struct StateBatch {
        first_offset: i64,
        last_offset: i64,
        delivery_state: i8,
        delivery_count: i16,
    }
    /// The answer to a [`WriteShareGroupStateRequest`].
    pub struct WriteShareGroupStateResponse {
        results: Vec<WriteResult>,
    }
    /// Partitions of a topic.
    pub struct WriteResult {
        topic_id: Uuid,
        partitions: Vec<WritePartitionResult>,
    }
    /// How it went.
    pub struct WritePartitionResult {
        partition: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
    /// A request of key 87.
    pub struct ReadShareGroupStateSummaryRequest {
        group_id: StrBytes,
        topics: Vec<ReadSummary>,
    }
    /// Partitions of a topic.
    pub struct ReadSummary {
        topic_id: Uuid,
        partitions: Vec<ReadSummaryPartition>,
    }
    /// A partition, and in which epoch the asker leads it.
    pub struct ReadSummaryPartition {
        partition: i32,
        leader_epoch: i32,
    }
    /// The answer to a [`ReadShareGroupStateSummaryRequest`].
    pub struct ReadShareGroupStateSummaryResponse {
        results: Vec<SummaryResult>,
    }
    /// Partitions of a topic.
    pub struct SummaryResult {
        topic_id: Uuid,
        partitions: Vec<Summary>,
    }
    /// Where the group starts in a partition, and how many records behind that are done.
    pub struct Summary {
        partition: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        state_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        [(1..)] delivery_complete_count: i32,
    }
}

messages! {
    85 WriteShareGroupStateRequest WriteShareGroupStateResponse,
    87 ReadShareGroupStateSummaryRequest ReadShareGroupStateSummaryResponse,
}
