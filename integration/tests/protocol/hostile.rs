//! Peers that mean no good: the broker answers precisely or closes, lives on, and serves the others.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use integration::harness::Kind;
use integration::wire::batch::Batch;
use integration::wire::{Client, create_topic, frame};
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use kafka_protocol::protocol::Encodable;

use super::connect;

/// Another client is served as ever.
fn others_are_served(topic: &str) {
    let mut client = connect();
    assert_eq!(client.produce(topic, 0, Batch::value("good").bytes()).error_code, 0);
    assert!(client.metadata_has_brokers());
}

fn is_dropped(client: &mut Client, what: &str) {
    match client.is_closed_within(Duration::from_secs(10)) {
        Ok(true) => {}
        Ok(false) => panic!("{what}: the connection stays"),
        Err(error) => panic!("{what}: {error:#}"),
    }
}

#[test]
fn frames_of_impossible_sizes_close_the_connection() {
    let topic = create_topic(&mut connect(), "hostile-size", 1);
    for size in [-1, i32::MIN, i32::MAX, 104_857_601] {
        let mut client = connect();
        client.send_bytes(&size.to_be_bytes()).expect("sends");
        client.send_bytes(&[0; 64]).ok();
        is_dropped(&mut client, &format!("size {size}"));
    }
    for size in 0..8_i32 {
        let mut client = connect();
        client.send_bytes(&size.to_be_bytes()).expect("sends");
        client
            .send_bytes(&[0, 18, 0, 3, 0, 0, 0, 1][..usize::try_from(size).expect("small")])
            .expect("sends");
        is_dropped(&mut client, &format!("size {size}"));
    }
    others_are_served(&topic);
}

#[test]
fn other_protocols_are_dropped() {
    let topic = create_topic(&mut connect(), "hostile-other", 1);
    let hello: [&[u8]; 4] = [
        b"GET / HTTP/1.1\r\nHost: kafka\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
        b"SSH-2.0-OpenSSH_9.2\r\n",
        b"\x80\x2e\x01\x03\x01aaaaaaaaaaaaaaaaaaaa",
    ];
    for bytes in hello {
        let mut client = connect();
        client.send_bytes(bytes).expect("sends");
        is_dropped(&mut client, &String::from_utf8_lossy(bytes));
    }
    others_are_served(&topic);
}

/// A header of `key` and `version` before `body`, whole and with the right size.
fn request(key: i16, version: i16, header_version: i16, body: &[u8]) -> Vec<u8> {
    frame(key, version, header_version, 1, body).expect("encodes").to_vec()
}

#[test]
fn four_bytes_that_claim_a_billion_elements_close_the_connection() {
    let topic = create_topic(&mut connect(), "hostile-claim", 1);
    let huge = i32::MAX.to_be_bytes();
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("Metadata 1, array of 2^31 - 1", request(3, 1, 1, &huge)),
        ("Metadata 1, array of -2", request(3, 1, 1, &(-2_i32).to_be_bytes())),
        (
            "Metadata 12, compact array of 2^32 - 2",
            request(3, 12, 2, &[0xff, 0xff, 0xff, 0xff, 0x0f]),
        ),
        ("Metadata 12, varint of 6 bytes", request(3, 12, 2, &[0xff; 6])),
        ("CreateTopics 2, array of 2^31 - 1", request(19, 2, 1, &huge)),
        ("FindCoordinator 0, text of 32767", request(10, 0, 1, &[0x7f, 0xff, b'a'])),
        ("FindCoordinator 0, text of -1", request(10, 0, 1, &[0xff, 0xff])),
        ("OffsetCommit 2, array of 2^31 - 1", {
            let mut body = BytesMut::new();
            for text in ["group", "member"] {
                if text == "member" {
                    body.put_i32(-1);
                }
                body.put_i16(i16::try_from(text.len()).expect("short"));
                body.put_slice(text.as_bytes());
            }
            body.put_i64(-1);
            body.put_slice(&huge);
            request(8, 2, 1, &body)
        }),
        ("Produce 3, topics of 2^31 - 1", {
            let mut body = vec![0xff, 0xff, 0, 1, 0, 0, 0, 0];
            body.extend(huge);
            request(0, 3, 1, &body)
        }),
        ("Fetch 4, topics of 2^31 - 1", {
            let mut body = vec![0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 16, 0, 0];
            body.extend(huge);
            request(1, 4, 1, &body)
        }),
        ("JoinGroup 0, protocols of 2^31 - 1", {
            let mut body = vec![0, 1, b'g', 0, 0, 0x27, 0x10, 0, 0, 0, 8];
            body.extend_from_slice(b"consumer");
            body.extend(huge);
            request(11, 0, 1, &body)
        }),
        ("ApiVersions 3, a million tags", request(18, 3, 2, &[2, b'a', 2, b'b', 0xff, 0xff, 0x3f])),
        ("header with a million tags", {
            let mut whole = request(3, 12, 1, &[0xff, 0xff, 0x3f, 0, 0, 0, 0]);
            let size = i32::try_from(whole.len() - 4).expect("small").to_be_bytes();
            whole[..4].copy_from_slice(&size);
            whole
        }),
        ("Metadata 12, name that is not UTF-8", {
            request(
                3,
                12,
                2,
                &[2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3, 0xff, 0xfe, 0, 1, 0, 0],
            )
        }),
    ];
    for (what, bytes) in cases {
        let mut client = connect();
        client.send_bytes(&bytes).expect("sends");
        // An answer with an error is as good as the end of the connection; silence and death are not.
        match client.is_closed_within(Duration::from_secs(10)) {
            Ok(true) | Err(_) => {}
            Ok(false) => panic!("{what}: silence"),
        }
        others_are_served(&topic);
    }
}

