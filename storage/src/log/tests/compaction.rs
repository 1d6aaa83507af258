//! Compaction of a log: what stays, what goes and when, and that readers, producers and later cleanings find what they must.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{
    BatchBuilder, BatchHeader, BatchOptions, NewRecord, ProducerStamp, records,
};
use protocol_compat::compression::Codec;
use protocol_compat::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use super::testkit::{T, marker};
use crate::log::{
    CleaningOrder, CleaningOutcome, CleaningReport, CleanupPolicy, LeaderAppend, LogConfig, LogIo,
    Lookup, Pace, StageOutcome,
};

/// A record as tests see it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
}

/// A batch of keys and values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pairs<'a> {
    pub(super) records: &'a [(&'a [u8], Option<&'a [u8]>)],
    /// Of the first; each other has one more.
    pub(super) timestamp: i64,
    pub(super) codec: Codec,
    /// Id, epoch, sequence.
    pub(super) producer: Option<(i64, i16, i32)>,
    pub(super) transactional: bool,
}

impl Default for Pairs<'_> {
    fn default() -> Self {
        Self {
            records: &[],
            timestamp: 1000,
            codec: Codec::None,
            producer: None,
            transactional: false,
        }
    }
}

impl Pairs<'_> {
    pub(super) fn batch(&self) -> CheckedBatch {
        let producer = self.producer.map(|(id, epoch, base_sequence)| ProducerStamp {
            id: ProducerId(id),
            epoch: ProducerEpoch(epoch),
            base_sequence,
        });
        let mut builder = BatchBuilder::new(BatchOptions {
            compression: self.codec.into(),
            producer,
            transactional: self.transactional,
            ..BatchOptions::default()
        });
        for (timestamp, (key, value)) in (self.timestamp..).zip(self.records) {
            let (key, value) = (Some(*key), *value);
            let record = NewRecord { timestamp: Timestamp(timestamp), key, value, headers: &[] };
            builder.push(record).expect("fits");
        }
        let bytes = builder.build().expect("a batch");
        let header = BatchHeader::parse(&bytes).expect("a header");
        CheckedBatch { bytes, header, unfinished: None }
    }
}

#[derive(Debug)]
struct NoPace;

impl Pace for NoPace {
    fn took(&self, _bytes: u64, _stop: &AtomicBool) {}
}

/// Room for all keys.
pub(super) const MAP_BYTES: usize = 1 << 20;

pub(super) fn order(now: i64, map_bytes: usize) -> CleaningOrder {
    CleaningOrder {
        now: Timestamp(now),
        map_bytes,
        map_load: 0.9,
        buffer_bytes: 700,
        secret: 17,
        pace: Arc::new(NoPace),
    }
}

/// A compacted log with small segments.
pub(super) fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 400,
        index_interval_bytes: 100,
        cleanup_policy: CleanupPolicy { delete: false, compact: true },
        delete_retention_ms: 1000,
        min_cleanable_dirty_ratio: 0.0,
        ..LogConfig::default()
    }
}

impl T {
    pub(super) fn pairs(&mut self, pairs: Pairs<'_>) -> i64 {
        let outcome = self.try_stage_batch(pairs.batch()).expect("appended");
        let StageOutcome::Appended(appended) = outcome else { panic!("a duplicate") };
        self.run();
        appended.base_offset.0
    }

    /// One record in a batch.
    pub(super) fn put(&mut self, key: &str, value: Option<&str>) -> i64 {
        let record = (key.as_bytes(), value.map(str::as_bytes));
        self.pairs(Pairs { records: &[record], timestamp: self.now, ..Pairs::default() })
    }

    /// Appends until a new segment begins, so that all before can be cleaned.
    pub(super) fn roll(&mut self) {
        let count = self.log.segment_count();
        while self.log.segment_count() == count {
            self.put("filler", Some(&"x".repeat(90)));
        }
    }

    pub(super) fn try_clean(&mut self, map_bytes: usize) -> Option<CleaningOutcome> {
        self.log.start_cleaning(order(self.now, map_bytes)).then(|| {
            self.run();
            self.log.take_cleaning().expect("an outcome")
        })
    }

