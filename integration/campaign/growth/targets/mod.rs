//! The limits that Kelda must meet at large sizes, and the scenarios that measure them.

mod cold_start;
mod failover;
mod large_node;
mod memory;
mod ratios;
mod replication;

use std::fmt;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::growth::counts::figure;
use crate::growth::isolated;
use crate::growth::options::Options;
use crate::growth::results::{Outcome, Results};
use Limit::{AtLeast, AtMost};

/// One set-up, which returns a measurement for each of its targets.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) targets: &'static [Target],
    run: fn(&Options) -> Result<Vec<Measured>>,
}

pub(crate) struct Target {
    /// The key in the data file.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) limit: Limit,
}

pub(crate) enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

struct Measured {
    value: f64,
    detail: String,
}

const fn target(name: &'static str, title: &'static str, limit: Limit) -> Target {
    Target { name, title, limit }
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "replication",
        targets: &[target(
            "replication",
            "CPU for 300 replicated writes a second, beside 10,000 idle partitions to beside none",
            AtMost(1.3),
        )],
        run: replication::beside_idle_partitions,
    },
    Scenario {
        name: "session",
        targets: &[target(
            "session",
            "CPU for one record through a session of 19,000 partitions, to one of 100",
            AtMost(1.5),
        )],
        run: ratios::session,
    },
    Scenario {
        name: "wake-ups",
        targets: &[target("wake-ups", "wake-ups for one record, 64 cores to 4", AtMost(1.5))],
        run: ratios::wakeups,
    },
    Scenario {
        name: "cold-fetch",
        targets: &[target(
            "cold-fetch",
            "bytes read to bytes returned, first Fetch of 1,000 partitions after a restart",
            AtMost(2.0),
        )],
        run: ratios::cold_fetch,
    },
    Scenario {
        name: "long-log",
        targets: &[
            target("append", "CPU for an append, 50,000 segments to 100", AtMost(2.0)),
            target("fetch", "the same for a Fetch of old data", AtMost(2.0)),
            target("lookup", "the same for a lookup by time", AtMost(2.0)),
            target("roll", "the same for a roll", AtMost(2.0)),
        ],
        run: ratios::long_log,
    },
    Scenario {
        name: "memory",
        targets: &[target(
            "memory",
            "peak resident memory under slow, large and silent clients and scrapes, in percent of \
             `kelda.memory.bytes`",
            AtMost(120.0),
        )],
        run: memory::run,
    },
    Scenario {
        name: "large-node",
        targets: &[
            target(
                "resident",
                "resident MB of a node with 100,000 partitions and 4,096 descriptors",
                AtMost(1000.0),
            ),
            target("idle", "percent of a CPU that this node uses while idle", AtMost(5.0)),
        ],
        run: large_node::run,
    },
    Scenario {
        name: "failover",
        targets: &[target(
            "failover",
            "seconds from `kill -9` of one of three nodes until all of 30,000 replicated \
             partitions have a leader that accepts writes",
            AtMost(2.0),
        )],
        run: failover::run,
    },
    Scenario {
        name: "cold-start",
        targets: &[
            target(
                "start-1",
                "seconds until 10 TiB in one partition are served after a clean stop, with empty caches, Kafka to Kelda",
                AtLeast(1.0),
            ),
            target("crash-1", "the same after `kill -9`", AtLeast(1.0)),
            target(
                "start-1000",
                "the same for 10 TiB in 1,000 partitions, after a clean stop",
                AtLeast(1.0),
            ),
            target("crash-1000", "the same after `kill -9`", AtLeast(1.0)),
        ],
        run: cold_start::run,
    },
    Scenario {
        name: "kafka",
        targets: &[
            target(
                "kafka",
                "CPU for the writes of `replication` beside 10,000 idle partitions, Kafka to Kelda",
                AtLeast(10.0),
            ),
            target("kafka-slow", "the same for about 11 writes a second", AtLeast(10.0)),
        ],
        run: replication::against_kafka,
    },
];

impl fmt::Display for Limit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AtMost(limit) => write!(out, "at most {}", figure(*limit)),
            AtLeast(limit) => write!(out, "at least {}", figure(*limit)),
        }
    }
}

impl Target {
    pub(crate) fn verdict(&self, outcome: &Outcome) -> String {
        let Some(value) = outcome.value else { return "**failed**".to_owned() };
        let is_met = match self.limit {
            AtMost(limit) => value <= limit,
            AtLeast(limit) => value >= limit,
        };
        match (outcome.is_full_size, is_met) {
            (false, _) => format!("{} at a reduced size", figure(value)),
            (true, true) => figure(value),
            (true, false) => format!("**{}, missed**", figure(value)),
        }
    }
}

impl Measured {
    /// The ratio of two figures, each with the words that follow it on the page.
    fn ratio(of: (f64, &str), to: (f64, &str)) -> Result<Self> {
        ensure!(to.0 > 0.0, "nothing was counted for: {}", to.1);
        let detail = format!("{} {}; {} {}", figure(of.0), of.1, figure(to.0), to.1);
        Ok(Self { value: of.0 / to.0, detail })
    }
}

pub(crate) fn run(options: &Options, results: &mut Results) -> Result<()> {
    for scenario in SCENARIOS.iter().filter(|it| options.wants_scenario(it.name)) {
        let start = Instant::now();
        let measured = isolated(|| (scenario.run)(options))
            .inspect_err(|error| println!("{} failed: {error:#}", scenario.name));
        let mut measured = measured.into_iter().flatten();
        for target in scenario.targets {
            let (value, detail) = measured.next().map(|it| (it.value, it.detail)).unzip();
            let outcome = Outcome {
                target: target.name.to_owned(),
                value,
                detail: detail.unwrap_or_default(),
                is_full_size: options.is_full_size(),
                run: String::new(),
            };
            let verdict = target.verdict(&outcome);
            println!("{}: {verdict} ({}): {}", target.name, target.limit, outcome.detail);
            results.record_outcome(outcome)?;
        }
        println!("{} took {:.0?}", scenario.name, start.elapsed());
    }
    Ok(())
}