#[test]
fn requests_cut_off_at_every_byte_do_no_harm() {
    let topic = create_topic(&mut connect(), "hostile-cut", 1);
    let mut body = BytesMut::new();
    MetadataRequest::default().with_topics(None).encode(&mut body, 12).expect("encodes");
    let whole = request(3, 12, 2, &body);
    for end in 0..whole.len() {
        // The stream ends in the middle of a frame ...
        let mut client = connect();
        client.send_bytes(&whole[..end]).expect("sends");
        client.finish().expect("ends");
        is_dropped(&mut client, &format!("cut at {end}"));
        // ... and a whole frame whose body ends early.
        if end > 4 {
            let mut short = whole[..end].to_vec();
            let size = i32::try_from(end - 4).expect("small").to_be_bytes();
            short[..4].copy_from_slice(&size);
            let mut client = connect();
            client.send_bytes(&short).expect("sends");
            match client.is_closed_within(Duration::from_secs(10)) {
                Ok(true) | Err(_) => {}
                Ok(false) => panic!("silence after a frame of {end} bytes"),
            }
        }
    }
    others_are_served(&topic);
}

#[test]
fn slow_and_silent_peers_do_not_hold_up_others() {
    let topic = create_topic(&mut connect(), "hostile-slow", 1);
    // Claims of 100 MiB each: memory must follow what has come, not what is claimed. Apache Kafka allocates what is claimed
    // and runs out of memory here, so it is spared: that is why Kelda is not.
    let claim = if Kind::selected() == Kind::Kafka { 500_000 } else { 104_857_600_i32 };
    let mut slow: Vec<Client> = (0..200).map(|_| connect()).collect();
    for client in &mut slow {
        client.send_bytes(&claim.to_be_bytes()).expect("sends");
        client.send_bytes(&[0, 0, 0, 3]).expect("sends");
    }
    let silent: Vec<Client> = (0..200).map(|_| connect()).collect();
    others_are_served(&topic);
    for client in &mut slow {
        client.send_bytes(&[0]).expect("still open");
    }
    others_are_served(&topic);
    drop((slow, silent));
    others_are_served(&topic);
}

#[test]
fn a_peer_that_never_reads_is_held_back_alone() {
    let topic = create_topic(&mut connect(), "hostile-deaf", 1);
    let big = Batch::value(&"x".repeat(900_000)).bytes();
    assert_eq!(connect().produce(&topic, 0, big).error_code, 0);
    let fetch = integration::wire::requests::fetch_request(&topic, 0, 0);
    let mut deaf = connect();
    for _ in 0..500 {
        deaf.send(12, &fetch).expect("sends");
    }
    others_are_served(&topic);
    drop(deaf);
    others_are_served(&topic);
}

#[test]
fn a_pipeline_of_requests_is_answered_in_order() {
    let mut client = connect();
    let request = ApiVersionsRequest::default()
        .with_client_software_name("t".into())
        .with_client_software_version("1".into());
    let ids: Vec<i32> = (0..1_000).map(|_| client.send(3, &request).expect("sends")).collect();
    for id in ids {
        assert_eq!(client.receive::<ApiVersionsRequest>(3, id).expect("answers").error_code, 0);
    }
}

#[test]
fn bytes_after_the_body_are_dealt_with() {
    let topic = create_topic(&mut connect(), "hostile-tail", 1);
    let mut body = BytesMut::new();
    MetadataRequest::default().with_topics(Some(Vec::new())).encode(&mut body, 9).expect("encodes");
    body.put_slice(&[0xee; 40]);
    let mut client = connect();
    client.send_body(3, 9, 2, &body).expect("sends");
    // Kafka's parser does not look behind the body; a broker that closes is right as well. The broker lives.
    client.read_frame().ok();
    others_are_served(&topic);
}