    pub(super) fn clean(&mut self) -> CleaningReport {
        match self.try_clean(MAP_BYTES) {
            Some(CleaningOutcome::Done(report)) => *report,
            other => panic!("not cleaned: {other:?}"),
        }
    }

    /// All batches from an offset on, as a consumer gets them.
    pub(super) fn batches(&mut self, from: i64) -> Vec<(BatchHeader, Bytes)> {
        let mut found = Vec::new();
        let (mut next, end) = (from, self.log.written().0);
        while next < end {
            let slice = self.read(next, 300, end);
            let bytes = Bytes::from(Self::bytes(&slice));
            assert!(!bytes.is_empty(), "nothing at {next} though the log ends at {end}");
            let (mut at, before) = (0, next);
            while let Ok(header) = BatchHeader::parse(&bytes[at..]) {
                let size = header.batch_size();
                if bytes.len() < at + size {
                    break;
                }
                let batch = bytes.slice(at..at + size);
                assert!(header.crc_matches(&batch), "checksum of {header:?}");
                assert!(header.last_offset().0 >= next, "{header:?} again at {next}");
                next = header.next_offset().0;
                at += size;
                found.push((header, batch));
            }
            assert!(next > before, "the read of {before} makes progress");
        }
        found
    }

    /// All records of data, whatever became of their transactions.
    pub(super) fn all(&mut self) -> Vec<Seen> {
        let start = self.log.log_start_offset().0;
        let mut found = Vec::new();
        for (header, batch) in self.batches(start) {
            if header.attributes.is_control() {
                continue;
            }
            for record in records(&batch, 1 << 20).expect("records") {
                let record = record.expect("a record");
                if record.offset.0 >= start {
                    found.push(Seen {
                        offset: record.offset.0,
                        timestamp: record.timestamp.0,
                        key: record.key.expect("a key").to_vec(),
                        value: record.value.map(|value| value.to_vec()),
                    });
                }
            }
        }
        found
    }

    /// `key=value@offset` of the records that are no filler.
    fn text(&mut self) -> Vec<String> {
        let seen = self.all();
        let seen = seen.iter().filter(|seen| seen.key != b"filler");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let line = |seen: &Seen| {
            let value = seen.value.as_deref().map_or_else(|| "-".to_owned(), text);
            format!("{}={value}@{}", text(&seen.key), seen.offset)
        };
        seen.map(line).collect()
    }
}

#[test]
fn changes_of_the_leader_epoch_survive() {
    let mut t = T::new(config());
    for epoch in (0..3).flat_map(|epoch| [LeaderEpoch(epoch); 4]) {
        let batch = Pairs { records: &[(b"a", Some(b"1"))], ..Pairs::default() }.batch();
        let append = LeaderAppend { leader_epoch: epoch, now: Timestamp(t.now) };
        t.log.stage(batch, append).expect("appended");
        t.run();
    }
    t.clean();
    let headers = t.batches(0).into_iter().map(|(header, _)| header).take(3);
    let kept: Vec<_> = headers.map(|it| (it.base_offset.0, it.partition_leader_epoch.0)).collect();
    assert_eq!(kept, [(3, 0), (4, 1), (8, 2)]);
}

#[test]
fn the_newest_record_of_each_key_stays_where_it_was() {
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let mut t = T::new(config());
        let pairs = |records| Pairs { records, codec, ..Pairs::default() };
        t.pairs(pairs(&[(b"a", Some(b"1")), (b"b", Some(b"1")), (b"c", Some(b"1"))]));
        t.pairs(pairs(&[(b"b", Some(b"2")), (b"d", Some(b"2"))]));
        t.roll();
        let last = format!("a=3@{}", t.put("a", Some("3")));
        let before = t.log.size_bytes();
        let report = t.clean();
        // What is in the active segment counts for nothing.
        assert_eq!(t.text(), ["a=1@0", "c=1@2", "b=2@3", "d=2@4", &last], "{codec:?}");
        assert!(t.log.size_bytes() < before && report.freed_bytes == before - t.log.size_bytes());
        assert_eq!(t.log.cleanable(Timestamp(t.now)).expect("compacted").dirty_bytes, 0);
        t.roll();
        t.clean();
        for clean in [false, true] {
            assert_eq!(t.text(), ["c=1@2", "b=2@3", "d=2@4", &last], "{codec:?}");
            t = t.reopen(clean);
            t.run();
        }
        assert_eq!(t.text(), ["c=1@2", "b=2@3", "d=2@4", &last], "{codec:?}");
    }
}

