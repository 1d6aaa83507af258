use protocol_compat::batch::records as records_of;

use super::testkit::*;
use super::*;
use crate::Event;

#[test]
fn a_transaction_ends_with_its_markers_and_raises_the_epoch() {
    let mut story = Story::new();
    assert_eq!(story.begin(None), is(101, 0));
    let first = producer(101, 0);
    assert_eq!(story.add(first, 0), Some(TxnResponse::Added));
    assert_eq!(story.add(first, 1), Some(TxnResponse::Added));
    assert_eq!(story.end(first, true, 2), is(101, 1));
    assert_eq!(story.describe().state, State::PrepareCommit);

    // The next transaction waits for the markers of this one, and begins with them.
    assert_eq!(story.add(producer(101, 1), 0), None);
    let waiting = story.tokens;
    let written = story.write_markers();
    assert_eq!(written.len(), 1);
    assert_eq!((written[0].producer, written[0].commit), (producer(101, 1), true));
    assert_eq!(written[0].partitions, on(&[0, 1]));
    assert_eq!(story.answers.get(&waiting), Some(&TxnResponse::Added));
    let next = story.describe();
    assert_eq!((next.state, next.partitions), (State::Ongoing, on(&[0])));

    // A late end of the first does the second no harm.
    for version in [0, 2] {
        assert_eq!(story.end(first, false, version), failed(ErrorCode::ProducerFenced));
    }
    assert_eq!(story.describe().state, State::Ongoing);
}

#[test]
fn an_abort_behind_a_held_request_ends_the_next_transaction() {
    for held_ms in [0, 2_000] {
        let (mut story, first) = (Story::new(), producer(101, 0));
        story.begin(None);
        story.add(first, 0);
        assert_eq!(story.end(first, true, 0), is(101, 0));
        assert_eq!(story.end(first, false, 0), failed(ErrorCode::InvalidTxnState));
        assert_eq!(story.add(first, 1), None);
        story.sleep(held_ms);
        assert_eq!(story.end(first, false, 0), None);
        let abort = story.tokens;
        assert!(story.write_markers()[0].commit);
        assert_eq!(story.answers.get(&abort).cloned(), is(101, 0));
        // The held request has either begun a transaction or been refused.
        let aborted = story.write_markers();
        assert_eq!(aborted.len(), usize::from(held_ms == 0));

        story.add(first, 0);
        assert_eq!(story.end(first, true, 0), is(101, 0));
        story.write_markers();
        assert_eq!(story.end(first, false, 0), failed(ErrorCode::InvalidTxnState));
    }
}

#[test]
fn a_retry_gets_the_same_answer_and_the_opposite_is_refused() {
    for (version, epoch, refusal) in
        [(0, 0, ErrorCode::InvalidTxnState), (2, 1, ErrorCode::ProducerFenced)]
    {
        let mut story = Story::new();
        story.begin(None);
        story.add(producer(101, 0), 0);
        assert_eq!(story.end(producer(101, 0), false, version), is(101, epoch));
        assert_eq!(story.end(producer(101, 0), false, version), None);
        let retry = story.tokens;
        let opposite = story.end(producer(101, 0), true, version);
        assert_eq!(opposite, failed(refusal));
        story.write_markers();
        assert_eq!(story.answers.get(&retry).cloned(), is(101, epoch));
        assert_eq!(story.end(producer(101, 0), false, version), is(101, epoch));
        let opposite = story.end(producer(101, 0), true, version);
        assert_eq!(opposite, failed(refusal));
    }
}

#[test]
fn an_empty_transaction_can_be_aborted_by_newer_clients_only() {
    let mut story = Story::new();
    story.begin(None);
    for (commit, version) in [(true, 0), (false, 0), (true, 2)] {
        let answer = story.end(producer(101, 0), commit, version);
        assert_eq!(answer, failed(ErrorCode::InvalidTxnState));
    }
    assert_eq!(story.end(producer(101, 0), false, 2), is(101, 1));
    assert_eq!(story.markers, []);
    assert_eq!(story.describe().state, State::CompleteAbort);
    assert_eq!(story.end(producer(101, 0), false, 2), is(101, 1), "a retry");
    assert_eq!(story.end(producer(101, 1), false, 2), is(101, 2), "another");
    assert_eq!(story.end(producer(101, 2), true, 2), failed(ErrorCode::InvalidTxnState));
    assert_eq!(story.end(producer(101, 0), false, 2), failed(ErrorCode::ProducerFenced));
}

