//! `integration/runner/watch.sh`, with a shell script in place of a test binary.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Result;
use integration::harness::repository;

/// The exit code and the output of a job with the tests `c`, `b` and `a` on one thread.
fn watch(script: &str, timeout: &str) -> Result<(Option<i32>, String)> {
    let directory = tempfile::tempdir()?;
    let binary = directory.path().join("binary");
    // A file that this process has written may still be open in a child of another test.
    let mut write = Command::new("sh");
    write
        .args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" > "$0""#])
        .arg(&binary)
        .arg(script)
        .status()?;
    fs::set_permissions(&binary, fs::Permissions::from_mode(0o700))?;
    let output = directory.path().join("output");
    let status = Command::new(repository().join("integration/runner/watch.sh"))
        .arg(binary)
        .args(["c", "b", "a"])
        .envs([
            ("KELDA_TEST_TIMEOUT", timeout),
            ("RUST_TEST_THREADS", "1"),
            ("RUST_TEST_SHUFFLE", ""),
        ])
        .stdout(fs::File::create(&output)?)
        .status()?;
    Ok((status.code(), fs::read_to_string(output)?))
}

#[test]
fn a_silent_job_is_killed_and_its_running_test_is_named() -> Result<()> {
    let (code, output) = watch("echo 'test a ... ok <0.1s>'; exec tail -f /dev/null", "3")?;
    let timeout = "TIMEOUT after 3 s without output
TIMEOUT b was still running";
    assert_eq!(
        (code, output),
        (
            None,
            format!(
                "test a ... ok <0.1s>

{timeout}
"
            )
        )
    );
    Ok(())
}

#[test]
fn a_job_keeps_its_exit_code_and_all_its_output() -> Result<()> {
    let job = watch("echo first >&2; printf last; exit 101", "600")?;
    assert_eq!(job, (Some(101), "first\nlast".to_owned()));
    Ok(())
}