#[test]
fn o113_a_tombstone_stays_for_its_time_after_the_first_cleaning() {
    let mut t = T::new(config());
    t.put("a", Some("1"));
    t.put("b", Some("1"));
    let deleted = t.put("a", None);
    t.roll();
    t.now = 50_000;
    t.clean();
    let kept = ["b=1@1".to_owned(), format!("a=-@{deleted}")];
    assert_eq!(t.text(), kept, "the first cleaning keeps it, however old it is");
    let batches = t.batches(0);
    let horizon = batches.iter().find_map(|(header, _)| header.delete_horizon());
    assert_eq!(horizon, Some(Timestamp(51_000)));
    let tombstone = t.all().into_iter().find(|seen| seen.value.is_none()).expect("it is there");
    assert_eq!(tombstone.timestamp, 1000, "its own time is as before");

    t.now = 50_999;
    t.roll();
    t.clean();
    assert_eq!(t.text(), kept, "a millisecond before its time");
    let mut t = t.reopen(false);
    t.now = 51_000;
    t.roll();
    t.clean();
    assert_eq!(t.text(), ["b=1@1"]);
    let mut t = t.reopen(false);
    assert_eq!(t.text(), ["b=1@1"], "no key comes back");
}

#[test]
fn a_tombstone_below_a_wrong_first_dirty_offset_does_not_expire_before_its_key() {
    let mut t = T::new(config());
    t.put("a", Some("1"));
    let deleted = t.put("a", None);
    t.roll();
    // The log directory's checkpoint is newer than the restored files.
    t.log.set_first_dirty_offset(Offset(deleted + 1));
    for round in 1..=3 {
        t.put("b", Some("1"));
        t.roll();
        t.now = round * 50_000;
        t.clean();
    }
    assert!(t.all().iter().all(|seen| seen.key != b"a"), "{:?}", t.text());
    assert_eq!(t.log.removed_deletes().end, Offset(deleted + 1));
}

#[test]
fn o89_the_last_batch_of_a_producer_stays_without_records() {
    let mut t = T::new(config());
    let by = |sequence| Pairs {
        records: &[(b"k", Some(b"old"))],
        producer: Some((7, 0, sequence)),
        ..Pairs::default()
    };
    t.pairs(by(0));
    t.pairs(by(1));
    let last = t.pairs(by(2));
    t.put("k", Some("new"));
    t.roll();
    t.clean();
    assert_eq!(t.text(), ["k=new@3"]);
    let empty: Vec<_> =
        t.batches(0).iter().filter(|(h, _)| h.records_count == 0).map(|(h, _)| *h).collect();
    assert_eq!(
        empty.iter().map(|h| (h.base_offset.0, h.base_sequence)).collect::<Vec<_>>(),
        [(last, 2)]
    );
    for clean in [false, true] {
        t = t.reopen(clean);
        t.run();
        let again = t.try_stage_batch(by(2).batch()).expect("known");
        let StageOutcome::Duplicate(appended) = again else { panic!("{again:?}") };
        assert_eq!(appended.base_offset, Offset(last));
        let gap = t.try_stage_batch(by(4).batch()).expect_err("a sequence is missing");
        assert!(matches!(gap, crate::log::AppendError::OutOfOrderSequence { last: 2, .. }));
    }
    // With a newer batch the older one may go.
    t.pairs(by(3));
    t.roll();
    t.clean();
    assert!(t.batches(0).iter().all(|(header, _)| header.base_offset != Offset(last)));
}

