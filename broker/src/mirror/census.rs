//! Reads the source's groups that this broker coordinates, gives each its home, and compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use controller::mirror::{self, Cause, Change, Difference, GroupHome, Phase};
use tokio::time::Instant;

use super::groups::{self, LocalGroups};
use super::halt::{Failure, Halt, Subject, Wait};
use super::link::{LinkTopics, LocalLink};
use super::rules::bounds::{Allowance, ENTRY_BYTES};
use super::rules::comparison;
use super::rules::homes::{self, Placement, Topics};
use super::rules::selection::Selection;
use super::rules::services::Service;
use super::source::{
    Address, GroupKind, GroupList, GroupOffsets, Interest, SourceClient, SourceView,
};
use super::survey::facts::{Sides, may_return};
use super::{group_configs, shares};
use crate::core::Core;
use crate::runtime::{concurrent, lock};

/// A group that has moved here is reported for this time after a commit at the source.
const SPLIT_TIME: Duration = Duration::from_secs(300);

/// A group at the source.
pub(super) struct Found {
    pub(super) id: String,
    pub(super) kind: GroupKind,
    pub(super) coordinator: Address,
    /// In the link's topics.
    pub(super) offsets: GroupOffsets,
    /// All in which it has offsets.
    pub(super) topics: Topics,
    /// The link's topics in which a share group has a partition without a start offset.
    unknown: Topics,
    is_listed: bool,
    /// It is wanted here, and had no members at the source before its offsets were read.
    pub(super) is_moving: bool,
}

#[derive(Default)]
pub(super) struct Count {
    /// The groups that follow the source in some topic, with their offsets in those.
    pub(super) followers: Vec<Found>,
    /// Those that would be followers if they had their ACLs.
    pub(super) awaiting_acls: Vec<String>,
    /// The last one with any other group.
    pub(super) failure: Option<Failure>,
    /// Only of a full census.
    pub(super) differences: Vec<Difference>,
    pub(super) groups_read: usize,
}

#[derive(Default)]
pub(super) struct Census {
    /// The source's offsets of the groups that have moved here, and when they last changed.
    moved: BTreeMap<String, (GroupOffsets, Option<Instant>)>,
    /// As of those offsets.
    topics: Rc<LinkTopics>,
    /// The share groups that the last full census has reported for an unknown start offset.
    startless: BTreeSet<String>,
}

struct Pass<'a> {
    core: &'a Rc<Core>,
    link: &'a LocalLink,
    topics: Rc<LinkTopics>,
    list: GroupList,
    /// For the offsets.
    allowance: Allowance,
    local: LocalGroups<'a>,
    count: Count,
}

/// Lists the groups of all brokers. A selection that names its groups needs no list.
pub(super) async fn list_selected(
    client: &SourceClient,
    (view, selection): (&SourceView, &Selection),
    interest: impl Fn(&str) -> Interest,
) -> Result<GroupList, Failure> {
    let mut list = client.list_groups(view.brokers.values(), interest).await;
    match list.failure.take() {
        Some(Failure::Unsupported(_)) if selection.names_all_groups() => Ok(list),
        Some(Failure::Unsupported(_)) => Err(Failure::NoGroupList),
        failure if list.responders.is_empty() => Err(failure.unwrap_or(Failure::Unreachable)),
        failure => Ok(GroupList { failure, ..list }),
    }
}

/// What a list may lack. `has_unlisted` says that a group outside of it has offsets.
pub(super) fn omissions(
    (view, selection): (&SourceView, &Selection),
    list: &GroupList,
    has_unlisted: bool,
) -> impl Iterator<Item = Difference> + use<> {
    let hides =
        has_unlisted && list.failure.is_none() || view.service() == Some(Service::EventHubs);
    let unlisted = (hides && !selection.names_all_groups()).then_some(Cause::UnlistedGroups);
    unlisted
        .into_iter()
        .chain(list.lacks_optional.then_some(Cause::UncomparedGroups))
        .map(Cause::of_link)
}

