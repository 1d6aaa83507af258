//! `make bench`: Apache Kafka and Kelda side by side, on one machine, in one run.
//!
//! ```text
//!   broker.rs   starts and stops the brokers, one at a time, each on an empty directory
//!   loads.rs    what is measured, and the loads that measure it
//!   produce.rs  acks=all workloads      cold.rs   reads from the disk      stock.rs   stock clients
//!   metrics.rs  the rows of the report      device.rs   bare durable writes      security.rs   TLS, logins and ACLs
//!   java.rs     Kafka's own performance tools as loads      many.rs   thousands of partitions and connections
//!   groups.rs   offsets that are committed, members that join and leave      cluster.rs   three brokers, three replicas
//!   limits.rs   what loopback and disk of the machine can do      bare.rs   the least that a server can do on it
//!   report.rs   docs/bench/README.md and results.json      plot/   its pictures      curve.rs   p99 against the rate
//!   store/      `make bench-store`, which `--before` selects      store/tiered/   `make bench-tiered`
//!   store/volume/   `make bench-volume`
//! ```
//!
//! Rounds are interleaved: each round runs every broker once through all loads, in turn, so that what changes on the
//! machine in the meantime meets all of them. The table shows medians over the rounds.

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
mod plot;
mod produce;
mod report;
mod security;
mod stock;
mod store;

pub(crate) use self::java::run as run_tool;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, bail};

use broker::Kind;

/// What to run.
#[derive(Clone, Debug)]
struct Options {
    is_quick: bool,
    is_tiered: bool,
    is_volume: bool,
    rounds: usize,
    brokers: Vec<Kind>,
    loads: Option<Vec<String>>,
    /// Loads and brokers that run in the first round only.
    once: Vec<String>,
    is_first_round: bool,
    kelda: PathBuf,
    /// An earlier release to compare with.
    before: Option<PathBuf>,
    port: u16,
    out: PathBuf,
    scratch: PathBuf,
}

const USAGE: &str =
    "usage: bench [--quick] [--tiered] [--volume] [--rounds N] [--brokers kafka,kafka-sync,fsync,plain,page-cache] [--loads NAME,...]
             [--once NAME,...] [--kelda BINARY] [--before BINARY] [--port N] [--out DIR] [--scratch DIR]";

impl Options {
    fn parse(mut words: impl Iterator<Item = String>) -> anyhow::Result<Self> {
        let mut options = Self {
            is_quick: false,
            is_tiered: false,
            is_volume: false,
            rounds: 0,
            brokers: Vec::new(),
            loads: None,
            once: Vec::new(),
            is_first_round: true,
            kelda: match std::env::var_os("KELDA_BIN") {
                Some(path) => path.into(),
                None => std::env::current_exe()?.with_file_name("kelda"),
            },
            before: None,
            port: 29_092,
            out: PathBuf::from("docs/bench"),
            scratch: std::env::temp_dir().join(format!("kelda-bench-{}", std::process::id())),
        };
        while let Some(word) = words.next() {
            if word == "--quick" {
                options.is_quick = true;
                continue;
            }
            if word == "--tiered" {
                options.is_tiered = true;
                continue;
            }
            if word == "--volume" {
                options.is_volume = true;
                continue;
            }
            let value =
                words.next().with_context(|| format!("{word}: a value is missing\n{USAGE}"))?;
            match word.as_str() {
                "--rounds" => options.rounds = value.parse()?,
                "--brokers" => {
                    options.brokers =
                        value.split(',').map(Kind::parse).collect::<Result<_, _>>()?;
                }
                "--loads" => options.loads = Some(value.split(',').map(str::to_owned).collect()),
                "--once" => options.once = value.split(',').map(str::to_owned).collect(),
                "--kelda" => options.kelda = value.into(),
                "--before" => options.before = Some(value.into()),
                "--port" => options.port = value.parse()?,
                "--out" => options.out = value.into(),
                "--scratch" => options.scratch = value.into(),
                _ => bail!("{word}: unknown option\n{USAGE}"),
            }
        }
        if options.brokers.is_empty() {
            options.brokers =
                if options.before.is_some() { Kind::ALL } else { Kind::PUBLISHED }.to_vec();
        }
        if options.rounds == 0 {
            options.rounds = if options.is_quick {
                1
            } else if options.before.is_some() && !options.is_volume {
                10
            } else {
                3
            };
        }
        Ok(options)
    }

    fn wants(&self, load: &str) -> bool {
        self.loads.as_ref().is_none_or(|wanted| wanted.iter().any(|name| name == load))
            && self.is_due(load)
    }

    fn is_due(&self, name: &str) -> bool {
        self.is_first_round || !self.once.iter().any(|once| once == name)
    }
}

/// Values of each metric, one a round, for each broker.
type Results = BTreeMap<Kind, BTreeMap<String, Vec<f64>>>;

pub(crate) fn main() -> anyhow::Result<()> {
    let options = Options::parse(crate::arguments())?;
    if options.brokers.iter().any(|kind| !kind.is_kafka()) && !options.kelda.exists() {
        bail!(
            "{} is not there: build it first with cargo build --release",
            options.kelda.display()
        );
    }
    std::fs::create_dir_all(&options.scratch)?;
    let ended = if options.is_tiered {
        store::tiered::run(&options)
    } else if options.is_volume {
        store::volume::run(&options)
    } else if options.before.is_some() {
        store::run(&options)
    } else {
        run(&options)
    };
    let _ = std::fs::remove_dir_all(&options.scratch);
    ended
}

fn run(options: &Options) -> anyhow::Result<()> {
    let mut limits = limits::measure(&options.scratch)?;
    eprintln!("machine: {}", limits.summary());
    let start = limits::Ticks::now();
    let mut results = Results::new();
    for round in 0..options.rounds {
        let options = &Options { is_first_round: round == 0, ..options.clone() };
        for at in 0..options.brokers.len() {
            // Each round begins with another broker.
            let kind = options.brokers[(round + at) % options.brokers.len()];
            if !options.is_due(kind.key()) {
                continue;
            }
            eprintln!("round {} of {}: {}", round + 1, options.rounds, kind.title());
            let values = results.entry(kind).or_default();
            if let Err(error) = loads::run_all(options, kind, values) {
                eprintln!("  {} failed: {error:#}", kind.title());
            }
        }
        limits.stolen_share = Some(start.stolen_share());
        // After each round, so that what was measured is not lost with a later one.
        report::write(options, round + 1, &limits, &results)?;
    }
    eprintln!("written: {}", options.out.join("README.md").display());
    Ok(())
}
