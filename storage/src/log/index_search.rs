//! Searches an index file without reading all of it.
//!
//! A checksum covers only the whole file, so the batch that an entry points at must confirm it.
//! Everything here blocks.

use std::io;
use std::sync::atomic::Ordering;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use super::files::{IndexKind, SegmentFiles, Span};
use super::scan::{Scanner, Step, find_batch};
use super::verify::{Extent, Verifier};
use crate::disk::{File, OpenMode};
use crate::format::offset_index::OffsetIndexEntry;
use crate::format::time_index::{self, TimeIndexEntry};

/// Most searches end among the last entries of an index, so the first probe is this far from its end.
const TAIL_ENTRIES: u64 = 256;
/// After this many searches of a sealed segment, reading its whole offset index is cheaper.
const SEARCHES_MAX: usize = 16;
/// Bytes that are read at a time where the index cannot be used.
const WINDOW_BYTES: usize = 256 << 10;

/// The last entry that a predicate accepts, and the entry after it.
type Neighbours<T> = (Option<T>, Option<T>);

/// An offset that a reader on a core could not find without waiting for the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Search {
    pub(super) extent: Extent,
    pub(super) relative: u32,
    /// The entries that the offset index must have.
    pub(super) points: u32,
    pub(super) is_sealed: bool,
}

impl SegmentFiles {
    /// Searches the first `count` entries, or all. `None` if they cannot be read.
    fn neighbours<T: Copy>(
        &self,
        (kind, count): (IndexKind, Option<u32>),
        parse: fn(&[u8], usize) -> Option<T>,
        is_before: impl Fn(&T) -> bool,
    ) -> Option<Neighbours<T>> {
        let file = self.fs.open(&self.path(kind.suffix()), OpenMode::Read).ok()?;
        let size = kind.entry_bytes() as u64;
        let mut high =
            count.map_or_else(|| Some(file.size().ok()? / size), |it| Some(it.into()))?;
        let (mut low, mut found) = (0, (None, None));
        let mut middle = high.saturating_sub(TAIL_ENTRIES).max(high / 2);
        while low < high {
            match read_entry(&*file, kind, middle, parse)? {
                entry if is_before(&entry) => (low, found.0) = (middle + 1, Some(entry)),
                entry => (high, found.1) = (middle, Some(entry)),
            }
            middle = low.midpoint(high);
        }
        Some(found)
    }

    /// The entry with this number. `None` if it cannot be read.
    pub(super) fn entry_at<T>(
        &self,
        kind: IndexKind,
        number: u64,
        parse: fn(&[u8], usize) -> Option<T>,
    ) -> Option<T> {
        let file = self.fs.open(&self.path(kind.suffix()), OpenMode::Read).ok()?;
        read_entry(&*file, kind, number, parse)
    }

    /// The header of an entry's batch, if the entry matches it.
    pub(super) fn confirm(
        &self,
        log: &dyn File,
        size: u32,
        entry: OffsetIndexEntry,
    ) -> Option<BatchHeader> {
        let last = self.base.checked_add(entry.relative_offset.into())?;
        match Scanner::header_at(log, entry.position.into(), size.into()).ok()? {
            Step::Batch(header) if header.last_offset() == last => Some(header),
            _ => None,
        }
    }

    /// The position of the last indexed batch that `is_before` accepts, or 0 if there is none.
    /// `None` if the index does not match the segment.
    pub(super) fn indexed_position(
        &self,
        log: &dyn File,
        size: u32,
        is_before: impl Fn(&OffsetIndexEntry) -> bool,
    ) -> Option<u32> {
        // An index that Kafka has not closed ends in zeros.
        let is_before = |it: &OffsetIndexEntry| (1..size).contains(&it.position) && is_before(it);
        match self.neighbours((IndexKind::Offset, None), OffsetIndexEntry::parse, is_before)?.0 {
            Some(entry) => self.confirm(log, size, entry).map(|_| entry.position),
            None => Some(0),
        }
    }

