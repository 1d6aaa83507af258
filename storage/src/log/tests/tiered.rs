//! A log whose start lies below its first segment, also across crashes and hand-overs to Kafka.

use std::sync::Arc;

use protocol_compat::ids::{LeaderEpoch, Offset, ProducerId, Timestamp};

use super::node::{
    Fallible, Harm, NOW, Node, ROOT, Stop, TOPIC, UNIQUE, config, files, formatted, open_dir,
    partition,
};
use super::testkit::{Spec, batch, marker};
use crate::dirs::OfflineDir;
use crate::disk::sim::{PowerLoss, SimDisk};
use crate::format::names::{EPOCH_CHECKPOINT, LOG_START_CHECKPOINT, MANIFEST};
use crate::format::producer_snapshot;
use crate::log::{LocalRetention, Log, LogConfig, LogError, ReadError, RemotePart};

const START: Offset = Offset(4);

fn tier(node: &mut Node, remote_end: Offset) -> Fallible {
    node.log.set_local_retention(Some(LocalRetention::new(Some(1), None)));
    node.log.set_remote_end(remote_end);
    node.log.start_retention(NOW);
    node.log.run_blocking()
}

/// The base offset of the third segment.
fn third(log: &Log) -> Offset {
    let first = log.sealed_segment(START).expect("sealed");
    log.sealed_segment(first.end_offset()).expect("sealed").end_offset()
}

fn tiered() -> Node {
    let mut node = Node::filled();
    let end = third(&node.log);
    tier(&mut node, end).expect("deleted");
    assert_eq!(starts(&node.log), (START, end));
    node
}

fn starts(log: &Log) -> (Offset, Offset) {
    (log.log_start_offset(), log.local_log_start_offset())
}

fn restart(disk: &SimDisk) -> Node {
    Node::start(disk, config()).expect("no damage")
}

/// A source whose first two segments end within a transaction, and those segments as a remote part.
fn open_transaction() -> (Node, RemotePart) {
    let mut node = restart(&formatted(2));
    let first = Spec { producer: Some((5, 0, 0)), attributes: 0x10, ..Spec::default() };
    node.append(batch(first), 1).expect("appended");
    for _ in 0..30 {
        node.append(batch(Spec::default()), 2).expect("appended");
    }
    assert!(node.log.sealed_segment(Offset(0)).is_none(), "the transaction is undecided");
    node.append(marker(5, 0, true, 1000), 2).expect("appended");
    let end = third(&node.log);
    let segment = node.log.sealed_segment(Offset(end.0 - 1)).expect("sealed");
    let indexes = segment.read_indexes().expect("read");
    let producers = producer_snapshot::parse(&indexes.producer_snapshot).expect("producers");
    (node, RemotePart::new(Offset(0), end, segment.epochs(), producers))
}

fn assert_continues_transaction(log: &Log, end: Offset) {
    assert_eq!((starts(log), log.written()), ((Offset(0), end), end));
    assert_eq!(log.last_stable_offset(), Offset(0));
    let epochs = [0, 1].map(|offset| log.leader_epoch_at(Offset(offset)));
    assert_eq!(epochs, [Some(LeaderEpoch(1)), Some(LeaderEpoch(2))]);
}

#[test]
fn local_retention_stops_at_what_is_remote() {
    let mut node = Node::filled();
    let (segments, end) = (node.log.segment_count(), third(&node.log));
    tier(&mut node, Offset(0)).expect("checked");
    assert_eq!(node.log.segment_count(), segments + 1, "the expired active segment is rolled");
    assert_eq!(starts(&node.log), (START, START));
    tier(&mut node, Offset(end.0 + 1)).expect("deleted");
    assert_eq!(starts(&node.log), (START, end));
    assert!(matches!(node.log.read(START, 100, end, true), Err(ReadError::OutOfRange { .. })));
    let written = node.log.written();
    tier(&mut node, written).expect("deleted");
    assert_eq!((starts(&node.log), node.log.size_bytes()), ((START, written), 0));
}

