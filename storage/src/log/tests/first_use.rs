//! A start reads almost nothing, and what it leaves unchecked is checked before it matters.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};

use super::compaction::{self, MAP_BYTES, Pairs, order};
use super::node::{
    Harm, NOW, Node, Stop, TOPIC, UNIQUE, config, files, formatted, open_dir, partition,
};
use super::testkit::{DIR, Spec, batch, marker};
use crate::disk::sim::{Call, Fault, SimDisk};
use crate::format::names::{EPOCH_CHECKPOINT, MANIFEST};
use crate::log::files::Span;
use crate::log::{LeaderAppend, LogConfig, LogError, ReadError, ScrubCursor};
use crate::small_files;

const STOPS: [Stop; 3] = [Stop::Clean, Stop::Kill, Stop::PowerLoss];

/// With an even seed, the disk makes every index count as large.
fn searched() -> SimDisk {
    formatted(2)
}

fn path(base: i64, extension: &str) -> PathBuf {
    format!("{DIR}/{base:020}.{extension}").into()
}

/// So many batches of 88 bytes, with a checkpoint after them. Timestamps rise from 1000 to 1013.
fn written(disk: &SimDisk, config: &LogConfig, count: i32, producer: Option<i64>) -> Node {
    let mut node = Node::start(disk, config.clone()).expect("started");
    for at in 0..count {
        let (timestamp, producer) =
            (1000 + i64::from(at * 14 / count), producer.map(|id| (id, 0, at)));
        node.append(batch(Spec { timestamp, producer, ..Spec::default() }), 0).expect("appended");
    }
    node.log.request_checkpoint();
    node.commit().expect("checkpointed");
    node
}

/// The node, and the bytes that its start has read from and written to the segments' files.
fn restart(disk: &SimDisk, config: &LogConfig) -> (Node, u64) {
    disk.count_transfers("t-0/0");
    let node = Node::start(disk, config.clone()).expect("started");
    (node, disk.take_transferred_bytes())
}

fn large_segments() -> LogConfig {
    LogConfig { segment_bytes: 1 << 20, index_interval_bytes: 1, ..config() }
}

#[test]
fn a_start_reads_the_same_whatever_the_number_of_segments() {
    for stop in STOPS {
        let cost =
            |count| restart(&written(&searched(), &config(), count, None).stop(stop), &config()).1;
        assert_eq!(cost(11 * 2 + 5), cost(11 * 40 + 5), "{stop:?}");
    }
}

#[test]
fn a_start_and_a_read_need_only_a_few_entries_of_a_large_index() {
    for stop in STOPS {
        let disk = written(&formatted(1), &large_segments(), 4000, None).stop(stop);
        disk.count_transfers("index");
        let mut node = Node::start(&disk, large_segments()).expect("started");
        assert_eq!(disk.take_transferred_bytes(), 8 + 12, "{stop:?}");
        for is_sealed in [false, true] {
            let Err(ReadError::Cold(cold)) = node.log.read(Offset(1234), 1, Offset(4000), true)
            else {
                panic!("the position is not known");
            };
            cold.warm().expect("found");
            assert!(disk.take_transferred_bytes() <= 14 * 8, "{stop:?} {is_sealed}");
            node.log.roll_active_segment(NOW);
            node.commit().expect("sealed");
            node = Node::start(&disk_after(node), large_segments()).expect("started");
            node.log.segments[0].files.open_log().expect("opened");
            node.disk.count_transfers("index");
        }
        assert_eq!(node.batches().expect("readable").len(), 4000);
    }
}

/// Closes the log, and keeps the disk with its counter.
fn disk_after(node: Node) -> SimDisk {
    let disk = node.disk.clone();
    node.close().expect("closed");
    disk
}

#[test]
fn a_start_finds_the_last_batches_of_a_producer_without_reading_megabytes() {
    let disk = written(&formatted(1), &large_segments(), 4000, Some(7)).stop(Stop::Clean);
    let (mut node, bytes) = restart(&disk, &large_segments());
    assert!(bytes < 20_000, "{bytes} bytes");
    let retry = batch(Spec { timestamp: 1013, producer: Some((7, 0, 3995)), ..Spec::default() });
    node.append(retry, 0).expect("a retry of the fifth last batch");
    assert_eq!(node.log.written(), Offset(4000));
}

