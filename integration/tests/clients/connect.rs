//! Stock Kafka Connect: two workers of which one is killed, and MirrorMaker 2 between Apache Kafka and the broker under test.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use integration::harness::{Broker, Kind, Program, free_port_pair, http, wait_for};
use integration::load::{commit, committed};
use integration::wire::batch::{Batch, Record};
use integration::wire::{Client, create_named};
use serde_json::{Value, json};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(180);
const TOPIC: &str = "numbers";
const PARTITIONS: i32 = 2;

const WORKER: &str = "
group.id=workers
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
offset.storage.partitions=2
status.storage.partitions=1
exactly.once.source.support=enabled
# Whoever was killed is soon missed.
session.timeout.ms=4000
heartbeat.interval.ms=500
scheduled.rebalance.max.delay.ms=0
";

fn tasks_of(worker: &str, connector: &str) -> Vec<Value> {
    let answer = http::get(worker, &format!("/connectors/{connector}/status"));
    let status: Option<Value> =
        answer.ok().and_then(|answer| serde_json::from_str(&answer.body).ok());
    status.and_then(|status| status["tasks"].as_array().cloned()).unwrap_or_default()
}

/// The workers of a connector's tasks that run.
fn workers_of(worker: &str, connector: &str) -> BTreeSet<String> {
    let running = tasks_of(worker, connector).into_iter().filter(|task| task["state"] == "RUNNING");
    running.map(|task| task["worker_id"].to_string()).collect()
}

/// Restarts the source tasks that have lost a race inside the Java producer.
///
/// Its sender thread looks for unsent batches before it locks the request queue. If it is preempted
/// there, EndTxn overtakes every record, and a broker must reject the commit of an empty transaction.
fn restart_after_early_commit(worker: &str) {
    for task in tasks_of(worker, "source") {
        let trace = task["trace"].as_str().unwrap_or_default();
        if trace.contains("Failed to flush offsets") && trace.contains("InvalidTxnStateException") {
            // The caller retries if a rebalance is in progress.
            let _ = http::post(worker, &format!("/connectors/source/tasks/{}/restart", task["id"]));
        }
    }
}

/// What the sink has written of a partition.
fn written(folder: &Path, partition: i32) -> String {
    fs::read_to_string(folder.join(format!("{TOPIC}-{partition}"))).unwrap_or_default()
}

#[test]
fn every_row_comes_once_though_a_worker_is_killed() {
    let broker = Broker::start(&[("group.min.session.timeout.ms", "1000")]);
    create_named(&mut broker.connect(), TOPIC, PARTITIONS, &[]);
    let folder = TempDir::with_prefix("kelda-connect-").expect("a temporary folder");
    let port = free_port_pair();
    let ports = [port, port + 1];
    let mut programs = ports.map(|port| {
        let file = folder.path().join(format!("{port}.properties"));
        let own = format!(
            "bootstrap.servers={}\nlisteners=http://127.0.0.1:{port}\n{WORKER}",
            broker.address()
        );
        fs::write(&file, own).expect("written");
        let log = folder.path().join(format!("{port}.log"));
        let class = "org.apache.kafka.connect.cli.ConnectDistributed";
        Program::start("connect", class, &[file.display().to_string()], log)
    });
    let [killed, worker] = ports.map(|port| format!("127.0.0.1:{port}"));
    let set = |connector: &str, settings: &Value| {
        let path = format!("/connectors/{connector}/config");
        let is_set = wait_for(LIMIT, || {
            let answer = http::put(&worker, &path, &settings.to_string()).ok()?;
            // Until they have formed a group they have no such page, and 409 while the group changes.
            [200, 201].contains(&answer.status).then_some(())
        });
        assert!(is_set.is_some(), "{connector} is not taken");
    };
    let source = |rows: &str| json!({ "connector.class": "Numbers", "tasks.max": "4", "topic": TOPIC, "rows": rows });
    let await_rows = |count: usize| {
        let rows =
            || (0..PARTITIONS).map(|p| written(folder.path(), p).lines().count()).sum::<usize>();
        let there = (0..LIMIT.as_secs() / 5).find_map(|_| {
            restart_after_early_commit(&worker);
            wait_for(Duration::from_secs(5), || (rows() >= count).then_some(()))
        });
        assert!(there.is_some(), "{} of {count} rows are written", rows());
    };
    set("source", &source("100"));
    set(
        "sink",
        &json!({
            "connector.class": "Lines", "tasks.max": "2", "topics": TOPIC, "folder": folder.path(),
            "consumer.override.isolation.level": "read_committed",
            "consumer.override.session.timeout.ms": "4000",
            "consumer.override.heartbeat.interval.ms": "500",
        }),
    );
    await_rows(400);
    let shared = wait_for(LIMIT, || {
        let is_shared = |connector| workers_of(&worker, connector).len() == 2;
        (is_shared("source") && is_shared("sink")).then_some(())
    });
    assert!(shared.is_some(), "each worker has tasks of both: {:?}", workers_of(&killed, "sink"));

    set("source", &source("1000"));
    let mut client = broker.connect();
    let begun =
        wait_for(LIMIT, || (client.list_offset(7, TOPIC, 0, -1).offset > 1_000).then_some(()));
    assert!(begun.is_some(), "the source goes on");
    programs[0].kill();
    await_rows(4_000);
    let mut rows = Vec::new();
    for partition in 0..PARTITIONS {
        let mut due = String::new();
        for record in client.committed_records(TOPIC, partition) {
            let row = String::from_utf8(record.value.expect("a row")).expect("text");
            due += &format!("{} {row}\n", record.offset);
            rows.push(row);
        }
        assert_eq!(written(folder.path(), partition), due);
    }
    rows.sort();
    let mut due: Vec<_> =
        (0..4).flat_map(|task| (0..1_000).map(move |row| format!("{task} {row}"))).collect();
    due.sort();
    assert_eq!(rows, due);
}