#[test]
fn a_future_timestamp_delays_only_the_deletion_of_the_last_copy() {
    let config = || LogConfig { retention_ms: Some(1), ..config() };
    let later = Timestamp(NOW.0 + 2);
    for restarts in [false, true] {
        let mut node = Node::start(&formatted(2), config()).expect("started");
        for timestamp in [i64::MAX].into_iter().chain([1000; 40]) {
            node.append(batch(Spec { timestamp, ..Spec::default() }), 0).expect("appended");
        }
        if restarts {
            node = Node::start(&node.stop(Stop::Clean), config()).expect("started");
            node.commit().expect("committed");
        }
        let local_start = |log: &mut Log, now| {
            log.start_retention(now);
            log.run_blocking().expect("checked");
            log.local_log_start_offset()
        };
        let log = &mut node.log;
        assert_eq!(local_start(log, later), Offset(0), "the log is not tiered");
        log.set_local_retention(Some(LocalRetention::new(Some(1), None)));
        let uploaded = third(log);
        if !restarts {
            log.set_remote_end(uploaded);
            assert_eq!(local_start(log, NOW), Offset(0), "the segment was written just now");
            log.set_remote_end(Offset(0));
        }
        // A restart keeps the segment's age, which the simulated disk counts from 0.
        let now = if restarts { NOW } else { later };
        assert_eq!(local_start(log, now), Offset(0), "nothing is uploaded");
        log.set_remote_end(uploaded);
        assert_eq!(local_start(log, now), uploaded);
        assert_eq!(log.log_start_offset(), Offset(0));
    }
}

#[test]
fn both_starts_and_the_epochs_survive_every_stop() {
    for stop in [Stop::Clean, Stop::Kill, Stop::PowerLoss] {
        let mut node = tiered();
        assert_eq!(node.log.advance_log_start(Offset(6)), Offset(6));
        node.log.run_blocking().expect("saved");
        assert_eq!(node.log.durable_log_start(), Offset(6));
        let expected = (starts(&node.log), node.log.leader_epochs().to_vec());
        assert_eq!(node.log.leader_epoch_at(Offset(6)), Some(LeaderEpoch(0)));
        let node = restart(&node.stop(stop));
        assert_eq!((starts(&node.log), node.log.leader_epochs().to_vec()), expected, "{stop:?}");
        assert_eq!(node.scrub().expect("no damage"), 0);
    }
}

#[test]
fn a_power_loss_during_local_retention_never_moves_the_log_start() {
    for change in 0.. {
        let mut node = Node::filled();
        let end = third(&node.log);
        node.disk.power_off_at(node.disk.changes() + change);
        let is_done = tier(&mut node, end).is_ok() && !node.disk.is_off();
        for style in [PowerLoss::DropUnsynced, PowerLoss::KeepUnsynced, PowerLoss::Random] {
            let (start, local) = starts(&restart(&node.disk.power_loss(style)).log);
            assert_eq!(start, START, "change {change}, {style:?}");
            assert!(local == end || (local == START && !is_done), "change {change}: {local}");
        }
        if is_done {
            return assert!(change > 3);
        }
    }
}

#[test]
fn a_crash_while_all_sealed_segments_are_deleted_is_no_damage() {
    for change in 0.. {
        let (mut node, _) = open_transaction();
        let (base, end) = (node.log.active_segment_offset(), node.log.written());
        node.disk.power_off_at(node.disk.changes() + change);
        node.log.set_local_retention(Some(LocalRetention::new(None, Some(1))));
        node.log.set_remote_end(base);
        node.log.start_retention(NOW);
        let is_done = node.log.run_blocking().is_ok() && !node.disk.is_off();
        let mut log = restart(&node.disk.power_loss(PowerLoss::KeepUnsynced)).log;
        assert_eq!(log.aborted_transactions(base, end).expect("in memory").len(), 1, "{change}");
        if is_done {
            return assert_eq!(starts(&log), (Offset(0), base));
        }
    }
}

#[test]
fn a_lost_local_segment_is_still_damage() {
    let disk = tiered().stop(Stop::Clean);
    let first = files(&disk, ".log").into_keys().next().expect("a segment");
    Harm::Remove.apply(&disk, &first);
    let failure = Node::start(&disk, config()).expect_err("damaged");
    assert_eq!(failure.damage().expect("damage").path, first);
}

#[test]
fn without_tiering_retention_moves_the_log_start_past_the_remote_records() {
    let mut node = tiered();
    node.log.set_local_retention(None);
    node.log.set_config(LogConfig { retention_ms: Some(1), ..config() });
    node.log.start_retention(NOW);
    node.log.run_blocking().expect("deleted");
    let end = node.log.written();
    assert_eq!(starts(&restart(&node.stop(Stop::Kill)).log), (end, end));
}

