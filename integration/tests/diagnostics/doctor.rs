//! `kelda doctor`.

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, Kind, eventually, free_port_pair};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;

use super::{Run, kelda, misadvertised};

/// The first finding of a check whose text contains `part`.
pub(crate) fn finding(run: &Run, check: &str, part: &str) -> Result<Value> {
    let findings = run.json()?;
    let is_it = |it: &&Value| it["check"] == check && it["text"].to_string().contains(part);
    let found = findings.as_array().into_iter().flatten().find(is_it);
    found.cloned().with_context(|| format!("no {check} finding with {part:?}: {run:?}"))
}

#[test]
fn a_wrong_advertised_address_is_named() -> Result<()> {
    let (broker, real, wrong) = misadvertised();
    let run = kelda(&format!("doctor --json --wait 60 -b {real}"))?;
    let found = finding(&run, "brokers", &format!("broker 1 ({wrong}) is unreachable"))?;
    assert!(run.code == 6 && found["level"] == "fail", "{run:?}");
    assert!(found["fix"].to_string().contains("advertised.listeners on broker 1"), "{found}");

    let run = kelda(&format!("doctor --json --wait 60 -b {}", broker.address()))?;
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(finding(&run, "clock", "")?["level"], "ok");

    let run = kelda(&format!("doctor -b {wrong}"))?;
    assert!(run.code == 6 && run.out.starts_with("FAIL  connection"), "{run:?}");
    Ok(())
}

#[test]
fn a_file_is_checked_before_the_first_start() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (file, data) = (folder.path().join("server.properties"), folder.path().join("new/data"));
    let [clients, own, other] = [(); 3].map(|()| free_port_pair());
    let settings = format!(
        "node.id=1\nlog.dirs={}\nlisteners=PLAINTEXT://:{clients},CONTROLLER://127.0.0.1:{own}\n\
         advertised.listeners=PLAINTEXT://localhost:{clients}\nkelda.admin.listener=\n\
         controller.listener.names=CONTROLLER\n\
         controller.quorum.voters=1@127.0.0.1:{own},2@127.0.0.1:{other}\nlog.message.format.version=2.8\n\
         default.replication.factor=1\n",
        data.display()
    );
    fs::write(&file, settings)?;
    let doctor = |more: &str| kelda(&format!("doctor {} --json{more}", file.display()));

    let run = doctor("")?;
    for (check, part) in [
        ("config", "log.message.format.version"),
        ("advertised", "connect to themselves"),
        ("voters", &other.to_string()),
        ("defaults", "default.replication.factor=1"),
    ] {
        assert_eq!(finding(&run, check, part)?["level"], "warn", "{check}");
    }
    finding(&run, "fsync", "median")?;
    finding(&run, "io_uring", "")?;
    assert_eq!((run.code, doctor(" --strict")?.code), (0, 6), "{run:?}");
    assert_eq!(fs::read_dir(folder.path())?.count(), 1, "the command leaves no file");

    for (setting, check, part) in [
        ("num.partitons=3".to_owned(), "config", "did you mean num.partitions?"),
        ("num.partitions=many".to_owned(), "config", "num.partitions=many"),
        (format!("log.dirs={}/data", file.display()), "directory", "cannot write"),
        (format!("kelda.low.space.bytes={}", i64::MAX), "directory", "rejects writes"),
    ] {
        let run = doctor(&format!(" --override {setting}"))?;
        assert!(run.code == 6 && finding(&run, check, part)?["level"] == "fail", "{run:?}");
    }
    assert_eq!(kelda(&format!("doctor {}", data.display()))?.code, 3);
    Ok(())
}

#[test]
fn an_open_node_gets_notes_of_the_level_ok() -> Result<()> {
    let broker = Broker::start(&[]);
    let file = broker.settings();
    let doctor = |more: &str| kelda(&format!("doctor {}{more}", file.display()));
    let run = doctor(" --json")?;
    for (check, part, fix) in [
        ("security", "neither TLS nor SASL", "kelda security init"),
        ("security", "every client may do everything", "kelda security init"),
    ] {
        let found = finding(&run, check, part)?;
        assert!(found["level"] == "ok" && found["fix"].to_string().contains(fix), "{found}");
    }
    let run = doctor("")?;
    assert!(run.out.contains("\nnote  security"), "{run:?}");
    Ok(())
}

#[test]
fn a_refused_admin_connection_asks_whether_the_node_runs() -> Result<()> {
    let run = kelda(&format!("health --admin 127.0.0.1:{}", free_port_pair()))?;
    assert!(run.code == 6 && run.error.contains("check that the node runs"), "{run:?}");
    Ok(())
}

#[test]
fn the_commands_and_the_log_show_one_version() -> Result<()> {
    let printed = kelda("version")?.out;
    assert_eq!(kelda("--version")?.out, printed);
    let version = printed.trim_end().strip_prefix("kelda ").context("the program's name")?;
    assert_eq!(version.split('+').next(), Some(env!("CARGO_PKG_VERSION")));
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    assert!(broker.has_logged(&format!("version={version} ")), "{}", broker.log());
    let run = kelda(&format!("doctor --json --wait 1min -b {}", broker.address()))?;
    finding(&run, "version", version).map(drop)
}

#[test]
fn the_descriptor_limit_is_that_of_the_running_broker() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let pid = broker.pid().context("a process")?;
    let limit = Rlimit { current: Some(1000), maximum: Some(1000) };
    prlimit(Some(Pid::from_raw(pid.try_into()?).context("a pid")?), Resource::Nofile, limit)?;
    let run = kelda(&format!("doctor --json {}", broker.settings().display()))?;
    let found = finding(&run, "descriptors", &format!("(process {pid}) may open 1000 files"))?;
    assert!(found["fix"].to_string().contains("LimitNOFILE"), "{found}");
    Ok(())
}

#[test]
fn risky_topics_are_named() -> Result<()> {
    let mut cluster = Cluster::start(&[("min.insync.replicas", "2")]);
    cluster.create("safe", 1, &[]);
    cluster.create("strict", 1, &[("min.insync.replicas", "3")]);
    cluster.create("unclean", 1, &[("unclean.leader.election.enable", "true")]);
    let address = cluster.node(1).address();
    eventually(|| {
        let run = kelda(&format!("doctor --json -b {address}"))?;
        finding(&run, "replication", "acks=all: strict")?;
        finding(&run, "replication", "records: unclean")?;
        ensure!(run.code == 0 && !run.out.contains("safe"), "{run:?}");
        Ok(())
    })
}
