//! Expired, compacted and deleted records leave the files of a log that gets no further append, and
//! the directories that were set aside.

use protocol_compat::compression::Codec;
use protocol_compat::ids::{Offset, Timestamp};

use super::compaction::{self, MAP_BYTES, Pairs, order};
use super::node::{Fallible, Harm, NOW, Node, ROOT, Stop, TOPIC, config, files_in, formatted};
use super::testkit::DIR;
use crate::disk::sim::{PowerLoss, SimDisk};
use crate::log::{LogConfig, records_from};
use crate::set_aside::{self, Entry};

const DAY_MS: i64 = 86_400_000;

fn has(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|it| it == text.as_bytes())
}

fn is_in(disk: &SimDisk, dir: &std::path::Path, text: &str) -> bool {
    files_in(disk, dir, "").values().any(|bytes| has(bytes, text))
}

impl Node {
    fn new(config: LogConfig) -> Self {
        Self::start(&formatted(1), LogConfig { file_delete_delay_ms: 0, ..config })
            .expect("started")
    }

    fn put(&mut self, records: &[(&str, Option<&str>)], timestamp: i64) {
        let records = records.iter().map(|(key, value)| (key.as_bytes(), value.map(str::as_bytes)));
        let records = &Vec::from_iter(records);
        self.append(Pairs { records, timestamp, ..Pairs::default() }.batch(), 0).expect("appended");
    }

    /// The periodic work of a broker, this long after the start.
    fn maintain(&mut self, after_ms: i64) -> Fallible {
        let now = Timestamp(NOW.0 + after_ms);
        self.log.tick(now);
        self.log.roll_for_compaction(now);
        self.log.start_retention(now);
        self.log.run_blocking()?;
        if self.log.cleanable(now).is_some_and(|it| it.is_due) {
            assert!(self.log.start_cleaning(order(now.0, MAP_BYTES)));
        }
        self.log.run_blocking()
    }

    /// Returns whether a file still has the text after this many rounds of that work.
    fn keeps(&mut self, text: &str, after_ms: i64, rounds: usize) -> bool {
        (0..rounds).try_for_each(|_| self.maintain(after_ms)).expect("maintained");
        is_in(&self.disk, DIR.as_ref(), text)
    }

    fn assert_stays_idle(&mut self) {
        let changes = self.disk.changes();
        (1..40).try_for_each(|day| self.maintain(day * DAY_MS)).expect("maintained");
        assert_eq!(self.disk.changes(), changes);
    }
}

#[test]
fn a_slowly_written_log_keeps_a_record_for_at_most_twice_its_retention() {
    let mut node = Node::new(LogConfig { retention_ms: Some(3000), ..LogConfig::default() });
    node.put(&[("alice", Some("address"))], NOW.0);
    for second in 1..=8 {
        node.put(&[("bob", Some("other"))], NOW.0 + second * 1000);
        assert_eq!(node.keeps("address", second * 1000, 1), second < 8, "{second}");
    }
    assert!(node.log.log_start_offset() < node.log.written());
}

#[test]
fn an_idle_log_loses_a_deleted_value_and_then_its_key() {
    let config = LogConfig { max_compaction_lag_ms: 2000, ..compaction::config() };
    for restarts in [false, true] {
        let mut node = Node::new(config.clone());
        node.put(&[("alice", Some("address")), ("bob", Some("other"))], NOW.0);
        node.put(&[("alice", None)], NOW.0);
        assert!(node.keeps("address", 2000, 1));
        assert!(!node.keeps("address", 2001, 1));
        if restarts {
            let config = node.log.config().clone();
            node = Node::start(&node.stop(Stop::Clean), config).expect("started");
        }
        assert!(node.keeps("alice", 3000, 1));
        assert!(!node.keeps("alice", 6100, 1));
        node.assert_stays_idle();
        assert!(node.keeps("other", 0, 0));
    }
}

#[test]
fn an_idle_compacted_log_also_rolls_after_segment_ms() {
    let mut node = Node::new(LogConfig { segment_ms: DAY_MS, ..compaction::config() });
    node.put(&[("alice", Some("address")), ("alice", None)], NOW.0);
    assert!(node.keeps("address", DAY_MS, 1));
    assert!(!node.keeps("address", DAY_MS + 1, 1));
    node.assert_stays_idle();
}

#[test]
fn a_log_without_anything_to_erase_writes_nothing() {
    for retention_ms in [None, Some(100 * DAY_MS)] {
        let mut node = Node::new(LogConfig { retention_ms, ..LogConfig::default() });
        node.assert_stays_idle();
        node.put(&[("alice", Some("address"))], NOW.0);
        node.assert_stays_idle();
    }
}

