//! What Kafka serves although a client is sloppy, impatient or fragile.
#![allow(clippy::unwrap_used, reason = "the helpers of tests fail as the tests do")]

use anyhow::ensure;
use integration::harness::{Broker, eventually};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{fetch_request, produce_request};
use integration::wire::{Client, create_topic, create_topic_with};
use kafka_protocol::messages::{FetchRequest, MetadataRequest, ProduceRequest};
use kafka_protocol::protocol::{Encodable, Request};

use super::connect;

fn call<R: Request>(client: &mut Client, version: i16, body: &[u8]) -> R::Response {
    let id = client.send_body(R::KEY, version, R::header_version(version), body).unwrap();
    client.receive::<R>(version, id).unwrap()
}

fn encoded(request: &impl Encodable, version: i16) -> Vec<u8> {
    let mut body = Vec::new();
    request.encode(&mut body, version).unwrap();
    body
}

#[test]
fn invalid_characters_in_a_string_are_replaced() {
    let mut client = connect();
    for (version, body) in
        [(4, &b"\0\0\0\x01\0\x04b\xfcro\0"[..]), (9, b"\x02\x05b\xfcro\0\0\0\0\0")]
    {
        let topic = call::<MetadataRequest>(&mut client, version, body).topics.remove(0);
        assert_eq!(topic.name.unwrap().as_str(), "b\u{fffd}ro");
    }
    // ApiVersions with a client id in Latin-1.
    client.send_bytes(b"\0\0\0\x0e\0\x12\0\0\0\0\0\x07\0\x04b\xfcro").unwrap();
    assert_eq!(client.read_frame().unwrap()[..6], [0, 0, 0, 7, 0, 0]);
}

#[test]
fn extra_bytes_unordered_tags_and_any_negative_length_are_accepted() {
    let mut client = connect();
    let topic = create_topic(&mut client, "tolerance", 1);
    let mut produce = encoded(&produce_request(&topic, 0, -1, Batch::value("v").bytes()), 3);
    // The length of the null transactional id.
    produce[1] = 0xfe;
    produce.push(0);
    let response = call::<ProduceRequest>(&mut client, 3, &produce);
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    let fetch = [encoded(&fetch_request(&topic, 0, 0), 4), vec![0]].concat();
    assert_eq!(
        call::<FetchRequest>(&mut client, 4, &fetch).responses[0].partitions[0].high_watermark,
        1
    );
    for (version, body) in [(1, &[0xff, 0xff, 0xff, 0xfe][..]), (9, &[0, 0, 0, 0, 2, 9, 0, 8, 0])] {
        let topics = call::<MetadataRequest>(&mut client, version, body).topics;
        assert!(
            topics.iter().any(|it| it.name.as_ref().is_some_and(|name| name.as_str() == topic))
        );
    }
}

#[test]
fn lookups_and_trims_see_a_record_that_one_replica_has_acknowledged() {
    let mut client = connect();
    let topic = create_topic(&mut client, "acks-one", 1);
    for end in 1..=200 {
        let response = client.call(9, &produce_request(&topic, 0, 1, Batch::value("v").bytes()));
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        match end % 10 {
            0 => assert_eq!(client.delete_records(&topic, 0, end), (0, end)),
            _ => assert_eq!(client.list_offset(7, &topic, 0, -1).offset, end),
        }
    }
}

#[test]
fn compaction_across_restarts_shows_consumers_no_empty_batch() {
    let mut broker = Broker::start(&[("log.cleaner.backoff.ms", "100")]);
    let configs =
        [("cleanup.policy", "compact"), ("segment.ms", "100"), ("min.cleanable.dirty.ratio", "0")];
    let topic = create_topic_with(&mut broker.connect(), "aged", 1, &configs);
    let mut time = now_ms() - 60_000;
    for keys in [&["constant", "a"][..], &["a"], &["a", "a", "b", "end"]] {
        broker.stop();
        broker.start_again();
        let mut client = broker.connect();
        integration::wire::await_leaders(&mut client, &topic, 1);
        for key in keys {
            time += 1000;
            let batch = Batch::of(vec![Record::keyed(key, "v").at(time)]);
            assert_eq!(client.produce(&topic, 0, batch.bytes()).error_code, 0);
        }
    }
    for from in 0..5 {
        let expected = Vec::from_iter([0, 4, 5, 6].into_iter().filter(|it| *it >= from));
        eventually(|| {
            let batches = broker.connect().read_all(&topic, 0, from).0;
            ensure!(
                Vec::from_iter(batches.iter().map(|it| it.base_offset)) == expected,
                "{batches:?}"
            );
            Ok(())
        })
        .unwrap();
    }
}
