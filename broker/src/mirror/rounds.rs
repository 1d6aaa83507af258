//! Moves the offsets of the groups that this broker coordinates, from the source or back to it.
//!
//! A round reads the offsets, and then the source's high watermarks. It commits the offsets once
//! every copy is stable up to those. A group is then ahead of neither its input nor its output.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use controller::mirror::{self, GroupHome, Phase};
use protocol_compat::system_topics::OFFSETS;
use serde_json::json;
use storage::mutation::Protection;
use tokio::time::{Instant, sleep, timeout};

use super::link::{LinkTopics, LocalLink};
use super::rules::marks::{self, CopyState, Marks, Reports};
use super::source::{Address, GroupLists, GroupOffsets, refresh};
use super::{groups, report, rewind, topics};
use crate::coordination::host;
use crate::core::Core;
use crate::kraft::auto_create::create_own;
use crate::runtime::tasks;
use crate::runtime::{concurrent, lock};

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A round pauses in proportion to its work.
const TIME_PER_GROUP: Duration = Duration::from_millis(2);
const TIME_PER_OFFSET: Duration = Duration::from_micros(100);
/// Unchanged offsets are committed again after this time, so that they do not expire.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3_600);
/// A round that waits for longer is reported.
const PATIENCE: Duration = Duration::from_secs(5);

/// A group that has moved here is reported for this time after a commit at the source.
const SPLIT_TIME: Duration = Duration::from_secs(300);

const TASK: &str = "groups";
const SPLIT_TASK: &str = "moved groups";

/// A selected group at the source.
struct Found {
    id: String,
    coordinator: Address,
    offsets: GroupOffsets,
    is_listed: bool,
    /// It is wanted here, and had no members at the source before its offsets were read.
    is_moving: bool,
}

struct Rounds {
    core: Rc<Core>,
    link: Rc<LocalLink>,
    /// The source's offsets that were committed last, and when.
    committed: BTreeMap<String, (GroupOffsets, Instant)>,
    /// The source's offsets of the groups that have moved here, and when they last changed.
    moved: BTreeMap<String, (GroupOffsets, Option<Instant>)>,
    moved_at: Instant,
    cost: Duration,
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let mut rounds = Rounds {
        core,
        link: Rc::clone(&link),
        committed: BTreeMap::new(),
        moved: BTreeMap::new(),
        moved_at: Instant::now(),
        cost: Duration::ZERO,
    };
    loop {
        link.resumed().await;
        let (start_ms, promotion) = (rounds.core.wall_clock().0, link.definition().promotion);
        let outcome = rounds.round().await;
        if outcome.is_ok() {
            let mut health = lock(&link.source.health);
            (health.round_ms, health.round_promotion) = (Some(start_ms), promotion.map(|it| it.id));
        }
        link.source
            .report(TASK, outcome.map_err(|it| format!("group offsets are not current: {it}")));
        tasks::pause(INTERVAL_MIN + std::mem::take(&mut rounds.cost)).await;
        tokio::select! {
            () = link.source.group_wanted.notified() => {}
            () = link.pause(INTERVAL - INTERVAL_MIN) => {}
        }
    }
}

fn times(count: usize, each: Duration) -> Duration {
    each.saturating_mul(count.try_into().unwrap_or(u32::MAX))
}

impl Rounds {
    fn is_own(&self, group: &str) -> bool {
        host::coordinator(&self.core.image(), group) == Some(self.core.shared.node_id())
    }

    async fn set_homes(&self, homes: &[(&str, Option<GroupHome>)]) -> Result<(), String> {
        for homes in homes.chunks(1_000) {
            self.link.submit(&self.core, &json!({"op": "groups", "groups": homes})).await?;
        }
        Ok(())
    }

    fn homes(&self) -> BTreeMap<String, GroupHome> {
        let mut homes = mirror::groups_of(&self.core.image(), &self.link.name);
        homes.retain(|id, _| self.is_own(id));
        homes
    }

