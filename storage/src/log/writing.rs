//! The write side of [`Log`]: turns the decisions of its [`Writer`](super::write::Writer) into work
//! for the shell, and moves the log's offsets with the results.

use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::io::{Outcome, Slot, Undo};
use super::jobs;
use super::pieces::IoBudget;
use super::segment::Segment;
use super::stalls::Work;
use super::verify::Extent;
use super::write::journaled::Pin;
use super::write::{Front, LogState, Mark, Opened, Strategy, reservation};
use super::{DirectoryFailed, Durability, Log, LogIo, LogJob};
use crate::disk::Op;
use crate::failure::{failed, is_disk_full};
use crate::format::journal::Entry;
use crate::format::names::LOG_SUFFIX;
use crate::mutation::Safeguard;

/// The terms on which a journal takes a log's staged batches before their segment does.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BufferOffer {
    /// The memory for this log's write buffer.
    pub(crate) share_bytes: usize,
    /// The journal writes so much that batches may stay in a buffer for the page cache.
    pub(crate) is_busy: bool,
    /// The journal would start its write at once.
    pub(crate) is_lone: bool,
}

impl Log {
    pub(super) fn strategy(&self, buffer_bytes: usize) -> Strategy {
        self.writer.strategy(self.write_state(), buffer_bytes)
    }

    fn write_state(&self) -> LogState {
        let is_durable = self.config.durability == Durability::Fsync;
        LogState { is_durable, written: self.written, is_lone: false }
    }

    /// Whether the segment that is written to gets no more batches.
    fn is_segment_complete(&self) -> bool {
        self.active_segment_offset() != self.writing.0
            && self.writer.staging.next_segment() != Some(self.writing.0)
    }

    /// A job that appends wait for. The log asks for it again if it finds the disk full.
    fn front_job(
        &mut self,
        name: &'static str,
        run: impl FnOnce() -> Result<Outcome, DirectoryFailed> + Send + 'static,
    ) -> LogIo {
        self.writer.front = Front::Job;
        let run = || run().or_else(|error| Outcome::or_fail(error, Undo::Nothing));
        LogIo::Job(LogJob::new(name, Slot::Front, run))
    }

    /// The next write to the page cache, or the job that must precede the next write.
    pub(super) fn next_front(&mut self) -> Option<LogIo> {
        if self.writer.front != Front::Idle || self.stalls.is_paused(Work::Append) {
            return None;
        }
        let (can_write, how) = (self.can_write_staged(), self.strategy(0));
        if self.writer.is_direct() {
            if how != Strategy::Direct || self.is_segment_complete() {
                return self.end_direct_writes();
            }
        } else if self.writer.has_buffer() && (!can_write || how == Strategy::Direct) {
            let is_due = self.writer.is_buffer_due() || self.sync.is_wanted();
            return (is_due || self.is_segment_complete() || !self.is_journaling())
                .then(|| self.buffer_write())?;
        }
        if !self.writer.staging.is_empty() && !self.side_files.is_settled() {
            // A direct write counts as flushed, which an unsynced epoch forbids.
            let is_epoch_only =
                self.side_files.is_settled_but_for_epochs() && !self.writer.is_direct();
            let (undo, settle) = (Undo::Settle(self.side_files.unsettled()), self.settle());
            let outcome = |result| match result {
                Ok(()) => Ok(Outcome::Settled),
                Err(error) => Outcome::or_fail(error, undo),
            };
            if is_epoch_only {
                return Some(self.front_job("settle", move || outcome(settle.start_epoch())));
            }
            self.writer.front = Front::Job;
            let run = async move |syncs: &_| outcome(settle.run(syncs).await);
            return Some(LogIo::Job(LogJob::sharing("settle", Arc::clone(&self.dir), run)));
        }
        match (self.writer.is_direct(), can_write) {
            (true, _) => None,
            (false, false) => self.next_roll(),
            (false, true) if how == Strategy::Direct => self.start_direct_writes(),
            // The sync that further writes wait for needs an empty buffer.
            (false, true) if self.writer.has_gathered_enough(self.written) => self.buffer_write(),
            (false, true) => {
                let Some(file) = self.writing.1.log_for_write() else { return self.next_open() };
                let (pos, chunks) = self.writer.start_write(self.written, how)?;
                Some(LogIo::Write { file, pos, chunks })
            }
        }
    }