#[test]
fn damage_to_an_index_that_is_only_searched_changes_no_response_and_is_repaired() {
    let filled = || written(&searched(), &config(), 11 * 2 + 10, None);
    let expected = filled().view().expect("readable");
    for stop in STOPS {
        let stopped = filled().stop(stop);
        for (path, bytes) in files(&stopped, "index") {
            let flips = (0..bytes.len()).map(Harm::Flip);
            for harm in Harm::all(&path, &bytes).into_iter().chain(flips) {
                let (disk, case) = (stopped.kill(), format!("{stop:?} {path:?} {harm:?}"));
                harm.apply(&disk, &path);
                let mut node = Node::start(&disk, config()).expect(&case);
                assert_eq!(node.view().expect(&case), expected, "{case}");
                node.check_deferred().expect(&case);
                node.log.tick(NOW);
                node.log.request_checkpoint();
                node.commit().and_then(|()| node.scrub()).expect(&case);
                assert_eq!(node.scrub().expect(&case), 0, "{case}");
                assert_eq!(node.view().expect(&case), expected, "{case}");
                let repaired = &files(&disk, "index")[&path];
                assert!(repaired.starts_with(&bytes), "{case}");
            }
        }
    }
}

/// Asserts that both a read of `offset` and the quick pass find damage in the segment at `base`.
fn assert_found(disk: &SimDisk, config: &LogConfig, (base, offset): (i64, i64), reason: &str) {
    let mut node =
        Node::start(&disk.kill(), config.clone()).expect("the start reads no sealed segment");
    let Err(ReadError::Cold(cold)) = node.log.read(Offset(offset), 1, node.log.written(), true)
    else {
        panic!("the segment was served");
    };
    let read = node.log.read_failure(cold.warm().expect_err("damaged")).expect("a failure");
    let node = Node::start(&disk.kill(), config.clone()).expect("started");
    for failure in [read, node.check_deferred().expect_err("damaged")] {
        let damage = failure.damage().expect("damage");
        assert!(damage.path == path(base, "log") && damage.reason.contains(reason), "{damage}");
        node.dir.mark_damaged(&partition(), damage).expect("marked");
    }
    assert!(Node::start(&node.disk.kill(), config.clone()).is_err_and(|it| it.damage().is_some()));
}

#[test]
fn on_a_full_disk_a_segment_without_indexes_is_served_and_reindexed_later() {
    let expected = Node::filled().view().expect("readable");
    let disk = Node::filled().stop(Stop::Clean);
    let intact = files(&disk, "index");
    let lost = intact.keys().filter(|it| it.with_extension("log") == path(14, "log"));
    let lost = lost.filter(|it| it.extension().is_some_and(|it| it != "txnindex"));
    assert_eq!(lost.inspect(|path| Harm::Remove.apply(&disk, path)).count(), 2);
    let mut node = Node::start(&disk, config()).expect("started");
    disk.set_capacity(Some(disk.used_bytes()));
    assert_eq!(node.view().expect("readable"), expected);
    disk.set_capacity(None);
    assert_eq!(node.check_deferred().expect("intact"), 2);
    assert_eq!((node.view().expect("readable"), files(&disk, "index")), (expected, intact));
}

#[test]
fn a_segment_with_a_damaged_start_is_not_served() {
    let disk = written(&searched(), &config(), 40, None).stop(Stop::Clean);
    Harm::Flip(16).apply(&disk, &path(11, "log"));
    assert_found(&disk, &config(), (11, 20), "magic");
}

#[test]
fn an_outdated_copy_of_a_compacted_segment_is_not_served() {
    let config = compaction::config();
    let mut node = Node::start(&searched(), config.clone()).expect("started");
    let mut versions = Vec::new();
    for round in 0..2 {
        for at in 0..3 {
            let records = &[(&b"key"[..], Some(&[7; 20][..]))];
            let timestamp = 1000 + round * 3 + at;
            node.append(Pairs { records, timestamp, ..Pairs::default() }.batch(), 0)
                .expect("appended");
        }
        node.log.roll_active_segment(NOW);
        node.commit().expect("sealed");
        assert!(node.log.start_cleaning(order(2000, MAP_BYTES)));
        node.commit().expect("cleaned");
        versions.push(small_files::read(&node.disk, &path(0, "log")).expect("read"));
    }
    assert!(versions[0].len() == versions[1].len() && versions[0] != versions[1]);
    let disk = node.stop(Stop::Clean);
    small_files::replace(&disk, &path(0, "log"), versions.remove(0)).expect("written");
    assert_found(&disk, &config, (0, 0), "from another time");
}

fn remove_snapshots(disk: &SimDisk) {
    files(disk, ".snapshot").keys().for_each(|path| Harm::Remove.apply(disk, path));
}