    /// As [`Self::indexed_position`], for a batch that ends before `offset`.
    pub(super) fn position_before(&self, log: &dyn File, size: u32, offset: Offset) -> Option<u32> {
        let base = self.base.0;
        self.indexed_position(log, size, |it| i64::from(it.relative_offset) < offset.0 - base)
    }

    /// A position before which no record has a timestamp of at least `target`. `None` if an index
    /// does not match the segment.
    pub(super) fn position_before_time(
        &self,
        log: &dyn File,
        size: u32,
        target: Timestamp,
    ) -> Option<u32> {
        let is_before = |entry: &TimeIndexEntry| entry.timestamp < target;
        let found = self.neighbours((IndexKind::Time, None), TimeIndexEntry::parse, is_before)?;
        let Some(entry) = found.0 else { return Some(0) };
        let offset = self.base.checked_add(entry.relative_offset.into())?;
        let start = self.position_before(log, size, offset.checked_add(1)?)?;
        let batch = match Scanner::header_at(log, start.into(), size.into()).ok()? {
            Step::Batch(header) if header.last_offset() == offset => header,
            _ => find_batch(log, start.into(), size.into(), offset).ok()??.1,
        };
        ((batch.last_offset(), batch.max_timestamp) == (offset, entry.timestamp)).then_some(start)
    }

    /// Finds what the next attempt of a reader needs: a [`Span`], or the checked index.
    pub(super) fn search(&self, search: Search) -> io::Result<()> {
        let log = self.open_log()?;
        let needs_whole_index = match self.indexed_span(&*log, search) {
            Some(span) => self.add_span(span) >= SEARCHES_MAX,
            None if search.is_sealed => true,
            None => {
                self.add_span(self.scanned_span(&*log, search)?);
                self.note_bad_index();
                false
            }
        };
        if needs_whole_index && search.is_sealed { self.open_index().map(drop) } else { Ok(()) }
    }

    /// If both neighbours match their batches, an intact index would give the same span.
    fn indexed_span(&self, log: &dyn File, search: Search) -> Option<Span> {
        let Search { extent, relative, points, .. } = search;
        let is_before = |entry: &OffsetIndexEntry| entry.relative_offset <= relative;
        let (before, after) =
            self.neighbours((IndexKind::Offset, Some(points)), OffsetIndexEntry::parse, is_before)?;
        for entry in before.into_iter().chain(after) {
            self.confirm(log, extent.size, entry).filter(|_| entry.position > 0)?;
        }
        let (from, position) = before.map_or((0, 0), |it| (it.relative_offset, it.position));
        Some(Span { offsets: from..after.map_or(u32::MAX, |it| it.relative_offset), position })
    }

    /// Reads the records instead of the index, from the nearest known position on.
    fn scanned_span(&self, log: &dyn File, search: Search) -> io::Result<Span> {
        let Search { extent, relative, .. } = search;
        let start = self.span_before(relative).map_or(0, |span| span.position);
        let mut verifier = Verifier::new(log, self, extent, start.into()).with_window(WINDOW_BYTES);
        let (target, mut position) = (self.base.0 + i64::from(relative), verifier.position());
        while verifier.next_batch()?.is_some_and(|header| header.last_offset().0 < target) {
            position = verifier.position();
        }
        let position = u32::try_from(position).unwrap_or(u32::MAX);
        Ok(Span { offsets: relative..relative.saturating_add(1), position })
    }

    /// Has the scrubber rebuild the indexes. The active segment is rolled first.
    pub(super) fn note_bad_index(&self) {
        self.checks.of_indexes.store(true, Ordering::Relaxed);
        self.checks.has_bad_index.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_bad_index(&self) -> bool {
        self.checks.has_bad_index.load(Ordering::Relaxed)
    }
}

fn read_entry<T>(
    file: &dyn File,
    kind: IndexKind,
    number: u64,
    parse: fn(&[u8], usize) -> Option<T>,
) -> Option<T> {
    let mut bytes = [0; time_index::ENTRY_BYTES];
    let bytes = bytes.get_mut(..kind.entry_bytes())?;
    let count = file.read_at(bytes, number * kind.entry_bytes() as u64).ok()?;
    parse(&bytes[..count], 0)
}
