//! The write buffer: small appends that the journal makes durable, collected for one write.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::{Front, Mark, Strategy, Writer};
use crate::format::epoch_checkpoint::EpochEntry;
use crate::format::journal::BLOCK;
use crate::log::pieces::Pieces;

/// The size of a buffer for the page cache.
pub(crate) const BUFFER_BYTES_MAX: usize = 32 << 10;
/// With its two partial blocks, a buffer for a direct write stays below 256 KiB. Larger writes gain
/// no throughput, and delay the journal's frames for longer.
const DIRECT_BUFFER_BYTES_MAX: usize = (256 << 10) - 2 * BLOCK;
/// The number of sizes that a log's first buffer for a direct write can have.
const PHASES: usize = 16;
/// The most appends that a buffer takes.
const APPENDS_MAX: usize = 128;
/// The memory that holds the batches of one append in the tail.
const PIECE_OVERHEAD_BYTES: usize = 96;
/// The memory of a deferred append beside its batches.
const APPEND_OVERHEAD_BYTES: usize = 256;

pub(super) fn first_direct_bytes(phase: u8) -> usize {
    DIRECT_BUFFER_BYTES_MAX / PHASES * (1 + usize::from(phase) % PHASES)
}

/// The memory of the deferred buffers of one journal.
#[derive(Debug, Default)]
pub(crate) struct DeferredBytes(Arc<AtomicUsize>);

impl DeferredBytes {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// See [`crate::log::deferred`].
#[derive(Debug)]
struct Deferred {
    /// The log's leader epochs, if the manifest lacks some.
    epochs: Option<Vec<EpochEntry>>,
    total: DeferredBytes,
    charged: usize,
}

impl Drop for Deferred {
    fn drop(&mut self) {
        self.total.0.fetch_sub(self.charged, Ordering::Relaxed);
    }
}

/// The batches themselves are at the end of the writer's tail. A buffer holds no file, so the file
/// cache does not limit how many logs have one.
#[derive(Debug)]
pub(super) struct Buffer {
    /// `None` for a busy log that nobody reads.
    deferred: Option<Box<Deferred>>,
    pub(super) start: Mark,
    appends: usize,
    bytes: usize,
    /// The log is about to close.
    is_last: bool,
    /// The direct write should start now, so that no append has to wait for it.
    is_full: bool,
    /// The buffer only lets the journal's write start before the write to the page cache.
    is_transient: bool,
}

impl Buffer {
    fn room(&self, limit: usize) -> usize {
        let used = self.bytes + self.appends * PIECE_OVERHEAD_BYTES;
        if self.appends < APPENDS_MAX { limit.saturating_sub(used) } else { 0 }
    }
}

/// Batches that the file of the active segment may lack.
#[derive(Debug)]
pub(in crate::log) struct Unwritten {
    pub(in crate::log) epochs: Option<Vec<EpochEntry>>,
    pub(in crate::log) position: u64,
    pub(in crate::log) chunks: Vec<Bytes>,
}

impl Writer {
    pub(in crate::log) fn has_buffer(&self) -> bool {
        self.buffer.is_some()
    }

    pub(in crate::log) fn is_deferred(&self) -> bool {
        matches!(self.buffer, Some(Buffer { deferred: Some(_), .. }))
    }

    /// The log's leader epochs, if the manifest lacks those of the buffered batches.
    pub(in crate::log) fn deferred_epochs(&self) -> Option<&Vec<EpochEntry>> {
        self.buffer.as_ref()?.deferred.as_ref()?.epochs.as_ref()
    }

    /// Whether the buffer should be written although it has room.
    pub(in crate::log) fn is_buffer_due(&self) -> bool {
        !self.staging.is_empty()
            || self.has_last_buffer()
            || matches!(self.buffer, Some(Buffer { is_transient: true, .. }))
            || (!self.is_deferred() && (self.is_unused() || self.has_page_cache_reader()))
    }

    /// As [`Self::is_buffer_due`] during direct writes, if the segment must be synced up to `wanted`.
    pub(in crate::log) fn is_direct_buffer_due(&self, wanted: Option<Offset>) -> bool {
        let is_due = |it: &Buffer| it.is_full || wanted > Some(it.start.offset);
        self.buffer.as_ref().is_some_and(|it| is_due(it) || self.is_buffer_due())
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffer.as_ref().map_or(0, |it| it.bytes)
    }

    /// The size that the buffer may have, if the journal has `share_bytes` of memory for it.
    pub(in crate::log) fn buffer_limit(&mut self, share_bytes: usize, is_busy: bool) -> usize {
        if let Some(bytes_min) = self.direct_bytes_min() {
            self.rate.offer(share_bytes, bytes_min);
        }
        match (self.is_direct(), is_busy) {
            (true, _) => share_bytes.min(DIRECT_BUFFER_BYTES_MAX),
            (false, true) => share_bytes.min(BUFFER_BYTES_MAX),
            (false, false) => 0,
        }
    }

