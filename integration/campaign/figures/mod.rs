//! The figures of the published benchmarks, from a measurement to the pages.
//!
//! ```text
//!   recorder.rs  collects the figures of one part while it runs, and keeps them under target/bench
//!   record.rs    the results file of a part: the binary, the machine and every round
//!   report.rs    all figures of a run, for the terminal
//!   tables.rs    the published tables, which tables.tsv lists
//!   pages.rs     writes those tables into docs/bench and the README, from one binary only
//! ```
//!
//! `campaign results` publishes the finished parts of the binary under test, and `campaign results
//! PART...` fails unless those parts are finished. `campaign pages` rewrites the tables from the
//! published results.

mod pages;
mod record;
mod recorder;
mod report;
mod tables;

use anyhow::{Result, ensure};
use integration::harness::{build_kelda, repository};

pub(crate) use record::{Figures, median};
pub(crate) use recorder::{Recorder, bench_directory};

use record::Origin;

/// Each part has its own command and its own results file.
const PARTS: [&str; 8] =
    ["overview", "store", "volume", "failover", "security", "tiered", "schemas", "mirror"];
/// A figure of fewer rounds is not published.
const ROUNDS_MIN: usize = 3;

pub(crate) fn results() -> Result<()> {
    let (origin, parts) = (Origin::of(&build_kelda())?, Vec::from_iter(crate::arguments()));
    ensure!(origin.commit.is_some(), "{}", recorder::UNKNOWN_COMMIT);
    if parts.is_empty() {
        return recorder::publish(&origin);
    }
    let mut records = record::read_all(&recorder::directory_of(&origin)?)?;
    records.extend(record::read_all(&repository().join(pages::RESULTS))?);
    records.retain(|it| it.origin.is_same_run(&origin) && tables::missing(it).is_empty());
    let mut unfinished = Vec::new();
    for part in &parts {
        ensure!(PARTS.contains(&&**part), "{part}: expected one of {}", PARTS.join(", "));
        unfinished.extend(records.iter().all(|it| it.part != *part).then_some(&**part));
    }
    ensure!(unfinished.is_empty(), "not yet measured with this binary: {}", unfinished.join(", "));
    println!("measured with this binary: {}", parts.join(", "));
    Ok(())
}

pub(crate) fn pages() -> Result<()> {
    ensure!(crate::arguments().next().is_none(), "pages takes no arguments");
    pages::rewrite(&repository())
}
