//! Plans a tiered partition from the manifests of its remote segments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kelda_objects::Store;
use kelda_tiered::layout::{self, Kind};
use kelda_tiered::{
    Catalog, EpochEntry, Found, History, Manifest, Segment, SegmentId, TopicIdPartition,
};
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::format::producer_snapshot::ProducerEntry;
use storage::format::txn_index::AbortedTxn;
use storage::mutation::Safeguard;

use super::downloads::{Downloads, Joiner, Piece, write_all};
use super::interrupted;
use super::plan::{Draft, Span};
use crate::copy::{self, Contents};
use crate::positions::Position;
use crate::{Error, intact};

const CONCURRENT_READS: usize = 16;
/// More segments than a leader uploads while an earlier upload is unfinished.
const OVERTAKING_MAX: usize = 16;
/// More than the clocks of two brokers differ, and than a deposed leader keeps its lease.
const CLOCK_SKEW_MS: i64 = 120_000;

/// The sizes of each segment's objects, in the order of [`Kind::ALL`].
pub(super) type Listing = BTreeMap<(Offset, SegmentId), [Option<u64>; 3]>;

/// What tells the segments of one state of a log from the others.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) position: &'a Position,
    /// The highest leader epoch that the state knows.
    pub(super) epoch: LeaderEpoch,
    pub(super) at: Option<Timestamp>,
    /// The offset at which a cut ends the log.
    pub(super) limit: Option<Offset>,
    pub(super) downloads: &'a Downloads,
}

impl Source<'_> {
    /// Whether a leader of another timeline uploaded the segment: the log skipped its epoch or has
    /// since had a lower one, or a restore lies before that epoch.
    fn is_foreign(&self, segment: &Segment) -> bool {
        let (Position { epochs, leader_epoch, .. }, epoch) = (self.position, last_epoch(segment));
        let is_skipped = epochs.last().is_some_and(|it| (it.0..*leader_epoch).contains(&epoch))
            && epochs.iter().all(|it| it.0 != epoch);
        let is_overtaken = epoch > self.epoch
            && segment.event_timestamp.saturating_add(CLOCK_SKEW_MS) < self.position.time.0;
        (is_skipped || is_overtaken || controller::restore::is_after_loss(self.epoch, epoch))
            && !Safeguard::Timelines.is_disabled()
    }
}

pub(super) async fn list_partition(
    store: &Store,
    name: &TopicIdPartition,
) -> Result<Listing, Error> {
    let mut all = list(store, &layout::partition_prefix(store.prefix(), name)).await?;
    Ok(all.remove(name).unwrap_or_default())
}

/// The segment objects whose keys start with `prefix`.
pub(super) async fn list(
    store: &Store,
    prefix: &str,
) -> Result<BTreeMap<TopicIdPartition, Listing>, Error> {
    let (mut all, mut token) = (BTreeMap::<_, Listing>::new(), None);
    loop {
        let page = store.list_page(prefix, token).await?;
        for object in page.objects {
            if let Some(key) = layout::parse_key(store.prefix(), &object.key) {
                let sizes = all.entry(key.partition).or_default().entry((key.start_offset, key.id));
                sizes.or_default()[key.kind as usize] = Some(object.size);
            }
        }
        token = page.next;
        if token.is_none() {
            return Ok(all);
        }
    }
}

async fn read_manifest(store: &Store, key: &str) -> Result<Manifest, Error> {
    Manifest::parse(&store.get(key, None).await?).map_err(|error| Error::damaged(key, error))
}

/// Reads a segment's manifest, and compares it with the listing.
async fn read_segment(
    store: &Store,
    name: &TopicIdPartition,
    (start, id): (Offset, SegmentId),
    sizes: [Option<u64>; 3],
) -> Result<Segment, Error> {
    let keys =
        layout::keys(store.prefix(), name, &Segment::new(id, start, start, 0, 0, Vec::new()));
    let manifest = read_manifest(store, &keys[2]).await?;
    for (at, expected) in [manifest.object_size(), manifest.indexes_size()].into_iter().enumerate()
    {
        let size = match sizes[at] {
            Some(size) => size,
            None => store.head(&keys[at]).await?.size,
        };
        if size != expected {
            return Err(Error::damaged(&keys[at], format!("{size} bytes instead of {expected}")));
        }
    }
    match manifest.segment() {
        Some((of, it)) if (of, it.start_offset, it.id) == (name, start, id) => Ok(it.clone()),
        _ => Err(Error::damaged(&keys[2], "it does not describe this segment")),
    }
}

