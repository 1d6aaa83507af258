//! Plans single partitions from one state of the backup, while its cluster may be running.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use controller::MetadataImage;
use futures_util::{StreamExt, stream};
use kelda_objects::Store;
use kelda_tiered::{Segment, SegmentId, TopicIdPartition};
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::mutation::Protection;

use super::fill::Fill;
use super::groups::Groups;
use super::plan::{Draft, LogPlan};
use super::{compacted, tiered};
use crate::positions::{self, Known, Position};
use crate::{Error, copy, metadata};

const CONCURRENT_PARTITIONS: usize = 8;
/// How often a partition is read again while its damage keeps changing.
pub(super) const RETRIES_MAX: usize = 5;

/// Where the bucket has a partition's records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Storage {
    Segments,
    Chunks,
    Nowhere,
}

/// A partition to plan, with its leader epoch in the metadata.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) name: TopicIdPartition,
    pub(super) epoch: LeaderEpoch,
    pub(super) storage: Storage,
}

/// What the bucket holds of one partition.
pub(super) struct Surveyed {
    pub(super) draft: Draft,
    pub(super) segments: Vec<Segment>,
    pub(super) groups: Option<Groups>,
    /// The time up to which the plan knows of every record, if it knows the partition.
    pub(super) date: Option<Timestamp>,
}

/// One state of the backup, on one timeline.
#[derive(Debug)]
pub struct State {
    pub(super) store: Store,
    /// `None` for the newest state.
    pub(super) at: Option<Timestamp>,
    /// Objects of lower generations may belong to an abandoned timeline.
    pub(super) branch: i32,
    pub(super) positions: Known,
    pub(super) now: Timestamp,
    /// A plan downloads every chunk to verify its checksum, instead of only comparing its size.
    pub(super) verifies_chunks: bool,
}

impl State {
    pub(super) fn branch(&self) -> i32 {
        if Protection::Timelines.is_disabled() { 0 } else { self.branch }
    }

    /// Reads the newest state.
    ///
    /// # Errors
    /// A request failed.
    pub async fn newest(store: &Store, now: Timestamp) -> Result<Self, Error> {
        let positions = positions::read_all(store, None, &mut Vec::new()).await?;
        let backup = metadata::newest(store, &mut Vec::new()).await?;
        let branch = backup.map_or(0, |(_, it)| it.owner.branch);
        Ok(Self { store: store.clone(), at: None, branch, positions, now, verifies_chunks: true })
    }

    /// The records for a replica that has lost its log, and now has the leader epoch `epoch`.
    /// `segments` has the finished segments of a tiered partition.
    ///
    /// # Errors
    /// A request failed.
    pub async fn refill(
        &self,
        name: &TopicIdPartition,
        epoch: LeaderEpoch,
        segments: Option<&BTreeSet<SegmentId>>,
    ) -> Result<Fill, Error> {
        let storage = if segments.is_some() { Storage::Segments } else { Storage::Chunks };
        let wanted = Wanted { name: name.clone(), epoch, storage };
        let mut draft = self.plan(&wanted, None).await?.draft;
        if let Some(segments) = segments.filter(|_| !draft.spans.is_empty()) {
            // The broker can read only finished segments, so it downloads the records after them.
            let mut listing = tiered::list_partition(&self.store, name).await?;
            listing.retain(|(_, id), _| segments.contains(id));
            let finished = self.plan(&wanted, Some(listing)).await?.draft;
            let mut remote = LogPlan { log_start: draft.log.log_start, ..LogPlan::default() };
            if !finished.spans.is_empty() {
                remote = finished.log;
            }
            let LogPlan { log_start, local_start, epochs, producers, .. } = remote;
            let spans = draft.spans.iter().filter(|it| it.last >= local_start).cloned().collect();
            draft.log = LogPlan { log_start, local_start, epochs, producers, spans, ..draft.log };
        }
        let lines =
            [draft.findings.damage, draft.findings.missing, draft.findings.aborted].concat();
        let (store, now) = (self.store.clone(), self.now);
        Ok(Fill { store, plan: draft.log, epoch, is_new_topic: false, lines, now })
    }

