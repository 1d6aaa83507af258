//! Transactions as their coordinator has them: O80 to O85 and O92. What partitions make of them is in `transactional_logs`.

use std::time::Duration;

use integration::harness::{Broker, Kind, wait_for};
use integration::wire::requests::text;
use integration::wire::transactions::Generation::{First, Second};
use integration::wire::transactions::{Marker, Transactional, add_all, describe};
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, ListTransactionsRequest,
};

use super::connect;

const LIMIT: Duration = Duration::from_secs(60);

/// The error for a commit in the epoch that an abort has ended. Kafka 4.4.0 lacks KAFKA-20785.
fn commit_after_abort() -> i16 {
    if Kind::selected() == Kind::Kafka { 48 } else { 90 }
}
/// An InitProducerId that expects nothing.
const ANY: (i64, i16) = (-1, -1);
/// An answer without producer id and epoch.
const fn refused(code: i16) -> (i16, i64, i16) {
    (code, -1, -1)
}

/// What coordinators say of a wrong epoch to AddPartitionsToTxn, AddOffsetsToTxn and EndTxn: PRODUCER_FENCED to clients that know
/// it, else INVALID_PRODUCER_EPOCH.
const fn fenced(version: i16) -> i16 {
    if version < 2 { 47 } else { 90 }
}

/// Whether who comes before the markers of the last transaction is told to ask again: Kelda has the request wait.
fn answers_too_early() -> bool {
    Kind::selected() == Kind::Kafka
}

#[test]
fn the_first_who_looks_for_a_coordinator_makes_its_topic() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let find = FindCoordinatorRequest::default()
        .with_key_type(1)
        .with_coordinator_keys(vec![text("a"), text("")]);
    for version in 4..=6 {
        // Apache Kafka answers 15 until the topic is there.
        let answer = wait_for(LIMIT, || {
            let answer = client.call(version, &find);
            answer.coordinators.iter().all(|found| found.error_code == 0).then_some(answer)
        });
        let found = answer.expect("all keys have a coordinator").coordinators;
        assert_eq!(found.iter().map(|found| found.node_id.0).collect::<Vec<_>>(), [1, 1]);
    }
    for version in 1..=3 {
        let find = FindCoordinatorRequest::default().with_key_type(1).with_key(text("a"));
        let answer = client.call(version, &find);
        assert_eq!((answer.error_code, answer.node_id.0), (0, 1), "version {version}");
    }
}

#[test]
fn o82_an_id_and_a_time_out_must_make_sense() {
    let mut client = connect();
    let producer = Transactional::new(&mut client, "tx-sense", Second);
    for version in 0..=5 {
        for (id, timeout_ms, code) in [
            ("", 60_000, 42),
            ("", 0, 42),
            (&*producer.id, 0, 50),
            (&*producer.id, -1, 50),
            (&*producer.id, 900_001, 50),
        ] {
            let odd = Transactional { id: id.to_owned(), timeout_ms, ..producer.clone() };
            assert_eq!(odd.init(&mut client, version, ANY), refused(code), "{id:?} {timeout_ms}");
        }
    }
    let longest = Transactional { timeout_ms: 900_000, ..producer.clone() };
    assert_eq!(longest.init(&mut client, 5, ANY), (0, producer.producer_id, 1));
    assert_eq!(describe(&mut client, &[&producer.id])[0].transaction_timeout_ms, 900_000);
}