    fn can_write_staged(&self) -> bool {
        self.writer.staging.next_segment() == Some(self.writing.0)
            && self.side_files.is_settled()
            && !self.writer.is_deferred()
    }

    /// Reopens the segment that is written to. The outcome does not hold the file, so that the
    /// outcomes that wait for a busy core cannot exhaust the descriptors.
    fn next_open(&mut self) -> Option<LogIo> {
        if !self.sync.take_open_turn() {
            return None;
        }
        let files = Arc::clone(&self.writing.1);
        Some(self.front_job("open", move || match files.open_log() {
            Ok(_) => Ok(Outcome::Settled),
            Err(cause) => match failed("opening of", &files.path(LOG_SUFFIX), files.explain(cause))
            {
                error if error.is_shortage() => Ok(Outcome::NoDescriptor),
                error => Err(error),
            },
        }))
    }

    fn next_roll(&mut self) -> Option<LogIo> {
        let next = self.segments.iter().rev().take_while(|segment| !segment.created).last()?;
        if self.writer.journaled.is_pinned() {
            // Replay restores only the newest segment.
            self.release_journal();
            return None;
        }
        let (files, unsynced) = (next.files.clone(), self.unsynced_before_gaps());
        // What filled a segment will fill the next.
        let last = self.segment_index(self.writing.0).map_or(0, |at| self.segments[at].reserved);
        let reserve = last.min(reservation::STEP_MAX).min(u64::from(self.config.segment_bytes));
        let reserve =
            if reserve > 0 && self.stalls.take_spare_space(reserve) { reserve } else { 0 };
        Some(self.front_job("roll", move || {
            jobs::sync_segments(&unsynced)?;
            jobs::roll(&files, reserve).map(Outcome::Rolled)
        }))
    }

    /// The write ended. `written` moves to its end.
    ///
    /// # Errors
    /// The write failed: the directory goes offline, this log takes no more work. For a full disk,
    /// see [`Log::wait_for_space`].
    pub fn write_done(&mut self, result: io::Result<()>) -> Result<(), DirectoryFailed> {
        let Front::Write { end, segment, bytes } = std::mem::take(&mut self.writer.front) else {
            debug_assert!(false, "no write was out");
            return Ok(());
        };
        if let Err(cause) = result
            && !(is_disk_full(&cause) && Safeguard::RewriteAfterFullDisk.is_disabled())
        {
            let position = self.segment_mut(segment).map_or(0, |it| it.written);
            let unit = self.writer.take_failed_write((segment, position), end);
            return self.stall_on(self.write_error(cause), Undo::Write(unit));
        }
        self.writer.write_succeeded();
        self.buffer_written(segment);
        self.advance_written((end, bytes));
        Ok(())
    }

    pub(super) fn buffer_written(&mut self, segment: Offset) {
        self.stalls.succeeded(Work::Append);
        self.writer.buffer_written(segment);
    }

    fn write_error(&self, cause: io::Error) -> DirectoryFailed {
        failed("write to", &self.writing.1.path(LOG_SUFFIX), cause)
    }

    pub(super) fn advance_written(&mut self, (end, bytes): (Offset, u32)) {
        self.written = end;
        self.size_bytes += u64::from(bytes);
        if let Some(segment) = self.segment_mut(self.writing.0) {
            segment.written += bytes;
        }
    }

    /// The offset after the last record that survives a process crash.
    #[must_use]
    pub fn crash_safe(&self) -> Offset {
        self.writer.unwritten().map_or(self.written, |start| self.durable().max(start.offset))
    }

    /// Sends what is staged to the page cache. [`Log::crash_safe`] then reaches it without waiting
    /// for the disk, unless the journal defers the append.
    pub fn skip_write_buffer(&mut self) {
        self.writer.respond_early(self.staged);
    }

