//! The read side of [`Log`]: from offsets to bytes of files, never blocking.
//!
//! A reader that follows the log asks for the offset at which its last slice ended: its position is remembered. Any other
//! offset is looked up in the index, in memory for the active segment and in the file for others, and then by walking the
//! headers of at most a few kilobytes of batches. Every read looks at one header, which also tells whether the bytes are in
//! the page cache.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use protocol_compat::ids::Offset;

use super::io::{ColdFile, ColdPart};
use super::jobs::failed;
use super::log::Log;
use super::segment::{Index, Segment};
use super::{AbortedTransaction, Cold, Damage, DirectoryFailed, LogSlice, ReadError};
use crate::disk::FileRef;
use crate::disk::empty::EmptyFile;
use crate::format::names::{INDEX_SUFFIX, LOG_SUFFIX};
use crate::format::offset_index::{self, OffsetIndexEntry};
use crate::unreadable;

/// Ends of slices that are remembered: so many readers may follow one log.
const HINTS: usize = 8;
/// Bytes read at a time while walking headers.
const WALK_BYTES: usize = 4096;
/// The most that is brought into memory for a cold reader before the size of its slice is known.
const COLD_BYTES: u32 = 1 << 20;

/// A smaller slice has every batch that fits, because a partial batch at its end costs little.
const TRIMMED_FROM_BYTES: u32 = 16 << 10;

/// Where a batch begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct Boundary {
    pub(super) offset: Offset,
    /// Base of its segment.
    pub(super) segment: Offset,
    pub(super) position: u32,
}

/// The ends of the last slices given.
#[derive(Debug, Default)]
pub(super) struct Hints {
    list: [Option<Boundary>; HINTS],
    next: usize,
    /// Base of the segment of the last slice.
    last_segment: Offset,
}

impl Hints {
    fn get(&self, offset: Offset) -> Option<Boundary> {
        self.list.iter().flatten().find(|hint| hint.offset == offset).copied()
    }

    /// Puts `new` in the place of the hint that was used, if any.
    fn put(&mut self, used: Offset, new: Boundary) {
        let place = self
            .list
            .iter()
            .position(|hint| hint.is_some_and(|h| h.offset == used || h.offset == new.offset));
        let place = place.unwrap_or_else(|| {
            self.next = (self.next + 1) % HINTS;
            self.next
        });
        self.list[place] = Some(new);
    }
}

/// A batch found.
struct Found {
    position: u64,
    header: BatchHeader,
}

