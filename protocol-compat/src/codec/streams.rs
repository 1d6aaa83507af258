//! Streams groups (KIP-1071): StreamsGroupHeartbeat (88), StreamsGroupDescribe (89) and StreamsGroupTopologyDescriptionUpdate (93).
//! Names are Kafka's.

use kafka_protocol::protocol::StrBytes;

use super::fields::{body, messages};
use crate::wire::structures;

structures! {
    /// A request of key 88: a member says what it runs and has.
    pub struct StreamsGroupHeartbeatRequest {
        group_id: StrBytes,
        member_id: StrBytes,
        member_epoch: i32,
        endpoint_information_epoch: i32,
        instance_id: Option<StrBytes>,
        rack_id: Option<StrBytes>,
        rebalance_timeout_ms: i32,
        topology: Option<Topology>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        process_id: Option<StrBytes>,
        user_endpoint: Option<Endpoint>,
        client_tags: Option<Vec<KeyValue>>,
        task_offsets: Option<Vec<TaskOffset>>,
        task_end_offsets: Option<Vec<TaskOffset>>,
        shutdown_application: bool,
    }
    /// What an application does, in parts that are linked by topics.
    pub struct Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }
    /// A part of a topology: a task of it for each partition of its sources.
    pub struct Subtopology {
        subtopology_id: StrBytes,
        source_topics: Vec<StrBytes>,
        source_topic_regex: Vec<StrBytes>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_sink_topics: Vec<StrBytes>,
        repartition_source_topics: Vec<TopicInfo>,
        copartition_groups: Vec<CopartitionGroup>,
    }
    /// Sources, by their places in the lists of the subtopology, that must have the same number of partitions.
    pub struct CopartitionGroup {
        source_topics: Vec<i16>,
        source_topic_regex: Vec<i16>,
        repartition_source_topics: Vec<i16>,
    }
    /// A topic that belongs to the application.
    pub struct TopicInfo {
        name: StrBytes,
        partitions: i32,
        replication_factor: i16,
        topic_configs: Vec<KeyValue>,
    }
    /// A tag or a setting.
    pub struct KeyValue {
        key: StrBytes,
        value: StrBytes,
    }
    /// Tasks of one subtopology.
    pub struct TaskIds {
        subtopology_id: StrBytes,
        partitions: Vec<i32>,
    }
    /// How far the state of a task is.
    pub struct TaskOffset {
        subtopology_id: StrBytes,
        partition: i32,
        offset: i64,
    }
    /// Where a process answers questions about its state.
    pub struct Endpoint {
        host: StrBytes,
        port: u16,
    }
    /// The answer to a [`StreamsGroupHeartbeatRequest`].
    pub struct StreamsGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        member_id: StrBytes,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        [(0..=0)] acceptable_recovery_lag_legacy: i32,
        task_offset_interval_ms: i32,
        [(1..)] acceptable_recovery_lag: i64,
        status: Option<Vec<Status>>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        [(1..)] topology_description_required: bool,
        endpoint_information_epoch: i32,
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>>,
    }
    /// Why tasks are not there yet, or what else a member should know.
    pub struct Status {
        status_code: i8,
        status_detail: StrBytes,
    }
    /// Whose state a process has.
    pub struct EndpointToPartitions {
        user_endpoint: Endpoint,
        active_partitions: Vec<TopicPartition>,
        standby_partitions: Vec<TopicPartition>,
    }
    /// Partitions of a topic.
    pub struct TopicPartition {
        topic: StrBytes,
        partitions: Vec<i32>,
    }
    /// A request of key 89.
    pub struct StreamsGroupDescribeRequest {
        group_ids: Vec<StrBytes>,
        include_authorized_operations: bool,
        [(1..)] include_topology_description: bool,
    }
    /// The answer to a [`StreamsGroupDescribeRequest`].
    pub struct StreamsGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedGroup>,
    }
    /// A group.
    pub struct DescribedGroup {
        error_code: i16,
        error_message: Option<StrBytes>,
        group_id: StrBytes,
        group_state: StrBytes,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<DescribedTopology>,
        members: Vec<DescribedMember>,
        authorized_operations: i32,
        [(1..)] topology_description: Option<TopologyDescription>,
        [(1..)] topology_description_status: i8,
        [(1..)] assignor_name: Option<StrBytes>,
    }
    /// What the group's application does.
    pub struct DescribedTopology {
        epoch: i32,
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }
    /// A part of a topology.
    pub struct DescribedSubtopology {
        subtopology_id: StrBytes,
        source_topics: Vec<StrBytes>,
        repartition_sink_topics: Vec<StrBytes>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_source_topics: Vec<TopicInfo>,
    }
    /// A member.
    pub struct DescribedMember {
        member_id: StrBytes,
        member_epoch: i32,
        instance_id: Option<StrBytes>,
        rack_id: Option<StrBytes>,
        client_id: StrBytes,
        client_host: StrBytes,
        topology_epoch: i32,
        process_id: StrBytes,
        user_endpoint: Option<Endpoint>,
        client_tags: Vec<KeyValue>,
        task_offsets: Vec<TaskOffset>,
        task_end_offsets: Vec<TaskOffset>,
        assignment: Assignment,
        target_assignment: Assignment,
        is_classic: bool,
    }
    /// Tasks of a member.
    pub struct Assignment {
        active_tasks: Vec<TaskIds>,
        standby_tasks: Vec<TaskIds>,
        warmup_tasks: Vec<TaskIds>,
    }
    /// What a plug-in of Apache Kafka keeps of a topology.
    pub struct TopologyDescription {
        subtopologies: Vec<TopologyDescriptionSubtopology>,
        global_stores: Vec<TopologyDescriptionGlobalStore>,
    }
    /// A part of it.
    pub struct TopologyDescriptionSubtopology {
        subtopology_id: StrBytes,
        nodes: Vec<TopologyDescriptionNode>,
    }
    /// A request of key 93 (KIP-1331): a member describes its topology for a plug-in.
    pub struct StreamsGroupTopologyDescriptionUpdateRequest {
        group_id: StrBytes,
        member_id: StrBytes,
        topology_epoch: i32,
        topology_description: TopologyDescription,
    }
    /// The answer to a [`StreamsGroupTopologyDescriptionUpdateRequest`].
    pub struct StreamsGroupTopologyDescriptionUpdateResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
    /// A step of a part.
    pub struct TopologyDescriptionNode {
        name: StrBytes,
        node_type: i8,
        source_topics: Vec<StrBytes>,
        sink_topic: Option<StrBytes>,
        stores: Vec<StrBytes>,
        successors: Vec<StrBytes>,
    }
    /// A store that every instance has in full.
    pub struct TopologyDescriptionGlobalStore {
        source: TopologyDescriptionNode,
        processor: TopologyDescriptionNode,
    }
}

messages! {
    88 StreamsGroupHeartbeatRequest StreamsGroupHeartbeatResponse,
    89 StreamsGroupDescribeRequest StreamsGroupDescribeResponse,
    93 StreamsGroupTopologyDescriptionUpdateRequest StreamsGroupTopologyDescriptionUpdateResponse,
}

// Coordinators keep it in a record, whose fields are the same.
body!(88 Topology);