impl Census {
    /// Only a full census reads the groups that follow the source in no topic. With `moves`, it also
    /// takes the requests of waiting clients.
    pub(super) async fn take(
        &mut self,
        (core, link): (&Rc<Core>, &LocalLink),
        is_full: bool,
        moves: bool,
    ) -> Result<Count, Halt> {
        let (topics, selection) = (link.topics(core), link.selection()?);
        let interest = |id: &str| match groups::is_own(core, id) {
            true if selection.has_group(id) => Interest::Required,
            true if is_full => Interest::Optional,
            _ => Interest::Never,
        };
        let list = list_selected(&link.client, (&link.source.view(), &selection), interest).await?;
        let (count, allowance) =
            (Count { failure: list.failure.clone(), ..Count::default() }, link.client.allowance());
        let mut pass = Pass {
            core,
            link,
            topics,
            list,
            allowance,
            local: LocalGroups::new(core, link),
            count,
        };
        if is_full {
            pass.release_deleted().await?;
        }
        let found = pass.read_source(is_full).await?;
        pass.place(&found, is_full).await?;
        if is_full {
            // A group that could not be read may have offsets in the new topics.
            let topics = pass.topics.values().filter(|_| pass.count.failure.is_none());
            let newest = topics.map(|(_, it)| it.since_ms).max();
            link.source.examined_ms.fetch_max(newest.unwrap_or(i64::MIN), Ordering::Relaxed);
            pass.compare(&found).await?;
            self.watch_moved(&mut pass, &found);
            if let Err(failure) = pass.follow_configs().await {
                pass.count.failure = Some(failure);
            }
        }
        pass.keep_followers(found, moves).await;
        self.report_unknown(&mut pass.count, is_full);
        Ok(pass.count)
    }

    /// A round is not complete without a start offset, unless a difference says so.
    fn report_unknown(&mut self, count: &mut Count, is_full: bool) {
        self.startless.retain(|_| !is_full);
        for Found { id, unknown, .. } in count.followers.iter().filter(|it| !it.unknown.is_empty())
        {
            if is_full {
                let causes = unknown.iter().map(|it| Cause::UnknownStart { topic: it.to_string() });
                count.differences.extend(causes.map(|it| it.of_group(id)));
                self.startless.insert(id.clone());
            } else if !self.startless.contains(id) {
                let failure = Failure::Incomplete("start offset");
                count.failure = Some(failure.of(Subject::Group(id.clone())));
            }
        }
    }

    /// Finds the groups that have moved here and still commit at the source.
    fn watch_moved(&mut self, pass: &mut Pass<'_>, found: &[Found]) {
        let mut before = std::mem::take(&mut self.moved);
        let earlier = std::mem::replace(&mut self.topics, Rc::clone(&pass.topics));
        let epoch_in = |topics: &LinkTopics, name: &str| topics.get(name).map(|it| it.1.epoch);
        // In another epoch, a return may have begun and been cancelled between two censuses.
        let is_same_epoch = |name: &str| epoch_in(&earlier, name) == epoch_in(&pass.topics, name);
        for group in found.iter().filter(|it| pass.local.home(&it.id) == Some(GroupHome::Here)) {
            let (following, mut offsets) = (pass.local.following(&group.id), group.offsets.clone());
            // A return commits there too.
            offsets.retain(|(name, _), _| {
                !following.contains(name) && pass.topics[name].1.phase != Phase::Returning
            });
            let (mut known, mut changed) = before.remove(&group.id).unwrap_or_default();
            known.retain(|(name, _), _| is_same_epoch(name));
            if offsets.iter().any(|(name, new)| known.get(name).is_some_and(|old| old != new)) {
                changed = Some(Instant::now());
            }
            let is_split =
                changed.is_some_and(|at| at.elapsed() < SPLIT_TIME) && !offsets.is_empty();
            pass.count
                .differences
                .extend(is_split.then(|| Cause::CommitsAtSource.of_group(&group.id)));
            self.moved.insert(group.id.clone(), (offsets, changed));
        }
    }
}

