//! The plots of throughput and latency, for one broker or summed over several.

use std::collections::BTreeMap;

use kelda_client::admin::Broker;
use kelda_client::report::{self, INTERVAL_MS, Sample};
use maud::{Markup, html};

use super::Visit;
use crate::chart::{Line, chart};
use crate::{format, html};

/// Samples that a broker may be behind the others. Beyond that, the plots go on without it.
const LATE_MAX: i64 = 2;
const PERIOD_MS: i64 = 30 * 60_000;

pub(super) fn plots(visit: &mut Visit, brokers: &[&Broker]) -> Markup {
    let (mut histories, mut silent) = (Vec::new(), Vec::new());
    for broker in brokers {
        match visit.cluster.connection(&broker.address).and_then(report::activity) {
            Ok(Some(samples)) => histories.push(samples),
            _ => silent.push(broker.id),
        }
    }
    let samples = combine(&histories);
    let line = |name: &'static str, value: fn(&Sample) -> f32| -> Line {
        (name, samples.iter().map(|it| (it.at_ms, f64::from(value(it)))).collect())
    };
    let records = [line("in", |it| it.records_in)];
    let bytes = [line("in", |it| it.bytes_in), line("out", |it| it.bytes_out)];
    let produce = [line("p50", |it| it.produce_ms[0]), line("p99", |it| it.produce_ms[1])];
    let fetch = [line("p50", |it| it.fetch_ms[0]), line("p99", |it| it.fetch_ms[1])];
    html! {
        @if !silent.is_empty() {
            p.notice {
                "No throughput or latency from broker " (format::list(&silent))
                ": it is down, runs Apache Kafka, or has its console turned off."
            }
        }
        @if !samples.is_empty() {
            div.charts {
                (chart("Records per second", format::short, &records))
                (chart("Bytes per second", format::bytes, &bytes))
                (chart("Produce latency", format::millis, &produce))
                (chart("Fetch latency, with the wait for records", format::millis, &fetch))
            }
        } @else if !histories.is_empty() {
            (html::empty("Collecting the first samples", "The plots appear within a few seconds."))
        }
    }
}

/// Adds the rates of the brokers, and takes the latency of the slowest.
fn combine(histories: &[Vec<Sample>]) -> Vec<Sample> {
    let ends = || histories.iter().filter_map(|samples| Some(samples.last()?.at_ms));
    let newest = ends().max().unwrap_or(0);
    // A sum without some broker's newest sample would look like a drop.
    let is_recent = |end: &i64| newest.saturating_sub(*end) <= LATE_MAX * INTERVAL_MS;
    let end = ends().filter(is_recent).min().unwrap_or(0);
    let period = end.saturating_sub(PERIOD_MS)..=end;
    let mut sums: BTreeMap<i64, Sample> = BTreeMap::new();
    for sample in histories.iter().flatten().filter(|it| period.contains(&it.at_ms)) {
        let add = |sum: &mut Sample| {
            sum.records_in += sample.records_in;
            sum.bytes_in += sample.bytes_in;
            sum.bytes_out += sample.bytes_out;
            sum.produce_ms = [0, 1].map(|at: usize| sum.produce_ms[at].max(sample.produce_ms[at]));
            sum.fetch_ms = [0, 1].map(|at: usize| sum.fetch_ms[at].max(sample.fetch_ms[at]));
        };
        sums.entry(sample.at_ms).and_modify(add).or_insert(*sample);
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_add_up_until_the_last_sample_that_all_brokers_have() {
        let sample = |interval: i64, ms: f32| Sample {
            at_ms: interval * INTERVAL_MS,
            records_in: 2.0,
            bytes_in: 0.0,
            bytes_out: 0.0,
            produce_ms: [ms; 2],
            fetch_ms: [ms; 2],
        };
        let stopped = vec![sample(1, 1.0)];
        let sums =
            combine(&[vec![sample(8, 3.0), sample(9, 3.0)], vec![sample(8, f32::NAN)], stopped]);
        assert_eq!(sums, [sample(1, 1.0), Sample { records_in: 4.0, ..sample(8, 3.0) }]);
    }
}
