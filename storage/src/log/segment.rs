//! One segment: a run of batches in a `.log` file, its indexes, and what the log must know of it without reading.

use std::sync::Arc;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use super::LogConfig;
use super::files::{SavedEntries, SegmentFiles};
use super::verify::Extent;
use crate::format::offset_index;
use crate::format::time_index::{self, TimeIndexEntry};
use crate::format::txn_index::AbortedTxn;

/// The base offset of an [`IndexPoint`] that was read from a file, which does not hold it.
const UNKNOWN: u32 = u32::MAX;

/// An entry of the offset index, with the base offset of its batch where that is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct IndexPoint {
    pub(super) last_relative: u32,
    pub(super) position: u32,
    base_relative: u32,
}

impl IndexPoint {
    pub(super) fn from_file(entry: offset_index::OffsetIndexEntry) -> Self {
        Self {
            last_relative: entry.relative_offset,
            position: entry.position,
            base_relative: UNKNOWN,
        }
    }

    pub(super) fn base_relative(self) -> Option<u32> {
        (self.base_relative != UNKNOWN).then_some(self.base_relative)
    }
}

/// Indexes in memory, of a segment that is or was just active.
#[derive(Debug, Default)]
pub(super) struct MemoryIndex {
    pub(super) points: Vec<IndexPoint>,
    pub(super) times: Vec<TimeIndexEntry>,
    pub(super) aborted: Vec<AbortedTxn>,
    /// How many of each stand in the files.
    pub(super) saved: SavedEntries,
    /// Entries in the files that were forgotten here; none of those that are not saved.
    forgotten: SavedEntries,
    /// How many of those that are left were looked through for that.
    thinned: SavedEntries,
    /// The offset index entries that the file had when only its last entries were read; otherwise 0.
    pub(super) unread_points: u32,
}

/// Of the entries that stand in the files one in so many stays in memory: a full segment of 1 GiB takes half a megabyte instead
/// of seven, and a search reads up to 64 KiB of headers.
const KEPT_OF_SAVED: usize = 16;
/// So does an offset index entry this far from the last one that stays. A search would otherwise
/// need a system call for each large batch.
const KEPT_DISTANCE_BYTES: u32 = 48 << 10;

/// Forgets most of the entries from `thinned` to `saved`, which are numbers in the files. The last stays: others must rise above it.
fn thin<T>(
    entries: &mut Vec<T>,
    forgotten: &mut usize,
    thinned: &mut usize,
    saved: usize,
    position: fn(&T) -> u32,
) {
    let (from, to) = (*thinned, saved.saturating_sub(*forgotten));
    if to < from + 2 * KEPT_OF_SAVED {
        return;
    }
    let before = entries.len();
    let (mut at, mut kept) = (0, (0, 0));
    entries.retain(|entry| {
        let is_far = at - kept.0 >= KEPT_OF_SAVED
            || position(entry).saturating_sub(kept.1) >= KEPT_DISTANCE_BYTES;
        let stays = at <= from || at + 1 >= to || is_far;
        if stays {
            kept = (at, position(entry));
        }
        at += 1;
        stays
    });
    entries.shrink_to(2 * entries.len());
    let gone = before - entries.len();
    *forgotten += gone;
    *thinned = to - gone;
}

impl MemoryIndex {
    /// What the files hold.
    pub(super) fn of_files(
        points: Vec<IndexPoint>,
        times: Vec<TimeIndexEntry>,
        aborted: Vec<AbortedTxn>,
    ) -> Self {
        let mut index = Self { points, times, aborted, ..Self::default() };
        index.saved = index.counts();
        index
    }

    /// Files with `saved` entries, of which only the last ones were read.
    pub(super) fn of_last_entries(
        saved: SavedEntries,
        (point, time): (IndexPoint, Option<TimeIndexEntry>),
        aborted: Vec<AbortedTxn>,
    ) -> Self {
        let (points, times) = (saved.points - 1, saved.times - usize::from(time.is_some()));
        Self {
            saved,
            forgotten: SavedEntries { points, times, aborted: 0 },
            unread_points: u32::try_from(saved.points).unwrap_or(u32::MAX),
            ..Self::of_files(vec![point], Vec::from_iter(time), aborted)
        }
    }