    /// Makes the buffer due, because the log is about to close.
    pub(in crate::log) fn end_buffer(&mut self) {
        self.buffer.iter_mut().for_each(|buffer| buffer.is_last = true);
    }

    pub(in crate::log) fn has_last_buffer(&self) -> bool {
        matches!(self.buffer, Some(Buffer { is_last: true, .. }))
    }

    /// How much of the staged batches a buffer of `limit` bytes can still take.
    pub(super) fn buffer_room(&self, limit: usize) -> usize {
        // Before a write to the page cache, a further copy of a large batch costs more than it saves.
        let fits = self.staging.is_one_copy() || (self.is_direct() && self.staging.is_one_write());
        if fits { self.buffer.as_ref().map_or(limit, |it| it.room(limit)) } else { 0 }
    }

    pub(in crate::log) fn may_defer(&self, limit: usize) -> bool {
        (self.is_deferred() || self.tail.is_empty())
            && self.staging.next_bytes() < self.buffer_room(limit)
    }

    /// Moves the staged batches to a buffer of `limit` bytes. Returns the offset after them, and
    /// their size.
    pub(in crate::log) fn buffer_staged(
        &mut self,
        offset: Offset,
        limit: usize,
        how: Strategy,
    ) -> Option<(Offset, u32)> {
        let mut unit = self.take_staged()?;
        let buffer = self.buffer.get_or_insert(Buffer {
            deferred: None,
            start: Mark { offset, position: unit.position },
            appends: 0,
            bytes: 0,
            is_last: false,
            is_full: false,
            is_transient: false,
        });
        (buffer.appends, buffer.bytes) = (buffer.appends + 1, buffer.bytes + unit.bytes);
        buffer.is_transient |= how == Strategy::WriteAhead;
        if let Some(direct) = &self.direct {
            let is_early = direct.first_buffer_bytes.is_some_and(|it| it <= buffer.bytes);
            buffer.is_full |= is_early || buffer.room(limit) <= 2 * self.mean_write_bytes;
        }
        self.journaled.keep(offset, &unit, Strategy::Buffer);
        // A slice of a request would keep its whole network buffer in memory.
        let piece =
            if unit.chunks.len() == 1 { unit.chunks.pop()? } else { unit.chunks.concat().into() };
        self.tail.push((unit.segment, unit.position.into()), piece);
        Some((unit.end, unit.size()))
    }

    /// As [`Self::buffer_staged`], for a deferred buffer. `epochs` are the log's, if they changed.
    pub(in crate::log) fn defer_staged(
        &mut self,
        offset: Offset,
        epochs: Option<Vec<EpochEntry>>,
        total: &DeferredBytes,
    ) -> Option<(Offset, u32)> {
        debug_assert!(self.is_deferred() || !self.has_buffer());
        let (end, size) = self.buffer_staged(offset, BUFFER_BYTES_MAX, Strategy::Buffer)?;
        let deferred = self.buffer.as_mut()?.deferred.get_or_insert_with(|| {
            let total = DeferredBytes(Arc::clone(&total.0));
            Box::new(Deferred { epochs: None, total, charged: 0 })
        });
        let bytes =
            size as usize + APPEND_OVERHEAD_BYTES + epochs.as_deref().map_or(0, size_of_val);
        deferred.total.0.fetch_add(bytes, Ordering::Relaxed);
        deferred.charged += bytes;
        // The log moves an epoch's start up to the log start. The manifest needs the true one.
        for entry in epochs.into_iter().flatten() {
            entry.add_to(deferred.epochs.get_or_insert_default());
        }
        Some((end, size))
    }

    /// The write of a buffer whose file is open, in a log that is written up to `end`.
    pub(in crate::log) fn start_buffer_write(
        &mut self,
        segment: Offset,
        end: Offset,
    ) -> Option<(u64, Vec<Bytes>)> {
        let write = self.unwritten_chunks(segment)?;
        self.front = Front::Write { end, segment, bytes: 0 };
        Some(write)
    }

    /// A write to the page cache has succeeded, or a direct write has taken the batches.
    pub(in crate::log) fn buffer_written(&mut self, segment: Offset) {
        if let Some(buffer) = self.buffer.take() {
            self.tail.drop_from((segment, buffer.start.position.into()));
        }
    }

    pub(in crate::log) fn copy_unwritten(&self, segment: Offset) -> Option<Unwritten> {
        let (position, chunks) = self.unwritten_chunks(segment)?;
        Some(Unwritten { epochs: self.deferred_epochs().cloned(), position, chunks })
    }

    /// As [`Self::copy_unwritten`], and forgets the batches.
    pub(in crate::log) fn take_unwritten(&mut self, segment: Offset) -> Option<Unwritten> {
        let unwritten = self.copy_unwritten(segment)?;
        (self.buffer, self.direct, self.tail) = (None, None, Pieces::default());
        Some(unwritten)
    }
}