#[test]
fn each_instance_gets_the_next_epoch_and_a_retry_the_same() {
    let mut client = connect();
    let producer = Transactional::new(&mut client, "tx-epochs", Second);
    let id = producer.producer_id;
    assert_eq!(producer.epoch, 0);
    let mut init = |version, expected| producer.init(&mut client, version, expected);
    assert_eq!(init(0, ANY), (0, id, 1));
    assert_eq!(init(3, (id, 1)), (0, id, 2));
    assert_eq!(init(5, (id, 1)), (0, id, 2), "a retry");
    for (version, code) in [(3, 47), (4, 90), (5, 90)] {
        for wrong in [(id, 0), (id, 3), (id + 1_000_000, 2)] {
            assert_eq!(init(version, wrong), refused(code), "version {version} expects {wrong:?}");
        }
    }
    assert_eq!(init(5, (id, -1)), refused(42));
    assert_eq!(init(5, (-1, 2)), refused(42));
    assert_eq!(init(5, ANY), (0, id, 3));

    let unknown = Transactional { id: unique("tx-epochs"), ..producer.clone() };
    let (code, new_id, epoch) = unknown.init(&mut client, 5, (id, 3));
    assert!(code == 0 && new_id != id && epoch == 0, "one that the coordinator has forgotten");
}

#[test]
fn o80_a_new_instance_aborts_what_is_open_and_fences_the_old_one() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-fence", 2);
    for generation in [First, Second] {
        let mut producer = Transactional::new(&mut client, "tx-fence", generation);
        producer.write(&mut client, &topic, 0, "lost");
        let mut old = producer.clone();
        if answers_too_early() {
            assert_eq!(producer.init(&mut client, 5, ANY), refused(51));
        }
        producer.restart(&mut client);
        assert_eq!((producer.producer_id, producer.epoch), (old.producer_id, 2));
        assert_eq!(client.read_committed(&topic, 0), [""; 0]);

        for version in 3..=13 {
            for partition in [0, 1] {
                let answer = old.produce(&mut client, version, &topic, partition, "late");
                assert_eq!((answer.error_code, answer.base_offset), (47, -1), "version {version}");
            }
        }
        for version in 0..=5 {
            let code = fenced(version);
            assert_eq!(old.add(&mut client, version, &[(&topic, &[0, 1])]), [code; 2]);
            assert_eq!(old.end_at(&mut client, version, true), refused(code));
            assert_eq!(old.end_at(&mut client, version, false), refused(code));
            assert_eq!(
                old.add_group(&mut client, version.min(4), "tx-fence"),
                fenced(version.min(4))
            );
        }
        assert_eq!(producer.state(&mut client), ("Empty".to_owned(), 2));
    }
}

#[test]
fn a_producer_that_recovers_gets_the_epoch_of_its_own_abort() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-recover", 1);
    let mut producer = Transactional::new(&mut client, "tx-recover", First);
    producer.write(&mut client, &topic, 0, "lost");
    let expected = (producer.producer_id, producer.epoch);
    if answers_too_early() {
        assert_eq!(producer.init(&mut client, 5, expected), refused(51));
        producer.wait_for_state(&mut client, "CompleteAbort");
    }
    assert_eq!(producer.init(&mut client, 5, expected), (0, expected.0, 1));
    assert_eq!(producer.init(&mut client, 5, expected), (0, expected.0, 1), "a retry");
}

#[test]
fn o85_end_txn_5_gives_each_transaction_an_epoch() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-end", 1);
    for commits in [true, false] {
        let mut producer = Transactional::new(&mut client, "tx-end", Second);
        let id = producer.producer_id;
        assert_eq!(producer.end_at(&mut client, 5, true), refused(48), "there is none");
        producer.write(&mut client, &topic, 0, "x");
        let first = producer.clone();
        producer.end(&mut client, commits);
        assert_eq!((producer.producer_id, producer.epoch), (id, 1));
        assert_eq!(first.end_at(&mut client, 5, commits), (0, id, 1), "a retry");
        let opposite = if commits { 48 } else { commit_after_abort() };
        assert_eq!(first.end_at(&mut client, 5, !commits), refused(opposite), "the opposite");

        // There is nothing to commit; to abort nothing is how a client gets a new epoch.
        assert_eq!(producer.end_at(&mut client, 5, true), refused(48));
        assert_eq!(producer.end_at(&mut client, 5, false), (0, id, 2));
        producer.wait_for_state(&mut client, "CompleteAbort");
        assert_eq!(producer.end_at(&mut client, 5, false), (0, id, 2), "a retry");
        assert_eq!(first.end_at(&mut client, 5, commits), refused(90), "two epochs old");
    }
}