#[test]
fn kafkas_files_alone_describe_a_tiered_log() {
    let cases = [None, Some(LOG_START_CHECKPOINT)].map(|lost| [(lost, false), (lost, true)]);
    for (lost, is_tiered) in cases.concat() {
        let node = tiered();
        let local = node.log.local_log_start_offset();
        let disk = node.stop(Stop::Clean);
        let text = |name| files(&disk, name).into_values().next().expect("a file");
        assert_eq!(text(LOG_START_CHECKPOINT), b"0\n1\nt 0 4\n");
        assert!(text(EPOCH_CHECKPOINT).starts_with(b"0\n4\n0 0\n"));
        for path in [MANIFEST].into_iter().chain(lost).flat_map(|it| files(&disk, it).into_keys()) {
            Harm::Remove.apply(&disk, &path);
        }
        if is_tiered {
            let start = if lost.is_some() { Offset(0) } else { START };
            assert_eq!(starts(&open_tiered(&disk).expect("no damage")), (start, local));
        } else {
            assert_eq!(starts(&restart(&disk).log), (local, local));
        }
    }
}

fn open_tiered(disk: &SimDisk) -> Result<Log, LogError> {
    let dir = open_dir(disk).expect("opened");
    dir.open_tiered_log(&partition(), TOPIC, config(), UNIQUE, NOW).map(|(log, _)| log)
}

#[test]
fn lost_epochs_or_producers_of_the_remote_part_are_damage_until_a_repair() {
    for lost in [&[".snapshot"][..], &[MANIFEST, EPOCH_CHECKPOINT], &[MANIFEST, ".snapshot"]] {
        let node = tiered();
        let (expected, path) = (starts(&node.log), node.log.dir().to_owned());
        let disk = node.stop(Stop::Clean);
        for path in lost.iter().flat_map(|it| files(&disk, it).into_keys()) {
            Harm::Remove.apply(&disk, &path);
        }
        let error = open_tiered(&disk).expect_err("damaged").to_string();
        assert!(error.contains("of the remote records"), "{lost:?}: {error}");
        let disk = disk.kill();
        let tool = OfflineDir::lock(Arc::new(disk.clone()), ROOT.as_ref()).expect("locked");
        assert_eq!(tool.repair(&path, UNIQUE).expect("repaired").0.lost, []);
        assert_eq!(starts(&open_tiered(&disk.kill()).expect("repaired")), expected, "{lost:?}");
    }
}

/// The first local segment is sealed, and has the abort marker of a remote transaction.
fn sealed_marker() -> Node {
    let (mut node, _) = open_transaction();
    let base = node.log.active_segment_offset();
    for _ in 0..30 {
        node.append(batch(Spec::default()), 2).expect("appended");
    }
    tier(&mut node, base).expect("deleted");
    node
}

fn lose_first(disk: &SimDisk, suffixes: &[&str]) {
    for suffix in suffixes {
        Harm::Remove.apply(disk, files(disk, suffix).keys().next().expect("a file"));
    }
}

#[test]
fn the_snapshot_or_the_index_keeps_the_abort_of_a_remote_transaction() {
    for lost in [&[".txnindex"][..], &[".snapshot", ".index"]] {
        let node = sealed_marker();
        let expected = files(&node.disk, ".txnindex");
        assert_eq!(expected.len(), 1);
        lose_first(&node.disk, lost);
        assert!(node.scrub().expect("no damage") > 0);
        assert_eq!(files(&node.disk, ".txnindex"), expected, "{lost:?}");

        let disk = sealed_marker().stop(Stop::Clean);
        lose_first(&disk, lost);
        let node = restart(&disk);
        assert_eq!(files(&node.disk, ".txnindex"), expected, "{lost:?}");
        node.check_deferred().expect("no damage");
        assert_eq!(files(&node.disk, ".txnindex"), expected, "{lost:?}");
    }
}

#[test]
fn the_loss_of_both_the_snapshot_and_the_index_is_damage_until_a_repair() {
    let node = sealed_marker();
    lose_first(&node.disk, &[".snapshot", ".txnindex"]);
    assert!(node.scrub().expect_err("damaged").to_string().contains("of the remote records"));

    let disk = sealed_marker().stop(Stop::Clean);
    lose_first(&disk, &[".snapshot", ".txnindex"]);
    assert!(open_tiered(&disk).expect_err("damaged").to_string().contains("of the remote records"));
    let disk = disk.kill();
    let tool = OfflineDir::lock(Arc::new(disk.clone()), ROOT.as_ref()).expect("locked");
    let (found, _) = tool.repair(node.log.dir(), UNIQUE).expect("repaired");
    assert!(found.notes.iter().any(|it| it.contains("forgets the transactions")));
    assert_eq!(starts(&open_tiered(&disk.kill()).expect("repaired")), starts(&node.log));
}