    /// Reports a group that has moved here and still commits at the source.
    async fn watch_moved(&mut self, homes: &BTreeMap<String, GroupHome>, topics: &LinkTopics) {
        let (link, has_failed_over) = (&self.link, self.link.definition().has_failed_over);
        let is_moved = |id: &String| homes.get(id) == Some(&GroupHome::Here) && !has_failed_over;
        self.moved.retain(|id, _| is_moved(id));
        let (view, ids) =
            (link.source.view(), Vec::from_iter(homes.keys().filter(|id| is_moved(id))));
        let is_due = self.moved_at.elapsed() >= PATIENCE + times(ids.len(), TIME_PER_GROUP * 10)
            && !lock(&link.source.health).problems.contains_key(refresh::TASK);
        if let Some(via) = view.brokers.values().next().filter(|_| is_due) {
            let read = async |id: &&String| {
                let coordinator = link.client.group_coordinator(via, id).await.ok()?;
                link.client.group_offsets(&coordinator, id, false).await.ok()
            };
            let results = timeout(PATIENCE, concurrent::map(&ids, read)).await.unwrap_or_default();
            for (id, offsets) in ids.iter().zip(results) {
                let Some(mut offsets) = offsets else { continue };
                offsets.retain(|(name, _), _| topics.contains_key(name));
                let known =
                    self.moved.entry(String::clone(id)).or_insert_with(|| (offsets.clone(), None));
                if offsets.iter().any(|(name, new)| known.0.get(name).is_some_and(|old| old != new))
                {
                    known.1 = Some(Instant::now());
                }
                known.0 = offsets;
            }
            // The next look repeats what fails here.
            let _ = self.release_deleted(&ids, topics).await;
            self.moved_at = Instant::now();
        }
        let split =
            self.moved.iter().find(|(_, it)| it.1.is_some_and(|at| at.elapsed() < SPLIT_TIME));
        let problem = split.map(|(id, _)| {
            format!("group {id} has moved here, but still commits at the source: both sides process its records. Stop it there, or stop and delete it here")
        });
        link.source.report(SPLIT_TASK, problem.map_or(Ok(()), Err));
    }

    async fn round(&mut self) -> Result<(), String> {
        let (selection, topics) = (self.link.selection()?, self.link.topics(&self.core));
        let (homes, generation) = (self.homes(), self.link.generation.get());
        // No round runs beside a rewind, because it could commit an offset that it read earlier.
        let rewinds = self.link.rewinds(&self.core);
        if let Some(id) = rewinds.pending_id() {
            self.committed.clear();
            let applied = rewind::apply(&self.core, &self.link, &rewinds, id).await;
            if applied.is_err() {
                self.register_new(&topics).await?;
            }
            return applied.and_then(|()| Err("a resync is moving the groups back".to_owned()));
        }
        self.watch_moved(&homes, &topics).await;
        self.committed.retain(|id, _| homes.get(id) == Some(&GroupHome::Source));
        if topics.values().any(|(_, it)| it.phase == Phase::Returning) {
            return self.hand_back(&topics).await;
        }
        let held = homes.iter().filter(|(_, home)| **home == GroupHome::Source).map(|(id, _)| id);
        let unselected = held.filter(|id| !selection.has_group(id)).map(|id| (&**id, None));
        self.set_homes(&Vec::from_iter(unselected)).await?;
        if !selection.has_groups() || self.link.definition().has_failed_over || topics.is_empty() {
            return Ok(());
        }
        create_own(&self.core, OFFSETS.name).await;
        if self.core.image().topics().by_name(OFFSETS.name).is_none() {
            return Err(format!("{} cannot be created", OFFSETS.name));
        }
        let (mut found, mut outcome) = self.read_source(&homes, &topics).await;
        self.register(&mut found, &homes).await?;
        found.retain(|it| {
            let known =
                self.committed.get(&it.id).filter(|(_, at)| at.elapsed() < RENEWAL_INTERVAL);
            it.is_moving || known.is_none_or(|(offsets, _)| *offsets != it.offsets)
        });
        if found.is_empty() {
            return outcome;
        }
        let (marks, reports) = self.await_records(&found, &topics, generation).await?;
        let results =
            concurrent::map(&found, async |it| self.commit(it, &marks, &reports).await).await;
        let moving = found.iter().filter(|it| it.is_moving).map(|it| &it.coordinator);
        let lists = self.link.client.group_lists(BTreeSet::from_iter(moving)).await;
        let can_move = async |(group, committed): (&Found, Result<(), String>)| {
            committed?;
            Ok::<_, String>(group.is_moving && self.is_still_idle(group, &lists).await?)
        };
        let results = concurrent::map(found.iter().zip(results), can_move).await;
        let mut moved = Vec::new();
        for (group, result) in found.iter().zip(results) {
            match result {
                Ok(true) => moved.push((&*group.id, Some(GroupHome::Here))),
                Ok(false) => drop(
                    self.committed
                        .insert(group.id.clone(), (group.offsets.clone(), Instant::now())),
                ),
                Err(problem) => outcome = Err(format!("group {}: {problem}", group.id)),
            }
        }
        self.set_homes(&moved).await.and(outcome)
    }

