//! No id is issued twice when `_schemas` loses records.

use std::fs;
use std::io::{Write, read_to_string};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::flip_bit;
use integration::harness::registry::{Registry, TOPIC};
use integration::harness::{build_kelda, eventually, retry_write, run};
use integration::wire::batch::{Batch, Record, now_ms};
use serde_json::json;

use super::api::{erase, schema};

const TIMEOUT: Duration = Duration::from_secs(60);

fn register(registry: &Registry, name: &str) -> Result<i32> {
    retry_write(|| registry.http(1).register(name, &schema(name)))
}

#[test]
fn a_crash_skips_no_ids_and_a_deleted_topic_does() -> Result<()> {
    let mut registry = Registry::start(1, &[("kelda.durability", "page-cache")])?;
    assert_eq!(register(&registry, "a")?, 1);
    erase(&mut registry.http(1), "a")?;
    registry.cluster.crash();
    registry.cluster.start_all();
    assert_eq!(register(&registry, "b")?, 2);
    for listener in [String::new(), registry.address(1).to_owned()] {
        let node = registry.cluster.node(1);
        node.stop();
        node.set("kelda.schema.registry.listener", &listener);
        node.start_again();
        registry.router().delete(TOPIC)?;
    }
    assert!(register(&registry, "c")? > 1_000_000);
    Ok(())
}

#[test]
fn each_restore_of_a_backup_issues_new_ids() -> Result<()> {
    let mut registry = Registry::start(1, &[])?;
    let (data, backup) = (registry.cluster.node(1).data(), registry.file("backup"));
    register(&registry, "kept")?;
    registry.cluster.node(1).stop();
    run(Command::new("cp").arg("-a").arg(&data).arg(&backup), TIMEOUT)?;
    registry.cluster.start_all();
    let mut lost = register(&registry, "lost")?;
    for name in ["first", "second"] {
        let second = now_ms() / 1_000;
        registry.cluster.crash();
        fs::remove_dir_all(&data)?;
        run(Command::new("cp").arg("-a").arg(&backup).arg(&data), TIMEOUT)?;
        run(Command::new(build_kelda()).args(["log", "mark-restored"]).arg(&data), TIMEOUT)?;
        eventually(|| (now_ms() / 1_000 > second).then_some(()).context("the clock stands"))?;
        registry.cluster.start_all();
        let id = register(&registry, name)?;
        assert!(id > lost, "{id} after {lost}");
        lost = id;
    }
    // The procedure that makes records with a lost id readable again.
    fs::write(registry.file("lost.avsc"), schema("lost")["schema"].as_str().context("no text")?)?;
    for step in [
        "mode kept --set IMPORT --force",
        "register kept lost.avsc --id 2",
        "mode kept --reset",
        "delete kept --version 2",
    ] {
        registry.kelda(&format!("schema {step}"))?;
    }
    assert!(registry.kelda("schema show --id 2")?.contains("lost"));
    assert_eq!(registry.http(1).get("/subjects/kept/versions/latest")?["id"], 1);
    assert_eq!(register(&registry, "next")?, lost + 1);
    Ok(())
}

#[test]
fn an_unclean_election_skips_the_lost_ids() -> Result<()> {
    let mut registry = Registry::start(3, &[])?;
    let configs = [
        ("cleanup.policy", "compact"),
        ("min.insync.replicas", "1"),
        ("unclean.leader.election.enable", "true"),
    ];
    registry.router().create(TOPIC, &[&[2, 3]], &configs)?;
    register(&registry, "kept")?;
    registry.cluster.node(3).stop();
    let lost = register(&registry, "lost")?;
    registry.cluster.node(2).kill();
    registry.cluster.node(3).start_again();
    assert!(register(&registry, "new")? > lost);
    assert_eq!(registry.http(1).get("/subjects")?, json!(["kept", "new"]));
    Ok(())
}

#[test]
fn a_repair_of_the_only_replica_skips_the_lost_ids() -> Result<()> {
    let mut registry = Registry::start(1, &[])?;
    register(&registry, "kept")?;
    let mut lost = register(&registry, "lost")?;
    for name in ["also_lost", "new"] {
        let node = registry.cluster.node(1);
        node.stop();
        let segment = node.data().join("_schemas-0/00000000000000000000.log");
        flip_bit(&segment, segment.metadata()?.len() - 10, 1)?;
        run(
            Command::new(build_kelda()).args(["log", "repair", "--apply"]).arg(node.data()),
            TIMEOUT,
        )?;
        node.start_again();
        let id = register(&registry, name)?;
        ensure!(id > lost);
        lost = id;
    }
    assert_eq!(registry.http(1).get("/subjects")?, json!(["kept", "new"]));
    Ok(())
}

#[test]
fn a_replaced_leader_does_not_deny_an_acknowledged_schema() -> Result<()> {
    let mut registry = Registry::start(3, &[])?;
    registry.router().create(TOPIC, &[&[3, 1, 2]], &[("cleanup.policy", "compact")])?;
    register(&registry, "before")?;
    registry.cluster.node(3).freeze();
    let id = register(&registry, "during")?;
    let mut socket = TcpStream::connect(registry.address(3))?;
    write!(socket, "GET /schemas/ids/{id} HTTP/1.0\r\n\r\n")?;
    registry.cluster.node(3).thaw();
    let response = read_to_string(socket)?;
    ensure!(response.contains("during") || response.contains("50301"), "{response}");
    Ok(())
}

#[test]
fn a_restarted_leader_serves_its_schemas_below_the_minimum_isr() -> Result<()> {
    let mut registry = Registry::start(3, &[])?;
    let configs = [("cleanup.policy", "compact"), ("min.insync.replicas", "2")];
    registry.router().create(TOPIC, &[&[2, 3]], &configs)?;
    let id = register(&registry, "kept")?;
    registry.cluster.node(3).stop();
    let uncommitted = Batch::of(vec![Record::keyed(r#"{"keytype":"NOOP"}"#, "")]).bytes();
    let response = registry.cluster.node(2).connect().try_produce(9, TOPIC, 0, 1, uncommitted)?;
    assert_eq!(response.error_code, 0);
    registry.cluster.node(2).stop();
    registry.cluster.node(2).start_again();
    eventually(|| registry.http(2).get(&format!("/schemas/ids/{id}"))).map(drop)
}
