//! The high watermark and the waiters of one replica.

use std::rc::Rc;
use std::sync::Arc;

use super::testkit::{lead, open, run};
use super::waiters::{FollowerSession, Poll, PollRef};
use super::*;
use crate::runtime::clock::monotonic;

use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use storage::disk::sim::SimDisk;

fn append(replica: &mut Replica<()>) {
    append_with(replica, Acks::All);
}

fn append_with(replica: &mut Replica<()>, acks: Acks) -> Option<WaitFor> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(NewRecord { value: Some(b"v"), ..NewRecord::default() }).expect("fits");
    let bytes = builder.build().expect("a batch");
    let header = BatchHeader::parse(&bytes).expect("a header");
    let batch = CheckedBatch { bytes, header, unfinished: None };
    replica.append(batch, acks, Timestamp(1)).expect("appended").1
}

#[test]
fn the_bytes_of_every_append_are_held_until_they_are_written() {
    let mut replica = lead(&SimDisk::new(1), "/t-0");
    for (acks, wait) in [
        (Acks::None, WaitFor::Written(Offset(1))),
        (Acks::Leader, WaitFor::Written(Offset(2))),
        (Acks::All, WaitFor::Committed(Offset(3))),
    ] {
        assert_eq!(append_with(&mut replica, acks), Some(wait));
    }
}

#[test]
fn what_a_leader_has_not_written_yet_is_not_out_of_range() {
    let mut replica = lead(&SimDisk::new(1), "/t-0");
    append(&mut replica);
    // A follower has it already, from the leader before. It would drop its whole log.
    let read = replica.log_mut().read(Offset(1), 100, Offset(0), true);
    assert_eq!(read.expect("nothing yet").len, 0);
    assert!(replica.log_mut().read(Offset(2), 100, Offset(0), true).is_err());
}

fn assignment(replicas: &[i32], isr: &[i32], partition_epoch: i32) -> Assignment {
    let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
    Assignment { replicas: ids(replicas), isr: ids(isr), partition_epoch }
}

/// O27: also where it was taken while there were enough. Its producer hears of nothing until they are back, or its time is over.
#[test]
fn nothing_is_committed_while_fewer_are_in_sync_than_must_be() {
    let mut replica = open(&SimDisk::new(1), "/t-0");
    run(&mut replica);
    replica.set_min_isr(2);
    let now = monotonic();
    replica.lead(LeaderEpoch(1), BrokerId(1), assignment(&[1, 2], &[1, 2], 0), now);
    let wait = append_with(&mut replica, Acks::All).expect("the other lacks it");
    replica.wait(wait, ());
    replica.settle_isr(Outcome::Taken(assignment(&[1, 2], &[1], 1)), now);
    run(&mut replica);
    assert!(replica.fetched(BrokerId(2), None, Offset(1), now));
    let mut released = Vec::new();
    replica.progress(&mut released);
    assert!(released.is_empty() && replica.log().high_watermark() == Offset(0));
    replica.settle_isr(Outcome::Taken(assignment(&[1, 2], &[1, 2], 2)), now);
    replica.progress(&mut released);
    assert!(matches!(released[..], [Released { result: Ok(()), .. }]));
}

#[test]
fn what_a_log_drops_to_begin_anew_does_not_become_committed() {
    let mut replica = open::<()>(&SimDisk::new(1), "/t-0");
    let assigned = assignment(&[1, 2], &[1, 2], 0);
    replica.lead(LeaderEpoch(1), BrokerId(1), assigned, monotonic());
    append(&mut replica);
    run(&mut replica);
    replica.follow(LeaderEpoch(2), &mut Vec::new());
    replica.start_at(Offset(5));
    replica.hear_leader(Offset(9), Offset(5));
    replica.progress(&mut Vec::new());
    assert_eq!(replica.log().high_watermark(), Offset(0));
    run(&mut replica);
    assert_eq!(replica.log().high_watermark(), Offset(5));
}