/// The state of the log at the end of a segment.
struct State {
    epochs: Vec<EpochEntry>,
    snapshot: Bytes,
    open: Vec<ProducerEntry>,
    has_markers: bool,
    aborted: Vec<AbortedTxn>,
}

/// `None` if the segment's indexes are damaged.
async fn read_state(
    store: &Store,
    draft: &mut Draft,
    segment: &Segment,
) -> Result<Option<State>, Error> {
    let [_, key, manifest] = layout::keys(store.prefix(), &draft.name, segment);
    let read = async {
        let (manifest, object) =
            (read_manifest(store, &manifest).await?, store.get(&key, None).await?);
        let state = manifest.split(&object).and_then(|indexes| {
            let snapshot = Bytes::copy_from_slice(&indexes.producer_snapshot);
            // An empty snapshot fails too: its uploader did not know the open transactions.
            let mut open = indexes.producers()?;
            let has_markers = open.iter().any(|producer| producer.coordinator_epoch >= 0);
            open.retain(|producer| producer.txn_first_offset.0 >= 0);
            let (epochs, aborted) = (indexes.epochs()?, indexes.aborted()?);
            Ok(State { epochs, snapshot, open, has_markers, aborted })
        });
        state.map_err(|error| Error::damaged(&key, error))
    };
    intact(read.await, &mut draft.findings.damage)
}

fn last_epoch(segment: &Segment) -> LeaderEpoch {
    segment.epochs.last().map(|it| it.epoch).unwrap_or_default()
}

fn after(offset: Offset) -> Offset {
    Offset(offset.0.saturating_add(1))
}

/// Adds the remote records to the draft, and returns the segments for `__remote_log_metadata`.
pub(super) async fn plan(
    store: &Store,
    draft: &mut Draft,
    source: Source<'_>,
    listing: Listing,
) -> Result<Vec<Segment>, Error> {
    let (name, position, mut segments) = (draft.name.clone(), source.position, Vec::new());
    // Objects without a manifest belong to an unfinished upload or deletion.
    let (finished, unfinished): (Listing, Listing) =
        listing.into_iter().partition(|(_, sizes)| sizes[Kind::Manifest as usize].is_some());
    let reads = stream::iter(finished)
        .map(async |(id, sizes)| (id, read_segment(store, &name, id, sizes).await));
    let mut results: Vec<_> = reads.buffered(CONCURRENT_READS).collect().await;
    if results.iter().any(|it| it.1.is_err()) && !Safeguard::ConsistentPlan.is_disabled() {
        // The retention of a running cluster may have deleted the oldest segments meanwhile.
        let current = list_partition(store, &name).await?;
        results.retain(|(id, _)| {
            current.get(id).is_some_and(|it| it[Kind::Manifest as usize].is_some())
        });
    }
    for (_, result) in results {
        segments.extend(intact(result, &mut draft.findings.damage)?);
    }
    draft.epoch = segments.iter().map(last_epoch).max().unwrap_or_default();
    segments.retain(|it| source.at.is_none_or(|at| it.event_timestamp <= at.0));

    let (mut spans, local) = arrange(store, draft, source, &mut segments).await?;
    let (mut next, mut gaps) = (position.log_start, Vec::new());
    for (at, span) in spans.iter().chain(&local).enumerate() {
        let reason = if at == 0 { "deleted since the backup, or lost" } else { "a gap" };
        draft.report_missing(next..span.first, reason);
        gaps.extend(Some(next..span.first).filter(|gap| !gap.is_empty()));
        let [records, _, manifest] = layout::keys(store.prefix(), &name, &span.segment);
        let last = source.limit.map_or(span.last, |it| span.last.min(Offset(it.0 - 1)));
        let (first, size) = (span.first, span.segment.size.into());
        draft.spans.push(Span { records, manifest, first, last, size });
        next = after(last);
    }
    draft.reach = next;
    if let Some(first) = spans.iter().chain(&local).next() {
        let local_start = spans.last().map_or(first.segment.start_offset, |it| after(it.last));
        (draft.log.log_start, draft.log.local_start, draft.log.end) =
            (first.first, local_start, next);
        draft.log.spans = draft.spans[spans.len()..].to_vec();
        scan_spans(store, draft, source.downloads).await?;
        next = local_start;
    }

    for (id, sizes) in unfinished.into_iter().take_while(|((start, _), _)| *start < next) {
        segments.extend(interrupted::describe(store, draft, id, sizes[Kind::Log as usize]).await?);
    }
    // Retention must also learn of expired and redundant segments, to delete them. Those that may
    // hold records which the log lacks stay unrecorded.
    let used: BTreeSet<_> = spans.iter().map(|span| span.segment.id).collect();
    segments.retain(|it| {
        let is_in_gap =
            gaps.iter().any(|gap| it.start_offset < gap.end && gap.start <= it.end_offset);
        it.end_offset < next && !is_in_gap && !used.contains(&it.id)
    });
    draft.gaps = gaps.into_iter().filter(|gap| gap.end > draft.log.log_start).collect();
    segments.extend(spans.drain(..).map(|span| span.segment));
    segments.sort_by_key(|it| it.start_offset);
    Ok(segments)
}

