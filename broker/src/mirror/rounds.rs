//! Copies the offsets of the groups that this broker coordinates.
//!
//! A round reads the offsets, and then the source's high watermarks. It commits the offsets once the
//! [barrier](super::rules::barrier) lets it. Rewinds and returns run in the same task, between a
//! round's steps, so that no round commits an offset that it read before them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use controller::mirror::{self, Cause, Change, Difference, GroupHome, Phase};
use kelda_client::mirror::CopyState;
use protocol_compat::ids::{PartitionIndex, TopicId};
use protocol_compat::system_topics::OFFSETS;
use storage::mutation::Safeguard;
use tokio::sync::watch;
use tokio::time::Instant;

use super::census::{Census, Count, Found};
use super::groups::Leadership;
use super::halt::{Behind, Failure, Halt, Subject, Wait};
use super::link::{LinkTopics, LocalLink};
use super::rules::barrier::{Barrier, Laggard, Verdict};
use super::rules::homes::{self, Topics};
use super::rules::marks::{self, Marks, Named, Reports};
use super::source::{Compared, GroupKind, GroupList, GroupOffsets, Interest, Job, SourceView};
use super::{groups, hand_back, report, rewind, shares};
use crate::core::Core;
use crate::kraft::auto_create::create_own;
use crate::net::peer::requests::LATEST;
use crate::runtime::{concurrent, lock, tasks};

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A round pauses in proportion to its work.
const TIME_PER_GROUP: Duration = Duration::from_millis(2);
const TIME_PER_OFFSET: Duration = Duration::from_micros(100);
/// Unchanged offsets are committed again after this time, so that they do not expire.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3_600);
/// The least time between two full censuses, and the time after which a round's wait is reported.
const PATIENCE: Duration = Duration::from_secs(5);

/// When a round began.
#[derive(Clone, Copy)]
struct Start {
    time_ms: i64,
    instant: Instant,
    metadata_offset: i64,
    promotion: Option<i64>,
    /// When the newest of the link's topics began to be copied.
    topics_ms: Option<i64>,
}

/// Offsets that wait for their records.
struct Round {
    groups: Vec<Found>,
    failure: Option<Failure>,
    start: Start,
    /// See [`Omitted::note`].
    covers: Option<Start>,
    topics: Rc<LinkTopics>,
    view: SourceView,
    marks: Marks,
}

/// What becomes of a group's offset that the source lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Deleted,
    /// The source has lost the partition's records, which the group may still read here.
    Kept,
    /// The group cannot move before a later round has decided.
    Open,
}

/// A group's offsets after its last round: the source's, and those that are left to delete.
struct Committed {
    kind: GroupKind,
    offsets: GroupOffsets,
    at: Instant,
}

/// The groups that rounds omit until they have their ACLs.
#[derive(Default)]
struct Omitted {
    /// With the start of the last whole census that did not have the group.
    groups: BTreeMap<String, Option<Start>>,
    last: Option<Start>,
}

impl Omitted {
    /// Takes those of a census. Returns the time whose groups the census has all, if there is one.
    fn note(&mut self, groups: Vec<String>, start: Start, is_whole: bool) -> Option<Start> {
        let (mut known, last) = (std::mem::take(&mut self.groups), self.last);
        self.last = is_whole.then_some(start).or(last);
        for id in groups {
            let since = known.remove(&id).unwrap_or(last);
            self.groups.insert(id, since);
        }
        let all = self.groups.values().copied().chain([Some(start)]);
        all.min_by_key(|it| it.map(|it| it.instant)).flatten()
    }
}

