//! [`Writer`]: the state of a log's appends on their way to the disk. It does no IO.
//!
//! Batches that count as written may still be in memory only, in the write buffer or in a direct
//! write that is in flight. The tail holds them for readers, and keeps direct writes a little longer.
//! A log can have both: the buffer then follows the direct writes, and becomes the next of them.

pub(crate) mod buffer;
mod direct;
pub(super) mod journaled;
mod rate;
pub(super) mod reservation;
pub(super) mod staging;
mod strategy;

use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::Offset;

use self::buffer::Buffer;
use self::direct::Direct;
pub(super) use self::direct::{Mark, Opened};
use self::journaled::{Journaled, Write};
use self::rate::Rate;
use self::reservation::Reservation;
use self::staging::{Staging, Unit};
use self::strategy::Facts;
pub(super) use self::strategy::Strategy;
use super::pieces::{IoBudget, MemoryUse, Pieces, Position};
use crate::disk::{FileRef, Op};

/// What the tail keeps for readers, and what it keeps while memory is scarce.
pub(super) const TAIL_BYTES: usize = 8 << 20;
const SCARCE_TAIL_BYTES: usize = 512 << 10;
/// A log has readers for this many ticks after a read. It does not buffer for the page cache
/// during the first two.
const READER_TICKS: u8 = 10;
const UNBUFFERED_TICKS: u8 = 2;
/// How many ticks a reader or a producer that needs the page cache suspends direct writes.
const PAUSE_TICKS: u8 = 10;
/// An append this many times the smallest direct write does not wait for the one before it.
const PIPELINED_FACTOR: usize = 4;

/// What holds the place of writes to the page cache, and of rolls.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Front {
    #[default]
    Idle,
    /// A write: what `written` becomes, and the bytes.
    Write { end: Offset, segment: Offset, bytes: u32 },
    /// A roll, a truncation, or what must be durable before an append.
    Job,
}

/// What the writer must know of its log to choose a [`Strategy`].
#[derive(Clone, Copy, Debug)]
pub(super) struct LogState {
    pub(super) is_durable: bool,
    pub(super) written: Offset,
    /// The journal would start its write at once.
    pub(super) is_lone: bool,
}

#[derive(Debug, Default)]
pub(super) struct Writer {
    pub(super) staging: Staging,
    pub(super) journaled: Journaled,
    pub(super) front: Front,
    /// The staged batches of the write in flight, in case that it has to be repeated.
    in_write: Vec<Bytes>,
    pub(super) reservation: Reservation,
    /// The shell's budget, and the mean size from which writes are direct.
    direct_io: Option<(Arc<dyn IoBudget>, usize)>,
    direct: Option<Box<Direct>>,
    buffer: Option<Buffer>,
    tail: Pieces,
    /// Batches before this offset are acknowledged without waiting for the disk.
    early_end: Offset,
    mean_write_bytes: usize,
    /// See [`Facts`].
    sync_bytes: Option<NonZeroU32>,
    mean_pending_bytes: u32,
    pub(super) gathers: bool,
    rate: Rate,
    reader_ticks: u8,
    paused_ticks: u8,
    /// Ticks since the last append.
    idle_ticks: u8,
}

impl Writer {
    pub(super) fn use_direct_writes(&mut self, budget: Arc<dyn IoBudget>, bytes_min: usize) {
        self.direct_io = Some((budget, bytes_min));
    }

    /// A writer with the same settings and no state.
    pub(super) fn restarted(&self) -> Self {
        let mut writer = Self { direct_io: self.direct_io.clone(), ..Self::default() };
        writer.journaled.is_enabled = self.journaled.is_enabled;
        writer
    }

    #[inline]
    pub(super) fn prefetch(&self) {
        self.staging.prefetch();
        self.journaled.prefetch();
        self.tail.prefetch();
    }

