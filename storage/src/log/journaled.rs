//! A log's side of the journal: which writes are durable, and which frames the log still needs.

use std::collections::VecDeque;

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::io::Slot;
use super::jobs::{Outcome, failed};
use super::staging::Unit;
use super::{DirectoryFailed, Durability, Log, LogJob};
use crate::format::journal::Entry;
use crate::format::manifest::Offsets;
use crate::journal::Pin;

/// With this much data that is not durable, one sync of the segment costs less than a second copy.
const BYPASS_BYTES: u64 = 48 << 10;

/// Consecutive writes that become durable together.
#[derive(Debug)]
struct Pending {
    start: Offset,
    end: Offset,
    bytes: u64,
    /// The sequence of their frame; `None` if they bypass the journal.
    frame: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    start: Offset,
    position: u32,
    bytes: u32,
}

#[derive(Debug, Default)]
pub(super) struct Journaled {
    pub(super) is_enabled: bool,
    /// The end of the prefix that the journal and synced segments cover without a gap.
    end: Offset,
    /// The frames before this sequence are durable.
    durable_frames: u64,
    /// The last write and its batches, until the journal takes or declines it.
    write: Option<Write>,
    batches: Vec<Bytes>,
    pending: VecDeque<Pending>,
    /// Each pin is released when the segment is synced up to its offset.
    pins: VecDeque<(Offset, Pin)>,
}

impl Journaled {
    pub(super) fn is_pinned(&self) -> bool {
        !self.pins.is_empty()
    }

    /// Nothing that is not durable yet becomes durable through the journal.
    pub(super) fn cancel(&mut self) {
        self.write = None;
        self.batches.clear();
        self.pending.clear();
    }

    /// After a disk error, a successful sync proves nothing: the frames must stay until a restart.
    pub(super) fn fail(&mut self, error: &DirectoryFailed) {
        self.cancel();
        if !error.is_shortage() && error.damage().is_none() {
            self.pins.clear();
        }
    }
}

impl Log {
    /// Declares that the shell calls [`crate::journal::Journal::append`] after each write.
    pub fn use_journal(&mut self) {
        self.journaled.is_enabled = self.tracker.is_some();
    }

    pub(super) fn is_journaling(&self) -> bool {
        self.journaled.is_enabled && self.config.durability == Durability::Fsync
    }

    /// The offset after the last record that survives a power loss, in a segment or the journal.
    #[must_use]
    pub fn durable(&self) -> Offset {
        self.flushed.max(self.journaled.end)
    }

    /// Ensures that [`Log::durable`] will reach what was just staged.
    pub fn request_durability(&mut self) {
        if !self.is_journaling() {
            self.request_sync();
        }
    }

    /// Syncs the segment if the log needs the journal. Call this before closing the log, too.
    pub fn release_journal(&mut self) {
        if self.journaled.is_pinned() {
            self.want_sync(self.written);
        }
    }

    /// The job that releases the journal for a log that went offline. No work may be in flight.
    pub fn last_sync(&mut self) -> Option<LogJob> {
        self.journaled.cancel();
        let is_needed = self.journaled.is_pinned() || !self.buffer.is_empty();
        let tracker = self.tracker.clone().filter(|_| is_needed)?;
        let buffer = std::mem::take(&mut self.buffer);
        let pins = std::mem::take(&mut self.journaled.pins);
        let (files, flushed) = (self.writing.1.clone(), self.written);
        Some(LogJob::new("last sync", Slot::Back, move || {
            buffer.write().map_err(|cause| failed("write to", &tracker.home.dir, cause))?;
            files.sync().map_err(|cause| failed("sync of", &tracker.home.dir, cause))?;
            tracker.offsets.raise(Offsets { flushed, ..Offsets::default() });
            pins.into_iter().for_each(|(_, pin)| pin.release());
            Ok(Outcome::Settled)
        }))
    }

    pub(super) fn keep_for_journal(&mut self, unit: &Unit, bytes: u32) {
        self.journaled.write = Some(Write { start: self.written, position: unit.position, bytes });
        self.journaled.batches.clone_from(&unit.chunks);
    }

    /// The entry, the batches and the size of the write that has just completed.
    pub(crate) fn completed_write(&self) -> Option<(Entry, &[Bytes], u32)> {
        let write = self.journaled.write.filter(|write| write.start < self.written)?;
        let tracker = self.tracker.as_ref()?;
        let (topic_id, generation) = tracker.offsets.identity();
        let (partition, position) = (tracker.home.partition.partition, write.position);
        let (durable, segment) = (self.durable(), self.writing.0);
        let entry = Entry { topic_id, partition, generation, durable, segment, position };
        Some((entry, &self.journaled.batches, write.bytes))
    }

    pub(crate) fn prefers_own_sync(&self) -> bool {
        let Journaled { write, pending, .. } = &self.journaled;
        let earlier: u64 = pending.iter().map(|it| it.bytes).sum();
        earlier + write.map_or(0, |write| u64::from(write.bytes)) >= BYPASS_BYTES
    }

    pub(crate) fn bypass_journal(&mut self) {
        self.add_pending(None);
        self.want_sync(self.written);
    }

    /// The completed write is in this frame. Returns whether it is the log's first entry there.
    pub(crate) fn journaled(&mut self, frame: u64, pin: impl FnOnce() -> Pin) -> bool {
        match self.journaled.pins.back_mut() {
            Some((end, _)) if Some(*end) > self.syncing => *end = self.written,
            _ => self.journaled.pins.push_back((self.written, pin())),
        }
        self.add_pending(Some(frame))
    }

    fn add_pending(&mut self, frame: Option<u64>) -> bool {
        let Journaled { write, batches, pending, .. } = &mut self.journaled;
        let Some(Write { start, bytes, .. }) = write.take() else { return false };
        let (end, bytes) = (self.written, u64::from(bytes));
        batches.clear();
        match pending.back_mut() {
            Some(last)
                if last.frame == frame && last.end == start && Some(start) > self.syncing =>
            {
                (last.end, last.bytes) = (end, last.bytes + bytes);
                false
            }
            _ => {
                pending.push_back(Pending { start, end, bytes, frame });
                true
            }
        }
    }

    pub(crate) fn frames_durable(&mut self, before: u64) {
        self.journaled.durable_frames = before;
        self.advance_durable();
    }

    /// Call after a frame became durable or the segment was synced.
    pub(super) fn advance_durable(&mut self) {
        let Journaled { end, durable_frames, pending, pins, .. } = &mut self.journaled;
        let mut durable = self.flushed.max(*end);
        while let Some(done) = pending.pop_front_if(|next| {
            let is_journaled = next.frame.is_some_and(|frame| frame < *durable_frames);
            next.end <= durable || (is_journaled && next.start <= durable)
        }) {
            durable = durable.max(done.end);
        }
        *end = durable;
        while let Some((_, pin)) = pins.pop_front_if(|(end, _)| *end <= self.flushed) {
            pin.release();
        }
        if let (Some(tracker), None, true) = (&self.tracker, self.cut, durable > self.flushed) {
            tracker.offsets.set_journaled(durable);
        }
    }
}