#[test]
fn o85_end_txn_of_older_versions_leaves_the_epoch() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-end-old", 1);
    for version in 0..=4 {
        let mut producer = Transactional::new(&mut client, "tx-end-old", First);
        let mut end =
            |producer: &Transactional, commits| producer.end_at(&mut client, version, commits).0;
        assert_eq!((end(&producer, true), end(&producer, false)), (48, 48), "there is none");
        for commits in [true, false] {
            producer.write(&mut client, &topic, 0, "x");
            producer.end(&mut client, commits);
            let mut end = |commits| producer.end_at(&mut client, version, commits).0;
            assert_eq!((end(commits), end(!commits)), (0, 48), "a retry, the opposite");
        }
        assert_eq!(producer.state(&mut client), ("CompleteAbort".to_owned(), 0));
    }
}

#[test]
fn o84_a_late_end_does_not_end_the_next_transaction() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-late", 1);
    let mut producer = Transactional::new(&mut client, "tx-late", Second);
    producer.write(&mut client, &topic, 0, "first");
    let late = producer.clone();
    producer.end(&mut client, true);
    producer.write(&mut client, &topic, 0, "second");
    for version in 0..=5 {
        for commits in [true, false] {
            assert_eq!(late.end_at(&mut client, version, commits), refused(fenced(version)));
        }
    }
    assert_eq!(producer.state(&mut client), ("Ongoing".to_owned(), 1));
    producer.end(&mut client, true);
    assert_eq!(client.read_committed(&topic, 0), ["first", "second"]);

    // Older clients have one epoch for all of their transactions, and nothing that tells them apart.
    let mut old = Transactional::new(&mut client, "tx-late", First);
    old.write(&mut client, &topic, 0, "third");
    old.end(&mut client, true);
    old.write(&mut client, &topic, 0, "fourth");
    assert_eq!(old.end_at(&mut client, 4, true).0, 0);
    old.wait_for_state(&mut client, "CompleteCommit");
}

#[test]
fn a_wrong_producer_is_told_so_in_the_words_of_its_version() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-wrong", 1);
    let producer = Transactional::new(&mut client, "tx-wrong", First);
    let wrong = |change: &dyn Fn(&mut Transactional)| {
        let mut wrong = producer.clone();
        change(&mut wrong);
        wrong
    };
    type Due = fn(i16) -> i16;
    let cases: [(Transactional, Due); 4] = [
        (wrong(&|p| p.producer_id += 1_000_000), |_| 49),
        (wrong(&|p| p.id = unique("tx-unknown")), |_| 49),
        (wrong(&|p| p.epoch += 1), fenced),
        (wrong(&|p| p.id.clear()), |_| 42),
    ];
    for (wrong, code) in &cases {
        for version in 0..=5 {
            let due = code(version);
            assert_eq!(wrong.add(&mut client, version, &[(&topic, &[0])]), [due], "{wrong:?}");
            assert_eq!(wrong.end_at(&mut client, version, true), refused(due), "{wrong:?}");
            if version < 5 {
                assert_eq!(wrong.add_group(&mut client, version, "g"), due, "{wrong:?}");
            }
        }
    }
    assert_eq!(producer.state(&mut client).0, "Empty");
}

#[test]
fn partitions_are_added_all_or_none() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-add", 2);
    let producer = Transactional::new(&mut client, "tx-add", First);
    for version in 0..=5 {
        let some = producer.add(&mut client, version, &[(&topic, &[0, 7, 1]), ("tx-none", &[0])]);
        assert_eq!(some, [55, 3, 55, 3], "version {version}");
        assert_eq!(producer.state(&mut client).0, "Empty");
    }
    for version in 0..=3 {
        let internal = producer.add(&mut client, version, &[("__transaction_state", &[0])]);
        assert_eq!(internal, [29], "version {version}");
    }
    for version in 0..=5 {
        assert_eq!(producer.add(&mut client, version, &[(&topic, &[0, 1])]), [0, 0]);
    }
    let state = describe(&mut client, &[&producer.id]).remove(0);
    let mut partitions = state.topics[0].partitions.clone();
    partitions.sort_unstable();
    assert_eq!((state.topics.len(), partitions), (1, vec![0, 1]));
}

