//! The test runner, with shell scripts in place of the test binaries and the build.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use integration::harness::{repository, run};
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
echo "find_needs() { groups=(); }; check_needs() { :; }; build() { $wait; exit 1; }" > integration/runner/plan.sh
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

/// Runs a copy of the runner in `$0` with two jobs, `plain` and `tiered/restore`, whose binary
/// passes every test. `setup.sh` records its calls, and lacks MinIO.
const TWO_JOBS: &str = r#"
mkdir -p integration .ci
cp -r "$0/integration/test.sh" "$0/integration/runner" integration
cp "$0/.ci/allowed-skips" .ci
cat > integration/setup.sh <<'END'
#!/bin/sh
echo "setup.sh $*" >&2
case $* in --missing*minio*) echo minio install micromamba ;; esac
END
printf '#!/bin/sh\necho "test result: ok. $(($# - 3)) passed; 0 failed; 0 ignored"\n' > binary
chmod +x integration/setup.sh binary
cat >> integration/runner/plan.sh <<'END'
list_jobs() { printf '%s storage --lib\n' plain tiered/restore; }
build() { for job in plain tiered/restore; do enqueue $job 1 "$PWD/manifest" "$PWD/binary" a b; done; }
cargo() { :; }
END
exec integration/test.sh 2>&1
"#;

fn run_two_jobs(variables: &[(&str, &str)]) -> Result<(bool, String)> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new("sh");
    command.args(["-ec", TWO_JOBS]).arg(repository()).current_dir(&directory);
    for name in
        ["CI", "KELDA_TEST_JOBS", "KELDA_TEST_OMIT", "KELDA_TEST_BESIDE", "KELDA_TEST_REPEAT"]
    {
        command.env_remove(name);
    }
    let output =
        command.env("TMPDIR", directory.path()).envs(variables.iter().copied()).output()?;
    Ok((output.status.success(), String::from_utf8(output.stdout)?))
}

#[test]
fn a_default_run_installs_no_system_package_and_names_what_it_leaves_out() -> Result<()> {
    let (has_passed, output) = run_two_jobs(&[])?;
    assert!(has_passed && !output.contains("--system"), "{output}");
    let end = output.split_once("Left out").context("no omissions")?.1;
    assert!(end.contains("\n  tiered/restore\n`make test-all`"), "{output}");
    assert!(end.ends_with("\n2 passed, 0 failed, 0 skipped\n"), "{output}");
    Ok(())
}

#[test]
fn a_job_without_its_prerequisite_is_skipped_with_the_remedy_and_fails_ci() -> Result<()> {
    let all = ("KELDA_TEST_JOBS", ".");
    let (has_passed, output) = run_two_jobs(&[all])?;
    assert!(has_passed && output.contains("setup.sh --system minio runner\n"), "{output}");
    assert!(output.contains("setup.sh --downloads runner\n"), "{output}");
    let end =
        "SKIPPED 2 in job tiered/restore: install micromamba\n2 passed, 0 failed, 2 skipped\n";
    assert!(output.ends_with(end), "{output}");
    let (has_passed, output) = run_two_jobs(&[all, ("CI", "true")])?;
    assert!(!has_passed && output.contains("FAILED skip not in .ci/allowed-skips"), "{output}");
    Ok(())
}

#[test]
fn the_default_jobs_have_each_simulation_a_cluster_and_two_stock_clients() -> Result<()> {
    let mut list = Command::new(repository().join("integration/test.sh"));
    let jobs = run(list.arg("--list").env_remove("KELDA_TEST_JOBS"), Duration::from_secs(120))?;
    let wanted = "broker broker:backup controller controller:failover kelda_coordinator storage \
        cluster/replication protocol/produce clients/compat:java clients/compat:librdkafka doctests";
    for job in wanted.split(' ') {
        assert!(jobs.lines().any(|it| it == job), "{job} is not in {jobs}");
    }
    Ok(())
}