    /// Adds a time entry if it rises; Kafka's `TimeIndex.maybeAppend`.
    pub(super) fn add_time(&mut self, timestamp: Timestamp, relative_offset: u32) {
        let last = self.times.last().map_or(Timestamp(-1), |entry| entry.timestamp);
        if timestamp > last {
            self.times.push(TimeIndexEntry { timestamp, relative_offset });
        }
    }

    /// All entries, those that are in the files alone included.
    pub(super) fn counts(&self) -> SavedEntries {
        SavedEntries {
            points: self.forgotten.points + self.points.len(),
            times: self.forgotten.times + self.times.len(),
            aborted: self.aborted.len(),
        }
    }

    /// Notes that these entries stand in the files.
    pub(super) fn saved(&mut self, entries: SavedEntries) {
        self.saved = entries;
        let (forgotten, thinned) = (&mut self.forgotten, &mut self.thinned);
        thin(&mut self.points, &mut forgotten.points, &mut thinned.points, entries.points, |it| {
            it.position
        });
        thin(&mut self.times, &mut forgotten.times, &mut thinned.times, entries.times, |_| 0);
    }

    /// The last point whose batch begins at or before a relative offset, as far as is known where it begins: points that
    /// came from a file know only where it ends.
    pub(super) fn floor(&self, relative: u32) -> Option<&IndexPoint> {
        let after = self.points.partition_point(|point| {
            point.base_relative().unwrap_or(point.last_relative) <= relative
        });
        after.checked_sub(1).map(|at| &self.points[at])
    }

    /// Where to begin after a search of the points in memory. `None` if the file has better ones.
    pub(super) fn start(&self, found: Option<&IndexPoint>) -> Option<u32> {
        found.map(|point| point.position).or_else(|| (self.unread_points == 0).then_some(0))
    }

    /// The last point that begins at or before `position`.
    pub(super) fn before_position(&self, position: u64) -> Option<&IndexPoint> {
        let after = self.points.partition_point(|point| u64::from(point.position) <= position);
        after.checked_sub(1).map(|at| &self.points[at])
    }

    /// Bytes of the entries from `from` up to `to`, for the three files. None of them may be saved.
    pub(super) fn bytes(&self, from: SavedEntries, to: SavedEntries) -> IndexBytes {
        let points = from.points - self.forgotten.points..to.points - self.forgotten.points;
        let times = from.times - self.forgotten.times..to.times - self.forgotten.times;
        IndexBytes {
            from,
            points: self.points[points]
                .iter()
                .flat_map(|point| {
                    offset_index::OffsetIndexEntry {
                        relative_offset: point.last_relative,
                        position: point.position,
                    }
                    .to_bytes()
                })
                .collect(),
            times: self.times[times].iter().flat_map(|entry| entry.to_bytes()).collect(),
            aborted: self.aborted[from.aborted..to.aborted]
                .iter()
                .flat_map(|entry| entry.to_bytes())
                .collect(),
        }
    }
}

/// Index entries on their way to the files.
#[derive(Debug, Default)]
pub(super) struct IndexBytes {
    /// Entries that stand before these.
    pub(super) from: SavedEntries,
    pub(super) points: Vec<u8>,
    pub(super) times: Vec<u8>,
    pub(super) aborted: Vec<u8>,
}

impl IndexBytes {
    pub(super) fn is_empty(&self) -> bool {
        self.points.is_empty() && self.times.is_empty() && self.aborted.is_empty()
    }
}

/// Where the indexes of a segment are.
#[derive(Debug)]
pub(super) enum Index {
    /// In memory, perhaps also partly in the files.
    Memory(MemoryIndex),
    /// In the files only, complete and durable.
    Files {
        /// Entries of the offset index.
        points: u32,
        /// Entries of the time index.
        times: u32,
        /// Entries of the transaction index.
        aborted: u32,
    },
}

impl Index {
    /// Indexes whose entries all stand in the files.
    pub(super) fn of_files(entries: SavedEntries) -> Self {
        let count = |entries: usize| u32::try_from(entries).unwrap_or(u32::MAX);
        Self::Files {
            points: count(entries.points),
            times: count(entries.times),
            aborted: count(entries.aborted),
        }
    }
}