#[test]
fn transactions_of_one_request_are_added_to_or_asked_each_by_itself() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-batch", 2);
    for version in [4, 5] {
        let new = |client: &mut Client| Transactional::new(client, "tx-batch", First);
        let (adds, asks, has) = (new(&mut client), new(&mut client), new(&mut client));
        let mut stale = new(&mut client);
        stale.epoch = 5;
        assert_eq!(has.add(&mut client, version, &[(&topic, &[1])]), [0]);
        let all = [(&adds, false), (&asks, true), (&has, true), (&stale, true)];
        let codes = add_all(&mut client, version, &all, &[(&topic, &[0, 1])]);
        assert_eq!(codes, [[0, 0], [120, 120], [120, 0], [90, 90]], "version {version}");
        assert_eq!(asks.state(&mut client).0, "Empty", "it was only asked");
        assert_eq!(adds.state(&mut client).0, "Ongoing");
    }
}

#[test]
fn o82_a_transaction_that_takes_too_long_is_aborted() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-slow", 1);
    let mut producers = [First, Second]
        .map(|generation| Transactional::named(&mut client, &unique("tx-slow"), generation, 1_000));
    let begin = client.list_offset(7, &topic, 0, -1).offset;
    for producer in &mut producers {
        producer.write(&mut client, &topic, 0, "lost");
    }
    for producer in &mut producers {
        producer.wait_for_state(&mut client, "CompleteAbort");
        assert_eq!(producer.state(&mut client).1, 1, "fenced");
        let id = producer.producer_id;
        assert_eq!(producer.produce(&mut client, 11, &topic, 0, "late").error_code, 47);
        assert_eq!(producer.end_at(&mut client, 4, true).0, 90);
        // Clients of the second generation abort, and go on.
        assert_eq!(producer.end_at(&mut client, 5, true), refused(commit_after_abort()));
        assert_eq!(producer.end_at(&mut client, 5, false), (0, id, 1));
        assert_eq!(producer.init(&mut client, 5, (id, 0)), (0, id, 1));
    }
    assert_eq!(begin, 0);
    assert_eq!(client.read_committed(&topic, 0), [""; 0]);
    let end = client.list_offset(7, &topic, 0, -1).offset;
    assert_eq!(client.fetch(&topic, 0, end).last_stable_offset, end);
}

#[test]
fn o85_nothing_begins_before_the_last_transaction_has_ended() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-ending", 2);
    for commits in [true, false] {
        let mut producer = Transactional::new(&mut client, "tx-ending", Second);
        // The partition knows a newer coordinator and refuses the markers of this one, so that the transaction goes on ending.
        let newer = Marker { coordinator_epoch: 5, ..Marker::of(&producer, true) };
        assert_eq!(newer.write(&mut client, 1, &topic, &[0]), [0]);
        producer.write(&mut client, &topic, 0, "x");
        let id = producer.producer_id;
        assert_eq!(producer.end_at(&mut client, 5, commits), (0, id, 1));
        producer.become_instance(id, 1);

        let state = if commits { "PrepareCommit" } else { "PrepareAbort" };
        assert_eq!(producer.state(&mut client), (state.to_owned(), 1));
        if !answers_too_early() {
            // It waits for two seconds, and then hears the same.
            assert_eq!(producer.add(&mut client, 3, &[(&topic, &[0, 1])]), [51, 51]);
            continue;
        }
        for version in 0..=5 {
            assert_eq!(producer.add(&mut client, version, &[(&topic, &[0, 1])]), [51, 51]);
            assert_eq!(producer.end_at(&mut client, version, commits), refused(51));
            assert_eq!(producer.end_at(&mut client, version, !commits), refused(51));
            assert_eq!(producer.add_group(&mut client, version.min(4), "tx-ending"), 51);
            assert_eq!(producer.init(&mut client, version, ANY), refused(51));
        }
        // NOT_ENOUGH_REPLICAS is what older clients try again for.
        for version in 3..=13 {
            let code = producer.produce(&mut client, version, &topic, 1, "early").error_code;
            assert_eq!(code, if version < 12 { 19 } else { 51 }, "version {version}");
        }
    }
}

