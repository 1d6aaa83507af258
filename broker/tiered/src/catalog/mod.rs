//! The remote segments of one partition, as its metadata records describe them.
//!
//! Replicas roll at different offsets, so segments overlap after a change of leader. After an
//! unclean election they also contradict each other. Every search therefore takes the replica's
//! [`History`], and returns only the part of a segment that belongs to that log.

mod readable;
mod snapshot;

use std::collections::BTreeMap;
use std::iter;

use protocol_compat::ids::Offset;

use self::readable::{Entry, Readable};
use crate::record::{Change, Update};
use crate::{History, Record, Segment, SegmentId, State, TopicIdPartition};

/// The state of `RemotePartitionDeleteMetadataRecord` in which all objects are gone.
const PARTITION_DELETED: i8 = 2;

/// The remote segments of one partition.
#[derive(Clone, Debug)]
pub struct Catalog {
    partition: TopicIdPartition,
    readable: Readable,
    /// Segments whose upload or deletion has started and not finished.
    unfinished: BTreeMap<SegmentId, Segment>,
    deleted_end: Offset,
}

/// A readable segment, and the offsets that the log takes from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// The segment.
    pub segment: Segment,
    /// The first offset that the search asked for, or the segment's start if that is higher.
    pub first: Offset,
    /// The last offset that belongs to the log. A reader must ignore later batches and markers.
    pub last: Offset,
}

impl Found {
    /// Whether the segment belongs to the log up to its end. Only then does its producer snapshot
    /// describe the log.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.last == self.segment.end_offset
    }
}

/// A [`Found`] that borrows its segment, for searches that visit many.
#[derive(Clone, Copy)]
pub(crate) struct Span<'a> {
    entry: &'a Entry,
    pub(crate) first: i64,
    pub(crate) last: i64,
}

impl Span<'_> {
    fn found(self) -> Found {
        Found { segment: self.entry.segment(), first: Offset(self.first), last: Offset(self.last) }
    }

    /// The span's share of the segment's bytes, estimated by offsets.
    pub(crate) fn bytes(self) -> u64 {
        let all = self.entry.end - self.entry.start + 1;
        share(self.entry.size.into(), self.last - self.first + 1, all)
    }

    /// The time from which retention counts: the upload's, if no record has a timestamp.
    pub(crate) fn retention_timestamp(self) -> i64 {
        let Entry { max_timestamp, event_timestamp, .. } = *self.entry;
        if max_timestamp < 0 { event_timestamp } else { max_timestamp }
    }
}

/// The bytes of `part` out of `all` offsets.
pub(crate) fn share(bytes: u64, part: i64, all: i64) -> u64 {
    if part >= all {
        return bytes;
    }
    let part = u128::try_from(part).unwrap_or(0);
    (u128::from(bytes) * part / u128::try_from(all).unwrap_or(0).max(1)) as u64
}

impl Catalog {
    /// A catalog without segments. It allocates nothing.
    #[must_use]
    pub fn new(partition: TopicIdPartition) -> Self {
        Self {
            partition,
            readable: Readable::default(),
            unfinished: BTreeMap::new(),
            deleted_end: Offset(0),
        }
    }

    /// The partition.
    #[must_use]
    pub fn partition(&self) -> &TopicIdPartition {
        &self.partition
    }

    /// Applies a record, and returns whether it changed anything. A segment's state never moves
    /// backwards, so repeated records and the late records of a former leader are ignored.
    pub fn apply(&mut self, record: &Record) -> bool {
        let (theirs, own) = (&record.partition, &self.partition);
        if (theirs.topic_id, theirs.partition) != (own.topic_id, own.partition) {
            return false;
        }
        match &record.change {
            Change::Add(segment) => self.insert(segment.clone()),
            Change::Update(update) => self.update(update),
            Change::DeletePartition(deletion) => {
                let is_change = deletion.state == PARTITION_DELETED && !self.is_empty();
                if is_change {
                    *self = Self::new(self.partition.clone());
                }
                is_change
            }
        }
    }

    /// Adds a segment in its current state. Returns false for a known id or impossible offsets.
    pub fn insert(&mut self, segment: Segment) -> bool {
        if segment.check().is_err() || self.state(segment.id).is_some() {
            return false;
        }
        let is_kept = segment.state != State::DeleteFinished;
        self.place(segment);
        is_kept
    }

    fn place(&mut self, segment: Segment) {
        match segment.state {
            State::CopyFinished => self.readable.insert(segment),
            State::CopyStarted | State::DeleteStarted => {
                self.unfinished.insert(segment.id, segment);
            }
            State::DeleteFinished => {}
        }
    }

    fn update(&mut self, update: &Update) -> bool {
        if self.state(update.id).is_none_or(|state| state >= update.state) {
            return false;
        }
        let known = self.unfinished.remove(&update.id).or_else(|| self.readable.remove(update.id));
        let Some(segment) = known else { return false };
        if segment.state == State::CopyFinished {
            let oldest = self.readable.get(0).map_or(i64::MAX, |it| it.start);
            self.deleted_end = self.deleted_end.max(Offset(oldest.min(segment.end_offset.0 + 1)));
        }
        self.place(Segment {
            state: update.state,
            broker: update.broker,
            event_timestamp: update.event_timestamp,
            custom_metadata: update.custom_metadata.clone().or(segment.custom_metadata),
            ..segment
        });
        true
    }

    /// The state of a segment; `None` if it is unknown or its deletion has finished.
    #[must_use]
    pub fn state(&self, id: SegmentId) -> Option<State> {
        let unfinished = self.unfinished.get(&id).map(|segment| segment.state);
        unfinished.or_else(|| self.readable.contains(id).then_some(State::CopyFinished))
    }