/// The answer to its last proposal may tell of the partition before the metadata does.
#[test]
fn a_leader_waits_for_no_replica_that_was_taken_away() {
    let mut replica = open::<()>(&SimDisk::new(1), "/t-0");
    run(&mut replica);
    let now = monotonic();
    replica.lead(LeaderEpoch(1), BrokerId(1), assignment(&[1, 2, 3], &[1, 2, 3], 0), now);
    let run_of = |id| Some(BrokerEpoch(id));
    assert!(replica.fetched(BrokerId(3), run_of(3), Offset(0), now));
    replica.judge_followers(|_, _| true);
    replica.settle_isr(Outcome::Taken(assignment(&[1, 2, 3], &[1, 2], 1)), now);
    replica.lead(LeaderEpoch(2), BrokerId(1), assignment(&[1, 2], &[1, 2], 1), now);
    append(&mut replica);
    run(&mut replica);
    assert!(replica.fetched(BrokerId(2), run_of(2), Offset(1), now));
    assert!(!replica.fetched(BrokerId(3), run_of(3), Offset(0), now));
    replica.progress(&mut Vec::new());
    assert_eq!(replica.log().high_watermark(), Offset(1));
}

#[test]
fn a_follower_that_missed_a_deletion_of_records_is_not_proposed() {
    let mut replica = open::<()>(&SimDisk::new(1), "/t-0");
    run(&mut replica);
    let (now, lag_max) = (monotonic(), Duration::from_secs(30));
    replica.lead(LeaderEpoch(1), BrokerId(1), assignment(&[1, 2], &[1], 0), now);
    append(&mut replica);
    run(&mut replica);
    replica.progress(&mut Vec::new());
    assert!(replica.fetched(BrokerId(2), Some(BrokerEpoch(2)), Offset(1), now));
    replica.judge_followers(|_, _| true);
    assert!(replica.wants_isr_change(lag_max));
    replica.log_mut().advance_log_start(Offset(1));
    assert!(replica.propose_isr(lag_max).is_none());
}

/// It may have others' records before the leader's log begins, and remember their producers (simulated seed 3091).
#[test]
fn a_follower_begins_anew_whose_last_epoch_the_leader_has_not_had() {
    let mut leader = open::<()>(&SimDisk::new(1), "/t-0");
    leader.start_at(Offset(5));
    run(&mut leader);
    leader.lead(LeaderEpoch(3), BrokerId(1), assignment(&[], &[], 0), monotonic());
    append(&mut leader);
    run(&mut leader);
    let parted = leader.parts_from(LeaderEpoch(2), Offset(5)).expect("an answer");
    let parted = parted.expect("another log");
    assert_eq!(parted.end_offset, Offset(4), "before the leader's log begins");
    assert_eq!(leader.parts_from(LeaderEpoch(3), Offset(6)), Ok(None));
    // O105: one of Apache Kafka has nothing to cut then, and would ask for the same again for ever.
    let lost = leader.parts_from(LeaderEpoch(2), Offset(4));
    assert_eq!(lost, Err(ErrorCode::OffsetOutOfRange));
}

#[test]
fn a_killed_leader_knows_its_high_watermark_once_what_it_found_is_durable() {
    let disk = SimDisk::new(1);
    let mut first = lead(&disk, "/t-0");
    assert!(first.knows_high_watermark(), "an empty log has nothing to wait for");
    append(&mut first);
    append(&mut first);
    run(&mut first);
    assert_eq!(first.log().high_watermark(), Offset(2));
    append(&mut first);
    assert!(first.knows_high_watermark(), "what it appended itself is not waited for");

    let mut second = lead::<()>(&disk.kill(), "/t-0");
    assert_eq!(second.log().written(), Offset(2));
    assert!(!second.knows_high_watermark(), "two acknowledged records are not known to be durable");
    run(&mut second);
    assert!(second.knows_high_watermark());
    assert_eq!(second.log().high_watermark(), Offset(2));
}

