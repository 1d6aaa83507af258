//! Deletion of old segments: by time, by size, and below the log start.
//!
//! A segment leaves the log at once; its files are renamed to `.deleted` by a job and removed `file.delete.delay.ms`
//! later, as readers outside may still use them. Slices on their way to a socket hold their file open.

use protocol_compat::ids::{Offset, Timestamp};

use super::LogJob;
use super::io::{Outcome, Slot};
use super::log::Log;
use super::sealed::Sealed;
use super::segment::{Index, Segment};
use super::stalls::Work;
use super::start_offsets::LocalRetention;
use crate::mutation::Safeguard;

impl Log {
    /// Makes segments, tombstones, markers and producers expire this much later, because the wall
    /// clock may be ahead by as much.
    ///
    /// `now` is the time that the doubt belongs to. Deferred work must not combine an earlier
    /// reading of a clock that was ahead with a later, smaller doubt.
    pub fn set_clock(&mut self, now: Timestamp, doubt_ms: i64) {
        (self.now, self.graveyard.clock_doubt_ms) = (now, doubt_ms);
    }

    /// The time that has certainly passed when the wall clock reads `now`.
    pub(super) fn expiry_time(&self, now: Timestamp) -> Timestamp {
        Timestamp(now.0.saturating_sub(self.graveyard.clock_doubt_ms))
    }

    /// Starts a retention pass (time, size, log start), to be done by the next jobs. Call every `log.retention.check.interval.ms`.
    pub fn start_retention(&mut self, now: Timestamp) {
        self.start_retention_with(now, || true);
    }

    /// As [`Log::start_retention`]. The active segment stays unless `may_roll` finds space for a roll.
    pub fn start_retention_with(&mut self, now: Timestamp, may_roll: impl Fn() -> bool) {
        self.graveyard.is_urgent = false;
        self.run_retention(now, &may_roll);
        // Further appends would keep the expired records of the active segment alive.
        let retention_ms = self.config.retention_ms.filter(|_| self.config.cleanup_policy.delete);
        let has_expired = retention_ms.is_some_and(|ms| self.is_active_older_than(ms, now));
        let has_deleted = self.note_trim_pass();
        if (has_expired || has_deleted) && may_roll() {
            self.roll_active_segment(now);
        }
    }

    /// Whether the active segment got its first record more than `age_ms` ago.
    pub(super) fn is_active_older_than(&self, age_ms: i64, now: Timestamp) -> bool {
        let active = self.segments.last().filter(|segment| segment.size > 0);
        active
            .is_some_and(|it| self.expiry_time(now).0.saturating_sub(it.first_append().0) > age_ms)
    }

    pub(super) fn run_retention(&mut self, now: Timestamp, may_roll: impl FnOnce() -> bool) {
        self.now = now;
        self.graveyard.start_pass(now, self.config.file_delete_delay_ms);
        if self.is_cutting() || self.dead.is_some() {
            return;
        }
        let count = self.deletable(self.limits(), now, |at| self.recovery_bound(at));
        let sealed = count.min(self.segments.len() - 1);
        // The active segment can be uploaded or deleted only after a roll. That does not wait for
        // a cleaning, which may use up the space that `may_roll` has found.
        let rolls = count > sealed && may_roll();
        if rolls {
            self.graveyard.rolling = true;
            self.roll(self.staged, now);
        }
        if self.defer_retention() {
            return;
        }
        if self.is_tiered() && !Safeguard::UploadBeforeDeletion.is_disabled() {
            let is_uploaded = |segment: &Segment| segment.end <= self.remote_end();
            self.drop_first(self.segments[..sealed].partition_point(is_uploaded));
        } else if !rolls || self.graveyard.is_urgent {
            self.drop_first(sealed);
        }
    }

    /// Deletes the oldest local segments that remote storage has, until they make up `bytes`, and
    /// returns their size. The log start stays. Call after [`Log::start_urgent_retention`].
    pub fn evict_uploaded(&mut self, bytes: u64) -> u64 {
        if !self.is_tiered() || self.is_cutting() || self.is_cleaning() || self.dead.is_some() {
            return 0;
        }
        let (end, mut evicted) = (self.remote_end().min(self.high_watermark), 0);
        let sealed = self.segments[..self.sealed.len()].iter();
        let chosen = sealed.take_while(|segment| {
            let is_chosen = evicted < bytes && segment.end <= end;
            evicted += if is_chosen { u64::from(segment.written) } else { 0 };
            is_chosen
        });
        self.drop_first(chosen.count());
        evicted
    }

    /// Continues a pass that has waited for a roll or a cleaning.
    pub(super) fn resume_retention(&mut self) {
        self.run_retention(self.now, || false);
    }

    /// Goes on once the segment that a pass needed to roll is sealed.
    pub(super) fn retention_after_seal(&mut self) {
        if std::mem::take(&mut self.graveyard.rolling) {
            self.resume_retention();
        }
    }

    /// What a retention pass with these limits would leave: the new log start offset, and the time
    /// from which the age of the first remaining segment counts. `None` for a tiered log, whose
    /// remote segments decide.
    #[must_use]
    pub fn retention_forecast(
        &self,
        limits: LocalRetention,
        now: Timestamp,
    ) -> Option<(Offset, Option<Timestamp>)> {
        // A segment that is being sealed is done long before the pass.
        let count = self.deletable(Some(limits), now, |_| Offset(i64::MAX));
        let (deleted, kept) = self.segments.split_at(count);
        let start = self.log_start_offset();
        let start = deleted.last().map_or(start, |it| it.end.max(start));
        let newest = kept.first().filter(|it| it.size > 0).map(Segment::newest);
        (!self.is_tiered()).then_some((start, newest))
    }

