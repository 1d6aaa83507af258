//! Log directories that each release wrote open whole.
//!
//! Each archive holds a log directory and the state that the released broker served from it.
//! `KELDA_TEST_RECORD_RELEASE=COMMIT KELDA_BIN=<released kelda>` writes the archives of one release.

use std::fs;
use std::process::Command;

use anyhow::Result;
use integration::harness::build_kelda;
use integration::harness::release::Release;

use super::state::{State, observe};
use super::support::{execute, unstarted, values, write};
use super::workload::{EVENTS, SETTINGS, Stop, populate};

/// Producer ids and transactional ids expire within weeks under any settings.
fn lasting(mut state: State) -> State {
    state.retain(|name, _| name != "producers" && name != "transactions");
    state
}

fn record(release: Release, stop: Stop, archive: &str) -> Result<()> {
    let mut cluster = unstarted(1, SETTINGS);
    populate(&mut cluster)?;
    let state = serde_json::to_vec_pretty(&lasting(observe(&cluster.router())?))?;
    stop.apply(&mut cluster);
    fs::write(cluster.node(1).data().with_file_name("state.json"), state)?;
    release.pack(archive, &cluster.node(1).data(), &["state.json"])
}

fn opens_whole(release: Release, stop: Stop) -> Result<()> {
    let archive = match stop {
        Stop::Clean => "clean-stop.tar.gz",
        Stop::Crash => "crash.tar.gz",
    };
    if release.is_recording() {
        record(release, stop, archive)?;
    }
    let mut cluster = unstarted(1, SETTINGS);
    let (router, data) = (cluster.router(), cluster.node(1).data());
    release.unpack(archive, &data)?;
    let expected: State = serde_json::from_slice(&fs::read(data.with_file_name("state.json"))?)?;
    let verify = || execute(Command::new(build_kelda()).args(["log", "verify"]).arg(&data));
    match (release.0, stop) {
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
    opens_whole(Release("fb66e2a"), Stop::Clean)
}

#[test]
fn a_directory_of_fb66e2a_opens_after_a_crash() -> Result<()> {
    opens_whole(Release("fb66e2a"), Stop::Crash)
}

#[test]
fn a_directory_of_26cfba5_opens_after_a_clean_stop() -> Result<()> {
    opens_whole(Release("26cfba5"), Stop::Clean)
}

#[test]
fn a_directory_of_26cfba5_opens_after_a_crash() -> Result<()> {
    opens_whole(Release("26cfba5"), Stop::Crash)
}

#[test]
fn a_directory_of_504feda_opens_after_a_clean_stop() -> Result<()> {
    opens_whole(Release("504feda"), Stop::Clean)
}

#[test]
fn a_directory_of_504feda_opens_after_a_crash() -> Result<()> {
    opens_whole(Release("504feda"), Stop::Crash)
}

#[test]
fn a_directory_of_fba3144_opens_after_a_clean_stop() -> Result<()> {
    opens_whole(Release("fba3144"), Stop::Clean)
}

#[test]
fn a_directory_of_fba3144_opens_after_a_crash() -> Result<()> {
    opens_whole(Release("fba3144"), Stop::Crash)
}

#[test]
fn a_directory_of_4f824556_opens_after_a_clean_stop() -> Result<()> {
    opens_whole(Release("4f824556"), Stop::Clean)
}

#[test]
fn a_directory_of_4f824556_opens_after_a_crash() -> Result<()> {
    opens_whole(Release("4f824556"), Stop::Crash)
}

#[test]
fn a_directory_of_611f73e0_opens_after_a_clean_stop() -> Result<()> {
    opens_whole(Release("611f73e0"), Stop::Clean)
}

#[test]
fn a_directory_of_611f73e0_opens_after_a_crash() -> Result<()> {
    opens_whole(Release("611f73e0"), Stop::Crash)
}
