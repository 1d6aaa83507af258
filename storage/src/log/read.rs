//! The read side of [`Log`]: from offsets to slices of segments, never blocking.
//!
//! A reader that follows the log asks for the offset at which its last slice ended: its position is
//! remembered, as are those of uncommitted batches. The [`SegmentReader`] finds any other offset.

use std::any::Any;
use std::io;
use std::sync::Arc;

use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use protocol_compat::ids::Offset;

use super::cold::{ColdFile, ColdPart};
use super::hints::{Boundary, HINTS};
use super::log::Log;
use super::pieces::Pieces;
use super::read_ahead::ReadAhead;
use super::segment::Index;
use super::segment_reader::{COLD_BYTES, Found, SegmentReader, cold};
use super::write::TAIL_BYTES;
use super::{
    AbortedTransaction, Cold, DirectoryFailed, IoBudget, LogSlice, PendingRead, ReadError,
};
use crate::disk::empty::EmptyFile;
use crate::disk::{Done, FileRef, Op, overlay};
use crate::failure::failed;

/// A smaller slice has every batch that fits, because a partial batch at its end costs little.
const TRIMMED_FROM_BYTES: u32 = 16 << 10;
/// The page cache would probably still hold a segment that was written this recently.
const RECENT_MS: i64 = 60_000;

impl Log {
    /// The bytes from the batch that holds `from` up to `end` (an exclusive offset: high watermark, last
    /// stable offset or log end), at most `max_bytes`; with `min_one_batch` the first batch is whole even
    /// when it is larger, and without it such a slice may be empty.
    /// Empty when `from` is at or past `end`: what is staged is not out of range, for a follower of the leader
    /// before may have it already. Never waits for a read from the disk.
    ///
    /// # Errors
    /// Out of range, cold, corrupt, or a failing disk.
    pub fn read(
        &mut self,
        from: Offset,
        max_bytes: u32,
        end: Offset,
        min_one_batch: bool,
    ) -> Result<LogSlice, ReadError> {
        if from < self.local_log_start_offset() || from > self.staged {
            return Err(ReadError::OutOfRange {
                offset: from,
                log_start: self.local_log_start_offset(),
                log_end: self.staged,
            });
        }
        self.writer.note_read();
        let end = end.min(self.written);
        if from >= end {
            return Ok(empty_slice());
        }
        let found = self.find_slice(from, max_bytes, end, min_one_batch);
        let (at, slice, next) = match found {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(empty_slice()),
            Err(error) => return widen(error, from, max_bytes, min_one_batch),
        };
        let (segment, slice_end) = (&self.segments[at], slice.pos + u64::from(slice.len));
        if let Some(next) = next
            && (segment.end > next || at + 1 == self.segments.len())
        {
            let position = u32::try_from(slice_end).unwrap_or(0);
            self.hints.put(from, Boundary { offset: next, segment: segment.base, position });
        }
        self.hints.last_segment = segment.base;
        self.truncation.note_read(end > self.high_watermark && self.tracker().is_some());
        if let Some(read_ahead) = &mut self.read_ahead {
            read_ahead.served(segment.base, slice.pos..slice_end);
        }
        let later = self.segments[at..].iter().take(HINTS).map(|it| u64::from(it.written));
        if later.sum::<u64>() - slice_end > TAIL_BYTES as u64 {
            self.note_lagging_reader(at);
        }
        Ok(slice)
    }

    /// Direct writes would make a reader behind the tail read all that it gets from the disk.
    fn note_lagging_reader(&mut self, at: usize) {
        if self.now.0.saturating_sub(self.segments[at].modified.0) < RECENT_MS {
            self.writer.pause_direct_writes();
        }
    }

