//! `kelda serve --check` refuses what a start refuses, and uses no log directory and no port.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use integration::harness::{Broker, Kind, build_kelda};

/// The exit code and standard error.
fn check(file: &Path, overrides: &[&str]) -> Result<(Option<i32>, String)> {
    let mut command = Command::new(build_kelda());
    command.args(["serve", "--check"]).arg(file);
    let output = command.args(overrides.iter().flat_map(|it| ["--override", it])).output()?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

#[test]
fn the_settings_of_a_running_node_are_valid() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let (code, errors) = check(&broker.settings(), &[])?;
    assert_eq!(code, Some(0), "{errors}");
    Ok(())
}

#[test]
fn errors_and_warnings_are_reported_and_nothing_is_created() -> Result<()> {
    let (directory, taken) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
    let (root, address) = (directory.path().display(), taken.local_addr()?);
    let file = directory.path().join("server.properties");
    fs::write(&file, format!("log.dirs={root}/data\nlisteners=PLAINTEXT://{address}\n"))?;
    for (settings, code, text) in [
        (format!("kelda.audit.log.file={root}/audit.log"), 0, ""),
        (format!("kelda.remote.storage.url=file://{root}/bucket"), 0, ""),
        ("log.message.format.version=2.8".to_owned(), 0, "not a known config"),
        ("log.retention.hour=1".to_owned(), 1, "log.retention.hours"),
        ("log.retention.hours=7d".to_owned(), 1, "log.retention.hours"),
        (format!("listeners=SSL://{address} ssl.keystore.location={root}/lost.p12"), 1, "lost.p12"),
        (format!("kelda.audit.log.file={root}/lost/audit.log"), 1, "kelda.audit.log.file"),
        (format!("kelda.admin.listener={address}"), 1, "both use port"),
        (format!("kelda.schema.registry.listener={address}"), 1, "both use port"),
    ] {
        let (found, errors) = check(&file, &Vec::from_iter(settings.split(' ')))?;
        assert!(found == Some(code) && errors.contains(text), "{settings}: {found:?} {errors}");
        assert_eq!(fs::read_dir(&directory)?.count(), 1, "{settings}");
    }
    Ok(())
}
