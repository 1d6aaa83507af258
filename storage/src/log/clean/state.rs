//! [`Compaction`]: how far a log is cleaned, and the state of a running cleaning.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use protocol_compat::ids::{Offset, Timestamp};

use super::filter::Filter;
use super::output::Cleaned;
use super::trim::{Trim, Trims};
use super::work::Rest;
use super::{CleaningOrder, CleaningOutcome, RemovedDeletes};

#[derive(Debug)]
pub(super) enum Phase {
    Map,
    Clean(Box<Filter>),
    Replace(Box<Cleaned>, Rest),
    /// A slow job is out.
    Out,
    /// The job is out that puts this in place.
    Replacing(Box<Cleaned>, Rest),
}

#[derive(Debug)]
pub(super) struct Running {
    pub(super) order: CleaningOrder,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) phase: Phase,
    pub(super) from: Offset,
    pub(super) upto: Offset,
    pub(super) trim: Option<Trim>,
    /// Bases of the segments of each group, the one in work first.
    pub(super) groups: VecDeque<Vec<Offset>>,
    pub(super) freed_bytes: u64,
}

/// What a log knows of its compaction.
#[derive(Debug, Default)]
pub(in crate::log) struct Compaction {
    /// Offset before which everything was cleaned; `None` when nothing ever was.
    pub(super) first_dirty: Option<Offset>,
    pub(super) running: Option<Box<Running>>,
    pub(super) outcome: Option<CleaningOutcome>,
    pub(super) is_uncleanable: bool,
    /// What the segments that the last cleaning has skipped would keep, by their base offsets.
    pub(super) needed_bytes: Vec<(Offset, u64)>,
    /// A retention pass waits for the end of the cleaning.
    pub(super) retention_waits: bool,
    pub(super) removed: RemovedDeletes,
    /// No cleaning so far has seen a transaction marker at or above this offset.
    pub(super) markers_end: Offset,
    /// The log has copied a gap, for which its source's cleaner may have used anything below this offset.
    pub(in crate::log) copied_end: Offset,
    /// Expired tombstones and markers stay for now.
    pub(super) keeps_deletes: bool,
    /// From when on a cleaning may find an expired tombstone in the cleaned part.
    pub(super) tombstones_expire: Option<Timestamp>,
    pub(super) trims: Trims,
}

impl Compaction {
    /// Anything may have been removed from the compacted part of a log that was just opened.
    pub(in crate::log) fn loaded(compacted_end: Offset, log_end: Offset, now: Timestamp) -> Self {
        let markers_end = if compacted_end > Offset(0) { log_end } else { Offset(0) };
        let removed = RemovedDeletes { end: compacted_end, count: 0 };
        let tombstones_expire = (compacted_end > Offset(0)).then_some(now);
        Self { removed, markers_end, copied_end: markers_end, tombstones_expire, ..Self::default() }
    }

    /// Notes that a tombstone or a marker below `end` is, or may be, missing.
    pub(in crate::log) fn note_removed(&mut self, end: Offset) {
        let RemovedDeletes { end: before, count } = self.removed;
        self.removed = RemovedDeletes { end: before.max(end), count: count + 1 };
    }

    /// What is left to know after everything from `end` on was cut off.
    pub(in crate::log) fn cut(self, end: Offset) -> Self {
        let removed = RemovedDeletes { end: self.removed.end.min(end), ..self.removed };
        let first_dirty = self.first_dirty.map(|offset| offset.min(end));
        Self { first_dirty, removed, tombstones_expire: self.tombstones_expire, ..Self::default() }
    }
}
