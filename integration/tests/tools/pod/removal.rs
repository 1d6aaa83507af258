//! `kelda pod check-removal`.

use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::{Broker, Cluster, Kind, build_kelda, eventually, free_port_pair};
use integration::load::commit;
use integration::wire::create_named;
use integration::wire::requests::topic_name;
use kafka_protocol::messages::AlterPartitionReassignmentsRequest;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};

use crate::tools::input;

/// Waits until the command exits with `code` and prints `text`.
fn expect(address: &str, keep: i32, code: i32, text: &str) -> Result<()> {
    eventually(|| {
        let words = ["pod", "check-removal", "--keep", &keep.to_string(), "-b", address];
        let output = Command::new(build_kelda()).args(words).output()?;
        let printed = String::from_utf8([&output.stdout[..], &output.stderr].concat())?;
        ensure!(output.status.code() == Some(code) && printed.contains(text), "{output:?}");
        Ok(())
    })
}

#[test]
fn unreachable_brokers_leave_the_answer_unknown() -> Result<()> {
    let words = format!("pod check-removal --keep 3 --timeout 1 -b 127.0.0.1:{}", free_port_pair());
    let output = Command::new(build_kelda()).args(words.split(' ')).output()?;
    let says_why = String::from_utf8_lossy(&output.stderr).contains("the cluster is unavailable");
    assert!(output.status.code() == Some(5) && says_why, "{output:?}");
    Ok(())
}

#[test]
fn a_replica_that_is_being_added_counts_and_a_controller_does_not() -> Result<()> {
    let (mut cluster, _controller) = Cluster::start_apart(2, 1, &[]);
    let address = cluster.node(1).address();
    let topic = "--create --topic t --replica-assignment 1";
    input::run(&format!("kafka-topics {topic} --bootstrap-server {address}"), b"")?;
    expect(&address, 1, 6, "broker 1 holds 1 replica, including t-0")?;
    expect(&address, 2, 0, "No broker with an id of 2 or more")?;

    // The reassignment cannot complete while its target is down.
    cluster.node(2).stop();
    let partition = ReassignablePartition::default().with_replicas(Some(vec![2.into()]));
    let topic = ReassignableTopic::default().with_name(topic_name("t"));
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response = cluster.node(1).connect().call(0, &request);
    assert_eq!(response.responses[0].partitions[0].error_code, 0, "{response:?}");
    expect(&address, 2, 6, "kelda broker decommission 2 --execute")?;
    expect(&address, 3, 0, "No broker with an id of 3 or more")
}

#[test]
fn an_internal_topic_counts() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    create_named(&mut broker.connect(), "t", 1, &[]);
    commit(&mut broker.connect(), "g", "t", 0);
    expect(&broker.address(), 0, 6, "including __consumer_offsets-0")
}

#[test]
fn a_topic_that_the_caller_may_not_describe_fails_the_check() -> Result<()> {
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let broker = Broker::start_kind(Kind::Kelda, &settings);
    create_named(&mut broker.connect(), "t", 1, &[]);
    let address = broker.address();
    input::run(
        &format!("kelda acl deny ANONYMOUS --topic t --operation describe -b {address}"),
        b"",
    )?;
    expect(&address, 0, 1, "needs DESCRIBE on every topic, including t")
}
