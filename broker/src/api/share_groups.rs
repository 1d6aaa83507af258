//! The APIs of share groups (KIP-932) but for records: ShareGroupHeartbeat (76), ShareGroupDescribe (77),
//! DescribeShareGroupOffsets (90), AlterShareGroupOffsets (91), DeleteShareGroupOffsets (92).

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages as m;
use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestPartition;
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use kelda_coordinator::group::expiry::Ranges;
use kelda_coordinator::group::records::share::KeptPartitions;
use kelda_coordinator::group::share::{KeptChange, Start, UnkeptTopic};
use kelda_coordinator::group::{GroupRequestBody, GroupResponse, Refused};
use kelda_coordinator::share::{ShareRequest, ShareState};
use kelda_coordinator::topics::SHARE_STATE_TOPIC;
use protocol_compat::ErrorCode;
use protocol_compat::codec::share_offsets as o;
use protocol_compat::ids::{PartitionIndex, TopicId};
use protocol_compat::mentions::distinct;

use super::groups::{describe_each, request};
use super::{GROUP_OPERATIONS, OPERATIONS_NOT_ASKED};
use crate::core::Core;
use crate::fetch::remote_offsets;
use crate::kraft::auto_create::create_own;
use crate::mirror::groups::{ask, awaits_start};
use crate::net::context::Context;
use crate::runtime::clock::monotonic;
use crate::runtime::concurrent;
use crate::runtime::tasks::{self, Task};
use crate::share::state::{self, delete, initialize, key};

/// Kafka's text for a partition that there is not.
pub(crate) const UNKNOWN_PARTITION: &str = "This server does not host this topic-partition.";

/// How long a group's first heartbeat waits for partitions without a leader.
const ELECTION_TIME: Duration = Duration::from_secs(5);
const LOOKUP_PAUSE: Duration = Duration::from_millis(100);

/// ShareGroupHeartbeat v1. Where it brings partitions that the group has not read, their state is made first.
pub(crate) async fn heartbeat(
    core: &Rc<Core>,
    context: &Context,
    wire: m::ShareGroupHeartbeatRequest,
) -> m::ShareGroupHeartbeatResponse {
    let group: Arc<str> = wire.group_id.as_str().into();
    let mut kept = None;
    // The second time it is answered.
    for _ in 0..2 {
        let body = GroupRequestBody::ShareGroupHeartbeat(wire.clone(), kept);
        match ask(core, &group, request(context, body)).await {
            GroupResponse::ShareGroupHeartbeat(response) => return response,
            GroupResponse::ShareGroupUnkept(wanted) => {
                kept = Some(keep(core, &group, wanted).await);
            }
            _ => break,
        }
    }
    m::ShareGroupHeartbeatResponse::default().with_error_code(ErrorCode::UnknownServerError as i16)
}

/// The ranges of the partitions that start at their end. Those whose leader has failed are looked
/// up again until a new one is elected.
async fn find_ends(core: &Rc<Core>, wanted: &[UnkeptTopic]) -> Ranges {
    let (mut found, mut missing) = (Ranges::new(), Ranges::new());
    for topic in wanted.iter().filter(|it| it.start == Start::End) {
        missing.extend(topic.partitions.iter().map(|it| ((Arc::clone(&topic.name), *it), None)));
    }
    let deadline = monotonic() + ELECTION_TIME;
    loop {
        remote_offsets::find_ranges(core, &mut missing).await;
        found.extend(missing.extract_if(.., |_, range| range.is_some()));
        if missing.is_empty() || monotonic() >= deadline {
            return found;
        }
        tasks::pause(LOOKUP_PAUSE).await;
    }
}

