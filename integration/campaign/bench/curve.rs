//! The p99 latency of `acks=all` at rising rates, up to the first rate that a broker cannot keep.

use anyhow::Result;
use serde_json::Value;

use super::broker::Kind;
use super::loads::Session;
use super::produce::number;
use crate::figures::{Figures, median};

pub(crate) struct Curve {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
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
pub(crate) const P99_MS_MAX: f64 = 1000.0;

impl Curve {
    fn id(&self, rate: u32) -> String {
        format!("{}.p99-{rate}k", self.name)
    }

    /// The rates and their median latencies. A rate above a round's saturation counts as saturated.
    pub(crate) fn points(&self, results: &Figures, kind: Kind) -> Vec<(u32, f64)> {
        let mut points = Vec::new();
        for rate in RATES {
            let rounds = results.get(&self.id(rate)).and_then(|row| row.get(kind.entrant()));
            let Some(p99) = rounds.and_then(|it| median(it)) else { break };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::plot::latency;

    #[test]
    fn a_curve_ends_where_most_rounds_are_saturated() {
        let mut results = Figures::new();
        assert_eq!(latency(&results), None);
        let rounds = [[1.0, 2.0, 3.0], [4.0, 5.0, 1e3], [6.0, 1e3, 1e3], [1e3; 3]];
        for (rate, ms) in RATES.into_iter().zip(rounds) {
            results.insert(ONE_NODE.id(rate), [(Kind::Fsync.entrant().into(), ms.into())].into());
        }
        assert_eq!(ONE_NODE.points(&results, Kind::Fsync), [(6, 2.0), (12, 5.0), (24, 1e3)]);
        let svg = latency(&results).expect("one curve was measured");
        assert!(svg.contains(ONE_NODE.title) && !svg.contains(THREE_NODES.title));
    }

    #[test]
    fn every_rate_is_a_whole_number_of_requests_for_each_connection() {
        assert!(
            RATES.iter().all(|it| (it * 1000).is_multiple_of(RECORDS_PER_REQUEST * CONNECTIONS))
        );
    }
}
