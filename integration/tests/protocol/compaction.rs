//! Compaction: O89 and O113, as consumers and producers see them. O102 needs offsets that no test appends: it is a unit test.

use std::time::Duration;

use integration::harness::{Broker, wait_for};
use integration::wire::batch::{Batch, Header, Record, now_ms};
use integration::wire::requests::{text, topic_name};
use integration::wire::{Client, create_topic_with, set_topic_config, unique};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, InitProducerIdRequest, OffsetCommitRequest, ProducerId};

use super::members::{committed, wait_for_coordinator};

const LIMIT: Duration = Duration::from_secs(60);
const HOUR_MS: i64 = 3_600_000;

/// A broker that looks for dirty logs all the time.
fn start() -> Broker {
    Broker::start(&[("log.cleaner.backoff.ms", "100")])
}

/// A compacted topic that begins a segment when a record is a second newer than its first.
fn compacted(client: &mut Client, name: &str, configs: &[(&str, &str)]) -> String {
    let usual =
        [("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0")];
    let is_told = |name: &str| configs.iter().any(|(own, _)| *own == name);
    let usual = usual.iter().filter(|(name, _)| !is_told(name));
    create_topic_with(client, name, 1, &usual.chain(configs).copied().collect::<Vec<_>>())
}

struct Writer {
    topic: String,
    /// Of the next segment.
    time: i64,
}

impl Writer {
    fn put(&self, client: &mut Client, key: &str, value: Option<&str>) -> i64 {
        let record = Record { value: value.map(Into::into), ..Record::keyed(key, "") };
        self.send(client, &Batch::of(vec![record.at(self.time)]))
    }

    fn send(&self, client: &mut Client, batch: &Batch) -> i64 {
        let answer = client.produce(&self.topic, 0, batch.bytes());
        assert_eq!(answer.error_code, 0, "{answer:?}");
        answer.base_offset
    }

    /// Begins a new segment, so that all before can be compacted.
    fn roll(&mut self, client: &mut Client) {
        self.time += 2000;
        self.put(client, "roll", Some("x"));
    }

    /// `key=value@offset` without the records that rolled segments.
    fn read(&self, client: &mut Client) -> Vec<String> {
        let start = client.list_offset(7, &self.topic, 0, -2).offset;
        let (_, records) = client.read_all(&self.topic, 0, start);
        let text = |bytes: &Option<Vec<u8>>| match bytes {
            Some(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            None => "-".to_owned(),
        };
        let line = |r: &Record| format!("{}={}@{}", text(&r.key), text(&r.value), r.offset);
        records.iter().map(line).filter(|line| !line.starts_with("roll")).collect()
    }

    fn becomes(&self, client: &mut Client, expected: &[&str]) {
        let mut last = Vec::new();
        let reached = wait_for(LIMIT, || {
            last = self.read(client);
            (last == expected).then_some(())
        });
        assert!(reached.is_some(), "{last:?} instead of {expected:?}");
    }
}

#[test]
fn o113_deletes_are_seen_for_their_time_and_keys_do_not_come_back() {
    let mut broker = start();
    let mut client = broker.connect();
    let topic = compacted(&mut client, "o113", &[("delete.retention.ms", "3000")]);
    let mut writer = Writer { topic, time: now_ms() - HOUR_MS };
    writer.put(&mut client, "a", Some("1"));
    writer.put(&mut client, "b", Some("1"));
    writer.put(&mut client, "a", None);
    let before = std::time::Instant::now();
    writer.roll(&mut client);
    // The delete is an hour old by its own time, and seen all the same.
    writer.becomes(&mut client, &["b=1@1", "a=-@2"]);
    // Every new segment has the log compacted again.
    let gone = wait_for(LIMIT, || {
        writer.roll(&mut client);
        (writer.read(&mut client) == ["b=1@1"]).then(|| before.elapsed())
    });
    let after = gone.expect("a tombstone goes in the end");
    assert!(after >= Duration::from_secs(3), "gone after {after:?}");
    broker.kill();
    broker.start_again();
    let mut client = broker.connect();
    writer.becomes(&mut client, &["b=1@1"]);
}

#[test]
fn o89_a_producer_goes_on_after_its_records_were_compacted_away() {
    let mut broker = start();
    let mut client = broker.connect();
    let topic = compacted(&mut client, "o89", &[("delete.retention.ms", "1000")]);
    let mut writer = Writer { topic, time: now_ms() - HOUR_MS };
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1);
    let id = wait_for(LIMIT, || {
        let answer = client.call(4, &request);
        (answer.error_code == 0).then_some(answer.producer_id.0)
    });
    let id = id.expect("a producer id");
    let time = writer.time;
    let mine = |sequence: i32| {
        let records = ["1", "2"].map(|value| Record::keyed("k", value).at(time));
        Batch::of(records.to_vec()).from_producer(id, 0, sequence)
    };
    assert_eq!(writer.send(&mut client, &mine(0)), 0);
    assert_eq!(writer.send(&mut client, &mine(2)), 2);
    writer.put(&mut client, "k", Some("newer"));
    writer.roll(&mut client);
    writer.becomes(&mut client, &["k=newer@4"]);
    let (headers, _) = client.read_all(&writer.topic, 0, 0);
    let empty: Vec<&Header> = headers.iter().filter(|header| header.records_count == 0).collect();
    assert_eq!(empty.len(), 1, "{headers:?}");
    assert_eq!((empty[0].base_offset, empty[0].last_offset_delta), (2, 1));