#[test]
fn a_reopened_leader_waits_for_a_replica_that_its_metadata_does_not_list_yet() {
    let accepted = Outcome::Taken(assignment(&[1, 2], &[1, 2], 1));
    for outcome in [Some(accepted), None] {
        let (now, old_metadata) = (monotonic(), assignment(&[1, 2], &[1], 0));
        let mut replica = open::<()>(&SimDisk::new(1), "/t-0");
        run(&mut replica);
        replica.lead(LeaderEpoch(1), BrokerId(1), old_metadata.clone(), now);
        assert!(replica.fetched(BrokerId(2), None, Offset(0), now));
        replica.judge_followers(|_, _| true);
        assert!(replica.propose_isr(Duration::from_secs(30)).is_some());
        outcome.into_iter().for_each(|outcome| replica.settle_isr(outcome, now));

        let former = replica.leadership();
        let mut replica = Replica::new(replica.into_log()).inheriting(former);
        replica.lead(LeaderEpoch(1), BrokerId(1), old_metadata, now);
        append(&mut replica);
        run(&mut replica);
        assert_eq!(replica.log().high_watermark(), Offset(0));
        assert!(replica.fetched(BrokerId(2), None, Offset(1), now));
        run(&mut replica);
        assert_eq!(replica.log().high_watermark(), Offset(1));
    }
}

/// A leader whose follower 2 has fetched at the log end, and then keeps a watch and a session.
fn idle_leader(start: Instant) -> (Replica<()>, Rc<Poll>, Arc<FollowerSession>) {
    let mut replica = open(&SimDisk::new(1), "/t-0");
    replica.lead(LeaderEpoch(1), BrokerId(1), assignment(&[1, 2], &[1, 2], 0), start);
    assert!(replica.fetched(BrokerId(2), None, Offset(0), start));
    run(&mut replica);
    let (poll, session) = (Rc::<Poll>::default(), FollowerSession::new(BrokerId(2), None, start));
    let watch = PollRef::Local(Rc::clone(&poll));
    replica.follower_watchers().add_with(&watch, 7, Some(&session), None);
    assert!(replica.is_isr_at_rest() && replica.has_caught_up(BrokerId(2), None));
    (replica, poll, session)
}

#[test]
fn the_requests_of_a_session_keep_an_idle_follower_in_the_isr() {
    let (start, lag_max) = (monotonic(), Duration::from_secs(30));
    let later = start + Duration::from_secs(600);
    for is_alive in [true, false] {
        let (mut replica, poll, session) = idle_leader(start);
        if is_alive {
            session.fetched(later);
        }
        assert_eq!(replica.is_followed_since(later), is_alive);
        append(&mut replica);
        run(&mut replica);
        assert_eq!(poll.take(), [7]);
        replica.tick_isr(later + Duration::from_secs(1));
        assert_eq!(replica.wants_isr_change(lag_max), !is_alive);
        // The session's later requests say nothing about a partition that has changed.
        session.fetched(later + 2 * lag_max);
        replica.tick_isr(later + 2 * lag_max);
        assert!(replica.wants_isr_change(lag_max) && !replica.is_isr_at_rest());
    }
}

#[test]
fn every_change_of_role_or_isr_fires_a_followers_watch() {
    let changes: [fn(&mut Replica<()>); 5] = [
        |it| _ = it.lead(LeaderEpoch(2), BrokerId(1), assignment(&[1, 2], &[1, 2], 1), monotonic()),
        |it| _ = it.lead(LeaderEpoch(1), BrokerId(1), assignment(&[1, 2], &[1], 1), monotonic()),
        |it| it.follow(LeaderEpoch(2), &mut Vec::new()),
        |it| it.fail(ErrorCode::KafkaStorageError, &mut Vec::new()),
        |it| *it = open(&SimDisk::new(2), "/t-0"),
    ];
    for change in changes {
        let (mut replica, poll, _) = idle_leader(monotonic());
        replica.announce();
        assert_eq!(poll.take(), [0; 0]);
        change(&mut replica);
        replica.announce();
        assert_eq!(poll.take(), [7]);
    }
}