    /// Plans partitions. A running cluster replaces and expires objects meanwhile, so damage counts
    /// only if a partition shows the same again, and its topic still exists.
    pub(super) async fn plan_all(
        &mut self,
        wanted: &[Wanted],
        mut listings: BTreeMap<TopicIdPartition, tiered::Listing>,
        progress: &dyn Fn(usize),
    ) -> Result<Vec<Surveyed>, Error> {
        let mut all = Vec::new();
        {
            let jobs = stream::iter(wanted).map(|it| self.plan(it, listings.remove(&it.name)));
            let mut jobs = pin!(jobs.buffered(CONCURRENT_PARTITIONS));
            while let Some(surveyed) = jobs.next().await {
                all.push(surveyed?);
                progress(all.len());
            }
        }
        let is_damaged = |it: &Surveyed| !it.draft.findings.damage.is_empty();
        let mut doubtful = Vec::from_iter((0..all.len()).filter(|at| is_damaged(&all[*at])));
        for _ in 0..RETRIES_MAX {
            if doubtful.is_empty() || Protection::ConsistentPlan.is_disabled() {
                break;
            }
            self.positions = positions::read_all(&self.store, self.at, &mut Vec::new()).await?;
            let jobs = stream::iter(std::mem::take(&mut doubtful))
                .map(async |at| (at, self.plan(&wanted[at], None).await));
            let mut jobs = pin!(jobs.buffered(CONCURRENT_PARTITIONS));
            while let Some((at, again)) = jobs.next().await {
                let before = std::mem::replace(&mut all[at], again?);
                let has_changed = before.draft.findings.damage != all[at].draft.findings.damage;
                doubtful.extend((has_changed && is_damaged(&all[at])).then_some(at));
            }
        }
        if self.at.is_none() && all.iter().any(is_damaged) {
            let newest = metadata::newest(&self.store, &mut Vec::new()).await?;
            let topics = newest.map(|(_, it)| BTreeMap::from_iter(it.topics()));
            let is_deleted = |id| topics.as_ref().is_some_and(|it| !it.contains_key(&id));
            for Surveyed { draft, .. } in
                all.iter_mut().filter(|it| is_deleted(it.draft.name.topic_id))
            {
                draft.findings.damage.clear();
                draft
                    .findings
                    .notes
                    .push(format!("{}: deleted while the plan was made", draft.name));
            }
        }
        Ok(all)
    }

    pub(super) async fn plan(
        &self,
        Wanted { name, epoch, storage }: &Wanted,
        listing: Option<tiered::Listing>,
    ) -> Result<Surveyed, Error> {
        let known = self.positions.get((name.topic_id, name.partition), *epoch);
        let is_abandoned = known.is_some_and(|(it, _)| it.generation < self.branch());
        let (known, unknown) = (known.filter(|_| !is_abandoned), Position::default());
        let position = known.map_or(&unknown, |it| it.0);
        let end = position.high_watermark.max(position.log_start);
        let mut draft = Draft::empty(name.clone(), end, self.now);
        let (mut groups, mut segments) = (Groups::of(&name.topic), Vec::new());
        if known.is_none() {
            let note = format!("{name}: the backup has neither its log start nor its log end");
            draft.findings.notes.push(note);
        }
        match storage {
            Storage::Segments if is_abandoned => {
                draft.findings.damage.push(format!("{name}: no backup has followed the takeover"));
            }
            Storage::Segments => {
                let listing = match listing {
                    Some(listing) => listing,
                    None => tiered::list_partition(&self.store, name).await?,
                };
                let epoch = position.leader_epoch.max(*epoch);
                let source = tiered::Source { position, epoch, at: self.at };
                segments = tiered::plan(&self.store, &mut draft, source, listing).await?;
                // The copy of a topic that has just become tiered stays until its segments are uploaded.
                let key = (name.topic_id, name.partition);
                let remote_end =
                    if draft.spans.is_empty() { position.log_start } else { draft.log.end };
                if remote_end < end
                    && copy::end_offset_on(&self.store, key, self.branch()).await? > remote_end
                {
                    let mut copied = Draft::empty(name.clone(), end, self.now);
                    compacted::plan(self, &mut copied, position, None).await?;
                    if !copied.log.chunks.is_empty() && copied.log.end > remote_end {
                        copied.epoch = copied.epoch.max(draft.epoch);
                        (draft, segments) = (copied, Vec::new());
                    }
                }
            }
            Storage::Chunks => compacted::plan(self, &mut draft, position, groups.as_mut()).await?,
            Storage::Nowhere => {
                draft.report_missing(position.log_start..position.high_watermark, "not tiered");
            }
        }
        Ok(Surveyed { draft, segments, groups, date: known.map(|it| it.1) })
    }
}

/// The time of the backup, and a line for each partition whose own backup is much older.
pub(super) fn date(all: &[Surveyed], tolerance_ms: i64) -> (Timestamp, Vec<String>) {
    let dated = || all.iter().filter_map(|it| Some((&it.draft.name, it.date?)));
    let newest = dated().map(|it| it.1).max().unwrap_or_default();
    if Protection::PartitionDates.is_disabled() {
        return (newest, Vec::new());
    }
    let is_stale = |time: Timestamp| newest.0.saturating_sub(time.0) > tolerance_ms;
    let time = dated().map(|it| it.1).filter(|it| !is_stale(*it)).min().unwrap_or_default();
    let lines = dated().filter(|it| is_stale(it.1)).map(|(name, own)| match own.0 {
        0 => format!("{name}: at an unknown time"),
        own => format!(
            "{name}: {} s earlier",
            time.0.saturating_sub(own).unsigned_abs().div_ceil(1_000)
        ),
    });
    (time, lines.collect())
}

/// The partitions of a topic.
pub(super) fn of_topic(image: &MetadataImage, name: &str, storage: Storage) -> Vec<Wanted> {
    let Some(topic) = image.topics().by_name(name) else { return Vec::new() };
    let wanted = topic.partitions().map(|(index, partition)| Wanted {
        name: TopicIdPartition::new(topic.name().clone(), topic.id(), index),
        epoch: partition.leader_epoch,
        storage,
    });
    wanted.collect()
}

impl Surveyed {
    pub(super) fn offsets(&self) -> std::ops::Range<Offset> {
        self.draft.log.log_start..self.draft.log.end
    }
}
