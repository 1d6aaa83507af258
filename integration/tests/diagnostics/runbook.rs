//! The situations of docs/runbook.md: the commands agree on the fix, and the fix works.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::{files_in, flip_bit};
use integration::harness::{
    Broker, Cluster, FAST_SCRUBBER, LoopDisk, build_kelda, eventually, retry_write, run, skip,
};
use integration::wire::batch::Batch;
use integration::wire::router::Router;
use serde_json::Value;

use super::{Run, kelda, misadvertised};

const METADATA: &str = "__cluster_metadata-0";

/// The fix of the first problem, warning or finding whose text contains `part`.
fn fix_in(run: &Run, part: &str) -> Result<String> {
    let json = run.json()?;
    let lists = [&json, &json["problems"], &json["warnings"]];
    let mut items = lists.into_iter().filter_map(Value::as_array).flatten();
    let item = items.find(|it| it["text"].as_str().is_some_and(|text| text.contains(part)));
    let fix = item.and_then(|it| it["fix"].as_str());
    fix.map(str::to_owned).with_context(|| format!("no fix for {part:?}: {run:?}"))
}

/// Waits until `cluster status` and `doctor` name a situation with the same fix, and returns it.
fn cluster_fix(bootstrap: &str, part: &str) -> Result<String> {
    eventually(|| {
        let fix = fix_in(&kelda(&format!("cluster status --json --wait 1 -b {bootstrap}"))?, part)?;
        let doctor = fix_in(&kelda(&format!("doctor --json --wait 1 -b {bootstrap}"))?, part)?;
        ensure!(fix == doctor, "{fix} or {doctor}");
        Ok(fix)
    })
}

/// The same for `health` and for `doctor` on the host of a running node.
fn node_fix(cluster: &mut Cluster, id: i32, part: &str) -> Result<String> {
    let (file, admin) = (cluster.node(id).settings(), cluster.pages(id));
    eventually(|| {
        let health = kelda(&format!("health --admin {admin}"))?;
        ensure!(health.out.contains(part) || health.error.contains(part), "{health:?}");
        let fix = fix_in(&kelda(&format!("doctor --json {}", file.display()))?, part)?;
        ensure!(health.error.contains(&fix), "{fix}: {health:?}");
        Ok(fix)
    })
}

/// The fix on which all three commands agree.
fn common_fix(cluster: &mut Cluster, id: i32, part: &str) -> Result<String> {
    let fix = node_fix(cluster, id, part)?;
    assert_eq!(cluster_fix(&cluster.addresses().join(","), part)?, fix);
    Ok(fix)
}

/// The fix of `doctor` for a node that exits with the same text.
fn startup_fix(node: &mut Broker, part: &str) -> Result<String> {
    let contents = |node: &Broker| {
        files_in(&node.data()).into_iter().map(|it| fs::read(it).ok()).collect::<Vec<_>>()
    };
    let before = contents(node);
    let doctor = kelda(&format!("doctor --json {}", node.settings().display()))?;
    assert!(doctor.code == 6 && contents(node) == before, "{doctor:?}");
    node.clear_log();
    node.spawn();
    assert!(!node.wait().success() && node.has_logged(part), "{}", node.log());
    fix_in(&doctor, part)
}

fn await_healthy(bootstrap: &str) -> Result<Value> {
    eventually(|| {
        let status = kelda(&format!("cluster status --json --wait 1 -b {bootstrap}"))?;
        ensure!(status.code == 0, "{status:?}");
        status.json()
    })
}

/// Runs the command in backticks that starts with `program`, with more arguments.
fn follow(fix: &str, program: &str, more: &str) -> Result<()> {
    let line = fix.split('`').find(|part| part.starts_with(program)).context(fix.to_owned())?;
    let words: Vec<_> = line.split(' ').filter(|it| *it != "DIR").chain(more.split(' ')).collect();
    let links = tempfile::tempdir()?;
    let link = links.path().join(words[0]);
    symlink(build_kelda(), &link)?;
    run(Command::new(link).args(&words[1..]), Duration::from_secs(120)).map(drop)
}

fn start(size: usize, settings: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::unstarted(size, settings);
    cluster.start_all();
    cluster
}

/// Flips a bit of `text` in the first segment of a log.
fn corrupt(directory: &Path, text: &str) -> Result<()> {
    let segment = directory.join("00000000000000000000.log");
    let position = fs::read(&segment)?.windows(text.len()).position(|it| it == text.as_bytes());
    flip_bit(&segment, position.context("the text is not in the log")? as u64, 0)
}

