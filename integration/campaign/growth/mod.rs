//! `make bench-growth`: how the cost of each operation changes with the size of the cluster.
//!
//! `matrix` runs each of `operations` against each of `dimensions`, and `targets` checks fixed
//! limits. Both record rows in `results`, from which `page` writes a report under target/bench.
//! docs/bench/growth.md describes the method and the environment variables.

mod counts;
mod dimensions;
mod groups;
mod history;
mod matrix;
mod meter;
mod operations;
mod options;
mod page;
pub(crate) mod partitions;
mod results;
pub(crate) mod rig;
mod sampler;
mod stored;
mod targets;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use options::Options;
use results::Results;

pub(crate) fn main() -> Result<()> {
    ensure!(crate::arguments().next().is_none(), "growth takes its options from the environment");
    let options = Options::from_environment()?;
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let mut results = Results::open(&options.folder)?;
    let start = Instant::now();
    matrix::run(&options, &mut results)?;
    targets::run(&options, &mut results)?;
    stored::run(&options, &mut results)?;
    results.save()?;
    println!("wrote {} after {:.0?}", options.folder.join("growth.md").display(), start.elapsed());
    ensure!(results.failures() == 0, "{} measurements failed", results.failures());
    Ok(())
}

/// Runs one measurement. A panic of the harness becomes its error, so that the others continue.
fn isolated<T>(measure: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(measure)).unwrap_or_else(|_| Err(anyhow!("the harness panicked")))
}
