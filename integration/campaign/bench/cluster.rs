//! Three brokers that are one cluster, with a replica of each partition on each.

use std::time::Instant;

use super::broker::{Broker, Kind};
use super::curve;
use super::loads::Session;
use super::produce::{Workload, workload};

pub(crate) const WORKLOADS: &[Workload] = &[
    Workload {
        connections: 3,
        ..workload(
            "cluster",
            "three nodes, 6 partitions, 150 per batch, 3 connections with 5 in flight each",
            6,
            "produce -r 150",
        )
    },
    Workload {
        connections: 3,
        ..workload(
            "cluster-300",
            "three nodes, 300 partitions, 50 per request, 10 per batch, 3 connections with 5 in flight each",
            300,
            "produce -r 10 --partitions-per-request 50",
        )
    },
    Workload {
        connections: 3,
        in_flight: 0,
        ..workload(
            "cluster-paced",
            "three nodes, 300 requests/s of 10 records",
            3,
            "paced --rate 100 -r 10",
        )
    },
];

impl Session<'_> {
    /// All three write each record. CPU time and memory are those of all together.
    pub(crate) fn cluster(&mut self, kind: Kind) -> anyhow::Result<()> {
        let mut brokers = Broker::cluster(self.options, kind)?;
        let start = Instant::now();
        brokers.iter_mut().try_for_each(Broker::spawn)?;
        for broker in &mut brokers {
            broker.wait_until_it_answers(start)?;
        }
        let pids = brokers.iter().map(Broker::pid).collect::<anyhow::Result<Vec<_>>>()?;
        for load in WORKLOADS {
            if self.options.wants(load.name) {
                self.produce(kind, &pids, load)?;
            }
        }
        if self.options.wants(curve::THREE_NODES.name) {
            self.curve(&pids, &curve::THREE_NODES)?;
        }
        Ok(())
    }
}
