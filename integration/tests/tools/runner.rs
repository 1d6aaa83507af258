//! The test runner, with shell scripts in place of the test binaries and the build.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use integration::harness::repository;
use rustix::process::{Pid, Signal, kill_process_group};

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

/// Runs a copy of `$0`. The build and the downloads beside it each print one line and wait.
/// The clean-up receives a second SIGTERM, as it can from make.
const WAITING_RUN: &str = r#"
mkdir -p integration/runner
cp "$0" integration/test.sh
echo waiting > line
wait='timeout --foreground 60 tail -f line; echo survived'
echo "find_needs() { groups=(); }; build() { $wait; exit 1; }" > integration/runner/plan.sh
echo 'kill() { builtin kill $$; builtin kill "$@"; }' >> integration/runner/plan.sh
printf '#!/bin/sh\n[ "$1" != --downloads ] || { %s; }\n' "$wait" > integration/setup.sh
chmod +x integration/setup.sh
exec integration/test.sh
"#;

#[test]
fn a_terminated_run_ends_its_background_phases() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut run = Command::new("sh")
        .args(["-ec", WAITING_RUN])
        .arg(repository().join("integration/test.sh"))
        .current_dir(&directory)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(run.stdout.take().context("no pipe")?).lines();
    let before: Vec<_> = lines.by_ref().take(2).collect::<io::Result<_>>()?;
    kill_process_group(Pid::from_child(&run), Signal::TERM)?;
    // The pipe ends when the last process of the run has exited.
    let after: Vec<_> = lines.collect::<io::Result<_>>()?;
    assert!(!run.wait()?.success());
    assert_eq!(before, ["waiting", "waiting"]);
    assert!(after.is_empty(), "{after:?}");
    Ok(())
}
