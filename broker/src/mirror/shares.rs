//! The start offsets of this broker's share groups, which a mirror treats as a group's offsets.
//!
//! A group names a partition only after that has its state, and until the state is gone.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use controller::mirror::LinkSettings;
use kelda_coordinator::group::records::share::KeptPartitions;
use kelda_coordinator::group::share::KeptChange;
use kelda_coordinator::group::{GroupRequestBody, GroupResponse};
use kelda_coordinator::share::ShareRequest;
use kelda_coordinator::topics::SHARE_STATE_TOPIC;
use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;
use storage::mutation::Safeguard;

use super::groups;
use super::halt::Failure;
use super::rules::homes::Topics;
use super::rules::marks::Named;
use super::source::GroupOffsets;
use crate::coordination::host;
use crate::core::Core;
use crate::kraft::auto_create::create_own;
use crate::runtime::concurrent;
use crate::share::state;

pub(super) fn are_copied(core: &Core, settings: &LinkSettings) -> bool {
    settings.share_groups == Some(true) && !core.image().features().lacks("share.version")
}

async fn ask(
    core: &Rc<Core>,
    group: &str,
    body: GroupRequestBody,
) -> Result<Arc<KeptPartitions>, ErrorCode> {
    match host::ask(core, group, groups::own(body)).await {
        GroupResponse::ShareGroupPartitions(kept) => kept.map_err(|it| it.code),
        _ => Err(ErrorCode::UnknownServerError),
    }
}

/// A group with members refuses it. It then names a partition when a member subscribes.
async fn change(
    core: &Rc<Core>,
    group: &Arc<str>,
    change: KeptChange,
    despite_members: bool,
) -> Result<(), Failure> {
    match ask(core, group, GroupRequestBody::ShareGroupChange(Arc::clone(group), change)).await {
        Ok(_) | Err(ErrorCode::None) => Ok(()),
        Err(ErrorCode::NonEmptyGroup) if despite_members => Ok(()),
        Err(code) => Err(Failure::Coordinator(code)),
    }
}

pub(super) async fn partitions(
    core: &Rc<Core>,
    group: &str,
) -> Result<Arc<KeptPartitions>, Failure> {
    let body = GroupRequestBody::ShareGroupPartitions(group.into());
    ask(core, group, body).await.map_err(Failure::Coordinator)
}

pub(super) async fn topics(core: &Rc<Core>, group: &str) -> Result<Topics, Failure> {
    let kept = partitions(core, group).await?;
    Ok(kept.topics.values().filter(|it| !it.1.is_empty()).map(|it| Arc::clone(&it.0)).collect())
}

pub(super) async fn offsets(
    core: &Rc<Core>,
    group: &str,
    is_selected: impl Fn(&Named) -> bool,
) -> Result<GroupOffsets, Failure> {
    let (kept, group, mut keys) = (partitions(core, group).await?, group.into(), Vec::new());
    for (id, (name, indexes)) in &kept.topics {
        let names = indexes.iter().map(|it| (Arc::clone(name), it.0)).filter(&is_selected);
        keys.extend(names.map(|name| (state::key(&group, *id, name.1), name)));
    }
    let found = concurrent::map(keys, async |(key, name)| {
        let found = state::ask(core, &key, ShareRequest::Look(key.clone())).await;
        let offset = found.map_err(Failure::Coordinator)?.map_or(-1, |it| it.start_offset);
        Ok((name, (offset, "".into())))
    });
    found.await.into_iter().collect()
}

/// Only with `despite_members` may the group have members.
pub(super) async fn commit(
    core: &Rc<Core>,
    group: &str,
    offsets: &GroupOffsets,
    despite_members: bool,
) -> Result<(), Failure> {
    if Safeguard::SharePositions.is_disabled() {
        return Ok(());
    }
    let (group, mut added, mut starts) = (group.into(), KeptPartitions::default(), Vec::new());
    // This fails for another kind of group, too.
    change(core, &group, KeptChange::Add(added.clone()), despite_members).await?;
    create_own(core, SHARE_STATE_TOPIC).await;
    let image = core.image();
    for ((name, index), (offset, _)) in offsets {
        let topic = image.topics().by_name(name);
        let id =
            topic.filter(|it| it.partition(PartitionIndex(*index)).is_some()).map(|it| it.id());
        let id = id.ok_or(Failure::Coordinator(ErrorCode::UnknownTopicOrPartition))?;
        let entry = added.topics.entry(id).or_insert_with(|| (Arc::clone(name), BTreeSet::new()));
        entry.1.insert(PartitionIndex(*index));
        starts.push((state::key(&group, id, *index), *offset));
    }
    let results =
        concurrent::map(starts, async |(key, offset)| state::initialize(core, key, offset).await);
    results.await.into_iter().collect::<Result<(), _>>().map_err(Failure::Coordinator)?;
    change(core, &group, KeptChange::Add(added), despite_members).await
}

/// The partitions must be all that the group has in their topics.
pub(super) async fn delete_offsets(
    core: &Rc<Core>,
    group: &str,
    partitions: &[Named],
) -> Result<(), Failure> {
    let (group, image) = (group.into(), core.image());
    let keys = Vec::from_iter(partitions.iter().filter_map(|(name, index)| {
        Some(state::key(&group, image.topics().by_name(name)?.id(), *index))
    }));
    let topics = keys.iter().map(|it| it.topic).collect();
    let results = concurrent::map(keys, async |key| state::delete(core, key).await).await;
    results.into_iter().collect::<Result<(), _>>().map_err(Failure::Coordinator)?;
    match change(core, &group, KeptChange::Remove(topics), true).await {
        Err(Failure::Coordinator(ErrorCode::GroupIdNotFound)) => Ok(()),
        outcome => outcome,
    }
}
