//! Transactions as partitions and groups have them: who may write, what is read of it, what markers do (O33, O83 to O91).

use integration::wire::batch::{Batch, CONTROL, Record, TRANSACTIONAL, now_ms, read};
use integration::wire::requests::{list_offsets_request, produce_request, text, topic_name};
use integration::wire::transactions::Generation::{First, Second};
use integration::wire::transactions::{Marker, Transactional, produce};
use integration::wire::{Client, create_topic, create_topic_with, unique};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::PartitionResponse;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, GroupId, OffsetFetchRequest, TxnOffsetCommitRequest,
};

use super::connect;
use super::groups::{commit, coordinator};

#[test]
fn o84_produce_asks_whether_the_partition_is_in_the_transaction_or_adds_it() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-add", 2);
    for version in 3..=13 {
        let mut producer = Transactional::new(&mut client, "tl-add", First);
        // INVALID_TXN_STATE, and TRANSACTION_ABORTABLE to those who know it.
        let code = match version {
            ..=10 => 48,
            11 => 120,
            _ => 0,
        };
        let mut send =
            |partition| producer.produce(&mut client, version, &topic, partition, "x").error_code;
        assert_eq!(send(0), code, "version {version}");
        let state = if code == 0 { "Ongoing" } else { "Empty" };
        assert_eq!(producer.state(&mut client).0, state, "version {version}");
        assert_eq!(producer.add(&mut client, 3, &[(&topic, &[1])]), [0]);
        let mut send =
            |partition| producer.produce(&mut client, version, &topic, partition, "x").error_code;
        assert_eq!((send(1), send(0)), (0, code), "version {version}");
        producer.end(&mut client, true);
    }
}

#[test]
fn a_late_batch_does_not_follow_a_marker_that_waits_for_recompression() {
    let mut client = connect();
    let configs = [("compression.type", "zstd"), ("compression.zstd.level", "22")];
    let topic = create_topic_with(&mut client, "tl-queued", 1, &configs);
    let mut producer = Transactional::new(&mut client, "tl-queued", First);
    producer.write(&mut client, &topic, 0, "aborted");
    // One connection keeps the order: the slow batch is queued before the marker.
    let text: String = (0..900_000).map(|_| fastrand::alphanumeric()).collect();
    let slow = produce_request(&topic, 0, 0, Batch::value(&text).bytes());
    client.send(9, &slow).expect("sent");
    assert_eq!(producer.end_at(&mut client, 4, false).0, 0);
    let late = producer.produce(&mut client, 11, &topic, 0, "late");
    producer.wait_for_state(&mut client, "CompleteAbort");
    // The batch may have overtaken the marker, and is aborted then.
    let (stable, _) = client.try_read(&topic, 0, true).expect("read");
    assert_eq!(stable, client.list_offset(7, &topic, 0, -1).offset, "{late:?}");
}

#[test]
fn a_transactional_batch_is_taken_from_its_producer_alone() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-whose", 1);
    let producer = Transactional::new(&mut client, "tl-whose", Second);
    let other = Transactional::new(&mut client, "tl-whose", Second);
    for version in 3..=13 {
        let batch = producer.batch(&topic, 0, "x");
        let of = |id, epoch| batch.clone().from_producer(id, epoch, 0);
        let (id, epoch) = (producer.producer_id, producer.epoch);
        for (transactional_id, batch, code) in [
            (None, of(id, epoch), 53),
            (Some(""), of(id, epoch), 42),
            (Some(&*other.id), of(id, epoch), 49),
            (Some(&*producer.id), of(id + 1_000_000, epoch), 49),
            (Some(&*producer.id), of(id, epoch + 1), 47),
        ] {
            let answer = produce(&mut client, version, transactional_id, &topic, 0, &batch);
            assert_eq!(
                answer.error_code, code,
                "version {version}, {transactional_id:?}, {batch:?}"
            );
        }
    }
    assert_eq!(client.list_offset(7, &topic, 0, -1).offset, 0, "nothing was written");
}

#[test]
fn o33_a_producer_writes_nothing_else_where_its_transaction_is_open() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-plain", 2);
    for version in 3..=13 {
        let mut producer = Transactional::new(&mut client, "tl-plain", Second);
        producer.write(&mut client, &topic, 0, "x");
        let mut plain = |producer: &Transactional, partition| {
            let mut batch = producer.batch(&topic, partition, "plain");
            batch.attributes &= !TRANSACTIONAL;
            produce(&mut client, version, None, &topic, partition, &batch).error_code
        };
        assert_eq!((plain(&producer, 0), plain(&producer, 1)), (48, 0), "version {version}");
        producer.end(&mut client, true);
        let mut batch = producer.batch(&topic, 0, "plain");
        batch.attributes &= !TRANSACTIONAL;
        assert_eq!(produce(&mut client, version, None, &topic, 0, &batch).error_code, 0);
    }
}