#[test]
fn o89_aborted_records_go_and_markers_stay_as_long_as_they_are_needed() {
    let mut t = T::new(config());
    let by = |id, sequence, key| Pairs {
        records: key,
        producer: Some((id, 0, sequence)),
        transactional: true,
        ..Pairs::default()
    };
    t.put("a", Some("before"));
    t.pairs(by(1, 0, &[(b"a", Some(b"aborted")), (b"b", Some(b"aborted"))]));
    t.pairs(by(2, 0, &[(b"c", Some(b"committed"))]));
    t.append_batch(marker(1, 0, true, 1000));
    t.append_batch(marker(2, 0, false, 1000));
    t.pairs(by(1, 2, &[(b"d", Some(b"committed"))]));
    t.append_batch(marker(1, 0, false, 1000));
    t.roll();
    let open = t.pairs(by(3, 0, &[(b"a", Some(b"open"))]));
    t.roll();
    t.roll();
    t.clean();
    assert!(t.log.first_dirty_offset().expect("cleaned") <= Offset(open), "not past an open one");
    let expected = ["a=before@0", "c=committed@3", "d=committed@6"];
    assert_eq!(t.text()[..3], expected);
    let markers = |t: &mut T| -> Vec<i64> {
        let batches = t.batches(0);
        let markers =
            batches.iter().filter(|(h, _)| h.attributes.is_control() && h.records_count > 0);
        markers.map(|(header, _)| header.base_offset.0).collect()
    };
    // All of their transactions had batches when this cleaning came by.
    assert_eq!(markers(&mut t), [4, 5, 7]);
    let aborted = |t: &mut T| loop {
        let end = t.log.written();
        match t.log.aborted_transactions(Offset(0), end) {
            Ok(list) => break list.len(),
            Err(crate::log::ReadError::Cold(cold)) => cold.warm().expect("warms"),
            Err(error) => panic!("{error}"),
        }
    };
    assert_eq!(aborted(&mut t), 1);

    t.append_batch(marker(3, 0, true, 1000));
    t.roll();
    t.now = 20_000;
    t.clean();
    // The aborted records of 1 are gone, and so its marker may go in time; the last batch of 3 is left for its sequence.
    assert_eq!(markers(&mut t)[..3], [4, 5, 7]);
    t.now = 21_000;
    t.roll();
    t.clean();
    assert_eq!(markers(&mut t)[..2], [5, 7], "markers of committed records stay with them");
    assert_eq!(t.text(), expected);
    let mut t = t.reopen(false);
    assert_eq!(t.text(), expected);
    assert_eq!(aborted(&mut t), 1, "that of 3, whose last batch is there");
}

#[test]
fn the_compaction_horizon_includes_a_commit_marker_in_the_active_segment() {
    let mut t = T::new(config());
    t.put("k", Some("old"));
    let (records, producer) = (&[(&b"k"[..], Some(&b"new"[..]))], Some((1, 0, 0)));
    t.pairs(Pairs { records, producer, transactional: true, ..Pairs::default() });
    t.roll();
    t.append_batch(marker(1, 0, false, 1000));
    assert_eq!(t.log.compaction_horizon(), t.log.active_segment_offset());
    assert!(t.log.compaction_horizon() < t.log.written());
    t.clean();
    assert_eq!(t.text()[0], "k=new@1");
    assert_eq!(t.log.compaction_horizon(), t.log.written());
}

#[test]
fn keys_that_do_not_fit_take_several_passes() {
    let mut t = T::new(config());
    for n in 0..200 {
        t.put(&format!("k{}", n % 50), Some(&n.to_string()));
    }
    t.roll();
    let (mut passes, mut upto) = (0, Offset(0));
    // Twelve entries of 16 bytes, of which ten may be used.
    while let Some(outcome) = t.try_clean(16 * 12) {
        let CleaningOutcome::Done(report) = outcome else { panic!("{outcome:?}") };
        assert!(report.upto > upto && report.keys <= 10);
        assert_eq!((report.from, Some(report.upto)), (upto, t.log.first_dirty_offset()));
        (upto, passes) = (report.upto, passes + 1);
    }
    assert!(passes >= 20, "{passes}");
    let newest: Vec<String> = (150..200).map(|n| format!("k{}={n}@{n}", n % 50)).collect();
    assert_eq!(t.text(), newest);
}