fn list(client: &mut Client, version: i16, request: &ListTransactionsRequest) -> Vec<String> {
    let answer = client.call(version, request);
    assert_eq!(answer.error_code, 0, "{answer:?}");
    let ids = answer.transaction_states.iter().map(|state| state.transactional_id.to_string());
    let mut ids: Vec<String> = ids.collect();
    ids.sort();
    ids
}

#[test]
fn o87_transactions_are_listed_and_described() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tx-list", 1);
    let [mut ended, mut open, empty] =
        ["tx-a", "tx-b", "tx-c"].map(|prefix| Transactional::new(&mut client, prefix, First));
    ended.write(&mut client, &topic, 0, "x");
    ended.end(&mut client, true);
    open.write(&mut client, &topic, 0, "x");
    let ids = [&ended, &open, &empty].map(|producer| producer.producer_id.into());
    let [ended, open, empty] = [ended.id, open.id, empty.id];

    let all = ListTransactionsRequest::default().with_producer_id_filters(ids.to_vec());
    for version in 0..=2 {
        assert_eq!(list(&mut client, version, &all), [&*ended, &open, &empty]);
        let states = |names: &[&str]| {
            all.clone().with_state_filters(names.iter().map(|name| text(name)).collect())
        };
        let some = states(&["Ongoing", "Empty", "ongoing"]);
        assert_eq!(list(&mut client, version, &some), [&*open, &empty]);
        assert_eq!(client.call(version, &some).unknown_state_filters, [text("ongoing")]);
        assert_eq!(list(&mut client, version, &states(&["CompleteCommit"])), [&*ended]);
        assert_eq!(list(&mut client, version, &states(&["Nonsense"])), [""; 0]);
    }
    let one = ListTransactionsRequest::default().with_producer_id_filters(ids[1..2].to_vec());
    assert_eq!(list(&mut client, 0, &one), [&*open]);
    // Those that run longer, and by what Apache Kafka counts also those that never began.
    for version in [1, 2] {
        let long = all.clone().with_duration_filter(1_000_000);
        assert_eq!(list(&mut client, version, &long), [&*empty]);
        let short = all.clone().with_duration_filter(1);
        let there =
            wait_for(LIMIT, || (list(&mut client, version, &short).len() == 3).then_some(()));
        assert!(there.is_some());
    }
    for (pattern, due) in [
        ("tx-[ab].*", vec![&*ended, &open]),
        (&*open, vec![&*open]),
        ("tx-", vec![]),
        ("", vec![&*ended, &open, &empty]),
    ] {
        let like = all.clone().with_transactional_id_pattern(Some(text(pattern)));
        assert_eq!(list(&mut client, 2, &like), due, "{pattern:?}");
    }
    let bad = all.clone().with_transactional_id_pattern(Some(text("(")));
    assert_eq!(client.call(2, &bad).error_code, 128);

    let described = describe(&mut client, &[&open, &ended, &empty, "tx-unknown", ""]);
    let states = described.iter().map(|state| {
        let topics = state.topics.iter().map(|topic| (topic.topic.as_str(), &*topic.partitions));
        let begun = state.transaction_start_time_ms > 0;
        (state.error_code, &*state.transaction_state, begun, topics.collect::<Vec<_>>())
    });
    let due = [
        (0, "Ongoing", true, vec![(&*topic, &[0][..])]),
        (0, "CompleteCommit", true, vec![]),
        (0, "Empty", false, vec![]),
        (105, "", false, vec![]),
        (42, "", false, vec![]),
    ];
    assert_eq!(states.collect::<Vec<_>>(), due);
}