/// Makes the state of partitions. Returns each topic with those of them that have a state now.
async fn keep(core: &Rc<Core>, group: &Arc<str>, wanted: Vec<UnkeptTopic>) -> KeptPartitions {
    let mut ends = find_ends(core, &wanted).await;
    create_own(core, SHARE_STATE_TOPIC).await;
    let (mut kept, mut making) = (KeptPartitions::default(), Vec::new());
    for topic in wanted {
        kept.topics.insert(topic.id, (Arc::clone(&topic.name), BTreeSet::new()));
        if awaits_start(core, group, &topic.name) {
            continue;
        }
        for partition in topic.partitions {
            let range = ends.remove(&(Arc::clone(&topic.name), partition)).flatten();
            let start_offset = match topic.start {
                Start::Beginning => 0,
                // Without a leader, no record is known to precede the subscription.
                Start::End => range.map_or(0, |range| range.end.0),
                // The first fetch chooses the start.
                Start::Stated => -1,
            };
            let (core, key) = (Rc::clone(core), key(group, topic.id, partition.0));
            let make = ShareRequest::Make { key: key.clone(), start_offset };
            let made =
                tasks::spawn(Task::Request, async move { state::ask(&core, &key, make).await });
            making.push((topic.id, Arc::clone(&topic.name), partition, made));
        }
    }
    for (topic, name, partition, made) in making {
        match made.await {
            Ok(Ok(_)) => {
                let entry = kept.topics.entry(topic).or_insert_with(|| (name, BTreeSet::new()));
                entry.1.insert(partition);
            }
            Ok(Err(code)) => {
                tracing::warn!(%group, topic = %name, %partition, ?code, "failed to initialize share partition state: assignment is delayed");
            }
            Err(error) => tracing::error!(%error, "share partition initialization task failed"),
        }
    }
    kept
}

/// ShareGroupDescribe v1.
pub(crate) async fn describe(
    core: &Rc<Core>,
    context: &Context,
    wire: m::ShareGroupDescribeRequest,
) -> m::ShareGroupDescribeResponse {
    let operations =
        if wire.include_authorized_operations { GROUP_OPERATIONS } else { OPERATIONS_NOT_ASKED };
    let mut groups = Vec::with_capacity(wire.group_ids.len());
    let body = GroupRequestBody::ShareGroupDescribe;
    for (_, response) in describe_each(core, context, wire.group_ids, body).await {
        let GroupResponse::ShareGroupDescribe(list) = response else { continue };
        groups.extend(list.into_iter().map(|group| {
            let is_there = group.error_code == 0;
            group.with_authorized_operations(if is_there {
                operations
            } else {
                OPERATIONS_NOT_ASKED
            })
        }));
    }
    m::ShareGroupDescribeResponse::default().with_groups(groups)
}

async fn partitions_of(
    core: &Rc<Core>,
    context: &Context,
    group: &Arc<str>,
) -> Result<Arc<KeptPartitions>, Refused> {
    let body = GroupRequestBody::ShareGroupPartitions(Arc::clone(group));
    match ask(core, group, request(context, body)).await {
        GroupResponse::ShareGroupPartitions(answer) => answer,
        _ => Err(ErrorCode::UnknownServerError.into()),
    }
}

async fn change(
    core: &Rc<Core>,
    context: &Context,
    group: &Arc<str>,
    change: KeptChange,
) -> Result<Arc<KeptPartitions>, Refused> {
    let body = GroupRequestBody::ShareGroupChange(Arc::clone(group), change);
    match ask(core, group, request(context, body)).await {
        GroupResponse::ShareGroupPartitions(answer) => answer,
        _ => Err(ErrorCode::UnknownServerError.into()),
    }
}

