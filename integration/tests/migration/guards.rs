//! What keeps a migration from failing silently.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use integration::harness::{
    Broker, Cluster, Kind, build_kelda, eventually, kafka_script, repository, retry_write, run,
};
use integration::wire::router::success;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{create_topic, set_topic_config};
use kafka_protocol::messages::ApiVersionsResponse;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::protocol::Encodable;

use crate::tools::operator::Operator;

const LIMIT: Duration = Duration::from_secs(120);

fn kelda(address: &str, arguments: &[&str]) -> Result<String> {
    run(Command::new(build_kelda()).args(arguments).args(["-b", address]), LIMIT)
}

#[test]
fn a_commit_whose_marker_cannot_be_written_is_logged_counted_and_listed() -> Result<()> {
    let mut cluster = Cluster::start(&[("transaction.state.log.num.partitions", "1")]);
    let router = cluster.router();
    let topic = cluster.create_topic("stuck", 1, &[]);
    let mut coordinator = eventually(|| router.coordinator(1, "payments"))?;
    let mut producer =
        Transactional::named(&mut coordinator, "payments", Generation::First, 600_000);
    assert_eq!(producer.add(&mut coordinator, 3, &[(&topic, &[0])]), [0]);
    retry_write(|| {
        let written = producer.produce(&mut router.leader(&topic, 0)?, 11, &topic, 0, "paid");
        success("Produce", written.error_code)
    })?;
    let own = cluster.leader("__transaction_state", 0);
    let address = cluster.node(own).address();
    assert_eq!(kelda(&address, &["txn", "hanging", "--older-than=0s"])?, "");

    set_topic_config(&mut coordinator, &topic, "min.insync.replicas", "3");
    let other = own % 3 + 1;
    cluster.node(other).stop();
    cluster.partition(&topic, 0, |it| it.isr_nodes.len() == 2).context("the ISR shrinks")?;
    assert_eq!(producer.end_at(&mut coordinator, 4, true).0, 0);
    let hanging = eventually(|| kelda(&address, &["txn", "hanging"]))?;
    assert!(hanging.contains("PrepareCommit") && hanging.contains("payments"), "{hanging}");
    let listed: serde_json::Value =
        serde_json::from_str(&kelda(&address, &["txn", "hanging", "--json"])?)?;
    assert_eq!(listed[0]["state"], "PrepareCommit", "{listed}");
    assert_eq!(listed[0]["topic"], topic, "{listed}");
    eventually(|| {
        let line = "NOT_ENOUGH_REPLICAS; transaction payments cannot complete";
        ensure!(cluster.node(own).has_logged(line));
        Ok(())
    })?;
    assert!(cluster.metric(own, "kelda_inter_node_persistent_failures")? >= 1.0);
    assert!(cluster.metric(own, "kelda_inter_node_request_failures_total")? >= 2.0);

    cluster.node(other).start_again();
    producer.wait_for_state(&mut coordinator, "CompleteCommit");
    assert_eq!(eventually(|| kelda(&address, &["txn", "hanging"]))?, "");
    Ok(())
}

/// Responds to ApiVersions with the Raft versions of Kafka 3.8, and keeps the connection open.
fn greet_as_kafka_3_8(mut stream: TcpStream) -> Result<()> {
    let mut start = [0; 12];
    stream.read_exact(&mut start)?;
    let rows = [(1, 16), (52, 0), (53, 0), (54, 0), (59, 0)];
    let rows = rows.map(|(key, max)| ApiVersion::default().with_api_key(key).with_max_version(max));
    let mut response = BytesMut::from(&start[8..]);
    ApiVersionsResponse::default().with_api_keys(rows.to_vec()).encode(&mut response, 1)?;
    stream.write_all(&[&u32::try_from(response.len())?.to_be_bytes(), &response[..]].concat())?;
    std::io::copy(&mut stream, &mut std::io::sink())?;
    Ok(())
}

#[test]
fn a_node_exits_if_the_controller_is_older_than_kafka_3_9() -> Result<()> {
    let old = TcpListener::bind("127.0.0.1:0")?;
    let voter = format!("2@{}", old.local_addr()?);
    std::thread::spawn(move || {
        for stream in old.incoming().flatten() {
            std::thread::spawn(|| greet_as_kafka_3_8(stream));
        }
    });
    let mut node = Broker::configured(Kind::Kelda, &[]);
    node.set("controller.quorum.voters", &format!("1@{},{voter}", node.controller()));
    node.spawn();
    assert_eq!(node.wait().code(), Some(1), "{}", node.log());
    let reason = "cannot join controller 2: the peer supports Vote v0 to v0";
    assert!(node.has_logged(reason), "{}", node.log());
    Ok(())
}

#[test]
fn the_check_lists_what_blocks_a_node() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let file = broker.settings().to_string_lossy().into_owned();
    let check = || kelda(&broker.address(), &["migrate", "check", &file, "--json"]);
    let report: serde_json::Value = serde_json::from_str(&check()?)?;
    assert_eq!((&report["blockers"], &report["steps"]), (&[0; 0].into(), &[0; 0].into()));

    let data = broker.data().display().to_string();
    broker.set("log.dirs", &format!("{data}/absent"));
    Operator::of(&broker.address()).says(4, &format!("migrate check {file}"), "was not checked")?;
    broker.set("log.dirs", &data);

    broker.set("authorizer.class.name", "com.example.RangerAuthorizer");
    let error = check().expect_err("a plug-in").to_string();
    assert!(error.contains("RangerAuthorizer") && error.contains("found 1 blocker"), "{error}");

    broker.set("authorizer.class.name", "");
    broker.set("node.id", "7");
    broker.set("controller.quorum.voters", &format!("7@{}", broker.controller()));
    let error = check().expect_err("another node").to_string();
    assert!(error.contains("no running node with node.id 7"), "{error}");
    assert!(error.contains("belongs to node 1 of cluster"), "{error}");
    Ok(())
}

#[test]
fn the_sample_properties_start_kafka_and_then_kelda() -> Result<()> {
    let mut node = Broker::configured(Kind::Kelda, &[]);
    let sample = fs::read_to_string(repository().join("docs/ops/server.properties"))?
        .replace("/var/lib/kelda", &node.data().to_string_lossy())
        .replace("#offsets.topic.", "offsets.topic.")
        .replace("#transaction.state.", "transaction.state.")
        .replace("localhost:9093", &node.controller())
        .replace("127.0.0.1:9092", &node.address());
    fs::write(node.settings(), sample + "kelda.admin.listener=\n")?;
    let mut format = kafka_script();
    format.args([
        "tool",
        "kafka.tools.StorageTool",
        "format",
        "-t",
        "5L6g3nShT-eMCtK--X86sw",
        "-c",
    ]);
    run(format.arg(node.settings()), LIMIT)?;

    node.become_kind(Kind::Kafka);
    node.start_again();
    let mut client = node.connect();
    let topic = create_topic(&mut client, "sample", 1);
    let mut producer = Transactional::new(&mut client, "sample", Generation::Second);
    producer.write(&mut client, &topic, 0, "from Kafka");
    producer.end(&mut client, true);
    node.stop();
    node.become_kind(Kind::Kelda);
    node.start_again();
    assert_eq!(node.connect().read_committed(&topic, 0), ["from Kafka"]);
    Ok(())
}
