//! The fault campaigns and benchmarks: `campaign PROGRAM [ARGUMENTS...]`.
//!
//! Each module documents its arguments. `integration/campaigns.mk` has a make target for each use.

mod bench;
mod bystander;
mod compaction;
mod console;
mod failover;
mod figures;
mod full_disk;
mod growth;
mod killloop;
mod mirror;
mod schemabench;
mod upgrade_bucket;

use std::env;
use std::process::{ExitCode, Termination};

use integration::chaos::client_restarts;

const USAGE: &str = "usage: campaign PROGRAM [ARGUMENTS...]

  killloop [ROUNDS [SEED [CAMPAIGN]]]  CAMPAIGN is power [ext4|xfs], write-errors [ext4|xfs],
      clean, commits, transactions, stock-transactions, cluster, cluster-transactions, faults,
      operator [PROCEDURE], names, compound or upgrade. Without one, a single broker is killed
      under load.
  failover [ROUNDS [PARTITIONS [real]]]
  full-disk [CELLS]                    CELLS are parts of a name such as xfs/3-node/commits.
  backup [CELL[=COUNT]...]             CELL is exact, requests or growth.
  bench [OPTIONS...]                   See docs/bench/method.md.
  bystander [CELLS [SETUPS...]]        SETUPS are default, container and kafka.
  client-restarts [NAME=VALUE...]      NAME is clients, broker, restarts, elections, offsets or pause.
  compaction [MB [KEYS [ROUNDS]]]
  console [PARTITIONS]
  growth                               See docs/bench/growth.md.
  mirror [--quick] [PARTS...]          See docs/bench/mirror.md.
  pages                                Rewrites the tables of docs/bench from the published results.
  results [PARTS...]                   Publishes the finished parts, or checks that PARTS are finished.
  schemabench [BASELINE] [--quick]
  zones [CELLS...]                     See docs/bench/zones.md.";

fn usage_error(problem: &str) -> ExitCode {
    eprintln!("campaign: {problem}\n{USAGE}");
    ExitCode::from(2)
}

/// The arguments after the name of the program.
fn arguments() -> impl Iterator<Item = String> {
    env::args().skip(2)
}

fn main() -> ExitCode {
    match env::args().nth(1).as_deref() {
        Some("backup") => integration::chaos::backup::run(&Vec::from_iter(arguments())).report(),
        Some("bench") => bench::main().report(),
        Some("bystander") => bystander::main().report(),
        Some("client-restarts") => client_restarts::run(&Vec::from_iter(arguments())).report(),
        Some("compaction") => compaction::main().report(),
        Some("console") => console::main().report(),
        Some("failover") => failover::main(),
        Some("full-disk") => full_disk::main().report(),
        Some("growth") => growth::main().report(),
        Some("killloop") => killloop::main(),
        Some("mirror") => mirror::main().report(),
        Some("pages") => figures::pages().report(),
        Some("results") => figures::results().report(),
        Some("schemabench") => schemabench::main().report(),
        Some("zones") => integration::chaos::zones::run(&Vec::from_iter(arguments())).report(),
        _ => usage_error("expected a program"),
    }
}