/// Returns the segments that stay remote, and those that the log downloads because a cut ends it
/// within them. Gives the draft the state after the remote ones.
async fn arrange(
    store: &Store,
    draft: &mut Draft,
    source: Source<'_>,
    segments: &mut Vec<Segment>,
) -> Result<(Vec<Found>, Vec<Found>), Error> {
    let Some((found, mut state)) = choose(store, draft, source, segments).await? else {
        return Ok(<_>::default());
    };
    let (mut spans, mut local) = (Vec::<Found>::new(), Vec::new());
    for span in found {
        if spans.last().is_some_and(|last| after(last.last) < span.first) {
            let line =
                format!("{}: no intact segment holds offset {}", draft.name, span.first.0 - 1);
            draft.findings.damage.push(line);
            end_before_gap(store, draft, &mut spans).await?;
        }
        spans.push(span);
    }
    let end = spans.last().map_or(Offset(0), |it| after(it.last));
    if state.has_markers {
        draft.committed = end;
    }
    if let Some(limit) = source.limit.filter(|it| *it <= end) {
        draft.last_epoch =
            state.epochs.iter().rfind(|it| it.start_offset < limit).map(|it| it.epoch);
        spans.retain(|it| it.first < limit);
        loop {
            // Only the end of a segment has a producer snapshot.
            let Some(last) = spans.last() else { return Ok((spans, local)) };
            if last.last < limit
                && last.is_whole()
                && let Some(earlier) = read_state(store, draft, &last.segment).await?
            {
                state = earlier;
                break;
            }
            local.splice(..0, spans.pop());
        }
    }
    draft.log.epochs = state.epochs.iter().map(|it| (it.epoch, it.start_offset)).collect();
    draft.log.producers = state.snapshot;
    draft.open =
        state.open.iter().map(|it| (it.producer_id, (it.epoch, it.txn_first_offset))).collect();
    Ok((spans, local))
}

/// Finds the open transactions and the end of the records that the log downloads from segments.
async fn scan_spans(store: &Store, draft: &mut Draft, downloads: &Downloads) -> Result<(), Error> {
    let Draft { log, open, findings, reach, .. } = draft;
    let (mut joiner, mut end) = (Joiner::default(), log.end);
    let scan = write_all(downloads.segments(store, log.spans.iter()), async |piece: Piece<'_>| {
        let offsets = piece.span.first..after(piece.span.last);
        let (batches, _) = copy::within(&joiner.batches(&piece)?, offsets.clone())?;
        end = end.max(Contents::scan(&batches, offsets, open)?.next);
        Ok(())
    });
    match intact(scan.await, &mut findings.damage)? {
        Some(()) => log.end = end,
        None => *reach = log.local_start,
    }
    Ok(())
}

