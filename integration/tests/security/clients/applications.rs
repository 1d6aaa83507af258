//! Kafka Streams and Kafka Connect with exactly-once semantics, over SASL_SSL and with only the ACLs
//! that they need. `docs/security.md` lists the same ACLs.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use integration::harness::{Program, free_port_pair, http, wait_for};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::create_named;
use serde_json::json;

use super::rig::{Rig, properties};

const LIMIT: Duration = Duration::from_secs(240);

fn assert_nothing_was_denied(program: &Program) {
    let log = program.log();
    assert!(!log.contains("AuthorizationException") && !log.contains("AUTHORIZATION_FAILED"));
}

fn streams_counts_words(protocol: &str) {
    let rig = Rig::start(&[("group.streams.initial.rebalance.delay.ms", "0")]);
    let mut client = rig.broker.connect();
    for topic in ["app-lines", "app-replies", "app-results"] {
        create_named(&mut client, topic, 1, &[]);
    }
    let lines = ["a b", "b c", "b"].map(|line| Record::keyed("speaker", line).at(now_ms()));
    assert_eq!(client.produce("app-lines", 0, Batch::of(lines.into()).bytes()).error_code, 0);
    let grants = [
        "-o read --topic app-lines --topic app-replies --group app",
        "-o write --topic app-results",
        // The repartition and changelog topics. Streams deletes consumed repartition records.
        "-o create,read,write,delete,describe-configs --topic app-KSTREAM- --prefixed",
        "-o write --transactional-id app- --prefixed",
    ];
    rig.add_user("app", &grants);
    let own = format!(
        "words\napplication.id=app\ngroup.protocol={protocol}\nstate.dir={}\n\
         processing.guarantee=exactly_once_v2\n{}",
        rig.path("state"),
        properties(&rig.scram("app"))
    );
    let arguments: Vec<_> = own.lines().map(str::to_owned).collect();
    let application = Program::start("streams", "Application", &arguments, rig.path("log").into());
    let results = wait_for(LIMIT, || {
        Some(client.committed_records("app-results", 0)).filter(|results| results.len() >= 5)
    });
    let mut counts: BTreeMap<String, String> = BTreeMap::new();
    for record in results.expect("a result for each word") {
        let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes.expect("bytes")).expect("text");
        counts.entry(text(record.key)).or_default().push_str(&text(record.value));
    }
    assert_eq!(json!(counts), json!({"words a": "1", "words b": "123", "words c": "1"}));
    assert_nothing_was_denied(&application);
}

#[test]
fn streams_in_the_classic_protocol() {
    streams_counts_words("classic");
}

#[test]
fn streams_in_the_streams_protocol() {
    streams_counts_words("streams");
}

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
offset.storage.partitions=1
status.storage.partitions=1
exactly.once.source.support=enabled
consumer.isolation.level=read_committed
";

#[test]
fn connect_copies_each_row_once() {
    let rig = Rig::start(&[]);
    create_named(&mut rig.broker.connect(), "numbers", 1, &[]);
    let worker = [
        "-o read --group workers",
        "-o create,read,write,describe-configs --topic connect- --prefixed",
        "-o write --transactional-id connect-cluster-workers",
    ];
    rig.add_user("worker", &worker);
    let connectors = [
        "-o read,write --topic numbers --topic connect-offsets",
        "-o write --transactional-id workers-source- --prefixed",
        "-o read --group connect-sink",
    ];
    rig.add_user("connectors", &connectors);

    let rest = format!("127.0.0.1:{}", free_port_pair());
    let mut text = format!("listeners=http://{rest}{WORKER}{}", properties(&rig.scram("worker")));
    for client in ["producer", "consumer", "admin"] {
        for (name, value) in rig.scram("connectors") {
            text += &format!("{client}.{name}={value}\n");
        }
    }
    let (file, log) = (rig.write("worker.properties", &text), rig.path("log").into());
    let class = "org.apache.kafka.connect.cli.ConnectDistributed";
    let program = Program::start("connect", class, &[file], log);
    for (name, config) in [
        ("source", json!({"connector.class": "Numbers", "topic": "numbers", "rows": "50"})),
        ("sink", json!({"connector.class": "Lines", "topics": "numbers", "folder": rig.path("")})),
    ] {
        let is_created = wait_for(LIMIT, || {
            let path = format!("/connectors/{name}/config");
            let response = http::put(&rest, &path, &config.to_string()).ok()?;
            [200, 201].contains(&response.status).then_some(())
        });
        assert!(is_created.is_some(), "the worker does not accept the {name}");
    }
    let written = wait_for(LIMIT, || {
        // The Java producer can commit before it has sent a record: see `clients/connect.rs`.
        let status = http::get(&rest, "/connectors/source/status").ok()?.body;
        if status.contains("InvalidTxnStateException") {
            http::post(&rest, "/connectors/source/tasks/0/restart").ok()?;
        }
        let text = fs::read_to_string(rig.path("numbers-0")).ok()?;
        (text.matches('\n').count() >= 50).then_some(text)
    });
    let written = written.expect("the sink writes all rows");
    let rows: Vec<_> = written.lines().filter_map(|line| Some(line.split_once(' ')?.1)).collect();
    assert_eq!(rows, (0..50).map(|row| format!("0 {row}")).collect::<Vec<_>>());
    assert_nothing_was_denied(&program);
}