struct Rounds {
    core: Rc<Core>,
    link: Rc<LocalLink>,
    census: Census,
    barrier: Barrier,
    omitted: Omitted,
    round: Option<Round>,
    committed: BTreeMap<String, Committed>,
    /// Of the topics, when those offsets were committed.
    epochs: BTreeMap<TopicId, i32>,
    refreshes: watch::Receiver<u64>,
    /// As of the round's start.
    leadership: Option<Leadership>,
    next_full: Instant,
    cost: Duration,
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let (census, barrier, omitted, round, committed, epochs, cost) = Default::default();
    let (refreshes, next_full) = (link.source.refreshes.subscribe(), Instant::now());
    let mut rounds = Rounds {
        core,
        link: Rc::clone(&link),
        census,
        barrier,
        omitted,
        round,
        committed,
        epochs,
        refreshes,
        leadership: None,
        next_full,
        cost,
    };
    loop {
        link.resumed().await;
        link.source
            .report(Job::Rewinds, rewind::apply(&rounds.core, &link).await.map_err(Halt::from));
        link.source.report(Job::HandBack, hand_back::run(&rounds.core, &link).await);
        let promotion = link.definition().promotion.filter(|_| rounds.round.is_none());
        let outcome = rounds.step().await;
        if let Some(promotion) = promotion {
            lock(&link.source.health).census_promotion = Some(promotion.id);
        }
        let waited = rounds.round.as_ref().map(|it| it.start.instant.elapsed());
        match outcome {
            Err(Halt::Waiting(_)) if waited < Some(PATIENCE) => {}
            Err(Halt::Retriable(it)) => {
                link.source.report(Job::Groups, Err(it.of(Subject::Offsets).into()))
            }
            outcome => link.source.report(Job::Groups, outcome),
        }
        tasks::pause(INTERVAL_MIN / 2 + std::mem::take(&mut rounds.cost)).await;
        let pause = waited.map_or(INTERVAL - INTERVAL_MIN, |it| (it / 2).min(INTERVAL));
        tokio::select! {
            () = link.source.group_wanted.notified(), if waited.is_none() => {}
            _ = rounds.refreshes.changed() => rounds.next_full = Instant::now(),
            () = link.pause(pause) => {}
        }
    }
}

fn times(count: usize, each: Duration) -> Duration {
    each.saturating_mul(count.try_into().unwrap_or(u32::MAX))
}

impl Round {
    /// Includes the topics that have been created here meanwhile. Returns false after a change of the
    /// writing side or a resync, because the same offsets may then mean other records.
    fn follow(&mut self, topics: &Rc<LinkTopics>) -> bool {
        if Rc::ptr_eq(&self.topics, topics) {
            return true;
        }
        let is_same = self.topics.iter().all(|(name, (id, it))| {
            topics.get(name).is_some_and(|now| (now.0, now.1.epoch) == (*id, it.epoch))
        });
        let mut now = LinkTopics::clone(topics);
        now.retain(|name, _| self.topics.contains_key(name) || self.view.topics.contains_key(name));
        self.topics = Rc::new(now);
        is_same
    }

    /// The deletion of a topic also deletes its offsets. The view is newer than the offsets.
    fn fate(&self, name: &Named, offset: i64, state: Option<CopyState>) -> Fate {
        let id = self.topics.get(&name.0).and_then(|(_, it)| it.source_id.as_deref());
        let source = self.view.topics.get(&name.0).filter(|it| {
            usize::try_from(name.1).is_ok_and(|index| index < it.partitions.len())
                && !self.view.is_recreated(&name.0, id)
        });
        match (source, state, self.marks.get(name)) {
            (None, ..) | (_, Some(CopyState::Stopped), _) => Fate::Kept,
            (Some(source), Some(CopyState::Copying), Some(mark)) => {
                let is_same = id.is_some() && source.id.is_some() || offset <= mark.offset;
                if is_same { Fate::Deleted } else { Fate::Kept }
            }
            _ => Fate::Open,
        }
    }
}