/// Starts two days after the timestamps of the records.
fn restart_later(disk: &SimDisk, config: LogConfig) -> Node {
    let (dir, now) = (open_dir(disk).expect("opened"), Timestamp(2 * 86_400_000));
    let (log, _) = dir.open_log(&partition(), TOPIC, config, UNIQUE, now).expect("opened");
    Node { disk: disk.clone(), dir, log }
}

/// The simulated disk gives all files the same time, so each segment counts as recently written.
#[test]
fn without_snapshots_a_start_replays_old_records_only_from_the_first_producer_on() {
    for has_transaction in [false, true] {
        let mut node = Node::start(&searched(), large_segments()).expect("started");
        for at in 0..100 {
            let producer = (has_transaction && at == 55).then_some((5, 0, 0));
            let attributes = producer.map_or(0, |_| 0x10);
            node.append(
                batch(Spec { value_bytes: 100_000, producer, attributes, ..Spec::default() }),
                0,
            )
            .expect("appended");
        }
        let disk = node.stop(Stop::Clean);
        remove_snapshots(&disk);
        disk.count_transfers(".log");
        let mut node = restart_later(&disk, large_segments());
        let batches = disk.take_transferred_bytes() / 100_000;
        assert!(batches < if has_transaction { 60 } else { 16 }, "{batches} batches");
        if has_transaction {
            assert_eq!(node.log.last_stable_offset(), Offset(55));
            node.append(marker(5, 0, true, 2000), 0).expect("aborted");
            assert!(!node.view().expect("readable").committed().contains(&Offset(55)));
        }
    }
}

#[test]
fn a_start_finds_a_producers_last_batches_behind_large_records_of_others() {
    let own = |at| {
        batch(Spec {
            records: 200,
            value_bytes: 1,
            producer: Some((7, 0, at * 200)),
            ..Spec::default()
        })
    };
    let mut node = Node::start(&formatted(1), large_segments()).expect("started");
    let large = || batch(Spec { value_bytes: 200_000, ..Spec::default() });
    (0..8).map(own).chain([large(), large()]).for_each(|it| node.append(it, 0).expect("appended"));
    let mut node = Node::start(&node.stop(Stop::Clean), large_segments()).expect("started");
    (3..8).for_each(|at| node.append(own(at), 0).expect("a retry"));
    assert_eq!(node.log.written(), Offset(1602));
}

#[test]
fn a_read_that_lacks_a_descriptor_for_an_index_is_no_damage_and_no_span_hides_another() {
    let disk = written(&searched(), &config(), 10, None).stop(Stop::Clean);
    let mut node = Node::start(&disk, config()).expect("started");
    let (path_part, errno) = (".index".to_owned(), libc::EMFILE);
    disk.inject(Fault { call: Call::Open, path_part, after: 0, times: 1, errno });
    let Err(ReadError::Cold(cold)) = node.log.read(Offset(4), 1, Offset(10), true) else {
        panic!("the position is not known");
    };
    assert!(
        node.log.read_failure(cold.warm().expect_err("refused")).is_some_and(|it| it.is_shortage())
    );
    let files = &node.log.segments[0].files;
    assert!(!files.has_bad_index());
    for offsets in [4..5, 3..6] {
        files.add_span(Span { offsets, position: 3 * 88 });
    }
    assert_eq!(files.span_before(5).map(|it| it.offsets), Some(3..6));
}

#[test]
fn a_truncation_below_a_checkpoint_reads_only_the_end_of_the_segment() {
    for stop in STOPS {
        let mut node = written(&formatted(1), &large_segments(), 4000, Some(7));
        let expected = node.view().expect("readable");
        for sequence in 4000..4003 {
            let spec =
                Spec { timestamp: 1500, producer: Some((7, 0, sequence)), ..Spec::default() };
            let leader = LeaderAppend { leader_epoch: LeaderEpoch(0), now: NOW };
            node.log.stage(batch(spec), leader).expect("staged");
            node.log.request_checkpoint();
            node.log.run_blocking().expect("checkpointed");
        }
        let disk = node.stop(stop);
        let (mut node, _) = restart(&disk, &large_segments());
        node.log.truncate_to(Offset(4000));
        node.commit().expect("truncated");
        let bytes = disk.take_transferred_bytes();
        assert!(bytes < 40_000, "{stop:?}: {bytes} bytes");
        assert_eq!(node.view().expect("readable"), expected, "{stop:?}");
        node.log.roll_active_segment(NOW);
        assert_eq!(node.commit().and_then(|()| node.scrub()).expect("intact"), 0, "{stop:?}");
        assert_eq!(node.log.segments[0].max_timestamp.map(|it| it.0), Some(Timestamp(1013)));
    }
}