    /// How the staged batches are to be written if the write buffer may hold `buffer_bytes`.
    pub(super) fn strategy(&self, log: LogState, buffer_bytes: usize) -> Strategy {
        let has_room = buffer_bytes > 0 && !self.has_page_cache_reader();
        strategy::choose(Facts {
            is_durable: log.is_durable,
            has_journal: self.journaled.is_enabled,
            staged_bytes: self.staging.next_bytes(),
            pending_bytes: self.journaled.pending_bytes(),
            has_early_response: self.early_end > log.written,
            buffer_room: if has_room { self.buffer_room(buffer_bytes) } else { 0 },
            is_lone: log.is_lone && self.staging.is_one_copy(),
            mean_write_bytes: self.mean_write_bytes,
            direct_bytes_min: self.direct_bytes_min().filter(|_| self.paused_ticks == 0),
            is_direct: self.direct.is_some(),
            is_fast: self.rate.is_fast(),
            sync_bytes: self.sync_bytes.map(|it| it.get() as usize),
            mean_pending_bytes: self.mean_pending_bytes as usize,
        })
    }

    pub(super) fn set_sync_bytes(&mut self, [least, most]: [Option<NonZeroU32>; 2]) {
        (self.sync_bytes, self.staging.write_bytes_max) = (least, most);
    }

    /// Whether the next write must wait for a sync, so that no sync occupies a slow disk for long.
    pub(super) fn has_gathered_enough(&self, written: Offset) -> bool {
        let is_full = |most: NonZeroU32| self.journaled.bypassed_bytes() >= most.get() as usize;
        self.early_end <= written && self.staging.write_bytes_max.is_some_and(is_full)
    }

    fn direct_bytes_min(&self) -> Option<usize> {
        self.direct_io.as_ref().map(|(_, min)| *min)
    }

    fn take_staged(&mut self) -> Option<Unit> {
        let unit = self.staging.pop()?;
        let bytes_min = self.direct_bytes_min().unwrap_or(0);
        self.rate.add(unit.size(), bytes_min);
        // One very large append must not decide alone.
        let counted = unit.bytes.min(bytes_min.saturating_mul(2));
        self.mean_write_bytes = (3 * self.mean_write_bytes + counted).div_ceil(4);
        self.mean_pending_bytes =
            self.sync_bytes.filter(|_| self.gathers).map_or(0, |sync_bytes| {
                let pending = (self.journaled.pending_bytes() + unit.bytes).try_into();
                let counted = pending.unwrap_or(u32::MAX).min(sync_bytes.get().saturating_mul(4));
                self.mean_pending_bytes / 8 * 7 + counted / 8
            });
        self.idle_ticks = 0;
        Some(unit)
    }

    /// A producer waits for the batches before `end` to reach the page cache.
    pub(super) fn respond_early(&mut self, end: Offset) {
        self.early_end = end;
        self.pause_direct_writes();
    }

    pub(super) fn pause_direct_writes(&mut self) {
        self.paused_ticks = PAUSE_TICKS;
    }

    pub(super) fn note_read(&mut self) {
        self.reader_ticks = READER_TICKS;
    }

    fn has_page_cache_reader(&self) -> bool {
        self.reader_ticks > READER_TICKS - UNBUFFERED_TICKS && !self.is_direct()
    }

    pub(super) fn tick(&mut self, segment: Offset) {
        self.reader_ticks = self.reader_ticks.saturating_sub(1);
        self.paused_ticks = self.paused_ticks.saturating_sub(1);
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        self.rate.tick(self.direct_bytes_min().unwrap_or(0));
        if self.is_unused() {
            (self.mean_write_bytes, self.mean_pending_bytes) = (0, 0);
        }
        self.trim_tail(segment);
    }

    /// Whether the log has had no append for a whole tick.
    pub(super) fn is_unused(&self) -> bool {
        self.idle_ticks > 1
    }

    /// Whether ticks have memory or a descriptor to release.
    pub(super) fn needs_tick(&self) -> bool {
        self.direct.is_some() || !(self.tail.is_empty() || self.is_deferred())
    }

    pub(super) fn tail(&self) -> &Pieces {
        &self.tail
    }

    /// Where the written batches begin that the file of the active segment may lack.
    pub(super) fn unwritten(&self) -> Option<Mark> {
        let direct = self.direct.as_ref().and_then(|it| it.unwritten());
        direct.or_else(|| Some(self.buffer.as_ref()?.start))
    }

