//! Log directories that each release wrote open whole.
//!
//! Each archive holds a log directory and the state that the released broker served from it.
//! `KELDA_RECORD_RELEASE=COMMIT KELDA_BIN=<released kelda>` writes the archives of one release.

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

fn opens_whole(release: &str, stop: Stop) -> Result<()> {
    let name = match stop {
        Stop::Clean => "clean-stop.tar.gz",
        Stop::Crash => "crash.tar.gz",
    };
    let archive = repository().join("integration/tests/data/released").join(release).join(name);
    if std::env::var_os("KELDA_RECORD_RELEASE").is_some_and(|recorded| recorded == release) {
        return record(stop, &archive);
    }
    let mut cluster = unstarted(1, SETTINGS);
    let (router, data) = (cluster.router(), cluster.node(1).data());
    tar(cluster.node(1), "-xzf", &archive)?;
    let expected: State = serde_json::from_slice(&fs::read(data.with_file_name("state.json"))?)?;
    let verify = || execute(Command::new(build_kelda()).args(["log", "verify"]).arg(&data));
    match (release, stop) {
        ("fb66e2a", _) | (_, Stop::Clean) => drop(verify()?),
        (_, Stop::Crash) => {
            let error = verify().expect_err("a journal awaits replay").to_string();
            assert!(error.contains("only in the journal"), "{error}");
        }
    }
    // The later starts read the files that the first one added.
    for stop in [Stop::Crash, Stop::Clean] {
        cluster.start_all();
        assert_eq!(lasting(observe(&router)?), expected);
        stop.apply(&mut cluster);
    }
    verify()?;
    cluster.start_all();
    let written = write(&router, EVENTS, 0, "later", 1)?;
    assert_eq!(values(&router, EVENTS, 0)?[expected["committed records"].len()..], written);
    assert!(!cluster.node(1).has_logged(" ERROR "));
    cluster.await_healthy()
}

#[test]
fn a_directory_of_fb66e2a_opens_after_a_clean_stop() -> Result<()> {
    opens_whole("fb66e2a", Stop::Clean)
}

#[test]
fn a_directory_of_fb66e2a_opens_after_a_crash() -> Result<()> {
    opens_whole("fb66e2a", Stop::Crash)
}

#[test]
fn a_directory_of_26cfba5_opens_after_a_clean_stop() -> Result<()> {
    opens_whole("26cfba5", Stop::Clean)
}

#[test]
fn a_directory_of_26cfba5_opens_after_a_crash() -> Result<()> {
    opens_whole("26cfba5", Stop::Crash)
}