    /// The number of the slice's segment, the slice, and the offset after it if that is known.
    fn find_slice(
        &self,
        from: Offset,
        max_bytes: u32,
        end: Offset,
        min_one_batch: bool,
    ) -> Result<Option<(usize, LogSlice, Option<Offset>)>, ReadError> {
        let Some((at, reader, Found { position, header })) = self.locate(from)? else {
            return Ok(None);
        };
        let is_whole = end == self.written || reader.segment.end <= end;
        let end_position = if is_whole { None } else { self.position_of_end(&reader, end)? };
        let end_position = end_position.unwrap_or_else(|| reader.segment.written.into());
        let available = u32::try_from(end_position.saturating_sub(position)).unwrap_or(0);
        let first_batch_size = u32::try_from(header.batch_size()).unwrap_or(u32::MAX);
        if available < first_batch_size {
            // The batch goes past `end`: it is not to be seen yet.
            return Ok(None);
        }
        let mut next = Some(end).filter(|_| available <= max_bytes);
        let mut len = available.min(max_bytes);
        if len < first_batch_size {
            if min_one_batch {
                (len, next) = (first_batch_size, Some(header.next_offset()));
            }
        } else if next.is_none()
            && len >= TRIMMED_FROM_BYTES
            && let Some((boundary, offset)) =
                reader.last_boundary(position + u64::from(len - len / 4)..position + u64::from(len))
        {
            // Cut where a batch begins, if not much is lost by it: no part of one is sent that would have to be sent again.
            (len, next) = (u32::try_from(boundary - position).unwrap_or(len), offset);
        }
        let file = reader.view(position..position + u64::from(len))?;
        Ok(Some((at, LogSlice { file, pos: position, len, first_batch_size }, next)))
    }

