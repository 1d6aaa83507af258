//! The versions that Apache Kafka 4.0 removed (KIP-896), request by request: each expectation was observed on Apache Kafka
//! 3.9.1, the last that serves them, where `KELDA_TEST_BROKER=kafka` runs these tests.

mod messages;

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use integration::harness::{Broker, Kind, wait_for};
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::text;
use integration::wire::{Client, create_topic, create_topic_with, unique};
use kafka_protocol::messages::FindCoordinatorRequest;
use messages::{Message, Seen, read};

fn connect() -> Client {
    static BROKER: OnceLock<Mutex<Broker>> = OnceLock::new();
    let broker = BROKER.get_or_init(|| Mutex::new(Broker::start_release("3.9.1")));
    broker.lock().unwrap_or_else(PoisonError::into_inner).connect()
}

fn string(value: &str) -> Vec<u8> {
    let mut out = i16::try_from(value.len()).expect("short").to_be_bytes().to_vec();
    out.extend(value.as_bytes());
    out
}

fn array(elements: &[Vec<u8>]) -> Vec<u8> {
    let mut out = i32::try_from(elements.len()).expect("few").to_be_bytes().to_vec();
    out.extend(elements.concat());
    out
}

fn of(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

/// An array of one topic with one partition, which begins with its index.
fn one(topic: &str, partition: i32, fields: &[&[u8]]) -> Vec<u8> {
    let partition = of(&[&partition.to_be_bytes(), &fields.concat()]);
    array(&[of(&[&string(topic), &array(&[partition])])])
}

/// Sends a body and gives that of the answer.
fn ask(client: &mut Client, key: i16, version: i16, body: &[u8]) -> Bytes {
    client.send_body(key, version, 1, body).expect("sends");
    let mut frame = client.read_frame().unwrap_or_else(|e| panic!("{key} v{version}: {e:#}"));
    frame.advance(4);
    frame
}

fn take_string(body: &mut Bytes) -> Option<String> {
    let size = usize::try_from(body.get_i16()).ok()?;
    Some(String::from_utf8(body.split_to(size).to_vec()).expect("text"))
}

/// Steps over the array of one topic with one partition, up to the fields of the partition.
fn the_one(body: &mut Bytes, topic: &str) -> i32 {
    assert_eq!(body.get_i32(), 1, "topics");
    assert_eq!(take_string(body).as_deref(), Some(topic));
    assert_eq!(body.get_i32(), 1, "partitions");
    body.get_i32()
}

/// The code, and the base offset.
fn produce(client: &mut Client, version: i16, topic: &str, records: &[u8]) -> (i16, i64) {
    let size = i32::try_from(records.len()).expect("small").to_be_bytes();
    let topics = one(topic, 0, &[&size, records]);
    let head = of(&[&(-1_i16).to_be_bytes(), &30_000_i32.to_be_bytes()]);
    let mut answer = ask(client, 0, version, &of(&[&head, &topics]));
    assert_eq!(the_one(&mut answer, topic), 0);
    let outcome = (answer.get_i16(), answer.get_i64());
    if version >= 2 {
        assert_eq!(answer.get_i64(), -1, "CreateTime");
    }
    if version >= 1 {
        assert_eq!(answer.get_i32(), 0, "throttle time");
    }
    assert!(answer.is_empty());
    outcome
}

/// The code, the high watermark, the messages.
fn fetch(
    client: &mut Client,
    version: i16,
    topic: &str,
    offset: i64,
    max_bytes: i32,
) -> (i16, i64, Vec<Seen>) {
    let mut body = of(&[&(-1_i32).to_be_bytes(), &100_i32.to_be_bytes(), &1_i32.to_be_bytes()]);
    if version >= 3 {
        body.extend((50_i32 << 20).to_be_bytes());
    }
    body.extend(one(topic, 0, &[&offset.to_be_bytes(), &max_bytes.to_be_bytes()]));
    let mut answer = ask(client, 1, version, &body);
    if version >= 1 {
        assert_eq!(answer.get_i32(), 0, "throttle time");
    }
    assert_eq!(the_one(&mut answer, topic), 0);
    let (code, high_watermark) = (answer.get_i16(), answer.get_i64());
    let size = usize::try_from(answer.get_i32()).unwrap_or(0);
    assert_eq!(answer.len(), size);
    (code, high_watermark, read(&answer))
}

const LARGE: i32 = 1 << 20;

#[test]
fn messages_of_both_formats_are_kept_as_batches() {
    let mut client = connect();
    let topic = create_topic(&mut client, "old-produce", 1);
    for (at, version) in (0..).zip([0, 1, 2]) {
        let mut set = Message::new(0, "k", "zero").bytes();
        set.extend(Message { key: None, value: None, ..Message::new(0, "", "") }.bytes());
        assert_eq!(produce(&mut client, version, &topic, &set), (0, 4 * at), "version {version}");
        let mut set = Message { timestamp: 2_000, ..Message::new(1, "k", "one") }.bytes();
        set.extend(Message { offset: 7, timestamp: 1_500, ..Message::new(1, "", "") }.bytes());
        assert_eq!(produce(&mut client, version, &topic, &set), (0, 4 * at + 2));
    }
    let (headers, records) = client.read_all(&topic, 0, 0);
    let batches: Vec<_> = headers.iter().map(|h| (h.records_count, h.max_timestamp)).collect();
    assert_eq!(batches, [(2, -1), (2, 2_000)].repeat(3));
    let record = |offset, timestamp, key: Option<&str>, value: Option<&str>| Record {
        offset,
        timestamp,
        key: key.map(|key| key.as_bytes().to_vec()),
        value: value.map(|value| value.as_bytes().to_vec()),
    };
    let first = [
        record(0, -1, Some("k"), Some("zero")),
        record(1, -1, None, None),
        record(2, 2_000, Some("k"), Some("one")),
        record(3, 1_500, Some(""), Some("")),
    ];
    assert_eq!(records[..4], first);
    // Compressed ones keep their codec, whatever offsets the client gave them.
    for (magic, offsets, outer) in [(0, [0, 1], 1), (1, [0, 1], 1), (1, [5, 6], 0), (1, [0, 0], 0)]
    {
        let inner = |offset| Message { offset, ..Message::new(magic, "k", "v") }.bytes();
        let set = Message::wrapping(magic, &offsets.map(inner).concat(), outer);
        assert_eq!(produce(&mut client, 2, &topic, &set).0, 0, "{magic} {offsets:?} {outer}");
    }
    let (headers, _) = client.read_all(&topic, 0, 12);
    let kept: Vec<_> = headers.iter().map(|h| (h.attributes, h.records_count)).collect();
    assert_eq!(kept, [(1, 2); 4]);
}

#[test]
fn appends_stay_in_order_whatever_their_format() {
    let mut client = connect();
    let topic = create_topic(&mut client, "old-order", 1);
    let large = "x".repeat(100_000);
    let batch = |n: i32| Batch::value(&n.to_string()).bytes();
    let set = |n: i32| {
        let inner = Message::new(1, &large, &n.to_string()).bytes();
        if n % 4 == 1 { Message::wrapping(1, &inner, 0) } else { inner }
    };
    let mut sent = Vec::new();
    for n in 0..40 {
        let (version, records) = if n % 2 == 0 { (3, batch(n)) } else { (2, set(n)) };
        let size = i32::try_from(records.len()).expect("small").to_be_bytes();
        let id: &[u8] = if version == 3 { &[0xff, 0xff] } else { &[] };
        let head = of(&[id, &(-1_i16).to_be_bytes(), &30_000_i32.to_be_bytes()]);
        let body = of(&[&head, &one(&topic, 0, &[&size, &records])]);
        sent.push(client.send_body(0, version, 1, &body).expect("sends"));
    }
    for id in sent {
        assert_eq!(client.read_frame().expect("an answer").get_i32(), id);
    }
    let (_, records) = client.read_all(&topic, 0, 0);
    // Compressed batches are left out by this reader.
    let values: Vec<i32> = records
        .iter()
        .map(|r| String::from_utf8_lossy(r.value.as_deref().expect("a value")).parse().expect("n"))
        .collect();
    let expected: Vec<i32> = (0..40).filter(|n| n % 4 != 1).collect();
    assert_eq!(values, expected);
}

#[test]
fn messages_that_are_wrong_are_refused_and_nothing_whole_is_no_error() {
    let mut client = connect();
    let topic = create_topic(&mut client, "old-wrong", 1);
    let plain = |magic| Message::new(magic, "k", "v").bytes();
    let wrapped = |inner: &[u8]| Message::wrapping(1, inner, 0);
    let mut damaged = plain(1);
    *damaged.last_mut().expect("bytes") ^= 1;
    let cut = &plain(1)[..20];
    for (what, set, outcome) in [
        ("two formats", of(&[&plain(0), &plain(1)]), (87, -1)),
        ("a checksum", damaged.clone(), (2, -1)),
        ("the second's checksum", of(&[&plain(1), &damaged]), (2, -1)),
        ("an inner checksum", wrapped(&damaged), (2, -1)),
        ("two wrappers", wrapped(&plain(1)).repeat(2), (87, -1)),
        ("a wrapper and a plain one", of(&[&wrapped(&plain(1)), &plain(1)]), (87, -1)),
        ("another format within", wrapped(&plain(0)), (87, -1)),
        ("a wrapper within", wrapped(&wrapped(&plain(1))), (87, -1)),
        ("nothing within", wrapped(b""), (87, -1)),
        ("a size that is none", vec![0; 40], (2, -1)),
        ("nothing", Vec::new(), (0, -1)),
        ("nothing whole", cut.to_vec(), (0, -1)),
        ("one that is cut off", of(&[&plain(1), cut]), (0, 0)),
    ] {
        assert_eq!(produce(&mut client, 2, &topic, &set), outcome, "{what}");
    }
    assert_eq!(produce(&mut client, 2, "old-no-such-topic", &plain(1)), (3, -1));
    for (configs, set, code) in [
        (("cleanup.policy", "compact"), Message { key: None, ..Message::new(0, "", "v") }, 87),
        (("max.message.bytes", "100"), Message::new(1, "k", &"x".repeat(100)), 10),
        (("message.timestamp.before.max.ms", "1000"), Message::new(1, "k", "v"), 32),
    ] {
        let topic = create_topic_with(&mut client, "old-rules", 1, &[configs]);
        assert_eq!(produce(&mut client, 2, &topic, &set.bytes()), (code, -1), "{configs:?}");
    }
}

#[test]
fn old_consumers_read_messages_of_their_format() {
    let mut client = connect();
    let topic = create_topic(&mut client, "old-fetch", 1);
    let plain = Batch::of(vec![Record::keyed("k", "a").at(5), Record::value("b").at(7)]);
    assert_eq!(client.produce(&topic, 0, plain.bytes()).error_code, 0);
    let inner: Vec<u8> = (0..3)
        .flat_map(|offset| {
            Message { offset, timestamp: 10 + offset, ..Message::new(1, "k", "c") }.bytes()
        })
        .collect();
    assert_eq!(produce(&mut client, 2, &topic, &Message::wrapping(1, &inner, 2)), (0, 2));
    for version in 0..4 {
        let magic = u8::from(version > 1);
        let seen = |offset, timestamp, key: Option<&str>, value: &str| Seen {
            offset,
            magic,
            attributes: 0,
            timestamp: if magic == 0 { -1 } else { timestamp },
            key: key.map(str::to_owned),
            value: Some(value.to_owned()),
        };
        let all = [
            seen(0, 5, Some("k"), "a"),
            seen(1, 7, None, "b"),
            seen(2, 10, Some("k"), "c"),
            seen(3, 11, Some("k"), "c"),
            seen(4, 12, Some("k"), "c"),
        ];
        let mut get = |offset, max| fetch(&mut client, version, &topic, offset, max);
        assert_eq!(get(0, LARGE), (0, 5, all.to_vec()), "version {version}");
        assert_eq!(get(1, LARGE), (0, 5, all[1..].to_vec()), "from the midst of a batch");
        assert_eq!(get(3, LARGE), (0, 5, all[2..].to_vec()), "compressed ones come whole");
        assert_eq!(get(5, LARGE), (0, 5, Vec::new()), "the end");
        assert_eq!(get(6, LARGE), (1, -1, Vec::new()), "beyond it");
        // Apache Kafka gives nothing before version 3, and such a consumer never gets on.
        if version == 3 || Kind::selected() == Kind::Kelda {
            assert!(!get(0, 1).2.is_empty(), "one message at least");
        }
    }
    assert_eq!(fetch(&mut client, 2, "old-no-such-topic", 0, LARGE).0, 3);
    let topic = create_topic_with(&mut client, "old-zstd", 1, &[("compression.type", "zstd")]);
    assert_eq!(client.produce(&topic, 0, plain.bytes()).error_code, 0);
    assert_eq!(fetch(&mut client, 1, &topic, 0, LARGE).0, 76, "a codec that it does not know");
}

#[test]
fn the_leaders_time_is_told_where_the_format_has_one() {
    let mut client = connect();
    let configs = [("message.timestamp.type", "LogAppendTime")];
    let topic = create_topic_with(&mut client, "old-stamp", 1, &configs);
    let answer = client.produce(&topic, 0, Batch::value("v").bytes());
    let (_, _, seen) = fetch(&mut client, 2, &topic, 0, LARGE);
    assert_eq!((seen[0].attributes, seen[0].timestamp), (8, answer.log_append_time_ms));
    let (_, _, seen) = fetch(&mut client, 1, &topic, 0, LARGE);
    assert_eq!((seen[0].attributes, seen[0].timestamp), (0, -1));
}

#[test]
fn list_offsets_gives_where_segments_begin() {
    let mut client = connect();
    let configs = [("segment.bytes", "1048576")];
    let topic = create_topic_with(&mut client, "old-segments", 1, &configs);
    let mut ask_for = |topic: &str, time: i64, count: i32| {
        let body = one(topic, 0, &[&time.to_be_bytes(), &count.to_be_bytes()]);
        let mut answer = ask(&mut client, 2, 0, &of(&[&(-1_i32).to_be_bytes(), &body]));
        assert_eq!(the_one(&mut answer, topic), 0);
        let code = answer.get_i16();
        let offsets: Vec<i64> = (0..answer.get_i32()).map(|_| answer.get_i64()).collect();
        assert!(answer.is_empty());
        (code, offsets)
    };
    assert_eq!(ask_for(&topic, -1, 9), (0, vec![0]), "an empty log");
    let large = Batch::value(&"x".repeat(700_000)).bytes();
    let mut writer = connect();
    for offset in 0..3 {
        assert_eq!(writer.produce(&topic, 0, large.clone()).base_offset, offset);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let now = i64::try_from(now).expect("fits");
    for (time, count, offsets) in [
        (-1, 1, vec![3]),
        (-1, 9, vec![3, 2, 1, 0]),
        (-1, 0, vec![]),
        (-2, 1, vec![0]),
        (-2, 9, vec![0]),
        (now - 3_600_000, 9, vec![]),
        (now + 3_600_000, 2, vec![3, 2]),
    ] {
        assert_eq!(ask_for(&topic, time, count), (0, offsets), "{time} {count}");
    }
    assert_eq!(ask_for(&topic, -3, 1), (35, vec![]));
    assert_eq!(ask_for("old-no-such-topic", -1, 1), (3, vec![]));
}

#[test]
fn topics_are_made_and_deleted() {
    let mut client = connect();
    let name = unique("old-topic");
    let topic = |name: &str, partitions: i32| {
        let counts = of(&[&partitions.to_be_bytes(), &1_i16.to_be_bytes()]);
        let configs = array(&[of(&[&string("retention.ms"), &string("77")])]);
        of(&[&string(name), &counts, &array(&[]), &configs])
    };
    let wait = 30_000_i32.to_be_bytes();
    let mut create = |version: i16, name: &str, partitions, only_check: bool| {
        let mut body = of(&[&array(&[topic(name, partitions)]), &wait]);
        if version > 0 {
            body.push(u8::from(only_check));
        }
        let mut answer = ask(&mut client, 19, version, &body);
        assert_eq!((answer.get_i32(), take_string(&mut answer).as_deref()), (1, Some(name)));
        let outcome = (answer.get_i16(), (version > 0).then(|| take_string(&mut answer)));
        assert!(answer.is_empty());
        outcome
    };
    assert_eq!(create(1, &name, 2, true), (0, Some(None)));
    assert_eq!(create(0, &name, 2, false), (0, None));
    let exists = format!("Topic '{name}' already exists.");
    assert_eq!(create(1, &name, 2, false), (36, Some(Some(exists))));
    assert_eq!(create(0, "not a name", 1, false), (17, None));
    let described = client.metadata(9, &[&name], false);
    assert_eq!(described.topics[0].partitions.len(), 2);

    // Resource type 2 is a topic.
    let names = array(&[string("retention.ms"), string("segment.bytes")]);
    let resources = array(&[of(&[&[2], &string(&name), &names])]);
    let mut answer = ask(&mut client, 32, 0, &resources);
    assert_eq!((answer.get_i32(), answer.get_i32(), answer.get_i16()), (0, 1, 0));
    assert_eq!((take_string(&mut answer).as_deref(), answer.get_i8()), (Some(""), 2));
    assert_eq!(take_string(&mut answer).as_deref(), Some(&*name));
    let mut configs = Vec::new();
    for _ in 0..answer.get_i32() {
        let (key, value) = (take_string(&mut answer), take_string(&mut answer));
        let (read_only, is_default, sensitive) =
            (answer.get_i8(), answer.get_i8(), answer.get_i8());
        assert_eq!((read_only, sensitive), (0, 0));
        configs.push((key.expect("a name"), value.expect("a value"), is_default));
    }
    assert!(answer.is_empty());
    configs.sort();
    // Apache Kafka 3.9 calls nothing a default here.
    let is_default = i8::from(Kind::selected() == Kind::Kelda);
    let config = |name: &str, value: &str, default| (name.to_owned(), value.to_owned(), default);
    let expected =
        [config("retention.ms", "77", 0), config("segment.bytes", "1073741824", is_default)];
    assert_eq!(configs, expected);

    let names = array(&[string(&name), string("old-no-such-topic")]);
    let mut answer = ask(&mut client, 20, 0, &of(&[&names, &wait]));
    let mut outcomes: Vec<_> =
        (0..answer.get_i32()).map(|_| (take_string(&mut answer), answer.get_i16())).collect();
    outcomes.sort();
    assert_eq!(outcomes, [(Some("old-no-such-topic".to_owned()), 3), (Some(name), 0)]);
    assert!(answer.is_empty());
}

#[test]
fn offsets_are_committed_and_fetched() {
    let mut client = connect();
    let topic = create_topic(&mut client, "old-offsets", 1);
    let group = unique("old-group");
    let find = FindCoordinatorRequest::default().with_key(text(&group));
    let found =
        wait_for(Duration::from_secs(30), || (client.call(0, &find).error_code == 0).then_some(()));
    found.expect("a coordinator");
    let mut commit = |version: i16, topic: &str, offset: i64| {
        let member = of(&[&(-1_i32).to_be_bytes(), &string("")]);
        let time = (-1_i64).to_be_bytes();
        let is_newer = version > 0;
        let time: &[u8] = if is_newer { &time } else { &[] };
        let member: &[u8] = if is_newer { &member } else { &[] };
        let topics = one(topic, 0, &[&offset.to_be_bytes(), time, &string("note")]);
        let mut answer = ask(&mut client, 8, version, &of(&[&string(&group), member, &topics]));
        assert_eq!(the_one(&mut answer, topic), 0);
        answer.get_i16()
    };
    // A new coordinator is loading for a moment.
    let committed = wait_for(Duration::from_secs(30), || {
        let code = commit(1, &topic, 7);
        (!matches!(code, 14..=16)).then_some(code)
    });
    assert_eq!(committed, Some(0));
    assert_eq!(commit(1, "old-no-such-topic", 7), 3);
    // Version 0 meant ZooKeeper, which Apache Kafka 3.9 may lack. Kelda keeps these offsets for the group.
    let is_kelda = Kind::selected() == Kind::Kelda;
    assert_eq!(commit(0, &topic, 8), if is_kelda { 0 } else { 35 });
    let mut fetched = |version: i16, topic: &str| {
        let partitions = array(&[0_i32.to_be_bytes().to_vec()]);
        let topics = array(&[of(&[&string(topic), &partitions])]);
        let mut answer = ask(&mut client, 9, version, &of(&[&string(&group), &topics]));
        assert_eq!(the_one(&mut answer, topic), 0);
        (answer.get_i64(), take_string(&mut answer), answer.get_i16())
    };
    let note = |text: &str| Some(text.to_owned());
    assert_eq!(fetched(1, &topic), (if is_kelda { 8 } else { 7 }, note("note"), 0));
    assert_eq!(fetched(1, "old-no-such-topic"), (-1, note(""), 0));
    if is_kelda {
        assert_eq!(fetched(0, &topic), (8, note("note"), 0));
        // As Apache Kafka answered with ZooKeeper.
        assert_eq!(fetched(0, "old-no-such-topic"), (-1, note(""), 3));
    }
}

#[test]
fn ends_of_epochs_and_sizes_of_logs_are_told() {
    let mut client = connect();
    let topic = create_topic(&mut client, "old-epochs", 1);
    assert_eq!(client.produce(&topic, 0, Batch::value("v").bytes()).error_code, 0);
    for version in [0, 1] {
        for (epoch, end) in [(0, (0, 0, 1)), (7, (0, -1, -1))] {
            let body = one(&topic, 0, &[&i32::to_be_bytes(epoch)]);
            let mut answer = ask(&mut client, 23, version, &body);
            assert_eq!((answer.get_i32(), take_string(&mut answer)), (1, Some(topic.clone())));
            assert_eq!(answer.get_i32(), 1);
            let (code, partition) = (answer.get_i16(), answer.get_i32());
            let found = if version > 0 { answer.get_i32() } else { end.1 };
            assert_eq!((partition, (code, found, answer.get_i64())), (0, end), "{version} {epoch}");
            assert!(answer.is_empty());
        }
    }
    let partitions = array(&[0_i32.to_be_bytes().to_vec()]);
    let topics = array(&[of(&[&string(&topic), &partitions])]);
    let mut answer = ask(&mut client, 35, 0, &topics);
    assert_eq!((answer.get_i32(), answer.get_i32(), answer.get_i16()), (0, 1, 0));
    assert!(take_string(&mut answer).is_some_and(|path| path.starts_with('/')));
    assert_eq!(the_one(&mut answer, &topic), 0);
    let size = i64::try_from(Batch::value("v").bytes().len()).expect("small");
    assert_eq!((answer.get_i64(), answer.get_i64(), answer.get_i8()), (size, 0, 0));
    assert!(answer.is_empty());
}

/// The body of a Fetch v3 request for the first two partitions of a topic.
fn fetch_two(topic: &str, max_bytes: i32) -> Vec<u8> {
    let partitions =
        [0_i32, 1].map(|index| of(&[&index.to_be_bytes(), &[0; 8], &max_bytes.to_be_bytes()]));
    let head = [-1, 0, 1, max_bytes].map(i32::to_be_bytes).concat();
    of(&[&head, &array(&[of(&[&string(topic), &array(&partitions)])])])
}

#[test]
fn down_converted_messages_count_for_the_limit_and_the_quota() {
    let mut client = connect();
    let topic = create_topic_with(&mut client, "old-limits", 2, &[("compression.type", "gzip")]);
    // Each message gets a checksum, which does not compress.
    let batch = Batch::of((0..300).map(|at| Record::value("").at(at)).collect()).bytes();
    for partition in 0..2 {
        assert_eq!(client.produce(&topic, partition, batch.clone()).error_code, 0);
    }
    let full = ask(&mut client, 1, 3, &fetch_two(&topic, 1 << 20)).len();
    let limit = full * 3 / 4;
    let limited = ask(&mut client, 1, 3, &fetch_two(&topic, limit as i32)).len();
    // Kafka 3.9 applies the limit before the conversion, and so exceeds it.
    assert!(limited <= limit || Kind::selected() == Kind::Kafka, "{limited} of {limit} bytes");

    let name = unique("old-quota");
    super::quotas::alter(&mut client, "client-id", &name, "consumer_byte_rate", Some(100.0));
    let is_empty = || {
        let mut response = ask(&mut connect().named(&name), 1, 3, &fetch_two(&topic, 1 << 20));
        (response.get_i32() > 0 && response.get_i32() == 0).then_some(())
    };
    assert!(wait_for(Duration::from_secs(60), is_empty).is_some());
}

#[test]
fn up_converted_messages_must_fit_max_message_bytes() {
    let mut client = connect();
    let topic = create_topic_with(&mut client, "old-size", 1, &[("max.message.bytes", "1000")]);
    let mut message = of(&[&[0, 0], &(-1_i32).to_be_bytes(), &960_i32.to_be_bytes(), &[0; 960]]);
    let mut crc = flate2::Crc::new();
    crc.update(&message);
    message = of(&[&[0; 8], &974_i32.to_be_bytes(), &crc.sum().to_be_bytes(), &message]);
    assert!(message.len() < 1000);
    assert_eq!(produce(&mut client, 1, &topic, &message).0, 10);
}

/// The wait exceeds the client's timeout, so a broker that holds the request fails the test.
#[test]
fn an_idle_fetch_without_min_bytes_returns_at_once() {
    let mut client = connect();
    let topic = create_topic(&mut client, "old-idle", 1);
    assert_eq!(client.produce(&topic, 0, Batch::value("read").bytes()).error_code, 0);
    for version in 0..=3 {
        for min_bytes in [0, -1, i32::MIN] {
            let mut body = [-1, 600_000, min_bytes].map(i32::to_be_bytes).concat();
            if version == 3 {
                body.extend(LARGE.to_be_bytes());
            }
            body.extend(one(&topic, 0, &[&1_i64.to_be_bytes(), &LARGE.to_be_bytes()]));
            let response = ask(&mut client, 1, version, &body);
            let no_error_and_no_messages = of(&[&[0; 2], &1_i64.to_be_bytes(), &[0; 4]]);
            assert!(response.ends_with(&no_error_and_no_messages), "v{version}: {response:?}");
        }
    }
}