/// DescribeShareGroupOffsets v0 to v1. KIP-1226 (lag).
pub(crate) async fn describe_offsets(
    core: &Rc<Core>,
    context: &Context,
    wire: o::DescribeShareGroupOffsetsRequest,
) -> o::DescribeShareGroupOffsetsResponse {
    let image = core.image();
    let mut groups = Vec::with_capacity(wire.groups.len());
    for asked in distinct(wire.groups, |asked| asked.group_id.clone()) {
        let group: Arc<str> = asked.group_id.as_str().into();
        let mut answer = o::GroupOffsets { group_id: asked.group_id, ..o::GroupOffsets::default() };
        let kept = match partitions_of(core, context, &group).await {
            Ok(kept) => kept,
            Err(refused) => {
                answer.error_code = refused.code as i16;
                answer.error_message = refused.message.as_deref().map(text);
                groups.push(answer);
                continue;
            }
        };
        let wanted: Vec<(StrBytes, Option<TopicId>, Vec<i32>)> = match asked.topics {
            Some(topics) => topics
                .into_iter()
                .map(|topic| {
                    let id = image.topics().by_name(&topic.topic_name).map(|topic| topic.id());
                    (topic.topic_name, id, topic.partitions)
                })
                .collect(),
            None => kept
                .topics
                .iter()
                .map(|(id, (name, partitions))| {
                    let partitions = partitions.iter().map(|partition| partition.0).collect();
                    (text(name), Some(*id), partitions)
                })
                .collect(),
        };
        for (topic_name, id, indexes) in wanted {
            let describe = async |index| offsets_of(core, &group, id, index).await;
            let partitions = concurrent::map(indexes, describe).await;
            let topic_id = id.map(|id| id.0).unwrap_or_default();
            answer.topics.push(o::TopicOffsets { topic_name, topic_id, partitions });
        }
        groups.push(answer);
    }
    o::DescribeShareGroupOffsetsResponse { groups, ..Default::default() }
}

/// Where a group starts, and how many records wait for it.
async fn offsets_of(
    core: &Rc<Core>,
    group: &Arc<str>,
    topic: Option<TopicId>,
    partition_index: i32,
) -> o::PartitionOffsets {
    let unknown = o::PartitionOffsets {
        partition_index,
        start_offset: -1,
        lag: -1,
        ..o::PartitionOffsets::default()
    };
    let Some(topic) = topic else { return unknown };
    let key = key(group, topic, partition_index);
    let index = key.partition;
    let state = state::ask(core, &key, ShareRequest::Look(key.clone())).await;
    let Ok(Some(ShareState { start_offset: start_offset @ 0.., done_count, leader_epoch, .. })) =
        state
    else {
        return unknown;
    };
    let owner = core.owner_of(topic, index);
    let end = core
        .on_core(owner, move |core| {
            let topic = core.partitions.topic_by_id(topic)?;
            // A follower knows it, too, as it was a moment ago.
            let place = topic.place(index);
            place.here().map(|partition| partition.replica.borrow().log().high_watermark().0)
        })
        .await;
    let end = match end {
        Ok(Some(end)) => Some(end),
        _ => remote_offsets::high_watermark(core, topic, index).await,
    };
    let lag = match end {
        Some(end) if done_count >= 0 => {
            end.saturating_sub(start_offset).saturating_sub(done_count.into()).max(0)
        }
        _ => -1,
    };
    o::PartitionOffsets { start_offset, leader_epoch, lag, ..unknown }
}

/// AlterShareGroupOffsets v0.
pub(crate) async fn alter_offsets(
    core: &Rc<Core>,
    context: &Context,
    wire: m::AlterShareGroupOffsetsRequest,
) -> m::AlterShareGroupOffsetsResponse {
    use m::alter_share_group_offsets_response as r;
    let image = core.image();
    let group: Arc<str> = wire.group_id.as_str().into();
    let mut added = KeptPartitions::default();
    for topic in &wire.topics {
        let Some(there) = image.topics().by_name(&topic.topic_name) else { continue };
        let indexes =
            topic.partitions.iter().map(|partition| PartitionIndex(partition.partition_index));
        let known: BTreeSet<_> =
            indexes.filter(|index| there.partition(*index).is_some()).collect();
        added.topics.insert(there.id(), (Arc::clone(there.name()), known));
    }
    if let Err(refused) = change(core, context, &group, KeptChange::Add(added)).await {
        return m::AlterShareGroupOffsetsResponse::default()
            .with_error_code(refused.code as i16)
            .with_error_message(refused.message.as_deref().map(text));
    }
    create_own(core, SHARE_STATE_TOPIC).await;
    let mut responses = Vec::with_capacity(wire.topics.len());
    for topic in wire.topics {
        let there = image.topics().by_name(&topic.topic_name);
        let alter = async |asked: AlterShareGroupOffsetsRequestPartition| {
            let index = asked.partition_index;
            let known = there.filter(|topic| topic.partition(PartitionIndex(index)).is_some());
            let done = match known {
                None => Err((ErrorCode::UnknownTopicOrPartition, Some(UNKNOWN_PARTITION))),
                Some(_) if asked.start_offset < 0 => Err((ErrorCode::InvalidRequest, None)),
                Some(topic) => initialize(core, key(&group, topic.id(), index), asked.start_offset)
                    .await
                    .map_err(|code| (code, None)),
            };
            let answer =
                r::AlterShareGroupOffsetsResponsePartition::default().with_partition_index(index);
            match done {
                Ok(()) => answer,
                Err((code, message)) => {
                    answer.with_error_code(code as i16).with_error_message(message.map(text))
                }
            }
        };
        let partitions =
            concurrent::map_writes(topic.partitions, |it| it.partition_index, alter).await;
        responses.push(
            r::AlterShareGroupOffsetsResponseTopic::default()
                .with_topic_name(topic.topic_name)
                .with_topic_id(there.map(|topic| topic.id().0).unwrap_or_default())
                .with_partitions(partitions),
        );
    }
    m::AlterShareGroupOffsetsResponse::default().with_responses(responses)
}

