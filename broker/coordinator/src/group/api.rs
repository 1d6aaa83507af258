//! Requests and answers of a group shard.
//!
//! Messages that name one group are the wire's own types. Those that may name groups of several shards (OffsetFetch from
//! v8, DescribeGroups, DeleteGroups, ListGroups), and OffsetCommit and TxnOffsetCommit, whose topics the API handler has checked and
//! named, come in a shape of their own, for one shard; `wire` splits and joins them.

use std::sync::Arc;

use kafka_protocol::messages as m;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use protocol_compat::ErrorCode;
use protocol_compat::codec::streams as s;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::consumer::{heartbeat_failed, undescribed};
use super::records::share::KeptPartitions;
use super::share::{self, KeptChange, UnkeptTopic};
use super::streams::{self, StreamsAnswer};
use crate::marker::{Marker, Transactional};

/// Who sent a request, and in which version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestContext {
    /// Version of the request; rules of JoinGroup, OffsetCommit and DescribeGroups depend on it.
    pub api_version: i16,
    /// The header's client id; empty when null.
    pub client_id: Arc<str>,
    /// The peer's address as Kafka prints it: a slash, then the address without the port, as in `/127.0.0.1`.
    pub client_host: Arc<str>,
}

impl RequestContext {
    /// No client can send this version. With it, the broker commits offsets of a group that has members.
    pub const OWN_VERSION: i16 = i16::MAX;
}

/// Why a request is refused, in protocols whose answers have a text for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Kafka's code.
    pub code: ErrorCode,
    /// Kafka's text.
    pub message: Option<String>,
}

impl Refused {
    /// A refusal with a text.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }
}

impl From<ErrorCode> for Refused {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// A request to a group shard.
#[derive(Clone, Debug)]
pub struct GroupRequest {
    /// Who asks.
    pub context: RequestContext,
    /// What.
    pub body: GroupRequestBody,
}

/// The requests of a group shard, authorised, with topics resolved.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "named as Kafka's messages")]
pub enum GroupRequestBody {
    JoinGroup(JoinGroupRequest),
    SyncGroup(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    LeaveGroup(LeaveGroupRequest),
    OffsetCommit(OffsetCommit),
    OffsetFetch(OffsetFetch),
    OffsetDelete(OffsetDelete),
    /// A marker, to be written to the partition of the shard.
    EndTransaction(Marker),
    DescribeGroups(Vec<Arc<str>>),
    ListGroups(ListGroups),
    DeleteGroups(Vec<Arc<str>>),
    ConsumerGroupHeartbeat(m::ConsumerGroupHeartbeatRequest),
    ConsumerGroupDescribe(Vec<Arc<str>>),
    /// With the partitions whose state was made because the answer before asked for it.
    ShareGroupHeartbeat(m::ShareGroupHeartbeatRequest, Option<KeptPartitions>),
    ShareGroupDescribe(Vec<Arc<str>>),
    /// Of which partitions a share group has state.
    ShareGroupPartitions(Arc<str>),
    /// Changes that; the answer is what it was.
    ShareGroupChange(Arc<str>, KeptChange),
    StreamsGroupHeartbeat(Box<s::StreamsGroupHeartbeatRequest>),
    StreamsGroupDescribe(Vec<Arc<str>>),
}

impl GroupRequestBody {
    /// The group that it is about; `None` where that is several, or all.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        match self {
            Self::JoinGroup(request) => Some(&request.group_id),
            Self::SyncGroup(request) => Some(&request.group_id),
            Self::Heartbeat(request) => Some(&request.group_id),
            Self::LeaveGroup(request) => Some(&request.group_id),
            Self::OffsetCommit(request) => Some(&request.group_id),
            Self::OffsetFetch(request) => Some(&request.group_id),
            Self::OffsetDelete(request) => Some(&request.group_id),
            Self::ConsumerGroupHeartbeat(request) => Some(&request.group_id),
            Self::ShareGroupHeartbeat(request, _) => Some(&request.group_id),
            Self::ShareGroupPartitions(id) | Self::ShareGroupChange(id, _) => Some(id),
            Self::StreamsGroupHeartbeat(request) => Some(&request.group_id),
            Self::EndTransaction(_)
            | Self::ListGroups(_)
            | Self::DescribeGroups(_)
            | Self::DeleteGroups(_)
            | Self::ConsumerGroupDescribe(_)
            | Self::ShareGroupDescribe(_)
            | Self::StreamsGroupDescribe(_) => None,
        }
    }
}

