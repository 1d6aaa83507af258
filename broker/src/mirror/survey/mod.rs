//! Reads the source's topics, configs and ACLs, follows them, and compares the copy with them. One
//! broker does this for the cluster.

pub(super) mod facts;
mod follow;
mod late;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::acl::AccessControlEntry;
use controller::mirror::{self, Cause, Change, Difference, Omissions, PartitionNote, Phase};
use kafka_protocol::messages::AddPartitionsToTxnRequest;
use protocol_compat::ids::PartitionIndex;
use storage::mutation::Safeguard;
use tokio::time::Instant;

use self::facts::Described;
use super::halt::{Failure, Halt};
use super::link::{LinkTopics, LocalLink};
use super::manager::is_manager;
use super::report;
use super::rules::comparison::{self, CutPartition};
use super::rules::marks::Named;
use super::rules::services::Service;
use super::source::{Address, Compared, Job, SourceView, refresh};
use crate::core::Core;
use crate::net::peer::requests::{EARLIEST, LATEST};
use crate::runtime::{concurrent, lock};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often everything is read, and the time that the source's size adds to that.
const FULL_INTERVAL: Duration = Duration::from_secs(5);
const TIME_PER_TOPIC: Duration = Duration::from_millis(10);
const TIME_PER_ITEM: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Depth {
    /// Only what is new in the source's metadata.
    News,
    Full,
    /// As [`Self::Full`], with new metadata, for a command.
    Asked,
}

/// What the last surveys have found.
#[derive(Default)]
pub(super) struct Surveyor {
    described: Described,
    /// The controller's reasons.
    refusals: BTreeMap<Arc<str>, String>,
    acls: Option<Result<Vec<AccessControlEntry>, Failure>>,
    acls_read: Option<Instant>,
    acls_failing_since: Option<Instant>,
    of_acls: Vec<Difference>,
    of_cuts: Vec<Difference>,
    /// With the epoch of each partition's topic.
    scans: BTreeMap<Named, (i32, late::Scan)>,
    /// The topics that the source copies from this cluster.
    circular: Vec<String>,
    /// The time and the metadata offset at which the last full survey began.
    began: Option<(i64, i64)>,
    /// Selects the source's broker that is asked.
    turn: usize,
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let (mut views, mut refreshes) =
        (link.source.view.subscribe(), link.source.refreshes.subscribe());
    let (mut seen, mut next_full, mut settings) = (None, Instant::now(), None);
    loop {
        link.resumed().await;
        let is_asked = refreshes.borrow_and_update().has_changed();
        let has_news =
            views.borrow_and_update().has_changed() | (seen != Some(link.generation.get()));
        let definition = link.definition();
        let is_altered =
            settings.replace(definition.settings.clone()).as_ref() != Some(&definition.settings);
        let depth = match () {
            () if is_asked => Some(Depth::Asked),
            () if is_altered || next_full <= Instant::now() => Some(Depth::Full),
            () if has_news => Some(Depth::News),
            () => link.surveyor.lock().await.owes_acls(&core, &link).then_some(Depth::News),
        };
        if !is_manager(&core) {
            (*link.surveyor.lock().await, next_full) = (Surveyor::default(), Instant::now());
            link.source.report(Job::Topics, Ok(()));
            let mut health = lock(&link.source.health);
            (health.topics, health.conflicts, health.late_records) = Default::default();
        } else if let Some(depth) = depth {
            seen = Some(link.generation.get());
            let outcome = survey(&core, &link, depth).await;
            if outcome.is_err() {
                next_full = Instant::now();
            } else if depth != Depth::News {
                next_full = Instant::now() + link.surveyor.lock().await.pause(&link.source.view());
            }
        }
        tokio::select! {
            _ = views.changed() => views.mark_changed(),
            _ = refreshes.changed() => refreshes.mark_changed(),
            () = link.pause(INTERVAL) => {}
        }
    }
}

/// Follows the source, and publishes the comparison. Without the source it compares what is known.
pub(super) async fn survey(
    core: &Rc<Core>,
    link: &LocalLink,
    depth: Depth,
) -> Result<Vec<Difference>, Failure> {
    let mut surveyor = link.surveyor.lock().await;
    let began = (core.wall_clock().0, core.image().offset().0);
    let contact = match depth {
        Depth::Asked => refresh::refresh(core, link, surveyor.turn).await,
        _ if link.source.is_lost() || link.source.view().brokers.is_empty() => {
            Err(Failure::Unreachable)
        }
        _ => Ok(()),
    };
    let view = link.source.view();
    let followed = match view.brokers.values().nth(surveyor.turn % view.brokers.len().max(1)) {
        Some(via) if contact.is_ok() => surveyor.follow(core, link, (&view, via), depth).await,
        _ => Ok(()),
    };
    link.source.report(Job::Topics, followed.clone().map_err(Halt::from));
    let outcome = contact.and(followed);
    match outcome {
        Ok(()) if depth != Depth::News => surveyor.began = Some(began),
        Ok(()) => {}
        Err(_) => surveyor.turn += 1,
    }
    let differences = surveyor.publish(core, link, &view).await?;
    outcome.map(|()| differences)
}