impl Found {
    /// Takes the source's offsets, and keeps those of a selected group in the link's topics.
    fn set_offsets(
        &mut self,
        mut offsets: GroupOffsets,
        (view, topics): (&SourceView, &LinkTopics),
        (is_selected, allowance): (bool, &Allowance),
    ) -> Result<(), Failure> {
        let known = |name| {
            let in_view = view.topics.get_key_value(name).map(|it| it.0);
            in_view.or_else(|| Some(topics.get_key_value(name)?.0))
        };
        self.topics = offsets.keys().filter_map(|(name, _)| known(name)).cloned().collect();
        offsets.retain(|(name, _), _| is_selected && topics.contains_key(name));
        let bytes = offsets.values().map(|it| ENTRY_BYTES + it.1.len()).sum::<usize>();
        allowance.take(self.topics.len() * ENTRY_BYTES / 4 + bytes, "group offsets")?;
        self.unknown =
            offsets.extract_if(.., |_, it| it.0 < 0).map(|((name, _), _)| name).collect();
        self.offsets = offsets;
        Ok(())
    }
}

impl Pass<'_> {
    async fn read_source(&mut self, is_full: bool) -> Result<Vec<Found>, Failure> {
        let (link, selection, view) = (self.link, self.link.selection()?, self.link.source.view());
        let mut groups = BTreeMap::from_iter(self.local.held().map(|id| (id.clone(), None)));
        let named = selection.named_groups().filter(|id| is_full && groups::is_own(self.core, id));
        let released = self.local.released().iter().filter(|id| is_full && selection.has_group(id));
        groups.extend(named.chain(released).map(|id| (id.clone(), None)));
        let copies_shares = shares::are_copied(self.core, &link.definition().settings);
        for (id, (broker, listed)) in &self.list.groups {
            let is_selected = selection.has_group(id);
            if listed.kind() == GroupKind::Share && !copies_shares {
                groups.remove(id);
                self.count.differences.extend(is_selected.then(|| Cause::ShareGroup.of_group(id)));
            } else if is_full
                || groups.contains_key(id)
                || is_selected && self.local.home(id).is_none()
            {
                groups.insert(id.clone(), Some((broker, listed.kind())));
            }
        }
        let mut asked = BTreeMap::new();
        for (id, listed) in groups {
            let kind = match listed {
                Some((_, kind)) => Some(kind),
                None if self.local.is_held(&id) || self.local.released().contains(&id) => {
                    self.local.find(&id).await?.map(|it| it.0)
                }
                None => Some(GroupKind::Consumer),
            };
            // A share group has no committed offsets, and so would seem to be deleted.
            if kind.is_some() || !copies_shares || self.list.failure.is_none() {
                asked.insert(id, (listed.map(|it| it.0), kind.unwrap_or_default()));
            }
        }
        // The unselected groups must not take the memory of the others.
        let (groups, unselected) = (asked, self.allowance.share(8));
        let read = async |(id, &(listed_by, kind)): (&String, &(Option<&Address>, GroupKind))| {
            let (coordinator, found) =
                link.client.find_offsets((&view, listed_by), (id, kind)).await?;
            let (offsets, topics, unknown, is_moving) = Default::default();
            let (id, is_listed) = (id.clone(), listed_by.is_some());
            let is_selected = selection.has_group(&id);
            let mut group =
                Found { id, kind, coordinator, offsets, topics, unknown, is_listed, is_moving };
            let allowance = if is_selected { &self.allowance } else { &unselected };
            group.set_offsets(found, (&view, &self.topics), (is_selected, allowance))?;
            Ok::<_, Failure>(group)
        };
        let (results, mut found) = (concurrent::map(&groups, read).await, Vec::new());
        for ((id, (listed_by, _)), result) in groups.iter().zip(results) {
            // A source that lists its groups, and cannot be asked for others, has no others.
            let is_guess =
                listed_by.is_none() && !self.local.is_held(id) && !self.list.responders.is_empty();
            match result {
                Ok(group) => found.push(group),
                Err(_) if !selection.has_group(id) => {}
                Err(Failure::Unsupported(_)) if is_guess => {}
                Err(failure) => self.count.failure = Some(failure.of(Subject::Group(id.clone()))),
            }
        }
        let has_unlisted = found.iter().any(|it| !it.is_listed && !it.topics.is_empty());
        self.count.differences.extend(omissions((&view, &selection), &self.list, has_unlisted));
        self.count.groups_read = groups.len();
        Ok(found)
    }

    /// Holds the new groups, and releases those that the source has deleted or the link no longer selects.
    async fn place(&mut self, found: &[Found], is_full: bool) -> Result<(), Halt> {
        let (selection, image) = (self.link.selection()?, self.core.image());
        let is_upgraded = mirror::is_upgraded(&image);
        let copies_shares = shares::are_copied(self.core, &self.link.definition().settings);
        let is_share =
            |id: &str| self.list.groups.get(id).map(|it| it.1.kind()) == Some(GroupKind::Share);
        let mut homes =
            self.local.releases(|id| !selection.has_group(id) || is_share(id) && !copies_shares);
        let mut follows = Vec::new();
        for group in found.iter().filter(|it| selection.has_group(&it.id)) {
            let own = group
                .topics
                .iter()
                .filter_map(|name| Some((Arc::clone(name), self.topics.get(name)?.1.phase)));
            let (mut theirs, home) = (Vec::from_iter(own), self.local.home(&group.id));
            let mut local = match home {
                None if theirs.is_empty() && !self.local.released().contains(&group.id) => continue,
                Some(GroupHome::Here) if !is_full => continue,
                Some(GroupHome::Source) if theirs.is_empty() && !group.is_listed => {
                    self.describe_deleted(group).await?
                }
                Some(GroupHome::Source) if is_full => {
                    // The source has deleted it, and used its id for another kind of group.
                    if self.local.find(&group.id).await?.is_some_and(|it| it.0 != group.kind) {
                        self.local.delete(&group.id).await?;
                    }
                    homes::LocalGroup { home, ..Default::default() }
                }
                Some(GroupHome::Source | GroupHome::Leaving) => {
                    homes::LocalGroup { home, ..Default::default() }
                }
                _ => self.local.describe(&group.id).await?,
            };
            if home.is_none() {
                // Offsets from before a resync must follow too, once the source has some. In a copy
                // that has had no resync, this cluster's clients have committed them.
                for name in local.topics.difference(&group.topics) {
                    match self.topics.get(name).map(|it| &it.1).filter(|it| it.phase.is_copying()) {
                        Some(it) if it.epoch == it.first_epoch => local.is_settled = true,
                        Some(it) => theirs.push((Arc::clone(name), it.phase)),
                        None => {}
                    }
                }
            }
            let is_taken =
                mirror::group(&image, &group.id).is_some_and(|it| it.0 != self.link.name);
            match homes::place(&local, &theirs, group.is_listed) {
                Placement::Unchanged => {}
                placement
                    if !is_upgraded && (is_taken || matches!(placement, Placement::Follow(_))) =>
                {
                    let causes = theirs
                        .iter()
                        .map(|it| Cause::UnfollowedOffsets { topic: it.0.to_string() });
                    self.count.differences.extend(causes.map(|it| it.of_group(&group.id)));
                }
                Placement::Home(home) => {
                    let is_resynced =
                        |name| self.topics.get(name).is_some_and(|it| it.1.has_old_records);
                    if home == Some(GroupHome::Source) && local.topics.iter().any(is_resynced) {
                        group_configs::adopt((self.core, self.link), &group.id).await?;
                    }
                    homes.push((group.id.clone(), home));
                }
                Placement::Follow(topics) => {
                    follows
                        .push((group.id.clone(), topics.iter().map(ToString::to_string).collect()));
                }
            }
        }
        // A resync since this pass began has cleared the homes. By the earlier phases, a group
        // would settle here without following the source in the resynced topics.
        let settles = homes.iter().any(|(_, home)| *home == Some(GroupHome::Here));
        if settles && *self.topics != mirror::topics_of(&self.core.image(), &self.link.name) {
            return Err(Wait::Metadata.into());
        }
        groups::submit(self.core, self.link, &homes, |groups| Change::Groups { groups }).await?;
        groups::submit(self.core, self.link, &follows, |groups| Change::GroupsFollow { groups })
            .await?;
        self.local.reload();
        let is_placed =
            homes.iter().all(|(id, home)| home.is_none() || self.local.home(id).is_some())
                && follows.iter().all(|(id, _)| !self.local.following(id).is_empty());
        if is_placed { Ok(()) } else { Err(Wait::Metadata.into()) }
    }

    /// A held group that the source lacks, with the offsets that a round has yet to delete. Once
    /// it has none, it is deleted here too.
    async fn describe_deleted(&mut self, group: &Found) -> Result<homes::LocalGroup, Failure> {
        let mut local = self.local.describe(&group.id).await?;
        if local.topics.is_empty() && group.topics.is_empty() {
            self.local.delete(&group.id).await?;
        }
        local.topics.retain(|it| self.topics.get(it).is_some_and(|it| it.1.phase.is_copying()));
        Ok(local)
    }

    /// A group may have configs before it has offsets, and after its deletion.
    async fn follow_configs(&mut self) -> Result<(), Failure> {
        let (core, link, view) = (self.core, self.link, self.link.source.view());
        let (definition, selection) = (link.definition(), link.selection()?);
        let Some(via) = group_configs::broker(&definition.settings, (&view, &self.list)) else {
            return Ok(());
        };
        let mut all = BTreeSet::from_iter(self.local.held().cloned());
        if !definition.is_closed {
            let is_own = |id: &str| groups::is_own(core, id);
            let (listed, omission) =
                group_configs::list((&link.client, via), &selection, is_own).await?;
            let copied = mirror::configured_groups(&core.image(), &link.name);
            let copied = copied.into_iter().filter(|id| is_own(id) && selection.has_group(id));
            all.extend(listed.into_iter().chain(copied));
            self.count.differences.extend(omission);
        }
        let mut followed = Vec::new();
        for id in all {
            let is_followed = match self.local.home(&id) {
                None => !self.local.describe(&id).await?.is_in_use(),
                home => home == Some(GroupHome::Source),
            };
            followed.extend(is_followed.then_some(id));
        }
        let refused = group_configs::follow((core, link), via, &followed).await?;
        let differences = refused.iter().map(|(id, it)| group_configs::difference(id, it));
        self.count.differences.extend(differences);
        Ok(())
    }

    /// Gives the groups that have moved here back to the source, if an operator has deleted them here.
    async fn release_deleted(&mut self) -> Result<(), Failure> {
        if self.topics.values().any(|(_, it)| it.phase != Phase::Mirroring) {
            return Ok(());
        }
        let mut deleted = Vec::new();
        for id in self.local.moved() {
            if self.local.find(&id).await?.is_none() {
                deleted.push((id, None));
            }
        }
        groups::submit(self.core, self.link, &deleted, |groups| Change::Groups { groups }).await?;
        self.local.reload();
        Ok(())
    }

    async fn compare(&mut self, found: &[Found]) -> Result<(), Failure> {
        let (definition, selection, view) =
            (self.link.definition(), self.link.selection()?, self.link.source.view());
        let sides = Sides {
            core: self.core,
            link: (&self.link.name, &definition),
            selection: &selection,
            view: &view,
        };
        let (none, mut groups) = (
            Topics::new(),
            BTreeMap::from_iter(found.iter().map(|it| (it.id.clone(), &it.topics))),
        );
        // Only a complete list proves that the source lacks a group.
        for id in self.local.all().await?.into_iter().filter(|_| self.count.failure.is_none()) {
            groups.entry(id).or_insert(&none);
        }
        for (id, theirs) in groups {
            let (home, is_selected) = (self.local.home(&id), selection.has_group(&id));
            // A round deletes the extra offsets of a held group. Members have written their own.
            let local = match home {
                None | Some(GroupHome::Here) if is_selected => self.local.describe(&id).await?,
                _ => homes::LocalGroup::default(),
            };
            let extra = if home.is_none() && !local.has_members { &local.topics } else { &none };
            let mut causes =
                comparison::of_group(is_selected, (theirs, extra), |it| sides.coverage(it));
            if local.home == Some(GroupHome::Here) {
                let deleted = theirs.difference(&local.topics).filter(|it| {
                    !local.following.contains(*it)
                        && self.topics.get(*it).is_some_and(|it| may_return(it.1.phase))
                });
                causes
                    .extend(deleted.map(|it| Cause::OffsetsOnlyAtSource { topic: it.to_string() }));
            }
            self.count.differences.extend(causes.into_iter().map(|it| it.of_group(&id)));
        }
        Ok(())
    }

    async fn keep_followers(&mut self, mut found: Vec<Found>, moves: bool) {
        let (core, link) = (self.core, self.link);
        let (topics, local, list) = (&self.topics, &self.local, &self.list);
        let wanted = if moves {
            std::mem::take(&mut *lock(&link.source.wanted_groups))
        } else {
            Default::default()
        };
        let (is_copying, view) =
            (topics.values().any(|(_, it)| it.phase.is_copying()), link.source.view());
        let (image, definition) = (self.core.image(), link.definition());
        let copies_acls = definition.settings.acls && !definition.is_closed;
        found.retain(|it| local.is_held(&it.id));
        let awaits_acls =
            |it: &mut Found| copies_acls && mirror::awaits_acls(&image, &link.name, &it.id);
        self.count.awaiting_acls.extend(found.extract_if(.., awaits_acls).map(|it| it.id));
        let allowance = link.client.allowance();
        let settle = async |mut group: Found| {
            let phases =
                Vec::from_iter(group.topics.iter().filter_map(|it| Some(topics.get(it)?.1.phase)));
            if moves && homes::wants_to_move(wanted.contains(&group.id), is_copying, &phases) {
                let read = async {
                    let coordinator = link.client.group_coordinator(&view, &group.id).await?;
                    if link.client.has_members(&coordinator, list, &group.id).await? {
                        return Ok(());
                    }
                    let (at, asked) = ((&*view, &coordinator), (group.id.as_str(), group.kind));
                    let offsets = link.client.group_offsets(at, asked, true).await?;
                    group.set_offsets(offsets, (&view, topics), (true, &allowance))?;
                    if let Some(via) = group_configs::broker(&definition.settings, (&view, list))
                        && local.home(&group.id) == Some(GroupHome::Source)
                    {
                        let mut refused =
                            group_configs::follow((core, link), via, [&group.id]).await?;
                        refused.pop().map_or(Ok(()), |it| Err(it.1))?;
                    }
                    (group.coordinator, group.is_moving) = (coordinator, true);
                    Ok(())
                };
                read.await.map_err(|it: Failure| it.of(Subject::Group(group.id.clone())))?;
            }
            let (home, following) = (local.home(&group.id), local.following(&group.id));
            let follows = |name: &str| {
                topics
                    .get(name)
                    .is_some_and(|(_, it)| homes::follows(home, following.contains(name), it.phase))
            };
            group.offsets.retain(|(name, _), _| follows(name));
            group.unknown.retain(|name| follows(name));
            // Only a promotion accepts that it may skip records.
            group.is_moving &= !group.unknown.iter().any(|it| topics[it].1.phase.is_copying());
            Ok(group)
        };
        for result in concurrent::map(found, settle).await {
            match result {
                Ok(group) => self.count.followers.push(group),
                Err(failure) => self.count.failure = Some(failure),
            }
        }
    }
}