    fn reader_with(&self, at: usize, file: FileRef) -> SegmentReader<'_> {
        let (segment, tail) = (&self.segments[at], self.writer.tail());
        let (extent, read_ahead) = (self.extent_in_file(segment), self.read_ahead.as_deref());
        SegmentReader { segment, file, extent, tail, read_ahead }
    }

    fn reader(&self, at: usize) -> Result<SegmentReader<'_>, ReadError> {
        let segment = &self.segments[at];
        let file = segment.files.log().ok_or_else(|| cold(segment, ColdPart::Log))?;
        Ok(self.reader_with(at, file))
    }

    /// The reader of the write buffer, which needs no file, and the number of its segment.
    fn buffer_reader(&self) -> Option<(usize, SegmentReader<'_>)> {
        let at = self.writer.has_buffer().then(|| self.segment_index(self.writing.0))??;
        Some((at, self.reader_with(at, Arc::new(EmptyFile))))
    }

    /// The work that reads and verifies a slice that is not in the page cache.
    #[must_use]
    pub fn cold_slice(&self, slice: &LogSlice) -> Cold {
        match self.reader_of(slice).filter(|_| self.tracker().is_some()) {
            Some(reader) => reader.evicted(slice.pos..slice.pos + u64::from(slice.len)),
            None => Cold::Range { file: Arc::clone(&slice.file), pos: slice.pos, len: slice.len },
        }
    }

    /// The failure behind an error of [`Cold::warm`]. `None` if the log no longer has the segment,
    /// in which case the read can be retried.
    #[must_use]
    pub fn read_failure(&self, cause: io::Error) -> Option<DirectoryFailed> {
        (cause.kind() != io::ErrorKind::NotFound).then(|| failed("reading of", &self.dir, cause))
    }

    /// The reader of a slice's segment, which is usually the last one that was read.
    pub(super) fn reader_of(&self, slice: &LogSlice) -> Option<SegmentReader<'_>> {
        let file = Some(overlay::beneath(&slice.file)).filter(|_| slice.len > 0)?;
        if <dyn Any>::is::<EmptyFile>(&**file) {
            return self.buffer_reader().map(|(_, reader)| reader);
        }
        let last = self.segment_index(self.hints.last_segment);
        let mut candidates = last.into_iter().chain((0..self.segments.len()).rev());
        let at = candidates.find(|at| self.segments[*at].files.is_log(file))?;
        Some(self.reader_with(at, Arc::clone(file)))
    }

    /// The batch that holds or follows `offset`, with its segment.
    pub(super) fn locate(
        &self,
        offset: Offset,
    ) -> Result<Option<(usize, SegmentReader<'_>, Found)>, ReadError> {
        if let Some((at, reader)) = self.buffer_reader().filter(|(_, it)| offset >= it.extent.end) {
            return Ok(reader.find(offset)?.map(|found| (at, reader, found)));
        }
        // The first follower moves the hint, and the others ask for an uncommitted batch.
        let uncommitted = || {
            let at = self.boundaries.binary_search_by_key(&offset, |it| it.offset).ok()?;
            self.boundaries.get(at).copied()
        };
        if let Some(hint) = self.hints.get(offset).or_else(uncommitted)
            && let Some(at) = self.segment_index(hint.segment)
            && hint.position < self.segments[at].written
        {
            let reader = self.reader(at)?;
            let found = reader.batch_at(hint.position.into())?;
            if found.header.base_offset <= offset && offset <= found.header.last_offset() {
                return Ok(Some((at, reader, found)));
            }
        }
        let first = self.segments.partition_point(|segment| segment.base <= offset);
        for at in first.saturating_sub(1)..self.segments.len() {
            if self.segments[at].written == 0 {
                continue;
            }
            let reader = self.reader(at)?;
            if let Some(found) = reader.find(offset)? {
                return Ok(Some((at, reader, found)));
            }
            // Compaction may have taken the last records of a segment: the next one goes on.
        }
        Ok(None)
    }

    /// Where the batch that holds `end` begins in the reader's segment.
    fn position_of_end(
        &self,
        reader: &SegmentReader<'_>,
        end: Offset,
    ) -> Result<Option<u64>, ReadError> {
        let segment = reader.segment;
        let after = self.boundaries.partition_point(|boundary| boundary.offset <= end);
        if let Some(boundary) = after.checked_sub(1).and_then(|at| self.boundaries.get(at))
            && boundary.segment == segment.base
            && (boundary.offset == end || after < self.boundaries.len())
        {
            return Ok(Some(u64::from(boundary.position)));
        }
        if let Some(hint) = self.hints.get(end)
            && hint.segment == segment.base
        {
            return Ok(Some(u64::from(hint.position)));
        }
        Ok(reader.find(end)?.map(|found| found.position))
    }

    /// The offset after the last complete batch of a slice that [`Self::read`] has just returned.
    /// Never blocks.
    ///
    /// # Errors
    /// Cold, corrupt, or a failing disk.
    pub fn offset_after(&self, slice: &LogSlice) -> Result<Offset, ReadError> {
        let Some(reader) = self.reader_of(slice) else { return Ok(self.written) };
        let (base, end) = (reader.segment.base, slice.pos + u64::from(slice.len));
        let mut hints = self.hints.list.iter();
        if let Some(hint) = hints.find(|it| it.segment == base && u64::from(it.position) == end) {
            return Ok(hint.offset);
        }
        // The slice has its own bytes, which the log may have released.
        let mut held = Pieces::default();
        slice.file.in_memory().iter().for_each(|(at, it)| held.push((base, *at), it.clone()));
        let reader =
            SegmentReader { tail: if held.is_empty() { reader.tail } else { &held }, ..reader };
        Ok(match reader.find_end(slice.pos..end)? {
            Some(batch) if batch.end() == end => batch.header.next_offset(),
            Some(partial) => partial.header.base_offset,
            None => self.written,
        })
    }

    /// Aborted transactions that have records between `from` and `end`, for Fetch with READ_COMMITTED. Never blocks.
    ///
    /// # Errors
    /// Cold, or a failing disk.
    pub fn aborted_transactions(
        &mut self,
        from: Offset,
        end: Offset,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let mut list = Vec::new();
        let first = self.segments.partition_point(|segment| segment.base <= from);
        for at in self.sealed.with_aborted(&self.segments, first.saturating_sub(1)) {
            let segment = &self.segments[at];
            let on_disk;
            let aborted = match &segment.index {
                Index::Memory(index) => index.aborted.as_slice(),
                Index::Files { .. } if !segment.has_aborted_file() => &[],
                Index::Files { .. } => {
                    on_disk =
                        segment.files.aborted().ok_or_else(|| cold(segment, ColdPart::Aborted))?;
                    &on_disk
                }
            };
            // Entries are in the order of their markers.
            for entry in &aborted[aborted.partition_point(|entry| entry.last_offset < from)..] {
                if entry.first_offset < end {
                    list.push(AbortedTransaction {
                        producer_id: entry.producer_id,
                        first_offset: entry.first_offset,
                    });
                }
                if entry.last_stable_offset >= end {
                    return Ok(list);
                }
            }
        }
        Ok(list)
    }
}

