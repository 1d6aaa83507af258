//! The groups of this broker as a mirror sees them: it holds their members, and sets their offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use controller::mirror::{self, Change, GroupHome};
use kelda_coordinator::group::api::{
    CommitPartition, CommitTopic, FetchTopic, ListGroups, OffsetCommit, OffsetDelete, OffsetFetch,
    refuse,
};
use kelda_coordinator::group::consumer::TopicFilter;
use kelda_coordinator::group::share::KeptChange;
use kelda_coordinator::group::{GroupRequest, GroupRequestBody, GroupResponse, RequestContext};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex};
use protocol_compat::system_topics::OFFSETS;

use super::halt::Failure;
use super::link::LocalLink;
use super::rules::homes::{LocalGroup, Topics};
use super::rules::marks::Named;
use super::shares;
use super::source::{GroupKind, GroupOffsets};
use crate::coordination::host;
use crate::core::Core;
use crate::runtime::lock;

const CHANGES_PER_REQUEST: usize = 1_000;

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
        Body::ShareGroupHeartbeat(beat, _) if beat.member_epoch >= 0 => {
            let mut topics = beat.subscribed_topic_names.iter().flatten();
            is_held(core, group) || topics.any(|it| is_held_in(core, group, it))
        }
        Body::ShareGroupChange(_, KeptChange::Add(added)) => {
            added.topics.values().any(|(name, _)| is_held_in(core, group, name))
        }
        _ => false,
    };
    if !core.mirrors.0.borrow().is_empty() && waits() {
        // Clients retry this error for as long as it takes.
        return host::Pending::ready(refuse(request, ErrorCode::CoordinatorLoadInProgress));
    }
    host::submit_to_group(core, group, request, filter)
}

fn link_of(core: &Core, topic: &str) -> Option<Rc<LocalLink>> {
    core.mirrors.0.borrow().values().find(|it| it.topics(core).contains_key(topic)).cloned()
}

/// Whether a group must move here before its clients may change its offsets in a topic.
fn is_held_in(core: &Core, group: &str, topic: &str) -> bool {
    link_of(core, topic).is_some_and(|link| {
        let follows = mirror::follows(&core.image(), link.topics(core)[topic].0, group);
        is_held(core, group) || follows && want(core, &link, group)
    })
}

/// A commit for a mirrored topic waits for its group to move here, and cannot undo a rewind.
fn must_wait(core: &Core, group: &str, topic: &CommitTopic) -> bool {
    let Some(link) = link_of(core, &topic.name) else { return false };
    let rewinds = link.rewinds(core);
    let is_ahead = |it: &CommitPartition| {
        rewinds.lowered(&(Arc::clone(&topic.name), it.partition.0), it.offset.0).is_some()
    };
    is_held_in(core, group, &topic.name) || topic.partitions.iter().any(is_ahead)
}

/// Whether a share group must not choose its start in a topic, because the source has one or may have.
pub(crate) fn awaits_start(core: &Core, group: &str, topic: &str) -> bool {
    let may_have_start = |link: Rc<LocalLink>| {
        let topics = link.topics(core);
        let (topic, examined_ms) =
            (&topics[topic].1, link.source.examined_ms.load(Ordering::Relaxed));
        topic.phase.is_copying()
            && topic.since_ms > examined_ms
            && shares::are_copied(core, &link.definition().settings)
            && link.selection().is_ok_and(|it| it.has_group(group))
    };
    is_held_in(core, group, topic) || link_of(core, topic).is_some_and(may_have_start)
}

/// Notes that a client waits for the group, if this broker coordinates it.
fn want(core: &Core, link: &LocalLink, group: &str) -> bool {
    let is_own = is_own(core, group);
    if is_own && lock(&link.source.wanted_groups).insert(group.to_owned()) {
        link.source.group_wanted.notify_one();
    }
    is_own
}

