//! What [`Log`] asks its shell to do, and what it makes of the ends of it.

use std::io;
use std::sync::Arc;

use protocol_compat::ids::Offset;

use super::ahead::STEP_MAX;
use super::files::SegmentFiles;
use super::io::Slot;
use super::jobs::{self, Outcome, Save, SavedUpTo, Settle, Unsynced, failed};
use super::log::{Front, Log, PendingSave};
use super::segment::Index;
use super::staging::Unit;
use super::truncate::{Cut, Truncation};
use super::{DirectoryFailed, Durability, LogIo, LogJob, LogJobDone, OpenArgs, zeros};
use crate::format::manifest::HeaderRules;
use crate::format::names::LOG_SUFFIX;

impl Log {
    /// Takes the next work for the shell; call until `None`.
    pub fn next_io(&mut self) -> Option<LogIo> {
        if self.dead.is_some() {
            return None;
        }
        if self.cut.is_some() {
            return self.next_cut();
        }
        self.next_front()
            .or_else(|| self.next_sync())
            .or_else(|| self.next_background())
            .or_else(|| self.next_ahead())
            .or_else(|| self.next_cleaning())
    }

    /// Does all pending work on the calling thread.
    pub(crate) fn run_blocking(&mut self) -> Result<(), DirectoryFailed> {
        while let Some(io) = self.next_io() {
            match io {
                LogIo::Write { file, pos, chunks } => {
                    self.write_done(file.write_all_at(&chunks, pos))?;
                }
                LogIo::Sync { file } => self.sync_done(file.sync_data())?,
                LogIo::Job(job) => self.job_done(job.run())?,
            }
        }
        Ok(())
    }

    fn next_front(&mut self) -> Option<LogIo> {
        if self.front != Front::Idle {
            return None;
        }
        let can_write = self.can_write_staged();
        if !can_write && !self.buffer.is_empty() {
            return self.is_buffer_due().then(|| self.next_buffered_write()).flatten();
        }
        if !self.staging.is_empty() && !self.is_settled() {
            let (is_epoch_only, settle) = (self.has_durable_files(), self.settle());
            self.front = Front::Job;
            return Some(LogIo::Job(LogJob::new("settle", Slot::Front, move || {
                if is_epoch_only { settle.start_epoch() } else { settle.run() }
            })));
        }
        if can_write {
            let Some(file) = self.writing.1.log_for_write() else {
                return (!std::mem::take(&mut self.is_open_deferred)).then(|| self.open_job());
            };
            let mut unit = self.staging.pop()?;
            let bytes = u32::try_from(unit.bytes).unwrap_or(u32::MAX);
            if self.is_journaling() {
                self.keep_for_journal(&unit, bytes);
            } else {
                self.add_zeros(&mut unit);
            }
            self.buffer.prepend_to(&mut unit);
            self.front = Front::Write { end: unit.end, segment: unit.segment, bytes };
            return Some(LogIo::Write { file, pos: u64::from(unit.position), chunks: unit.chunks });
        }
        let next = self.segments.iter().rev().take_while(|segment| !segment.created).last()?;
        if self.journaled.is_pinned() {
            // Replay restores only the newest segment.
            self.release_journal();
            return None;
        }
        let files = next.files.clone();
        let unsynced = self.unsynced_before_gaps();
        self.front = Front::Job;
        let full = self.segment_index(self.writing.0).map(|at| &self.segments[at]);
        let cut = full
            .filter(|segment| segment.zeroed > u64::from(segment.written))
            .map(|segment| (segment.files.clone(), u64::from(segment.written)));
        // What filled a segment will fill the next.
        let last = self.segment_index(self.writing.0).map_or(0, |at| self.segments[at].reserved);
        let reserve = last.min(STEP_MAX).min(u64::from(self.config.segment_bytes));
        Some(LogIo::Job(LogJob::new("roll", Slot::Front, move || {
            if let Some((full, size)) = cut {
                jobs::cut(&full, size)?;
            }
            jobs::sync_segments(&unsynced)?;
            jobs::roll(&files, reserve)
        })))
    }