/// A segment.
#[derive(Debug)]
pub(super) struct Segment {
    /// Offset in its name.
    pub(super) base: Offset,
    /// Offset after the last staged record.
    pub(super) end: Offset,
    /// Bytes, staged ones included.
    pub(super) size: u32,
    /// Bytes that readers can see.
    pub(super) written: u32,
    /// Whether its files exist: a roll makes them after the first batches were staged.
    pub(super) created: bool,
    pub(super) index: Index,
    /// Max timestamp of the first batch, from which `segment.ms` counts. It is an estimate in a
    /// sealed segment that a start has not read: see [`Segment::oldest`].
    pub(super) first_timestamp: Option<Timestamp>,
    /// Largest timestamp and the last offset of its batch.
    pub(super) max_timestamp: Option<(Timestamp, Offset)>,
    /// The wall clock when it was made or opened.
    pub(super) born: Timestamp,
    /// The wall clock at its last append. After a restart, only known if `max_timestamp` is missing
    /// or in the future.
    pub(super) modified: Timestamp,
    /// The wall clock at its first append, if this process made that.
    pub(super) first_append: Option<Timestamp>,
    /// Bytes since the last index entry.
    pub(super) since_index: u64,
    /// Up to where space was taken ahead.
    pub(super) reserved: u64,
    /// The file may hold more space than the data needs.
    pub(super) overallocated: bool,
    pub(super) files: Arc<SegmentFiles>,
}

/// The number of the segment with this base.
#[inline]
pub(super) fn find(segments: &[Segment], base: Offset) -> Option<usize> {
    segments.binary_search_by_key(&base, |segment| segment.base).ok()
}

impl Segment {
    /// An empty segment whose files do not exist yet.
    pub(super) fn new(files: Arc<SegmentFiles>, born: Timestamp) -> Self {
        Self {
            base: files.base,
            end: files.base,
            size: 0,
            written: 0,
            created: false,
            index: Index::Memory(MemoryIndex::default()),
            first_timestamp: None,
            max_timestamp: None,
            born,
            modified: born,
            first_append: None,
            since_index: 0,
            reserved: 0,
            overallocated: false,
            files,
        }
    }

    /// A number below `max` that differs between partitions and survives a restart.
    fn jitter_ms(&self, max: i64) -> i64 {
        let hasher = siphasher::sip::SipHasher13::new_with_keys(self.base.0.cast_unsigned(), 0);
        hasher.hash(self.files.dir.as_os_str().as_encoded_bytes()).cast_signed().rem_euclid(max)
    }

    /// The indexes of a segment that is appended to or was just rolled.
    pub(super) fn memory(&self) -> Option<&MemoryIndex> {
        match &self.index {
            Index::Memory(index) => Some(index),
            Index::Files { .. } => None,
        }
    }

    pub(super) fn memory_mut(&mut self) -> Option<&mut MemoryIndex> {
        match &mut self.index {
            Index::Memory(index) => Some(index),
            Index::Files { .. } => None,
        }
    }

    /// The part that readers can see in a log that is written up to `log_end`.
    pub(super) fn extent(&self, log_end: Offset) -> Extent {
        Extent { base: self.base, end: self.end.min(log_end).max(self.base), size: self.written }
    }

    /// Whether the transaction index file of a sealed segment has entries.
    pub(super) fn has_aborted_file(&self) -> bool {
        matches!(self.index, Index::Files { aborted: 1.., .. })
            || self.files.rebuilt().is_some_and(|entries| entries.aborted > 0)
    }

    /// The time from which retention and compaction count the segment's age.
    pub(super) fn newest(&self) -> Timestamp {
        self.max_timestamp.map_or(self.modified, |(timestamp, _)| timestamp)
    }