impl Surveyor {
    fn pause(&self, view: &SourceView) -> Duration {
        let count = |it: usize| u32::try_from(it).unwrap_or(u32::MAX);
        let acls = self.acls.iter().flatten().map(Vec::len).sum();
        let items = count(acls).saturating_add(view.partition_count());
        FULL_INTERVAL + TIME_PER_TOPIC * count(self.described.len()) + TIME_PER_ITEM * items
    }

    /// Whether records or groups wait for ACLs that may be read before the next full survey.
    fn owes_acls(&self, core: &Core, link: &LocalLink) -> bool {
        let (definition, count) =
            (link.definition(), self.acls.iter().flatten().map(Vec::len).sum::<usize>());
        let pause = TIME_PER_ITEM * u32::try_from(count / 10).unwrap_or(u32::MAX);
        let is_held = held_by(&self.of_acls);
        definition.settings.follows_access()
            && !definition.is_closed
            && self.acls_read.is_none_or(|it| it.elapsed() >= pause)
            && !self.of_acls.iter().any(|it| matches!(it.cause, Cause::FailedAcls { .. }))
            && (link.topics(core).iter().any(|(name, (_, it))| it.awaits_acls && !is_held(name))
                || definition.settings.acls
                    && !mirror::groups_awaiting_acls(&core.image(), &link.name).is_empty())
    }

    async fn follow(
        &mut self,
        core: &Rc<Core>,
        link: &LocalLink,
        (view, via): (&SourceView, &Address),
        depth: Depth,
    ) -> Result<(), Failure> {
        let topics = self.follow_topics(core, link, (view, via), depth).await;
        if depth == Depth::News && !self.owes_acls(core, link) {
            return topics;
        }
        let mut outcome = topics.and(self.follow_acls(core, link, (view, via), depth).await);
        if depth != Depth::News {
            outcome = outcome.and(self.compare_cuts(core, link, (view, via)).await);
        }
        if depth == Depth::Asked || depth == Depth::Full && !self.circular.is_empty() {
            self.circular = link.client.copies_of(via, &core.shared.cluster_id).await;
        }
        outcome
    }

    /// Only an ACL at the source could rule out a producer that is still writing there.
    async fn compare_cuts(
        &mut self,
        core: &Rc<Core>,
        link: &LocalLink,
        (view, via): (&SourceView, &Address),
    ) -> Result<(), Failure> {
        let (image, mut topics) = (core.image(), BTreeMap::clone(&link.topics(core)));
        // A return that has met another record waits for the operator's decision.
        let has_stopped = |it: &PartitionNote| it.needs_translation && it.translation.is_none();
        topics.retain(|name, (id, it)| {
            let is_stopped = || mirror::notes(&image, *id).iter().any(|it| has_stopped(&it.1));
            (is_cut(it.phase) || it.phase.is_writing_back() && is_stopped())
                && !view.is_recreated(name, it.source_id.as_deref())
        });
        if topics.is_empty() {
            (self.of_cuts, self.scans) = Default::default();
            return Ok(());
        }
        let reports = report::collect(core, link).await.partitions;
        let (marks, _) = link
            .client
            .offsets_at(view, view.partitions(|it| topics.contains_key(it)), LATEST)
            .await;
        let changes_transactions = link.definition().hides_offsets
            || view.service() == Some(Service::Redpanda)
            || link.client.lacks::<AddPartitionsToTxnRequest>(via).await;
        let partitions = Vec::from_iter(marks.iter().filter_map(|(name, mark)| {
            let ((id, topic), cut) = (&topics[&name.0], reports.get(name)?.cut?);
            let note = mirror::note(&core.image(), *id, PartitionIndex(name.1));
            (is_cut(topic.phase) || has_stopped(&note)).then_some((name, cut..mark.offset, note))
        }));
        let outcome = self.scan_returned(link, (view, &topics), &partitions).await;
        let mut cuts = BTreeMap::<_, Vec<_>>::new();
        for (name, beyond, note) in partitions {
            let (report, cut) = (&reports[name], beyond.start);
            cuts.entry(&name.0).or_default().push(CutPartition {
                // A cancelled return has written records beyond the cut.
                common_end: if note.producers.is_empty() { cut } else { report.log_end },
                log_start: report.log_start,
                source_end: beyond.end,
                scanned: self.scans.get(name).map(|(_, it)| (it.end, it.late)),
                needs_translation: note.needs_translation,
                has_unequal_transactions: report.has_transactions && changes_transactions,
            });
        }
        let all = cuts.iter().flat_map(|(name, it)| {
            comparison::of_cut(topics[*name].1.phase, it)
                .into_iter()
                .map(|cause| cause.of_topic(name))
        });
        self.of_cuts = all.collect();
        outcome
    }

