//! The p99 latency of `acks=all` at rising rates, up to the first rate that a broker cannot keep.

use std::fmt::Write;

use anyhow::Result;
use serde_json::Value;

use super::Results;
use super::broker::Kind;
use super::loads::Session;
use super::produce::number;
use super::report::median;

pub(crate) struct Curve {
    pub(crate) name: &'static str,
    title: &'static str,
}

pub(crate) const ONE_NODE: Curve = Curve { name: "curve", title: "One node" };
pub(crate) const THREE_NODES: Curve = Curve { name: "cluster-curve", title: "Three nodes" };

const PARTITIONS: u32 = 120;
const CONNECTIONS: u32 = 3;
const RECORDS_PER_REQUEST: u32 = 100;
/// The offered rates in thousands of records per second.
const RATES: [u32; 14] = [6, 12, 24, 48, 75, 105, 150, 210, 300, 420, 600, 840, 1200, 1680];
const SECONDS: f64 = 3.0;
/// A broker is saturated below this share of the offered rate, or at the top of the plot.
const KEPT_SHARE: f64 = 0.97;
const P99_MS_MAX: f64 = 1000.0;
const P99_MS_MIN: f64 = 0.1;

impl Curve {
    fn id(&self, rate: u32) -> String {
        format!("{}.p99-{rate}k", self.name)
    }

    /// The rates and their median latencies. A rate above a round's saturation counts as saturated.
    fn points(&self, results: &Results, kind: Kind) -> Vec<(u32, f64)> {
        let mut points = Vec::new();
        for rate in RATES {
            let Some(p99) = median(results, kind, &self.id(rate)) else { break };
            points.push((rate, p99));
            if p99 >= P99_MS_MAX {
                break;
            }
        }
        points
    }
}

impl Session<'_> {
    pub(crate) fn curve(&mut self, pids: &[u32], curve: &Curve) -> Result<()> {
        let name = curve.name;
        self.preload(name, PARTITIONS, "-r 10 --preload-mb 0")?;
        self.steady(pids, name, SECONDS, || self.offer(pids, name, "produce"))?;
        let mut is_saturated = false;
        for rate in RATES {
            let mut p99 = P99_MS_MAX;
            if !is_saturated {
                rustix::fs::sync();
                let requests = rate * 1000 / RECORDS_PER_REQUEST / CONNECTIONS;
                let found = self.offer(pids, name, &format!("paced --rate {requests}"))?;
                if number(&found, "/records_per_s")? >= KEPT_SHARE * f64::from(rate * 1000) {
                    p99 = number(&found, "/latency_ms/p99")?.min(P99_MS_MAX);
                }
                is_saturated = p99 >= P99_MS_MAX;
            }
            self.note(&curve.id(rate), p99);
        }
        self.kelda(&["topic", "delete", name]).map(drop)
    }

    fn offer(&self, pids: &[u32], topic: &str, load: &str) -> Result<Value> {
        let command = format!(
            "{load} -a all --topic {topic} -p {PARTITIONS} -n {CONNECTIONS} -r 10 \
             --partitions-per-request {}",
            RECORDS_PER_REQUEST / 10
        );
        self.bench_on(pids, SECONDS, &command.split(' ').collect::<Vec<_>>())
    }
}

const PANEL: (f64, f64) = (390.0, 260.0);
const MARGIN: f64 = 70.0;
const COLOURS: [(Kind, &str); 3] =
    [(Kind::Fsync, "#2a78b5"), (Kind::Kafka, "#777"), (Kind::KafkaSync, "#d9822b")];

/// Where a value lies between two ends of a logarithmic scale, from 0 to 1.
fn share(value: f64, least: f64, most: f64) -> f64 {
    (value.clamp(least, most) / least).ln() / (most / least).ln()
}

/// One panel for each curve that was measured; `None` if there is none.
pub(crate) fn plot(results: &Results) -> Option<String> {
    let is_measured =
        |curve: &Curve| COLOURS.iter().any(|(kind, _)| !curve.points(results, *kind).is_empty());
    let (mut body, mut left) = (String::new(), MARGIN);
    for curve in [ONE_NODE, THREE_NODES].into_iter().filter(is_measured) {
        body += &panel(results, &curve, left);
        left += PANEL.0 + MARGIN;
    }
    if body.is_empty() {
        return None;
    }
    for (at, (kind, colour)) in (0..).zip(COLOURS) {
        let x = MARGIN + 130.0 * f64::from(at);
        let _ = writeln!(body, r#"<text x="{x}" y="22" fill="{colour}">■ {}</text>"#, kind.title());
    }
    let (width, height) = (left - MARGIN / 2.0, PANEL.1 + 2.0 * MARGIN - 15.0);
    Some(format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{width}\" height=\"{height}\" fill=\"#fff\"/>\n{body}</svg>\n"
    ))
}

fn panel(results: &Results, curve: &Curve, left: f64) -> String {
    let (right, bottom) = (left + PANEL.0, MARGIN + PANEL.1);
    let x = |rate: u32| left + PANEL.0 * share(rate.into(), 5.0, 2000.0);
    let y = |ms: f64| bottom - PANEL.1 * share(ms, P99_MS_MIN, P99_MS_MAX);
    let label = |x: f64, y: f64, anchor: &str, text: &str| {
        format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>\n")
    };
    let grid = |path: String| format!("<path d=\"{path}\" stroke=\"#ddd\"/>\n");
    let mut svg = label(left, MARGIN - 14.0, "start", &format!("{}: p99 latency", curve.title));
    svg += &label(left + PANEL.0 / 2.0, bottom + 38.0, "middle", "offered records per second");
    for (ms, text) in
        [(0.1, "0.1 ms"), (1.0, "1 ms"), (10.0, "10 ms"), (100.0, "100 ms"), (1e3, "saturated")]
    {
        svg += &grid(format!("M{left} {:.1}H{right}", y(ms)));
        svg += &label(left - 6.0, y(ms) + 4.0, "end", text);
    }
    for (rate, text) in [(10, "10 k"), (30, "30 k"), (100, "100 k"), (300, "300 k"), (1000, "1 M")]
    {
        svg += &grid(format!("M{:.1} {MARGIN}V{bottom}", x(rate)));
        svg += &label(x(rate), bottom + 18.0, "middle", text);
    }
    for (kind, colour) in COLOURS {
        let point = |(rate, ms)| format!("{:.1},{:.1}", x(rate), y(ms));
        let points: Vec<_> = curve.points(results, kind).into_iter().map(point).collect();
        let _ = writeln!(
            svg,
            r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="2.5"/>"#,
            points.join(" ")
        );
    }
    svg
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_ends_where_most_rounds_are_saturated() {
        let mut results = Results::new();
        assert_eq!(plot(&results), None);
        let rounds = [[1.0, 2.0, 3.0], [4.0, 5.0, 1e3], [6.0, 1e3, 1e3], [1e3; 3]];
        let rows = RATES.into_iter().zip(rounds).map(|(rate, ms)| (ONE_NODE.id(rate), ms.into()));
        results.insert(Kind::Fsync, rows.collect());
        assert_eq!(ONE_NODE.points(&results, Kind::Fsync), [(6, 2.0), (12, 5.0), (24, 1e3)]);
        let svg = plot(&results).expect("one curve was measured");
        assert!(svg.contains(ONE_NODE.title) && !svg.contains(THREE_NODES.title));
    }

    #[test]
    fn every_rate_is_a_whole_number_of_requests_for_each_connection() {
        assert!(
            RATES.iter().all(|it| (it * 1000).is_multiple_of(RECORDS_PER_REQUEST * CONNECTIONS))
        );
    }
}