    /// Reopens the segment that is written to. The outcome does not hold the file, so that the
    /// outcomes that wait for a busy core cannot exhaust the descriptors.
    fn open_job(&mut self) -> LogIo {
        let files = Arc::clone(&self.writing.1);
        self.front = Front::Job;
        LogIo::Job(LogJob::new("open", Slot::Front, move || match files.open_log() {
            Ok(_) => Ok(Outcome::Settled),
            Err(cause) => match failed("opening of", &files.path(LOG_SUFFIX), files.explain(cause))
            {
                error if error.is_shortage() => Ok(Outcome::NoDescriptor),
                error => Err(error),
            },
        }))
    }

    /// The unsynced full segments in the range where the manifest allows gaps. They must be durable
    /// before a later segment is, or recovery would take a lost tail for a gap.
    fn unsynced_before_gaps(&self) -> Vec<Arc<SegmentFiles>> {
        let full = self.segments.iter().rev().skip(1);
        full.take_while(|segment| self.tracker.is_some() && segment.end > self.flushed)
            .filter(|segment| segment.created && segment.end <= self.contiguous_from)
            .map(|segment| segment.files.clone())
            .collect()
    }

    pub(super) fn can_write_staged(&self) -> bool {
        self.staging.next_segment() == Some(self.writing.0) && self.is_settled()
    }

    fn is_settled(&self) -> bool {
        !self.epochs_dirty && self.has_durable_files()
    }

    fn has_durable_files(&self) -> bool {
        !self.manifest_dirty && self.names == Unsynced::Nothing && self.identity.is_none()
    }

