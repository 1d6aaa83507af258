//! `make bench`: Apache Kafka and Kelda side by side, on one machine, in one run.
//!
//! ```text
//!   broker.rs   starts and stops the brokers, one at a time, each on an empty directory
//!   loads.rs    what is measured, and the loads that measure it
//!   produce.rs  acks=all workloads      cold.rs   reads from the disk      stock.rs   stock clients
//!   metrics.rs  the titles of the figures      device.rs   bare durable writes      security.rs   TLS, logins and ACLs
//!   java.rs     Kafka's own performance tools as loads      many.rs   thousands of partitions and connections
//!   groups.rs   offsets that are committed, members that join and leave      cluster.rs   three brokers, three replicas
//!   limits.rs   what loopback and disk of the machine can do      bare.rs   the least that a server can do on it
//!   options.rs  the command line      curve.rs   p99 against the rate      plot.rs   its picture
//!   store/      `make bench-store`      store/tiered/   `make bench-tiered`
//!   store/volume/   `make bench-volume`
//! ```
//!
//! Rounds are interleaved: each round runs every broker once through all loads, in turn, so that what changes on the
//! machine in the meantime meets all of them. `crate::figures` turns the rounds into pages.

mod bare;
mod broker;
mod cluster;
mod cold;
mod curve;
mod device;
mod groups;
mod java;
mod limits;
mod loads;
mod many;
mod metrics;
mod options;
mod plot;
mod produce;
mod security;
mod stock;
mod store;

pub(crate) use self::java::run as run_tool;
pub(crate) use self::plot::latency as latency_plot;

use anyhow::{Result, ensure};

use self::options::{Options, Part};

/// The entrant of the figures that describe the machine.
const MACHINE: &str = "machine";

pub(crate) fn main() -> Result<()> {
    let options = Options::parse(crate::arguments())?;
    ensure!(
        options.kelda.exists(),
        "{} is not there: build it first with `make build`",
        options.kelda.display()
    );
    std::fs::create_dir_all(&options.scratch)?;
    let ended = match options.part {
        Part::Overview | Part::Security => run(&options),
        Part::Store => store::run(&options),
        Part::Tiered => store::tiered::run(&options),
        Part::Volume => store::volume::run(&options),
    };
    let _ = std::fs::remove_dir_all(&options.scratch);
    ended
}

fn run(options: &Options) -> Result<()> {
    let is_overview = options.part == Part::Overview;
    options.check_loads(loads::names().filter(|name| is_overview || *name == security::NAME))?;
    let mut recorder = options.recorder()?;
    for round in 0..options.rounds {
        let options = &Options { is_first_round: round == 0, ..options.clone() };
        if is_overview {
            recorder.note_all(MACHINE, MACHINE, &limits::measure(options)?);
        }
        let start = limits::Ticks::now();
        for at in 0..options.brokers.len() {
            // Each round begins with another broker.
            let kind = options.brokers[(round + at) % options.brokers.len()];
            if !options.is_due(kind.key()) {
                continue;
            }
            eprintln!("round {} of {}: {}", round + 1, options.rounds, kind.title());
            if let Err(error) = loads::run_all(options, kind, &mut recorder) {
                eprintln!("  {} failed: {error:#}", kind.title());
            }
        }
        recorder.note_all(MACHINE, MACHINE, &[("steal", 100.0 * start.stolen_share())]);
        recorder.save()?;
    }
    recorder.finish(metrics::describe)
}
