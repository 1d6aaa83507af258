//! The titles of the figures, for the report of a run.

use super::cluster;
use super::produce::{self, Workload};

pub(crate) fn workloads() -> impl Iterator<Item = &'static Workload> {
    produce::WORKLOADS
        .iter()
        .chain([&produce::WIDEST, &produce::TWO_CORES])
        .chain(cluster::WORKLOADS)
}

pub(crate) fn describe(id: &str) -> Option<String> {
    let listed = include_str!("metrics.tsv")
        .lines()
        .find_map(|line| Some(line.strip_prefix(id)?.strip_prefix('\t')?.replace('\t', ": ")));
    listed.or_else(|| {
        let (name, measure) = id.split_once('.')?;
        let load = workloads().find(|load| load.name == name)?;
        let measure = match measure {
            "rate" => "records per second",
            "records" => "records per CPU-second",
            "mb" => "MB per second",
            "cpu" => "MB per CPU-second",
            "memory" => "resident MB",
            "p50" => "median ms",
            "p99" => "p99 ms",
            other => other,
        };
        Some(format!("{}: {measure}", load.title))
    })
}