impl Found {
    fn end(&self) -> u64 {
        self.position + self.header.batch_size() as u64
    }
}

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
        if from < self.log_start || from > self.staged {
            return Err(ReadError::OutOfRange {
                offset: from,
                log_start: self.log_start,
                log_end: self.staged,
            });
        }
        self.stop_buffering().map_err(ReadError::Directory)?;
        let end = end.min(self.written);
        if from >= end {
            return Ok(empty_slice());
        }
        let (at, file, found) = match self.locate(from) {
            Ok(Some(located)) => located,
            Ok(None) => return Ok(empty_slice()),
            Err(error) => return read_ahead(error, from, max_bytes, min_one_batch),
        };
        let segment = &self.segments[at];
        let end_position = if end == self.written || segment.end <= end {
            u64::from(segment.written)
        } else {
            match self.position_of_end(at, &file, end)? {
                Some(position) => position,
                None => u64::from(segment.written),
            }
        };
        let segment = &self.segments[at];
        let available = u32::try_from(end_position.saturating_sub(found.position)).unwrap_or(0);
        let first_batch_size = u32::try_from(found.header.batch_size()).unwrap_or(u32::MAX);
        if available < first_batch_size {
            // The batch goes past `end`: it is not to be seen yet.
            return Ok(empty_slice());
        }
        let mut next = Some(end).filter(|_| available <= max_bytes);
        let mut len = available.min(max_bytes);
        if len < first_batch_size {
            if min_one_batch {
                len = first_batch_size;
                next = Some(found.header.next_offset());
            }
        } else if next.is_none()
            && len >= TRIMMED_FROM_BYTES
            && let Some(index) = segment.memory()
            && let Some(point) = index.before_position(found.position + u64::from(len))
            && u64::from(point.position) >= found.position + u64::from(len - len / 4)
        {
            // Cut where a batch begins, if not much is lost by it: no part of one is sent that would have to be sent again.
            len = u32::try_from(u64::from(point.position) - found.position).unwrap_or(len);
            next =
                point.base_relative().map(|relative| Offset(segment.base.0 + i64::from(relative)));
        }
        require_verified(segment, self.written, found.position..found.position + u64::from(len))?;
        if let Some(next) = next
            && (segment.end > next || at + 1 == self.segments.len())
        {
            let position = u32::try_from(found.position).unwrap_or(0) + len;
            self.hints.put(from, Boundary { offset: next, segment: segment.base, position });
        }
        self.hints.last_segment = segment.base;
        self.has_lent_uncommitted |= end > self.high_watermark && self.tracker.is_some();
        Ok(LogSlice { file, pos: found.position, len, first_batch_size })
    }

    /// The work that reads and verifies a slice that is not in the page cache.
    #[must_use]
    pub fn cold_slice(&self, slice: &LogSlice) -> Cold {
        match self.segment_of(slice).filter(|_| self.tracker.is_some()) {
            Some(segment) => evicted(segment, self.written, slice.pos, slice.len),
            None => Cold::Range { file: Arc::clone(&slice.file), pos: slice.pos, len: slice.len },
        }
    }

    /// The failure behind an error of [`Cold::warm`]. `None` if the log no longer has the segment,
    /// in which case the read can be retried.
    #[must_use]
    pub fn read_failure(&self, cause: io::Error) -> Option<DirectoryFailed> {
        (cause.kind() != io::ErrorKind::NotFound).then(|| failed("reading of", &self.dir, cause))
    }

    /// The segment of a slice, which is usually the last one that was read.
    fn segment_of(&self, slice: &LogSlice) -> Option<&Segment> {
        let last = self.segment_index(self.hints.last_segment).map(|at| &self.segments[at]);
        let mut candidates = last.into_iter().chain(self.segments.iter().rev());
        (slice.len > 0).then(|| candidates.find(|it| it.files.is_log(&slice.file)))?
    }

    /// The batch that holds or follows `offset`, with its segment.
    fn locate(&self, offset: Offset) -> Result<Option<(usize, FileRef, Found)>, ReadError> {
        if let Some(hint) = self.hints.get(offset)
            && let Some(at) = self.segment_index(hint.segment)
            && hint.position < self.segments[at].written
        {
            let file = log_file(&self.segments[at])?;
            let found =
                header_at(&self.segments[at], self.written, &file, u64::from(hint.position))?;
            if found.header.base_offset <= offset && offset <= found.header.last_offset() {
                return Ok(Some((at, file, found)));
            }
        }
        let first = self.segments.partition_point(|segment| segment.base <= offset);
        for at in first.saturating_sub(1)..self.segments.len() {
            let segment = &self.segments[at];
            if segment.written == 0 {
                continue;
            }
            let file = log_file(segment)?;
            let start = floor_position(segment, offset)?;
            if let Some(found) = walk(segment, self.written, &file, start, offset)? {
                return Ok(Some((at, file, found)));
            }
            // Compaction may have taken the last records of a segment: the next one goes on.
        }
        Ok(None)
    }

    /// Where the batch that holds `end` begins in segment `at`.
    fn position_of_end(
        &self,
        at: usize,
        file: &FileRef,
        end: Offset,
    ) -> Result<Option<u64>, ReadError> {
        let segment = &self.segments[at];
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
        let start = floor_position(segment, end)?;
        Ok(walk(segment, self.written, file, start, end)?.map(|found| found.position))
    }

    /// The offset after the last complete batch of a slice that [`Self::read`] has just returned.
    /// Never blocks.
    ///
    /// # Errors
    /// Cold, corrupt, or a failing disk.
    pub fn offset_after(&self, slice: &LogSlice) -> Result<Offset, ReadError> {
        let Some(segment) = self.segment_of(slice) else {
            return Ok(self.written);
        };
        let end = slice.pos + u64::from(slice.len);
        let mut hints = self.hints.list.iter().flatten();
        if let Some(hint) =
            hints.find(|hint| hint.segment == segment.base && u64::from(hint.position) == end)
        {
            return Ok(hint.offset);
        }
        let indexed = match segment.memory() {
            Some(index) => {
                index.before_position(end.saturating_sub(1)).map_or(0, |it| u64::from(it.position))
            }
            None => search_index_file(segment, &|entry| u64::from(entry.position) >= end)?,
        };
        let is_last = |batch: &Found| batch.end() >= end;
        Ok(match walk_until(segment, self.written, &slice.file, indexed.max(slice.pos), is_last)? {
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

fn empty_slice() -> LogSlice {
    LogSlice { file: Arc::new(EmptyFile), pos: 0, len: 0, first_batch_size: 0 }
}

/// Widens the verification that the search for `offset` needs to what the read can return, which
/// saves the reader a second visit to the pool. Nothing is verified for a batch that cannot fit.
fn read_ahead(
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

fn cold(segment: &Segment, what: ColdPart) -> ReadError {
    ReadError::Cold(Cold::Open(ColdFile { files: segment.files.clone(), what }))
}

fn log_file(segment: &Segment) -> Result<FileRef, ReadError> {
    segment.files.log().ok_or_else(|| cold(segment, ColdPart::Log))
}

/// Where to begin walking for `offset`: the position of the last index entry at or before it.
fn floor_position(segment: &Segment, offset: Offset) -> Result<u64, ReadError> {
    let relative = segment.relative(offset);
    match segment.memory() {
        Some(index) => Ok(index.floor(relative).map_or(0, |point| u64::from(point.position))),
        None if relative == 0 => Ok(0),
        None => search_index_file(segment, &|entry| entry.relative_offset > relative),
    }
}

/// The position of the last entry in the segment's index file that is not after the target.
fn search_index_file(
    segment: &Segment,
    is_after: &dyn Fn(&OffsetIndexEntry) -> bool,
) -> Result<u64, ReadError> {
    let Index::Files { points: points @ 1.., .. } = segment.index else { return Ok(0) };
    let (file, points) =
        segment.files.index(points).ok_or_else(|| cold(segment, ColdPart::Index))?;
    match search_index(segment, &file, points, is_after) {
        // The file changed or has left the page cache. Reopening verifies it.
        Err(error) if needs_reopening(&error) && segment.files.close_index() => {
            Err(cold(segment, ColdPart::Index))
        }
        found => found,
    }
}

fn needs_reopening(error: &ReadError) -> bool {
    match error {
        ReadError::Directory(failure) => failure.damage().is_some(),
        error => matches!(error, ReadError::Cold(_)),
    }
}

/// Entries of an index file that are read at a time.
const INDEX_CHUNK: u32 = 64;

/// Binary search in an index file: by single entries first, then within one chunk.
fn search_index(
    segment: &Segment,
    file: &FileRef,
    points: u32,
    is_after: &dyn Fn(&OffsetIndexEntry) -> bool,
) -> Result<u64, ReadError> {
    let mut buffer = [0; INDEX_CHUNK as usize * offset_index::ENTRY_BYTES];
    // All before `low` are at or before the offset; all from `high` on are after it.
    let (mut low, mut high) = (0, points);
    let mut position = 0;
    while low < high {
        let small = high - low <= INDEX_CHUNK;
        let (first, count) = if small { (low, high - low) } else { (low + (high - low) / 2, 1) };
        let bytes = &mut buffer[..count as usize * offset_index::ENTRY_BYTES];
        let at = u64::from(first) * offset_index::ENTRY_BYTES as u64;
        read_nowait(segment, file, INDEX_SUFFIX, bytes, at)?;
        for number in 0..count as usize {
            let Some(entry) = OffsetIndexEntry::parse(bytes, number * offset_index::ENTRY_BYTES)
            else {
                break;
            };
            if is_after(&entry) {
                high = first + u32::try_from(number).unwrap_or(0);
                break;
            }
            low = first + u32::try_from(number).unwrap_or(0) + 1;
            position = u64::from(entry.position);
        }
    }
    Ok(if position < u64::from(segment.written) { position } else { 0 })
}

/// Walks headers from `position` to the batch that holds or follows `offset`.
fn walk(
    segment: &Segment,
    log_end: Offset,
    file: &FileRef,
    position: u64,
    offset: Offset,
) -> Result<Option<Found>, ReadError> {
    walk_until(segment, log_end, file, position, |batch| batch.header.last_offset() >= offset)
}

fn walk_until(
    segment: &Segment,
    log_end: Offset,
    file: &FileRef,
    mut position: u64,
    is_wanted: impl Fn(&Found) -> bool,
) -> Result<Option<Found>, ReadError> {
    let end = u64::from(segment.written);
    let mut buffer = [0; WALK_BYTES];
    let (mut start, mut len) = (0u64, 0usize);
    while position + BATCH_OVERHEAD_BYTES as u64 <= end {
        require_verified(segment, log_end, position..position + 1)?;
        let inside =
            position >= start && position + BATCH_OVERHEAD_BYTES as u64 <= start + len as u64;
        if !inside {
            len = usize::try_from(end - position).unwrap_or(WALK_BYTES).min(WALK_BYTES);
            read_batches(segment, log_end, file, &mut buffer[..len], position)?;
            start = position;
        }
        let at = usize::try_from(position - start).unwrap_or(len);
        let header = parse_header(segment, &buffer[at..len], position)?;
        let batch = Found { position, header };
        if is_wanted(&batch) {
            return Ok(Some(batch));
        }
        position = batch.end();
    }
    Ok(None)
}

fn header_at(
    segment: &Segment,
    log_end: Offset,
    file: &FileRef,
    position: u64,
) -> Result<Found, ReadError> {
    require_verified(segment, log_end, position..position + 1)?;
    let mut bytes = [0; BATCH_OVERHEAD_BYTES];
    read_batches(segment, log_end, file, &mut bytes, position)?;
    Ok(Found { position, header: parse_header(segment, &bytes, position)? })
}

fn parse_header(segment: &Segment, bytes: &[u8], position: u64) -> Result<BatchHeader, ReadError> {
    let corrupt = |what| corrupt(segment, LOG_SUFFIX, position, what);
    let header = BatchHeader::parse(bytes).map_err(|error| corrupt(error.to_string()))?;
    let in_segment = header.base_offset >= segment.base
        && header.last_offset_delta >= 0
        && position + header.batch_size() as u64 <= u64::from(segment.size);
    if !in_segment {
        return Err(corrupt(format!("batch at offset {} is out of bounds", header.base_offset)));
    }
    Ok(header)
}

fn corrupt(segment: &Segment, suffix: &str, position: u64, what: String) -> ReadError {
    let path = segment.files.path(suffix);
    if segment.files.tracker.is_none() || segment.files.is_obsolete() {
        return ReadError::Corrupt(format!("{} at {position}: {what}", path.display()));
    }
    ReadError::Directory(Damage::new(path, position, what).into())
}

fn verification(segment: &Segment, log_end: Offset, from: u64, upto: u64) -> Cold {
    let upto = upto.max(from + 1);
    let what = ColdPart::Batches { extent: segment.extent(log_end), from, upto };
    Cold::Open(ColdFile { files: segment.files.clone(), what })
}

/// Some clients do not check CRCs, so the broker verifies what it has not just written itself.
fn require_verified(
    segment: &Segment,
    log_end: Offset,
    range: Range<u64>,
) -> Result<(), ReadError> {
    match segment.files.first_unverified(&range) {
        Some(from) => Err(ReadError::Cold(verification(segment, log_end, from, range.end))),
        None => Ok(()),
    }
}

/// The batch at `position` has left the page cache. The rest of the segment is distrusted too,
/// because readahead will bring it back before a reader can notice.
fn evicted(segment: &Segment, log_end: Offset, position: u64, len: u32) -> Cold {
    segment.files.edit_unverified(|ranges| ranges.insert(position..u64::from(segment.written)));
    verification(segment, log_end, position, position + u64::from(len))
}

/// Fills `bytes` from the batch at `position` on.
fn read_batches(
    segment: &Segment,
    log_end: Offset,
    file: &FileRef,
    bytes: &mut [u8],
    position: u64,
) -> Result<(), ReadError> {
    match read_nowait(segment, file, LOG_SUFFIX, bytes, position) {
        Err(ReadError::Cold(_)) if segment.files.tracker.is_some() => {
            Err(ReadError::Cold(evicted(segment, log_end, position, 0)))
        }
        read => read,
    }
}

/// Fills `bytes` from the page cache.
fn read_nowait(
    segment: &Segment,
    file: &FileRef,
    suffix: &str,
    bytes: &mut [u8],
    position: u64,
) -> Result<(), ReadError> {
    let end = position + bytes.len() as u64;
    let cold =
        || ReadError::Cold(Cold::Range { file: file.clone(), pos: position, len: COLD_BYTES });
    match file.read_at_nowait(bytes, position) {
        Ok(count) if count == bytes.len() => Ok(()),
        // Some kernels and file systems return too few bytes where they would have to block.
        Ok(_) if file.size().is_ok_and(|size| size >= end) => Err(cold()),
        Ok(count) => {
            Err(corrupt(segment, suffix, position + count as u64, "unexpected end of file".into()))
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(cold()),
        // A blocking read tells an unreadable block from a failed disk.
        Err(error)
            if unreadable::is_media_error(&error)
                && segment.files.tracker.is_some()
                && (suffix == LOG_SUFFIX || !segment.files.has_unchecked_index()) =>
        {
            Err(cold())
        }
        Err(cause) => {
            Err(ReadError::Directory(failed("reading of", &segment.files.path(suffix), cause)))
        }
    }
}
