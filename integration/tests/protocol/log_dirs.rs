//! Partitions that move between the log directories of a broker (KIP-113), while they serve and over crashes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use integration::harness::damage::files_in;
use integration::harness::{Broker, Kind, skip, wait_for};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{text, topic_name};
use integration::wire::{Client, create_topic, create_topic_with};
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};

use super::broker_configs::set;

const LIMIT: Duration = Duration::from_secs(60);

/// A broker with the log directories `data` and `data2`.
fn broker() -> Broker {
    Broker::start_in(|folder| {
        let dirs = format!("{0}/data,{0}/data2", folder.display());
        fs::create_dir_all(folder.join("data2")).expect("made");
        // Several segments.
        vec![("log.dirs", dirs), ("log.segment.bytes", "1048576".to_owned())]
    })
}

fn path(broker: &Broker, name: &str) -> String {
    broker.data().with_file_name(name).display().to_string()
}

fn alter(client: &mut Client, path: &str, topic: &str, partition: i32) -> i16 {
    let topic = AlterReplicaLogDirTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let dir = AlterReplicaLogDir::default().with_path(text(path)).with_topics(vec![topic]);
    let answer = client.call(2, &AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]));
    answer.results[0].partitions[0].error_code
}

/// Names of the directories that have partition 0 of a topic, and whether as a copy under way.
fn places(client: &mut Client, topic: &str) -> BTreeMap<String, bool> {
    let answer = client.call(4, &DescribeLogDirsRequest::default().with_topics(None));
    let mut places = BTreeMap::new();
    for directory in &answer.results {
        let name = Path::new(&*directory.log_dir).file_name().expect("a name").to_string_lossy();
        let topics = directory.topics.iter().filter(|found| found.name == topic_name(topic));
        for partition in topics.flat_map(|topic| &topic.partitions) {
            places.insert(name.to_string(), partition.is_future_key);
        }
    }
    places
}

fn other(place: &str) -> &'static str {
    if place == "data" { "data2" } else { "data" }
}

/// Where partition 0 of a topic is, once it is in one place.
fn settled(broker: &Broker, topic: &str) -> String {
    let place = wait_for(LIMIT, || {
        let places = places(&mut broker.connect(), topic);
        (places.len() == 1 && places.values().all(|future| !future)).then_some(places)
    });
    place.expect("it settles").into_keys().next().expect("one")
}

/// Waits until partition 0 of a topic is only in this directory, and is served.
fn await_place(client: &mut Client, topic: &str, place: &str) {
    let expected = BTreeMap::from([(place.to_owned(), false)]);
    wait_for(LIMIT, || (places(client, topic) == expected).then_some(())).expect("it moves");
}

fn fill(client: &mut Client, topic: &str, batches: usize) {
    let value = "v".repeat(10_000);
    for _ in 0..batches {
        let batch = Batch::of((0..10).map(|_| Record::value(&value)).collect()).bytes();
        assert_eq!(client.produce(topic, 0, batch).error_code, 0);
    }
}

#[test]
fn a_partition_moves_while_it_is_written_to() {
    let broker = broker();
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "moves", 1);
    fill(&mut client, &topic, 100);
    let from = settled(&broker, &topic);
    let to = other(&from);
    assert_eq!(alter(&mut client, &path(&broker, &from), &topic, 0), 0, "it is there");
    assert_eq!(alter(&mut client, &path(&broker, to), &topic, 0), 0);
    // As many as it takes. For a moment it may be closed: producers try again.
    let mut written = 1_000;
    let one = Batch::of(vec![Record::value("more")]).bytes();
    let moved = wait_for(LIMIT, || {
        let answer = client.produce(&topic, 0, one.clone());
        assert!(matches!(answer.error_code, 0 | 6), "{answer:?}");
        if answer.error_code == 0 {
            assert_eq!(answer.base_offset, written, "each offset once");
            written += 1;
        }
        (places(&mut client, &topic) == BTreeMap::from([(to.to_owned(), false)])).then_some(())
    });
    moved.expect("it moves");
    fill(&mut client, &topic, 1);
    let count = usize::try_from(written).expect("positive") + 10;
    assert_eq!(client.read_all(&topic, 0, 0).1.len(), count);
    let old = broker.data().with_file_name(&from).join(format!("{topic}-0"));
    wait_for(LIMIT, || (!old.exists()).then_some(())).expect("what it left is removed");
}

#[test]
fn a_move_keeps_to_its_rate_and_hears_of_another() {
    let broker = broker();
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "slow", 1);
    fill(&mut client, &topic, 150);
    let from = settled(&broker, &topic);
    let to = other(&from);
    let rate = "replica.alter.log.dirs.io.max.bytes.per.second";
    set(&mut client, "1", rate, "1000");
    assert_eq!(alter(&mut client, &path(&broker, to), &topic, 0), 0);
    let is_there = |client: &mut Client| {
        (places(client, &topic) == BTreeMap::from([(to.to_owned(), false)])).then_some(())
    };
    // All of it would take hours.
    assert!(wait_for(Duration::from_secs(5), || is_there(&mut client)).is_none());
    set(&mut client, "1", rate, "1000000000");
    wait_for(LIMIT, || is_there(&mut client)).expect("it goes on");
}