/// Every link that holds the group learns that a client waits for it.
fn is_held(core: &Core, group: &str) -> bool {
    let (image, links) = (core.image(), core.mirrors.0.borrow());
    let holds = |link: &&Rc<LocalLink>| {
        mirror::home(&image, &link.name, group).is_some_and(|it| it != GroupHome::Here)
    };
    links.values().filter(holds).filter(|link| want(core, link, group)).count() > 0
}

/// Whether a member must wait for its group's offsets, because the source still has them in one of
/// these topics, or may have them in a topic that is new here. Other readers of offsets never wait.
pub(crate) async fn awaits_offsets(core: &Rc<Core>, group: &str, topics: &[FetchTopic]) -> bool {
    let (image, links) = (core.image(), Vec::from_iter(core.mirrors.0.borrow().values().cloned()));
    let is_here =
        || links.iter().any(|it| mirror::home(&image, &it.name, group) == Some(GroupHome::Here));
    let (mut followed, mut new) = (Vec::new(), Topics::new());
    for link in &links {
        let (own, examined_ms) =
            (link.topics(core), link.source.examined_ms.load(Ordering::Relaxed));
        for (name, (id, topic)) in topics.iter().filter_map(|it| own.get_key_value(&it.name)) {
            let is_selected = || link.selection().is_ok_and(|it| it.has_group(group));
            if mirror::follows(&image, *id, group) {
                followed.push(link);
            } else if topic.phase.is_copying()
                && topic.since_ms > examined_ms
                && is_selected()
                && is_here()
            {
                new.insert(Arc::clone(name));
            }
        }
    }
    let is_concerned = !(followed.is_empty() && new.is_empty()) && is_own(core, group);
    let Some(shard) = host::shard_of(core, group).filter(|_| is_concerned) else { return false };
    if list(core, shard, false).await.is_ok_and(|it| it.get(group) != Some(&true)) {
        return false;
    }
    if followed.iter().filter(|link| want(core, link, group)).count() > 0 {
        return true;
    }
    // With offsets of its own, a group has consumed a topic here before.
    let own = offsets(core, group, false, |(name, _)| new.contains(name)).await.unwrap_or_default();
    Topics::from_iter(own.into_keys().map(|(name, _)| name)) != new
}

pub(super) fn is_own(core: &Core, group: &str) -> bool {
    host::coordinator(&core.image(), group) == Some(core.shared.node_id())
}

/// The partitions of the offsets topic that this broker leads, with their leader epochs.
///
/// Work on "this broker's groups" omits those of a partition that moves away meanwhile. It covers
/// these partitions only if they are still [current](Self::is_current) afterwards.
#[derive(PartialEq, Eq)]
pub(super) struct Leadership(Vec<(PartitionIndex, LeaderEpoch)>);

impl Leadership {
    pub(super) fn of(core: &Core) -> Self {
        let image = core.image();
        let partitions =
            image.topics().by_name(OFFSETS.name).into_iter().flat_map(|it| it.partitions());
        let own = partitions.filter(|(_, it)| it.leader == Some(core.shared.node_id()));
        Self(own.map(|(index, it)| (index, it.leader_epoch)).collect())
    }

    pub(super) fn is_current(&self, core: &Core) -> bool {
        *self == Self::of(core)
    }

    pub(super) fn shards(&self) -> Vec<i32> {
        self.0.iter().map(|(index, _)| index.0).collect()
    }
}

/// Sends a list of changes in requests of a bounded size.
pub(super) async fn submit<T: Clone>(
    core: &Core,
    link: &LocalLink,
    items: &[T],
    change: impl Fn(Vec<T>) -> Change,
) -> Result<(), Failure> {
    for items in items.chunks(CHANGES_PER_REQUEST) {
        link.submit(core, &change(items.to_vec())).await?;
    }
    Ok(())
}

/// Lets the groups go that the link holds although it selects none any more.
pub(super) async fn release_all(core: &Rc<Core>, link: &LocalLink) -> Result<(), Failure> {
    let (local, selection) = (LocalGroups::new(core, link), link.selection()?);
    submit(core, link, &local.releases(|id| !selection.has_group(id)), |groups| Change::Groups {
        groups,
    })
    .await
}

