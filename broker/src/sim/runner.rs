//! Runs each seed in a child process, which isolates global state, aborts and leaked memory.
//!
//! The child is the test binary itself, running only the calling test.

use std::env;
use std::fmt;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::mpsc;
use std::time::Duration;

use storage::mutation::Safeguard;

use super::mutations::safeguards;
use super::operator::Procedure;
use super::os::tasks::LAST_POLLED;
use super::os::{interpose, process};
use super::{coverage, trace};
use crate::runtime::lock;
use crate::runtime::thread_clock::ThreadClock;

pub(super) const CHILD_SEED: &str = "KELDA_SIM_CHILD_SEED";
const DISABLE: &str = "KELDA_SIM_DISABLE";
/// Only a deadlock takes this much real time.
const CHILD_TIMEOUT: Duration = Duration::from_secs(600);

/// No poll of a task takes this much CPU time.
const POLL_CPU_MAX: Duration = Duration::from_secs(10);

/// The choices that an environment variable names, with commas between them, or `all`.
pub(super) fn selection<T: Copy + fmt::Debug>(variable: &str, choices: &[T]) -> Option<Vec<T>> {
    let names = env::var(variable).ok()?;
    let find = |name| {
        let found = choices.iter().find(|it| format!("{it:?}") == name);
        *found.unwrap_or_else(|| panic!("{variable} takes {choices:?}"))
    };
    Some(if names == "all" { choices.to_vec() } else { names.split(',').map(find).collect() })
}

#[derive(Clone)]
pub(super) struct Runner {
    test: String,
    /// An environment variable for each run, such as a selection of steps.
    pub(super) variable: Option<(&'static str, &'static str)>,
}

impl Runner {
    /// Must be a test's first call. In a child process it runs `scenario` and exits.
    pub(super) fn new<F: Future<Output = usize> + 'static>(scenario: fn() -> F) -> Self {
        if let Ok(seed) = env::var(CHILD_SEED) {
            run_child(seed.parse().expect("a seed"), scenario);
        }
        let test = std::thread::current().name().expect("the test's name").to_owned();
        Self { test, variable: None }
    }

    /// Returns the summary of a run that passed, or the violation.
    pub(super) fn run(&self, seed: u64, disabled: Option<Safeguard>) -> Result<String, String> {
        let logs =
            if env::var_os("KELDA_LOG").is_some() { Stdio::inherit() } else { Stdio::null() };
        let output = Command::new(env::current_exe().expect("the test binary"))
            .args(["--exact", &self.test, "--nocapture"])
            .env(CHILD_SEED, seed.to_string())
            .envs(disabled.map(|safeguard| (DISABLE, format!("{safeguard:?}"))))
            .envs(self.variable)
            .stdout(logs)
            .output()
            .expect("a child process");
        let report = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
        match output.status.code() {
            Some(0) if !report.is_empty() => Ok(report),
            Some(1) => Err(report),
            _ => Err(format!("{}: {report}", output.status)),
        }
    }

    /// Runs seeds on `KELDA_SIM_JOBS` CPUs, and prints a line for each. Fails unless all pass.
    /// Returns their summaries.
    pub(super) fn run_all(&self, seeds: Range<u64>) -> Vec<String> {
        let jobs = match env::var("KELDA_SIM_JOBS") {
            Ok(jobs) => jobs.parse().expect("KELDA_SIM_JOBS is a number"),
            Err(_) => std::thread::available_parallelism().map_or(1, usize::from),
        };
        let (seeds, (failures, failed)) = (Mutex::new(seeds), mpsc::channel());
        let (passes, passed) = mpsc::channel();
        let work = || {
            for seed in std::iter::from_fn(|| seeds.lock().expect("no panic").next()) {
                match self.run(seed, None) {
                    Ok(summary) => {
                        println!("seed {seed} passed {summary}");
                        passes.send(summary).expect("a receiver");
                    }
                    Err(violation) => {
                        println!("seed {seed} FAILED {violation}");
                        failures.send(seed).expect("a receiver");
                    }
                }
            }
        };
        std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
        let failed: Vec<_> = failed.try_iter().collect();
        assert!(failed.is_empty(), "docs/simulation.md shows how to replay the seeds {failed:?}");
        passed.try_iter().collect()
    }
}

fn run_child<F: Future<Output = usize> + 'static>(seed: u64, scenario: fn() -> F) -> ! {
    // Tokio and the pool catch panics, but any panic fails the run.
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        report(1, &format!("{} ({place})", panic.payload_as_str().unwrap_or("panic")));
    }));
    trace::start_logging();
    let (running, ended) = mpsc::channel();
    let simulate = move || {
        running.send(ThreadClock::current()).expect("a receiver");
        selection(DISABLE, &safeguards()).into_iter().flatten().for_each(Safeguard::disable);
        process::simulate(seed, async move {
            report(0, &format!("{} records{}", scenario().await, coverage::summary()))
        });
    };
    std::thread::Builder::new().stack_size(16 << 20).spawn(simulate).expect("a thread");
    let cpu = ended.recv().ok().flatten().expect("the simulation's clock");
    let (mut polls, mut used) = (0, Duration::ZERO);
    for _ in 0..CHILD_TIMEOUT.as_secs() {
        let _ = ended.recv_timeout(Duration::from_secs(1));
        let ((count, task), now) = (*lock(&LAST_POLLED), cpu.read().expect("a running thread"));
        if count != polls {
            (polls, used) = (count, now);
        }
        assert!(now - used < POLL_CPU_MAX, "task {task:?} spins without yielding");
    }
    panic!("the simulation's thread is stuck");
}

fn report(code: i32, text: &str) -> ! {
    let seconds = interpose::elapsed().as_secs_f64();
    let procedure = Procedure::started().map(|it| format!(" with {it:?}")).unwrap_or_default();
    eprintln!("at {seconds:.3} s{procedure}, trace {:016x}: {text}", trace::hash());
    interpose::exit(code)
}