    /// The part of a segment that its file holds.
    pub(super) fn extent_in_file(&self, segment: &Segment) -> Extent {
        match self.writer.unwritten().filter(|_| segment.base == self.writing.0) {
            Some(Mark { offset, position }) => {
                Extent { base: segment.base, end: offset, size: position }
            }
            None => segment.extent(self.written),
        }
    }

    pub(super) fn may_buffer(&self) -> bool {
        // A sync waits for an empty buffer, but a direct write does not wait for later appends.
        self.writer.front == Front::Idle
            && (self.writer.is_direct() || !self.sync.is_wanted())
            && self.refusal().is_none()
    }

    /// Moves what is staged to the write buffer. A buffer for the page cache at first needs an open
    /// segment: the appends to a closed one can be deferred instead.
    pub(crate) fn buffer_staged(&mut self, offer: BufferOffer) -> bool {
        if !self.can_write_staged() {
            return false;
        }
        let limit = self.writer.buffer_limit(offer.share_bytes, offer.is_busy);
        let how =
            self.writer.strategy(LogState { is_lone: offer.is_lone, ..self.write_state() }, limit);
        let is_allowed = matches!(how, Strategy::Buffer | Strategy::WriteAhead)
            && self.may_buffer()
            && (self.writer.has_buffer() || self.is_direct() || self.writing.1.log().is_some());
        let buffered = is_allowed.then(|| self.writer.buffer_staged(self.written, limit, how));
        buffered.flatten().map(|appended| self.advance_written(appended)).is_some()
    }

    /// Whether the next work is to write a buffer that no append has used for a whole tick.
    #[must_use]
    pub fn has_idle_write_buffer(&self) -> bool {
        self.writer.has_buffer() && !self.writer.is_deferred() && self.writer.is_unused()
    }

    /// The write that empties the buffer. No other write may be in flight.
    pub(super) fn buffer_write(&mut self) -> Option<LogIo> {
        if !self.writer.has_buffer() {
            return None;
        }
        let file = if self.writer.is_deferred() { None } else { self.writing.1.log_for_write() };
        let Some(file) = file else { return self.buffer_write_job() };
        let (pos, chunks) = self.writer.start_buffer_write(self.writing.0, self.written)?;
        Some(LogIo::Write { file, pos, chunks })
    }

    /// The job that opens the segment and writes the buffer, which readers use until the job ends.
    fn buffer_write_job(&mut self) -> Option<LogIo> {
        let (unwritten, files) =
            (self.writer.copy_unwritten(self.writing.0)?, Arc::clone(&self.writing.1));
        let write = move || unwritten.write(&files);
        self.writer.front = Front::Job;
        let outcome = |result| match result {
            Ok(()) => Ok(Outcome::BufferWritten),
            Err(error) => Outcome::or_fail(error, Undo::Nothing),
        };
        Some(LogIo::Job(LogJob::retrying("write", (Slot::Front, false), write, outcome)))
    }

    /// Reserves space when the active segment comes near the end of what it has.
    pub(super) fn next_reservation(&mut self) -> Option<LogIo> {
        if self.writer.reservation.is_busy {
            return None;
        }
        if self.writer.reservation.is_unwanted {
            return self.release_reservation();
        }
        let limit = self.config.segment_bytes;
        let job = if let Some(file) = self.writer.direct_file() {
            if self.strategy(0) != Strategy::Direct || self.is_segment_complete() {
                return None;
            }
            let Some(space) = self.writer.take_direct_space(limit) else {
                return self.next_front();
            };
            LogJob::new("reserve", Slot::Ahead, move || {
                Ok(Outcome::Extended(jobs::extend(&*file, space.clone()).ok().map(|()| space.end)))
            })
        } else if self.config.durability == Durability::PageCache {
            let at = self.segment_index(self.writing.0)?;
            let segment = &mut self.segments[at];
            let (written, reserved) = (segment.written.into(), segment.reserved);
            let range = self.writer.reservation.next_range(written, reserved, limit.into())?;
            let file = segment.files.log()?;
            if !self.stalls.take_spare_space(range.end - range.start) {
                return None;
            }
            (segment.reserved, segment.overallocated) = (range.end, true);
            LogJob::new("reserve", Slot::Ahead, move || {
                let reserved = file.reserve(range.start, range.end - range.start);
                if let Err(error) = &reserved {
                    tracing::debug!(%error, "failed to preallocate segment space");
                }
                Ok(Outcome::Reserved(reserved.is_ok()))
            })
        } else {
            return None;
        };
        self.writer.reservation.is_busy = true;
        Some(LogIo::Job(job))
    }

