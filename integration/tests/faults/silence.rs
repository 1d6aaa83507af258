//! A node keeps serving beside a blocked log reader, a pending commit or an unlucky topic name.

use std::io::{BufRead, BufReader};
use std::process::Command;

use anyhow::ensure;
use integration::harness::{
    Broker, Cluster, Kind, build_kelda, eventually, http, retry_write, spawn_bound,
};
use integration::wire::batch::Batch;
use integration::wire::requests::{produce_request, text};
use integration::wire::router::Router;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, create_named};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn a_blocked_standard_output_stalls_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(build_kelda());
    command.arg("serve").current_dir(&directory).env("KELDA_LOG", "info,broker::api=trace");
    for setting in [
        "listeners=PLAINTEXT://127.0.0.1:0",
        "kelda.admin.listener=127.0.0.1:0",
        "kelda.addresses.file=addresses",
    ] {
        command.args(["--override", setting]);
    }
    let mut broker = spawn_bound(&command).unwrap();
    let addresses =
        eventually(|| Ok(std::fs::read_to_string(directory.path().join("addresses"))?)).unwrap();
    let address = |prefix| addresses.lines().find_map(|it| it.strip_prefix(prefix)).unwrap();
    // Each request logs its client id.
    let mut client =
        Client::connect(address("listener.PLAINTEXT=")).unwrap().named(&"x".repeat(10_000));
    create_named(&mut client, "t", 1, &[]);
    for _ in 0..1_000 {
        assert_eq!(client.produce("t", 0, Batch::value("v").bytes()).error_code, 0);
    }
    let get = |path| http::get(address("admin=http://"), path).unwrap().body;
    assert_eq!(get("/healthz"), "ready\n");
    assert!(get("/metrics").lines().any(|it| {
        it.strip_prefix("kelda_log_lines_dropped_total ").is_some_and(|count| count != "0")
    }));
    let mut lines = BufReader::new(broker.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("dropped log lines")));
    (0..20).for_each(|_| assert!(client.metadata_has_brokers()));
    // The pipe is full again.
    kill_process(Pid::from_raw(address("pid=").parse().unwrap()).unwrap(), Signal::TERM).unwrap();
    assert!(broker.wait().unwrap().success());
}

#[test]
fn committed_offsets_stay_readable_behind_a_commit_that_cannot_complete() {
    let mut cluster =
        Cluster::start(&[("offsets.topic.num.partitions", "1"), ("min.insync.replicas", "3")]);
    let router = Router::new((1..=3).map(|id| cluster.node(id).address()).collect());
    cluster.create("t", 1, &[]);
    for group in ["busy", "quiet"] {
        retry_write(|| router.commit(group, "t", 7)).unwrap();
    }
    let leader = cluster.leader("__consumer_offsets", 0);
    cluster.node(leader % 3 + 1).stop();
    let router = Router::new(vec![cluster.node(leader).address()]);
    eventually(|| {
        ensure!(router.partition("__consumer_offsets", 0)?.isr_nodes.len() == 2);
        Ok(())
    })
    .unwrap();
    for (group, offset) in [("busy", 8), ("busy", 9), ("new", 1)] {
        router.commit(group, "t", offset).expect_err("the ISR is below its minimum");
    }
    for (group, expected) in [("busy", &[7][..]), ("quiet", &[7]), ("new", &[])] {
        let request =
            OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
        let response = cluster.node(leader).connect().call(7, &request);
        let offsets =
            Vec::from_iter(response.topics.iter().map(|it| it.partitions[0].committed_offset));
        assert_eq!((response.error_code, &offsets[..]), (0, expected), "{group}");
    }
}

#[test]
fn no_topic_name_blocks_a_system_topic() {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let (mut client, router) = (broker.connect(), Router::new(vec![broker.address()]));
    for name in ["t", "..transaction_state", "_.consumer.offsets"] {
        create_named(&mut client, name, 1, &[]);
    }
    retry_write(|| router.commit("g", "t", 0)).unwrap();
    let mut producer = Transactional::new(&mut client, "id", Generation::First);
    producer.write(&mut client, "t", 0, "v");
    producer.end(&mut client, true);
}

#[test]
fn a_leader_that_is_alone_in_its_isr_lists_what_it_has_acknowledged() {
    let mut cluster = Cluster::start(&[]);
    cluster.create("t", 1, &[("min.insync.replicas", "1")]);
    cluster.reassign("t", &[1, 2]);
    cluster.node(2).stop();
    let mut client = cluster.node(1).connect();
    let first = cluster.write("t", "first");
    for end in first + 2..first + 100 {
        client.call(9, &produce_request("t", 0, 1, Batch::value("v").bytes()));
        assert_eq!(client.list_offset(7, "t", 0, -1).offset, end);
    }
}