#[test]
fn a_new_producer_fences_the_one_before_and_ends_its_transaction() {
    let mut story = Story::new();
    story.begin(None);
    story.add(producer(101, 0), 0);
    assert_eq!(story.begin(None), None);
    let waiting = story.tokens;
    let written = story.write_markers();
    assert_eq!((written[0].producer, written[0].commit), (producer(101, 1), false));
    assert_eq!(story.answers.get(&waiting).cloned(), is(101, 2));
    assert_eq!(story.add(producer(101, 0), 0), failed(ErrorCode::ProducerFenced));
    assert_eq!(story.add(producer(7, 2), 0), failed(ErrorCode::InvalidProducerIdMapping));
}

#[test]
fn a_producer_that_goes_on_after_an_error_is_known_by_its_epoch() {
    let mut story = Story::new();
    assert_eq!(story.begin(Some(producer(77, 3))), is(101, 0), "nothing was known");
    assert_eq!(story.begin(Some(producer(101, 0))), is(101, 1));
    assert_eq!(story.begin(Some(producer(101, 0))), is(101, 1), "a retry");
    assert_eq!(story.begin(Some(producer(101, 1))), is(101, 2));
    for stale in [producer(101, 0), producer(101, 3), producer(7, 2)] {
        assert_eq!(story.begin(Some(stale)), failed(ErrorCode::ProducerFenced));
    }
    assert_eq!(story.begin(None), is(101, 3));
    assert_eq!(story.begin(Some(producer(101, 2))), failed(ErrorCode::ProducerFenced));
}

#[test]
fn a_transaction_that_is_open_for_too_long_is_aborted() {
    let mut story = Story::new();
    story.begin(None);
    story.add(producer(101, 0), 0);
    story.sleep(59_999);
    assert_eq!(story.describe().state, State::Ongoing);
    story.sleep(1);
    assert_eq!(story.describe().state, State::PrepareAbort);
    assert_eq!(story.end(producer(101, 0), true, 2), failed(ErrorCode::ProducerFenced));
    assert_eq!(story.write_markers()[0].producer, producer(101, 1));
    assert_eq!(story.end(producer(101, 0), true, 2), failed(ErrorCode::ProducerFenced));
    assert_eq!(story.end(producer(101, 0), false, 2), is(101, 1), "it can go on");
    assert_eq!(story.end(producer(101, 0), false, 0), failed(ErrorCode::ProducerFenced));
    assert_eq!(story.begin(Some(producer(101, 0))), is(101, 1));
}

#[test]
fn used_up_epochs_bring_another_id() {
    let old = producer(101, i16::MAX - 1);
    let mut story = Story::of(old);
    story.add(old, 0);
    assert_eq!(story.end(old, true, 2), is(102, 0));
    assert_eq!(story.add(producer(102, 0), 1), None, "it waits for the markers");
    assert_eq!(story.write_markers()[0].producer, producer(101, i16::MAX));
    assert_eq!(story.describe().producer, producer(102, 0));
    assert_eq!(story.end(producer(102, 0), true, 2), is(102, 1));
    story.write_markers();

    // Without a transaction that ends, the next to begin gets another.
    let mut story = Story::of(old);
    assert_eq!(story.begin(Some(old)), is(102, 0));
    assert_eq!(story.begin(Some(old)), is(102, 0), "a retry");
}

#[test]
fn the_epoch_that_a_timeout_has_reserved_is_given_to_no_producer() {
    let old = producer(101, i16::MAX - 1);
    let timed_out = || {
        let mut story = Story::of(old);
        story.add(old, 0);
        story.sleep(61_000);
        assert_eq!(story.write_markers()[0].producer, producer(101, i16::MAX));
        story
    };
    let mut story = timed_out();
    assert_eq!([story.begin(Some(old)), story.begin(Some(old))], [is(102, 0), is(102, 0)]);
    let mut story = timed_out();
    assert_eq!([story.end(old, false, 2), story.end(old, false, 2)], [is(102, 0), is(102, 0)]);
}

#[test]
fn the_coordinator_repeats_its_own_writes_after_a_full_disk() {
    let mut story = Story::of(producer(101, 0));
    story.add(producer(101, 0), 0);
    story.refused = Some(0);
    [61_000, 1, 1, 1_000].into_iter().for_each(|ms| story.sleep(ms));
    assert_eq!(story.refused.take(), Some(2), "one abort a second");
    story.sleep(1_000);

    story.refused = Some(0);
    assert_eq!(story.write_markers().len(), 1);
    story.sleep(1_000);
    assert_eq!((story.refused.take(), story.describe().state), (Some(2), State::PrepareAbort));
    story.sleep(1_000);
    assert_eq!((story.describe().state, story.markers.len()), (State::CompleteAbort, 0));
}