    /// The job that frees the space after the end of the file. No write runs meanwhile.
    fn release_reservation(&mut self) -> Option<LogIo> {
        if self.writer.front != Front::Idle {
            return None;
        }
        self.writer.reservation.is_unwanted = false;
        self.segment_mut(self.writing.0)?.reserved = 0;
        let files = Some(Arc::clone(&self.writing.1)).filter(|_| !self.writer.is_direct())?;
        Some(self.front_job("release", move || {
            if let Err(error) = files.open_log().and_then(|file| file.set_len(file.size()?)) {
                tracing::debug!(%error, "failed to release preallocated segment space");
            }
            Ok(Outcome::Settled)
        }))
    }
}

/// Direct writes. They start in a synced segment and end with a truncation of its spare space, so
/// no write to the page cache overlaps them.
impl Log {
    /// Lets writes bypass the page cache while their mean size is at least `bytes_min`. The shell
    /// must then call [`Log::next_direct_piece`].
    pub fn use_direct_writes(&mut self, budget: Arc<dyn IoBudget>, bytes_min: usize) {
        if self.tracker().is_some() {
            self.writer.use_direct_writes(budget, bytes_min);
        }
    }

    /// Keeps appends in the page cache for the next few ticks, so that readers find them there.
    pub fn pause_direct_writes(&mut self) {
        self.writer.pause_direct_writes();
    }