#[test]
fn a_batch_with_more_keys_than_there_is_memory_for_is_cleaned() {
    let mut t = T::new(LogConfig { segment_bytes: 4000, ..config() });
    let keys: Vec<[u8; 1]> = (0..30).map(|n| [n]).collect();
    let records: Vec<(&[u8], Option<&[u8]>)> =
        keys.iter().map(|key| (&key[..], Some(&b"v"[..]))).collect();
    t.pairs(Pairs { records: &records, ..Pairs::default() });
    t.roll();
    let outcome = t.try_clean(16 * 12);
    let Some(CleaningOutcome::Done(report)) = &outcome else { panic!("{outcome:?}") };
    assert_eq!((report.keys, report.upto), (30, Offset(30)));
    assert_eq!(t.log.uncleanable_bytes(Timestamp(t.now)), None);
}

#[test]
fn small_segments_become_one_and_unchanged_ones_are_left_alone() {
    let mut t = T::new(config());
    for n in 0..60 {
        t.put(&format!("k{}", n % 6), Some(&"v".repeat(60)));
    }
    t.roll();
    let before = t.log.segment_count();
    t.clean();
    t.roll();
    t.clean();
    assert!(before > 15 && t.log.segment_count() < 8, "{before} became {}", t.log.segment_count());
    let mut names = t.files();
    names.retain(|name| name.ends_with(".snapshot"));
    assert!(names.len() <= t.log.segment_count() + 1, "their snapshots went too: {names:?}");
    assert!(t.files().iter().all(|name| !name.ends_with(".cleaned") && !name.ends_with(".swap")));

    // Nothing new for their keys: they are read and not written.
    let mut t = T::new(config());
    for n in 0..20 {
        t.put(&format!("u{n}"), Some(&"v".repeat(60)));
    }
    t.roll();
    let report = t.clean();
    assert!(report.read_bytes > 2000 && report.written_bytes < 500, "{report:?}");
}

#[test]
fn readers_go_on_over_a_replacement() {
    let mut t = T::new(config());
    for n in 0..40 {
        t.put(&format!("k{}", n % 4), Some(&n.to_string()));
    }
    t.roll();
    let slice = t.read(2, 5000, 40);
    let before = T::bytes(&slice);
    let lookup = t.log.lookup(Lookup::AtLeast(Timestamp(0)), Offset(40));
    t.clean();
    assert_eq!(T::bytes(&slice), before, "a slice holds its file");
    let found = lookup.run().expect("its files are open").expect("a record");
    assert_eq!(found.offset, Offset(0), "a search sees what was there when it began");
    // Every offset reads on at the next record that is there.
    let there: Vec<i64> = t.all().iter().map(|seen| seen.offset).collect();
    for from in 0..t.log.written().0 {
        let next = there.iter().find(|offset| **offset >= from).expect("one follows");
        let (header, _) =
            t.batches(from).into_iter().find(|(h, _)| h.records_count > 0).expect("a batch");
        assert!(header.base_offset.0 <= *next && *next <= header.last_offset().0, "{from}");
    }
}

#[test]
fn retention_waits_for_a_cleaning_and_is_made_up_for() {
    let policy = CleanupPolicy { delete: true, compact: true };
    let mut t = T::new(LogConfig { cleanup_policy: policy, retention_ms: Some(5000), ..config() });
    for n in 0..30 {
        t.put(&format!("k{n}"), Some("old"));
    }
    t.roll();
    t.now = 100_000;
    t.put("k", Some("new"));
    assert!(t.log.start_cleaning(order(t.now, MAP_BYTES)));
    let Some(LogIo::Job(job)) = t.log.next_io() else { panic!("a job") };
    assert!(job.is_slow() && !t.log.is_idle());
    t.log.start_retention(Timestamp(t.now));
    assert_eq!(t.log.log_start_offset(), Offset(0), "not under the cleaner's feet");
    t.log.job_done(job.run()).expect("done");
    t.run();
    assert!(t.log.take_cleaning().is_some());
    assert!(t.log.log_start_offset() >= Offset(30), "{}", t.log.log_start_offset());
    assert_eq!(t.text(), [format!("k=new@{}", t.log.written().0 - 1)]);
}

