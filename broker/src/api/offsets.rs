//! The APIs of committed offsets: OffsetCommit (8), OffsetFetch (9), TxnOffsetCommit (28).

use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use kelda_coordinator::group::api::{
    CommitPartition, CommitTopic, CommittedTopic, FetchTopic, FetchedOffsets, OffsetCommit,
    OffsetFetch, committed,
};
use kelda_coordinator::group::{GroupRequestBody, GroupResponse};
use kelda_coordinator::marker::Transactional;
use protocol_compat::ErrorCode;
use protocol_compat::codec::offsets as o;
use protocol_compat::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid,
};
use protocol_compat::mentions::distinct;

use super::groups::{expected, request};
use crate::coordination::host::Pending;
use crate::core::Core;
use crate::mirror::groups::{ask, awaits_offsets};
use crate::net::context::Context;
use crate::runtime::concurrent;

/// OffsetCommit v0 to v10. KIP-848 (topics by id). The coordinator has the request when this returns.
///
/// Version 0 meant ZooKeeper: here its offsets are those of the group, too.
pub(super) fn submit_commit(
    core: &Rc<Core>,
    context: &Context,
    wire: o::OffsetCommitRequest,
) -> impl Future<Output = o::OffsetCommitResponse> + use<> {
    let commit = OffsetCommit {
        group_id: (&*wire.group_id).into(),
        generation_id: wire.generation_id_or_member_epoch,
        member_id: shared(&wire.member_id),
        group_instance_id: wire.group_instance_id.as_deref().map(Arc::from),
        retention_ms: Some(wire.retention_time_ms).filter(|retention| *retention >= 0),
        ..OffsetCommit::default()
    };
    commit_known(core, context, commit, wire.topics, context.version >= 10)
        .map(|topics| o::OffsetCommitResponse { topics, ..Default::default() })
}

/// An empty string takes no allocation.
fn shared(text: &str) -> Arc<str> {
    if text.is_empty() { Arc::default() } else { text.into() }
}

/// TxnOffsetCommit v0 to v6. KIP-98, KIP-447 (members), KIP-890 (the broker adds the partition to the transaction), KIP-1319 (topics
/// by id).
pub(crate) async fn commit_in_transaction(
    core: &Rc<Core>,
    context: &Context,
    wire: o::TxnOffsetCommitRequest,
) -> o::TxnOffsetCommitResponse {
    let commit = OffsetCommit {
        group_id: (&*wire.group_id).into(),
        generation_id: wire.generation_id_or_member_epoch,
        member_id: (&*wire.member_id).into(),
        group_instance_id: wire.group_instance_id.as_deref().map(Arc::from),
        transaction: Some(Transactional {
            id: (&*wire.transactional_id).into(),
            producer_id: ProducerId(wire.producer_id),
            epoch: ProducerEpoch(wire.producer_epoch),
        }),
        ..OffsetCommit::default()
    };
    let topics = commit_known(core, context, commit, wire.topics.0, context.version >= 6).await;
    o::TxnOffsetCommitResponse { topics: o::InTransaction(topics), ..Default::default() }
}

/// Commits the offsets of partitions that exist. The others fail without reaching the coordinator.
fn commit_known(
    core: &Rc<Core>,
    context: &Context,
    mut commit: OffsetCommit,
    topics: Vec<o::OffsetCommitRequestTopic>,
    by_id: bool,
) -> impl Future<Output = Vec<o::OffsetCommitResponseTopic>> + use<> {
    let image = core.image();
    for topic in &topics {
        let found = if by_id {
            image.topics().by_id(TopicId(topic.topic_id))
        } else {
            image.topics().by_name(&topic.name)
        };
        let partitions = topic.partitions.iter().filter_map(|part| {
            let index = PartitionIndex(part.partition_index);
            found?.partition(index)?;
            let epoch = part.committed_leader_epoch;
            Some(CommitPartition {
                partition: index,
                offset: Offset(part.committed_offset),
                leader_epoch: (epoch >= 0).then_some(LeaderEpoch(epoch)),
                metadata: shared(part.committed_metadata.as_deref().unwrap_or_default()),
            })
        });
        commit.topics.push(CommitTopic {
            name: found.map_or_else(|| (&*topic.name).into(), |topic| Arc::clone(topic.name())),
            topic_id: found.map(|topic| topic.id()),
            partitions: partitions.collect(),
        });
    }
    let group = Arc::clone(&commit.group_id);
    let alike = |code| Pending::ready(GroupResponse::OffsetCommit(committed(&commit, |_| code)));
    let pending = if commit.topics.iter().all(|topic| topic.partitions.is_empty()) {
        alike(ErrorCode::None)
    } else if commit.transaction.is_some() && group.is_empty() {
        alike(ErrorCode::InvalidGroupId)
    } else {
        ask(core, &group, request(context, GroupRequestBody::OffsetCommit(commit)))
    };
    pending
        .map(move |response| results(topics, expected!(response, OffsetCommit, Vec::new()), by_id))
}

/// The result of each partition of a request, given those of the partitions that exist.
fn results(
    topics: Vec<o::OffsetCommitRequestTopic>,
    committed: Vec<CommittedTopic>,
    by_id: bool,
) -> Vec<o::OffsetCommitResponseTopic> {
    let topics = topics.into_iter().zip(committed).map(|(topic, committed)| {
        let unknown = match committed.topic_id {
            None if by_id => ErrorCode::UnknownTopicId,
            _ => ErrorCode::UnknownTopicOrPartition,
        };
        let mut codes = committed.partitions.into_iter().peekable();
        let parts = topic.partitions.iter().map(|part| {
            let index = PartitionIndex(part.partition_index);
            let code = codes.next_if(|(answered, _)| *answered == index);
            let code = code.map_or(unknown, |(_, code)| code);
            o::OffsetCommitResponsePartition { partition_index: index.0, error_code: code as i16 }
        });
        let partitions = parts.collect();
        o::OffsetCommitResponseTopic { name: topic.name, topic_id: topic.topic_id, partitions }
    });
    topics.collect()
}

