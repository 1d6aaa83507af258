//! Compaction of one log: what [`Log`] asks its shell to do for it.
//!
//! ```text
//! start_cleaning ─► map the keys ─► clean a group of segments ─► put the new one in their place ─► next group ... ─► outcome
//!                   slow            slow                         a few renames
//! ```
//!
//! Appends and reads go on meanwhile: new segments are written beside the old ones, slices hold their files open, and offsets
//! that were compacted away read on at the next record. Retention deletes nothing during a cleaning; a truncation or a stop
//! ends it. What can be cleaned is decided in `plan.rs`, what stays in `filter.rs`; reading and writing is in `work.rs`.
//!
//! A log of any cleanup policy takes the same steps to rid its first segment of deleted records (`trim.rs`).

mod filter;
mod keys;
mod output;
mod plan;
mod report;
mod state;
mod swap;
mod transactions;
mod trim;
mod work;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol_compat::ids::{Offset, Timestamp};

use self::filter::Filter;
use self::output::Cleaned;
use self::plan::{Dirty, Facts};
use self::state::{Phase, Running};
use self::trim::Trim;
use self::work::{AbortedIn, Cleaning, Halt, Mapping, Rest, Source};
use super::hints::Hints;
use super::io::{Outcome, Slot};
use super::log::Log;
use super::sealed::Sealed;
use super::segment::{self, Index, Segment};
use super::tracker::Locked;
use super::{DirectoryFailed, LogIo, LogJob};
use crate::format::manifest::SegmentEntry;

pub use self::report::{Cleanable, CleaningOutcome, CleaningReport, RemovedDeletes};
pub(super) use self::state::Compaction;
pub(crate) use self::swap::recover;
pub use self::trim::{TRIM_PASSES, records_from};
pub(super) use self::work::Cleaner;
pub use self::work::{CleaningOrder, Pace};

/// An expired tombstone that a cleaning had to keep causes the next one no sooner than this.
const RETRY_MS: i64 = 1_000;
/// A shorter `segment.ms` takes effect only on an append, as in Kafka: users set one to force a roll.
const IDLE_SEGMENT_MS_MIN: i64 = 60_000;

impl Log {
    /// Offset before which everything was cleaned, for `cleaner-offset-checkpoint`.
    #[must_use]
    pub fn first_dirty_offset(&self) -> Option<Offset> {
        self.compaction.first_dirty
    }

    /// Goes on where an earlier process had come to.
    pub(crate) fn set_first_dirty_offset(&mut self, offset: Offset) {
        self.compaction.first_dirty = Some(offset);
    }

    /// What a follower that is behind [`RemovedDeletes::end`] can no longer fetch.
    #[must_use]
    pub fn removed_deletes(&self) -> RemovedDeletes {
        // The log of another topic may have gaps for other reasons, or an unknown history.
        let is_compacted =
            self.config.cleanup_policy.compact || self.first_dirty_offset().is_some();
        if is_compacted { self.compaction.removed } else { RemovedDeletes::default() }
    }

    /// Compaction has removed no record because of anything at or above this offset. The cleaner
    /// reads no record of the active segment, but a marker there commits the records before it.
    #[must_use]
    pub fn compaction_horizon(&self) -> Offset {
        let markers_end = self.compaction.markers_end.min(self.high_watermark());
        let copied_end = self.compaction.copied_end.min(self.high_watermark());
        let active = self.active_segment_offset().max(copied_end);
        if self.has_transactional_producers() { active.max(markers_end) } else { active }
    }

    /// Makes the next cleanings keep expired tombstones and markers, or remove them again.
    pub fn keep_deletes(&mut self, keeps: bool) {
        self.compaction.keeps_deletes = keeps;
    }

    fn dirty(&self, now: Timestamp) -> Dirty {
        let facts: Vec<Facts> = self.segments.iter().map(Facts::of).collect();
        // One before the start is older than a deletion; one past the end is of records that a crash took.
        let (known, log_start) = (self.compaction.first_dirty, self.local_log_start_offset());
        let from = known.filter(|from| (log_start..=self.staged).contains(from));
        let from = from.unwrap_or(log_start);
        plan::dirty(&facts, from, self.last_stable_offset(), &self.config, self.expiry_time(now))
    }