    /// Whether appends go into space that was preallocated for direct writes.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.writer.is_direct()
    }

    fn start_direct_writes(&mut self) -> Option<LogIo> {
        if self.flushed < self.written
            || self.sync.in_flight().is_some()
            || self.writer.reservation.is_busy
        {
            self.want_sync(self.written);
            return None;
        }
        let Some(space) = self.writer.take_direct_space(self.config.segment_bytes) else {
            return self.next_front();
        };
        self.set_overallocated(true);
        let (files, offset) = (Arc::clone(&self.writing.1), self.written);
        let open = move || jobs::open_direct(&files, offset, space).map(Outcome::Direct);
        Some(self.front_job("direct", open))
    }

    fn set_overallocated(&mut self, is_overallocated: bool) {
        if let Some(segment) = self.segment_mut(self.writing.0) {
            (segment.reserved, segment.overallocated) = (0, is_overallocated);
        }
    }

    /// Takes the outcome of the job of [`Self::start_direct_writes`].
    pub(super) fn direct_opened(&mut self, opened: Option<Opened>) {
        let Some(opened) = opened else { return self.writer.pause_direct_writes() };
        // A reader gets these bytes from the tail or from the disk.
        self.writing.1.edit_unverified(|it| it.insert(opened.end.position.into()..u64::MAX));
        let phase = self.entry_at(0).map_or(0, |Entry { topic_id, partition, .. }| {
            topic_id.0.as_bytes()[15].wrapping_add(partition.0.to_le_bytes()[0])
        });
        self.writer.start_direct(opened, phase);
    }

    /// The job that returns the segment to the page cache, once its direct writes have completed.
    pub(super) fn end_direct_writes(&mut self) -> Option<LogIo> {
        let Opened { file, end, .. } = self.writer.end_direct()?;
        let (size, path) = (u64::from(end.position), self.writing.1.path(LOG_SUFFIX));
        self.set_overallocated(false);
        self.writing.1.edit_unverified(|ranges| ranges.remove(&(size..u64::MAX)));
        // The log has forgotten the file by now, so the job cannot be repeated.
        self.writer.front = Front::Job;
        Some(LogIo::Job(LogJob::new("trim", Slot::Front, move || {
            let trimmed = file.handle().set_len(size).and_then(|()| file.handle().sync_data());
            trimmed.map(|()| Outcome::Settled).map_err(|it| failed("truncation of", &path, it))
        })))
    }

    /// Whether the next direct write could start, but is so small that it gains from waiting for
    /// those of other logs.
    #[must_use]
    pub fn has_small_direct_write(&self) -> bool {
        self.writer.has_small_direct_write() && self.writer.direct_target().is_none()
    }

    /// The next direct write and its id for [`Log::direct_write_done`]. Call until `None`, before
    /// [`Log::next_io`]. [`Log::written`] advances at once, and readers get the batches from memory.
    ///
    /// With `piece_bytes`, a large append reaches the disk in pieces of that size, one at a time,
    /// so that the writes of other logs wait for at most one of them.
    pub fn next_direct_piece(&mut self, piece_bytes: Option<usize>) -> Option<(u8, Op)> {
        if !self.writer.is_direct() || self.dead.is_some() || self.stalls.is_paused(Work::Append) {
            return None;
        }
        while self.writer.front == Front::Idle
            && let takes_staged = self.can_write_staged()
            && (takes_staged || self.writer.is_direct_buffer_due(self.sync.wanted_end()))
            && self.strategy(0) == Strategy::Direct
            && let Some(appended) =
                self.writer.queue_direct((self.writing.0, self.written), takes_staged)
        {
            self.advance_written(appended);
            if Safeguard::DirectAcknowledgement.is_disabled() {
                self.writer.journaled.assume_durable(self.written);
            }
        }
        self.writer.next_direct_write(piece_bytes)
    }

    /// A direct write ended. [`Log::flushed`] moves over the appends that are complete.
    ///
    /// # Errors
    /// As for [`Log::write_done`].
    pub fn direct_write_done(
        &mut self,
        id: u8,
        result: io::Result<()>,
    ) -> Result<(), DirectoryFailed> {
        let durable = self.writer.direct_write_done(self.writing.0, id, result.is_ok());
        if let Err(cause) = result {
            return self.stall_on(self.write_error(cause), Undo::Nothing);
        }
        if let Some(durable) = durable.filter(|_| self.dead.is_none()) {
            self.advance_flushed(durable);
        }
        Ok(())
    }
}

/// The log's side of the journal.
impl Log {
    /// Declares that the shell calls [`crate::journal::Journal::append`] after each write.
    pub fn use_journal(&mut self) {
        self.writer.journaled.is_enabled = self.tracker().is_some();
    }

    /// On a disk with known limits, sets the size from which a sync of the segment costs less than
    /// a second copy in the journal, and the size from which writes wait for that sync.
    #[inline]
    pub fn set_sync_bytes(&mut self, bytes: [Option<NonZeroU32>; 2]) {
        self.writer.set_sync_bytes(bytes);
    }

    /// While its disk is saturated, a log with enough in flight leaves the journal altogether.
    #[inline]
    pub fn gather_appends(&mut self, gathers: bool) {
        self.writer.gathers = gathers;
    }

    /// The bytes that producers wait for, if the sync that makes them durable could start now.
    #[must_use]
    pub fn gathered_bytes(&self) -> usize {
        let is_due = self.sync.is_wanted() && self.sync.in_flight().is_none();
        if is_due { self.writer.journaled.bypassed_bytes() } else { 0 }
    }

    /// While a sync is held, [`Log::next_io`] does not start it, and appends gather for it.
    #[inline]
    pub fn hold_sync(&mut self, is_held: bool) {
        self.sync.hold(is_held);
    }

    /// Returns whether the log may continue in a journal that is [replayed later]. Until then the
    /// shell must give it to no journal, and call [`Log::bypass_journal`] after each write.
    ///
    /// [replayed later]: crate::journal::Journal::path
    pub fn leave_journal(&mut self) -> bool {
        if self.writer.journaled.is_pinned() && !Safeguard::JournalHandover.is_disabled() {
            self.release_journal();
            return false;
        }
        // The next journal has its own sequences.
        self.writer.journaled.set_durable_frames(0);
        true
    }