    /// The groups that could be read, and the last problem with the others.
    async fn read_source(
        &mut self,
        homes: &BTreeMap<String, GroupHome>,
        topics: &LinkTopics,
    ) -> (Vec<Found>, Result<(), String>) {
        let (link, view) = (&self.link, self.link.source.view());
        let Ok(selection) = link.selection() else { return (Vec::new(), Ok(())) };
        let wanted = std::mem::take(&mut *lock(&link.source.wanted_groups));
        // After a promotion the source may be switched off at any time, so idle groups move unasked.
        let are_all_wanted = topics.values().all(|(_, it)| it.phase == Phase::Promoted);
        let held = homes.iter().filter(|(_, home)| **home == GroupHome::Source);
        let mut groups = BTreeMap::from_iter(held.map(|(id, _)| (id.clone(), None)));
        let (mut outcome, mut via) = (Ok(()), None);
        let lists = link.client.group_lists(view.brokers.values()).await;
        for (broker, list) in &lists {
            match list {
                Ok(list) => {
                    via = Some(broker);
                    groups.extend(list.keys().map(|id| (id.clone(), Some(broker))));
                }
                Err(problem) => outcome = Err(problem.clone()),
            }
        }
        let Some(via) = via else {
            return (
                Vec::new(),
                outcome.and_then(|()| Err("the source is unreachable".to_owned())),
            );
        };
        let image = self.core.image();
        groups.retain(|id, _| {
            let is_free = || {
                mirror::group(&image, id)
                    .is_none_or(|(of, home)| of == link.name && home == GroupHome::Source)
            };
            selection.has_group(id) && self.is_own(id) && is_free()
        });
        let read = async |(id, listed_by): (&String, &Option<&Address>)| {
            let is_wanted = are_all_wanted || wanted.contains(id);
            let coordinator = match listed_by {
                Some(broker) if !is_wanted => Address::clone(broker),
                _ => link.client.group_coordinator(via, id).await?,
            };
            let is_moving = is_wanted && !link.client.has_members(&coordinator, &lists, id).await?;
            let mut offsets = link.client.group_offsets(&coordinator, id, is_moving).await?;
            offsets.retain(|(name, _), _| topics.contains_key(name));
            Ok::<_, String>(Found {
                id: id.clone(),
                coordinator,
                offsets,
                is_listed: listed_by.is_some(),
                is_moving,
            })
        };
        let mut found = Vec::new();
        for (id, result) in groups.keys().zip(concurrent::map(&groups, read).await) {
            match result {
                Ok(group) => found.push(group),
                Err(problem) => outcome = Err(format!("group {id}: {problem}")),
            }
        }
        let offsets = found.iter().map(|it| it.offsets.len()).sum();
        self.cost += times(groups.len(), TIME_PER_GROUP) + times(offsets, TIME_PER_OFFSET);
        (found, outcome)
    }

