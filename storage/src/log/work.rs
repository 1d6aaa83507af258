//! What [`Log`] asks its shell to do, and what it makes of the ends of it.

use std::io;
use std::sync::Arc;

use protocol_compat::ids::Offset;

use super::files::SegmentFiles;
use super::io::{Outcome, Slot, Undo};
use super::jobs::{self, SavedUpTo, Settle};
use super::log::Log;
use super::segment::Index;
use super::stalls::Work;
use super::truncate::Truncation;
use super::truncation_state::Cut;
use super::write::Front;
use super::write::journaled::Pin;
use super::{DirectoryFailed, LogIo, LogJob, LogJobDone, OpenArgs};
use crate::failure::{failed, is_disk_full, sync_error};
use crate::format::names::LOG_SUFFIX;
use crate::syncs;

impl Log {
    /// Takes the next work for the shell; call until `None`.
    pub fn next_io(&mut self) -> Option<LogIo> {
        if self.dead.is_some() {
            return None;
        }
        if self.is_cutting() {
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
        full.take_while(|segment| self.tracker().is_some() && segment.end > self.flushed)
            .filter(|segment| segment.created && segment.end <= self.side_files.contiguous_from())
            .map(|segment| segment.files.clone())
            .collect()
    }

    pub(super) fn settle(&mut self) -> Settle {
        let (limits, unsynced) =
            ((self.recovery_point(), self.written), self.unsynced_before_gaps());
        self.side_files.settle(&self.writing.1, limits, unsynced)
    }

    fn next_sync(&mut self) -> Option<LogIo> {
        let can_start = self.sync.is_wanted()
            && self.writer.unwritten().is_none()
            && !self.stalls.is_paused(Work::Sync);
        if !can_start || !self.sync.take_turn(self.flushed, self.written) {
            return None;
        }
        let (target, files) = self.oldest_unsynced();
        if self.tracker().is_none_or(|tracker| !tracker.has_unsynced_epochs())
            && let Some((file, lease)) = files.log().and_then(|file| Some((file, files.lease()?)))
        {
            self.sync.start(target, Some(lease));
            return Some(LogIo::Sync { file });
        }
        self.sync.start(target, None);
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
        let due = (!self.stalls.is_paused(Work::Save))
            .then(|| self.recovery.pop_due(self.flushed, self.writer.reservation.is_busy));
        let job = match due.flatten() {
            Some(save) => {
                self.recovery.prepare(save, &self.segments, self.high_watermark).map(|mut save| {
                    let name = if save.upto.sealed { "seal" } else { "checkpoint" };
                    let run = async move |syncs: &_| match save.run(syncs).await {
                        Ok(saved) => Ok(Outcome::Saved(saved)),
                        Err(error) => Outcome::or_fail(error, Undo::Save(Box::new(save.into()))),
                    };
                    LogJob::new(name, Slot::Back, || syncs::alone(run))
                })
            }
            None => self
                .replace_job()
                .or_else(|| self.log_start_job())
                .or_else(|| self.graveyard.next_job(&self.fs, &self.dir, self.now)),
        }?;
        self.background_busy = true;
        Some(LogIo::Job(job))
    }

    fn next_cut(&mut self) -> Option<LogIo> {
        let busy = self.sync.in_flight().is_some()
            || self.background_busy
            || self.writer.reservation.is_busy;
        if self.writer.front != Front::Idle || busy || !self.drop_cleaning() {
            return None;
        }
        let has_front_work = self.writer.is_direct() || self.writer.has_buffer();
        if has_front_work && self.stalls.is_paused(Work::Append) {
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
        let (cut, high_watermark) = self.truncation.pending()?;
        self.writer.front = Front::Job;
        self.segments.iter().for_each(|segment| segment.files.retire());
        // The reloaded log has new handles, which know nothing of a failed writeback.
        let unsynced = self.segments.iter().rev().take_while(|it| it.end > self.flushed);
        let unsynced: Vec<_> = unsynced
            .filter(|it| self.tracker().is_some() && matches!(cut, Cut::To(end) if it.base < end))
            .map(|it| Arc::clone(&it.files))
            .collect();
        let created = self.segments.iter().filter(|segment| segment.created);
        let work = Truncation {
            fs: self.fs.clone(),
            dir: self.dir.clone(),
            tracker: self.tracker().cloned(),
            config: self.config.clone(),
            args: OpenArgs {
                recovery_point: self.recovery_point(),
                log_start: self.local_log_start_offset(),
                clean_shutdown: false,
                in_cache: true,
                now: self.now,
            },
            cut,
            segments: created.map(|segment| segment.extent(self.written)).collect(),
            high_watermark,
            keeps_all: self.truncation.keeps_all(),
            remote_start: self.starts.current().remote,
            restart: self.starts.take_restart(),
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
        let Some(target) = self.sync.finish() else {
            debug_assert!(false, "no sync was out");
            return Ok(());
        };
        if let Err(cause) = result {
            let error = failed("sync of data in", &self.dir, sync_error(cause));
            if !error.is_shortage() {
                return Err(self.die(error));
            }
            self.sync.defer_sync();
            return Ok(());
        }
        if self.dead.is_some() {
            // The kernel has told the failure to another call: that this one went well says nothing.
            return Ok(());
        }
        self.stalls.succeeded(Work::Sync);
        self.mark_synced(target);
        self.advance_flushed(target);
        Ok(())
    }

    pub(super) fn advance_flushed(&mut self, target: Offset) {
        self.flushed = self.flushed.max(target);
        self.advance_durable();
        self.publish_offsets();
        self.sync.note_flushed(self.flushed, self.staged, self.now);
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
            // Only the leader epochs, which precede the sync, can report a full disk.
            Outcome::Synced(Err(cause)) if is_disk_full(&cause) => {
                if let Some(target) = self.sync.finish() {
                    self.want_sync(target);
                }
                self.stall_on(failed("sync of data in", &self.dir, cause), Undo::Sync)?;
            }
            Outcome::NoSpace(error, undo) => self.stall_on(error, undo)?,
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
            Outcome::LogStart { saved, is_deferred } => self.starts.saved(saved, is_deferred),
            Outcome::Deleted => self.graveyard.job_done(),
            Outcome::Settled => {}
            Outcome::BufferWritten => self.buffer_written(self.writing.0),
            Outcome::NoDescriptor => self.sync.defer_open(),
            Outcome::Cleaner(cleaner) => self.cleaning_done(cleaner),
            Outcome::Reloaded(loaded) => self.reload(*loaded),
        }
        Ok(())
    }

    fn saved(&mut self, saved: SavedUpTo) {
        self.stalls.succeeded(Work::Save);
        self.recovery.saved(&saved, &self.segments);
        if let Some(segment) = self.segment_mut(saved.segment) {
            if saved.sealed {
                segment.index = Index::of_files(saved.entries);
            } else if let Some(index) = segment.memory_mut() {
                index.saved(saved.entries);
            }
        }
        if saved.sealed {
            self.sealed.extend(&self.segments);
            self.retention_after_seal();
        }
    }

    /// Asks that all that is staged now becomes durable. Requests made while a sync runs share the next.
    pub fn request_sync(&mut self) {
        self.sync.want_all(self.staged, self.flushed);
    }

    pub(super) fn want_sync(&mut self, upto: Offset) {
        self.sync.want(upto, self.flushed);
    }

    /// The unscanned bytes that a background checkpoint may cover. The journal decides when deferred
    /// appends are written.
    #[must_use]
    pub fn checkpoint_bytes(&self) -> u64 {
        if self.writer.is_deferred() { 0 } else { self.unscanned_bytes() }
    }

    /// Asks for a checkpoint: data, indexes and producers durable up to what is staged now, after
    /// which [`Log::recovery_point`] stands there. See [`crate::checkpointer`].
    pub fn request_checkpoint(&mut self) {
        if self.is_cutting() || !self.recovery.needs_checkpoint(self.staged) {
            return;
        }
        let active = self.segments.last().expect("a log has a segment");
        self.recovery.queue(active, self.producers.snapshot(), false);
        self.want_sync(self.staged);
    }

    /// Whether nothing is staged, in flight or asked for.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let in_flight = self.writer.front != Front::Idle
            || self.sync.in_flight().is_some()
            || self.background_busy
            || self.writer.reservation.is_busy
            || self.writer.has_direct_write_in_flight()
            || self.is_cleaning();
        let asked = self.is_cutting()
            || !self.writer.staging.is_empty()
            || self.writer.direct_target().is_some()
            || self.writer.has_last_buffer()
            || self.sync.is_wanted()
            || self.recovery.has_saves()
            || self.is_saving_log_start()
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
        LogJob::sharing("close", Arc::clone(&self.dir), async move |syncs| {
            if let Some(error) = self.dead.take() {
                return Err(error);
            }
            let unwritten = self.writer.take_unwritten(self.writing.0);
            unwritten.map_or(Ok(()), |it| it.write(&self.writing.1))?;
            if self.side_files.begin_close(self.staged) {
                Settle { rules: None, ..self.settle() }.run(syncs).await?;
            }
            if let Some(tracker) = self.tracker() {
                tracker.sync_epochs_with(syncs).await?;
                tracker.stop_appending();
            }
            let unsynced = self.segments.iter().filter(|segment| segment.end > self.flushed);
            for files in unsynced.map(|segment| &segment.files) {
                let synced = files.sync_with(syncs).await;
                synced.map_err(|cause| failed("sync of", &files.path(LOG_SUFFIX), cause))?;
            }
            self.writer.journaled.take_pins().for_each(Pin::release);
            let active = self.segments.last_mut().expect("a log has a segment");
            active.add_last_time();
            let save = self.recovery.capture(active, self.producers.snapshot(), true);
            match self.recovery.prepare(save, &self.segments, self.high_watermark) {
                Some(mut save) => save.run(syncs).await.map(Outcome::Saved),
                None => Ok(Outcome::Settled),
            }
        })
    }

    /// Takes no more work: the directory failed.
    pub(super) fn die(&mut self, error: DirectoryFailed) -> DirectoryFailed {
        self.writer.staging.clear();
        self.writer.journaled.fail(&error);
        self.sync.cancel_requests();
        self.recovery.cancel_saves();
        self.dead.get_or_insert(error).clone()
    }
}