    // Offsets that are gone read on at the next record.
    for from in 0..=4 {
        let (_, records) = client.read_all(&writer.topic, 0, from);
        assert_eq!(records[0].offset, 4, "from {from}");
    }
    assert_eq!(
        client.list_offset(7, &writer.topic, 0, -2).offset,
        0,
        "the log begins where it did"
    );

    broker.kill();
    broker.start_again();
    let mut client = broker.connect();
    let led = wait_for(LIMIT, || {
        (client.list_offset(7, &writer.topic, 0, -1).error_code == 0).then_some(())
    });
    assert!(led.is_some());
    assert_eq!(writer.send(&mut client, &mine(2)), 2, "sent again, it is a duplicate");
    let gap = client.produce(&writer.topic, 0, mine(8).bytes());
    assert_eq!(gap.error_code, 45, "OUT_OF_ORDER_SEQUENCE_NUMBER: {gap:?}");
    assert_eq!(writer.send(&mut client, &mine(4)), 6);
}

#[test]
fn young_records_are_safe_for_min_compaction_lag() {
    let broker = start();
    let mut client = broker.connect();
    let two_hours = (2 * HOUR_MS).to_string();
    let topic = compacted(&mut client, "min-lag", &[("min.compaction.lag.ms", &two_hours)]);
    let mut writer = Writer { topic, time: now_ms() - 3 * HOUR_MS };
    writer.put(&mut client, "a", Some("1"));
    writer.put(&mut client, "a", Some("2"));
    writer.time = now_ms() - HOUR_MS;
    writer.put(&mut client, "a", Some("3"));
    writer.put(&mut client, "a", Some("4"));
    writer.roll(&mut client);
    writer.becomes(&mut client, &["a=2@1", "a=3@2", "a=4@3"]);
    set_topic_config(&mut client, &writer.topic, "min.compaction.lag.ms", "0");
    writer.becomes(&mut client, &["a=4@3"]);
}