#[test]
fn clients_cannot_reach_the_advertised_address() -> Result<()> {
    let (mut broker, real, _) = misadvertised();
    assert!(cluster_fix(&real, "is unreachable")?.contains("set advertised.listeners"));
    broker.stop();
    broker
        .set("advertised.listeners", &format!("PLAINTEXT://{},OUTSIDE://{real}", broker.address()));
    broker.start_again();
    await_healthy(&real).map(drop)
}

#[test]
fn there_is_no_quorum_after_a_restart() -> Result<()> {
    let mut cluster = start(3, &[]);
    let (address, admin) = (cluster.node(1).address(), cluster.pages(1).to_owned());
    cluster.crash();
    cluster.node(1).spawn();
    let fix = node_fix(&mut cluster, 1, "waiting for the metadata quorum")?;
    assert!(fix.starts_with("start a majority"), "{fix}");
    for (more, text) in [
        (String::new(), "no quorum"),
        (format!(" --admin {admin}"), "reports: not ready: waiting for the metadata quorum"),
    ] {
        let status = kelda(&format!("cluster status --wait 1 -b {address}{more}"))?;
        assert!(
            status.code == 5 && status.error.contains(text) && status.error.contains(&fix),
            "{status:?}"
        );
        assert_eq!(
            fix_in(&kelda(&format!("doctor --json --wait 1 -b {address}{more}"))?, text)?,
            fix
        );
    }
    cluster.start_nodes(&[2, 3]);
    await_healthy(&address).map(drop)
}

#[test]
fn a_dead_voter_is_replaced_and_a_dead_broker_is_decommissioned() -> Result<()> {
    let mut cluster = start(3, &[]);
    let address = cluster.node(1).address();
    let voters = (1..).zip(&cluster.nodes).map(|(id, it)| format!("{id}@{}", it.controller()));
    let voters = Vec::from_iter(voters).join(",");
    cluster.create("t", 1, &[]);
    cluster.write("t", "kept");
    cluster.node(3).kill();
    cluster.node(3).lose_disk();
    eventually(|| {
        let fix = cluster_fix(&address, "is fenced")?;
        ensure!(fix.ends_with("node.id=3, the same addresses and empty disks"), "{fix}");
        Ok(())
    })?;
    cluster.node(3).start_again();
    await_healthy(&address)?;

    let mut fourth = cluster.twin("4", &[("controller.quorum.voters", &voters)]);
    fourth.wait_until_served();
    retry_write(|| cluster.router().create("moved", &[&[1, 4]], &[]))?;
    fourth.stop();
    let fix = cluster_fix(&address, "is fenced")?;
    // The disk of the machine that runs the test may be nearly full.
    follow(&fix, "kelda broker decommission", &format!("-b {address} --max-disk-percent 100"))?;
    await_healthy(&address).map(drop)
}

#[test]
fn an_unclean_election_ends_an_outage_and_sets_records_aside() -> Result<()> {
    let mut cluster = start(3, &[]);
    let address = cluster.node(1).address();
    cluster.router().create("t", &[&[3, 2]], &[("min.insync.replicas", "1")])?;
    cluster.node(2).stop();
    cluster.write("t", "only on broker 3");
    cluster.node(3).stop();
    cluster.start_nodes(&[2]);
    let fix = node_fix(&mut cluster, 2, "partition t-0 has no leader")?;
    assert_eq!(cluster_fix(&address, "offline (no leader): t-0")?, fix);
    assert!(cluster_fix(&address, "is fenced")?.contains("keep its disks"));
    follow(&fix.replace("TOPIC", "t"), "kelda topic", &format!("-b {address} --execute"))?;
    cluster.write("t", "after the election");

    cluster.start_nodes(&[3]);
    let data = cluster.node(3).data().display().to_string();
    follow(
        &common_fix(&mut cluster, 3, "below the high watermark")?,
        "kelda log set-aside",
        &data,
    )?;
    await_healthy(&address)?;
    let fix = common_fix(&mut cluster, 3, "set-aside data")?;
    // Beside a running broker, the command would have to wait for a minute.
    cluster.node(3).stop();
    follow(&fix, "kelda log set-aside", &format!("{data} --purge --apply"))?;
    cluster.start_nodes(&[3]);
    eventually(|| {
        let status = await_healthy(&address)?;
        ensure!(status["warnings"] == serde_json::json!([]), "{status}");
        Ok(())
    })
}