    /// Those batches, and their position.
    pub(super) fn unwritten_chunks(&self, segment: Offset) -> Option<(u64, Vec<Bytes>)> {
        let position = self.unwritten()?.position.into();
        Some((position, self.chunks_from((segment, position))))
    }

    fn chunks_from(&self, at: Position) -> Vec<Bytes> {
        self.tail.after(at).map(|(_, bytes)| bytes.clone()).collect()
    }

    /// The end of what the tail may drop.
    fn written_end(&self, segment: Offset) -> Position {
        (segment, self.unwritten().map_or(u64::MAX, |mark| mark.position.into()))
    }

    fn trim_tail(&mut self, segment: Offset) {
        let kept_bytes = match &self.direct_io {
            Some((budget, _)) if self.reader_ticks > 0 && !self.is_unused() => {
                if budget.is_scarce(MemoryUse::Tail) { SCARCE_TAIL_BYTES } else { TAIL_BYTES }
            }
            _ => 0,
        };
        self.tail.drop_before(self.written_end(segment), kept_bytes);
    }

    /// Drops all of the tail that the files have.
    pub(super) fn drop_tail(&mut self, segment: Offset) {
        self.tail.drop_before(self.written_end(segment), 0);
    }

    /// The next write to the page cache, which starts with the write buffer.
    pub(super) fn start_write(
        &mut self,
        start: Offset,
        how: Strategy,
    ) -> Option<(u64, Vec<Bytes>)> {
        let unit = self.take_staged()?;
        if how != Strategy::PageCache {
            self.journaled.keep(start, &unit, how);
        }
        self.front = Front::Write { end: unit.end, segment: unit.segment, bytes: unit.size() };
        self.in_write.clone_from(&unit.chunks);
        Some(match self.unwritten_chunks(unit.segment) {
            Some((position, buffered)) => (position, [buffered, unit.chunks].concat()),
            None => (unit.position.into(), unit.chunks),
        })
    }

    pub(super) fn write_succeeded(&mut self) {
        self.in_write.clear();
    }

    /// The staged batches of a write that has failed, which start at `position` and end at `end`.
    pub(super) fn take_failed_write(
        &mut self,
        (segment, position): (Offset, u32),
        end: Offset,
    ) -> Option<Unit> {
        let chunks = Some(std::mem::take(&mut self.in_write)).filter(|it| !it.is_empty())?;
        self.journaled.forget_write();
        let bytes = chunks.iter().map(Bytes::len).sum();
        Some(Unit { segment, position, chunks, bytes, end })
    }

    /// Makes those batches the next write. A direct write must not start on what the failed one
    /// has left in the file.
    pub(super) fn put_back(&mut self, unit: Unit) {
        self.staging.push_front(unit);
        self.pause_direct_writes();
    }

    /// The last write and its batches, once the log is `written` past its start and until the
    /// journal takes or declines it.
    pub(super) fn completed_write(&self, written: Offset) -> Option<(Write, &[Bytes])> {
        let (write, batches) = self.journaled.completed(written)?;
        let is_in_tail = write.strategy == Strategy::Buffer;
        Some((write, if is_in_tail { std::slice::from_ref(self.tail.last()?) } else { batches }))
    }

    pub(super) fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    pub(super) fn has_small_direct_write(&self) -> bool {
        let pipelined = self.direct_bytes_min().unwrap_or(0).saturating_mul(PIPELINED_FACTOR);
        let staged_bytes = self.staging.next_bytes();
        self.is_direct() && staged_bytes > 0 && self.buffered_bytes() + staged_bytes < pipelined
    }

    /// The offset that the queued and running direct writes reach, if there are any.
    pub(super) fn direct_target(&self) -> Option<Offset> {
        let direct = self.direct.as_ref()?;
        direct.unwritten().map(|_| direct.segment.end.offset)
    }