    /// Rolls the active segment of a compacted log by its age, so that its records are cleaned without
    /// a further append. Call after a tick, unless the disk is short of space.
    pub fn roll_for_compaction(&mut self, now: Timestamp) {
        let segment_ms = self.config.segment_ms.max(IDLE_SEGMENT_MS_MIN);
        let age_ms = segment_ms.min(self.config.max_compaction_lag_ms);
        if self.config.cleanup_policy.compact && self.is_active_older_than(age_ms, now) {
            self.roll_active_segment(now);
        }
    }

    /// Whether expired tombstones have waited for `max.compaction.lag.ms`, and a cleaning can remove them.
    fn has_overdue_tombstones(&self, dirty: &Dirty, now: Timestamp) -> bool {
        let lag_ms = self.config.max_compaction_lag_ms;
        let is_overdue = |time: Timestamp| self.expiry_time(now).0.saturating_sub(time.0) > lag_ms;
        // A larger minimum lag pauses compaction.
        self.config.min_compaction_lag_ms <= lag_ms
            && self.compaction.tombstones_expire.is_some_and(is_overdue)
            && (dirty.dirty_bytes > 0 || (dirty.clean_bytes > 0 && dirty.from == dirty.upto))
    }

    /// Counts a retention pass. Returns whether the active segment must roll to be trimmed.
    pub(super) fn note_trim_pass(&mut self) -> bool {
        // The metadata log rolls only by its own rules.
        if self.tracker().is_none() {
            return false;
        }
        let (first, start) = (self.first_segment_offset(), self.durable_log_start());
        self.compaction.trims.note_pass(first, start);
        self.compaction.trims.is_due(first) && self.segments.len() == 1
    }

    fn due_trim(&self, now: Timestamp) -> Option<Trim> {
        let first = self.segments.first().filter(|it| self.compaction.trims.is_due(it.base))?;
        let start = self.durable_log_start();
        let retention_ms = self.config.retention_ms.filter(|_| self.config.cleanup_policy.delete);
        let expired_before =
            retention_ms.map(|ms| Timestamp(self.expiry_time(now).0.saturating_sub(ms)));
        let is_ready = Facts::of(first).is_sealed && first.end <= self.high_watermark;
        (is_ready && start < first.end).then_some(Trim { start, expired_before })
    }

    /// How much the log wants to be cleaned; `None` when it has no use for that, cannot be, or is being cleaned.
    #[must_use]
    pub fn cleanable(&self, now: Timestamp) -> Option<Cleanable> {
        let is_busy = self.is_cleaning() || self.is_cutting();
        if is_busy || self.compaction.is_uncleanable || self.dead.is_some() {
            return None;
        }
        let trims = self.due_trim(now).is_some();
        if !self.config.cleanup_policy.compact {
            return trims.then(|| Cleanable { is_due: true, ..Cleanable::default() });
        }
        let dirty = self.dirty(now);
        Some(Cleanable {
            is_due: trims || dirty.is_due(&self.config) || self.has_overdue_tombstones(&dirty, now),
            dirty_ratio: dirty.ratio(),
            dirty_bytes: dirty.dirty_bytes,
            delay_ms: dirty.delay_ms,
        })
    }

    /// Bytes that wait for a cleaning that cannot be; `None` when nothing is in the way of one.
    #[must_use]
    pub fn uncleanable_bytes(&self, now: Timestamp) -> Option<u64> {
        self.compaction.is_uncleanable.then(|| self.dirty(now).dirty_bytes)
    }

    /// Begins a cleaning, which the next jobs do; `false` when there is nothing to clean.
    pub fn start_cleaning(&mut self, order: CleaningOrder) -> bool {
        // An idle log is ticked rarely, and the removal of replaced files counts from this time.
        self.now = order.now;
        if self.cleanable(order.now).is_none_or(|it| !it.is_due && it.dirty_bytes == 0) {
            return false;
        }
        let (trim, Dirty { from, upto, .. }) = (self.due_trim(order.now), self.dirty(order.now));
        let (from, upto) =
            trim.map_or((from, upto), |_| (self.segments[0].end, self.segments[0].end));
        self.compaction.outcome = None;
        self.compaction.running = Some(Box::new(Running {
            order,
            stop: Arc::default(),
            phase: Phase::Map,
            from,
            upto,
            trim,
            groups: VecDeque::new(),
            freed_bytes: 0,
        }));
        true
    }

    /// Whether a cleaning goes on.
    #[must_use]
    pub fn is_cleaning(&self) -> bool {
        self.compaction.running.is_some()
    }