    /// Holds the new groups, releases those that the source has deleted, and keeps the held ones in `found`.
    async fn register(
        &self,
        found: &mut Vec<Found>,
        homes: &BTreeMap<String, GroupHome>,
    ) -> Result<(), String> {
        let (mut changes, mut local) = (Vec::new(), BTreeMap::new());
        for group in found.iter() {
            let is_known = homes.contains_key(&group.id);
            if is_known && group.offsets.is_empty() && !group.is_listed {
                changes.push((&*group.id, None));
            } else if !is_known && !group.offsets.is_empty() {
                let shard = host::shard_of(&self.core, &group.id).ok_or("no coordinator")?;
                if let std::collections::btree_map::Entry::Vacant(entry) = local.entry(shard) {
                    entry.insert(groups::list(&self.core, shard).await?);
                }
                let is_active_here = local[&shard].get(&group.id) == Some(&true);
                changes.push((
                    &*group.id,
                    Some(if is_active_here { GroupHome::Here } else { GroupHome::Source }),
                ));
            }
        }
        self.set_homes(&changes).await?;
        let image = self.core.image();
        let is_late =
            changes.iter().any(|(id, home)| home.is_some() && mirror::group(&image, id).is_none());
        if is_late {
            return Err("this broker's metadata is behind".to_owned());
        }
        found.retain(|it| {
            mirror::group(&image, &it.id).is_some_and(|(_, home)| home == GroupHome::Source)
        });
        Ok(())
    }

    /// A group that is new at the source must not start here while the offsets wait.
    async fn register_new(&mut self, topics: &LinkTopics) -> Result<(), String> {
        let homes = self.homes();
        let (mut new, _) = self.read_source(&homes, topics).await;
        self.register(&mut new, &homes).await
    }

    /// Gives the groups that have moved here back to the source, if an operator has deleted them here.
    async fn release_deleted(&self, moved: &[&String], topics: &LinkTopics) -> Result<(), String> {
        if moved.is_empty() || !topics.values().all(|(_, it)| it.phase == Phase::Mirroring) {
            return Ok(());
        }
        let (shards, mut local) = (host::shards(&self.core), BTreeMap::new());
        for shard in &shards {
            local.append(&mut groups::list(&self.core, *shard).await?);
        }
        let is_listed =
            |id: &str| host::shard_of(&self.core, id).is_some_and(|it| shards.contains(&it));
        let deleted = moved.iter().filter(|id| is_listed(id) && !local.contains_key(**id));
        self.set_homes(&Vec::from_iter(deleted.map(|id| (id.as_str(), None)))).await
    }

    /// Waits until the copies have all that the source had when the offsets were read.
    async fn await_records(
        &mut self,
        found: &[Found],
        topics: &LinkTopics,
        generation: u64,
    ) -> Result<(Marks, Reports), String> {
        let (core, link) = (&Rc::clone(&self.core), &Rc::clone(&self.link));
        let mut looked = Instant::now();
        // A coordinator has seen each leader that took a part of its transactions.
        let view = link
            .client
            .view_of(BTreeSet::from_iter(found.iter().map(|it| &it.coordinator)))
            .await?;
        let partitions =
            topics::source_partitions(core, link, &view, topics, Phase::is_copying, true)?;
        let marks = link.client.marks(&view, partitions).await?;
        let (size, start) = (times(marks.len(), TIME_PER_OFFSET), Instant::now());
        self.cost += size;
        loop {
            let reports = report::collect(core, link).await.partitions();
            let lacks_cut = found.iter().flat_map(|it| it.offsets.keys()).find(|name| {
                let is_cut = topics.get(&name.0).is_some_and(|(_, it)| it.cut.is_some());
                is_cut
                    && core
                        .image()
                        .topics()
                        .has(&name.0, protocol_compat::ids::PartitionIndex(name.1))
                    && reports.get(*name).is_none_or(|it| it.cut.is_none())
            });
            let behind = lacks_cut.map(|(name, index)| format!("{name}-{index} has no leader"));
            let behind = behind.or_else(|| marks::first_behind(&marks, &reports));
            let Some(behind) = behind.filter(|_| !Protection::OffsetsBehindRecords.is_disabled())
            else {
                return Ok((marks, reports));
            };
            // After a resync, the same offsets may mean other records.
            if link.generation.get() != generation
                || reports.values().any(|it| it.state == CopyState::Stopped)
            {
                return Err(behind);
            }
            if looked.elapsed() >= PATIENCE {
                let view = link.source.view();
                if marks.keys().any(|(name, _)| !view.topics.contains_key(name)) {
                    return Err(behind);
                }
                link.source.report(TASK, Err(format!("group offsets wait for {behind}")));
                self.register_new(topics).await?;
                looked = Instant::now();
            }
            sleep((start.elapsed() / 2).clamp(INTERVAL_MIN / 2, INTERVAL) + size).await;
        }
    }