/// DeleteShareGroupOffsets v0.
pub(crate) async fn delete_offsets(
    core: &Rc<Core>,
    context: &Context,
    wire: m::DeleteShareGroupOffsetsRequest,
) -> m::DeleteShareGroupOffsetsResponse {
    use m::delete_share_group_offsets_response as r;
    let image = core.image();
    let group: Arc<str> = wire.group_id.as_str().into();
    let ids = wire.topics.iter().filter_map(|topic| image.topics().by_name(&topic.topic_name));
    let ids: BTreeSet<TopicId> = ids.map(|topic| topic.id()).collect();
    let kept = match change(core, context, &group, KeptChange::Remove(ids.clone())).await {
        Ok(kept) => kept,
        Err(refused) => {
            return m::DeleteShareGroupOffsetsResponse::default()
                .with_error_code(refused.code as i16)
                .with_error_message(refused.message.as_deref().map(text));
        }
    };
    let mut responses = Vec::with_capacity(wire.topics.len());
    for topic in wire.topics {
        let answer = r::DeleteShareGroupOffsetsResponseTopic::default();
        let there = image.topics().by_name(&topic.topic_name);
        let answer = answer.with_topic_name(topic.topic_name);
        responses.push(match there {
            None => answer
                .with_error_code(ErrorCode::UnknownTopicOrPartition as i16)
                .with_error_message(Some(text(UNKNOWN_PARTITION))),
            Some(there) if !kept.topics.contains_key(&there.id()) => answer
                .with_error_code(ErrorCode::UnknownTopicOrPartition as i16)
                .with_error_message(Some(text("There is no offset information to delete."))),
            Some(there) => {
                let code = delete_state(core, &group, &kept, |id| *id == there.id()).await;
                answer.with_topic_id(there.id().0).with_error_code(code as i16)
            }
        });
    }
    m::DeleteShareGroupOffsetsResponse::default().with_responses(responses)
}

async fn delete_state(
    core: &Rc<Core>,
    group: &Arc<str>,
    kept: &KeptPartitions,
    which: impl Fn(&TopicId) -> bool,
) -> ErrorCode {
    let topics = kept.topics.iter().filter(|(id, _)| which(id));
    let keys = topics.flat_map(|(id, (_, indexes))| indexes.iter().map(|it| key(group, *id, it.0)));
    let results = concurrent::map(keys, async |key| delete(core, key).await).await;
    results.into_iter().rev().find_map(Result::err).unwrap_or(ErrorCode::None)
}

/// A group is to be deleted: what is kept for it, if it is a share group.
pub(crate) async fn kept_of_deleted(
    core: &Rc<Core>,
    context: &Context,
    group: &Arc<str>,
) -> Arc<KeptPartitions> {
    partitions_of(core, context, group).await.unwrap_or_default()
}

/// It is deleted, and its state goes, too.
pub(crate) async fn group_deleted(core: &Rc<Core>, group: &Arc<str>, kept: &KeptPartitions) {
    let code = delete_state(core, group, kept, |_| true).await;
    if code != ErrorCode::None {
        tracing::warn!(%group, ?code, "failed to delete share group state");
    }
}