    /// Ends a cleaning soon. What is complete is still put in place.
    pub fn stop_cleaning(&mut self) {
        if let Some(running) = &self.compaction.running {
            running.stop.store(true, Ordering::Relaxed);
        }
    }

    /// How the last cleaning ended; told once.
    pub fn take_cleaning(&mut self) -> Option<CleaningOutcome> {
        self.compaction.outcome.take()
    }

    /// Whether a retention pass has to wait; it is made up for.
    pub(super) fn defer_retention(&mut self) -> bool {
        self.compaction.retention_waits = self.is_cleaning();
        self.compaction.retention_waits
    }

    /// Forgets a cleaning of which no job is out; `false` when one is.
    pub(super) fn drop_cleaning(&mut self) -> bool {
        let is_out = self
            .compaction
            .running
            .as_ref()
            .is_some_and(|running| matches!(running.phase, Phase::Out | Phase::Replacing(..)));
        if !is_out {
            self.compaction.running = None;
        }
        !is_out
    }

    /// The next slow job of a cleaning.
    pub(super) fn next_cleaning(&mut self) -> Option<LogIo> {
        let mut running = self.compaction.running.take()?;
        let is_stopped = running.stop.load(Ordering::Relaxed);
        let job = match std::mem::replace(&mut running.phase, Phase::Out) {
            Phase::Map | Phase::Clean(_) if is_stopped => {
                self.cleaning_ended(CleaningOutcome::Stopped);
                // What has waited for its end.
                return self.next_io();
            }
            Phase::Map => Some(self.map_job(&running)),
            Phase::Clean(filter) => Some(self.clean_job(&running, filter)),
            phase @ (Phase::Replace(..) | Phase::Replacing(..) | Phase::Out) => {
                running.phase = phase;
                None
            }
        };
        self.compaction.running = Some(running);
        job.map(LogIo::Job)
    }

    fn sources(&self, bases: impl Iterator<Item = Offset>) -> Vec<Source> {
        let segments = bases.filter_map(|base| Some(&self.segments[self.segment_index(base)?]));
        let source = |segment: &Segment| Source {
            files: Arc::clone(&segment.files),
            end: segment.end,
            size: segment.written,
        };
        segments.map(source).collect()
    }

    fn map_job(&self, running: &Running) -> LogJob {
        let (from, upto) = (running.from, running.upto);
        let dirty =
            self.segments.iter().filter(|segment| segment.end > from && segment.base < upto);
        let aborted = self.segments.iter().filter_map(|segment| match &segment.index {
            Index::Memory(index) => Some(AbortedIn::Memory(index.aborted.clone())),
            Index::Files { .. } if !segment.has_aborted_file() => None,
            Index::Files { .. } => Some(AbortedIn::File(Arc::clone(&segment.files))),
        });
        let first = self.sources(std::iter::once(self.first_segment_offset())).pop();
        let work = Mapping {
            order: running.order.clone(),
            stop: Arc::clone(&running.stop),
            sources: self.sources(dirty.map(|segment| segment.base)),
            aborted: aborted.collect(),
            from,
            upto,
            delete_retention_ms: self.config.delete_retention_ms,
            expiry_time: (!self.compaction.keeps_deletes && running.trim.is_none())
                .then(|| self.expiry_time(running.order.now.min(self.now))),
            epoch_changes: self.leader_epochs().iter().skip(1).map(|it| it.start_offset).collect(),
            trim: running.trim.zip(first),
        };
        LogJob::slow("map keys", Slot::Clean, move || outcome(work.run()))
    }

    fn clean_job(&self, running: &Running, filter: Box<Filter>) -> LogJob {
        let group = running.groups.front().map(Vec::as_slice).unwrap_or_default();
        let sources = self.sources(group.iter().copied());
        let range = match &sources[..] {
            [first, .., last] | [first @ last] => first.files.base..last.end,
            [] => Offset(0)..Offset(0),
        };
        let needed = self.compaction.needed_bytes.iter().find(|(base, _)| group == [*base]);
        let work = Cleaning {
            order: running.order.clone(),
            stop: Arc::clone(&running.stop),
            sources,
            producers: self.producers.last_batches(&range),
            index_interval_bytes: self.config.index_interval_bytes,
            needed_bytes: needed.map_or(0, |(_, bytes)| *bytes),
            is_last: running.groups.len() == 1,
        };
        LogJob::slow("clean", Slot::Clean, move || outcome(work.run(filter)))
    }