impl Rounds {
    async fn step(&mut self) -> Result<(), Halt> {
        let (core, link) = (&Rc::clone(&self.core), &Rc::clone(&self.link));
        let (definition, topics) = (link.definition(), link.topics(core));
        let start = Start {
            time_ms: core.wall_clock().0,
            instant: Instant::now(),
            metadata_offset: core.image().offset().0,
            promotion: definition.promotion.map(|it| it.id),
            topics_ms: topics.values().map(|(_, it)| it.since_ms).max(),
        };
        if !link.selection()?.has_groups() || definition.has_failed_over || topics.is_empty() {
            (self.round, self.committed, self.leadership) = Default::default();
            groups::release_all(core, link).await?;
            self.publish(start, Vec::new());
            self.finish(start, &Topics::new());
            return Ok(());
        }
        create_own(core, OFFSETS.name).await;
        if core.image().topics().by_name(OFFSETS.name).is_none() {
            self.publish(start, Vec::new());
            return Err(Failure::NoOffsetsTopic.into());
        }
        if !self.is_still_leading() {
            (self.round, self.committed, self.omitted) = Default::default();
            (self.leadership, self.next_full) = (Some(Leadership::of(core)), Instant::now());
        }
        self.round.take_if(|round| !round.follow(&topics));
        let is_promoting = start.promotion.is_some()
            && start.promotion != lock(&link.source.health).round_promotion;
        let is_full = self.next_full <= Instant::now()
            || start.topics_ms > Some(link.source.examined_ms.load(Ordering::Relaxed))
            || self.round.is_none() && is_promoting;
        if self.round.is_none() || is_full {
            let count = self.census.take((core, link), is_full, self.round.is_none()).await;
            let mut count = count.inspect_err(|_| self.barrier.reset())?;
            if !self.is_still_leading() {
                return Err(Wait::Metadata.into());
            }
            let offsets = count.followers.iter().map(|it| it.offsets.len()).sum();
            let cost = times(count.groups_read, TIME_PER_GROUP);
            self.cost +=
                times(count.followers.len(), TIME_PER_GROUP) + times(offsets, TIME_PER_OFFSET);
            if is_full {
                self.publish(start, std::mem::take(&mut count.differences));
                self.next_full = Instant::now() + PATIENCE + cost * 10;
            }
            let is_whole = is_full && count.failure.is_none();
            let covers =
                self.omitted.note(std::mem::take(&mut count.awaiting_acls), start, is_whole);
            if self.round.is_none() {
                self.begin(count, (start, covers), topics).await?;
            }
        }
        self.advance().await
    }

    fn is_still_leading(&self) -> bool {
        self.leadership.as_ref().is_some_and(|it| it.is_current(&self.core))
    }

    fn publish(&self, Start { time_ms, metadata_offset, .. }: Start, differences: Vec<Difference>) {
        lock(&self.link.source.health).groups =
            Some(Compared { time_ms, metadata_offset, differences });
    }

    fn finish(&self, start: Start, passed: &Topics) {
        let topics = self.link.topics(&self.core);
        let is_promoting =
            |name| topics.get(name).is_some_and(|(_, it)| it.phase == Phase::Promoting);
        let mut health = lock(&self.link.source.health);
        (health.round_ms, health.passed) =
            (Some(start.time_ms), passed.iter().map(ToString::to_string).collect());
        health.round_shards = self.leadership.as_ref().map(Leadership::shards);
        health.round_topics_ms = Some(start.topics_ms.unwrap_or(i64::MIN));
        health.round_promotion = start.promotion.filter(|_| !passed.iter().any(is_promoting));
    }

    /// Starts a round, unless nothing has changed.
    async fn begin(
        &mut self,
        Count { followers: mut groups, failure, .. }: Count,
        (start, covers): (Start, Option<Start>),
        topics: Rc<LinkTopics>,
    ) -> Result<(), Failure> {
        let (link, rewinds) = (&self.link, self.link.rewinds(&self.core));
        let kinds = BTreeMap::from_iter(groups.iter().map(|it| (it.id.as_str(), it.kind)));
        self.committed.retain(|id, it| {
            kinds.get(id.as_str()) == Some(&it.kind) && it.at.elapsed() < RENEWAL_INTERVAL
        });
        // A rewind, or this cluster's clients, may have changed what was committed.
        let epochs = BTreeMap::from_iter(topics.values().map(|(id, it)| (*id, it.epoch)));
        if !rewinds.0.is_empty() || std::mem::replace(&mut self.epochs, epochs.clone()) != epochs {
            self.committed.clear();
        }
        groups.retain(|it| {
            it.is_moving
                || self.committed.get(&it.id).is_none_or(|known| known.offsets != it.offsets)
        });
        if groups.is_empty() && topics.values().all(|(_, it)| !it.is_unawaited) {
            self.barrier.reset();
            failure.map_or(Ok(()), Err)?;
            covers.inspect(|it| self.finish(*it, &Topics::new()));
            return Ok(());
        }
        // A coordinator has seen each leader that took a part of its transactions.
        let (known, coordinators) =
            (link.source.view(), BTreeSet::from_iter(groups.iter().map(|it| &it.coordinator)));
        let view = if groups.is_empty() {
            SourceView::clone(&known)
        } else {
            link.client.view_of(coordinators).await?
        };
        self.round =
            Some(Round { groups, failure, start, covers, topics, view, marks: Marks::new() });
        Ok(())
    }