#[test]
fn sequences_begin_anew_with_each_epoch() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-sequence", 1);
    for (generation, version) in [(First, 11), (Second, 12)] {
        let mut producer = Transactional::new(&mut client, "tl-sequence", generation);
        let before = producer.clone();
        let offset = producer.write(&mut client, &topic, 0, "x");
        let again = before.clone().produce(&mut client, version, &topic, 0, "x");
        assert_eq!((again.error_code, again.base_offset), (0, offset), "a retry");
        producer.end(&mut client, true);

        let due = i32::from(generation == First);
        for (sequence, code) in [(due + 1, 45), (due, 0)] {
            producer.sequences.insert((topic.clone(), 0), sequence);
            if generation == First {
                assert_eq!(producer.add(&mut client, 3, &[(&topic, &[0])]), [0]);
            }
            let answer = producer.produce(&mut client, version, &topic, 0, "y");
            assert_eq!(answer.error_code, code, "{generation:?} {sequence}");
        }
        producer.end(&mut client, true);
    }
}

fn aborted(answer: &PartitionData) -> Vec<(i64, i64)> {
    let aborted = answer.aborted_transactions.as_ref().expect("a list");
    aborted.iter().map(|one| (one.producer_id.0, one.first_offset)).collect()
}

fn plain(client: &mut Client, topic: &str, value: &str) {
    let batch = Batch::of(vec![Record::value(value).at(now_ms())]);
    assert_eq!(client.produce(topic, 0, batch.bytes()).error_code, 0);
}

#[test]
fn readers_of_committed_records_stop_before_what_is_open_and_leave_out_what_was_aborted() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-read", 1);
    let mut a = Transactional::new(&mut client, "tl-read", Second);
    let mut b = Transactional::new(&mut client, "tl-read", First);
    plain(&mut client, &topic, "0");
    assert_eq!(a.write(&mut client, &topic, 0, "a1"), 1);
    assert_eq!(b.write(&mut client, &topic, 0, "b2"), 2);
    plain(&mut client, &topic, "3");

    let answer = client.fetch(&topic, 0, 0);
    assert_eq!((answer.high_watermark, answer.last_stable_offset), (4, 1));
    assert_eq!(answer.aborted_transactions, None);
    assert_eq!(read(&answer.records.expect("records")).1.len(), 4);
    let answer = client.fetch_committed(&topic, 0, 0);
    assert_eq!((answer.high_watermark, answer.last_stable_offset), (4, 1));
    assert_eq!(aborted(&answer), []);
    assert_eq!(client.read_committed(&topic, 0), ["0"]);
    for offset in [1, 2, 4] {
        let answer = client.fetch_committed(&topic, 0, offset);
        assert_eq!((answer.error_code, answer.records.unwrap_or_default().len()), (0, 0));
    }
    assert_eq!(client.fetch_committed(&topic, 0, 5).error_code, 1);

    b.end(&mut client, false);
    assert_eq!(client.fetch(&topic, 0, 0).last_stable_offset, 1, "a is still open");
    a.end(&mut client, true);
    assert_eq!(client.read_committed(&topic, 0), ["0", "a1", "3"]);
    let answer = client.fetch_committed(&topic, 0, 0);
    assert_eq!((answer.high_watermark, answer.last_stable_offset), (6, 6));
    for (offset, due) in [(0, vec![(b.producer_id, 2)]), (4, vec![(b.producer_id, 2)]), (5, vec![])]
    {
        assert_eq!(aborted(&client.fetch_committed(&topic, 0, offset)), due, "from {offset}");
    }
    for version in 4..=12 {
        let request =
            integration::wire::requests::fetch_request(&topic, 0, 0).with_isolation_level(1);
        let answer = client.call(version, &request).responses.remove(0).partitions.remove(0);
        assert_eq!(aborted(&answer), [(b.producer_id, 2)], "version {version}");
    }
}