#[test]
fn a_log_is_compacted_when_it_is_dirty_enough_or_its_records_have_waited_too_long() {
    let broker = start();
    let mut client = broker.connect();
    let ratio = ("min.cleanable.dirty.ratio", "0.7");
    let topics = [
        compacted(&mut client, "eager", &[]),
        compacted(&mut client, "ratio", &[ratio]),
        compacted(&mut client, "max-lag", &[ratio, ("max.compaction.lag.ms", "1000")]),
    ];
    let mut writers = topics.map(|topic| Writer { topic, time: now_ms() - HOUR_MS });
    for writer in &mut writers {
        writer.put(&mut client, "a", Some("1"));
        writer.put(&mut client, "a", Some("2"));
        writer.put(&mut client, "roll-large", Some(&"x".repeat(10_000)));
        writer.roll(&mut client);
        writer.becomes(&mut client, &["a=2@1"]);
        writer.put(&mut client, "a", Some("3"));
        writer.roll(&mut client);
    }
    let [eager, ratio, max_lag] = writers;
    eager.becomes(&mut client, &["a=3@4"]);
    max_lag.becomes(&mut client, &["a=3@4"]);
    assert_eq!(ratio.read(&mut client), ["a=2@1", "a=3@4"], "most of it is clean");
    set_topic_config(&mut client, &ratio.topic, "min.cleanable.dirty.ratio", "0");
    ratio.becomes(&mut client, &["a=3@4"]);
}

#[test]
fn a_log_can_be_compacted_and_lose_what_is_old() {
    let broker = start();
    let mut client = broker.connect();
    let configs = [
        ("cleanup.policy", "compact,delete"),
        ("retention.ms", &(5 * HOUR_MS).to_string()),
        ("min.cleanable.dirty.ratio", "1"),
    ];
    let topic = compacted(&mut client, "both", &configs);
    let mut writer = Writer { topic, time: now_ms() - 10 * HOUR_MS };
    writer.put(&mut client, "a", Some("1"));
    writer.put(&mut client, "b", Some("1"));
    writer.time = now_ms() - HOUR_MS;
    writer.put(&mut client, "a", Some("2"));
    writer.put(&mut client, "a", Some("3"));
    writer.roll(&mut client);
    let is_gone =
        wait_for(LIMIT, || (client.list_offset(7, &writer.topic, 0, -2).offset == 2).then_some(()));
    assert!(is_gone.is_some(), "what is old goes");
    assert_eq!(writer.read(&mut client), ["a=2@2", "a=3@3"]);
    set_topic_config(&mut client, &writer.topic, "min.cleanable.dirty.ratio", "0");
    writer.becomes(&mut client, &["a=3@3"]);
}

#[test]
fn committed_offsets_survive_the_compaction_of_their_log() {
    let mut broker = Broker::start(&[
        ("log.cleaner.backoff.ms", "100"),
        ("log.cleaner.min.cleanable.ratio", "0.01"),
        ("offsets.topic.num.partitions", "1"),
        ("offsets.topic.segment.bytes", "1048576"),
    ]);
    let mut client = broker.connect();
    let topic = create_topic_with(&mut client, "offsets", 1, &[]);
    let (often, once) = (unique("often"), unique("once"));
    let commit = |client: &mut Client, group: &str, offset: i64| {
        let partition = OffsetCommitRequestPartition::default()
            .with_committed_offset(offset)
            .with_committed_metadata(Some(text(&"m".repeat(4000))));
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(&topic))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let answer = client.call(8, &request);
        assert_eq!(answer.topics[0].partitions[0].error_code, 0, "{answer:?}");
    };
    wait_for_coordinator(&mut client, &often);
    commit(&mut client, &once, 7);
    // Two segments and a half.
    (0..650).for_each(|offset| commit(&mut client, &often, offset));
    let cleaned =
        wait_for(LIMIT, || broker.cleaned_to("__consumer_offsets").filter(|to| *to > 260));
    assert!(cleaned.is_some(), "{:?}", broker.cleaned_to("__consumer_offsets"));
    broker.kill();
    broker.start_again();
    let mut client = broker.connect();
    wait_for_coordinator(&mut client, &often);
    assert_eq!(committed(&mut client, &often, &topic), 649);
    assert_eq!(committed(&mut client, &once, &topic), 7);
    commit(&mut client, &often, 650);
    assert_eq!(committed(&mut client, &often, &topic), 650);
}