    async fn advance(&mut self) -> Result<(), Halt> {
        let Some(mut round) = self.round.take() else { return Ok(()) };
        let (core, link) = (&Rc::clone(&self.core), &Rc::clone(&self.link));
        let is_copied =
            |name: &str| round.topics.get(name).is_some_and(|(_, it)| it.phase.is_copying());
        let mut wanted = round.view.partitions(is_copied);
        self.cost += times(wanted.len(), TIME_PER_OFFSET);
        wanted.retain(|name| !round.marks.contains_key(name));
        // A later mark is as good as an earlier one.
        let mut view = round.view.clone();
        view.merge(SourceView::clone(&link.source.view()));
        round.marks.append(&mut link.client.offsets_at(&view, wanted, LATEST).await.0);
        let reports = report::collect(core, link).await.partitions;
        let mut laggards = self.laggards(&round, &reports)?;
        laggards.retain(|_| !Safeguard::OffsetsBehindRecords.is_disabled());
        match self.barrier.assess(&laggards, round.start.instant, Instant::now()) {
            Verdict::Wait(wait) => {
                self.round = Some(round);
                Err(wait.into())
            }
            Verdict::Retake => Ok(()),
            Verdict::Pass(passed) => {
                self.record_passed(&passed).await?;
                self.commit_all(&round, &reports, &passed).await?;
                round.failure.map_or(Ok(()), Err)?;
                round.covers.inspect(|it| self.finish(*it, &passed));
                Ok(())
            }
        }
    }

    fn laggards(&self, round: &Round, reports: &Reports) -> Result<Vec<Laggard>, Failure> {
        let (core, link, image) = (&self.core, &self.link, self.core.image());
        let (topics, selection, now_ms) =
            (link.topics(core), link.selection()?, core.wall_clock().0);
        let laggard = |name: &Named, why, is_absent| {
            let (report, topic) = (reports.get(name), topics.get(&name.0).map(|it| &it.1));
            let age_ms = topic.map_or(0, |it| now_ms.saturating_sub(it.since_ms));
            Laggard {
                name: name.clone(),
                why,
                progress: report.map_or(0, |it| it.last_stable),
                is_stopped: is_absent || report.is_some_and(|it| it.state == CopyState::Stopped),
                lag: report.and_then(|it| it.lag_ms).map(Duration::from_millis),
                age: Duration::from_millis(age_ms.try_into().unwrap_or(0)),
                is_unawaited: topic.is_some_and(|it| it.is_unawaited),
            }
        };
        let omissions = mirror::omissions(&image, &link.name).into_differences();
        let refused = omissions.iter().filter(|it| matches!(it.cause, Cause::Refused { .. }));
        let (refused, mut all) =
            (BTreeSet::from_iter(refused.filter_map(|it| it.topic.as_deref())), Vec::new());
        for (name, (_, topic)) in round.topics.iter().filter(|(_, (_, it))| it.phase.is_copying()) {
            let count = round.view.topics.get(name).map_or(0, |it| it.partitions.len());
            if count == 0 || round.view.is_recreated(name, topic.source_id.as_deref()) {
                all.push(laggard(&(Arc::clone(name), 0), Behind::NoMark, true));
            }
            for name in (0..).take(count).map(|index| (Arc::clone(name), index)) {
                let why = round
                    .marks
                    .get(&name)
                    .map_or(Some(Behind::NoMark), |it| marks::behind(*it, reports.get(&name)));
                all.extend(why.map(|why| laggard(&name, why, false)));
            }
        }
        let is_open = !link.definition().is_closed;
        for name in round.view.topics.keys().filter(|it| is_open && !round.topics.contains_key(*it))
        {
            if round.view.selects(&selection, name)
                && (image.topics().by_name(name).is_none() || topics.contains_key(name))
            {
                all.push(laggard(
                    &(Arc::clone(name), 0),
                    Behind::State(CopyState::Offline),
                    refused.contains(&**name),
                ));
            }
        }
        for name in BTreeSet::from_iter(round.groups.iter().flat_map(|it| it.offsets.keys())) {
            let is_cut = round.topics.get(&name.0).is_some_and(|(_, it)| it.cut.is_some());
            if is_cut
                && image.topics().has(&name.0, PartitionIndex(name.1))
                && reports.get(name).is_none_or(|it| it.cut.is_none())
            {
                all.push(laggard(name, Behind::State(CopyState::Offline), false));
            }
        }
        Ok(all)
    }

