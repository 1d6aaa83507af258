//! What the leader uploads, what expires, and what a replica may delete from its disk.
//!
//! The rules trust the catalog. A caller must not apply them before it has read the partition's
//! records up to the end of the metadata topic.

use protocol_compat::ids::{LeaderEpoch, Offset};

use crate::catalog::share;
use crate::{Catalog, History, Segment, SegmentId, State};

/// A segment on the replica's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalSegment {
    /// The base offset.
    pub base: Offset,
    /// The base offset of the next segment, or the log end offset for the active segment.
    pub next: Offset,
    /// The size in bytes.
    pub size: u64,
    /// The largest record timestamp, or the file's modification time if there is none.
    pub max_timestamp: i64,
}

impl LocalSegment {
    /// Describes a segment with the offsets `base..next`.
    #[must_use]
    pub fn new(base: Offset, next: Offset, size: u64, max_timestamp: i64) -> Self {
        Self { base, next, size, max_timestamp }
    }
}

/// A limit by age and a limit by size. `None` never applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// The age in milliseconds.
    pub ms: Option<i64>,
    /// The size in bytes.
    pub bytes: Option<u64>,
}

impl Limits {
    /// Combines two limits.
    #[must_use]
    pub fn new(ms: Option<i64>, bytes: Option<u64>) -> Self {
        Self { ms, bytes }
    }

    /// Whether data of this time has expired, if deleting it would leave `remaining` bytes.
    fn expire(self, timestamp: i64, remaining: u64, now_ms: i64) -> bool {
        self.ms.is_some_and(|ms| now_ms.saturating_sub(timestamp) > ms)
            || self.bytes.is_some_and(|bytes| remaining >= bytes)
    }
}

/// Whether the leader of `epoch` may delete a segment. A later epoch in the segment means that this
/// leader is deposed, and that its log start proves nothing.
#[must_use]
pub fn may_delete(epoch: LeaderEpoch, segment: &Segment) -> bool {
    segment.epochs.iter().all(|it| it.epoch <= epoch)
}

/// The highest first offset among the readable copies of a segment that have the log start offset.
fn last_rewrite(catalog: &Catalog, segment: &Segment, log_start: Offset) -> Option<Offset> {
    catalog.around(log_start).filter(|it| it.is_copy_of(segment)).map(|it| it.first_offset()).max()
}

/// Both tiers of one replica's log.
#[derive(Clone, Copy, Debug)]
pub struct Tiers<'a> {
    catalog: &'a Catalog,
    history: History<'a>,
    log_start: Offset,
    local: &'a [LocalSegment],
}

impl<'a> Tiers<'a> {
    /// `local` lists the segments on disk, oldest first, with the active segment last.
    #[must_use]
    pub fn new(
        catalog: &'a Catalog,
        history: History<'a>,
        log_start: Offset,
        local: &'a [LocalSegment],
    ) -> Self {
        Self { catalog, history, log_start, local }
    }

    /// The first offset that exists only on disk. Local data below it is safe to delete.
    ///
    /// This is not the highest remote offset: local data below that offset can be missing from the
    /// remote tier, for example after tiering was disabled and enabled again.
    #[must_use]
    pub fn first_pending(&self) -> Offset {
        let local_start = self.local.first().map_or(self.log_start, |it| it.base);
        self.catalog.covered_until(local_start.max(self.log_start), self.history)
    }