/// The groups that this broker coordinates, as one link sees them at one time.
pub(super) struct LocalGroups<'a> {
    core: &'a Rc<Core>,
    link: &'a LocalLink,
    homes: BTreeMap<String, GroupHome>,
    following: BTreeMap<String, Topics>,
    /// Those of [`mirror::released_groups`] that a resync has left without a home.
    released: BTreeSet<String>,
    /// The results of [`list`].
    listed: BTreeMap<(PartitionIndex, bool), BTreeMap<String, bool>>,
}

impl<'a> LocalGroups<'a> {
    pub(super) fn new(core: &'a Rc<Core>, link: &'a LocalLink) -> Self {
        let (homes, following, released, listed) = Default::default();
        let mut groups = Self { core, link, homes, following, released, listed };
        groups.reload();
        groups
    }

    /// Reads the metadata again.
    pub(super) fn reload(&mut self) {
        let image = self.core.image();
        (self.homes, self.following) =
            (mirror::groups_of(&image, &self.link.name), BTreeMap::new());
        self.homes.retain(|id, _| is_own(self.core, id));
        self.released = BTreeSet::from_iter(mirror::released_groups(&image, &self.link.name));
        self.released.retain(|id| is_own(self.core, id) && !self.homes.contains_key(id));
        for (name, (id, _)) in self.link.topics(self.core).iter() {
            for (group, _) in mirror::followers(&image, *id)
                .into_iter()
                .filter(|it| it.1.is_none() && is_own(self.core, &it.0))
            {
                self.following.entry(group).or_default().insert(Arc::clone(name));
            }
        }
    }

    pub(super) fn home(&self, id: &str) -> Option<GroupHome> {
        self.homes.get(id).copied()
    }

    pub(super) fn following(&self, id: &str) -> Topics {
        self.following.get(id).cloned().unwrap_or_default()
    }

    /// Whether the group follows the source in some topic.
    pub(super) fn is_held(&self, id: &str) -> bool {
        self.home(id) == Some(GroupHome::Source)
            || self.following.contains_key(id) && self.home(id) != Some(GroupHome::Leaving)
    }

    pub(super) fn held(&self) -> impl Iterator<Item = &String> {
        self.homes.keys().chain(self.following.keys()).filter(|id| self.is_held(id))
    }

    /// The groups that were held before a failover, and need a home again.
    pub(super) fn released(&self) -> &BTreeSet<String> {
        &self.released
    }

    /// The changes after which some groups no longer follow the source.
    pub(super) fn releases(
        &self,
        is_meant: impl Fn(&str) -> bool,
    ) -> Vec<(String, Option<GroupHome>)> {
        let home = |id: &str| (self.home(id) != Some(GroupHome::Source)).then_some(GroupHome::Here);
        self.held().filter(|id| is_meant(id)).map(|id| (id.clone(), home(id))).collect()
    }

    /// The groups that are here with all of their topics.
    pub(super) fn moved(&self) -> Vec<String> {
        self.homes
            .iter()
            .filter(|(id, home)| **home == GroupHome::Here && !self.is_held(id))
            .map(|it| it.0.clone())
            .collect()
    }

    async fn of_shard(
        &mut self,
        shard: PartitionIndex,
        is_share: bool,
    ) -> Result<&BTreeMap<String, bool>, Failure> {
        if !self.listed.contains_key(&(shard, is_share)) {
            self.listed.insert((shard, is_share), list(self.core, shard, is_share).await?);
        }
        Ok(&self.listed[&(shard, is_share)])
    }

    fn copies_shares(&self) -> bool {
        shares::are_copied(self.core, &self.link.definition().settings)
    }

