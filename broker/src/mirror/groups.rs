//! The groups of this broker as a mirror sees them: it holds their members, and sets their offsets.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use controller::mirror::{self, GroupHome};
use kelda_coordinator::group::api::{
    CommitPartition, CommitTopic, ListGroups, OffsetCommit, OffsetFetch, refuse,
};
use kelda_coordinator::group::consumer::TopicFilter;
use kelda_coordinator::group::{GroupRequest, GroupRequestBody, GroupResponse, RequestContext};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{Offset, PartitionIndex};

use super::rules::marks::Named;
use super::source::GroupOffsets;
use crate::coordination::host;
use crate::core::Core;
use crate::runtime::lock;

/// As [`host::ask`], for a client and at once. A group that consumes at a source can neither join nor commit.
pub(crate) fn ask(core: &Rc<Core>, group: &str, request: GroupRequest) -> host::Pending {
    ask_filtered(core, group, request, None)
}

/// As [`ask`], for [`host::submit_to_group`].
pub(crate) fn ask_filtered(
    core: &Rc<Core>,
    group: &str,
    request: GroupRequest,
    filter: Option<TopicFilter>,
) -> host::Pending {
    use GroupRequestBody as Body;
    let waits = || match &request.body {
        Body::JoinGroup(_) | Body::ConsumerGroupHeartbeat(_) | Body::StreamsGroupHeartbeat(_) => {
            is_held(core, group)
        }
        Body::OffsetCommit(commit) => commit.topics.iter().any(|it| must_wait(core, group, it)),
        _ => false,
    };
    if !core.mirrors.0.borrow().is_empty() && waits() {
        // Clients retry this error for as long as it takes.
        return host::Pending::ready(refuse(request, ErrorCode::CoordinatorLoadInProgress));
    }
    host::submit_to_group(core, group, request, filter)
}

/// A commit for a mirrored topic waits for its group to move here, and cannot undo a rewind.
fn must_wait(core: &Core, group: &str, topic: &CommitTopic) -> bool {
    let links = core.mirrors.0.borrow();
    let Some(link) = links.values().find(|it| it.topics(core).contains_key(&topic.name)) else {
        return false;
    };
    let rewinds = link.rewinds(core);
    let is_ahead = |it: &CommitPartition| {
        rewinds.lowered(&(Arc::clone(&topic.name), it.partition.0), it.offset.0).is_some()
    };
    is_held(core, group) || topic.partitions.iter().any(is_ahead)
}

/// Also notes that a client waits for the group.
fn is_held(core: &Core, group: &str) -> bool {
    let image = core.image();
    let held = mirror::group(&image, group).filter(|(_, home)| *home != GroupHome::Here);
    let Some(link) = held.and_then(|(link, _)| core.mirrors.link(&link)) else { return false };
    if host::coordinator(&image, group) != Some(core.shared.node_id()) {
        return false;
    }
    if lock(&link.source.wanted_groups).insert(group.to_owned()) {
        link.source.group_wanted.notify_one();
    }
    true
}

pub(super) fn own(body: GroupRequestBody) -> GroupRequest {
    let context =
        RequestContext { api_version: 9, client_id: "kelda-mirror".into(), client_host: "".into() };
    GroupRequest { context, body }
}

pub(super) fn failed(code: ErrorCode) -> String {
    format!("the local coordinator responded with {}", code.name())
}

/// The groups with offsets in a partition of the offsets topic, and whether each has members.
pub(super) async fn list(
    core: &Rc<Core>,
    shard: PartitionIndex,
) -> Result<BTreeMap<String, bool>, String> {
    list_kind(core, shard, false).await
}

/// As [`list`], or the share groups in their place.
pub(super) async fn list_kind(
    core: &Rc<Core>,
    shard: PartitionIndex,
    is_share: bool,
) -> Result<BTreeMap<String, bool>, String> {
    let request = own(GroupRequestBody::ListGroups(ListGroups::default()));
    let GroupResponse::ListGroups(groups) = host::ask_shard(core, shard, request).await else {
        return Err(failed(ErrorCode::UnknownServerError));
    };
    let groups = groups
        .map_err(failed)?
        .into_iter()
        .filter(|it| (&*it.protocol_type == "share") == is_share);
    Ok(groups.map(|it| (it.group_id.to_string(), !["Empty", "Dead"].contains(&it.state))).collect())
}

/// A group's offsets in the selected partitions. Fails while a transaction has one of them.
pub(super) async fn offsets(
    core: &Rc<Core>,
    group: &str,
    is_selected: impl Fn(&Named) -> bool,
) -> Result<GroupOffsets, String> {
    let fetch = OffsetFetch {
        group_id: group.into(),
        member_epoch: -1,
        require_stable: true,
        ..OffsetFetch::default()
    };
    let GroupResponse::OffsetFetch(fetched) =
        host::ask(core, group, own(GroupRequestBody::OffsetFetch(fetch))).await
    else {
        return Err(failed(ErrorCode::UnknownServerError));
    };
    if fetched.error != ErrorCode::None {
        return Err(failed(fetched.error));
    }
    let mut offsets = GroupOffsets::new();
    for topic in &fetched.topics {
        for it in &topic.partitions {
            let name = (Arc::clone(&topic.name), it.partition.0);
            match (it.error, it.offset) {
                _ if !is_selected(&name) => {}
                (ErrorCode::None, None) => {}
                (ErrorCode::None, Some(offset)) => {
                    offsets.insert(name, (offset.0, Arc::clone(&it.metadata)));
                }
                (code, _) => return Err(failed(code)),
            }
        }
    }
    Ok(offsets)
}

/// Commits without a leader epoch: a consumer would compare the source's with this cluster's.
pub(super) async fn commit(
    core: &Rc<Core>,
    group: &str,
    offsets: &GroupOffsets,
) -> Result<(), String> {
    let (image, mut topics) = (core.image(), BTreeMap::<_, Vec<_>>::new());
    for ((name, index), (offset, metadata)) in offsets {
        let (partition, offset, metadata) =
            (PartitionIndex(*index), Offset(*offset), Arc::clone(metadata));
        topics.entry(name).or_default().push(CommitPartition {
            partition,
            offset,
            leader_epoch: None,
            metadata,
        });
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        let topic_id = image.topics().by_name(name).map(|it| it.id());
        CommitTopic { name: Arc::clone(name), topic_id, partitions }
    });
    let commit = OffsetCommit {
        group_id: group.into(),
        generation_id: -1,
        topics: topics.collect(),
        ..OffsetCommit::default()
    };
    let GroupResponse::OffsetCommit(topics) =
        host::ask(core, group, own(GroupRequestBody::OffsetCommit(commit))).await
    else {
        return Err(failed(ErrorCode::UnknownServerError));
    };
    let mut codes = topics.iter().flat_map(|it| &it.partitions).map(|(_, code)| *code);
    codes.find(|code| *code != ErrorCode::None).map_or(Ok(()), |code| Err(failed(code)))
}