    /// The report of a failover must name the topics that the offsets have passed over.
    async fn record_passed(&self, passed: &Topics) -> Result<(), Failure> {
        let topics = self.link.topics(&self.core);
        let changed = topics.iter().filter(|(name, (_, it))| {
            it.phase.is_copying() && it.is_unawaited != passed.contains(*name)
        });
        let changed =
            Vec::from_iter(changed.map(|(name, (_, it))| (name.to_string(), it.is_unawaited)));
        groups::submit(&self.core, &self.link, &changed, |topics| Change::Awaited { topics }).await
    }

    async fn commit_all(
        &mut self,
        round: &Round,
        reports: &Reports,
        passed: &Topics,
    ) -> Result<(), Failure> {
        let commit = async |group| self.commit(group, (round, reports), passed).await;
        let results = concurrent::map(&round.groups, commit).await;
        let moving = round.groups.iter().filter(|it| it.is_moving);
        let moving = BTreeMap::from_iter(moving.map(|it| (it.id.as_str(), &it.coordinator)));
        let interest =
            |id: &str| if moving.contains_key(id) { Interest::Required } else { Interest::Never };
        let lists = self.link.client.list_groups(moving.values().copied(), interest).await;
        let can_move = async |(group, result): (&Found, Result<(GroupOffsets, bool), Failure>)| {
            let (committed, is_whole) = result?;
            let moves = group.is_moving && is_whole && self.is_still_idle(group, &lists).await?;
            Ok::<_, Failure>((moves, committed))
        };
        let results = concurrent::map(round.groups.iter().zip(results), can_move).await;
        let (mut moved, mut outcome) = (Vec::new(), Ok(()));
        for (group, result) in round.groups.iter().zip(results) {
            match result {
                Ok((true, _)) => moved.push((group.id.clone(), Some(GroupHome::Here))),
                Ok((false, offsets)) => {
                    let committed = Committed { kind: group.kind, offsets, at: Instant::now() };
                    self.committed.insert(group.id.clone(), committed);
                }
                Err(failure) => outcome = Err(failure.of(Subject::Group(group.id.clone()))),
            }
        }
        groups::submit(&self.core, &self.link, &moved, |groups| Change::Groups { groups })
            .await
            .and(outcome)
    }

    /// Gives the phase of each topic in which a group follows the source now.
    fn followed<'a>(&'a self, group: &'a str) -> impl Fn(&str) -> Option<Phase> + 'a {
        let (image, topics) = (self.core.image(), self.link.topics(&self.core));
        let home = mirror::home(&image, &self.link.name, group);
        move |name| {
            let (id, topic) = topics.get(name)?;
            homes::follows(home, mirror::follows(&image, *id, group), topic.phase)
                .then_some(topic.phase)
        }
    }