    /// The groups of the kinds that the link copies.
    pub(super) async fn all(&mut self) -> Result<Vec<String>, Failure> {
        let mut all = Vec::new();
        for shard in host::shards(self.core) {
            all.extend(self.of_shard(shard, false).await?.keys().cloned());
            if self.copies_shares() {
                all.extend(self.of_shard(shard, true).await?.keys().cloned());
            }
        }
        Ok(all)
    }

    /// A group's kind and whether it has members, if it exists here.
    pub(super) async fn find(&mut self, id: &str) -> Result<Option<(GroupKind, bool)>, Failure> {
        let shard = host::shard_of(self.core, id).ok_or(Failure::NoOffsetsTopic)?;
        for kind in [GroupKind::Consumer, GroupKind::Share] {
            if let Some(it) = self.of_shard(shard, kind == GroupKind::Share).await?.get(id) {
                return Ok(Some((kind, *it)));
            }
        }
        Ok(None)
    }

    pub(super) async fn describe(&mut self, id: &str) -> Result<LocalGroup, Failure> {
        let (topics, has_members) = match self.find(id).await? {
            None => (Topics::new(), false),
            Some((GroupKind::Share, _)) if !self.copies_shares() => (Topics::new(), true),
            Some((GroupKind::Share, has_members)) => {
                (shares::topics(self.core, id).await?, has_members)
            }
            Some((GroupKind::Consumer, has_members)) => {
                let own = offsets(self.core, id, false, |_| true).await?;
                (own.into_keys().map(|(name, _)| name).collect(), has_members)
            }
        };
        let image = self.core.image();
        let mut mirrored = topics
            .iter()
            .filter_map(|it| Some(mirror::topic(&image, image.topics().by_name(it)?.id())));
        let mut others = mirror::links(&image).filter(|(name, _)| *name != self.link.name);
        let is_settled = mirrored.any(|it| it.is_none_or(|it| it.cut.is_some()))
            || others.any(|(name, _)| mirror::home(&image, name, id) == Some(GroupHome::Here));
        Ok(LocalGroup {
            home: self.home(id),
            following: self.following(id),
            has_members,
            topics,
            is_settled,
            was_held: self.released.contains(id),
        })
    }

    /// Deletes a group with its offsets, unless it has members or reads another topic than the link's.
    pub(super) async fn delete(&mut self, id: &str) -> Result<(), Failure> {
        let (core, topics) = (self.core, self.link.topics(self.core));
        let Some((kind, false)) = self.find(id).await? else { return Ok(()) };
        let own = Vec::from_iter(offsets_of(core, (id, kind), false, |_| true).await?.into_keys());
        if own.iter().any(|(name, _)| !topics.contains_key(name)) {
            return Ok(());
        }
        delete_offsets(core, (id, kind), &own).await?;
        self.listed.values_mut().for_each(|it| it.retain(|other, _| other != id));
        let request = self::own(GroupRequestBody::DeleteGroups(vec![id.into()]));
        let GroupResponse::DeleteGroups(deleted) = host::ask(core, id, request).await else {
            return Err(Failure::Coordinator(ErrorCode::UnknownServerError));
        };
        // A group that stays has no offsets, and expires.
        let failed = deleted.iter().find(|it| it.error.is_retriable());
        failed.map_or(Ok(()), |it| Err(Failure::Coordinator(it.error)))
    }
}

pub(super) fn own(body: GroupRequestBody) -> GroupRequest {
    let context =
        RequestContext { api_version: 9, client_id: "kelda-mirror".into(), client_host: "".into() };
    GroupRequest { context, body }
}

/// The groups with offsets in a partition of the offsets topic, or the share groups in their place,
/// and whether each has members.
pub(super) async fn list(
    core: &Rc<Core>,
    shard: PartitionIndex,
    is_share: bool,
) -> Result<BTreeMap<String, bool>, Failure> {
    let request = own(GroupRequestBody::ListGroups(ListGroups::default()));
    let GroupResponse::ListGroups(groups) = host::ask_shard(core, shard, request).await else {
        return Err(Failure::Coordinator(ErrorCode::UnknownServerError));
    };
    let groups = groups
        .map_err(Failure::Coordinator)?
        .into_iter()
        .filter(|it| (&*it.protocol_type == "share") == is_share);
    Ok(groups.map(|it| (it.group_id.to_string(), !["Empty", "Dead"].contains(&it.state))).collect())
}