    fn has_unsynced_epochs(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.has_unsynced_epochs())
    }

    fn settle(&mut self) -> Settle {
        Settle {
            fs: self.fs.clone(),
            dir: self.dir.clone(),
            names: std::mem::replace(&mut self.names, Unsynced::Nothing),
            identity: self.identity.take(),
            epochs: std::mem::take(&mut self.epochs_dirty).then(|| self.epochs.file()),
            tracker: self.tracker.clone(),
            rules: Some(HeaderRules {
                contiguous_from: self.contiguous_from,
                epochs_from: self.epochs_from,
                epochs: self.epochs.entries().to_vec(),
            }),
            limits: std::mem::take(&mut self.manifest_dirty)
                .then_some((self.recovery_point, self.written)),
            unsynced: self.unsynced_before_gaps(),
        }
    }

    /// Lets a write that comes to the end of written space take zeros with it. See [`super::zeros`].
    fn add_zeros(&mut self, unit: &mut Unit) {
        if self.config.durability != Durability::Fsync || !self.config.zeros_ahead {
            return;
        }
        let limit = u64::from(self.config.segment_bytes);
        let Some(segment) = self.segment_mut(unit.segment) else { return };
        let bytes = unit.bytes as u64;
        let end = u64::from(unit.position) + bytes;
        let upto = zeros::ahead(end, bytes, segment.zeroed, limit);
        if upto > end {
            unit.chunks.extend(zeros::pieces(upto - end));
            segment.zeroed = upto;
            segment.overallocated = true;
        }
    }

    fn next_sync(&mut self) -> Option<LogIo> {
        let (low, _) = self.sync_wanted?;
        let is_written = self.written >= low && self.buffer.is_empty();
        if self.syncing.is_some() || self.written <= self.flushed || !is_written {
            return None;
        }
        if std::mem::take(&mut self.is_sync_deferred) {
            return None;
        }
        let (target, files) = self.oldest_unsynced();
        self.syncing = Some(target);
        if !self.has_unsynced_epochs()
            && let Some((file, lease)) = files.log().and_then(|file| Some((file, files.lease()?)))
        {
            self.sync_lease = Some(lease);
            return Some(LogIo::Sync { file });
        }
        // A job holds no descriptor while it waits for its turn.
        Some(LogIo::Job(LogJob::new("sync", Slot::Sync, move || {
            Ok(Outcome::Synced(files.sync().map_err(|cause| match cause.kind() {
                io::ErrorKind::NotFound => files.explain(cause),
                _ => cause,
            })))
        })))
    }

    /// The segment that holds the first data which is not durable, and up to where a sync of it reaches.
    fn oldest_unsynced(&self) -> (Offset, Arc<SegmentFiles>) {
        let at = self.segments.partition_point(|segment| segment.base <= self.flushed);
        // Segments may have been deleted before they were synced: then the first one that is left.
        let segment = &self.segments[at.saturating_sub(1)];
        let end = if segment.base == self.writing.0 { self.written } else { segment.end };
        (end, Arc::clone(&segment.files))
    }

    /// Spares the cache the sync of a segment that a sync up to `target` has covered completely.
    fn mark_synced(&self, target: Offset) {
        let at = self.segments.partition_point(|segment| segment.base < target);
        let Some(segment) = at.checked_sub(1).map(|at| &self.segments[at]) else { return };
        let is_covered = match segment.base == self.writing.0 {
            true => self.written == target && !matches!(self.front, Front::Write { .. }),
            false => segment.end == target,
        };
        if is_covered {
            segment.files.set_dirty(false);
        }
    }

    fn next_background(&mut self) -> Option<LogIo> {
        if self.background_busy {
            return None;
        }
        let job = match self.saves.front() {
            Some(save) if save.upto <= self.flushed && !(save.seals && self.ahead.busy) => {
                let save = self.saves.pop_front()?;
                self.save_job(save)
            }
            _ => {
                self.replace_job().or_else(|| self.log_start_job()).or_else(|| self.graveyard_job())
            }
        }?;
        self.background_busy = true;
        Some(LogIo::Job(job))
    }

    fn save_job(&self, save: PendingSave) -> Option<LogJob> {
        let segment = &self.segments[self.segment_index(save.segment)?];
        let index = segment.memory()?;
        let old_snapshots = self.needless_snapshots(save.upto);
        let name = if save.seals { "seal" } else { "checkpoint" };
        let is_new = !self.snapshots.contains(&save.upto);
        let work = Save {
            files: segment.files.clone(),
            index: index.bytes(index.saved, save.entries),
            snapshot: is_new.then_some((save.upto, save.snapshot)),
            old_snapshots,
            size: save.size,
            max_timestamp: save.max_timestamp,
            release: (save.seals && segment.overallocated).then_some(u64::from(segment.size)),
            upto: SavedUpTo {
                segment: save.segment,
                entries: save.entries,
                upto: save.upto,
                mark: save.mark,
                sealed: save.seals,
                snapshot: is_new.then_some(save.upto),
            },
        };
        Some(LogJob::new(name, Slot::Back, move || work.run()))
    }

    /// Snapshots before `upto` that stand at no segment's base: those of earlier checkpoints.
    fn needless_snapshots(&self, upto: Offset) -> Vec<Offset> {
        self.snapshots
            .range(self.tidy_snapshots_end.min(upto)..upto)
            .copied()
            .filter(|offset| self.segment_index(*offset).is_none())
            .collect()
    }

    fn next_cut(&mut self) -> Option<LogIo> {
        let busy = self.syncing.is_some() || self.background_busy || self.ahead.busy;
        if self.front != Front::Idle || busy || !self.drop_cleaning() {
            return None;
        }
        if let Some(write) = self.next_buffered_write() {
            return Some(write);
        }
        if self.journaled.is_pinned() {
            // The truncation invalidates all journal entries of this log, also those that it keeps.
            self.release_journal();
            return self.next_sync();
        }
        // Stays set until the job has ended, so that appends are refused.
        let cut = self.cut?;
        self.front = Front::Job;
        let (fs, dir, config) = (self.fs.clone(), self.dir.clone(), self.config.clone());
        self.segments.iter().for_each(|segment| segment.files.retire());
        let args = OpenArgs {
            recovery_point: self.recovery_point,
            log_start: self.log_start,
            clean_shutdown: false,
            in_cache: true,
            now: self.now,
        };
        let created = self.segments.iter().filter(|segment| segment.created);
        let segments = created.map(|segment| segment.extent(self.written)).collect();
        let (tracker, high_watermark) = (self.tracker.clone(), self.high_watermark_before_cut);
        // The reloaded log has new handles, which know nothing of a failed writeback.
        let unsynced = self.segments.iter().rev().take_while(|it| it.end > self.flushed);
        let unsynced: Vec<_> = unsynced
            .filter(|it| tracker.is_some() && matches!(cut, Cut::To(end) if it.base < end))
            .map(|it| Arc::clone(&it.files))
            .collect();
        let work = Truncation { fs, dir, tracker, config, args, cut, segments, high_watermark };
        Some(LogIo::Job(LogJob::new("truncate", Slot::Front, move || {
            jobs::sync_segments(&unsynced)?;
            work.run().map(|loaded| Outcome::Reloaded(Box::new(loaded)))
        })))
    }

    /// The write ended. `written` moves to its end.
    ///
    /// # Errors
    /// The write failed: the directory goes offline, this log takes no more work.
    pub fn write_done(&mut self, result: io::Result<()>) -> Result<(), DirectoryFailed> {
        let front = std::mem::replace(&mut self.front, Front::Idle);
        let Front::Write { end, segment, bytes } = front else {
            debug_assert!(false, "no write was out");
            return Ok(());
        };
        if let Err(cause) = result {
            let path = self.dir.join(crate::format::names::file_name(segment, LOG_SUFFIX));
            return Err(self.die(failed("write to", &path, cause)));
        }
        self.buffer.clear();
        self.advance_written(end, segment, bytes);
        Ok(())
    }

    pub(super) fn advance_written(&mut self, end: Offset, segment: Offset, bytes: u32) {
        self.written = end;
        self.size_bytes += u64::from(bytes);
        if let Some(segment) = self.segment_mut(segment) {
            segment.written += bytes;
        }
    }

    /// The sync ended. `flushed` moves to what was written when it was taken.
    ///
    /// # Errors
    /// The sync failed: as for [`Log::write_done`].
    pub fn sync_done(&mut self, result: io::Result<()>) -> Result<(), DirectoryFailed> {
        let Some(target) = self.syncing.take() else {
            debug_assert!(false, "no sync was out");
            return Ok(());
        };
        self.sync_lease = None;
        if let Err(cause) = result {
            let error = failed("sync of data in", &self.dir, cause);
            self.is_sync_deferred = error.is_shortage();
            return if self.is_sync_deferred { Ok(()) } else { Err(self.die(error)) };
        }
        if self.dead.is_some() {
            // The kernel has told the failure to another call: that this one went well says nothing.
            return Ok(());
        }
        self.flushed = self.flushed.max(target);
        self.mark_synced(target);
        self.advance_durable();
        self.publish_offsets();
        if let Some((low, high)) = self.sync_wanted {
            self.sync_wanted = (high > self.flushed)
                .then(|| (low.max(Offset(self.flushed.0 + 1)).min(high), high));
        }
        self.unflushed_since = (self.flushed < self.staged).then_some(self.now);
        Ok(())
    }

    /// A job ended.
    ///
    /// # Errors
    /// The job failed: as for [`Log::write_done`].
    pub fn job_done(&mut self, done: LogJobDone) -> Result<(), DirectoryFailed> {
        match done.slot {
            Slot::Front => self.front = Front::Idle,
            Slot::Back => self.background_busy = false,
            Slot::Ahead => self.ahead.busy = false,
            Slot::Sync | Slot::Clean => {}
        }
        let outcome = done.result.map_err(|error| self.die(error))?;
        match outcome {
            Outcome::Reserved(taken) => self.ahead.refused |= !taken,
            Outcome::Synced(result) => self.sync_done(result)?,
            Outcome::Rolled(reserved) => {
                let first = self.segments.partition_point(|segment| segment.created);
                if let Some(segment) = self.segments.get_mut(first) {
                    segment.created = true;
                    segment.reserved = reserved;
                    segment.overallocated = reserved > 0;
                    self.writing = (segment.base, Arc::clone(&segment.files));
                }
            }
            Outcome::Saved(saved) => self.saved(saved),
            Outcome::LogStart(offset) => self.durable_log_start = offset,
            Outcome::Deleted => self.graveyard.job_done(),
            Outcome::Settled => {}
            Outcome::NoDescriptor => self.is_open_deferred = true,
            Outcome::Cleaner(cleaner) => self.cleaning_done(cleaner),
            Outcome::Reloaded(loaded) => {
                self.cut = None;
                self.reload(*loaded);
            }
        }
        Ok(())
    }

    fn saved(&mut self, saved: SavedUpTo) {
        for offset in self.needless_snapshots(saved.upto) {
            self.snapshots.remove(&offset);
        }
        self.snapshots.extend(saved.snapshot);
        self.tidy_snapshots_end = saved.upto;
        if let Some(segment) = self.segment_mut(saved.segment) {
            if saved.sealed {
                segment.index = Index::of_files(saved.entries);
            } else if let Some(index) = segment.memory_mut() {
                index.saved(saved.entries);
            }
        }
        if saved.upto > self.recovery_point {
            self.recovery_point = saved.upto;
            self.recovery_mark = saved.mark;
        }
        if saved.sealed {
            self.sealed.extend(&self.segments);
            self.retention_after_seal();
        }
    }

    /// Asks that all that is staged now becomes durable. Requests made while a sync runs share the next.
    pub fn request_sync(&mut self) {
        self.unflushed_records = 0;
        self.want_sync(self.staged);
    }

    pub(super) fn want_sync(&mut self, upto: Offset) {
        if upto <= self.flushed || self.syncing.is_some_and(|target| target >= upto) {
            return;
        }
        self.sync_wanted = Some(match self.sync_wanted {
            Some((low, high)) => (low.min(upto), high.max(upto)),
            None => (upto, upto),
        });
    }

    /// Asks for a checkpoint: data, indexes and producers durable up to what is staged now, after
    /// which [`Log::recovery_point`] stands there. See [`crate::checkpointer`].
    pub fn request_checkpoint(&mut self) {
        if self.cut.is_some()
            || self.staged <= self.recovery_point
            || self.saves.iter().any(|save| save.upto == self.staged || !save.seals)
        {
            return;
        }
        let active = self.segments.last().expect("a log has a segment");
        let entries = active.memory().map(|index| index.counts()).unwrap_or_default();
        self.saves.push_back(PendingSave {
            segment: active.base,
            entries,
            size: active.size,
            max_timestamp: active.max_timestamp,
            upto: self.staged,
            mark: self.staged_total,
            snapshot: self.producers.snapshot(),
            seals: false,
        });
        self.want_sync(self.staged);
    }

    /// Whether nothing is staged, in flight or asked for.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let in_flight = self.front != Front::Idle
            || self.syncing.is_some()
            || self.background_busy
            || self.ahead.busy
            || self.is_cleaning();
        let asked = self.cut.is_some()
            || !self.staging.is_empty()
            || self.sync_wanted.is_some()
            || !self.saves.is_empty()
            || self.durable_log_start() < self.log_start
            || self.graveyard.has_work()
            || self.segments.last().is_some_and(|segment| !segment.created);
        !in_flight && (self.dead.is_some() || !asked)
    }

    /// The clean stop of an idle log ([`Log::is_idle`]): indexes trimmed and synced, producers saved at the log
    /// end, data synced. Afterwards the recovery point is the log end.
    ///
    /// What the job gives is asked by [`LogJobDone::into_result`], as there is no log any more to hand it to.
    #[must_use]
    pub fn close(mut self) -> LogJob {
        debug_assert!(self.is_idle(), "a log is closed when it is idle");
        LogJob::new("close", Slot::Front, move || {
            if let Some(error) = self.dead.take() {
                return Err(error);
            }
            self.write_buffered()?;
            // The save below writes the manifest.
            self.manifest_dirty = false;
            if !self.is_settled() {
                // The directory of all partitions is synced when that is closed.
                self.names = self.names.min(Unsynced::Files);
                Settle { rules: None, ..self.settle() }.run()?;
            }
            for segment in self.segments.iter().filter(|segment| segment.end > self.flushed) {
                let path = segment.files.path(LOG_SUFFIX);
                segment.files.sync().map_err(|cause| failed("sync of", &path, cause))?;
            }
            if let Some(tracker) = &self.tracker {
                tracker.sync_epochs()?;
                tracker.stop_appending();
            }
            let old_snapshots = self.needless_snapshots(self.staged);
            let active = self.segments.last_mut().expect("a log has a segment");
            active.add_last_time();
            let (entries, index) = match active.memory() {
                Some(index) => (index.counts(), index.bytes(index.saved, index.counts())),
                None => return Ok(Outcome::Settled),
            };
            // As Kafka: no snapshot of a log that never held a record.
            let is_new = self.staged.0 > 0 && !self.snapshots.contains(&self.staged);
            let snapshot = is_new.then(|| (self.staged, self.producers.snapshot()));
            Save {
                files: active.files.clone(),
                index,
                old_snapshots,
                size: active.size,
                max_timestamp: active.max_timestamp,
                release: active.overallocated.then_some(u64::from(active.size)),
                upto: SavedUpTo {
                    segment: active.base,
                    entries,
                    upto: self.staged,
                    mark: 0,
                    sealed: true,
                    snapshot: None,
                },
                snapshot,
            }
            .run()
        })
    }

    /// Takes no more work: the directory failed.
    fn die(&mut self, error: DirectoryFailed) -> DirectoryFailed {
        self.staging.clear();
        self.journaled.fail(&error);
        self.sync_wanted = None;
        self.saves.clear();
        self.dead.get_or_insert(error).clone()
    }
}
