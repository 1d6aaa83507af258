//! The plots of throughput, latency and lag. Each broker also has copies of others' points.

use std::collections::{BTreeMap, BTreeSet};

use kelda_client::history::{Point, STEP_MS, Series, TOPICS_MAX};
use kelda_client::report::{self, INTERVAL_MS};
use maud::{Markup, html};

use super::Visit;
use crate::chart::{Line, Scale, chart};
use crate::{format, html};

/// Steps that a broker may be behind the others. Beyond that, the plots go on without it.
const LATE_MAX: i64 = 2;
const PERIOD_MS: i64 = 30 * 60_000;

/// Values by broker and time.
type Points = BTreeMap<(i32, i64), Vec<f32>>;
/// Values by time.
type Sums = BTreeMap<i64, Vec<f32>>;

/// The points that the running brokers have, and the brokers that report none.
fn collect(visit: &mut Visit, series: &Series) -> (Points, BTreeSet<i32>) {
    let (mut points, mut silent) = (Points::new(), BTreeSet::new());
    for id in visit.live_brokers() {
        let found = visit.call(id, &series.request()).and_then(|response| {
            Point::all_of(&response)
                .or_else(|| (*series == Series::Brokers).then(|| own_samples(visit, id))?)
        });
        silent.extend(found.is_none().then_some(id));
        points.extend(found.into_iter().flatten().map(|it| ((it.broker, it.at_ms), it.values)));
    }
    (points, silent)
}

/// A broker before 0.4.0 has only these.
fn own_samples(visit: &mut Visit, id: i32) -> Option<Vec<Point>> {
    let address = &visit.brokers.iter().find(|it| it.id == id)?.address;
    let samples = visit.cluster.connection(address).and_then(report::activity).ok()??;
    let point = |it: &report::Sample| {
        let rates = [it.records_in, it.bytes_in, it.bytes_out];
        Point::new(id, it.at_ms, &[&rates[..], &it.produce_ms, &it.fetch_ms].concat())
    };
    Some(samples.iter().map(point).collect())
}

/// Combines the brokers' values of each time. The first `rates` are added, and the others take the maximum.
fn combine(points: &Points, step_ms: i64, rates: usize) -> Sums {
    let ends: BTreeMap<_, _> = points.keys().copied().collect();
    let newest = ends.values().copied().max().unwrap_or(0);
    // A sum without some broker's newest point would look like a drop.
    let is_awaited = |end: &i64| rates > 0 && newest.saturating_sub(*end) <= LATE_MAX * step_ms;
    let end = ends.into_values().filter(is_awaited).min().unwrap_or(newest);
    let (period, mut sums) = (end.saturating_sub(PERIOD_MS)..=end, Sums::new());
    for ((_, at_ms), values) in points.iter().filter(|((_, at_ms), _)| period.contains(at_ms)) {
        let add = |sums: &mut Vec<f32>| {
            for (index, (sum, value)) in sums.iter_mut().zip(values).enumerate() {
                *sum = if index < rates { *sum + value } else { sum.max(*value) };
            }
        };
        sums.entry(*at_ms).and_modify(add).or_insert_with(|| values.clone());
    }
    // A time without a point is a gap.
    let last_before_gaps =
        sums.keys().zip(sums.keys().skip(1)).filter(|(at, next)| *next - *at > step_ms);
    let gaps = Vec::from_iter(last_before_gaps.map(|(at, _)| (at + step_ms, Vec::new())));
    sums.extend(gaps);
    sums
}

fn line(sums: &Sums, name: &'static str, index: usize) -> Line {
    let value = |values: &[f32]| values.get(index).copied().map_or(f64::NAN, f64::from);
    (name, sums.iter().map(|(at_ms, values)| (*at_ms, value(values))).collect())
}

fn throughput(sums: &Sums) -> Markup {
    html! {
        (chart("Records per second", Scale::Count, &[line(sums, "in", 0)]))
        (chart("Bytes per second", Scale::Bytes, &[line(sums, "in", 1), line(sums, "out", 2)]))
    }
}

/// Shows the charts, and says whose points they lack.
fn framed(mut missing: BTreeSet<i32>, points: &Points, charts: &Markup) -> Markup {
    let has_none = points.is_empty();
    missing.retain(|id| points.range((*id, i64::MIN)..=(*id, i64::MAX)).next().is_none());
    html! {
        @if !missing.is_empty() {
            p.notice {
                "The plots lack broker " (format::list(&missing))
                ": it is down, runs Apache Kafka or an older Kelda, or has its console turned off."
            }
        }
        @if !has_none { div.charts { (charts) } }
        @else if missing.is_empty() { (html::empty("Collecting the first samples", "The plots appear within 20 seconds.")) }
    }
}

fn with_fenced(visit: &Visit, mut silent: BTreeSet<i32>) -> BTreeSet<i32> {
    silent.extend(visit.brokers.iter().filter(|it| it.is_fenced).map(|it| it.id));
    silent
}

/// The plots of one broker, or of all together.
pub(super) fn of_brokers(visit: &mut Visit, only: Option<i32>) -> Markup {
    let (mut points, silent) = collect(visit, &Series::Brokers);
    let mut missing = with_fenced(visit, silent);
    points.retain(|(id, _), _| only.is_none_or(|only| *id == only));
    missing.retain(|id| only.is_none_or(|only| *id == only));
    let sums = combine(&points, INTERVAL_MS, 3);
    let latency = |title, first| {
        chart(title, Scale::Millis, &[line(&sums, "p50", first), line(&sums, "p99", first + 1)])
    };
    let charts = html! {
        (throughput(&sums)) (latency("Produce latency", 3)) (latency("Fetch latency, with the wait for records", 5))
    };
    framed(missing, &points, &charts)
}

pub(super) fn of_topic(visit: &mut Visit, topic: &str) -> Markup {
    let (points, silent) = collect(visit, &Series::Topic(topic.to_owned()));
    let sums = combine(&points, STEP_MS, 3);
    html! {
        (framed(with_fenced(visit, silent), &points, &throughput(&sums)))
        @if points.values().flatten().any(|value| value.is_nan()) {
            p.notice { "The plots have gaps, because a broker samples only its 1,000 busiest topics." }
        }
    }
}

/// The plot of a group's lag in these topics.
pub(super) fn of_group(visit: &mut Visit, group: &str, topics: BTreeSet<&String>) -> Markup {
    let points = match topics.len() {
        1..=TOPICS_MAX => {
            collect(visit, &Series::Lag(group.to_owned(), topics.into_iter().cloned().collect())).0
        }
        0 => return html! {},
        _ => {
            return html! { p.notice { "A group with more than " (TOPICS_MAX) " topics has no plot." } };
        }
    };
    html! {
        @if points.is_empty() { p.notice { "The lag has no history yet. A coordinator samples up to 1,000 groups every 15 seconds." } }
        @else { div.charts { (chart("Lag over time", Scale::Count, &[line(&combine(&points, STEP_MS, 0), "records", 0)])) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_add_up_until_the_last_point_that_all_running_brokers_have() {
        let points = [
            ((1, 8), [2.0, 3.0]),
            ((1, 9), [2.0, 3.0]),
            ((2, 8), [2.0, f32::NAN]),
            ((3, 1), [5.0, 1.0]),
        ];
        let sums = combine(&points.map(|(key, values)| (key, values.into())).into(), 1, 1);
        assert_eq!(sums, [(1, vec![5.0, 1.0]), (2, vec![]), (8, vec![4.0, 3.0])].into());
    }
}
