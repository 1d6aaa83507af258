//! Plans single partitions from one state of the backup, while its cluster may be running.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use controller::MetadataImage;
use futures_util::{StreamExt, stream};
use kelda_objects::Store;
use kelda_tiered::{Segment, SegmentId, TopicIdPartition};
use protocol_compat::ids::{LeaderEpoch, Offset, ProducerId, Timestamp};
use storage::mutation::Safeguard;

use super::copied::{self, Part};
use super::cut::Cuts;
use super::fill::Fill;
use super::groups::Groups;
use super::plan::{Draft, LogPlan};
use super::{Downloads, tiered};
use crate::packs::Pieces;
use crate::positions::{self, Known, Position};
use crate::{Error, metadata};

pub(super) const CONCURRENT_PARTITIONS: usize = 8;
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

/// A partition at a cut.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub(super) time: Timestamp,
    /// The first offset that a consumer needs, if the log start has passed it since.
    pub(super) start: Option<Offset>,
    pub(super) end: Offset,
    /// See [`crate::cuts::Extent::settled`].
    pub(super) settled: Option<Offset>,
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
    pub(super) pieces: Pieces,
    pub(super) cuts: Cuts,
    pub(super) downloads: Arc<Downloads>,
    pub(super) now: Timestamp,
    /// A plan downloads every chunk to verify its checksum, instead of only comparing its size.
    pub(super) verifies_chunks: bool,
}

impl State {
    pub(super) fn branch(&self) -> i32 {
        if Safeguard::Timelines.is_disabled() { 0 } else { self.branch }
    }