#[test]
fn retention_during_a_cleaning_rolls_only_if_it_has_space() {
    for has_space in [false, true] {
        let cleanup_policy = CleanupPolicy { delete: true, compact: true };
        let mut t = T::new(LogConfig { cleanup_policy, retention_ms: Some(5000), ..config() });
        (0..30).for_each(|n| _ = t.put(&format!("k{n}"), Some("old")));
        t.roll();
        t.put("k", Some("old"));
        let (active, end) = (t.log.active_segment_offset(), t.log.written());
        t.now = 100_000;
        assert!(t.log.start_cleaning(order(t.now, MAP_BYTES)));
        t.log.start_retention_with(Timestamp(t.now), || has_space);
        assert_eq!(t.log.log_start_offset(), Offset(0));
        t.run();
        assert!(matches!(t.log.take_cleaning(), Some(CleaningOutcome::Done(_))));
        let expected = if has_space { end } else { active };
        assert_eq!((t.log.log_start_offset(), t.log.active_segment_offset()), (expected, expected));
    }
}

#[test]
fn a_stop_leaves_the_log_as_it_was() {
    let mut t = T::new(config());
    for n in 0..40 {
        t.put(&format!("k{}", n % 4), Some(&n.to_string()));
    }
    t.roll();
    let before = t.all();
    assert!(t.log.start_cleaning(order(t.now, MAP_BYTES)));
    t.log.stop_cleaning();
    t.run();
    assert_eq!(t.log.take_cleaning(), Some(CleaningOutcome::Stopped));
    assert!(t.log.start_cleaning(order(t.now, MAP_BYTES)));
    let Some(LogIo::Job(job)) = t.log.next_io() else { panic!("a job") };
    // The topic is not to be compacted any more.
    t.log.set_config(LogConfig::default());
    t.log.job_done(job.run()).expect("done");
    t.run();
    assert_eq!(t.log.take_cleaning(), Some(CleaningOutcome::Stopped));
    assert_eq!(t.all(), before);
    assert!(t.log.is_idle());
}

#[test]
fn a_truncation_ends_a_cleaning() {
    for jobs in 0..6 {
        let mut t = T::new(config());
        for n in 0..40 {
            t.put(&format!("k{}", n % 4), Some(&n.to_string()));
        }
        t.roll();
        assert!(t.log.start_cleaning(order(t.now, MAP_BYTES)));
        for _ in 0..jobs {
            if let Some(io) = t.log.next_io() {
                t.carry_out(io);
            }
        }
        let out = t.log.next_io();
        t.log.truncate_to(Offset(30));
        if let Some(io) = out {
            t.carry_out(io);
        }
        t.run();
        assert!(!t.log.is_cleaning() && t.log.written() <= Offset(30), "{jobs}");
        let names = t.files();
        assert!(
            names.iter().all(|n| !n.ends_with(".cleaned") && !n.ends_with(".swap")),
            "{names:?}"
        );
        let newest: Vec<_> = t.all().iter().rev().take(2).map(|seen| seen.offset).collect();
        assert_eq!(newest, [29, 28], "{jobs}");
        assert!(t.log.first_dirty_offset().is_none_or(|offset| offset <= Offset(30)));
        t.put("k", Some("after"));
        assert!(t.text().last().is_some_and(|line| line == "k=after@30"));
    }
}

#[test]
fn damage_is_left_alone_and_said() {
    let mut t = T::new(config());
    for n in 0..40 {
        t.put(&format!("k{}", n % 4), Some(&n.to_string()));
    }
    t.roll();
    let name = t.dir.join("00000000000000000000.log");
    let file = t.fs.open(&name, crate::disk::OpenMode::ReadWrite).expect("opens");
    file.write_all_at(&[Bytes::from_static(b"?")], 66).expect("written");
    let outcome = t.try_clean(MAP_BYTES);
    let Some(CleaningOutcome::Uncleanable(why)) = &outcome else { panic!("{outcome:?}") };
    assert!(why.contains("00000000000000000000.log") && why.contains("checksum"), "{why}");
    assert!(t.files().iter().all(|name| !name.ends_with(".cleaned")));
}