    /// The job that puts a cleaned segment in its place.
    pub(super) fn replace_job(&mut self) -> Option<LogJob> {
        let running = self.compaction.running.as_mut()?;
        let (cleaned, rest) = match std::mem::replace(&mut running.phase, Phase::Out) {
            Phase::Replace(cleaned, rest) => (cleaned, rest),
            phase => {
                running.phase = phase;
                return None;
            }
        };
        let Segment { base, size, max_timestamp, .. } = cleaned.segment;
        let indexes = cleaned.checksums;
        running.phase = Phase::Replacing(cleaned, rest);
        let bases = running.groups.front().cloned().unwrap_or_default();
        let old = self.sources(bases.iter().copied());
        let (fs, dir) = (Arc::clone(&self.fs), Arc::clone(&self.dir));
        let (tracker, end) = (self.tracker().cloned(), old.last().map_or(base, |last| last.end));
        Some(LogJob::new("replace", Slot::Back, move || {
            for source in &old {
                source.pin()?;
            }
            let mut locked = tracker.as_ref().map(|tracker| tracker.lock()).transpose()?;
            if let Some(locked) = &mut locked {
                match withdraw(locked, base..end) {
                    Err(error) if error.is_disk_full() => {
                        old.iter().for_each(|source| source.files.unpin());
                        let removed = old.first().map_or(Ok(()), |it| output::remove(&it.files));
                        return outcome(removed.and(Err(Halt::NoSpace(error.to_string()))));
                    }
                    withdrawn => withdrawn?,
                }
            }
            swap::replace(&*fs, &dir, &bases)?;
            if let Some(locked) = &mut locked {
                let entry = SegmentEntry { end, size, max_timestamp, indexes };
                match crate::syncs::alone(async |syncs| {
                    locked.add_segment(syncs, base, entry).await
                }) {
                    Err(error) if !error.is_disk_full() => return Err(error),
                    // On a full disk, the manifest's next update writes the entry.
                    _ => {}
                }
            }
            Ok(Outcome::Cleaner(Cleaner::Replaced))
        }))
    }

    /// Goes on after a job of a cleaning.
    pub(super) fn cleaning_done(&mut self, done: Cleaner) {
        let Some(running) = &mut self.compaction.running else { return };
        match done {
            Cleaner::Mapped(filter) => {
                let part = |segment: &&Segment| segment.base < filter.mapped_to;
                let facts: Vec<Facts> =
                    self.segments.iter().take_while(part).map(Facts::of).collect();
                // The swap pins two files of each segment of a group.
                let cache = self.writing.1.cache();
                let max = cache.map_or(usize::MAX, |cache| (cache.capacity() / 8).max(2));
                let groups =
                    plan::group(&facts, &self.config, running.order.pace.room()).into_iter();
                running.groups = groups
                    .flat_map(|group| facts[group].chunks(max))
                    .map(|group| group.iter().map(|segment| segment.base).collect())
                    .collect();
                running.phase = Phase::Clean(filter);
            }
            Cleaner::Group(Some(cleaned), rest) => running.phase = Phase::Replace(cleaned, rest),
            Cleaner::Group(None, rest) => self.group_done(rest),
            Cleaner::Replaced => {
                let Phase::Replacing(cleaned, rest) =
                    std::mem::replace(&mut running.phase, Phase::Out)
                else {
                    return;
                };
                self.put_in_place(cleaned);
                self.group_done(rest);
            }
            Cleaner::Ended(outcome) => self.cleaning_ended(outcome),
        }
    }

    fn group_done(&mut self, rest: Rest) {
        let Some(running) = &mut self.compaction.running else { return };
        running.groups.pop_front();
        match rest {
            Rest::More(filter) => running.phase = Phase::Clean(filter),
            Rest::Done { skipped: Some(skipped), .. } if running.freed_bytes == 0 => {
                self.compaction.needed_bytes = skipped.needed_bytes;
                self.cleaning_ended(CleaningOutcome::NoRoom(skipped.why));
            }
            Rest::Done { mut report, .. } if running.trim.is_some() => {
                (report.from, report.freed_bytes) = (self.segments[0].base, running.freed_bytes);
                self.cleaning_ended(CleaningOutcome::Done(report));
            }
            Rest::Done { mut report, is_prefix_dirty, skipped, first_horizon } => {
                (report.from, report.freed_bytes) = (running.from, running.freed_bytes);
                let retry = Timestamp(running.order.now.0.saturating_add(RETRY_MS));
                self.compaction.tombstones_expire = first_horizon.map(|it| it.max(retry));
                if skipped.is_some() {
                    report.upto = report.from;
                }
                self.compaction.needed_bytes = skipped.unwrap_or_default().needed_bytes;
                self.compaction.first_dirty =
                    Some(if is_prefix_dirty { self.local_log_start_offset() } else { report.upto });
                self.publish_offsets();
                self.cleaning_ended(CleaningOutcome::Done(report));
            }
        }
    }

