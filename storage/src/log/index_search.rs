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
use crate::disk::{File, FileRef, OpenMode};
use crate::format::manifest::{Checksum, SegmentEntry};
use crate::format::offset_index::OffsetIndexEntry;
use crate::format::time_index::{self, TimeIndexEntry};
use crate::format::txn_index;
use crate::small_files::if_present;

/// Most searches end among the last entries of an index, so the first probe is this far from its end.
const TAIL_ENTRIES: u64 = 256;
/// After this many searches of a sealed segment, reading its whole offset index is cheaper.
const SEARCHES_MAX: usize = 16;
/// Bytes that are read at a time where the index cannot be used.
const WINDOW_BYTES: usize = 256 << 10;

/// Where a predicate on the entries of an index turns false.
struct Boundary<T> {
    /// How many entries it accepts.
    count: u64,
    before: Option<T>,
    after: Option<T>,
}

impl<T: Copy> Boundary<T> {
    /// Searches the first `count` entries, or all. `None` if they cannot be read.
    fn find(
        file: &dyn File,
        (kind, count): (IndexKind, Option<u32>),
        parse: fn(&[u8], usize) -> Option<T>,
        is_before: impl Fn(&T) -> bool,
    ) -> Option<Self> {
        let all = || Some(file.size().ok()? / kind.entry_bytes() as u64);
        let mut high = count.map_or_else(all, |it| Some(it.into()))?;
        let mut found = Self { count: 0, before: None, after: None };
        let mut middle = high.saturating_sub(TAIL_ENTRIES).max(high / 2);
        while found.count < high {
            match read_entry(file, kind, middle, parse)? {
                entry if is_before(&entry) => {
                    (found.count, found.before) = (middle + 1, Some(entry))
                }
                entry => (high, found.after) = (middle, Some(entry)),
            }
            middle = found.count.midpoint(high);
        }
        Some(found)
    }