    /// The sealed segments with offsets that are not yet remote, oldest first: the upload lag.
    #[must_use]
    pub fn pending(&self) -> &'a [LocalSegment] {
        let (sealed, first) = (self.sealed(), self.first_pending());
        &sealed[sealed.partition_point(|it| it.next <= first)..]
    }

    fn sealed(&self) -> &'a [LocalSegment] {
        self.local.split_last().map_or(&[], |(_, sealed)| sealed)
    }

    /// The segment that the leader uploads now, if any.
    ///
    /// `stable` is the lower of the last stable offset and the flushed offset. `lag` holds the
    /// effective `remote.copy.lag.ms` and `remote.copy.lag.bytes`: reaching either suffices, and
    /// without both an upload is not delayed.
    #[must_use]
    pub fn next_upload(&self, stable: Offset, lag: Limits, now_ms: i64) -> Option<LocalSegment> {
        let segment = *self.pending().first().filter(|it| it.next <= stable)?;
        let age = now_ms.saturating_sub(segment.max_timestamp);
        let newer = self.local.iter().filter(|it| it.base >= segment.next);
        // A timestamp in the future must not hold back this segment and all later ones.
        let is_due = lag == Limits::default()
            || lag.ms.is_some_and(|ms| age >= ms || age < 0)
            || lag.bytes.is_some_and(|bytes| newer.map(|it| it.size).sum::<u64>() >= bytes);
        is_due.then_some(segment)
    }

    /// The size of the log in both tiers, counting each offset once. Visits every remote segment.
    #[must_use]
    pub fn size(&self) -> u64 {
        let highest = self.catalog.highest_offset(self.history);
        let from = highest.map_or(self.log_start, |it| self.log_start.max(Offset(it.0 + 1)));
        let only_local = self.local.iter().map(|it| {
            let offsets = |from: Offset| it.next.0.saturating_sub(from.0);
            if it.next <= from { 0 } else { share(it.size, offsets(from), offsets(it.base)) }
        });
        self.catalog.size(self.log_start, self.history) + only_local.sum::<u64>()
    }

    /// The log start offset that `retention.ms` and `retention.bytes` call for. The leader makes
    /// it durable first, and then deletes [`Self::obsolete`] segments.
    #[must_use]
    pub fn expired_until(&self, retention: Limits, now_ms: i64) -> Offset {
        let at_most = self.catalog.stored_bytes() + self.local_bytes();
        let bytes = retention.bytes.filter(|bytes| at_most > *bytes);
        let retention = Limits { bytes, ..retention };
        let mut remaining = if bytes.is_some() { self.size() } else { 0 };
        let mut start = self.log_start;
        for span in self.catalog.spans(self.log_start, self.history) {
            remaining = remaining.saturating_sub(span.bytes());
            // The age of a remote segment proves nothing about older records that are only local.
            let skips_local = span.first > start.0
                && self.local.first().is_some_and(|oldest| oldest.base.0 < span.first);
            if skips_local || !retention.expire(span.retention_timestamp(), remaining, now_ms) {
                break;
            }
            start = Offset(span.last + 1);
        }
        start
    }

    /// The remote segments that the leader deletes: those below the log start offset, those whose
    /// deletion was interrupted, abandoned uploads, and segments that were rewritten. `uploading`
    /// is its own upload in progress.
    ///
    /// A former leader may still finish its upload, after which replicas delete their copies. An
    /// upload therefore counts as abandoned only when other segments hold all of its offsets. For
    /// a rewrite that must be another rewrite, because the former leader deletes the original next.
    pub fn obsolete(
        &self,
        uploading: Option<SegmentId>,
    ) -> impl Iterator<Item = Segment> + use<'a> {
        let Self { catalog, history, log_start, .. } = *self;
        let is_replaced = move |segment: &Segment| {
            if segment.first_offset() > segment.start_offset && segment.end_offset >= log_start {
                return last_rewrite(catalog, segment, log_start) >= Some(segment.first_offset());
            }
            let mut next = segment.start_offset.max(log_start).0;
            let mut spans = catalog.spans(Offset(next), history);
            while next <= segment.end_offset.0 {
                match spans.next() {
                    Some(span) if span.first == next => next = span.last + 1,
                    _ => return false,
                }
            }
            true
        };
        let unfinished = catalog.unfinished().filter(move |it| {
            Some(it.id) != uploading && (it.state == State::DeleteStarted || is_replaced(it))
        });
        let rewritten = catalog
            .around(log_start)
            .filter(move |it| last_rewrite(catalog, it, log_start) > Some(it.first_offset()));
        unfinished.cloned().chain(catalog.below(log_start)).chain(rewritten)
    }

    /// The remote segments that the leader rewrites, because they have records on both sides of the
    /// log start offset.
    pub fn divided(&self) -> impl Iterator<Item = Segment> + use<'a> {
        let Self { catalog, log_start, .. } = *self;
        catalog.around(log_start).filter(move |it| {
            it.first_offset() < log_start
                && last_rewrite(catalog, it, log_start) == Some(it.first_offset())
        })
    }

    /// The expired segments that an unclean election left beyond the log end. The log start may
    /// never pass them.
    pub fn expired_beyond_end(
        &self,
        retention_ms: Option<i64>,
        now_ms: i64,
    ) -> impl Iterator<Item = Segment> + use<'a> {
        let Self { catalog, history, log_start, .. } = *self;
        let beyond =
            catalog.finished_from(history.log_end).take_while(move |_| retention_ms.is_some());
        beyond.filter(move |it| {
            let time = if it.max_timestamp < 0 { it.event_timestamp } else { it.max_timestamp };
            Limits::new(retention_ms, None).expire(time, 0, now_ms)
                && history.shared_end(&it.epochs, it.start_offset.0, it.end_offset.0)
                    < Some(log_start.0)
        })
    }

    fn local_bytes(&self) -> u64 {
        self.local.iter().map(|it| it.size).sum()
    }
}