    fn is_journaling(&self) -> bool {
        self.writer.journaled.is_enabled && self.config.durability == Durability::Fsync
    }

    /// The offset after the last record that survives a power loss, in a segment or the journal.
    #[must_use]
    pub fn durable(&self) -> Offset {
        self.flushed.max(self.writer.journaled.end())
    }

    /// Ensures that [`Log::durable`] will reach what was just staged.
    pub fn request_durability(&mut self) {
        if !self.is_journaling() {
            self.request_sync();
        }
    }

    /// Syncs the segment if the log needs the journal. Call this or [`Log::prepare_close`] before
    /// closing the log, too.
    pub fn release_journal(&mut self) {
        if self.writer.journaled.is_pinned() {
            self.want_sync(self.written);
        }
    }

    /// As [`Log::release_journal`] if [`Log::close`] follows. If the journal has made everything
    /// durable, the sync is left to that job, which can share it with other logs.
    pub fn prepare_close(&mut self) {
        if self.durable() < self.staged {
            self.release_journal();
        }
        self.writer.end_buffer();
    }

    /// The job that releases the journal for a log that went offline. No work may be in flight.
    pub fn last_sync(&mut self) -> Option<LogJob> {
        self.writer.journaled.cancel();
        let is_needed = self.writer.journaled.is_pinned() || self.writer.unwritten().is_some();
        let write = is_needed.then(|| self.last_write())??;
        let pins = self.writer.journaled.take_pins();
        let waits_for_space = self.stalls.is_enabled();
        Some(LogJob::retrying("last sync", (Slot::Back, waits_for_space), write, move |written| {
            written.map(|()| pins.for_each(Pin::release)).map(|()| Outcome::Settled)
        }))
    }

    /// The entry, the batches and the size of the write that has just completed.
    pub(crate) fn completed_write(&self) -> Option<(Entry, &[Bytes], u32)> {
        let (write, batches) = self.writer.completed_write(self.written)?;
        Some((self.entry_at(write.position)?, batches, write.bytes))
    }

    pub(super) fn entry_at(&self, position: u32) -> Option<Entry> {
        let tracker = self.tracker()?;
        let (topic_id, generation) = tracker.offsets.identity();
        let partition = tracker.home.partition.partition;
        let (durable, segment) = (self.durable(), self.writing.0);
        Some(Entry { topic_id, partition, generation, durable, segment, position })
    }

    pub(crate) fn prefers_own_sync(&self) -> bool {
        let completed = self.writer.journaled.completed(self.written);
        completed.is_some_and(|(write, _)| write.strategy == Strategy::Sync)
    }

    /// The offset that `flushed` reaches with the sync or the direct writes that have started.
    fn flush_target(&self) -> Option<Offset> {
        self.sync.in_flight().or_else(|| self.writer.direct_target())
    }

    /// Makes the write that has just completed durable by a sync of its segment.
    pub fn bypass_journal(&mut self) {
        if self.writer.journaled.completed(self.written).is_some() {
            self.writer.journaled.add_pending(None, self.written, self.flush_target());
            self.want_sync(self.written);
        }
    }

    /// The completed write is in this frame. Returns whether it is the log's first entry there.
    pub(crate) fn journaled(&mut self, frame: u64, pin: impl FnOnce() -> Pin) -> bool {
        self.writer.journaled.pin(self.written, self.flush_target(), pin);
        self.writer.journaled.add_pending(Some(frame), self.written, self.flush_target())
    }

    pub(crate) fn frames_durable(&mut self, before: u64) {
        self.writer.journaled.set_durable_frames(before);
        self.advance_durable();
    }

    /// Call after a frame became durable or the segment was synced.
    pub(super) fn advance_durable(&mut self) {
        let durable = self.writer.journaled.advance(self.flushed);
        if let Some(tracker) =
            self.tracker().filter(|_| durable > self.flushed && !self.is_cutting())
        {
            tracker.offsets.set_journaled(durable);
        }
    }
}
