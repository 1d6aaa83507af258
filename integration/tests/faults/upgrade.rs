//! Log directories that the released version wrote open whole.
//!
//! Each archive holds a log directory and the state that the released broker served from it.
//! `KELDA_RECORD_RELEASE=1 KELDA_BIN=<released kelda>` writes the archives.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use integration::harness::{Broker, build_kelda, repository};

use crate::state::{State, observe};
use crate::support::{execute, unstarted, values, write};
use crate::workload::{EVENTS, SETTINGS, Stop, populate};

/// Producer ids and transactional ids expire within weeks under any settings.
fn lasting(mut state: State) -> State {
    state.retain(|name, _| name != "producers" && name != "transactions");
    state
}

fn tar(node: &Broker, mode: &str, archive: &Path) -> Result<String> {
    let mut command = Command::new("tar");
    command.current_dir(node.data().parent().context("the node's folder")?);
    execute(command.arg(mode).arg(archive).args(["data", "state.json"]))
}

fn record(stop: Stop, archive: &Path) -> Result<()> {
    let mut cluster = unstarted(1, SETTINGS);
    populate(&mut cluster)?;
    let state = serde_json::to_vec_pretty(&lasting(observe(&cluster.router())?))?;
    stop.apply(&mut cluster);
    fs::write(cluster.node(1).data().with_file_name("state.json"), state)?;
    tar(cluster.node(1), "-cSzf", archive).map(drop)
}

fn opens_whole(stop: Stop, archive: &str) -> Result<()> {
    let archive = repository().join("integration/tests/data/released").join(archive);
    if std::env::var_os("KELDA_RECORD_RELEASE").is_some() {
        return record(stop, &archive);
    }
    let mut cluster = unstarted(1, SETTINGS);
    let (router, data) = (cluster.router(), cluster.node(1).data());
    tar(cluster.node(1), "-xzf", &archive)?;
    let expected: State = serde_json::from_slice(&fs::read(data.with_file_name("state.json"))?)?;
    execute(Command::new(build_kelda()).args(["log", "verify"]).arg(&data))?;
    // The later starts read the files that the first one added.
    for stop in [Stop::Crash, Stop::Clean] {
        cluster.start_all();
        assert_eq!(lasting(observe(&router)?), expected);
        stop.apply(&mut cluster);
    }
    cluster.start_all();
    let written = write(&router, EVENTS, 0, "later", 1)?;
    assert_eq!(values(&router, EVENTS, 0)?[expected["committed records"].len()..], written);
    assert!(!cluster.node(1).has_logged(" ERROR "));
    cluster.await_healthy()
}

#[test]
fn a_released_directory_opens_after_a_clean_stop() -> Result<()> {
    opens_whole(Stop::Clean, "clean-stop.tar.gz")
}

#[test]
fn a_released_directory_opens_after_a_crash() -> Result<()> {
    opens_whole(Stop::Crash, "crash.tar.gz")
}