#[test]
fn the_only_replica_is_damaged() -> Result<()> {
    let mut cluster = start(1, FAST_SCRUBBER);
    cluster.create("t", 1, &[]);
    for value in ["first", "second", "third"] {
        cluster.write("t", value);
    }
    cluster.node(1).stop();
    let directory = cluster.node(1).data().join("t-0");
    corrupt(&directory, "second")?;
    cluster.node(1).start_again();
    let fix = common_fix(&mut cluster, 1, "replica t-0 is offline")?;
    cluster.node(1).stop();
    follow(&fix, "kelda log repair", &directory.to_string_lossy())?;
    cluster.node(1).start_again();
    await_healthy(&cluster.node(1).address()).map(drop)
}

#[test]
fn the_metadata_log_is_damaged() -> Result<()> {
    for size in [1, 3] {
        let mut cluster = start(size, &[]);
        cluster.create("damaged", 1, &[]);
        cluster.await_healthy()?;
        let node = cluster.node(1);
        node.stop();
        corrupt(&node.data().join(METADATA), "damaged")?;
        if size == 1 {
            let fix = startup_fix(node, "This node is the only voter")?;
            follow(&fix, "kelda log repair", &node.data().join(METADATA).to_string_lossy())?;
        } else {
            let doctor = kelda(&format!("doctor --json {}", node.settings().display()))?;
            assert!(fix_in(&doctor, "metadata log is damaged")?.contains("other voters running"));
        }
        node.start_again();
        await_healthy(&node.address())?;
    }
    Ok(())
}

#[test]
fn a_node_cannot_read_its_identity() -> Result<()> {
    let mut node = Broker::start(&[]);
    node.stop();
    let [file, copy] = ["meta.properties", "kelda-identity"].map(|name| node.data().join(name));
    let backup = fs::read(&copy)?;
    fs::write(&file, "garbage")?;
    fs::write(&copy, "garbage")?;
    assert!(startup_fix(&mut node, "meta.properties")?.contains("kelda-identity from a backup"));
    fs::write(&copy, backup)?;
    let doctor = kelda(&format!("doctor {}", node.settings().display()))?;
    assert!(doctor.code == 0 && fs::read(&file)? == b"garbage", "{doctor:?}");
    node.start_again();
    await_healthy(&node.address()).map(drop)
}

#[test]
fn hidden_files_are_missing() -> Result<()> {
    let mut cluster = start(1, &[]);
    cluster.create("t", 1, &[]);
    let data = cluster.node(1).data();
    eventually(|| {
        cluster.write("t", "journaled");
        Ok(fs::metadata(data.join("kelda-journals"))?)
    })?;
    let node = cluster.node(1);
    node.kill();
    let names = fs::read_dir(&data)?.flatten().map(|it| it.file_name());
    let hidden: Vec<_> = names.filter(|it| it.to_string_lossy().starts_with('.')).collect();
    hidden.iter().try_for_each(|it| fs::rename(data.join(it), data.with_file_name(it)))?;
    assert!(startup_fix(node, "hidden files are missing")?.contains("begin with a dot"));
    hidden.iter().try_for_each(|it| fs::rename(data.with_file_name(it), data.join(it)))?;
    node.start_again();
    await_healthy(&node.address()).map(drop)
}

#[test]
fn a_majority_of_voters_lost_their_metadata() -> Result<()> {
    let mut cluster = start(3, &[]);
    cluster.await_healthy()?;
    cluster.crash();
    cluster.node(3).spawn();
    node_fix(&mut cluster, 3, "waiting for the metadata quorum")?;
    for id in [1, 2] {
        cluster.node(id).lose_disk();
        cluster.node(id).spawn();
        let state = cluster.node(id).data().join(METADATA).join("kelda-voter-state");
        eventually(|| Ok(fs::metadata(&state)?))?;
        let fix = node_fix(&mut cluster, id, "waiting for the metadata quorum")?;
        assert!(fix.contains("A majority of voters lost their metadata"), "{fix}");
        cluster.node(id).stop();
    }
    let directory = cluster.node(1).data().join(METADATA);
    assert_eq!(kelda(&format!("log repair --force-vote --apply {}", directory.display()))?.code, 0);
    cluster.start_nodes(&[1, 2]);
    let address = cluster.node(1).address();
    let fix = common_fix(&mut cluster, 1, "compaction are paused")?;
    follow(&fix, "kelda config", &format!("--bootstrap-server {address}"))?;
    eventually(|| {
        let status = await_healthy(&address)?;
        ensure!(status["warnings"] == serde_json::json!([]), "{status}");
        Ok(())
    })
}