    /// Updates the scans of the partitions to which a return may have written. Each comes with the
    /// source's offsets beyond its cut.
    async fn scan_returned(
        &mut self,
        link: &LocalLink,
        (view, topics): (&SourceView, &LinkTopics),
        partitions: &[(&Named, Range<i64>, PartitionNote)],
    ) -> Result<(), Failure> {
        let epoch = |name: &Named| topics.get(&name.0).map(|it| it.1.epoch);
        self.scans.retain(|name, it| epoch(name) == Some(it.0));
        let returned = Vec::from_iter(partitions.iter().filter(|(_, _, note)| {
            (note.needs_translation || !note.producers.is_empty())
                && !Safeguard::LateWrites.is_disabled()
        }));
        let names = returned.iter().map(|it| it.0.clone());
        let (starts, mut failure) = link.client.offsets_at(view, names, EARLIEST).await;
        let known = &self.scans;
        let scans = concurrent::map(&returned, async |(name, beyond, note)| {
            let start = starts.get(*name)?.offset.max(beyond.start).min(beyond.end);
            let reader = late::Reader { client: &link.client, partition: (view, name), note };
            Some(reader.scan(start..beyond.end, known.get(*name).map(|it| it.1)).await)
        });
        for (scan, (name, ..)) in scans.await.into_iter().zip(&returned) {
            match (scan, epoch(name)) {
                (Some(Ok(scan)), Some(epoch)) => {
                    self.scans.insert(Named::clone(name), (epoch, scan));
                }
                (Some(Err(it)), _) => failure = Some(it.of_partition(name)),
                _ => {}
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn publish(
        &self,
        core: &Core,
        link: &LocalLink,
        view: &SourceView,
    ) -> Result<Vec<Difference>, Failure> {
        let Some((time_ms, metadata_offset)) = self.began else { return Ok(Vec::new()) };
        let (definition, selection, topics) =
            (link.definition(), link.selection()?, link.topics(core));
        let sides =
            facts::Sides { core, link: (&link.name, &definition), selection: &selection, view };
        let mut differences = sides.compare(&self.described, &self.refusals);
        let is_current = |it: &&Difference| {
            let is_late = matches!(it.cause, Cause::LateRecords { .. });
            it.topic
                .as_deref()
                .and_then(|name| topics.get(name))
                .is_some_and(|(_, it)| is_cut(it.phase) || is_late && it.phase.is_writing_back())
        };
        differences.extend(self.of_cuts.iter().filter(is_current).chain(&self.of_acls).cloned());
        let circular = self
            .circular
            .iter()
            .filter(|it| topics.get(it.as_str()).is_some_and(|it| it.1.phase.is_copying()));
        differences.extend(circular.map(|it| Cause::Circular.of_topic(it)));
        let (mut conflicts, mut late) = (Vec::new(), BTreeMap::new());
        for (name, cause) in
            differences.iter().filter_map(|it| Some((it.topic.clone()?, &it.cause)))
        {
            match cause {
                Cause::ExistsHere { .. } => conflicts.push(name),
                Cause::LateRecords { count, .. } => {
                    late.insert(name, i64::try_from(*count).unwrap_or(i64::MAX));
                }
                _ => {}
            }
        }
        let (omissions, image) = (Omissions::of(&differences), core.image());
        if mirror::is_upgraded(&image) && omissions != mirror::omissions(&image, &link.name) {
            // The next survey repeats a failure.
            let _ = link.submit(core, &Change::Compared { omissions }).await;
        }
        let mut health = lock(&link.source.health);
        if let Some(topic) = late.keys().find(|it| !health.late_records.contains_key(*it)) {
            tracing::warn!(mirror = %link.name, %topic, "the source has records beyond the cut, which this cluster lacks");
        }
        (health.conflicts, health.late_records) = (conflicts, late);
        health.topics =
            Some(Compared { time_ms, metadata_offset, differences: differences.clone() });
        Ok(differences)
    }
}

/// Selects the topics whose records must wait because of these differences.
fn held_by(differences: &[Difference]) -> impl Fn(&str) -> bool {
    let holding = differences.iter().filter(|it| it.cause.holds_records());
    let topics = BTreeSet::from_iter(holding.map(|it| it.topic.as_deref()));
    move |name| topics.contains(&None) || topics.contains(&Some(name))
}

fn is_cut(phase: Phase) -> bool {
    matches!(phase, Phase::Promoted | Phase::FailedOver)
}
