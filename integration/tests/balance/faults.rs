//! Commands that meet a hung broker, a changing cluster or missing permissions.

use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::{Cluster, Kind, build_kelda, eventually, spawn_bound};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::rig::{ANY_DISK, Rig, TOPIC};

/// With this setting and a tiny throttle, no move of a filled partition completes.
const TINY_FETCHES: (&str, &str) = ("replica.fetch.max.bytes", "1");

/// Waits until a command fails with this text.
fn await_refusal(rig: &Rig, words: &str, text: &str) -> Result<()> {
    eventually(|| {
        let (code, output, error) = rig.outcome(words)?;
        ensure!(code == Some(1) && error.contains(text), "{output}{error}");
        Ok(())
    })
}

#[test]
fn a_command_leaves_a_bootstrap_server_that_hangs() -> Result<()> {
    let mut rig = Rig::start(4, &[TINY_FETCHES]);
    rig.cluster.node(4).start_again();
    rig.await_brokers(4);
    assert_eq!(rig.configure(4, "kelda.maintenance", Some("true")), 0);
    rig.create(&[&[1, 2][..]; 3], &[])?;
    rig.fill(3)?;
    let mut command = Command::new(build_kelda());
    let words = format!("cluster rebalance {ANY_DISK} --execute --throttle 1 --timeout 8");
    command.args(words.split(' ')).args(["-b", &rig.cluster.node(4).address()]);
    let command = spawn_bound(&command)?;
    rig.await_reassignments(2)?;
    rig.cluster.node(4).freeze();
    // Without throttled replicas, the moves complete.
    rig.text(&format!(
        "topic alter {TOPIC} --delete-config leader.replication.throttled.replicas \
         --delete-config follower.replication.throttled.replicas"
    ))?;
    let output = command.wait_with_output()?;
    let servers = [4, 1].map(|id| rig.cluster.node(id).address()).join(",");
    let list = Command::new(build_kelda()).args(["topic", "list", "-b", &servers]).output()?;
    rig.cluster.node(4).thaw();
    assert!(String::from_utf8(list.stdout)?.contains(TOPIC), "the second server must be used");
    assert!(output.status.success(), "{}", String::from_utf8(output.stderr)?);
    Ok(())
}

#[test]
fn a_topic_that_is_created_again_is_planned_again() -> Result<()> {
    let mut rig = Rig::start(3, &[TINY_FETCHES]);
    rig.create(&[&[1, 2][..]; 6], &[])?;
    rig.fill(6)?;
    let command = rig.spawn(&format!("cluster rebalance {ANY_DISK} --execute --throttle 1"))?;
    rig.await_reassignments(4)?;
    // The command must not observe the cluster without the topic.
    kill_process(Pid::from_child(&command), Signal::STOP)?;
    rig.router().delete(TOPIC)?;
    rig.await_reassignments(0)?;
    rig.create(&[&[1, 2][..]; 6], &[])?;
    kill_process(Pid::from_child(&command), Signal::CONT)?;
    let output = command.wait_with_output()?;
    assert!(output.status.success(), "{}", String::from_utf8(output.stderr)?);
    eventually(|| {
        ensure!(rig.counts()?.into_values().eq([(4, 2); 3]), "{:?}", rig.counts());
        Ok(())
    })
}

#[test]
fn a_cordoned_broker_in_maintenance_counts_as_stopped() -> Result<()> {
    let mut rig = Rig::start(3, &[]);
    rig.create(&[&[1, 2, 3]], &[("min.insync.replicas", "2")])?;
    assert_eq!(rig.configure(2, "cordoned.log.dirs", Some("*")), 0);
    rig.text("broker maintenance 2 --execute")?;
    await_refusal(&rig, "broker maintenance 3", "min.insync.replicas is 2")
}

#[test]
fn commands_refuse_to_ignore_topics_that_they_may_not_describe() -> Result<()> {
    let settings = [
        TINY_FETCHES,
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    // Several voters would have to be super users, and the commands have the same principal.
    let mut rig = Rig { cluster: Cluster::start_pair(Kind::Kelda, Kind::Kelda, &settings) };
    rig.await_brokers(2);
    rig.router().create(TOPIC, &[&[1][..]; 4], &[])?;
    rig.fill(4)?;
    let mut command = rig.spawn(&format!("cluster rebalance {ANY_DISK} --execute --throttle 1"))?;
    rig.await_reassignments(2)?;
    command.kill()?;
    command.wait()?;

    rig.text(&format!("acl allow ANONYMOUS --topic {TOPIC} --operation describe"))?;
    // A cancellation that is still authorized would end the moves, so it comes second.
    for words in ["broker maintenance 1", "cluster rebalance --cancel"] {
        await_refusal(&rig, words, "needs DESCRIBE_CONFIGS on every topic")?;
    }
    assert!(rig.throttles()?.contains(&"1 leader.replication.throttled.rate".to_owned()));

    rig.text(&format!("acl deny ANONYMOUS --topic {TOPIC} --operation describe"))?;
    for words in ["broker maintenance 1", "broker decommission 1", "cluster rebalance"] {
        await_refusal(&rig, words, "needs DESCRIBE on every topic")?;
    }
    let text = rig.text("broker maintenance 1 --cancel")?;
    assert!(text.contains("has left") && text.contains("the 4 partitions whose topics"), "{text}");
    Ok(())
}

#[test]
fn a_follower_of_a_static_quorum_stays_a_voter() -> Result<()> {
    let mut rig = Rig::start(3, &[]);
    let follower = if rig.cluster.controller() == 3 { 2 } else { 3 };
    let report = rig.json(&format!("broker decommission {follower} --execute {ANY_DISK}"))?;
    assert_eq!(report["drained_voters"], json!([follower]));
    Ok(())
}