    pub(super) fn has_direct_write_in_flight(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| direct.is_in_flight())
    }

    /// Logs that fill at the same rate write their buffers at different times, if `phase` differs.
    pub(super) fn start_direct(&mut self, segment: Opened, phase: u8) {
        self.direct = Some(Box::new(Direct::new(segment, buffer::first_direct_bytes(phase))));
    }

    /// Ends direct writes, unless one of them or an extension of the file is incomplete. The write
    /// buffer remains, and goes to the page cache.
    pub(super) fn end_direct(&mut self) -> Option<Opened> {
        let is_busy = self.direct_target().is_some() || self.reservation.is_busy;
        self.direct.take_if(|_| !is_busy).map(|direct| direct.segment)
    }

    pub(super) fn direct_file(&self) -> Option<FileRef> {
        Some(self.direct.as_ref()?.segment.file.handle())
    }

    /// The range by which the active segment's file should grow for direct writes, if it should.
    /// Without free space for that, direct writes pause.
    pub(super) fn take_direct_space(&mut self, segment_bytes: u32) -> Option<Range<u64>> {
        let (budget, bytes_min) = self.direct_io.as_ref()?;
        let (position, size) = match &self.direct {
            Some(direct) => (direct.segment.end.position, direct.segment.size),
            None => self.staging.next().map(|unit| (unit.position, unit.position.into()))?,
        };
        let needed =
            u64::from(position) + (self.buffered_bytes() + self.staging.next_bytes()) as u64;
        let end = reservation::direct_end(needed, size, segment_bytes.into(), *bytes_min as u64)?;
        if !budget.take_space(end - size) {
            self.pause_direct_writes();
            return None;
        }
        Some(size..end)
    }

    /// Takes the new size of the file, unless it could not grow.
    pub(super) fn extended(&mut self, size: Option<u64>) {
        match self.direct.as_mut().zip(size) {
            Some((direct, size)) => direct.segment.size = size,
            None => self.pause_direct_writes(),
        }
    }

    /// Queues the direct writes of the write buffer, and of the next staged batches if `takes_staged`.
    /// Does nothing unless they fit into the file and need not wait. Returns the offset after them,
    /// and the size of the staged ones.
    pub(super) fn queue_direct(
        &mut self,
        (segment, written): (Offset, Offset),
        takes_staged: bool,
    ) -> Option<(Offset, u32)> {
        let staged_bytes = if takes_staged { self.staging.next_bytes() } else { 0 };
        let bytes = Some(self.buffered_bytes() + staged_bytes).filter(|it| *it > 0)?;
        let (direct, (budget, _)) = (self.direct.as_ref()?, self.direct_io.clone()?);
        let (position, is_busy) = (direct.segment.end.position, direct.unwritten().is_some());
        if !reservation::has_room(u64::from(position) + bytes as u64, direct.segment.size)
            || !direct.has_room()
            || (is_busy && self.has_small_direct_write())
        {
            return None;
        }
        let memory_bytes = direct.memory_for(bytes);
        let Some(charge) = budget.take_memory(MemoryUse::Tail, memory_bytes).or_else(|| {
            self.drop_tail(segment);
            budget.take_memory(MemoryUse::Tail, memory_bytes)
        }) else {
            if !is_busy {
                self.pause_direct_writes();
            }
            return None;
        };
        let at = (segment, position.into());
        let mut unit =
            Unit { segment, position, chunks: self.chunks_from(at), bytes, end: written };
        let mut staged_size = 0;
        if let Some(staged) = takes_staged.then(|| self.take_staged()).flatten() {
            (unit.end, staged_size) = (staged.end, staged.size());
            unit.chunks.extend(staged.chunks);
        }
        self.buffer_written(segment);
        let batches = self.direct.as_mut()?.push(&unit, charge);
        self.tail.push(at, batches);
        Some((unit.end, staged_size))
    }

    pub(super) fn next_direct_write(&mut self, piece_bytes: Option<usize>) -> Option<(u8, Op)> {
        self.direct.as_mut()?.next_write(piece_bytes)
    }

    /// Returns the offset before which all records are durable.
    pub(super) fn direct_write_done(
        &mut self,
        segment: Offset,
        id: u8,
        has_succeeded: bool,
    ) -> Option<Offset> {
        let durable = self.direct.as_mut()?.write_done(id, has_succeeded);
        self.trim_tail(segment);
        Some(durable)
    }
}