#[test]
fn a_node_belongs_to_another_history() -> Result<()> {
    let mut cluster = start(3, &[]);
    cluster.await_healthy()?;
    cluster.crash();
    cluster.nodes[..2].iter_mut().for_each(Broker::lose_disk);
    cluster.start_nodes(&[1, 2]);
    cluster.node(3).spawn();
    let fix = node_fix(&mut cluster, 3, "another history")?;
    let target = format!("{} --admin {}", cluster.node(1).address(), cluster.pages(3).to_owned());
    assert_eq!(cluster_fix(&target, "another history")?, fix);
    let node = cluster.node(3);
    node.stop();
    fs::rename(node.data(), node.data().with_file_name("rejected"))?;
    node.start_again();
    await_healthy(&node.address()).map(drop)
}

#[test]
fn a_clock_is_wrong() -> Result<()> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let paths = [&*multiarch, "/usr/lib64", "/usr/lib"]
        .map(|it| format!("{it}/faketime/libfaketimeMT.so.1"));
    let Some(library) = paths.iter().find(|path| Path::new(path).exists()) else {
        skip("needs libfaketime");
        return Ok(());
    };
    let mut cluster = Cluster::unstarted(3, &[]);
    let node = cluster.node(3);
    let clock = node.data().with_file_name("clock");
    fs::write(&clock, "+2h")?;
    node.set_variable("LD_PRELOAD", library);
    node.set_variable("FAKETIME_TIMESTAMP_FILE", &clock.to_string_lossy());
    for name in ["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"] {
        node.set_variable(name, "1");
    }
    cluster.start_all();
    assert!(common_fix(&mut cluster, 3, "s ahead of that of the other")?.contains("no restart"));
    fs::write(clock.with_extension("new"), "+0")?;
    fs::rename(clock.with_extension("new"), &clock)?;
    eventually(|| {
        let health = kelda(&format!("health --admin {}", cluster.pages(3)))?;
        ensure!(health.out == "ready\n" && health.error.is_empty(), "{health:?}");
        Ok(())
    })
}

#[test]
fn a_log_directory_is_offline() -> Result<()> {
    let mut cluster = Cluster::unstarted(1, &[]);
    let node = cluster.node(1);
    let [second, unmounted]: [PathBuf; 2] =
        ["data2", "unmounted"].map(|it| node.data().with_file_name(it));
    node.set("log.dirs", &format!("{},{}", node.data().display(), second.display()));
    node.start_again();
    node.stop();
    fs::rename(&second, &unmounted)?;
    fs::write(&second, "not a directory")?;
    node.start_again();
    assert!(common_fix(&mut cluster, 1, "is offline")?.contains("restart the broker"));
    let node = cluster.node(1);
    node.stop();
    fs::remove_file(&second)?;
    fs::rename(&unmounted, &second)?;
    node.start_again();
    await_healthy(&node.address()).map(drop)
}

#[test]
fn a_broker_is_stalled() -> Result<()> {
    let mut cluster = Cluster::unstarted(3, &[]);
    // Dropped before the cluster: a broker cannot be killed while its disk hangs.
    let Some(disk) = LoopDisk::new(256) else { return Ok(()) };
    cluster.node(1).set("log.dirs", &disk.path().join("data").to_string_lossy());
    cluster.start_all();
    let address = cluster.node(2).address();
    cluster.router().create("t", &[&[2, 3, 1]], &[])?;
    await_healthy(&address)?;
    disk.stall();
    let (router, batch) = (Router::new(vec![address.clone()]), Batch::value("stalls").bytes());
    retry_write(|| router.leader("t", 0)?.try_produce(9, "t", 0, 1, batch.clone()))?;
    let fix = node_fix(&mut cluster, 1, "stalled: ")?;
    assert_eq!(cluster_fix(&format!("{address} --admin {}", cluster.pages(1)), "stalled: ")?, fix);
    disk.go_on();
    await_healthy(&address).map(drop)
}