/// The answers, one kind for each request.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "named as Kafka's messages")]
pub enum GroupResponse {
    JoinGroup(JoinGroupResponse),
    SyncGroup(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    LeaveGroup(LeaveGroupResponse),
    OffsetCommit(Vec<CommittedTopic>),
    OffsetFetch(FetchedOffsets),
    OffsetDelete(Result<Vec<DeletedOffsets>, ErrorCode>),
    EndTransaction(Result<(), ErrorCode>),
    DescribeGroups(Vec<DescribedGroup>),
    ListGroups(Result<Vec<ListedGroup>, ErrorCode>),
    DeleteGroups(Vec<DeletedGroup>),
    ConsumerGroupHeartbeat(m::ConsumerGroupHeartbeatResponse),
    ConsumerGroupDescribe(Vec<m::consumer_group_describe_response::DescribedGroup>),
    ShareGroupHeartbeat(m::ShareGroupHeartbeatResponse),
    /// The state of these partitions must be made first; nothing has changed.
    ShareGroupUnkept(Vec<UnkeptTopic>),
    ShareGroupDescribe(Vec<m::share_group_describe_response::DescribedGroup>),
    ShareGroupPartitions(Result<Arc<KeptPartitions>, Refused>),
    StreamsGroupHeartbeat(Box<StreamsAnswer>),
    StreamsGroupDescribe(Vec<s::DescribedGroup>),
}

/// An OffsetCommit or TxnOffsetCommit whose topics exist and may be read by the client.
#[derive(Clone, Debug, Default)]
pub struct OffsetCommit {
    /// The group.
    pub group_id: Arc<str>,
    /// Generation of the member, or -1 from one that is in no generation.
    pub generation_id: i32,
    /// The member; empty when there is none.
    pub member_id: Arc<str>,
    /// `group.instance.id` of a static member (v7).
    pub group_instance_id: Option<Arc<str>>,
    /// Retention of these offsets (v2 to v4); `None` is the broker's.
    pub retention_ms: Option<i64>,
    /// The transaction that they belong to: they count once it commits.
    pub transaction: Option<Transactional>,
    /// What is committed, in the order of the request.
    pub topics: Vec<CommitTopic>,
}

impl OffsetCommit {
    /// Whether a producer commits that does not say for which member. Up to version 2 of TxnOffsetCommit none can.
    #[must_use]
    pub(crate) fn is_of_unnamed_producer(&self) -> bool {
        self.transaction.is_some()
            && self.generation_id == -1
            && self.member_id.is_empty()
            && self.group_instance_id.is_none()
    }
}

/// Offsets of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitTopic {
    /// The topic.
    pub name: Arc<str>,
    /// Its id. Kafka writes it into the record also when the client named the topic by its name.
    pub topic_id: Option<TopicId>,
    /// Its partitions.
    pub partitions: Vec<CommitPartition>,
}

/// The offset of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitPartition {
    /// The partition.
    pub partition: PartitionIndex,
    /// The next offset to read.
    pub offset: Offset,
    /// Epoch of the last record that was read (v6).
    pub leader_epoch: Option<LeaderEpoch>,
    /// Free text of the client; null is empty.
    pub metadata: Arc<str>,
}

/// What became of the offsets of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedTopic {
    /// The topic.
    pub name: Arc<str>,
    /// Its id as in the request.
    pub topic_id: Option<TopicId>,
    /// A code for each partition, in the order of the request.
    pub partitions: Vec<(PartitionIndex, ErrorCode)>,
}

/// One group of an OffsetFetch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetFetch {
    /// The group.
    pub group_id: Arc<str>,
    /// The member (v9), for consumer groups.
    pub member_id: Option<Arc<str>>,
    /// Its epoch (v9), or -1.
    pub member_epoch: i32,
    /// `None` asks for everything that the group has committed.
    pub topics: Option<Vec<FetchTopic>>,
    /// Whether an offset with a pending transactional commit is answered with `UNSTABLE_OFFSET_COMMIT` (v7).
    pub require_stable: bool,
}

/// Partitions of one topic whose offsets are asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchTopic {
    /// The topic.
    pub name: Arc<str>,
    /// Its id, given back as it came.
    pub topic_id: Option<TopicId>,
    /// Its partitions.
    pub partitions: Vec<PartitionIndex>,
}

/// The offsets of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedOffsets {
    /// The group.
    pub group_id: Arc<str>,
    /// An error of the whole group; `topics` is empty then.
    pub error: ErrorCode,
    /// As asked for, or all by name.
    pub topics: Vec<FetchedTopic>,
}

/// Offsets of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedTopic {
    /// The topic.
    pub name: Arc<str>,
    /// Its id: as asked for; for "all" the one that was committed with.
    pub topic_id: Option<TopicId>,
    /// Its partitions.
    pub partitions: Vec<FetchedPartition>,
}

/// The offset of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedPartition {
    /// The partition.
    pub partition: PartitionIndex,
    /// The committed offset; `None` (-1 on the wire) when there is none.
    pub offset: Option<Offset>,
    /// The epoch that was committed with it.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The metadata that was committed with it.
    pub metadata: Arc<str>,
    /// `NONE` or `UNSTABLE_OFFSET_COMMIT`.
    pub error: ErrorCode,
}