#[test]
fn a_step_of_the_wall_clock_does_not_move_a_timeout() {
    for step_ms in [-3_600_000, 3_600_000] {
        let mut story = Story::of(producer(101, 0));
        story.add(producer(101, 0), 0);
        story.now.wall.0 += step_ms;
        story.add(producer(101, 0), 1);
        story.sleep(59_000);
        assert_eq!(story.describe().state, State::Ongoing, "{step_ms}");
        story.sleep(2_000);
        assert_eq!(story.describe().state, State::PrepareAbort, "{step_ms}");
    }
}

#[test]
fn a_decided_transaction_ends_after_a_restart() {
    let mut story = Story::new();
    story.begin(None);
    story.add(producer(101, 0), 3);
    story.end(producer(101, 0), true, 2);
    let mut story = story.restart();
    assert_eq!(story.describe().state, State::PrepareCommit);
    assert_eq!(story.write_markers()[0].partitions, on(&[3]));
    assert_eq!(story.describe().state, State::CompleteCommit);
    let mut story = story.restart();
    assert_eq!(story.markers, []);
    assert_eq!(story.describe().producer, producer(101, 1));
}

#[test]
fn markers_are_written_again_until_every_partition_has_its_own() {
    let mut story = Story::new();
    story.begin(None);
    story.add(producer(101, 0), 0);
    story.add(producer(101, 0), 1);
    story.end(producer(101, 0), true, 2);
    let mut markers = story.markers.remove(0);
    markers.told(&"data".into(), PartitionIndex(0), ErrorCode::None);
    markers.told(&"data".into(), PartitionIndex(1), ErrorCode::NotLeaderOrFollower);
    story.feed(Event::Worked(markers));
    assert_eq!(story.markers, []);
    assert_eq!(story.add(producer(101, 1), 0), None);
    let late = story.tokens;
    story.sleep(100);
    assert_eq!(story.markers[0].partitions, on(&[1]));
    story.sleep(2_000);
    let told = story.answers.get(&late).cloned();
    assert_eq!(told, failed(ErrorCode::ConcurrentTransactions), "nobody waits for ever");
    story.write_markers();
    assert_eq!(story.describe().state, State::CompleteCommit);
}

#[test]
fn ids_that_nobody_uses_are_forgotten() {
    let mut story = Story::new();
    story.begin(None);
    story.sleep(7 * 86_400_000 - 1);
    assert_eq!(story.describe().state, State::Empty);
    story.sleep(3_600_000);
    let described = story.ask(TxnRequest::Describe("t".into()));
    assert_eq!(described, failed(ErrorCode::TransactionalIdNotFound));
    let last = story.log.last().expect("a tombstone");
    let last = records_of(last, 1 << 20).expect("whole").last().expect("one").expect("read");
    assert_eq!(last.value, None);
}

#[test]
fn only_what_is_in_the_open_transaction_is_verified() {
    let mut story = Story::new();
    story.begin(None);
    let verify = |story: &mut Story| {
        let request = TxnRequest::Verify {
            id: "t".into(),
            producer: producer(101, 0),
            partitions: on(&[0, 1]),
        };
        story.ask(request)
    };
    assert_eq!(verify(&mut story), Some(TxnResponse::Missing(on(&[0, 1]))));
    story.add(producer(101, 0), 0);
    assert_eq!(verify(&mut story), Some(TxnResponse::Missing(on(&[1]))));
    story.end(producer(101, 0), true, 0);
    assert_eq!(verify(&mut story), failed(ErrorCode::ConcurrentTransactions));
    story.write_markers();
    assert_eq!(verify(&mut story), Some(TxnResponse::Missing(on(&[0, 1]))));
}