#[test]
fn a_restarted_log_completes_a_transaction_of_its_remote_part() {
    let (_, part) = open_transaction();
    let (disk, end) = (formatted(3), part.end);
    let dir = open_dir(&disk).expect("opened");
    let config = LogConfig { producer_id_expiration_ms: i64::MAX, ..LogConfig::default() };
    let (mut log, _) =
        dir.open_tiered_log(&partition(), TOPIC, config, UNIQUE, NOW).expect("opened");
    log.restart_after_remote(part);
    log.run_blocking().expect("restarted");
    dir.close_log(&partition(), log).expect("closed");
    dir.close(1).expect("closed");
    let mut node = restart(&disk.power_loss(PowerLoss::DropUnsynced));
    assert_continues_transaction(&node.log, end);

    node.append(batch(Spec::default()), 2).expect("appended");
    node.log.truncate_to(end);
    node.log.run_blocking().expect("truncated");
    assert_continues_transaction(&node.log, end);

    node.append(marker(5, 0, true, 1000), 3).expect("appended");
    let aborted = node.log.aborted_transactions(end, end).expect("in memory");
    let aborted: Vec<_> = aborted.iter().map(|it| (it.producer_id, it.first_offset)).collect();
    assert_eq!(aborted, [(ProducerId(5), Offset(0))]);
}

#[test]
fn a_power_loss_during_a_restart_leaves_a_prefix_or_the_new_log() {
    let (_, part) = open_transaction();
    for change in 0.. {
        let (mut node, _) = open_transaction();
        let first = node.log.sealed_segment(Offset(0)).expect("sealed").end_offset();
        tier(&mut node, first).expect("deleted");
        node.log.truncate_to(Offset(first.0 + 2));
        node.log.run_blocking().expect("truncated");
        node.disk.power_off_at(node.disk.changes() + change);
        node.log.restart_after_remote(part.clone());
        let is_done = node.log.run_blocking().is_ok() && !node.disk.is_off();
        for style in [PowerLoss::DropUnsynced, PowerLoss::KeepUnsynced, PowerLoss::Random] {
            let log = restart(&node.disk.power_loss(style)).log;
            assert_eq!(log.log_start_offset(), Offset(0), "change {change}, {style:?}");
            if is_done || log.written() == part.end {
                assert_continues_transaction(&log, part.end);
            } else if log.written() > Offset(0) {
                assert_eq!(log.local_log_start_offset(), first, "change {change}, {style:?}");
                assert!(log.oldest_transaction().is_some(), "change {change}, {style:?}");
            }
        }
        if is_done {
            return assert!(change > 5);
        }
    }
}

#[test]
fn a_copy_in_another_directory_keeps_the_remote_part() {
    let (mut source, part) = open_transaction();
    tier(&mut source, part.end).expect("deleted");
    let target = open_dir(&formatted(4)).expect("opened");
    let mut copy = target.begin_copy(&partition(), TOPIC, config(), UNIQUE, NOW).expect("begun");
    copy.take_rest(&mut source.log, NOW).expect("copied");
    target.finish_copy(&partition(), copy).expect("renamed");
    let mut log = target.open_log(&partition(), TOPIC, config(), UNIQUE, NOW).expect("opened").0;
    assert_eq!(starts(&log), (Offset(0), part.end));
    assert_eq!(log.leader_epochs(), source.log.leader_epochs());
    assert_eq!(log.aborted_transactions(part.end, part.end).expect("in memory").len(), 1);
}

#[test]
fn a_damaged_segment_fails_its_verification() {
    let node = Node::filled();
    let segment = node.log.sealed_segment(START).expect("sealed");
    let read = || segment.reader(true)?.read(0..segment.size_bytes().into());
    assert_eq!(read().expect("intact").concat().len(), segment.size_bytes() as usize);
    let path = files(&node.disk, ".log").into_keys().next().expect("a segment");
    Harm::Flip(70).apply(&node.disk, &path);
    let failure = node.log.read_failure(read().expect_err("damaged"));
    assert_eq!(failure.expect("a failure").damage().expect("damage").path, path);
}