/// Committed offsets to be taken away, of partitions that exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetDelete {
    /// The group.
    pub group_id: Arc<str>,
    /// Topics and partitions in the order of the request.
    pub topics: Vec<(Arc<str>, Vec<PartitionIndex>)>,
}

/// What became of the offsets of one topic: a code for each partition, in the order of the request.
pub type DeletedOffsets = Vec<(PartitionIndex, ErrorCode)>;

/// Filters of ListGroups; an empty list lets everything pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListGroups {
    /// State names (v4), compared without regard to case.
    pub states: Vec<Arc<str>>,
    /// Type names (v5), compared without regard to case.
    pub types: Vec<Arc<str>>,
}

/// One row of ListGroups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    /// The group.
    pub group_id: Arc<str>,
    /// `consumer`, `connect`, ...; empty for groups that only hold offsets.
    pub protocol_type: Arc<str>,
    /// State as Kafka spells it, such as `Stable`.
    pub state: &'static str,
    /// Type as Kafka spells it: `classic`, `consumer`, `share`, `streams`.
    pub group_type: &'static str,
}

/// One group of DescribeGroups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedGroup {
    /// The group.
    pub group_id: Arc<str>,
    /// `NONE`, or `GROUP_ID_NOT_FOUND` from v6.
    pub error: ErrorCode,
    /// Text of the error (v6).
    pub error_message: Option<String>,
    /// State as Kafka spells it, `Dead` for a group that is not there.
    pub state: &'static str,
    /// As in the first member's JoinGroup; empty for groups that only hold offsets.
    pub protocol_type: Arc<str>,
    /// The chosen protocol; empty unless the group is stable.
    pub protocol: Arc<str>,
    /// The members. Unless the group is stable, each has the metadata of its first protocol.
    pub members: Vec<DescribedMember>,
}

/// One member of a described group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "named as Kafka's fields")]
pub struct DescribedMember {
    pub member_id: Arc<str>,
    pub group_instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub metadata: bytes::Bytes,
    pub assignment: bytes::Bytes,
}

/// What became of a group that was to be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedGroup {
    /// The group.
    pub group_id: Arc<str>,
    /// `NONE`, `NON_EMPTY_GROUP`, `GROUP_ID_NOT_FOUND`, ...
    pub error: ErrorCode,
}

/// The answer to a request that did not reach its group.
#[must_use]
pub fn refuse(request: GroupRequest, code: ErrorCode) -> GroupResponse {
    let number = code as i16;
    match request.body {
        GroupRequestBody::JoinGroup(request) => {
            let response = JoinGroupResponse::default()
                .with_error_code(number)
                .with_generation_id(-1)
                .with_protocol_name(None)
                .with_member_id(request.member_id);
            GroupResponse::JoinGroup(response)
        }
        GroupRequestBody::SyncGroup(_) => {
            GroupResponse::SyncGroup(SyncGroupResponse::default().with_error_code(number))
        }
        GroupRequestBody::Heartbeat(_) => {
            GroupResponse::Heartbeat(HeartbeatResponse::default().with_error_code(number))
        }
        GroupRequestBody::LeaveGroup(_) => {
            GroupResponse::LeaveGroup(LeaveGroupResponse::default().with_error_code(number))
        }
        GroupRequestBody::OffsetCommit(request) => {
            GroupResponse::OffsetCommit(committed(&request, |_| code))
        }
        GroupRequestBody::OffsetFetch(request) => GroupResponse::OffsetFetch(FetchedOffsets {
            group_id: request.group_id,
            error: code,
            topics: Vec::new(),
        }),
        GroupRequestBody::OffsetDelete(_) => GroupResponse::OffsetDelete(Err(code)),
        GroupRequestBody::EndTransaction(_) => GroupResponse::EndTransaction(Err(code)),
        GroupRequestBody::DescribeGroups(ids) => GroupResponse::DescribeGroups(
            ids.into_iter().map(|id| DescribedGroup::failed(id, code)).collect(),
        ),
        GroupRequestBody::ListGroups(_) => GroupResponse::ListGroups(Err(code)),
        GroupRequestBody::DeleteGroups(ids) => GroupResponse::DeleteGroups(
            ids.into_iter().map(|group_id| DeletedGroup { group_id, error: code }).collect(),
        ),
        GroupRequestBody::ConsumerGroupHeartbeat(_) => heartbeat_failed(code.into()),
        GroupRequestBody::ConsumerGroupDescribe(ids) => GroupResponse::ConsumerGroupDescribe(
            ids.iter().map(|id| undescribed(id, code.into())).collect(),
        ),
        GroupRequestBody::ShareGroupHeartbeat(..) => share::heartbeat_failed(code.into()),
        GroupRequestBody::ShareGroupDescribe(ids) => GroupResponse::ShareGroupDescribe(
            ids.iter().map(|id| share::undescribed(id, code.into())).collect(),
        ),
        GroupRequestBody::ShareGroupPartitions(_) | GroupRequestBody::ShareGroupChange(..) => {
            GroupResponse::ShareGroupPartitions(Err(code.into()))
        }
        GroupRequestBody::StreamsGroupHeartbeat(_) => streams::heartbeat_failed(code.into()),
        GroupRequestBody::StreamsGroupDescribe(ids) => GroupResponse::StreamsGroupDescribe(
            ids.iter().map(|id| streams::undescribed(id, code.into())).collect(),
        ),
    }
}