/// Chooses the segment that ends the log, and returns the segments on its epoch history.
async fn choose(
    store: &Store,
    draft: &mut Draft,
    source: Source<'_>,
    segments: &mut Vec<Segment>,
) -> Result<Option<(Vec<Found>, State)>, Error> {
    let position = source.position;
    if let count @ 1.. = segments.iter().filter(|it| source.is_foreign(it)).count() {
        let note =
            format!("{}: segments of another timeline, which end no log: {count}", draft.name);
        draft.findings.notes.push(note);
    }
    // An unclean election or an earlier restore has replaced the end of such a segment.
    let is_truncated = |it: &Segment| {
        position
            .epochs
            .iter()
            .any(|(epoch, start)| *epoch > last_epoch(it) && *start <= it.end_offset)
    };
    let mut ends = position.log_start..Offset(i64::MAX);
    loop {
        let candidates = segments.iter().filter(|it| {
            ends.contains(&it.end_offset) && !is_truncated(it) && !source.is_foreign(it)
        });
        let Some(head) = candidates.max_by_key(|it| (last_epoch(it), it.end_offset)).cloned()
        else {
            return Ok(None);
        };
        let Some(state) = read_state(store, draft, &head).await? else {
            segments.retain(|it| it.id != head.id);
            continue;
        };
        let mut catalog = Catalog::new(draft.name.clone());
        for segment in segments.iter() {
            catalog.insert(segment.clone());
        }
        // The uploader's epochs start at its log start, which may be later than the recorded one.
        let start = state.epochs.first().map_or(ends.start, |it| it.start_offset.max(ends.start));
        let history = History::new(&state.epochs, after(head.end_offset));
        let spans: Vec<_> = catalog.following(start, history).collect();
        if spans.last().is_none_or(|span| span.last != head.end_offset) {
            let line = format!("{}: segment {} contradicts its epoch index", draft.name, head.id);
            draft.findings.damage.push(line);
            segments.retain(|it| it.id != head.id);
            continue;
        }
        // Uploads run concurrently. The log ends before one that never finished, and has no gap there.
        let mut gaps = spans
            .windows(2)
            .map(|pair| after(pair[0].last)..pair[1].first)
            .rev()
            .take(OVERTAKING_MAX);
        match gaps.find(|gap| !gap.is_empty() && gap.start >= position.remote_end) {
            Some(gap) => {
                let unreported = gap.start.max(position.high_watermark)..after(head.end_offset);
                draft.report_missing(unreported, "after an unfinished upload");
                ends.end = gap.start;
            }
            None => return Ok(Some((spans, state))),
        }
    }
}

/// Shortens the spans before a gap until no transaction that may have been aborted crosses their end.
/// Without its marker, consumers would take such a transaction for committed.
async fn end_before_gap(
    store: &Store,
    draft: &mut Draft,
    spans: &mut Vec<Found>,
) -> Result<(), Error> {
    let mut cut: Option<Offset> = None;
    while let Some(mut span) = spans.pop() {
        let state = read_state(store, draft, &span.segment).await?;
        let Some(state) = state.filter(|_| cut.is_some() || span.is_whole()) else {
            cut = None;
            continue;
        };
        let open = state.open.iter().map(|it| it.txn_first_offset);
        let mut end = cut.unwrap_or_else(|| open.fold(after(span.last), Offset::min));
        for aborted in state.aborted.iter().rev() {
            if (end..=span.last).contains(&aborted.last_offset) {
                end = end.min(aborted.first_offset);
            }
        }
        if end > span.first {
            span.last = span.last.min(Offset(end.0 - 1));
            span.segment.end_offset = span.last;
            span.segment.epochs.retain(|it| it.start_offset <= span.last);
            spans.push(span);
            break;
        }
        cut = Some(end);
    }
    Ok(())
}
