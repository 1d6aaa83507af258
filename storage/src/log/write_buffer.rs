//! Collects the small appends of a log that nobody reads, so that one write takes many of them.
//!
//! Buffered batches count as written, and the journal makes them durable. They reach the segment
//! before any read, sync, roll or truncation, and when the log goes idle.

use std::io;

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::jobs::failed;
use super::log::Front;
use super::segment::Segment;
use super::staging::Unit;
use super::verify::Extent;
use super::{DirectoryFailed, Log, LogIo};
use crate::disk::FileRef;
use crate::disk::open_files::Lease;

/// The most appends that one write takes.
const CHUNKS_MAX: usize = 128;
/// How many ticks a read keeps a log from buffering.
const TICKS_AFTER_READ: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct WriteBuffer {
    chunks: Vec<Bytes>,
    bytes: usize,
    /// The segment, which stays open while there are chunks.
    file: Option<(FileRef, Lease)>,
    /// The offset and the segment position of the first chunk.
    start: Offset,
    position: u32,
    /// Batches before this offset are acknowledged without waiting for the journal.
    unbuffered_end: Offset,
    paused_ticks: u8,
    /// Ticks since the last append.
    idle_ticks: u8,
}

impl WriteBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn clear(&mut self) {
        (self.chunks, self.bytes, self.file) = (Vec::new(), 0, None);
    }

    pub(super) fn tick(&mut self) {
        self.paused_ticks = self.paused_ticks.saturating_sub(1);
        self.idle_ticks = self.idle_ticks.saturating_add(1);
    }

    /// Puts the buffered batches in front of a write.
    pub(super) fn prepend_to(&self, unit: &mut Unit) {
        if !self.is_empty() {
            unit.chunks.splice(..0, self.chunks.iter().cloned());
            unit.position = self.position;
        }
    }

    /// Blocks like an inline append.
    pub(super) fn write(&self) -> io::Result<()> {
        let Some((file, _)) = &self.file else { return Ok(()) };
        file.write_all_at(&self.chunks, self.position.into())
    }
}

impl Log {
    /// The offset after the last record that survives a process crash.
    #[must_use]
    pub fn crash_safe(&self) -> Offset {
        if self.buffer.is_empty() { self.written } else { self.durable().max(self.buffer.start) }
    }

    /// Keeps what is staged out of the write buffer. [`Log::crash_safe`] then reaches it
    /// without waiting for the journal.
    pub fn skip_write_buffer(&mut self) {
        self.buffer.unbuffered_end = self.staged;
    }

    /// Moves what is staged to the write buffer, if the buffer then holds less than `limit` bytes.
    pub(crate) fn buffer_staged(&mut self, limit: usize) -> bool {
        let WriteBuffer { chunks, bytes, unbuffered_end, paused_ticks, .. } = &self.buffer;
        let is_allowed = bytes + self.staging.bytes() < limit
            && chunks.len() < CHUNKS_MAX
            && *paused_ticks == 0
            && *unbuffered_end <= self.written
            && self.staging.is_one_copy()
            && self.is_journaling()
            && self.front == Front::Idle
            && self.sync_wanted.is_none()
            && self.refusal().is_none()
            && self.can_write_staged()
            && self.hold_file_for_buffer();
        let Some(mut unit) = is_allowed.then(|| self.staging.pop()).flatten() else { return false };
        let bytes = u32::try_from(unit.bytes).unwrap_or(u32::MAX);
        self.keep_for_journal(&unit, bytes);
        let buffer = &mut self.buffer;
        if buffer.is_empty() {
            (buffer.start, buffer.position) = (self.written, unit.position);
        }
        buffer.chunks.append(&mut unit.chunks);
        (buffer.bytes, buffer.idle_ticks) = (buffer.bytes + unit.bytes, 0);
        self.advance_written(unit.end, unit.segment, bytes);
        true
    }

    /// Returns false if the segment is closed, or too many logs hold their files already.
    fn hold_file_for_buffer(&mut self) -> bool {
        if self.buffer.file.is_none() {
            let files = &self.writing.1;
            self.buffer.file = files.lease().and_then(|it| Some((files.log_for_write()?, it)));
        }
        self.buffer.file.is_some()
    }

    pub(super) fn is_buffer_due(&self) -> bool {
        self.sync_wanted.is_some()
            || self.buffer.idle_ticks > 1
            || !self.is_journaling()
            || !self.staging.is_empty()
            || self.active_segment_offset() != self.writing.0
    }

    /// The write that empties the buffer. No other write may be in flight.
    pub(super) fn next_buffered_write(&mut self) -> Option<LogIo> {
        let (segment, file) = (self.writing.0, self.buffer.file.as_ref()?.0.clone());
        self.front = Front::Write { end: self.written, segment, bytes: 0 };
        let (pos, chunks) = (self.buffer.position.into(), self.buffer.chunks.clone());
        Some(LogIo::Write { file, pos, chunks })
    }

    /// Writes the buffer at once. A write in flight may have the same bytes, which is harmless.
    pub(super) fn write_buffered(&self) -> Result<(), DirectoryFailed> {
        self.buffer.write().map_err(|cause| failed("write to", &self.dir, cause))
    }

    /// Completes the segment for a reader. Later appends go through the disk engine, which keeps
    /// a slow disk from blocking the core again and again.
    pub(super) fn stop_buffering(&mut self) -> Result<(), DirectoryFailed> {
        self.buffer.paused_ticks = TICKS_AFTER_READ;
        self.write_buffered().map(|()| self.buffer.clear())
    }

    /// The part of a segment that its file holds.
    pub(super) fn extent_in_file(&self, segment: &Segment) -> Extent {
        let WriteBuffer { start, position, .. } = self.buffer;
        if self.buffer.is_empty() || segment.base != self.writing.0 {
            return segment.extent(self.written);
        }
        Extent { base: segment.base, end: start, size: position }
    }
}