    /// If the records confirm both neighbours, an intact index has its boundary at the same place.
    fn is_confirmed(&self, confirms: impl Fn(T) -> bool) -> bool {
        self.before.into_iter().chain(self.after).all(confirms)
    }
}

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
    fn open_file_of(&self, kind: IndexKind) -> io::Result<FileRef> {
        self.fs.open(&self.path(kind.suffix()), OpenMode::Read)
    }

    /// The entry with this number. `None` if it cannot be read.
    pub(super) fn entry_at<T>(
        &self,
        kind: IndexKind,
        number: u64,
        parse: fn(&[u8], usize) -> Option<T>,
    ) -> Option<T> {
        read_entry(&*self.open_file_of(kind).ok()?, kind, number, parse)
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
        let index = self.open_file_of(IndexKind::Offset).ok()?;
        match Boundary::find(
            &*index,
            (IndexKind::Offset, None),
            OffsetIndexEntry::parse,
            is_before,
        )?
        .before
        {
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
        let index = self.open_file_of(IndexKind::Time).ok()?;
        let found =
            Boundary::find(&*index, (IndexKind::Time, None), TimeIndexEntry::parse, is_before)?;
        found.before.map_or(Some(0), |entry| self.confirm_time(log, size, entry))
    }

    /// An indexed position at or before an entry's batch, if the entry matches it.
    fn confirm_time(&self, log: &dyn File, size: u32, entry: TimeIndexEntry) -> Option<u32> {
        let offset = self.base.checked_add(entry.relative_offset.into())?;
        let start = self.position_before(log, size, offset.checked_add(1)?)?;
        let batch = match Scanner::header_at(log, start.into(), size.into()).ok()? {
            Step::Batch(header) if header.last_offset() == offset => header,
            _ => find_batch(log, start.into(), size.into(), offset).ok()??.1,
        };
        ((batch.last_offset(), batch.max_timestamp) == (offset, entry.timestamp)).then_some(start)
    }

    /// The manifest entry for the part of a segment that a truncation keeps, from the entry for a
    /// longer part. `None` if the indexes do not match the records.
    pub(super) fn shortened(&self, entry: &SegmentEntry, kept: Extent) -> Option<SegmentEntry> {
        let (log, counts) = (self.open_log().ok()?, entry.counts());
        let end = u32::try_from(kept.end.0 - self.base.0).ok().filter(|end| *end > 0)?;
        let [offsets, times] =
            [IndexKind::Offset, IndexKind::Time].map(|it| self.open_file_of(it).ok());
        let (offsets, times) = (offsets?, times?);
        let all = (IndexKind::Offset, Some(counts.points.try_into().ok()?));
        let point =
            Boundary::find(&*offsets, all, OffsetIndexEntry::parse, |it| it.relative_offset < end)?;
        let all = (IndexKind::Time, Some(counts.times.try_into().ok()?));
        let time =
            Boundary::find(&*times, all, TimeIndexEntry::parse, |it| it.relative_offset < end)?;
        let is_confirmed = point.is_confirmed(|it| self.confirm(&*log, entry.size, it).is_some())
            && time.is_confirmed(|it| self.confirm_time(&*log, entry.size, it).is_some());
        is_confirmed.then_some(())?;
        let offset_of = |it: TimeIndexEntry| Offset(self.base.0 + i64::from(it.relative_offset));
        let mut max_timestamp = time.before.map(|it| (it.timestamp, offset_of(it)));
        let start = point.before.map_or(0, |it| it.position.into());
        let mut verifier = Verifier::new(&*log, self, kept, start).with_window(WINDOW_BYTES);
        while let Some(header) = verifier.next_batch().ok()? {
            if header.max_timestamp > max_timestamp.map_or(Timestamp(-1), |(max, _)| max) {
                max_timestamp = Some((header.max_timestamp, header.last_offset()));
            }
        }
        // Damage in the rest of a file stays visible, because its checksum is not computed anew.
        let cut = |file: &FileRef, kind: IndexKind, count: u64| {
            let (checksum, len) = (entry.checksum(kind), count * kind.entry_bytes() as u64);
            let mut suffix = vec![0; usize::try_from(checksum.len.checked_sub(len)?).ok()?];
            (file.read_at(&mut suffix, len).ok()? == suffix.len()).then_some(())?;
            checksum.without_suffix(&suffix)
        };
        let checksum = entry.checksum(IndexKind::Transaction);
        let mut aborted = self.read_unchecked(IndexKind::Transaction).ok()??;
        aborted.truncate(checksum.len.try_into().ok()?);
        let listed = txn_index::parse(&aborted).ok().filter(|_| checksum.matches(&aborted))?;
        aborted.truncate(
            listed.partition_point(|it| it.last_offset < kept.end) * txn_index::ENTRY_BYTES,
        );
        let indexes = [
            cut(&offsets, IndexKind::Offset, point.count)?,
            cut(&times, IndexKind::Time, time.count)?,
            Checksum::of(&aborted),
        ];
        Some(SegmentEntry { end: kept.end, size: kept.size, max_timestamp, indexes })
    }

    /// Finds what the next attempt of a reader needs: a [`Span`], or the checked index.
    pub(super) fn search(&self, search: Search) -> io::Result<()> {
        let (log, index) = (self.open_log()?, if_present(self.open_file_of(IndexKind::Offset))?);
        let span = index.and_then(|index| self.indexed_span(&*log, &*index, search));
        let needs_whole_index = match span {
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

    fn indexed_span(&self, log: &dyn File, index: &dyn File, search: Search) -> Option<Span> {
        let Search { extent, relative, points, .. } = search;
        let is_before = |entry: &OffsetIndexEntry| entry.relative_offset <= relative;
        let found = Boundary::find(
            index,
            (IndexKind::Offset, Some(points)),
            OffsetIndexEntry::parse,
            is_before,
        )?;
        found
            .is_confirmed(|it| it.position > 0 && self.confirm(log, extent.size, it).is_some())
            .then_some(())?;
        let (from, position) = found.before.map_or((0, 0), |it| (it.relative_offset, it.position));
        Some(Span {
            offsets: from..found.after.map_or(u32::MAX, |it| it.relative_offset),
            position,
        })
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
