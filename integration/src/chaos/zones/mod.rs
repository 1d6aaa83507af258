//! Lasting partial failures of three zones under stock clients (docs/bench/zones.md).

mod fault;
mod probe;
mod site;

use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use self::fault::{Fault, Target};
use self::probe::{Events, Library, Probe};
use self::site::{NODES, Site};
use super::failover::now;
use crate::harness::Kind;

const WARM_UP: Duration = Duration::from_secs(5);
const FAULT_TIME: Duration = Duration::from_secs(50);
/// Latency counts from this time after the fault has begun.
const REACTION_TIME: Duration = Duration::from_secs(20);
const LATENCY_MAX: Duration = Duration::from_millis(100);
/// A longer stall without a fault is a lack of service.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A fault moves a partition once. More elections are flapping.
const ELECTIONS_MAX: i32 = 1;
const ACTIONS: [&str; 3] = ["kelda_suspicions_total", "kelda_broker_demoted", "kelda_broker_stale"];
const SHRINKS: &str = "kafka_server_replicamanager_isrshrinks_total";

#[derive(Clone, Copy, Debug)]
struct Cell {
    name: &'static str,
    fault: Fault,
    target: Target,
    kind: Kind,
    hits_controller: bool,
}

/// What a client has seen during a fault.
struct Figures {
    write_stall: Duration,
    read_stall: Duration,
    p99: Duration,
}

impl Figures {
    fn of(events: &Events, period: &Range<Duration>) -> Self {
        Self {
            write_stall: events.write_stall(period),
            read_stall: events.read_stall(period),
            p99: events.p99(&(period.start + REACTION_TIME..period.end)),
        }
    }

    fn meet(&self, target: Target) -> bool {
        let stall = self.write_stall.max(self.read_stall);
        match target {
            Target::Writes(seconds) => self.write_stall <= Duration::from_secs(seconds),
            Target::Reads(seconds) => self.read_stall <= Duration::from_secs(seconds),
            Target::WritesAndReads(seconds) => stall <= Duration::from_secs(seconds),
            Target::Latency => self.p99 < LATENCY_MAX,
            Target::NoAction => stall <= STALL_MAX,
        }
    }

    fn columns(&self) -> String {
        let [write, read] = [self.write_stall, self.read_stall].map(|it| it.as_secs_f64());
        let p99 = match self.p99 {
            Duration::MAX => "none".to_owned(),
            time => time.as_millis().to_string(),
        };
        format!("{write:.1} | {read:.1} | {p99}")
    }
}

impl Cell {
    fn name(&self) -> String {
        let victim = if self.hits_controller { "/controller" } else { "" };
        format!("{}{victim}/{:?}", self.name, self.kind).to_lowercase()
    }

    /// Returns the cell's columns, and whether it meets its target.
    fn run(&self) -> Result<(String, bool)> {
        let (mut site, folder) = (Site::start(self.kind, self.fault)?, tempfile::tempdir()?);
        let result = self.measure(&mut site, folder.path());
        if self.kind == Kind::Kelda && !matches!(result, Ok((_, true))) {
            let (logs, kept) = (site.cluster.save_logs(), folder.keep());
            eprintln!("{}: {logs}, client output in {}", self.name(), kept.display());
        }
        result
    }

    fn measure(&self, site: &mut Site, folder: &std::path::Path) -> Result<(String, bool)> {
        let servers = format!("bootstrap.servers={}", site.cluster.addresses().join(","));
        let start = |library: Library| {
            let is_tuned = self.fault == Fault::VanishedZone;
            let settings = if is_tuned { library.manual_settings()? } else { Vec::new() };
            Probe::start(library, &[settings, vec![servers.clone()]].concat(), folder)
        };
        let probes = Library::ALL.into_iter().map(start).collect::<Result<Vec<_>>>()?;
        probes.iter().try_for_each(Probe::await_start)?;
        sleep(WARM_UP);
        let controller = usize::try_from(site.cluster.controller() - 1)?;
        let victim = (controller + usize::from(!self.hits_controller)) % NODES;
        let (elections, site) = (site.elections()?, &*site);
        let counts_actions = self.target == Target::NoAction;
        let (period, actions) = self.fault.hold(site, [victim, controller], || {
            let start = now();
            sleep(FAULT_TIME);
            let totals = ACTIONS.iter().filter(|_| counts_actions).map(|it| site.total(it));
            (start..now(), totals.sum::<Result<f64>>())
        })?;
        let (mut columns, actions) = (Vec::new(), actions?);
        let mut is_met = actions == 0.0;
        for probe in probes {
            let figures = Figures::of(&probe.finish(&site.router)?, &period);
            is_met &= figures.meet(self.target);
            columns.push(figures.columns());
        }
        let elections = site.elections()? - elections;
        is_met &= elections <= if counts_actions { 0 } else { ELECTIONS_MAX };
        columns.push(elections.to_string());
        let shrinks = (self.kind == Kind::Kelda).then(|| site.total(SHRINKS)).transpose()?;
        columns.push(shrinks.map(|it| it.to_string()).unwrap_or_default());
        columns.push(if counts_actions { actions.abs().to_string() } else { String::new() });
        Ok((columns.join(" | "), is_met))
    }
}

fn cells() -> impl Iterator<Item = Cell> {
    let variants = [(Kind::Kelda, false), (Kind::Kelda, true), (Kind::Kafka, false)];
    let all = Fault::ALL.into_iter().flat_map(move |(name, fault, target)| {
        variants.map(|(kind, hits_controller)| Cell { name, fault, target, kind, hits_controller })
    });
    all.filter(|it| !it.hits_controller || it.fault.has_victim())
        .filter(|it| it.kind == Kind::Kelda || it.target != Target::NoAction)
}

/// Runs the cells whose names contain one of the words, or all, and prints a table.
///
/// # Errors
/// A record is lost, a cell cannot run, or Kelda misses a target.
pub fn run(words: &[String]) -> Result<()> {
    let is_wanted =
        |it: &Cell| words.is_empty() || words.iter().any(|word| it.name().contains(word));
    let cells = Vec::from_iter(cells().filter(is_wanted));
    ensure!(!cells.is_empty(), "no cell's name contains any of {words:?}");
    let columns = Library::ALL.map(|it| format!("{}: write s | read s | p99 ms", it.name()));
    println!(
        "| Cell | {} | Elections | ISR shrinks | Actions |\n|{}",
        columns.join(" | "),
        " --- |".repeat(10)
    );
    let mut missed = Vec::new();
    for cell in cells {
        // The harness panics if a broker does not start, which must not end the other cells.
        let result = std::panic::catch_unwind(|| cell.run());
        let (columns, is_met) =
            match result.unwrap_or_else(|_| Err(anyhow!("the harness panicked"))) {
                Ok((columns, is_met)) => (columns, is_met || cell.kind == Kind::Kafka),
                Err(error) => (format!("no result: {error:#}"), false),
            };
        println!("| `{}` | {columns} |", cell.name());
        missed.extend((!is_met).then(|| cell.name()));
    }
    ensure!(missed.is_empty(), "these cells miss a target: {}", missed.join(", "));
    Ok(())
}