    /// The limits on the local segments, unless the cleanup policy ignores them.
    fn limits(&self) -> Option<LocalRetention> {
        (self.config.cleanup_policy.delete || self.is_tiered()).then(|| self.retention())
    }

    /// How many of the oldest segments may go; Kafka's `deletableSegments`. The segment at an
    /// index stays if it ends after that index's `bound`.
    fn deletable(
        &self,
        limits: Option<LocalRetention>,
        now: Timestamp,
        bound: impl Fn(usize) -> Offset,
    ) -> usize {
        let bytes = limits.and_then(|it| it.bytes);
        let mut excess = bytes.map_or(0, |limit| self.size_bytes.saturating_sub(limit));
        let last = self.segments.len() - 1;
        let mut count = 0;
        for (at, segment) in self.segments.iter().enumerate() {
            // The metadata log has no tracker, and rolls only by its own rules.
            let below_start = (at < last || self.tracker().is_some())
                && segment.end <= self.local_log_start_offset();
            // Compaction may have left nothing of a segment, not even an age.
            let is_empty = segment.size == 0 && at < last;
            let expired = limits.is_some_and(|it| is_empty || self.is_expired(segment, it, now));
            let size = u64::from(segment.size);
            let too_much = excess > 0 && size > 0 && excess >= size;
            let is_free = segment.end <= self.high_watermark && segment.end <= bound(at);
            if !is_free || !(below_start || expired || too_much) {
                break;
            }
            if at == last && (segment.size == 0 || !segment.created) {
                break;
            }
            excess = excess.saturating_sub(size);
            count += 1;
        }
        count
    }

    /// Whether retention would delete all written records if the log dropped its staged batches,
    /// which wait for space. The segment cannot roll before them.
    #[must_use]
    pub fn is_retention_blocked(&self, now: Timestamp) -> bool {
        let first = &self.segments[0];
        let is_blocked = self.stalls.is_stalled(Work::Append)
            && !self.is_cutting()
            && self.staged > self.written
            && self.high_watermark == self.written
            && first.base == self.writing.0
            && first.written > 0;
        let expires = self.config.cleanup_policy.delete
            && !self.is_tiered()
            && (self.is_expired(first, self.retention(), now) || self.retention().bytes == Some(0));
        is_blocked && (self.local_log_start_offset() == self.written || expires)
    }

    /// A segment goes only once it is sealed; the active one is sealed on the way. If the seal
    /// lacks space, a synced segment goes without it, unless a tiered log needs its snapshot.
    fn recovery_bound(&self, at: usize) -> Offset {
        match self.segments[at].index {
            Index::Files { .. } => Offset(i64::MAX),
            Index::Memory(_) if at + 1 == self.segments.len() => Offset(i64::MAX),
            Index::Memory(_) => {
                let cannot_seal = self.stalls.is_stalled(Work::Save) && !self.background_busy;
                let may_skip = cannot_seal && self.segments[at + 1].created && !self.is_tiered();
                if may_skip { self.flushed } else { Offset(-1) }
            }
        }
    }

    /// The limits on the local segments.
    fn retention(&self) -> LocalRetention {
        let total = LocalRetention::new(self.config.retention_ms, self.config.retention_bytes);
        self.starts.local_retention().unwrap_or(total)
    }

    fn is_expired(&self, segment: &Segment, limits: LocalRetention, now: Timestamp) -> bool {
        let Some(retention_ms) = limits.ms else { return false };
        // Local retention deletes only uploaded copies, so a timestamp in the future need not hold
        // back this segment and all later ones.
        let newest = match self.starts.local_retention() {
            Some(_) => segment.newest().min(segment.modified),
            None => segment.newest(),
        };
        self.expiry_time(now).0.saturating_sub(newest.0) > retention_ms
    }

    fn drop_first(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        for segment in self.segments.drain(..count) {
            tracing::info!(
                dir = %self.dir.display(),
                base_offset = segment.base.0,
                end_offset = segment.end.0,
                bytes = segment.written,
                "segment deleted by retention"
            );
            segment.files.retire();
            self.size_bytes -= u64::from(segment.written);
            self.graveyard.stale_snapshots.extend(self.recovery.take_unsuperseded(&segment));
            self.recovery.forget_segment(segment.base);
            self.graveyard.fresh.push(segment.base);
        }
        self.sealed = Sealed::of(&self.segments);
        let first = self.segments[0].base;
        if self.starts.delete_below(first) {
            self.side_files.drop_epochs_below(first);
        }
    }

    /// The job that makes the log start durable. The graveyard waits for it.
    pub(super) fn log_start_job(&self) -> Option<LogJob> {
        let (starts, tracker) = (self.starts.unsaved()?, self.tracker()?.clone());
        let first_segment = self.first_segment_offset();
        let durable = self.starts.durable();
        // Segments that have left the log since the attempt need another one.
        if self.starts.is_deferred() && durable.local >= first_segment {
            return None;
        }
        let deletion = self.graveyard.deletion();
        Some(LogJob::new("log start", Slot::Back, move || {
            let delete = || deletion.run(&*tracker.home.fs, &tracker.home.dir);
            let saved = tracker.save_log_start((durable, starts), first_segment, delete)?;
            Ok(Outcome::LogStart { saved, is_deferred: saved != starts })
        }))
    }

    /// Whether the log start is about to become durable. It is not while the disk is full.
    #[must_use]
    pub fn is_saving_log_start(&self) -> bool {
        self.durable_log_start() < self.log_start_offset() && !self.starts.is_deferred()
    }

    /// Whether the disk was too full to make the log start durable. Each tick retries.
    #[must_use]
    pub fn is_log_start_deferred(&self) -> bool {
        self.starts.is_deferred()
    }
}