    async fn commit(&self, group: &Found, marks: &Marks, reports: &Reports) -> Result<(), String> {
        let offsets = GroupOffsets::from_iter(group.offsets.iter().filter_map(
            |(name, (offset, metadata))| {
                let end = marks.get(name).map(|it| it.offset).or_else(|| reports.get(name)?.cut)?;
                Some((name.clone(), (end.min(*offset), metadata.clone())))
            },
        ));
        if mirror::group(&self.core.image(), &group.id).is_none_or(|it| it.1 != GroupHome::Source) {
            return Err("the group has moved".to_owned());
        }
        if offsets.is_empty() {
            return Ok(());
        }
        groups::commit(&self.core, &group.id, &offsets).await
    }

    /// Whether a group has neither got a member nor committed at the source since it was read.
    async fn is_still_idle(&self, group: &Found, lists: &GroupLists) -> Result<bool, String> {
        let client = &self.link.client;
        if client.has_members(&group.coordinator, lists, &group.id).await? {
            return Ok(false);
        }
        let now = client.group_offsets(&group.coordinator, &group.id, true).await?;
        Ok(group.offsets.iter().all(|(name, offset)| now.get(name) == Some(offset)))
    }

    /// Commits the groups' offsets at the source, once that has all records.
    async fn hand_back(&mut self, topics: &LinkTopics) -> Result<(), String> {
        let (core, link) = (&self.core, &self.link);
        let Ok(epoch) = report::collect(core, link).await.returned_epoch(core, topics) else {
            return Ok(());
        };
        let (selection, view, shards) = (link.selection()?, link.source.view(), host::shards(core));
        let own_offsets =
            async |id: &str| groups::offsets(core, id, |(name, _)| topics.contains_key(name)).await;
        for shard in &shards {
            for (id, has_members) in groups::list(core, *shard).await? {
                let home = || {
                    mirror::group(&core.image(), &id)
                        .map(|(of, home)| (of == link.name).then_some(home))
                };
                let is_due = match home() {
                    Some(Some(GroupHome::Leaving)) => true,
                    None | Some(Some(GroupHome::Here)) => {
                        selection.has_group(&id) && !own_offsets(&id).await?.is_empty()
                    }
                    _ => false,
                };
                if !is_due {
                    continue;
                }
                if has_members {
                    return Err(format!("group {id} still has members here"));
                }
                self.set_homes(&[(&id, Some(GroupHome::Leaving))]).await?;
                if home() != Some(Some(GroupHome::Leaving))
                    || groups::list(core, *shard).await?.get(&id) == Some(&true)
                {
                    return Err(format!("group {id} is not idle yet"));
                }
                let mut coordinator = Err("the source is unreachable".to_owned());
                for via in view.brokers.values() {
                    coordinator = link.client.group_coordinator(via, &id).await;
                    if coordinator.is_ok() {
                        break;
                    }
                }
                let committed =
                    link.client.commit(&coordinator?, &id, &own_offsets(&id).await?).await;
                committed.map_err(|problem| format!("group {id}: {problem}"))?;
                self.set_homes(&[(&id, Some(GroupHome::Source))]).await?;
            }
        }
        lock(&link.source.health).returned_shards =
            Some((epoch, shards.iter().map(|it| it.0).collect()));
        Ok(())
    }
}