/// An answer that waited for its records, which failed.
#[must_use]
pub fn fail(response: GroupResponse, code: ErrorCode) -> GroupResponse {
    let number = code as i16;
    match response {
        GroupResponse::JoinGroup(response) => GroupResponse::JoinGroup(
            JoinGroupResponse::default()
                .with_error_code(number)
                .with_generation_id(-1)
                .with_protocol_name(None)
                .with_member_id(response.member_id),
        ),
        GroupResponse::SyncGroup(_) => {
            GroupResponse::SyncGroup(SyncGroupResponse::default().with_error_code(number))
        }
        GroupResponse::Heartbeat(_) => {
            GroupResponse::Heartbeat(HeartbeatResponse::default().with_error_code(number))
        }
        GroupResponse::LeaveGroup(_) => {
            GroupResponse::LeaveGroup(LeaveGroupResponse::default().with_error_code(number))
        }
        GroupResponse::OffsetCommit(topics) => {
            let failed = topics.into_iter().map(|mut topic| {
                for (_, error) in &mut topic.partitions {
                    *error = code;
                }
                topic
            });
            GroupResponse::OffsetCommit(failed.collect())
        }
        GroupResponse::OffsetFetch(fetched) => GroupResponse::OffsetFetch(FetchedOffsets {
            group_id: fetched.group_id,
            error: code,
            topics: Vec::new(),
        }),
        GroupResponse::OffsetDelete(_) => GroupResponse::OffsetDelete(Err(code)),
        GroupResponse::EndTransaction(_) => GroupResponse::EndTransaction(Err(code)),
        GroupResponse::DescribeGroups(list) => GroupResponse::DescribeGroups(
            list.into_iter().map(|group| DescribedGroup::failed(group.group_id, code)).collect(),
        ),
        GroupResponse::ListGroups(_) => GroupResponse::ListGroups(Err(code)),
        GroupResponse::DeleteGroups(list) => GroupResponse::DeleteGroups(
            list.into_iter()
                .map(|group| DeletedGroup { group_id: group.group_id, error: code })
                .collect(),
        ),
        GroupResponse::ConsumerGroupHeartbeat(_) => heartbeat_failed(code.into()),
        GroupResponse::ConsumerGroupDescribe(list) => GroupResponse::ConsumerGroupDescribe(
            list.iter().map(|group| undescribed(&group.group_id, code.into())).collect(),
        ),
        GroupResponse::ShareGroupHeartbeat(_) | GroupResponse::ShareGroupUnkept(_) => {
            share::heartbeat_failed(code.into())
        }
        GroupResponse::ShareGroupDescribe(list) => GroupResponse::ShareGroupDescribe(
            list.iter().map(|group| share::undescribed(&group.group_id, code.into())).collect(),
        ),
        GroupResponse::ShareGroupPartitions(_) => {
            GroupResponse::ShareGroupPartitions(Err(code.into()))
        }
        GroupResponse::StreamsGroupHeartbeat(_) => streams::heartbeat_failed(code.into()),
        GroupResponse::StreamsGroupDescribe(list) => GroupResponse::StreamsGroupDescribe(
            list.iter().map(|group| streams::undescribed(&group.group_id, code.into())).collect(),
        ),
    }
}

/// The answer to a commit, with a code for each partition.
#[must_use]
pub fn committed(
    request: &OffsetCommit,
    code: impl Fn(&CommitPartition) -> ErrorCode,
) -> Vec<CommittedTopic> {
    let topics = request.topics.iter().map(|topic| CommittedTopic {
        name: Arc::clone(&topic.name),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(|part| (part.partition, code(part))).collect(),
    });
    topics.collect()
}

impl DescribedGroup {
    /// A group that cannot be described.
    #[must_use]
    pub fn failed(group_id: Arc<str>, error: ErrorCode) -> Self {
        Self {
            group_id,
            error,
            error_message: None,
            state: "",
            protocol_type: "".into(),
            protocol: "".into(),
            members: Vec::new(),
        }
    }
}