#[test]
fn transactional_ids_are_bounded_with_what_they_hold() {
    let mut story = Story::bounded(4);
    let begin = |story: &mut Story, id: &str| {
        let by = Beginner { expected: None, timeout_ms: MINUTE, fresh_id: None };
        story.ask(TxnRequest::Begin { id: id.into(), by })
    };
    let add = |story: &mut Story, topics: i32| {
        let name = |topic: i32| format!("{topic:0>249}").into();
        let partitions = (0..topics).map(|topic| (name(topic), [PartitionIndex(0)].into()));
        let (id, producer) = ("t".into(), producer(101, 0));
        let partitions = partitions.collect();
        story.ask(TxnRequest::Add { id, producer, partitions, client_version: 0 })
    };
    let refused = failed(ErrorCode::PolicyViolation);
    assert_eq!(story.begin(None), is(101, 0));
    assert_eq!(begin(&mut story, &"a".repeat(3 * 1024)), refused, "it counts as four");
    assert_eq!(begin(&mut story, &"a".repeat(2 * 1024)), is(103, 0));
    assert_eq!(begin(&mut story, "b"), refused);
    // A transaction that stays small goes on.
    assert_eq!(add(&mut story, 3), Some(TxnResponse::Added));
    assert_eq!(add(&mut story, 4), refused);
    story.end(producer(101, 0), true, 0);
    story.write_markers();
    assert_eq!(story.begin(None), is(101, 1), "who is known comes back");
    story.sleep(8 * 86_400_000);
    assert_eq!(begin(&mut story, "b"), is(105, 0), "there is room again");

    let mut story = Story::bounded(10_000);
    story.begin(None);
    assert_eq!(add(&mut story, 4_000), failed(ErrorCode::UnknownServerError));
}

/// A restart after an offline repair has given up the records that followed.
fn after_loss(mut story: Story) -> Story {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord { key: Some(loss_record::KEY), ..NewRecord::default() }).expect("fits");
    story.log.push(batch.build().expect("a batch"));
    story.restart()
}

#[test]
fn no_epoch_of_a_producer_id_is_issued_after_records_were_lost() {
    let old = producer(101, 3);
    for commits in [None, Some(false), Some(true)] {
        for restarts in [false, true] {
            let mut story = Story::of(old);
            if let Some(commits) = commits {
                story.add(old, 0);
                if commits {
                    story.end(old, true, 2);
                }
            }
            story = after_loss(story);
            story.sleep(61_000);
            let markers = story.write_markers();
            assert_eq!(markers.first().map(|it| it.commit), commits);
            if restarts {
                story = story.restart();
            }
            for zombie in [old, producer(101, 4), producer(101, 9)] {
                let fenced = failed(ErrorCode::ProducerFenced);
                assert_eq!(story.add(zombie, 0), fenced, "{commits:?} {restarts}");
                assert_eq!(story.end(zombie, false, 2), fenced, "{commits:?} {restarts}");
                assert_eq!(story.begin(Some(zombie)), fenced, "{commits:?} {restarts}");
            }
            assert_eq!(story.begin(None), is(102, 0));
            assert_eq!(story.restart().begin(Some(producer(102, 0))), is(102, 1));
        }
    }
}

#[test]
fn the_next_coordinator_recognises_a_retry_of_init_producer_id() {
    for (old, new) in [(producer(101, 3), is(101, 4)), (producer(101, i16::MAX - 1), is(102, 0))] {
        let mut story = Story::of(old);
        for _ in 0..3 {
            assert_eq!(story.begin(Some(old)), new);
            story = story.restart();
        }
    }
}

#[test]
fn a_coordinator_that_cannot_commit_neither_ends_a_producer_nor_confirms_a_retry() {
    let (own, later) = (producer(101, 1), producer(101, 2));
    let mut story = Story::of(own);
    story.add(own, 0);
    story.refused = Some(0);
    let verify = |partition| TxnRequest::Verify {
        id: "t".into(),
        producer: own,
        partitions: on(&[partition]),
    };
    let replaced = failed(ErrorCode::NotCoordinator);
    assert_eq!(story.ask(verify(1)), replaced, "its successor may have added the partition");
    assert_eq!(story.add(own, 0), replaced, "the request may be of the next transaction");
    assert_eq!(story.add(later, 0), replaced);
    assert_eq!(story.add(producer(102, 0), 0), replaced);
    assert_eq!(story.begin(Some(producer(102, 0))), replaced);
    assert_eq!(story.ask(verify(0)), Some(TxnResponse::Missing(Partitions::new())));
    assert_eq!(story.add(producer(101, 0), 0), failed(ErrorCode::ProducerFenced));

    story.refused = None;
    story.end(own, true, 0);
    story.write_markers();
    story.refused = Some(0);
    for commit in [true, false] {
        assert_eq!(story.end(own, commit, 0), replaced, "its successor may have a later one");
    }
    story.refused = None;
    assert_eq!(story.end(own, true, 0), is(101, 1));
    assert_eq!(story.end(own, false, 0), failed(ErrorCode::InvalidTxnState));
    let Some(TxnResponse::Listed(ids)) = story.restart().ask(TxnRequest::List) else { panic!() };
    assert_eq!(ids.len(), 1, "a barrier leaves no transactional id");
}