    /// The max timestamp of the first batch, or an estimate that tends to be too early.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.files.checks.first_timestamp.get().copied().or(self.first_timestamp)
    }

    /// When the segment got its first record, as far as that is known.
    pub(super) fn first_append(&self) -> Timestamp {
        let recorded = self.oldest().filter(|timestamp| timestamp.0 >= 0);
        self.first_append.unwrap_or_else(|| recorded.map_or(self.born, |it| it.min(self.born)))
    }

    /// `offset` counted from the base, at least 0.
    pub(super) fn relative(&self, offset: Offset) -> u32 {
        u32::try_from((offset.0 - self.base.0).max(0)).unwrap_or(u32::MAX)
    }

    /// Whether a batch with its final offsets must go into a new segment; Kafka's `LogSegment.shouldRoll`.
    pub(super) fn must_roll(
        &self,
        config: &LogConfig,
        now: Timestamp,
        header: &BatchHeader,
    ) -> bool {
        // A replicated batch may follow any gap, and may be larger than a segment.
        if header.last_offset().0 - self.base.0 > i64::from(i32::MAX) {
            return true;
        }
        if self.size == 0 {
            return false;
        }
        if u64::from(self.size) + header.batch_size() as u64 > u64::from(config.segment_bytes) {
            return true;
        }
        let age = match self.first_timestamp {
            Some(first) if first.0 >= 0 => header.max_timestamp.0.saturating_sub(first.0),
            _ => now.0.saturating_sub(self.born.0),
        };
        let span_ms = config.segment_span_ms();
        let (left_ms, jitter_max) =
            (span_ms.saturating_sub(age), config.segment_jitter_ms.min(span_ms));
        if left_ms < 0 || (left_ms < jitter_max && left_ms < self.jitter_ms(jitter_max)) {
            return true;
        }
        let room = config.segment_index_bytes as usize;
        self.memory().is_some_and(|index| {
            let entries = index.counts();
            entries.points >= room / offset_index::ENTRY_BYTES
                || entries.times + 1 >= room / time_index::ENTRY_BYTES
        })
    }

    /// Notes a batch at the end; the header has its final offsets and timestamps. Kafka's `LogSegment.append`.
    pub(super) fn add(&mut self, header: &BatchHeader, index_interval_bytes: u32) {
        let last_offset = header.last_offset();
        self.note_timestamp(header);
        if self.since_index > u64::from(index_interval_bytes) {
            let point = IndexPoint {
                last_relative: self.relative(last_offset),
                position: self.size,
                base_relative: self.relative(header.base_offset),
            };
            self.add_last_time();
            if let Some(index) = self.memory_mut() {
                index.points.push(point);
            }
            self.since_index = 0;
        }
        let size = header.batch_size();
        self.size = self.size.saturating_add(u32::try_from(size).unwrap_or(u32::MAX));
        self.since_index += size as u64;
        self.end = header.next_offset();
        self.first_timestamp.get_or_insert(header.max_timestamp);
    }

    #[inline]
    pub(super) fn note_timestamp(&mut self, header: &BatchHeader) {
        if header.max_timestamp > self.max_timestamp.map_or(Timestamp(-1), |(max, _)| max) {
            self.max_timestamp = Some((header.max_timestamp, header.last_offset()));
        }
    }

    /// Adds the time entry for what came since the last, as is done with each index entry and at the end.
    pub(super) fn add_last_time(&mut self) {
        if let Some((timestamp, offset)) = self.max_timestamp {
            let relative = self.relative(offset);
            if let Some(index) = self.memory_mut() {
                index.add_time(timestamp, relative);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entries_of_large_batches_stay_in_memory() {
        for (distance, kept) in [(4096, 9), (30_000, 49), (55_000, 96)] {
            let mut positions: Vec<u32> = (0..96).map(|at| at * distance).collect();
            thin(&mut positions, &mut 0, &mut 0, 96, |it| *it);
            assert_eq!(positions.len(), kept, "{distance}");
        }
    }

    #[test]
    fn saved_entries_are_mostly_forgotten_and_nothing_is_missed_for_it() {
        const STEP: u32 = 10;
        let mut index = MemoryIndex::default();
        let mut saved = SavedEntries::default();
        for n in 0..10_000 {
            let (relative, position) = (n * STEP, n * 4096);
            let point =
                IndexPoint { last_relative: relative + 5, position, base_relative: relative };
            index.points.push(point);
            index.add_time(Timestamp(i64::from(n)), relative);
            if n % 700 == 699 {
                let counts = index.counts();
                let bytes = index.bytes(saved, counts);
                assert_eq!(counts.points, n as usize + 1);
                assert_eq!(bytes.points.len(), 700 * offset_index::ENTRY_BYTES);
                assert_eq!(bytes.times.len(), 700 * time_index::ENTRY_BYTES);
                index.saved(counts);
                saved = counts;
                index.add_time(Timestamp(i64::from(n)), relative + 1);
                assert_eq!(index.counts(), counts, "a time that does not rise");
            }
        }
        assert!(index.points.len() < 1100 && index.points.capacity() < 2500);
        assert!(index.times.len() < 1000);
        for n in 0..10_000 {
            let point = index.floor(n * STEP).expect("the first stays");
            let behind = n * 4096 - point.position;
            assert!(behind <= 4096 * KEPT_OF_SAVED as u32, "{n}: {behind}");
        }
    }
}
