//! The rows of the report.

use std::sync::LazyLock;

use super::cluster;
use super::produce::{self, Workload};

/// One number of the table.
#[derive(Debug)]
pub(crate) struct Metric {
    /// Workload and measure, such as `produce-500.records`.
    pub(crate) id: String,
    pub(crate) load: &'static str,
    pub(crate) what: &'static str,
    pub(crate) is_more_better: bool,
}

pub(crate) fn workloads() -> impl Iterator<Item = &'static Workload> {
    produce::WORKLOADS
        .iter()
        .chain([&produce::WIDEST, &produce::TWO_CORES])
        .chain(cluster::WORKLOADS)
}

pub(crate) static METRICS: LazyLock<Vec<Metric>> = LazyLock::new(|| {
    let measures = [
        ("rate", "records per second", true),
        ("records", "records per CPU-second", true),
        ("p99", "p99 ms", false),
    ];
    let produced = workloads().flat_map(|load| {
        measures.map(|(id, what, is_more_better)| Metric {
            id: format!("{}.{id}", load.name),
            load: load.title,
            what,
            is_more_better,
        })
    });
    let listed = include_str!("metrics.tsv").lines().skip(1).map(|line| {
        let [id, load, what, better] =
            line.split('\t').collect::<Vec<_>>().try_into().expect("four columns");
        Metric { id: id.to_owned(), load, what, is_more_better: better == "more" }
    });
    produced.chain(listed).collect()
});
