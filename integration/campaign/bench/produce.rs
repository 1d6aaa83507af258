//! Produce workloads with `acks=all`, measured once the broker's cost is steady.

use anyhow::{Context, Result, bail};
use integration::harness::http;
use integration::scrape::Scrape;
use integration::usage::compiler_cpu_seconds;
use serde_json::Value;

use super::broker::{ADMIN, Kind};
use super::device;
use super::loads::Session;

/// A JVM is steady when its compiler threads use less than this share of its CPU time.
const COMPILER_SHARE_MAX: f64 = 0.05;
const WINDOWS_MAX: usize = 60;
/// A controller rejects a request that needs more than 10,000 metadata records.
const PARTITIONS_PER_REQUEST: u32 = 5000;

pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) partitions: u32,
    pub(crate) connections: u32,
    /// Requests in flight on each connection; 0 for a paced workload.
    pub(crate) in_flight: u32,
    pub(crate) seconds: f64,
    /// The start of the `kelda bench` command line.
    pub(crate) command: &'static str,
}

pub(crate) const fn workload(
    name: &'static str,
    title: &'static str,
    partitions: u32,
    command: &'static str,
) -> Workload {
    Workload { name, title, partitions, connections: 2, in_flight: 5, seconds: 4.0, command }
}

const WIDE_50: &str = "produce -r 10 --partitions-per-request 50";
const WIDE_100: &str = "produce -r 10 --partitions-per-request 100";

pub(crate) const PACED: Workload = Workload {
    in_flight: 0,
    ..workload(
        "paced-100",
        "25,000 records/s over 100 partitions",
        100,
        "paced --rate 125 -r 10 --partitions-per-request 10",
    )
};

pub(crate) const WORKLOADS: &[Workload] = &[
    workload("wide-100", "100 partitions, 50 per request, 10 per batch", 100, WIDE_50),
    Workload {
        seconds: 15.0,
        ..workload("long", "100 partitions as above, for 15 s", 100, WIDE_50)
    },
    workload("batch-500", "6 partitions, 500 per batch", 6, "produce -r 500"),
    workload("batch-150", "6 partitions, 150 per batch", 6, "produce -r 150"),
    Workload {
        in_flight: 20,
        ..workload(
            "batch-1",
            "6 partitions, 1 per batch, 2 connections with 20 in flight each",
            6,
            "produce -r 1",
        )
    },
    Workload {
        connections: 1,
        in_flight: 1,
        seconds: 2.0,
        ..workload("alone", "1 partition, 1 per batch, one request in flight", 1, "produce -r 1")
    },
    workload("gzip", "6 partitions, 150 per batch, gzip", 6, "produce -r 150 -z gzip"),
    PACED,
    workload("wide-1000", "1,000 partitions, 100 per request, 10 per batch", 1000, WIDE_100),
];

/// Only for Kelda, which has one core by default on two CPUs.
pub(crate) const TWO_CORES: Workload =
    workload("two-cores", "100 partitions, 50 per request, `kelda.cores=2`", 100, WIDE_50);

/// Runs last, because a broker takes long to delete its topic.
pub(crate) const WIDEST: Workload = Workload {
    seconds: 10.0,
    ..workload("wide-10000", "10,000 partitions, 100 per request, 10 per batch", 10_000, WIDE_100)
};

pub(crate) fn number(found: &Value, pointer: &str) -> Result<f64> {
    found
        .pointer(pointer)
        .and_then(Value::as_f64)
        .with_context(|| format!("no {pointer} in {found}"))
}

/// The commands that create a topic of up to twice [`PARTITIONS_PER_REQUEST`] partitions.
pub(crate) fn creation_commands(topic: &str, partitions: u32) -> [String; 2] {
    [
        format!("topic create {topic} -p {PARTITIONS_PER_REQUEST}"),
        format!("topic alter {topic} --partitions {partitions}"),
    ]
}

fn journal_metric(name: &str) -> Option<f64> {
    Scrape::parse(&http::get(ADMIN, "/metrics").ok()?.body).ok()?.value(name)
}

