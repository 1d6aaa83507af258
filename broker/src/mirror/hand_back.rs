//! Gives the source the offsets and configs of this broker's groups, once it has the records of a return.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use controller::mirror::{self, Change, GroupHome, Phase};
use futures_util::future::join_all;
use kelda_client::mirror::Query;
use protocol_compat::ids::PartitionIndex;
use storage::mutation::Safeguard;

use super::groups::{self, Leadership, LocalGroups};
use super::halt::{Failure, Halt, Subject, Wait};
use super::link::{LocalLink, Work};
use super::rules::homes::{self, Departure, Topics};
use super::rules::marks::Named;
use super::source::{GroupKind, GroupOffsets};
use super::{group_configs, report};
use crate::core::Core;
use crate::runtime::{concurrent, lock};

/// A query has at most 256 KiB, and a topic's name 249 bytes.
const OFFSETS_PER_QUERY: usize = 800;

/// A topic, a partition, and a local offset.
type Position = (String, i32, i64);

pub(super) async fn run(core: &Rc<Core>, link: &LocalLink) -> Result<(), Halt> {
    let topics = link.topics(core);
    if topics.values().all(|(_, it)| it.phase != Phase::Returning) {
        lock(&link.source.health).handed_back = None;
        return Ok(());
    }
    let leadership = Leadership::of(core);
    let shards = leadership.shards();
    let (mut ready, _) = report::collect(core, link).await.returned(core, link, &topics);
    let known = lock(&link.source.health).handed_back.clone().filter(|it| it.0 == shards);
    let mut done = known.map(|it| it.1).unwrap_or_default();
    ready.retain(|name, epoch| done.get(&**name) != Some(&*epoch));
    if ready.is_empty() {
        return Ok(());
    }
    let mut returning = Topics::from_iter(ready.keys().cloned());
    let outcome = hand_back(core, link, &mut returning).await?;
    if !leadership.is_current(core) && !Safeguard::HandBackLeadership.is_disabled() {
        return Err(Wait::HandBack.into());
    }
    done.extend(returning.iter().map(|name| (name.to_string(), ready[name])));
    lock(&link.source.health).handed_back = Some((shards, done));
    outcome
}

/// Removes from `returning` the topics that a group keeps back, and then returns the reason.
async fn hand_back(
    core: &Rc<Core>,
    link: &LocalLink,
    returning: &mut Topics,
) -> Result<Result<(), Halt>, Halt> {
    let (selection, mut local) = (link.selection()?, LocalGroups::new(core, link));
    let is_mirrored = |name: &str| {
        let image = core.image();
        image.topics().by_name(name).is_some_and(|it| mirror::topic(&image, it.id()).is_some())
    };
    // A group without offsets follows the source's configs again once any topic has returned.
    for id in mirror::configured_groups(&core.image(), &link.name) {
        if groups::is_own(core, &id) && selection.has_group(&id) && local.home(&id).is_none() {
            let group = local.describe(&id).await?;
            if group.topics.is_empty() && !group.has_members {
                group_configs::write_back((core, link), &id).await?;
            }
        }
    }
    let (mut leaving, mut blocked, mut outcome) = (Vec::new(), Topics::new(), Ok(()));
    for id in local.all().await?.into_iter().filter(|id| selection.has_group(id)) {
        match homes::depart(&local.describe(&id).await?, returning, is_mirrored) {
            Departure::Stays => {}
            Departure::Leaves(topics, is_whole) => leaving.push((id, topics, is_whole)),
            Departure::Blocks(mut topics) => {
                blocked.append(&mut topics);
                outcome = Err(Failure::MembersHere.of(Subject::Group(id)).into());
            }
        }
    }
    // A group that also reads a blocked topic waits with all of its topics.
    while let Some(at) = leaving.iter().position(|it| !it.1.is_disjoint(&blocked)) {
        blocked.append(&mut leaving.swap_remove(at).1);
    }
    let names = |topics: &Topics| topics.iter().map(ToString::to_string).collect();
    let changes = Vec::from_iter(
        leaving.iter().map(|(id, topics, is_whole)| (id.clone(), names(topics), *is_whole)),
    );
    groups::submit(core, link, &changes, |groups| Change::GroupsLeave { groups }).await?;
    // A member may have joined before the groups were held.
    let (mut local, mut kinds, mut offsets) =
        (LocalGroups::new(core, link), Vec::new(), Vec::new());
    for (id, topics, _) in &leaving {
        let (kind, has_members) = local.find(id).await?.unwrap_or_default();
        if local.home(id) != Some(GroupHome::Leaving) || has_members {
            return Err(Wait::HandBack.into());
        }
        let group = (id.as_str(), kind);
        let mut own = groups::offsets_of(core, group, true, |it| topics.contains(&it.0)).await?;
        own.retain(|_, it| kind == GroupKind::Consumer || it.0 >= 0);
        kinds.push(group);
        offsets.push(own);
    }
    let (translated, view) = (translate(core, link, &offsets).await, link.source.view());
    let commit = async |((id, kind), mut offsets): ((&str, GroupKind), GroupOffsets)| {
        for (name, (offset, _)) in &mut offsets {
            *offset = translated
                .get(&(name.clone(), *offset))
                .map_or(Some(*offset), |it| *it)
                .ok_or(Wait::HandBack)?;
        }
        group_configs::write_back((core, link), id).await?;
        let commit = async {
            let coordinator = link.client.group_coordinator(&view, id).await?;
            link.client.commit(&coordinator, (id, kind), &offsets).await
        };
        commit.await.map_err(|it| Halt::from(it.of(Subject::Group(id.to_owned()))))
    };
    let results = concurrent::map(kinds.into_iter().zip(offsets), commit).await;
    for ((_, topics, _), result) in leaving.iter().zip(results).filter(|it| it.1.is_err()) {
        blocked.extend(topics.iter().cloned());
        outcome = outcome.and(result);
    }
    returning.retain(|name| !blocked.contains(name));
    Ok(outcome)
}

