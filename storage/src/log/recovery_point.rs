//! [`RecoveryPoint`]: the offset from which recovery must scan, and the saves that advance it.

use std::collections::{BTreeSet, VecDeque};

use protocol_compat::ids::Offset;

use super::jobs::{Save, SavedUpTo};
use super::segment::{self, Segment};
use crate::format::producer_snapshot::ProducerEntry;

type Snapshot = Vec<ProducerEntry>;

/// The state of a log at an offset, to be saved once the records before it are durable.
#[derive(Debug)]
pub(super) struct PendingSave(SavedUpTo, Snapshot);

impl From<Save> for PendingSave {
    fn from(save: Save) -> Self {
        Self(save.upto, save.producers)
    }
}

/// The recovery point moves only to an offset whose indexes and producer snapshot were saved.
#[derive(Debug)]
pub(super) struct RecoveryPoint {
    offset: Offset,
    /// Bytes ever staged, and how many of them stood before the recovery point.
    staged_total: u64,
    mark: u64,
    /// In the order of their offsets.
    saves: VecDeque<PendingSave>,
    /// The offsets of the producer snapshots.
    snapshots: BTreeSet<Offset>,
    /// Every snapshot below this offset is at the base of a segment.
    tidy_end: Offset,
}

impl RecoveryPoint {
    /// For a loaded log that has `unscanned_bytes` from `offset` on.
    pub(super) fn new(
        offset: Offset,
        unscanned_bytes: u64,
        snapshots: BTreeSet<Offset>,
        segments: &[Segment],
    ) -> Self {
        let needless = snapshots.iter().find(|it| segment::find(segments, **it).is_none());
        let tidy_end = needless.copied().or_else(|| Some(segments.last()?.end)).unwrap_or(offset);
        let saves = VecDeque::new();
        Self { offset, staged_total: unscanned_bytes, mark: 0, saves, snapshots, tidy_end }
    }

    pub(super) fn offset(&self) -> Offset {
        self.offset
    }

    #[inline]
    pub(super) fn add_staged(&mut self, bytes: usize) {
        self.staged_total += bytes as u64;
    }

    /// The written bytes after the recovery point, while `unwritten_bytes` are only staged.
    pub(super) fn unscanned_bytes(&self, unwritten_bytes: usize) -> u64 {
        (self.staged_total - unwritten_bytes as u64).saturating_sub(self.mark)
    }

    /// Whether a checkpoint at `staged` gains anything. At most one checkpoint waits at a time.
    pub(super) fn needs_checkpoint(&self, staged: Offset) -> bool {
        let makes_needless = |PendingSave(at, _): &PendingSave| at.upto == staged || !at.sealed;
        staged > self.offset && !self.saves.iter().any(makes_needless)
    }

    pub(super) fn queue(&mut self, active: &Segment, producers: Snapshot, seals: bool) {
        self.saves.push_back(self.capture(active, producers, seals));
    }

    /// A save of the active segment as it is now. With `seals`, the segment is complete.
    pub(super) fn capture(
        &self,
        active: &Segment,
        producers: Snapshot,
        seals: bool,
    ) -> PendingSave {
        let at = SavedUpTo {
            segment: active.base,
            entries: active.memory().map(|index| index.counts()).unwrap_or_default(),
            size: active.size,
            max_timestamp: active.max_timestamp,
            upto: active.end,
            mark: self.staged_total,
            sealed: seals,
            snapshot: None,
            fallback: None,
        };
        PendingSave(at, producers)
    }

    /// Makes a save that failed the next one.
    pub(super) fn put_back(&mut self, save: PendingSave) {
        self.saves.push_front(save);
    }

    pub(super) fn has_saves(&self) -> bool {
        !self.saves.is_empty()
    }

    pub(super) fn cancel_saves(&mut self) {
        self.saves.clear();
    }

    /// The oldest save, once its records are flushed. A seal releases the segment's spare space, so
    /// it also waits for a reservation that is in flight.
    #[inline]
    pub(super) fn pop_due(&mut self, flushed: Offset, is_reserving: bool) -> Option<PendingSave> {
        let PendingSave(at, _) = self.saves.front()?;
        (at.upto <= flushed && !(at.sealed && is_reserving)).then(|| self.saves.pop_front())?
    }

    /// The work of a save, whose result goes to [`Self::saved`]. `None` if the segment is gone or
    /// already sealed. If the save passes `high_watermark`, the last snapshot before that stays, so
    /// that a truncation does not have to replay the whole segment.
    pub(super) fn prepare(
        &self,
        save: PendingSave,
        segments: &[Segment],
        high_watermark: Offset,
    ) -> Option<Save> {
        let PendingSave(mut at, producers) = save;
        let is_last = segments.last().is_some_and(|active| active.base == at.segment);
        let committed = self.snapshots.range(..=high_watermark).next_back().copied();
        at.fallback =
            committed.filter(|it| is_last && high_watermark < at.upto && *it > at.segment);
        let segment = &segments[segment::find(segments, at.segment)?];
        let index = segment.memory()?;
        // As Kafka: no snapshot of a log that never held a record.
        at.snapshot = Some(at.upto).filter(|it| it.0 > 0 && !self.snapshots.contains(it));
        Some(Save {
            files: segment.files.clone(),
            index: index.bytes(index.saved, at.entries),
            producers,
            old_snapshots: self.needless_snapshots(&at, segments),
            release: (at.sealed && segment.overallocated).then_some(u64::from(segment.size)),
            upto: at,
        })
    }

    pub(super) fn saved(&mut self, saved: &SavedUpTo, segments: &[Segment]) {
        for offset in self.needless_snapshots(saved, segments) {
            self.snapshots.remove(&offset);
        }
        self.snapshots.extend(saved.snapshot);
        self.tidy_end = saved.fallback.unwrap_or(saved.upto);
        if saved.upto > self.offset {
            (self.offset, self.mark) = (saved.upto, saved.mark);
        }
    }

    /// Snapshots before a save that stand at no segment's base: those of earlier checkpoints.
    fn needless_snapshots(&self, at: &SavedUpTo, segments: &[Segment]) -> Vec<Offset> {
        let SavedUpTo { upto, fallback, .. } = *at;
        let untidy = self.snapshots.range(self.tidy_end.min(upto)..upto).copied();
        untidy
            .filter(|it| Some(*it) != fallback && segment::find(segments, *it).is_none())
            .collect()
    }

    /// The snapshots within a segment and at its ends.
    pub(super) fn snapshots_of(&self, segment: &Segment) -> Vec<Offset> {
        self.snapshots.range(segment.base..=segment.end).copied().collect()
    }

    /// Forgets and returns the snapshots of a segment, unless one at its end supersedes them.
    pub(super) fn take_unsuperseded(&mut self, segment: &Segment) -> Vec<Offset> {
        let is_superseded = self.snapshots.contains(&segment.end);
        self.snapshots.extract_if(segment.base..segment.end, |_| !is_superseded).collect()
    }

    /// A segment has left the log, and the snapshot at its base with it.
    pub(super) fn forget_segment(&mut self, base: Offset) {
        self.snapshots.remove(&base);
        self.saves.retain(|PendingSave(at, _)| at.segment != base);
    }
}