#[test]
fn a_transaction_ends_with_a_control_record() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-control", 1);
    for (generation, commits) in [(First, true), (First, false), (Second, true), (Second, false)] {
        let mut producer = Transactional::new(&mut client, "tl-control", generation);
        let offset = producer.write(&mut client, &topic, 0, "x");
        producer.end(&mut client, commits);
        let answer = client.fetch(&topic, 0, offset + 1);
        let bytes = answer.records.expect("a marker");
        let (headers, _) = read(&bytes);
        assert_eq!(headers.len(), 1);
        assert_eq!(headers[0].attributes, TRANSACTIONAL | CONTROL);
        // That of the second generation has the epoch after the transaction's, as has what the producer writes next.
        assert_eq!(headers[0].producer_epoch, i16::from(generation == Second));
        // Size, attributes, deltas; key: version 0, the type; value: version 0, coordinator epoch 0; no headers.
        let kind = u8::from(commits);
        let record = [32, 0, 0, 0, 8, 0, 0, 0, kind, 12, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(bytes[61..], record, "{generation:?} {commits}");
    }
}

#[test]
fn offsets_are_listed_up_to_the_first_open_transaction() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-list", 1);
    let begin = now_ms();
    let mut producer = Transactional::new(&mut client, "tl-list", Second);
    plain(&mut client, &topic, "0");
    let mut late = producer.batch(&topic, 0, "1");
    late.records[0].timestamp = begin + 60_000;
    assert_eq!(produce(&mut client, 12, Some(&producer.id), &topic, 0, &late).error_code, 0);
    let mut offsets = |isolation: i8| {
        [-2, -1, -3, begin, begin + 50_000].map(|timestamp| {
            let request =
                list_offsets_request(&topic, 0, timestamp).with_isolation_level(isolation);
            client.call(7, &request).topics[0].partitions[0].offset
        })
    };
    assert_eq!(offsets(0), [0, 2, 1, 0, 1]);
    assert_eq!(offsets(1), [0, 1, -1, 0, -1]);
    producer.end(&mut client, true);
}

fn producers(client: &mut Client, topic: &str, partition: i32) -> PartitionResponse {
    let topic = TopicRequest::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![partition]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    client.call(0, &request).topics.remove(0).partitions.remove(0)
}

#[test]
fn o87_the_producers_of_a_partition_are_described() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-producers", 1);
    let mut producer = Transactional::new(&mut client, "tl-producers", First);
    let id = producer.producer_id;
    assert!(producers(&mut client, &topic, 0).active_producers.is_empty());
    plain(&mut client, &topic, "0");
    producer.write(&mut client, &topic, 0, "x");
    producer.write(&mut client, &topic, 0, "y");
    let mut described = || {
        let state = producers(&mut client, &topic, 0).active_producers.remove(0);
        assert!((now_ms() - state.last_timestamp).abs() < 60_000, "{state:?}");
        (
            (state.producer_id.0, state.producer_epoch, state.last_sequence),
            (state.coordinator_epoch, state.current_txn_start_offset),
        )
    };
    assert_eq!(described(), ((id, 0, 1), (-1, 1)));
    producer.end(&mut connect(), true);
    assert_eq!(described(), ((id, 0, 1), (0, -1)));
    for (topic, partition) in [(&*topic, 7), ("tl-nowhere", 0)] {
        assert_eq!(producers(&mut client, topic, partition).error_code, 3);
    }
}

#[test]
fn o83_markers_may_come_again_but_not_from_the_past() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tl-marker", 1);
    let is_open = |client: &mut Client| {
        let answer = client.fetch(&topic, 0, 0);
        answer.last_stable_offset < answer.high_watermark
    };
    for version in [1, 2] {
        let mut producer = Transactional::new(&mut client, "tl-marker", First);
        producer.restart(&mut client);
        producer.write(&mut client, &topic, 0, "x");
        let marker = Marker::of(&producer, false);
        let mut write = |marker: Marker| marker.write(&mut client, version, &topic, &[0, 7]);
        assert_eq!(write(Marker { epoch: 0, ..marker }), [47, 3]);
        assert_eq!(write(marker), [0, 3]);
        assert_eq!(write(marker), [0, 3], "again");
        assert_eq!(write(Marker { coordinator_epoch: 3, ..marker }), [0, 3]);
        assert_eq!(write(marker), [52, 3], "from an older coordinator");
        assert!(!is_open(&mut client));
    }
    // Where each transaction has an epoch, a late marker of the last one does not end the next.
    let mut producer = Transactional::new(&mut client, "tl-marker", Second);
    producer.write(&mut client, &topic, 0, "x");
    let late = Marker { transaction_version: 2, ..Marker::of(&producer, false) };
    assert_eq!(late.write(&mut client, 2, &topic, &[0]), [47]);
    assert!(is_open(&mut client));
    let next = Marker { epoch: late.epoch + 1, ..late };
    assert_eq!(next.write(&mut client, 2, &topic, &[0]), [0]);
    assert_eq!(next.write(&mut client, 2, &topic, &[0]), [0], "again");
    assert!(!is_open(&mut client));
}

