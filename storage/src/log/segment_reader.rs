//! Finds batches in one segment, never blocking.
//!
//! An offset is looked up in the index, in memory for the active segment and in the file for others,
//! and then by walking the headers of a few kilobytes of batches. The bytes come from memory where
//! the log holds them, and otherwise from the page cache.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader};
use protocol_compat::ids::Offset;

use super::cold::{ColdFile, ColdPart};
use super::files::IndexKind;
use super::index_search::Search;
use super::pieces::Pieces;
use super::read_ahead::ReadAhead;
use super::segment::{Index, Segment};
use super::verify::Extent;
use super::{Cold, Damage, ReadError};
use crate::disk::overlay::{self, index};
use crate::disk::{FileRef, parts};
use crate::failure::failed;
use crate::format::names::{INDEX_SUFFIX, LOG_SUFFIX};
use crate::format::offset_index::{self, OffsetIndexEntry};
use crate::unreadable;

/// Bytes read at a time while walking headers.
const WALK_BYTES: usize = 4096;
/// The most that is brought into memory for a cold reader before the size of its slice is known.
pub(super) const COLD_BYTES: u32 = 1 << 20;

/// A batch found.
pub(super) struct Found {
    pub(super) position: u64,
    pub(super) header: BatchHeader,
}

impl Found {
    pub(super) fn end(&self) -> u64 {
        self.position + self.header.batch_size() as u64
    }
}

#[derive(Debug)]
pub(super) struct SegmentReader<'a> {
    pub(super) segment: &'a Segment,
    pub(super) file: FileRef,
    /// The part of the segment that `file` holds. The tail has the rest.
    pub(super) extent: Extent,
    pub(super) tail: &'a Pieces,
    pub(super) read_ahead: Option<&'a ReadAhead>,
}