#[test]
fn without_any_record_of_its_epochs_a_log_scans_only_the_segments_in_which_they_change() {
    let mut node = Node::start(&searched(), config()).expect("started");
    for at in 0..440 {
        node.append(batch(Spec::default()), i32::from(at >= 100) + i32::from(at >= 308))
            .expect("appended");
    }
    let expected = node.log.leader_epochs().to_vec();
    let disk = node.stop(Stop::Clean);
    for name in [MANIFEST, EPOCH_CHECKPOINT] {
        Harm::Remove.apply(&disk, &Path::new(DIR).join(name));
    }
    let (node, bytes) = restart(&disk, &config());
    assert_eq!((node.log.leader_epochs(), expected.len()), (&expected[..], 3));
    assert!(bytes < 440 * 88 / 3, "{bytes} bytes");
}

#[test]
fn the_first_scrub_of_another_programs_log_reads_each_record_once_and_in_small_steps() {
    let config = LogConfig { segment_bytes: 20_000, ..config() };
    let disk = written(&searched(), &config, 700, None).stop(Stop::Clean);
    Harm::Remove.apply(&disk, &Path::new(DIR).join(MANIFEST));
    remove_snapshots(&disk);
    let node = Node::start(&disk, config).expect("started");
    disk.count_transfers(".log");
    let (mut cursor, mut total) = (ScrubCursor::default(), 0);
    while let Some(job) = node.log.scrub(&cursor, 2000) {
        let (step, bytes) = (job.run().expect("intact"), disk.take_transferred_bytes());
        assert!(bytes < 3000 && bytes <= step.bytes + step.other_bytes + 200, "{bytes} {step:?}");
        (cursor, total) = (step.cursor, total + step.bytes);
    }
    assert_eq!(total, 700 * 88);
    assert!(node.log.sealed.timeline.all().iter().all(|it| !it.files.has_unchecked_index()));
}

#[test]
fn a_scrub_that_resumes_at_an_offset_reads_only_the_rest() {
    let node = written(&searched(), &large_segments(), 1000, None);
    Harm::Flip(900 * 88 + 70).apply(&node.disk, &path(0, "log"));
    node.disk.count_transfers(".log");
    assert!(node.scrub_from(ScrubCursor::at(Offset(900))).is_err_and(|it| it.damage().is_some()));
    assert!(node.disk.take_transferred_bytes() < 1000);
    assert_eq!(node.scrub_from(ScrubCursor::at(Offset(902))).expect("intact from there"), 0);

    assert_eq!(node.dir.scrub_position(), None);
    for offset in [Offset(1 << 50), Offset(7)] {
        node.dir.save_scrub_position(TOPIC, partition().partition, offset);
        assert_eq!(node.dir.scrub_position(), Some((TOPIC, partition().partition, offset)));
    }
}

#[test]
fn a_truncation_and_a_survey_of_damage_read_one_segment() {
    let cost = |segments: i32| {
        let (count, base) = (11 * segments + 5, 11 * i64::from(segments - 1));
        let disk = written(&searched(), &config(), count, None).stop(Stop::Clean);
        let (mut node, _) = restart(&disk, &config());
        node.log.truncate_to(Offset(i64::from(count) - 2));
        node.commit().expect("truncated");
        let truncation = disk.take_transferred_bytes();
        Harm::Flip(500).apply(&disk, &path(base, "log"));
        let failure = node.scrub().expect_err("damaged");
        node.dir.mark_damaged(&partition(), failure.damage().expect("damage")).expect("marked");
        disk.take_transferred_bytes();
        let damaged = node.dir.survey_damage(&partition(), TOPIC, UNIQUE, &AtomicBool::default());
        assert_eq!(damaged.expect("read").truncated_from(), Offset(base + 5));
        (truncation, disk.take_transferred_bytes())
    };
    let (small, large) = (cost(3), cost(40));
    assert!(large.0 <= small.0 && large.1 == small.1, "{small:?} {large:?}");
}

#[test]
fn an_interrupted_start_changes_nothing_and_keeps_the_stop_clean() {
    for stop in STOPS {
        let expected = Node::filled().view().expect("readable");
        let disk = Node::filled().stop(stop);
        let dir = open_dir(&disk).expect("opened");
        dir.interrupt_recovery();
        let opened = dir.open_log(&partition(), TOPIC, config(), UNIQUE, Timestamp(0));
        assert!(matches!(opened, Err(LogError::Directory(it)) if it.is_interrupted()));
        dir.close(1).expect("closed");
        let mut node = Node::start(&disk, config()).expect("started");
        assert_eq!(node.dir.was_clean(), stop == Stop::Clean);
        assert_eq!(node.view().expect("readable"), expected);
    }
}