/// The source's offset for each local one in a translated partition, if its leader knows it by now.
async fn translate(
    core: &Rc<Core>,
    link: &LocalLink,
    groups: &[GroupOffsets],
) -> BTreeMap<(Named, i64), Option<i64>> {
    let (image, topics, mut by_leader) =
        (core.image(), link.topics(core), BTreeMap::<_, Vec<_>>::new());
    let (all, mut found) = (
        BTreeSet::from_iter(groups.iter().flatten().map(|(name, it)| (name, it.0))),
        BTreeMap::new(),
    );
    for (name, offset) in all {
        let (Some((id, _)), index) = (topics.get(&name.0), PartitionIndex(name.1)) else {
            continue;
        };
        if mirror::note(&image, *id, index).needs_translation {
            found.insert((name.clone(), offset), None);
            let leader = image.topics().partition(*id, index).and_then(|it| it.leader);
            leader
                .into_iter()
                .for_each(|it| by_leader.entry(it).or_default().push((name.clone(), offset)));
        }
    }
    let ask = async |(leader, keys): (_, &[(Named, i64)])| {
        let offsets = Vec::from_iter(
            keys.iter().map(|((name, index), offset)| (name.to_string(), *index, *offset)),
        );
        let results = match leader == core.shared.node_id() {
            true => translated_here(core, &link.name, offsets).await,
            false => {
                report::ask(core, leader, &Query::Translate { name: link.name.clone(), offsets })
                    .await
                    .unwrap_or_default()
            }
        };
        Vec::from_iter(keys.iter().cloned().zip(results))
    };
    let queries = by_leader
        .iter()
        .flat_map(|(leader, keys)| keys.chunks(OFFSETS_PER_QUERY).map(|it| (*leader, it)));
    found.extend(join_all(queries.map(ask)).await.into_iter().flatten());
    found
}

/// Responds to [`Query::Translate`]. A leader looks up the offsets that it does not know yet.
pub(super) async fn translated_here(
    core: &Rc<Core>,
    link: &str,
    offsets: Vec<Position>,
) -> Vec<Option<i64>> {
    let mut results = vec![None; offsets.len()];
    let cores = core.shared.placement.cores().map(|id| (id, (link.to_owned(), offsets.clone())));
    let parts = core.on_owners(cores, |core, (name, offsets): (String, Vec<Position>)| {
        let link = core.mirrors.link(&name)?;
        let (topics, work) = (link.topics(core), link.work.borrow());
        let look_up = |(name, index, offset): &Position| match work
            .get(&(topics.get(name.as_str())?.0, PartitionIndex(*index)))?
        {
            Work::WriteBack(it) => it.translate(*offset),
            Work::Copy(..) => None,
        };
        Some(Vec::from_iter(offsets.iter().map(look_up)))
    });
    for part in parts.await.into_iter().flatten() {
        results.iter_mut().zip(part).for_each(|(result, found)| *result = result.or(found));
    }
    results
}
