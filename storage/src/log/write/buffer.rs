//! The write buffer: small appends that the journal makes durable, collected for one write.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::{Front, Mark, Writer};
use crate::disk::FileRef;
use crate::disk::open_files::Lease;
use crate::format::epoch_checkpoint::EpochEntry;
use crate::log::pieces::Pieces;

/// The most appends that a buffer takes.
const APPENDS_MAX: usize = 128;
/// The memory of a deferred append beside its batches.
const APPEND_OVERHEAD_BYTES: usize = 256;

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

#[derive(Debug)]
enum Destination {
    /// The segment of a busy log that nobody reads. It stays open.
    Open {
        file: FileRef,
        _lease: Lease,
    },
    Deferred(Box<Deferred>),
}

/// The batches themselves are at the end of the writer's tail.
#[derive(Debug)]
pub(super) struct Buffer {
    destination: Destination,
    pub(super) start: Mark,
    appends: usize,
    bytes: usize,
}

/// Batches that the file of the active segment may lack.
#[derive(Debug)]
pub(in crate::log) struct Unwritten {
    pub(in crate::log) file: Option<FileRef>,
    pub(in crate::log) epochs: Option<Vec<EpochEntry>>,
    pub(in crate::log) position: u64,
    pub(in crate::log) chunks: Vec<Bytes>,
}

impl Writer {
    pub(in crate::log) fn has_buffer(&self) -> bool {
        self.buffer.is_some()
    }

    pub(in crate::log) fn is_deferred(&self) -> bool {
        matches!(self.buffer, Some(Buffer { destination: Destination::Deferred(_), .. }))
    }

    /// The log's leader epochs, if the manifest lacks those of the buffered batches.
    pub(in crate::log) fn deferred_epochs(&self) -> Option<&Vec<EpochEntry>> {
        match &self.buffer.as_ref()?.destination {
            Destination::Open { .. } => None,
            Destination::Deferred(deferred) => deferred.epochs.as_ref(),
        }
    }

    /// Whether the buffer should be written although it has room.
    pub(in crate::log) fn is_buffer_due(&self) -> bool {
        !self.staging.is_empty()
            || (!self.is_deferred() && (self.is_unused() || self.is_being_read()))
    }

    /// How much of the staged batches a buffer of `limit` bytes can still take.
    pub(super) fn buffer_room(&self, limit: usize) -> usize {
        let (appends, bytes) = self.buffer.as_ref().map_or((0, 0), |it| (it.appends, it.bytes));
        let fits = appends < APPENDS_MAX && self.staging.is_one_copy();
        if fits { limit.saturating_sub(bytes) } else { 0 }
    }

    pub(in crate::log) fn may_defer(&self, limit: usize) -> bool {
        (self.is_deferred() || self.tail.is_empty())
            && self.staging.next_bytes() < self.buffer_room(limit)
    }

    /// Moves the staged batches to the buffer. `open` gives the segment's file, unless too many
    /// logs hold theirs. Returns the offset after the batches, and their size.
    pub(in crate::log) fn buffer_staged(
        &mut self,
        offset: Offset,
        open: impl FnOnce() -> Option<(FileRef, Lease)>,
    ) -> Option<(Offset, u32)> {
        self.add_to_buffer(offset, || {
            open().map(|(file, _lease)| Destination::Open { file, _lease })
        })
    }

    /// As [`Self::buffer_staged`], without a file. `epochs` are the log's, if they have changed.
    pub(in crate::log) fn defer_staged(
        &mut self,
        offset: Offset,
        epochs: Option<Vec<EpochEntry>>,
        total: &DeferredBytes,
    ) -> Option<(Offset, u32)> {
        let (end, size) = self.add_to_buffer(offset, || {
            let total = DeferredBytes(Arc::clone(&total.0));
            Some(Destination::Deferred(Box::new(Deferred { epochs: None, total, charged: 0 })))
        })?;
        if let Destination::Deferred(deferred) = &mut self.buffer.as_mut()?.destination {
            let bytes =
                size as usize + APPEND_OVERHEAD_BYTES + epochs.as_deref().map_or(0, size_of_val);
            deferred.total.0.fetch_add(bytes, Ordering::Relaxed);
            deferred.charged += bytes;
            // The log moves an epoch's start up to the log start. The manifest needs the true one.
            for entry in epochs.into_iter().flatten() {
                entry.add_to(deferred.epochs.get_or_insert_default());
            }
        }
        Some((end, size))
    }

    fn add_to_buffer(
        &mut self,
        offset: Offset,
        destination: impl FnOnce() -> Option<Destination>,
    ) -> Option<(Offset, u32)> {
        if self.buffer.is_none() {
            let start = Mark { offset, position: self.staging.next()?.position };
            self.buffer = Some(Buffer { destination: destination()?, start, appends: 0, bytes: 0 });
        }
        let (mut unit, buffer) = (self.take_staged()?, self.buffer.as_mut()?);
        self.journaled.keep(offset, &unit, false);
        (buffer.appends, buffer.bytes) = (buffer.appends + 1, buffer.bytes + unit.bytes);
        self.tail.push((unit.segment, unit.position.into()), unit.chunks.pop()?);
        Some((unit.end, unit.size()))
    }

    /// The write of a buffer whose file is open, in a log that is written up to `end`.
    pub(in crate::log) fn start_buffer_write(
        &mut self,
        segment: Offset,
        end: Offset,
    ) -> Option<(FileRef, u64, Vec<Bytes>)> {
        let Unwritten { file, position, chunks, .. } = self.copy_unwritten(segment)?;
        let write = (file?, position, chunks);
        self.front = Front::Write { end, segment, bytes: 0 };
        Some(write)
    }

    /// A write to the page cache has succeeded.
    pub(in crate::log) fn buffer_written(&mut self, segment: Offset) {
        if let Some(buffer) = self.buffer.take() {
            self.tail.drop_from((segment, buffer.start.position.into()));
        }
    }

    pub(in crate::log) fn copy_unwritten(&self, segment: Offset) -> Option<Unwritten> {
        let (position, chunks) = self.unwritten_chunks(segment)?;
        let file = self.buffer.as_ref().and_then(|buffer| match &buffer.destination {
            Destination::Open { file, .. } => Some(Arc::clone(file)),
            Destination::Deferred(_) => None,
        });
        Some(Unwritten { file, epochs: self.deferred_epochs().cloned(), position, chunks })
    }

    /// As [`Self::copy_unwritten`], and forgets the batches.
    pub(in crate::log) fn take_unwritten(&mut self, segment: Offset) -> Option<Unwritten> {
        let unwritten = self.copy_unwritten(segment)?;
        (self.buffer, self.direct, self.tail) = (None, None, Pieces::default());
        Some(unwritten)
    }
}