/// A group's offsets in the selected partitions. With `require_stable`, it fails while a
/// transaction has one of them.
pub(super) async fn offsets(
    core: &Rc<Core>,
    group: &str,
    require_stable: bool,
    is_selected: impl Fn(&Named) -> bool,
) -> Result<GroupOffsets, Failure> {
    let fetch = OffsetFetch {
        group_id: group.into(),
        member_epoch: -1,
        require_stable,
        ..OffsetFetch::default()
    };
    let GroupResponse::OffsetFetch(fetched) =
        host::ask(core, group, own(GroupRequestBody::OffsetFetch(fetch))).await
    else {
        return Err(Failure::Coordinator(ErrorCode::UnknownServerError));
    };
    if fetched.error != ErrorCode::None {
        return Err(Failure::Coordinator(fetched.error));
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
                (code, _) => return Err(Failure::Coordinator(code)),
            }
        }
    }
    Ok(offsets)
}

/// As [`offsets`], for either kind of group.
pub(super) async fn offsets_of(
    core: &Rc<Core>,
    (group, kind): (&str, GroupKind),
    require_stable: bool,
    is_selected: impl Fn(&Named) -> bool,
) -> Result<GroupOffsets, Failure> {
    match kind {
        GroupKind::Consumer => offsets(core, group, require_stable, is_selected).await,
        GroupKind::Share => shares::offsets(core, group, is_selected).await,
    }
}

/// The partitions must be sorted.
pub(super) async fn delete_offsets(
    core: &Rc<Core>,
    (group, kind): (&str, GroupKind),
    partitions: &[Named],
) -> Result<(), Failure> {
    match kind {
        _ if partitions.is_empty() => return Ok(()),
        GroupKind::Share => return shares::delete_offsets(core, group, partitions).await,
        GroupKind::Consumer => {}
    }
    let topics = partitions
        .chunk_by(|a, b| a.0 == b.0)
        .map(|all| (Arc::clone(&all[0].0), all.iter().map(|it| PartitionIndex(it.1)).collect()));
    let delete = OffsetDelete { group_id: group.into(), topics: topics.collect() };
    let mut request = own(GroupRequestBody::OffsetDelete(delete));
    request.context.api_version = RequestContext::OWN_VERSION;
    let code = match host::ask(core, group, request).await {
        GroupResponse::OffsetDelete(Ok(topics)) => {
            topics.iter().flatten().map(|it| it.1).find(|code| *code != ErrorCode::None)
        }
        GroupResponse::OffsetDelete(Err(ErrorCode::GroupIdNotFound)) => None,
        GroupResponse::OffsetDelete(Err(code)) => Some(code),
        _ => Some(ErrorCode::UnknownServerError),
    };
    code.map_or(Ok(()), |code| Err(Failure::Coordinator(code)))
}

/// Commits without a leader epoch: a consumer would compare the source's with this cluster's.
/// Only with `despite_members` may the group have members.
pub(super) async fn commit(
    core: &Rc<Core>,
    group: &str,
    offsets: &GroupOffsets,
    despite_members: bool,
) -> Result<(), Failure> {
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
    let mut request = own(GroupRequestBody::OffsetCommit(commit));
    if despite_members {
        request.context.api_version = RequestContext::OWN_VERSION;
    }
    let GroupResponse::OffsetCommit(topics) = host::ask(core, group, request).await else {
        return Err(Failure::Coordinator(ErrorCode::UnknownServerError));
    };
    let mut codes = topics.iter().flat_map(|it| &it.partitions).map(|(_, code)| *code);
    codes
        .find(|code| *code != ErrorCode::None)
        .map_or(Ok(()), |code| Err(Failure::Coordinator(code)))
}
