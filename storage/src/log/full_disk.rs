//! How a [`Log`] waits for space on a full disk, and how it gives space back.

use std::sync::Arc;

use protocol_compat::ids::Timestamp;

use super::io::Undo;
use super::stalls::Work;
use super::write::journaled::Pin;
use super::{DirectoryFailed, IoBudget, Log};

impl Log {
    /// Makes a full disk or quota a state of this log, and no failure. The log then serves reads,
    /// rejects appends, and retries after each [`Log::tick`]. Only a truncation, the renames of a
    /// compaction and the close still fail, and the log can be opened again afterwards.
    ///
    /// The log preallocates only the space that `budget` grants.
    pub fn wait_for_space(&mut self, budget: Arc<dyn IoBudget>) {
        self.stalls.enable(budget);
    }

    /// Call after a tick, to keep staged batches and index files from taking the last free space.
    pub fn postpone_stalled_work(&mut self) {
        self.stalls.postpone(Work::Save);
        if !self.writer.staging.is_empty() {
            self.stalls.postpone(Work::Append);
        }
    }

    /// The error because of which appends wait for space, if they do.
    #[inline]
    #[must_use]
    pub fn append_stall(&self) -> Option<&DirectoryFailed> {
        self.stalls.append_error()
    }

    /// The error because of which any work waits for space. The log does not become idle meanwhile.
    #[must_use]
    pub fn stall(&self) -> Option<&DirectoryFailed> {
        self.stalls.error()
    }

    /// Returns the error of each attempt that found the disk full, once.
    #[inline]
    pub fn take_space_error(&mut self) -> Option<DirectoryFailed> {
        self.stalls.take_error()
    }

    /// As [`Log::release_journal`], for a log whose files will be deleted. Work that waits for space
    /// is dropped, because only the deletion may free that space. Call until the log is idle.
    pub fn prepare_discard(&mut self) {
        self.tracker().inspect(|tracker| tracker.discard());
        self.release_journal();
        if let Some(error) = self.stalls.error().cloned() {
            self.writer.journaled.take_pins().for_each(Pin::release);
            self.stalls = self.stalls.restarted();
            self.die(error);
        }
        if self.dead.is_some() {
            self.drop_cleaning();
        }
    }

    /// As [`Log::start_retention_with`], and removes the files of deleted segments without a delay
    /// until the next ordinary pass. The active segment gives back what it has preallocated.
    pub fn start_urgent_retention(&mut self, now: Timestamp, may_roll: impl FnOnce() -> bool) {
        self.graveyard.is_urgent = true;
        self.run_retention(now, may_roll);
        let is_overallocated = self.segment_mut(self.writing.0).is_some_and(|it| it.reserved > 0);
        self.writer.reservation.is_unwanted = is_overallocated;
    }

    /// Whether [`Log::next_io`] has work that frees space.
    #[must_use]
    pub fn is_freeing_space(&self) -> bool {
        !self.is_idle() || self.graveyard.has_renamed() || self.writer.reservation.is_unwanted
    }

    /// The bytes in the segment that gets the next batch.
    #[must_use]
    pub fn active_segment_bytes(&self) -> u64 {
        self.segments.last().map_or(0, |segment| segment.size.into())
    }

    /// Takes a failed attempt back, so that it is repeated after the next tick.
    pub(super) fn stall_on(
        &mut self,
        error: DirectoryFailed,
        undo: Undo,
    ) -> Result<(), DirectoryFailed> {
        if !self.stalls.waits_after(&error) {
            return Err(self.die(error));
        }
        let is_void = self.dead.is_some() || self.is_cutting();
        match undo {
            Undo::Nothing => self.stalls.pause(Work::Append, error),
            Undo::Write(unit) => {
                unit.into_iter().filter(|_| !is_void).for_each(|it| self.writer.put_back(it));
                self.stalls.pause(Work::Append, error);
            }
            Undo::Settle(unsettled) => {
                self.side_files.put_back(unsettled);
                self.stalls.pause(Work::Append, error);
            }
            Undo::Sync => self.stalls.pause(Work::Sync, error),
            Undo::Save(save) => {
                self.stalls.pause(Work::Save, error);
                if !is_void {
                    self.recovery.put_back(*save);
                    self.retention_after_seal();
                }
            }
        }
        Ok(())
    }
}