/// Code and offset of partition 0.
fn offset(client: &mut Client, group: &str, topic: &str, require_stable: bool) -> (i16, i64) {
    let topic = OffsetFetchRequestTopics::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![0]);
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(Some(vec![topic]));
    let request =
        OffsetFetchRequest::default().with_groups(vec![group]).with_require_stable(require_stable);
    let answer = client.call(8, &request).groups.remove(0).topics.remove(0).partitions.remove(0);
    (answer.error_code, answer.committed_offset)
}

fn commit_code(client: &mut Client, version: i16, request: &TxnOffsetCommitRequest) -> i16 {
    client.call(version, request).topics[0].partitions[0].error_code
}

#[test]
fn o91_offsets_are_committed_with_the_transaction() {
    for (generation, version) in [(First, 4), (Second, 5)] {
        let group = unique("tl-offsets");
        let mut client = coordinator(&group);
        let topic = create_topic(&mut client, "tl-offsets", 1);
        let mut producer = Transactional::new(&mut client, "tl-offsets", generation);
        let mut committed = -1;
        for (next, commits) in [(5, true), (6, false), (7, true)] {
            if generation == First {
                assert_eq!(producer.add_group(&mut client, version, &group), 0);
            }
            let request = producer.offset_commit(&group, &topic, next);
            assert_eq!(commit_code(&mut client, version, &request), 0);
            assert_eq!(offset(&mut client, &group, &topic, false), (0, committed));
            assert_eq!(offset(&mut client, &group, &topic, true), (88, -1));
            producer.end(&mut client, commits);
            committed = if commits { next } else { committed };
            assert_eq!(offset(&mut client, &group, &topic, true), (0, committed));
        }
        // What was committed last counts, whenever the transaction ends.
        if generation == First {
            assert_eq!(producer.add_group(&mut client, version, &group), 0);
        }
        let request = producer.offset_commit(&group, &topic, 8);
        assert_eq!(commit_code(&mut client, version, &request), 0);
        assert_eq!(commit(&mut client, &group, -1, "", &topic, ""), 0);
        producer.end(&mut client, true);
        assert_eq!(offset(&mut client, &group, &topic, true), (0, 42));
    }
}

#[test]
fn offsets_of_a_transaction_are_refused_in_the_words_of_the_version() {
    let group = unique("tl-refused");
    let mut client = coordinator(&group);
    let topic = create_topic(&mut client, "tl-refused", 1);
    for version in 0..=5 {
        let producer = Transactional::new(&mut client, "tl-refused", First);
        let good = producer.offset_commit(&group, &topic, 5);
        let code = match version {
            ..=3 => 48,
            4 => 120,
            _ => 0,
        };
        assert_eq!(commit_code(&mut client, version, &good), code, "its group was not added");
        assert_eq!(producer.add_group(&mut client, 0, &group), 0);
        for (wrong, code) in [
            (good.clone(), 0),
            (good.clone().with_producer_epoch(producer.epoch + 1), 47),
            (good.clone().with_producer_id((producer.producer_id + 1_000_000).into()), 49),
            (producer.offset_commit(&group, "tl-nowhere", 5), 3),
        ] {
            assert_eq!(commit_code(&mut client, version, &wrong), code, "{version} {wrong:?}");
        }
        if version >= 3 {
            let member = good.clone().with_generation_id(3).with_member_id(text("nobody"));
            assert_eq!(commit_code(&mut client, version, &member), 25, "version {version}");
        }
        assert_eq!(producer.end_at(&mut client, 4, false).0, 0);
    }
}

#[test]
fn a_second_batch_cannot_overtake_the_first_one_of_a_new_producer() {
    let mut client = connect();
    let topic = create_topic(&mut client, "overtake", 1);
    for (generation, version) in [(First, 11), (Second, 12)] {
        let mut producer = Transactional::new(&mut client, "overtake", generation);
        if generation == First {
            assert_eq!(producer.produce(&mut client, version, &topic, 0, "first").error_code, 120);
            assert_eq!(producer.add(&mut client, 3, &[(&topic, &[0])]), [0]);
        }
        let mut ahead = producer.clone();
        ahead.sequences.insert((topic.clone(), 0), 1);
        let rejected = ahead.produce(&mut client, version, &topic, 0, "second");
        assert_eq!((rejected.error_code, rejected.log_start_offset), (45, 0));
        producer.write(&mut client, &topic, 0, "first");
        producer.write(&mut client, &topic, 0, "second");
        producer.end(&mut client, true);
    }
    assert_eq!(client.read_committed(&topic, 0), ["first", "second", "first", "second"]);
}
