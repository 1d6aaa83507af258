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
    let output = Command::new(repository().join("integration/runner/watch.sh"))
        .arg(binary)
        .args(["c", "b", "a"])
        .envs([
            ("KELDA_TEST_TIMEOUT", timeout),
            ("RUST_TEST_THREADS", "1"),
            ("RUST_TEST_SHUFFLE", ""),
        ])
        .output()?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

#[test]
fn a_silent_job_is_killed_and_its_running_test_is_named() -> Result<()> {
    let (code, output) = watch("echo 'test a ... ok <0.1s>'; exec tail -f /dev/null", "3")?;
    let timeout = "TIMEOUT b was still running after 3 s without output";
    assert_eq!((code, &*output), (Some(124), &*format!("test a ... ok <0.1s>\n{timeout}\n")));
    Ok(())
}

#[test]
fn a_job_keeps_its_exit_code_and_all_its_output() -> Result<()> {
    let job = watch("echo first >&2; printf last; exit 101", "600")?;
    assert_eq!(job, (Some(101), "first\nlast\n".to_owned()));
    Ok(())
}
