//! Decides how far a partition of `__remote_log_metadata` may be trimmed, without IO.
//!
//! A record may go only if both rules hold for it and for every earlier record:
//!
//! - **Its segment's deletion has finished.** Each other segment therefore keeps all its records.
//!   Updates of deleted segments can remain without their COPY_SEGMENT_STARTED, because the lives
//!   of a log's segments overlap at every offset. Kelda ignores such an update, and so does Kafka's
//!   `RemoteLogMetadataCache` during a replay.
//! - **The segment lies below the log start of its partition, or the topic is gone.** A broker of
//!   0.3 or 0.4 whose position is below the new start keeps the segments that it knew, and misses
//!   their deletion. Below the log start they are never read, and a leader deletes them again.
//!   Above it, as after disabling tiering, they would let a replica delete its only copy.

use std::collections::BTreeMap;

use kelda_tiered::record::Change;
use kelda_tiered::{Catalog, Record, Segment, TopicIdPartition};
use protocol_compat::ids::Offset;

use super::Catalogs;

/// One batch of the topic. A log start never divides a batch.
#[derive(Debug)]
pub(super) struct Batch {
    /// `None` is a record that this release cannot parse.
    pub(super) records: Vec<Option<Record>>,
    pub(super) end: Offset,
}

/// The log starts of partitions; `i64::MAX` if the topic is gone. An unknown start is absent.
pub(super) type LogStarts = BTreeMap<TopicIdPartition, Offset>;

impl Batch {
    /// The segments that the batch adds.
    pub(super) fn segments(&self) -> impl Iterator<Item = (&TopicIdPartition, &Segment)> {
        self.records.iter().flatten().filter_map(|record| match &record.change {
            Change::Add(segment) => Some((&record.partition, segment)),
            _ => None,
        })
    }
}

/// The leading batches up to `end` that concern only deleted segments. `catalogs` must have applied
/// the records up to `end`.
pub(super) fn deleted<'a>(batches: &'a [Batch], end: Offset, catalogs: &Catalogs) -> &'a [Batch] {
    let is_removable = |batch: &&Batch| {
        let is_gone = |it: &Option<Record>| it.as_ref().is_some_and(|it| is_deleted(it, catalogs));
        batch.end <= end && batch.records.iter().all(is_gone)
    };
    &batches[..batches.iter().take_while(is_removable).count()]
}

/// The leading batches that add only segments below the log start of their partition. An update
/// needs no such check, because its segment was added earlier.
pub(super) fn expired<'a>(batches: &'a [Batch], starts: &LogStarts) -> &'a [Batch] {
    let is_removable = |batch: &&Batch| {
        let mut segments = batch.segments();
        segments.all(|(name, it)| starts.get(name).is_some_and(|start| it.end_offset < *start))
    };
    &batches[..batches.iter().take_while(is_removable).count()]
}

fn is_deleted(record: &Record, catalogs: &Catalogs) -> bool {
    let name = &record.partition;
    let catalog = catalogs.get(&(name.topic_id, name.partition));
    let is_absent = |id| catalog.is_none_or(|catalog| catalog.state(id).is_none());
    match &record.change {
        // Only a deletion explains the absence of a segment that a catalog accepts.
        Change::Add(segment) => is_absent(segment.id) && Catalog::new(name.clone()).apply(record),
        Change::Update(update) => is_absent(update.id),
        Change::DeletePartition(_) => catalog.is_none_or(|catalog| catalog.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kelda_tiered::{SegmentId, State};
    use protocol_compat::ids::{BrokerId, PartitionIndex, TopicId, Uuid};

    use super::*;

    fn name() -> TopicIdPartition {
        TopicIdPartition::new("t", TopicId(Uuid::from_u128(1)), PartitionIndex(0))
    }

    /// `a2` adds the segment with the offsets 20 to 29, `f2` finishes its copy, `d2` starts its
    /// deletion and `x2` finishes that. `i2` adds it with impossible offsets, and `??` is invalid.
    fn record(word: &str) -> Option<Record> {
        let (action, number) = word.split_at(1);
        let number: u8 = number.parse().ok()?;
        let (id, start) = (SegmentId::from(Uuid::from_u128(number.into())), i64::from(number) * 10);
        let last = if action == "i" { start - 5 } else { start + 9 };
        let segment = Segment::new(id, Offset(start), Offset(last), 100, 5, Vec::new());
        let state = match action {
            "f" => State::CopyFinished,
            "d" => State::DeleteStarted,
            "x" => State::DeleteFinished,
            _ => return Some(Record::add(&name(), &segment)),
        };
        Some(Record::update(&name(), &segment, state, BrokerId(1), 0))
    }

    /// Spaces separate batches, and `+` the records of a batch.
    fn parse(log: &str) -> Vec<Batch> {
        let mut end = Offset(0);
        let batch = |text: &str| {
            let records = Vec::from_iter(text.split('+').map(record));
            end.0 += i64::try_from(records.len()).expect("a few");
            Batch { records, end }
        };
        log.split(' ').map(batch).collect()
    }

    fn replay(batches: &[Batch]) -> Catalog {
        let mut catalog = Catalog::new(name());
        for record in batches.iter().flat_map(|it| it.records.iter().flatten()) {
            catalog.apply(record);
        }
        catalog
    }

    #[test]
    fn only_the_records_before_the_first_segment_that_anyone_may_need_are_removed() {
        const GONE: Option<i64> = Some(i64::MAX);
        for (log, end, log_start, expected) in [
            ("a0 f0 d0 x0", 99, Some(10), 4),
            ("a0 d0 x0", 99, GONE, 3),
            // Each state before the last keeps the segment.
            ("a0", 99, GONE, 0),
            ("a0 f0", 99, GONE, 0),
            ("a0 f0 d0", 99, GONE, 0),
            // Segments overlap, and an older one holds back the newer ones.
            ("a0 f0 a1 f1 d0 x0", 99, Some(10), 2),
            ("a0 f0 a1 f1 d1 x1", 99, GONE, 0),
            ("a0 f0+a1 f1 d0 x0", 99, Some(10), 1),
            // What an earlier trim has left.
            ("d0 x0 a1 f1", 99, None, 2),
            // A repeated record, and a late one that starts the segment again.
            ("a0 f0 a0 a1 d0 x0", 99, Some(10), 3),
            ("a0 d0 x0 a0", 99, GONE, 0),
            // The log still has offsets of the segment, or its start is unknown.
            ("a0 f0 d0 x0", 99, Some(9), 0),
            ("a0 f0 a1 f1 d0+d1 x0+x1", 99, Some(15), 2),
            ("a0 f0 d0 x0", 99, None, 0),
            // The newest records stay.
            ("a0 f0 d0+x0", 3, GONE, 2),
            // Nothing is known about these segments.
            ("a0 x0 ?? a1 x1", 99, GONE, 2),
            ("a0 x0 i1 a2 x2", 99, GONE, 2),
        ] {
            let (batches, name) = (parse(log), name());
            let whole = replay(&batches);
            let key = (name.topic_id, name.partition);
            let catalogs = Catalogs::from([(key, Arc::new(whole.clone()))]);
            let starts = LogStarts::from_iter(log_start.map(|it| (name, Offset(it))));
            let removed = expired(deleted(&batches, Offset(end), &catalogs), &starts);
            assert_eq!(removed.last().map_or(0, |it| it.end.0), expected, "{log}");
            let rest = replay(&batches[removed.len()..]);
            assert!(rest.finished().eq(whole.finished()), "{log}");
            assert!(rest.unfinished().eq(whole.unfinished()), "{log}");
        }
    }
}