impl Session<'_> {
    /// Creates a topic and writes to each of its partitions.
    pub(crate) fn preload(&self, topic: &str, partitions: u32, options: &str) -> Result<()> {
        let command = format!(
            "bench fetch --topic {topic} -p {partitions} {options} -d 0.1 -w 0 --quiet \
             --topic-config file.delete.delay.ms=0"
        );
        self.kelda(&command.split(' ').collect::<Vec<_>>()).map(drop)
    }

    /// Runs a workload once on the topic of its name.
    pub(crate) fn window(&self, pids: &[u32], load: &Workload) -> Result<Value> {
        let Workload { name, partitions, connections, in_flight, command, .. } = load;
        let command = format!(
            "{command} -a all --topic {name} -p {partitions} -n {connections} -i {in_flight}"
        );
        self.bench_on(pids, load.seconds, &command.split(' ').collect::<Vec<_>>())
    }

    /// Repeats a workload until no JVM compiles any more, and returns that window.
    pub(crate) fn steady(
        &self,
        pids: &[u32],
        name: &str,
        seconds: f64,
        window: impl Fn() -> Result<Value>,
    ) -> Result<Value> {
        let compiled = || pids.iter().map(|pid| compiler_cpu_seconds(*pid)).sum::<f64>();
        for _ in 0..WINDOWS_MAX {
            let before = compiled();
            let found = window()?;
            let whole = seconds + self.warm_up_seconds();
            let cpu = number(&found, "/broker/cpu_seconds")? * whole / seconds;
            let share = (compiled() - before) / cpu.max(0.01);
            if share < COMPILER_SHARE_MAX || self.options.is_quick {
                return Ok(found);
            }
            eprintln!("  {name}: the JIT compiler used {:.0}% of the CPU time", share * 100.0);
        }
        bail!("the JVM is still compiling")
    }

    /// Measures a workload on the brokers with these process ids.
    pub(crate) fn produce(&mut self, kind: Kind, pids: &[u32], load: &Workload) -> Result<()> {
        let name = load.name;
        if load.partitions > PARTITIONS_PER_REQUEST {
            for command in creation_commands(name, load.partitions) {
                self.kelda(&command.split(' ').collect::<Vec<_>>())?;
            }
        }
        // The first append to a partition syncs several files, which would outlast the warm-up.
        if load.partitions >= 100 {
            self.preload(name, load.partitions, "-r 10 --preload-mb 0")?;
        }
        rustix::fs::sync();
        let journaled = || journal_metric("kelda_journal_written_bytes_total");
        let before = journaled();
        let found = self.steady(pids, name, load.seconds, || self.window(pids, load))?;
        for (measure, pointer) in [
            ("rate", "/records_per_s"),
            ("records", "/broker/records_per_cpu_s"),
            ("p50", "/latency_ms/p50"),
            ("p99", "/latency_ms/p99"),
            ("memory", "/broker/rss_mb"),
            ("mb", "/mb_per_s"),
            ("cpu", "/broker/mb_per_cpu_s"),
        ] {
            self.note_from(&format!("{name}.{measure}"), &found, pointer)?;
        }
        if let (Some(before), Some(after), Some(size @ 1.0..)) =
            (before, journaled(), journal_metric("kelda_journal_size_bytes"))
        {
            self.note(&format!("{name}.reuses"), (after - before) / size);
        }
        if name != WIDEST.name {
            self.kelda(&["topic", "delete", name])?;
        }
        if self.options.has_bare && kind.is_durable() && load.in_flight > 0 {
            let request_mb = number(&found, "/mb_per_s")? / number(&found, "/requests_per_s")?;
            let in_flight_mb = request_mb * f64::from(load.connections * load.in_flight);
            let bare = device::measure(&self.options.scratch, in_flight_mb)?;
            self.note(&format!("{name}.device-mb"), bare.mb_per_s);
            self.note(&format!("{name}.device-p50"), bare.p50_ms);
            self.note(&format!("{name}.served-p50"), bare.served_p50_ms);
            // That server has one file, and does not decompress.
            if load.in_flight > 1 && load.partitions < 100 && pids.len() == 1 && name != "gzip" {
                let cpu = device::appended_mb_per_cpu_s(&self.options.scratch, in_flight_mb)?;
                self.note(&format!("{name}.served-cpu"), cpu);
            }
        }
        Ok(())
    }
}