#[test]
fn a_full_disk_puts_a_cleaning_off() {
    let disk = crate::disk::sim::SimDisk::new(1);
    let mut t = T::on(disk.clone(), config());
    for n in 0..40 {
        t.put(&format!("k{}", n % 4), Some(&n.to_string()));
    }
    t.roll();
    disk.set_capacity(Some(1));
    let outcome = t.try_clean(MAP_BYTES);
    // The segments of which nothing stays need no space.
    let Some(CleaningOutcome::Done(report)) = outcome else { panic!("{outcome:?}") };
    assert!(report.freed_bytes > 0 && report.upto == report.from, "{report:?}");
    let outcome = t.try_clean(MAP_BYTES);
    assert!(matches!(outcome, Some(CleaningOutcome::NoRoom(_))), "{outcome:?}");
    disk.set_capacity(None);
    t.clean();
    assert_eq!(t.text().len(), 4);
}

/// Grants no write above `room`, and counts the bytes that it has granted.
#[derive(Debug, Default)]
struct Tight {
    room: u64,
    granted: std::sync::Mutex<u64>,
}

impl Pace for Tight {
    fn took(&self, _bytes: u64, _stop: &AtomicBool) {}

    fn reserve(&self, bytes: u64) -> bool {
        let mut granted = self.granted.lock().expect("not poisoned");
        (*granted + bytes <= self.room).then(|| *granted += bytes).is_some()
    }

    fn room(&self) -> u64 {
        self.room
    }
}

#[test]
fn a_segment_that_does_not_fit_is_written_once_and_keeps_later_tombstones() {
    let mut t = T::new(LogConfig { segment_bytes: 4000, ..config() });
    t.put("gone", Some("old"));
    (0..20).for_each(|n| _ = t.put(&format!("k{n}"), Some(&"x".repeat(100))));
    t.roll();
    t.put("gone", None);
    t.roll();
    let granted = [(); 3].map(|()| {
        let pace = Arc::new(Tight { room: 1500, ..Tight::default() });
        assert!(
            t.log.start_cleaning(CleaningOrder { pace: pace.clone(), ..order(t.now, MAP_BYTES) })
        );
        t.run();
        t.log.take_cleaning().expect("an outcome");
        t.now += 10_000;
        *pace.granted.lock().expect("not poisoned")
    });
    assert!(granted[0] > 700 && granted[2] < 700, "{granted:?}");
    let count = |t: &mut T| t.text().iter().filter(|it| it.contains("gone")).count();
    assert_eq!(count(&mut t), 2, "the old value is there, so its tombstone stays");
    t.clean();
    assert_eq!(count(&mut t), 1);
}

#[test]
fn a_truncation_to_a_segment_boundary_keeps_the_producers_of_compacted_batches() {
    let (mut t, large) = (T::new(config()), [0; 250]);
    let batch =
        |sequence, records| Pairs { records, producer: Some((7, 0, sequence)), ..Pairs::default() };
    let (first, last) = ([(&b"a"[..], Some(&b"1"[..]))], [(&b"b"[..], Some(&b"1"[..]))]);
    let uncommitted = [(&b"c"[..], Some(&large[..]))];
    t.pairs(batch(0, &first));
    t.pairs(batch(1, &last));
    t.put("b", Some("2"));
    let boundary = t.pairs(batch(2, &uncommitted));
    assert_eq!(t.log.segment_count(), 2);
    t.clean();
    t.log.truncate_to(Offset(boundary));
    t.run();
    for _ in 0..2 {
        let retry = t.try_stage_batch(batch(1, &last).batch());
        assert!(
            matches!(retry, Ok(StageOutcome::Duplicate(it)) if it.base_offset == Offset(1)),
            "{retry:?}"
        );
        t = t.reopen(false);
    }
    assert_eq!(t.pairs(batch(2, &uncommitted)), boundary);
}
