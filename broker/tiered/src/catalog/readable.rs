//! The readable segments of a partition, in a compact array that is sorted by first offset.
//!
//! Uploads append to the array and retention removes from its front, both in constant time.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};

use crate::{EpochEntry, History, Segment, SegmentId, State};

/// A segment in state `CopyFinished`.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// [`Segment::first_offset`].
    pub(super) start: i64,
    pub(super) end: i64,
    /// The highest `end` of this entry and all earlier ones.
    pub(super) reach: i64,
    pub(super) max_timestamp: i64,
    /// At least the highest `max_timestamp` of this entry and all earlier ones, and ascending.
    time_reach: i64,
    pub(super) event_timestamp: i64,
    id: SegmentId,
    pub(super) size: u32,
    broker: BrokerId,
    /// The only epoch, unless `rare` is set.
    epoch: LeaderEpoch,
    txn_index_empty: bool,
    rare: Option<Box<Rare>>,
}

/// Fields that most segments do without.
#[derive(Clone, Debug)]
struct Rare {
    epochs: Box<[EpochEntry]>,
    custom_metadata: Option<Box<[u8]>>,
}

impl Entry {
    fn new(segment: Segment) -> Self {
        let only = match segment.epochs[..] {
            [only] if only.start_offset == segment.start_offset => Some(only.epoch),
            _ => None,
        };
        let rare = (only.is_none() || segment.custom_metadata.is_some()).then(|| Rare {
            epochs: segment.epochs[..].into(),
            custom_metadata: segment.custom_metadata.as_deref().map(Box::from),
        });
        Self {
            start: segment.first_offset().0,
            end: segment.end_offset.0,
            reach: segment.end_offset.0,
            max_timestamp: segment.max_timestamp,
            time_reach: segment.max_timestamp,
            event_timestamp: segment.event_timestamp,
            id: segment.id,
            size: segment.size,
            broker: segment.broker,
            epoch: only.unwrap_or_default(),
            txn_index_empty: segment.txn_index_empty,
            rare: rare.map(Box::new),
        }
    }

    fn start_offset(&self) -> Offset {
        Offset(self.start - self.id.trimmed())
    }

    fn with_epochs<T>(&self, read: impl FnOnce(&[EpochEntry]) -> T) -> T {
        match &self.rare {
            Some(rare) => read(&rare.epochs),
            None => read(&[EpochEntry { epoch: self.epoch, start_offset: self.start_offset() }]),
        }
    }

    pub(super) fn shared_end(&self, history: History<'_>) -> Option<i64> {
        self.with_epochs(|epochs| history.shared_end(epochs, self.start, self.end))
    }

    pub(super) fn segment(&self) -> Segment {
        let custom_metadata = self.rare.as_ref().and_then(|it| it.custom_metadata.as_deref());
        Segment {
            id: self.id,
            start_offset: self.start_offset(),
            end_offset: Offset(self.end),
            size: self.size,
            max_timestamp: self.max_timestamp,
            epochs: self.with_epochs(<[_]>::to_vec),
            txn_index_empty: self.txn_index_empty,
            broker: self.broker,
            event_timestamp: self.event_timestamp,
            custom_metadata: custom_metadata.map(Bytes::copy_from_slice),
            state: State::CopyFinished,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Readable {
    entries: VecDeque<Entry>,
    /// The start offset of each entry, densely, so that a search touches few cache lines.
    starts: VecDeque<i64>,
    /// An update record names only the id.
    start_by_id: HashMap<SegmentId, i64>,
    bytes: u64,
}

impl Readable {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn contains(&self, id: SegmentId) -> bool {
        self.start_by_id.contains_key(&id)
    }

    pub(super) fn get(&self, at: usize) -> Option<&Entry> {
        self.entries.get(at)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter()
    }

    pub(super) fn first(&self, count: usize) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.range(..count)
    }

    /// The entries that end at or after `offset`.
    pub(super) fn reaching(&self, offset: i64) -> impl Iterator<Item = &Entry> {
        let first = self.entries.partition_point(|it| it.reach < offset);
        self.entries.range(first..).filter(move |it| it.end >= offset)
    }

    /// The entries that start at or before `offset`, and end at or after it.
    pub(super) fn through(&self, offset: i64) -> impl Iterator<Item = &Entry> {
        self.reaching(offset).take_while(move |it| it.start <= offset)
    }

    pub(super) fn insert(&mut self, segment: Segment) {
        let mut entry = Entry::new(segment);
        let at = self.count_through(entry.start);
        if let Some(before) = self.first(at).next_back() {
            entry.reach = entry.reach.max(before.reach);
            entry.time_reach = entry.time_reach.max(before.time_reach);
        }
        for later in self.entries.range_mut(at..) {
            if later.reach >= entry.reach && later.time_reach >= entry.time_reach {
                break;
            }
            later.reach = later.reach.max(entry.reach);
            later.time_reach = later.time_reach.max(entry.time_reach);
        }
        self.bytes += u64::from(entry.size);
        self.start_by_id.insert(entry.id, entry.start);
        self.starts.insert(at, entry.start);
        self.entries.insert(at, entry);
    }

    pub(super) fn remove(&mut self, id: SegmentId) -> Option<Segment> {
        let start = self.start_by_id.remove(&id)?;
        let at = self.entries.range(..self.count_through(start)).rposition(|it| it.id == id)?;
        self.starts.remove(at);
        let entry = self.entries.remove(at)?;
        self.bytes -= u64::from(entry.size);
        let mut reach = self.first(at).next_back().map_or(-1, |before| before.reach);
        for later in self.entries.range_mut(at..) {
            reach = reach.max(later.end);
            if later.reach == reach {
                break;
            }
            later.reach = reach;
        }
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
            self.starts.shrink_to_fit();
            self.start_by_id.shrink_to_fit();
        }
        Some(entry.segment())
    }

    /// The lowest start offset at which a segment can have a timestamp of at least `timestamp`.
    pub(super) fn first_start_since(&self, timestamp: i64) -> Option<i64> {
        self.get(self.entries.partition_point(|it| it.time_reach < timestamp)).map(|it| it.start)
    }

    /// The number of entries that start at or before `offset`.
    ///
    /// Segments of a partition hold similar numbers of records, so two steps of interpolation land
    /// close to the answer. An exponential search from there keeps the worst case logarithmic.
    pub(super) fn count_through(&self, offset: i64) -> usize {
        let starts = &self.starts;
        let (Some(&first), Some(&last)) = (starts.front(), starts.back()) else { return 0 };
        if offset < first {
            return 0;
        }
        if offset >= last {
            return starts.len();
        }
        let top = starts.len() - 1;
        let slope = top as f64 / (last - first) as f64;
        let step =
            |at: usize| ((at as f64 + (offset - starts[at]) as f64 * slope) as usize).min(top);
        let guess = step(step(0));
        // Widen until `starts[low] <= offset < starts[high]`, which holds for 0 and `top`.
        let (mut low, mut high, mut width) = (guess, (guess + 1).min(top), 1);
        while starts[low] > offset {
            (high, low, width) = (low, low.saturating_sub(width), width * 2);
        }
        while starts[high] <= offset {
            (low, high, width) = (high, (high + width).min(top), width * 2);
        }
        while high - low > 1 {
            let middle = low.midpoint(high);
            if starts[middle] <= offset { low = middle } else { high = middle }
        }
        high
    }
}