#[test]
fn retries_are_recognised_after_a_move() {
    let broker = broker();
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "retried", 1);
    let send = |client: &mut Client| {
        let responses = [0, 1, 2, 3, 4].map(|sequence| {
            let batch = Batch::value("once").from_producer(77, 0, sequence);
            client.produce(&topic, 0, batch.bytes())
        });
        responses.map(|response| (response.error_code, response.base_offset))
    };
    let first = send(&mut client);
    // More than a start reads to find earlier batches.
    fill(&mut client, &topic, 60);
    let to = other(&settled(&broker, &topic));
    assert_eq!(alter(&mut client, &path(&broker, to), &topic, 0), 0);
    await_place(&mut client, &topic, to);
    assert_eq!(send(&mut client), first);
}

#[test]
fn compaction_during_a_move_brings_no_deleted_key_back() {
    let broker = broker();
    let mut client = broker.connect();
    let rate = "replica.alter.log.dirs.io.max.bytes.per.second";
    set(&mut client, "1", rate, "1");
    set(&mut client, "1", "log.cleaner.backoff.ms", "50");
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "1"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let [moved, control] =
        ["moved", "control"].map(|name| create_topic_with(&mut client, name, 1, &configs));
    let filler = Record::keyed("filler", &"v".repeat(600_000));
    let write = |client: &mut Client, record: &Record| {
        for topic in [&moved, &control] {
            let batch = Batch::of(vec![record.clone().at(now_ms())]).bytes();
            assert_eq!(client.produce(topic, 0, batch).error_code, 0);
        }
    };
    let last_value = |client: &mut Client, topic: &str| {
        let mut records = client.read_all(topic, 0, 0).1.into_iter();
        records.rfind(|it| it.key.as_deref() == Some(b"deleted")).map(|it| it.value)
    };
    write(&mut client, &Record::keyed("deleted", "value"));
    // The segment rolls, so the copy takes the first one and then waits for its rate.
    (0..2).for_each(|_| write(&mut client, &filler));
    let to = other(&settled(&broker, &moved));
    assert_eq!(alter(&mut client, &path(&broker, to), &moved, 0), 0);
    let has_begun = || {
        let files = files_in(Path::new(&path(&broker, to)));
        let mut copies = files.iter().filter(|it| it.to_string_lossy().contains("-future"));
        let has_value = |bytes: Vec<u8>| bytes.windows(5).any(|it| it == b"value");
        copies.any(|file| fs::read(file).is_ok_and(has_value)).then_some(())
    };
    wait_for(LIMIT, has_begun).expect("the copy has the value");
    write(&mut client, &Record { value: None, ..Record::keyed("deleted", "") });
    let compacted = wait_for(LIMIT, || {
        write(&mut client, &filler);
        last_value(&mut client, &control).is_none().then_some(())
    });
    compacted.expect("compaction removes the tombstone of a partition that stays");
    assert_eq!(last_value(&mut client, &moved), Some(None), "the tombstone waits for the move");
    set(&mut client, "1", rate, "1000000000");
    await_place(&mut client, &moved, to);
    assert_eq!(last_value(&mut client, &moved).flatten(), None);
}

#[test]
fn moves_that_cannot_be() {
    let broker = broker();
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "stays", 1);
    for (dir, topic, partition, due) in [
        ("/nowhere".to_owned(), &*topic, 0, 57),
        ("data2".to_owned(), &*topic, 0, 57),
        (path(&broker, "data2"), &*topic, 1, 3),
        (path(&broker, "data2"), "no-such-topic", 0, 3),
    ] {
        assert_eq!(alter(&mut client, &dir, topic, partition), due, "{dir} {topic}-{partition}");
    }
}

#[test]
fn a_move_survives_crashes_and_loses_nothing() {
    let mut broker = broker();
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "crash", 1);
    fill(&mut client, &topic, 300);
    let from = settled(&broker, &topic);
    let to = other(&from);
    assert_eq!(alter(&mut client, &path(&broker, to), &topic, 0), 0);
    broker.kill();
    broker.start_again();
    // It goes on where there was a copy; where there was none yet, nothing is left of the wish.
    let place = settled(&broker, &topic);
    assert!(place == from || place == to);
    assert_eq!(broker.connect().read_all(&topic, 0, 0).1.len(), 3_000);
    assert_eq!(alter(&mut broker.connect(), &path(&broker, to), &topic, 0), 0);
    wait_for(LIMIT, || (settled(&broker, &topic) == to).then_some(())).expect("it moves");
    assert_eq!(broker.connect().read_all(&topic, 0, 0).1.len(), 3_000);
}

/// The moment between the copy's new name and the metadata that says so.
#[test]
fn of_two_whole_copies_the_one_that_the_metadata_names_counts() {
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let mut broker = broker();
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "twice", 1);
    fill(&mut client, &topic, 3);
    let place = settled(&broker, &topic);
    broker.kill();
    let name = format!("{topic}-0");
    let right = broker.data().with_file_name(&place).join(&name);
    let wrong = broker.data().with_file_name(other(&place)).join(&name);
    fs::create_dir(&wrong).expect("made");
    fs::copy(right.join("partition.metadata"), wrong.join("partition.metadata")).expect("copied");
    broker.start_again();
    assert_eq!(settled(&broker, &topic), place);
    assert_eq!(broker.connect().read_all(&topic, 0, 0).1.len(), 30);
    wait_for(LIMIT, || (!wrong.exists()).then_some(())).expect("the other one is removed");
}