    /// Whether no segment can have objects in the store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count() == 0 && self.unfinished.is_empty()
    }

    /// The number of readable segments, on any history.
    #[must_use]
    pub fn count(&self) -> usize {
        self.readable.len()
    }

    /// The total size of the readable segments, including overlaps. Takes constant time.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.readable.bytes()
    }

    /// The readable segments of any history, by start offset.
    pub fn finished(&self) -> impl DoubleEndedIterator<Item = Segment> {
        self.readable.iter().map(Entry::segment)
    }

    /// The readable segments of any history that end at or after `offset`, by start offset.
    pub fn finished_from(&self, offset: Offset) -> impl Iterator<Item = Segment> {
        self.readable.reaching(offset.0).map(Entry::segment)
    }

    /// The offset below which leaders have deleted readable segments and left none; 0 at first.
    ///
    /// A replica may raise its log start offset to the lower of this and its local start. Local
    /// data may lie below it, because disabling tiering deletes the copies of local segments too.
    #[must_use]
    pub fn deleted_end(&self) -> Offset {
        self.deleted_end
    }

    /// The segments whose upload or deletion has started and not finished.
    pub fn unfinished(&self) -> impl Iterator<Item = &Segment> {
        self.unfinished.values()
    }

    /// The segment that holds `offset`. Of several, the one that reaches furthest.
    #[must_use]
    pub fn find(&self, offset: Offset, history: History<'_>) -> Option<Found> {
        self.span_at(self.readable.count_through(offset.0), offset.0, history).map(Span::found)
    }

    /// The segments that hold the offsets from `from` on, each offset once. Offsets that no
    /// segment holds show as a gap between one item's `last` and the next item's `first`.
    pub fn following(&self, from: Offset, history: History<'_>) -> impl Iterator<Item = Found> {
        self.spans(from, history).map(Span::found)
    }

    /// The first segment from offset `from` on whose largest timestamp is at least `timestamp`.
    /// The record with that timestamp may lie outside `first..=last`. The caller then searches
    /// again from the offset after `last`.
    #[must_use]
    pub fn find_by_time(
        &self,
        timestamp: i64,
        from: Offset,
        history: History<'_>,
    ) -> Option<Found> {
        let from = from.max(Offset(self.readable.first_start_since(timestamp)?));
        self.spans(from, history).find(|it| it.entry.max_timestamp >= timestamp).map(Span::found)
    }

    /// The first segment with the largest timestamp from offset `from` on. Visits every segment.
    #[must_use]
    pub fn find_max_timestamp(&self, from: Offset, history: History<'_>) -> Option<Found> {
        let spans = self.spans(from, history);
        spans.min_by_key(|it| std::cmp::Reverse(it.entry.max_timestamp)).map(Span::found)
    }

    /// The highest offset of the log that is in a readable segment.
    #[must_use]
    pub fn highest_offset(&self, history: History<'_>) -> Option<Offset> {
        let mut highest = None;
        for entry in self.readable.iter().rev() {
            if highest >= Some(entry.reach) {
                break;
            }
            highest = highest.max(entry.shared_end(history));
        }
        highest.map(Offset)
    }

    /// The first offset, at or after `from`, that no readable segment holds.
    #[must_use]
    pub fn covered_until(&self, from: Offset, history: History<'_>) -> Offset {
        let mut next = from.0;
        for span in self.spans(from, history) {
            if span.first > next {
                break;
            }
            next = span.last + 1;
        }
        Offset(next)
    }

    /// The remote bytes of the log from `from` on, counting each offset once. Visits every segment.
    #[must_use]
    pub fn size(&self, from: Offset, history: History<'_>) -> u64 {
        self.spans(from, history).map(Span::bytes).sum()
    }

    /// The readable segments of any history that end below `offset`, by start offset.
    pub(crate) fn below(&self, offset: Offset) -> impl Iterator<Item = Segment> {
        let candidates = self.readable.iter().take_while(move |it| it.start < offset.0);
        candidates.filter(move |it| it.end < offset.0).map(Entry::segment)
    }

    /// The readable segments of any history whose offsets include `offset`.
    pub(crate) fn around(&self, offset: Offset) -> impl Iterator<Item = Segment> {
        self.readable.through(offset.0).map(Entry::segment)
    }

    /// The best span at `offset` among the first `count` segments, which start at or before it.
    fn span_at(&self, count: usize, offset: i64, history: History<'_>) -> Option<Span<'_>> {
        let rank = |span: &Span<'_>| (span.last, span.last == span.entry.end);
        let mut best: Option<Span<'_>> = None;
        for entry in self.readable.first(count).rev() {
            if entry.reach < offset {
                break;
            }
            if let Some(last) = entry.shared_end(history).filter(|last| *last >= offset) {
                let span = Span { entry, first: offset, last };
                if best.is_none_or(|best| rank(&span) > rank(&best)) {
                    best = Some(span);
                }
                if last == entry.reach {
                    break;
                }
            }
        }
        best
    }

    pub(crate) fn spans(
        &self,
        from: Offset,
        history: History<'_>,
    ) -> impl Iterator<Item = Span<'_>> {
        let mut next = from.0;
        let mut count = self.readable.count_through(next);
        iter::from_fn(move || {
            loop {
                while self.readable.get(count).is_some_and(|it| it.start <= next) {
                    count += 1;
                }
                if let Some(span) = self.span_at(count, next, history) {
                    next = span.last + 1;
                    return Some(span);
                }
                next = self.readable.get(count)?.start;
            }
        })
    }
}