#[test]
fn deleted_records_leave_a_segment_and_a_batch_that_have_later_ones() {
    let mut node = Node::new(LogConfig { retention_ms: None, ..LogConfig::default() });
    node.put(&[("a", Some("first"))], NOW.0);
    node.put(&[("b", Some("second")), ("c", Some("third")), ("d", Some("fourth"))], NOW.0);
    node.log.advance_log_start(Offset(2));
    assert!(node.keeps("first", 0, 11));
    assert!(!node.keeps("first", 0, 2) && !node.keeps("second", 0, 0) && node.keeps("third", 0, 0));
    node.log.advance_log_start(Offset(3));
    assert!(!node.keeps("third", 0, 13));
    node.assert_stays_idle();
    let config = node.log.config().clone();
    let mut node = Node::start(&node.stop(Stop::PowerLoss), config).expect("started");
    node.assert_stays_idle();
    let batches = node.batches().expect("readable");
    assert!(batches.len() == 1 && has(&batches[&Offset(1)], "fourth"));
    assert_eq!(node.scrub().expect("intact"), 0);
}

#[test]
fn expired_records_below_the_log_start_cause_no_rewrite() {
    let mut node = Node::new(LogConfig { retention_ms: Some(DAY_MS), ..LogConfig::default() });
    node.put(&[("a", Some("expired"))], NOW.0);
    node.put(&[("b", Some("recent"))], NOW.0 + DAY_MS);
    node.log.advance_log_start(Offset(1));
    assert!(node.keeps("expired", DAY_MS + 1, 30));
    assert!(!node.keeps("expired", 2 * DAY_MS + 1, 1));
}

#[test]
fn a_trim_changes_nothing_that_clients_see_wherever_the_power_fails() {
    for changes in 0.. {
        let mut node = Node::filled();
        let expected = node.view().expect("readable");
        node.disk.power_off_at(node.disk.changes() + changes);
        let is_complete = (0..13).try_for_each(|_| node.maintain(0)).is_ok();
        let disk = node.disk.power_loss(PowerLoss::Random);
        let mut node = Node::start(&disk, config()).expect("started");
        assert_eq!(node.view().expect("readable"), expected, "after {changes} changes");
        if is_complete {
            assert!(changes > 5, "the segment was not rewritten");
            return;
        }
    }
}

#[test]
fn a_compressed_batch_keeps_its_records_from_an_offset_on() {
    let records: &[(&[u8], _)] = &[(b"a", Some(&b"1"[..])), (b"b", Some(b"2")), (b"c", None)];
    let batch = Pairs { records, codec: Codec::Zstd, ..Pairs::default() }.batch().bytes;
    let kept = records_from(&batch, Offset(1)).expect("readable").into();
    let kept = protocol_compat::batch::records(&kept, 1 << 20).expect("a batch");
    assert_eq!(Vec::from_iter(kept.map(|it| it.expect("a record").offset.0)), [1, 2]);
    assert_eq!(records_from(&batch, Offset(0)).expect("readable"), batch);
    assert_eq!(records_from(&batch, Offset(3)).expect("readable"), []);
}

/// A truncation has set the offsets from 1 to 9 aside, in three segments.
fn set_aside() -> (SimDisk, Entry) {
    let mut node = Node::new(LogConfig { segment_bytes: 330, ..config() });
    (0..10).for_each(|offset| node.put(&[("k", Some(&format!("value-{offset}")))], NOW.0));
    node.log.truncate_to(Offset(1));
    node.log.run_blocking().expect("truncated");
    assert!(!is_in(&node.disk, DIR.as_ref(), "value-1"));
    let entry = set_aside::list(&node.disk, ROOT.as_ref()).expect("listed").remove(0);
    assert_eq!(entry.partition.map(|it| it.0), Some(TOPIC));
    (node.disk, entry)
}

#[test]
fn a_set_aside_segment_goes_only_when_the_log_start_has_passed_all_its_records() {
    let (disk, entry) = set_aside();
    for (start, needed, first) in [(0, 1, 1), (3, 4, 1), (4, 5, 4), (9, 10, 8)] {
        let found = set_aside::erase_below(&disk, &entry, Offset(start)).expect("erased");
        assert_eq!(
            (found, entry.offsets(&disk)),
            (Some(Offset(needed)), Some(Offset(first)..Offset(10)))
        );
    }
    assert_eq!(set_aside::erase_below(&disk, &entry, Offset(10)).expect("erased"), None);
    assert_eq!(set_aside::names(&disk, ROOT.as_ref()).expect("listed"), [""; 0]);
}

#[test]
fn damage_does_not_hide_the_later_records_of_a_set_aside_segment() {
    // The length and the value of the first batch, and the value of the last.
    for byte in [8, 70, 145] {
        let (disk, entry) = set_aside();
        Harm::Flip(byte).apply(&disk, &entry.path.join("00000000000000000008.log"));
        let needed = set_aside::erase_below(&disk, &entry, Offset(9)).expect("read");
        assert_eq!(needed, Some(Offset(10)), "{byte}");
        assert_eq!(set_aside::erase_below(&disk, &entry, Offset(10)).expect("erased"), None);
    }
}