    fn cleaning_ended(&mut self, outcome: CleaningOutcome) {
        let trim = self.compaction.running.take().and_then(|running| running.trim);
        if let (Some(trim), CleaningOutcome::Done(_)) = (trim, &outcome) {
            self.compaction.trims.note_done(trim.start);
        }
        self.compaction.is_uncleanable |= matches!(outcome, CleaningOutcome::Uncleanable(_));
        self.compaction.outcome = Some(outcome);
        if std::mem::take(&mut self.compaction.retention_waits) {
            self.resume_retention();
        }
    }

    /// Takes over the segment whose files stand in the place of the group's.
    fn put_in_place(&mut self, cleaned: Box<Cleaned>) {
        self.compaction.markers_end = self.compaction.markers_end.max(self.high_watermark());
        if let Some(end) = cleaned.removed_deletes_end {
            self.compaction.note_removed(end);
        }
        let Some(running) = &mut self.compaction.running else { return };
        let bases = running.groups.front().map(Vec::as_slice).unwrap_or_default();
        let Some(first) = bases.first().and_then(|base| segment::find(&self.segments, *base))
        else {
            return;
        };
        let old = &self.segments[first..first + bases.len()];
        let Cleaned { mut segment, entries, .. } = *cleaned;
        let last = &old[old.len() - 1];
        (segment.end, segment.born, segment.modified) = (last.end, last.born, last.newest());
        segment.index = Index::of_files(entries);
        self.side_files.note_compacted(segment.end);
        let before: u64 = old.iter().map(|segment| u64::from(segment.written)).sum();
        let after = u64::from(segment.written);
        running.freed_bytes += before.saturating_sub(after);
        self.size_bytes = (self.size_bytes + after).saturating_sub(before);
        for base in &bases[1..] {
            self.recovery.forget_segment(*base);
        }
        let delay_ms = self.config.file_delete_delay_ms;
        self.graveyard.renamed(bases, Timestamp(self.now.0.saturating_add(delay_ms)));
        self.segments.splice(first..first + bases.len(), [segment]);
        self.sealed = Sealed::of(&self.segments);
        self.truncation.note_compacted();
        // They say where in the old files batches begin.
        self.hints = Hints::default();
        self.writer.drop_tail(self.writing.0);
        self.read_ahead.iter_mut().for_each(|it| it.clear());
    }
}

/// Removes the segments in `range` from the manifest: after a crash during their swap, recovery scans
/// whichever segments it finds. If that fails, the manifest in memory keeps them.
fn withdraw(locked: &mut Locked<'_>, range: Range<Offset>) -> Result<(), DirectoryFailed> {
    let mut entries = Vec::new();
    let withdrawn = locked.update(|manifest| {
        entries.extend(manifest.segments.extract_if(range.clone(), |_, _| true));
        manifest.rules.contiguous_from = manifest.rules.contiguous_from.max(range.end);
    });
    withdrawn.map(drop).inspect_err(|_| locked.restore_segments(entries))
}

/// What a job gives the log: only a failing disk is an error of the log.
fn outcome(result: Result<Cleaner, Halt>) -> Result<Outcome, DirectoryFailed> {
    let cleaner = match result {
        Ok(cleaner) => cleaner,
        Err(Halt::Stopped) => Cleaner::Ended(CleaningOutcome::Stopped),
        Err(Halt::Later(what) | Halt::NoSpace(what)) => {
            Cleaner::Ended(CleaningOutcome::NoRoom(what))
        }
        Err(Halt::Uncleanable(what)) => Cleaner::Ended(CleaningOutcome::Uncleanable(what)),
        Err(Halt::Disk(error)) => return Err(error),
    };
    Ok(Outcome::Cleaner(cleaner))
}