/// Cold reads through the shell's disk engine.
impl Log {
    /// Enables [`Log::start_read`]. With `may_bypass`, first reads of data bypass the page cache.
    pub fn use_engine_reads(&mut self, budget: Arc<dyn IoBudget>, may_bypass: bool) {
        let read_ahead = || Box::new(ReadAhead::new(budget, may_bypass));
        self.read_ahead = self.tracker().is_some().then(read_ahead);
    }

    /// Plans the reads that a cold reader needs. The reader retries after any [`Log::read_done`].
    /// Returns false if it must use [`Cold::warm`] instead.
    pub fn start_read(&mut self, cold: &Cold) -> bool {
        let Cold::Open(ColdFile { files, what: ColdPart::Batches { extent, from, upto } }) = cold
        else {
            return false;
        };
        let Some(at) = self.segment_index(files.base) else { return false };
        self.note_lagging_reader(at);
        // The tracker's copy is behind a lock that is held during syncs.
        let rules = || self.side_files.rules();
        let is_current = Arc::ptr_eq(&self.segments[at].files, files) && !self.is_cutting();
        let read_ahead = self.read_ahead.as_mut().filter(|_| is_current);
        read_ahead.is_some_and(|it| it.start(files, *extent, *from..*upto, rules))
    }

    /// The next read for the engine. Call until `None` after [`Log::start_read`], and after
    /// [`Log::read`], which plans the read-ahead.
    pub fn next_read(&mut self) -> Option<(PendingRead, Op)> {
        self.read_ahead.as_mut()?.next_read()
    }

    /// Takes the result of a read, and verifies the batches that it completes.
    pub fn read_done(&mut self, read: PendingRead, result: io::Result<Done>) {
        if let Some(read_ahead) = &mut self.read_ahead {
            read_ahead.read_done(read, result);
        }
    }
}

fn empty_slice() -> LogSlice {
    LogSlice { file: Arc::new(EmptyFile), pos: 0, len: 0, first_batch_size: 0 }
}

/// Widens the verification that the search for `offset` needs to what the read can return, which
/// saves the reader a second wait for the disk. Nothing is verified for a batch that cannot fit.
fn widen(
    mut error: ReadError,
    offset: Offset,
    max_bytes: u32,
    min_one_batch: bool,
) -> Result<LogSlice, ReadError> {
    if let ReadError::Cold(Cold::Open(ColdFile { files, what })) = &mut error
        && let ColdPart::Batches { extent, from, upto } = what
    {
        let mut bytes = [0; BATCH_OVERHEAD_BYTES];
        if !min_one_batch
            && let Some(file) = files.log()
            && file.is_cached(*from, 1)
            && file.read_at_nowait(&mut bytes, *from).is_ok_and(|count| count == bytes.len())
            && let Ok(header) = BatchHeader::parse(&bytes)
            && header.base_offset == offset
            && let Ok(size) = u32::try_from(header.batch_size())
            && size > max_bytes
            && *from + u64::from(size) <= u64::from(extent.size)
        {
            return Ok(LogSlice { first_batch_size: size, ..empty_slice() });
        }
        *upto = (*upto).max(*from + u64::from(max_bytes.min(COLD_BYTES)));
    }
    Err(error)
}