/// OffsetFetch v0 to v10. KIP-709 (several groups), KIP-447 (stable offsets), KIP-848 (topics by id).
pub(crate) async fn fetch(
    core: &Rc<Core>,
    context: &Context,
    wire: o::OffsetFetchRequest,
) -> o::OffsetFetchResponse {
    let is_one = context.version < 8;
    let groups = if is_one {
        let (group_id, topics) = (wire.group_id, wire.topics);
        vec![o::OffsetFetchRequestGroup { group_id, topics, ..Default::default() }]
    } else {
        distinct(wire.groups, |group| group.group_id.clone())
    };
    let fetch = async |group| fetch_group(core, context, group, wire.require_stable).await;
    let mut answers = concurrent::map(groups, fetch).await;
    if !is_one {
        return o::OffsetFetchResponse { groups: answers, ..Default::default() };
    }
    let o::OffsetFetchResponseGroup { topics, error_code, .. } = answers.pop().unwrap_or_default();
    o::OffsetFetchResponse { topics, error_code, ..Default::default() }
}

async fn fetch_group(
    core: &Rc<Core>,
    context: &Context,
    group: o::OffsetFetchRequestGroup,
    require_stable: bool,
) -> o::OffsetFetchResponseGroup {
    let image = core.image();
    let by_id = context.version >= 10;
    let has_mirror = !core.shared.sources.is_empty();
    // Versions 0 and 1 have no code for the whole: each partition carries it. So it does for a
    // mirror's wait, which a client that reads only those codes would take for a missing offset.
    let to_blame = group.topics.clone().filter(|_| context.version < 2 || has_mirror);
    let mut unknown = Vec::new();
    let topics = group.topics.map(|topics| {
        let topics = topics.into_iter().filter_map(|topic| {
            let id = by_id.then_some(TopicId(topic.topic_id));
            let name = match id.map(|id| image.topics().by_id(id)) {
                None => (&*topic.name).into(),
                Some(Some(found)) => Arc::clone(found.name()),
                Some(None) => {
                    unknown.push(failed(topic, ErrorCode::UnknownTopicId));
                    return None;
                }
            };
            let partitions = topic.partition_indexes.into_iter().map(PartitionIndex).collect();
            Some(FetchTopic { name, topic_id: id, partitions })
        });
        topics.collect()
    });
    let fetch = OffsetFetch {
        group_id: (&*group.group_id).into(),
        member_id: group.member_id.as_deref().map(Arc::from),
        member_epoch: group.member_epoch,
        topics,
        require_stable,
    };
    let undone = FetchedOffsets {
        group_id: Arc::clone(&fetch.group_id),
        error: ErrorCode::UnknownServerError,
        topics: Vec::new(),
    };
    let named = fetch.topics.as_deref().unwrap_or_default();
    let waits = has_mirror && Box::pin(awaits_offsets(core, &group.group_id, named)).await;
    let asked = request(context, GroupRequestBody::OffsetFetch(fetch));
    let response = match waits {
        true => kelda_coordinator::group::api::refuse(asked, ErrorCode::CoordinatorLoadInProgress),
        false => ask(core, &group.group_id, asked).await,
    };
    let fetched = expected!(response, OffsetFetch, undone);
    if fetched.error != ErrorCode::None {
        let to_blame = to_blame.filter(|_| context.version < 2 || waits);
        let topics = to_blame.into_iter().flatten().map(|topic| failed(topic, fetched.error));
        return o::OffsetFetchResponseGroup {
            group_id: group.group_id,
            topics: topics.collect(),
            error_code: fetched.error as i16,
        };
    }
    let topics = fetched.topics.into_iter().filter_map(|topic| {
        let topic_id = if by_id {
            // Of a topic that is gone there is nothing to say.
            let found = image.topics().by_name(&topic.name)?.id();
            if topic.topic_id.is_some_and(|id| id != found) {
                return None;
            }
            found.0
        } else {
            Uuid::nil()
        };
        let partitions = topic.partitions.into_iter().map(|part| {
            // Version 0 calls a partition without an offset unknown.
            let error = match (context.version, part.offset, part.error) {
                (0, None, ErrorCode::None) => ErrorCode::UnknownTopicOrPartition,
                (_, _, error) => error,
            };
            o::OffsetFetchResponsePartition {
                partition_index: part.partition.0,
                committed_offset: part.offset.map_or(-1, |offset| offset.0),
                committed_leader_epoch: part.leader_epoch.map_or(-1, |epoch| epoch.0),
                metadata: Some(text(&part.metadata)),
                error_code: error as i16,
            }
        });
        Some(o::OffsetFetchResponseTopic {
            name: text(&topic.name),
            topic_id,
            partitions: partitions.collect(),
        })
    });
    o::OffsetFetchResponseGroup {
        group_id: group.group_id,
        topics: topics.chain(unknown).collect(),
        error_code: 0,
    }
}

/// A topic of which nothing can be told, for this reason.
fn failed(topic: o::OffsetFetchRequestTopic, code: ErrorCode) -> o::OffsetFetchResponseTopic {
    let partitions = topic.partition_indexes.into_iter().map(|partition_index| {
        o::OffsetFetchResponsePartition {
            partition_index,
            committed_offset: -1,
            committed_leader_epoch: -1,
            metadata: Some(StrBytes::default()),
            error_code: code as i16,
        }
    });
    o::OffsetFetchResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
    }
}