    /// Returns the offsets for [`Committed`], and whether the group may move with them.
    async fn commit(
        &self,
        group: &Found,
        (round, reports): (&Round, &Reports),
        passed: &Topics,
    ) -> Result<(GroupOffsets, bool), Failure> {
        let (core, link) = (&self.core, &self.link);
        let (mut extra, rewinds) = (self.extra_offsets(group).await?, link.rewinds(core));
        let is_ready = |name: &Named| !passed.contains(&name.0) && rewinds.limit(name).is_none();
        let fate = |name: &Named, offset| match round.fate(
            name,
            offset,
            reports.get(name).map(|it| it.state),
        ) {
            Fate::Deleted if !is_ready(name) => Fate::Open,
            fate => fate,
        };
        let is_decided = extra.iter().all(|(name, it)| fate(name, it.0) != Fate::Open);
        let deleted = extra.extract_if(.., |name, it| fate(name, it.0) == Fate::Deleted);
        let mut deleted = Vec::from_iter(deleted.map(|it| it.0));
        deleted.retain(|_| !Safeguard::DeletedOffsets.is_disabled());
        groups::delete_offsets(core, (&group.id, group.kind), &deleted).await?;

        let (mut theirs, followed) = (group.offsets.clone(), self.followed(&group.id));
        theirs.retain(|name, _| followed(&name.0).is_some() && is_ready(name));
        let known = self.committed.get(&group.id).map(|it| &it.offsets);
        let changed = theirs.iter().filter(|(name, it)| {
            group.is_moving || known.and_then(|known| known.get(*name)) != Some(*it)
        });
        let offsets = GroupOffsets::from_iter(changed.filter_map(|(name, (offset, metadata))| {
            let end =
                round.marks.get(name).map(|it| it.offset).or_else(|| reports.get(name)?.cut)?;
            Some((name.clone(), (end.min(*offset), metadata.clone())))
        }));
        let is_here = mirror::home(&core.image(), &link.name, &group.id) != Some(GroupHome::Source);
        match group.kind {
            _ if offsets.is_empty() => {}
            GroupKind::Consumer => groups::commit(core, &group.id, &offsets, is_here).await?,
            GroupKind::Share => shares::commit(core, &group.id, &offsets, is_here).await?,
        }
        let is_whole = is_decided && theirs == group.offsets;
        theirs.append(&mut extra);
        Ok((theirs, is_whole))
    }

    /// A group's offsets in the copies that it follows, as far as the source lacks them. After a
    /// promotion they stay, because the source is being dismantled.
    async fn extra_offsets(&self, group: &Found) -> Result<GroupOffsets, Failure> {
        let known = self.committed.get(&group.id).map(|it| &it.offsets);
        if !group.is_moving && known.is_some_and(|it| it.keys().eq(group.offsets.keys())) {
            return Ok(GroupOffsets::new());
        }
        // A census keeps no offsets in a topic that was not followed. A share group loses whole topics.
        let read = Topics::from_iter(group.offsets.keys().map(|it| Arc::clone(&it.0)));
        let is_lacking = |name: &Named| match group.kind {
            GroupKind::Consumer if read.contains(&name.0) => !group.offsets.contains_key(name),
            _ => !group.topics.contains(&name.0),
        };
        let id = (group.id.as_str(), group.kind);
        let mut extra = groups::offsets_of(&self.core, id, false, is_lacking).await?;
        // A share group with members does not name the partitions that it follows.
        let unnamed = known.into_iter().flatten().filter(|_| group.kind == GroupKind::Share);
        extra.extend(unnamed.filter(|it| is_lacking(it.0)).map(|(k, v)| (k.clone(), v.clone())));
        let followed = self.followed(&group.id);
        extra.retain(|name, _| followed(&name.0).is_some_and(Phase::is_copying));
        Ok(extra)
    }

    /// Whether a group has neither got a member nor committed at the source since it was read.
    async fn is_still_idle(&self, group: &Found, lists: &GroupList) -> Result<bool, Failure> {
        let (client, view) = (&self.link.client, self.link.source.view());
        if client.has_members(&group.coordinator, lists, &group.id).await? {
            return Ok(false);
        }
        let id = (group.id.as_str(), group.kind);
        let mut now = client.group_offsets((&view, &group.coordinator), id, true).await?;
        let followed = self.followed(&group.id);
        now.retain(|name, it| it.0 >= 0 && followed(&name.0).is_some());
        Ok(now == group.offsets)
    }
}
