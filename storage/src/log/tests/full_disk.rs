//! What a log does on a disk without free space.

use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::{LeaderEpoch, Offset};

use super::node::{NOW, Node, Stop, UNIQUE, config, files, formatted, partition};
use super::testkit::{Limits, Spec, batch, marker};
use crate::disk::sim::{Call, Fault};
use crate::format::names::{LOG_SUFFIX, SNAPSHOT_SUFFIX};
use crate::log::{LeaderAppend, LocalRetention, LogConfig};

fn large() -> CheckedBatch {
    batch(Spec { value_bytes: 5000, ..Spec::default() })
}

fn fill(node: &mut Node) {
    node.log.wait_for_space(Limits::new(0));
    node.disk.set_capacity(Some(node.disk.used_bytes()));
}

/// A log with ten records in one segment.
fn one_segment() -> Node {
    let config = LogConfig { segment_bytes: 1 << 20, ..config() };
    let mut node = Node::start(&formatted(1), config).expect("started");
    (0..10).for_each(|_| node.append(large(), 0).expect("appended"));
    node
}

fn segment_bytes(node: &Node) -> usize {
    files(&node.disk, LOG_SUFFIX).values().map(Vec::len).sum()
}

#[test]
fn an_append_waits_for_space_while_the_log_serves_reads() {
    for is_quota in [false, true] {
        let mut node = one_segment();
        node.disk.set_quota(is_quota);
        fill(&mut node);
        node.append(batch(Spec { value_bytes: 900_000, ..Spec::default() }), 0)
            .expect("no failure");
        assert!(node.log.append_stall().is_some_and(|it| it.is_disk_full()));
        assert_eq!(node.batches().expect("read").len(), 10);
        let leader = LeaderAppend { leader_epoch: LeaderEpoch(0), now: NOW };
        assert!(node.log.stage(large(), leader).is_err(), "nothing queues up behind it");

        node.disk.set_capacity(None);
        node.log.tick(NOW);
        node.commit().expect("written");
        assert_eq!((node.log.flushed(), node.log.stall().is_none()), (Offset(11), true));
        let mut node = Node::start(&node.stop(Stop::PowerLoss), config()).expect("no damage");
        assert_eq!(node.batches().expect("read").len(), 11);
    }
}

#[test]
fn a_sync_that_fails_for_lack_of_space_is_not_repeated() {
    for errno in [libc::ENOSPC, libc::EDQUOT] {
        let mut node = one_segment();
        node.log.wait_for_space(Limits::new(0));
        let path_part = LOG_SUFFIX.to_owned();
        node.disk.inject(Fault { call: Call::Sync, path_part, after: 0, times: 1, errno });
        let failure = node.append(large(), 0).expect_err("the log has failed");
        assert!(!failure.is_disk_full(), "{failure}");
        node.log.tick(NOW);
        drop(node.commit());
        assert_eq!(node.log.flushed(), Offset(10));
    }
}

#[test]
fn a_trim_frees_the_active_segment_of_a_full_disk() {
    let mut node = one_segment();
    fill(&mut node);
    node.log.advance_log_start(Offset(10));
    for _ in 0..3 {
        node.log.start_urgent_retention(NOW, || true);
        node.log.run_blocking().expect("no failure");
        node.checkpoint().or_else(|it| it.is_disk_full().then_some(()).ok_or(it)).expect("full");
        node.log.tick(NOW);
    }
    assert_eq!(segment_bytes(&node), 0);
    node.append(large(), 0).expect("appended");
    assert_eq!(node.log.flushed(), Offset(11), "the freed space takes an append");
    let mut node = Node::start(&node.stop(Stop::PowerLoss), config()).expect("no damage");
    assert_eq!(Vec::from_iter(node.batches().expect("read").into_keys()), [Offset(10)]);
}

#[test]
fn a_segment_that_goes_unsealed_takes_its_snapshots_along() {
    let mut node = one_segment();
    let open = Spec { producer: Some((5, 0, 0)), attributes: 0x10, ..Spec::default() };
    node.append(batch(open), 0).expect("appended");
    node.log.request_checkpoint();
    node.append(marker(5, 0, false, 1000), 0).expect("appended");
    assert_eq!(files(&node.disk, SNAPSHOT_SUFFIX).len(), 1, "it has the open transaction");
    node.log.wait_for_space(Limits::new(0));
    let (call, path_part) = (Call::Write, SNAPSHOT_SUFFIX.to_owned());
    node.disk.inject(Fault { call, path_part, after: 0, times: u32::MAX, errno: libc::ENOSPC });
    node.log.advance_log_start(Offset(12));
    node.log.start_urgent_retention(NOW, || true);
    node.log.run_blocking().expect("no failure");
    assert_eq!(segment_bytes(&node), 0);
    node.disk.heal();
    node.append(large(), 0).expect("appended");
    let mut node = Node::start(&node.stop(Stop::Kill), config()).expect("no damage");
    node.commit().expect("committed");
    assert_eq!(node.log.last_stable_offset(), Offset(13));
}

#[test]
fn an_urgent_pass_deletes_nothing_before_its_retention() {
    let mut node = Node::filled();
    let before = node.batches().expect("read");
    fill(&mut node);
    node.log.start_urgent_retention(NOW, || true);
    assert_eq!(node.log.evict_uploaded(u64::MAX), 0, "the log is not tiered");
    node.log.run_blocking().expect("no failure");
    assert_eq!(node.batches().expect("read"), before);
}

#[test]
fn eviction_takes_only_uploaded_segments_and_no_more_than_is_needed() {
    let mut node = Node::filled();
    let start = node.log.log_start_offset();
    let end_after = |offset| node.log.sealed_segment(offset).expect("sealed").end_offset();
    let (first, second) = (end_after(start), end_after(end_after(start)));
    node.log.set_local_retention(Some(LocalRetention::new(None, None)));
    node.log.set_remote_end(second);
    fill(&mut node);
    node.log.start_urgent_retention(NOW, || true);
    node.log.run_blocking().expect("no failure");
    for (wanted, local_start) in [(0, start), (1, first), (u64::MAX, second), (u64::MAX, second)] {
        let before = segment_bytes(&node);
        let evicted = node.log.evict_uploaded(wanted);
        node.log.run_blocking().expect("no failure");
        assert_eq!(node.log.local_log_start_offset(), local_start);
        assert_eq!((before - segment_bytes(&node)) as u64, evicted);
        assert_eq!(node.log.log_start_offset(), start);
    }
}

#[test]
fn a_partition_is_deleted_although_its_directory_cannot_be_renamed() {
    let Node { disk, dir, log } = one_segment();
    drop(log);
    let (call, errno) = (Call::Rename, libc::ENOSPC);
    disk.inject(Fault { call, path_part: String::new(), after: 0, times: 1, errno });
    let renamed = dir.mark_deleted(&[partition()], || UNIQUE).expect("deleted");
    assert_eq!(renamed.len(), 1);
    assert!(super::node::files_in(&disk, &renamed[0], LOG_SUFFIX).is_empty());
}