impl SegmentReader<'_> {
    /// The batch that holds or follows `offset`.
    pub(super) fn find(&self, offset: Offset) -> Result<Option<Found>, ReadError> {
        let mut start = self.floor_position(offset)?;
        if offset >= self.extent.end {
            start = start.max(self.extent.size.into());
        }
        self.walk(start, |batch| batch.header.last_offset() >= offset)
    }

    /// Where to begin walking for `offset`: the position of the last index entry at or before it.
    fn floor_position(&self, offset: Offset) -> Result<u64, ReadError> {
        let Self { segment, extent, .. } = *self;
        let relative = segment.relative(offset);
        let (points, is_sealed) = match &segment.index {
            Index::Memory(index) => match index.floor(relative) {
                Some(point) => return Ok(point.position.into()),
                None => (index.unread_points, false),
            },
            Index::Files { points, .. } => (*points, true),
        };
        if relative == 0 || points == 0 {
            return Ok(0);
        }
        if is_sealed && reads_whole_index(segment) {
            return search_index_file(segment, &|entry| entry.relative_offset > relative);
        }
        let span = segment.files.span_before(relative).filter(|it| it.offsets.contains(&relative));
        let search = ColdPart::Span(Search { extent, relative, points, is_sealed });
        span.map(|span| span.position.into()).ok_or_else(|| cold(segment, search))
    }

    /// The batch that holds the byte before `end`, for a search that may begin at the batch at `start`.
    pub(super) fn find_end(
        &self,
        Range { start, end }: Range<u64>,
    ) -> Result<Option<Found>, ReadError> {
        let indexed = match self.segment.memory() {
            Some(index) => {
                index.before_position(end.saturating_sub(1)).map_or(0, |it| u64::from(it.position))
            }
            None if !reads_whole_index(self.segment) => start,
            None => search_index_file(self.segment, &|entry| u64::from(entry.position) >= end)?,
        };
        self.walk(indexed.max(start), |batch| batch.end() >= end)
    }

    /// The last known start of a batch in `range` or at its end, and the batch's offset if known.
    pub(super) fn last_boundary(&self, range: Range<u64>) -> Option<(u64, Option<Offset>)> {
        let base = self.segment.base;
        if let Some((position, offset)) =
            self.read_ahead.and_then(|it| it.last_boundary(base, &range))
        {
            return Some((position, Some(offset)));
        }
        let point = self.segment.memory()?.before_position(range.end)?;
        let offset = point.base_relative().map(|relative| Offset(base.0 + i64::from(relative)));
        Some((point.position.into(), offset)).filter(|(position, _)| *position >= range.start)
    }

    fn walk(
        &self,
        mut position: u64,
        is_wanted: impl Fn(&Found) -> bool,
    ) -> Result<Option<Found>, ReadError> {
        let end = u64::from(self.segment.written);
        let mut buffer = [0; WALK_BYTES];
        let mut held = 0..0;
        while position + BATCH_OVERHEAD_BYTES as u64 <= end {
            if position + BATCH_OVERHEAD_BYTES as u64 > held.end {
                let wanted = &mut buffer[..index(end - position).min(WALK_BYTES)];
                held = position..position + self.read_batches(wanted, position)? as u64;
            }
            let bytes = &buffer[index(position - held.start)..index(held.end - held.start)];
            let batch = Found { position, header: parse_header(self.segment, bytes, position)? };
            if is_wanted(&batch) {
                return Ok(Some(batch));
            }
            position = batch.end();
        }
        Ok(None)
    }

    pub(super) fn batch_at(&self, position: u64) -> Result<Found, ReadError> {
        let mut bytes = [0; BATCH_OVERHEAD_BYTES];
        self.read_batches(&mut bytes, position)?;
        Ok(Found { position, header: parse_header(self.segment, &bytes, position)? })
    }

    /// The first bytes in memory at or after `position`, and where they start.
    fn next_in_memory(&self, position: u64) -> Option<(u64, Bytes)> {
        let all = self.read_ahead.into_iter().flat_map(ReadAhead::pieces).chain([self.tail]);
        let next = all.filter_map(|pieces| pieces.after((self.segment.base, position)).next());
        let (start, bytes) = next.min_by_key(|(start, _)| *start)?;
        Some((start.max(position), bytes.slice(index(position.saturating_sub(start))..)))
    }

    /// Reads verified bytes from the batch at `position` on: at least its header. Returns their number.
    fn read_batches(&self, bytes: &mut [u8], position: u64) -> Result<usize, ReadError> {
        let mut filled = 0;
        while filled < BATCH_OVERHEAD_BYTES {
            let (at, rest) = (position + filled as u64, &mut bytes[filled..]);
            let next = self.next_in_memory(at);
            if let Some((_, piece)) = next.as_ref().filter(|(start, _)| *start == at) {
                let count = piece.len().min(rest.len());
                rest[..count].copy_from_slice(&piece[..count]);
                filled += count;
                continue;
            }
            let end = next.map_or(u64::MAX, |(start, _)| start).min(at + rest.len() as u64);
            let end = match self.segment.files.first_unverified(&(at..end)) {
                Some(from) if from == at => return Err(self.unverified(position..position + 1)),
                from => from.unwrap_or(end),
            };
            // Even a read that does not wait would make the kernel read ahead.
            self.read_ahead.inspect(|it| it.restrain_kernel(&*self.file));
            match read_nowait(
                self.segment,
                &self.file,
                LOG_SUFFIX,
                &mut rest[..index(end - at)],
                at,
            ) {
                Err(ReadError::Cold(_)) if self.segment.files.tracker.is_some() => {
                    return Err(ReadError::Cold(self.evicted(position..position + 1)));
                }
                read => read?,
            }
            filled += index(end - at);
        }
        Ok(filled)
    }

    /// A handle through which a range that starts with a batch can be read. Some clients do not
    /// check CRCs, so the broker verifies what it has not just written itself.
    pub(super) fn view(&self, range: Range<u64>) -> Result<FileRef, ReadError> {
        let (mut pieces, mut position) = (Vec::new(), range.start);
        while position < range.end
            && let Some(piece) = self.next_in_memory(position).filter(|it| it.0 < range.end)
        {
            position = piece.0 + piece.1.len() as u64;
            pieces.push(piece);
        }
        let view = overlay::over(self.file.clone(), pieces);
        let unverified = parts(&*view, range)
            .filter(|(_, bytes)| bytes.is_none())
            .find_map(|(part, _)| Some(self.segment.files.first_unverified(&part)?..part.end));
        unverified.map_or(Ok(view), |range| Err(self.unverified(range)))
    }

    fn unverified(&self, range: Range<u64>) -> ReadError {
        ReadError::Cold(self.verification(range))
    }

    fn verification(&self, Range { start, end }: Range<u64>) -> Cold {
        let what = ColdPart::Batches { extent: self.extent, from: start, upto: end };
        Cold::Open(ColdFile { files: self.segment.files.clone(), what })
    }

    /// A range that starts with a batch has left the page cache. The rest of the segment is
    /// distrusted too, because readahead will bring it back before a reader can notice.
    pub(super) fn evicted(&self, range: Range<u64>) -> Cold {
        let rest = range.start..u64::from(self.extent.size);
        self.segment.files.edit_unverified(|ranges| ranges.insert(rest));
        self.verification(range)
    }
}

pub(super) fn cold(segment: &Segment, what: ColdPart) -> ReadError {
    ReadError::Cold(Cold::Open(ColdFile { files: segment.files.clone(), what }))
}

/// Whether the offset index of a sealed segment has been read whole, or is so small that it should be.
fn reads_whole_index(segment: &Segment) -> bool {
    let (Index::Files { points, .. }, files) = (&segment.index, &segment.files) else {
        return false;
    };
    u64::from(*points) * offset_index::ENTRY_BYTES as u64 <= files.fs.small_read_bytes()
        || files.tracker.is_none()
        || files.index(*points).is_some()
        || files.rebuilt().is_some()
        || files.is_checked(IndexKind::Offset)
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
