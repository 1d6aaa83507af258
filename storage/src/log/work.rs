//! What [`Log`] asks its shell to do, and what it makes of the ends of it.

use std::io;
use std::sync::Arc;

use protocol_compat::ids::Offset;

use super::files::SegmentFiles;
use super::io::{Outcome, Slot};
use super::jobs::{self, Save, SavedUpTo, Settle, Unsynced};
use super::log::{Log, PendingSave};
use super::segment::Index;
use super::truncate::{Cut, Truncation};
use super::write::Front;
use super::{DirectoryFailed, LogIo, LogJob, LogJobDone, OpenArgs};
use crate::failure::failed;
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
            .or_else(|| self.next_reservation())
            .or_else(|| self.next_cleaning())
    }

    /// Does all pending work on the calling thread.
    ///
    /// # Errors
    /// A failing disk.
    pub fn run_blocking(&mut self) -> Result<(), DirectoryFailed> {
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

    /// The unsynced full segments in the range where the manifest allows gaps. They must be durable
    /// before a later segment is, or recovery would take a lost tail for a gap.
    pub(super) fn unsynced_before_gaps(&self) -> Vec<Arc<SegmentFiles>> {
        let full = self.segments.iter().rev().skip(1);
        full.take_while(|segment| self.tracker.is_some() && segment.end > self.flushed)
            .filter(|segment| segment.created && segment.end <= self.contiguous_from)
            .map(|segment| segment.files.clone())
            .collect()
    }

    pub(super) fn is_settled(&self) -> bool {
        !self.epochs_dirty && self.has_durable_files()
    }

    pub(super) fn has_durable_files(&self) -> bool {
        !self.manifest_dirty && self.names == Unsynced::Nothing && self.identity.is_none()
    }

    fn has_unsynced_epochs(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.has_unsynced_epochs())
    }

    pub(super) fn settle(&mut self) -> Settle {
        Settle {
            fs: self.fs.clone(),
            dir: self.dir.clone(),
            names: std::mem::replace(&mut self.names, Unsynced::Nothing),
            identity: self.identity.take(),
            epochs: self.take_dirty_epochs().then(|| self.epochs.file()),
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

    fn next_sync(&mut self) -> Option<LogIo> {
        let (low, _) = self.sync_wanted?;
        let is_written = self.written >= low && self.writer.unwritten().is_none();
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
            true => self.written == target && !matches!(self.writer.front, Front::Write { .. }),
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
            Some(save)
                if save.upto <= self.flushed
                    && !(save.seals && self.writer.reservation.is_busy) =>
            {
                let save = self.saves.pop_front()?;
                self.save_job(save)
            }
            _ => self
                .replace_job()
                .or_else(|| self.log_start_job())
                .or_else(|| self.graveyard.next_job(&self.fs, &self.dir, self.now)),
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
        Some(LogJob::new(name, Slot::Back, move || work.run().map(Outcome::Saved)))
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
        let busy =
            self.syncing.is_some() || self.background_busy || self.writer.reservation.is_busy;
        if self.writer.front != Front::Idle || busy || !self.drop_cleaning() {
            return None;
        }
        if self.writer.is_direct() {
            return self.end_direct_writes();
        }
        if let Some(write) = self.buffer_write() {
            return Some(write);
        }
        if self.writer.journaled.is_pinned() {
            // The truncation invalidates all journal entries of this log, also those that it keeps.
            self.release_journal();
            return self.next_sync();
        }
        // Stays set until the job has ended, so that appends are refused.
        let cut = self.cut?;
        self.writer.front = Front::Job;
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
        let (remote_start, restart) = (self.remote_start, self.restart.take());
        let work = Truncation {
            fs,
            dir,
            tracker,
            config,
            args,
            cut,
            segments,
            high_watermark,
            remote_start,
            restart,
        };
        Some(LogIo::Job(LogJob::new("truncate", Slot::Front, move || {
            jobs::sync_segments(&unsynced)?;
            work.run().map(|loaded| Outcome::Reloaded(Box::new(loaded)))
        })))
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
        self.mark_synced(target);
        self.advance_flushed(target);
        Ok(())
    }

    pub(super) fn advance_flushed(&mut self, target: Offset) {
        self.flushed = self.flushed.max(target);
        self.advance_durable();
        self.publish_offsets();
        if let Some((low, high)) = self.sync_wanted {
            self.sync_wanted = (high > self.flushed)
                .then(|| (low.max(Offset(self.flushed.0 + 1)).min(high), high));
        }
        self.unflushed_since = (self.flushed < self.staged).then_some(self.now);
    }

    /// A job ended.
    ///
    /// # Errors
    /// The job failed: as for [`Log::write_done`].
    pub fn job_done(&mut self, done: LogJobDone) -> Result<(), DirectoryFailed> {
        match done.slot {
            Slot::Front => self.writer.front = Front::Idle,
            Slot::Back => self.background_busy = false,
            Slot::Ahead => self.writer.reservation.is_busy = false,
            Slot::Sync | Slot::Clean => {}
        }
        let outcome = done.result.map_err(|error| self.die(error))?;
        match outcome {
            Outcome::Reserved(taken) => self.writer.reservation.is_refused |= !taken,
            Outcome::Direct(opened) => self.direct_opened(opened),
            Outcome::Extended(size) => self.writer.extended(size),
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
            Outcome::LogStart(local, remote) => {
                (self.durable_log_start, self.durable_remote_start) = (local, remote);
            }
            Outcome::Deleted => self.graveyard.job_done(),
            Outcome::Settled => {}
            Outcome::BufferWritten => self.writer.buffer_written(self.writing.0),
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
        let in_flight = self.writer.front != Front::Idle
            || self.syncing.is_some()
            || self.background_busy
            || self.writer.reservation.is_busy
            || self.writer.has_direct_write_in_flight()
            || self.is_cleaning();
        let asked = self.cut.is_some()
            || !self.writer.staging.is_empty()
            || (self.writer.is_direct() && self.writer.unwritten().is_some())
            || self.sync_wanted.is_some()
            || !self.saves.is_empty()
            || self.durable_log_start() < self.log_start_offset()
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
            let unwritten = self.writer.take_unwritten(self.writing.0);
            unwritten.map_or(Ok(()), |it| it.write(&self.writing.1))?;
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
            .map(Outcome::Saved)
        })
    }

    /// Takes no more work: the directory failed.
    pub(super) fn die(&mut self, error: DirectoryFailed) -> DirectoryFailed {
        self.writer.staging.clear();
        self.writer.journaled.fail(&error);
        self.sync_wanted = None;
        self.saves.clear();
        self.dead.get_or_insert(error).clone()
    }
}