#[test]
fn mirror_maker_copies_from_and_to_apache_kafka() {
    let brokers = [("kafka", Broker::start_kind(Kind::Kafka, &[])), ("tested", Broker::start(&[]))];
    let mut settings = "
clusters=kafka,tested
kafka->tested.enabled=true
tested->kafka.enabled=true
topics=original
replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
offset.storage.partitions=2
status.storage.partitions=1
offset.lag.max=0
sync.group.offsets.enabled=true
sync.group.offsets.interval.seconds=1
emit.checkpoints.interval.seconds=1
"
    .to_owned();
    for (name, broker) in &brokers {
        settings += &format!("{name}.bootstrap.servers={}\n", broker.address());
        let mut client = broker.connect();
        create_named(&mut client, "original", PARTITIONS, &[]);
        for partition in 0..PARTITIONS {
            let records = (0..50).map(|n| Record::keyed(&n.to_string(), name).at(n));
            let answer =
                client.produce("original", partition, Batch::of(records.collect()).bytes());
            assert_eq!(answer.error_code, 0, "{answer:?}");
        }
        commit(&mut client, &format!("readers-of-{name}"), "original", 50);
    }
    let folder = TempDir::with_prefix("kelda-mirror-").expect("a temporary folder");
    let file = folder.path().join("mirror.properties");
    fs::write(&file, settings).expect("written");
    let class = "org.apache.kafka.connect.mirror.MirrorMaker";
    let log = folder.path().join("mirror.log");
    let _mirror = Program::start("mirror", class, &[file.display().to_string()], log);
    for ((name, source), (_, target)) in [(&brokers[0], &brokers[1]), (&brokers[1], &brokers[0])] {
        let (mut source, mut target) = (source.connect(), target.connect());
        let copy = format!("{name}.original");
        let end =
            |client: &mut Client, partition| client.list_offset(7, &copy, partition, -1).offset;
        let copied = wait_for(LIMIT, || {
            (0..PARTITIONS).all(|partition| end(&mut target, partition) == 50).then_some(())
        });
        assert!(copied.is_some(), "{copy} is not whole");
        for partition in 0..PARTITIONS {
            let (_, due) = source.read_all("original", partition, 0);
            assert_eq!(target.read_all(&copy, partition, 0).1, due, "{copy} {partition}");
        }
        let group = format!("readers-of-{name}");
        let there = wait_for(LIMIT, || (committed(&mut target, &group, &copy) == 50).then_some(()));
        assert!(there.is_some(), "{group}: {}", committed(&mut target, &group, &copy));
    }
}