#[test]
fn o83_transactions_survive_a_kill_and_idle_ids_are_forgotten() {
    let mut broker = Broker::start(&[
        ("transactional.id.expiration.ms", "3000"),
        ("transaction.remove.expired.transaction.cleanup.interval.ms", "200"),
    ]);
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "tx-kill", 2);
    let [mut done, mut open, mut ending] = ["tx-done", "tx-open", "tx-ending"]
        .map(|prefix| Transactional::new(&mut client, prefix, Second));
    done.write(&mut client, &topic, 0, "done");
    done.end(&mut client, true);
    open.write(&mut client, &topic, 0, "before");
    let newer = Marker { coordinator_epoch: 1, ..Marker::of(&ending, true) };
    assert_eq!(newer.write(&mut client, 1, &topic, &[1]), [0]);
    ending.write(&mut client, &topic, 1, "ending");
    assert_eq!(ending.end_at(&mut client, 5, true).0, 0);
    assert_eq!(ending.state(&mut client).0, "PrepareCommit");
    broker.kill();
    broker.start_again();

    let mut client = broker.connect();
    ending.wait_for_state(&mut client, "CompleteCommit");
    assert_eq!(client.read_committed(&topic, 1), ["ending"]);
    assert_eq!(open.state(&mut client), ("Ongoing".to_owned(), 0));
    open.write(&mut client, &topic, 0, "after");
    let forgotten = wait_for(LIMIT, || {
        let states = describe(&mut client, &[&done.id, &ending.id]);
        states.iter().all(|state| state.error_code == 105).then_some(())
    });
    assert!(forgotten.is_some());
    assert_eq!(done.end_at(&mut client, 5, true), refused(49));
    assert_eq!(done.produce(&mut client, 12, &topic, 0, "late").error_code, 49);
    let (code, id, epoch) = done.init(&mut client, 5, (done.producer_id, done.epoch));
    assert!(code == 0 && id > open.producer_id && epoch == 0, "a new producer id");
    open.end(&mut client, true);
    assert_eq!(client.read_committed(&topic, 0), ["done", "before", "after"]);
}

#[test]
fn a_producer_whose_epochs_are_used_up_gets_a_new_id() {
    let broker = Broker::start(&[("kelda.durability", "page-cache")]);
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "tx-last", 1);
    let mut producer = Transactional::new(&mut client, "tx-last", Second);
    let old_id = producer.producer_id;
    let next = producer.init_request(5, ANY);
    while producer.epoch < i16::MAX - 1 {
        // Many at once, or it would take minutes.
        let count = (i16::MAX - 1 - producer.epoch).min(500);
        let sent: Vec<i32> = (0..count).map(|_| client.send(5, &next).expect("sends")).collect();
        for id in sent {
            let answer = client.receive::<InitProducerIdRequest>(5, id).expect("an answer");
            producer.epoch = producer.epoch.max(answer.producer_epoch);
        }
    }
    producer.write(&mut client, &topic, 0, "x");
    let last = producer.clone();
    producer.end(&mut client, true);
    assert_ne!(producer.producer_id, old_id);
    assert_eq!(producer.epoch, 0);
    assert_eq!(last.end_at(&mut client, 5, true), (0, producer.producer_id, 0), "a retry");
    let (headers, _) = client.read_all(&topic, 0, 1);
    assert_eq!((headers[0].producer_id, headers[0].producer_epoch), (old_id, i16::MAX));
    producer.write(&mut client, &topic, 0, "y");
    producer.end(&mut client, true);
    assert_eq!(client.read_committed(&topic, 0), ["x", "y"]);
}