    /// Reads the newest state.
    ///
    /// # Errors
    /// A request failed.
    pub async fn newest(store: &Store, now: Timestamp) -> Result<Self, Error> {
        let positions = positions::read_all(store, None, &mut Vec::new()).await?;
        let backup = metadata::newest(store, &mut Vec::new()).await?;
        let branch = backup.map_or(0, |(_, it)| it.owner.branch);
        let pieces = Pieces::read(store, None, (None, None), &mut Vec::new()).await?;
        let (store, (cuts, downloads)) = (store.clone(), Default::default());
        Ok(Self {
            store,
            at: None,
            branch,
            positions,
            pieces,
            cuts,
            downloads,
            now,
            verifies_chunks: true,
        })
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
        let mut draft = self.plan(&wanted, None, None).await?.draft;
        draft.close(&[]);
        if let Some(segments) = segments.filter(|_| !draft.spans.is_empty()) {
            // The broker can read only finished segments, so it downloads the records after them.
            let mut listing = tiered::list_partition(&self.store, name).await?;
            listing.retain(|(_, id), _| segments.contains(id));
            let finished = self.plan(&wanted, Some(listing), None).await?.draft;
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
            let jobs =
                stream::iter(wanted).map(|it| self.plan(it, listings.remove(&it.name), None));
            let mut jobs = pin!(jobs.buffered(CONCURRENT_PARTITIONS));
            while let Some(surveyed) = jobs.next().await {
                all.push(surveyed?);
                progress(all.len());
            }
        }
        let is_damaged = |it: &Surveyed| !it.draft.findings.damage.is_empty();
        let mut doubtful = Vec::from_iter((0..all.len()).filter(|at| is_damaged(&all[*at])));
        for _ in 0..RETRIES_MAX {
            if doubtful.is_empty() || Safeguard::ConsistentPlan.is_disabled() {
                break;
            }
            self.positions = positions::read_all(&self.store, self.at, &mut Vec::new()).await?;
            self.read_pieces(self.at).await?;
            let jobs = stream::iter(std::mem::take(&mut doubtful))
                .map(async |at| (at, self.plan(&wanted[at], None, None).await));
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

    /// Reads the pieces again, with those that were live at an earlier time.
    pub(super) async fn read_pieces(&mut self, since: Option<Timestamp>) -> Result<(), Error> {
        self.pieces = Pieces::read(&self.store, None, (since, self.at), &mut Vec::new()).await?;
        Ok(())
    }

    /// With a `limit`, the log ends at a cut, and the caller reports the later records.
    pub(super) async fn plan(
        &self,
        Wanted { name, epoch, storage }: &Wanted,
        listing: Option<tiered::Listing>,
        limit: Option<Limit>,
    ) -> Result<Surveyed, Error> {
        let known = self.positions.get((name.topic_id, name.partition), *epoch);
        let is_abandoned = known.is_some_and(|(it, _)| it.generation < self.branch());
        let (known, unknown) = (known.filter(|_| !is_abandoned), Position::default());
        let position = known.map_or(&unknown, |it| it.0);
        let end = position.high_watermark.max(position.log_start);
        let mut draft = Draft::empty(name.clone(), end, self.now);
        let mut groups = Groups::of(&name.topic, limit.and_then(|it| it.settled));
        if known.is_none() {
            let note = format!("{name}: the backup has neither its log start nor its log end");
            draft.findings.notes.push(note);
        }
        let start = limit.and_then(|it| it.start).unwrap_or(position.log_start);
        let (mut part, mut segments) = (Part { start, follows_segments: false, limit }, Vec::new());
        draft.reach = start;
        match storage {
            Storage::Segments if is_abandoned => draft.lacks_timeline = true,
            Storage::Segments => {
                let listing = match listing {
                    Some(listing) => listing,
                    None => tiered::list_partition(&self.store, name).await?,
                };
                let source = tiered::Source {
                    position: &Position { log_start: start, ..position.clone() },
                    epoch: position.leader_epoch.max(*epoch),
                    at: self.at,
                    limit: limit.map(|it| it.end),
                    downloads: &self.downloads,
                };
                segments = tiered::plan(&self.store, &mut draft, source, listing).await?;
                (part.start, part.follows_segments) = (draft.reach, !draft.spans.is_empty());
                let mut copied = part.start..part.start;
                if part.start < limit.map_or(end, |it| it.end) {
                    copied = copied::plan(self, &mut draft, (position, part), None).await?;
                    draft.lacks_timeline = false;
                }
                draft.log.needs_upload =
                    !draft.log.spans.is_empty() || !draft.log.chunks.is_empty();
                let next = if copied.start > part.start { part.start } else { draft.reach };
                if limit.is_none() && next < position.remote_end {
                    let line = format!("{name}: no intact segment holds offset {next}");
                    draft.findings.damage.push(line);
                }
                if limit.is_none() {
                    let lost = copied.end.max(position.remote_end).max(draft.reach);
                    draft.report_missing(draft.reach..lost, "lost from the bucket");
                    draft.report_missing(lost..position.high_watermark, "not uploaded");
                }
            }
            Storage::Chunks => {
                let copied =
                    copied::plan(self, &mut draft, (position, part), groups.as_mut()).await?;
                if limit.is_none() {
                    draft.report_missing(draft.reach..copied.end, "lost from the bucket");
                    draft.report_missing(copied.end..position.high_watermark, "not in the backup");
                }
            }
            Storage::Nowhere => {
                draft.report_missing(position.log_start..position.high_watermark, "not tiered");
            }
        }
        if draft.lacks_timeline {
            draft.findings.damage.push(format!("{name}: no backup has followed the takeover"));
        }
        Ok(Surveyed { draft, segments, groups, date: known.map(|it| it.1) })
    }
}

/// The time of the backup, and a line for each partition whose own backup is much older.
pub(super) fn date(all: &[Surveyed], tolerance_ms: i64) -> (Timestamp, Vec<String>) {
    let dated = || all.iter().filter_map(|it| Some((&it.draft.name, it.date?)));
    let newest = dated().map(|it| it.1).max().unwrap_or_default();
    if Safeguard::PartitionDates.is_disabled() {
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
    /// Ends the open transactions: see [`Draft::close`].
    pub(super) fn close(&mut self, commits: &[(ProducerId, Offset)]) {
        for producer in self.draft.close(commits) {
            self.groups.iter_mut().for_each(|groups| groups.commit(producer));
        }
    }

    pub(super) fn offsets(&self) -> std::ops::Range<Offset> {
        self.draft.log.log_start..self.draft.log.end
    }
}
