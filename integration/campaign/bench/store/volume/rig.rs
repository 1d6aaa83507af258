//! Brokers that each have a volume of their own.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::harness::{CloudVolume, eventually, retry_write};
use integration::wire::Client;
use integration::wire::requests::fetch_request;
use integration::wire::router::Router;

use crate::bench::Options;
use crate::bench::broker::{ADMIN, Broker, Kind};

/// Kafka's page cache can hide no more than this of what its volume has not written.
const DIRTY_BYTES: u64 = 64 << 20;

/// A volume's gibibytes, mebibytes a second and operations a second.
pub(super) type Size = (usize, u32, u32);

pub(super) struct Rig {
    /// The brokers end before their volumes.
    pub(super) brokers: Vec<Broker>,
    pub(super) volumes: Vec<CloudVolume>,
    pub(super) router: Router,
}

impl Rig {
    /// Starts one broker, or three.
    pub(super) fn start(
        options: &Options,
        kind: Kind,
        (nodes, size): (u16, Size),
        settings: &[&str],
    ) -> Result<Self> {
        let (mut volumes, mut brokers) = (Vec::new(), Vec::new());
        for id in 1..=nodes {
            let volume =
                CloudVolume::new(size.0, size.1, size.2)?.context("no model of a volume")?;
            if kind.is_kafka() {
                volume.limit_dirty_bytes(DIRTY_BYTES)?;
            }
            let options = &Options { scratch: volume.path().to_owned(), ..options.clone() };
            volumes.push(volume);
            let mut broker = if nodes == 1 {
                Broker::new(options, kind)?
            } else {
                Broker::member(options, kind, id)?
            };
            settings.iter().for_each(|setting| broker.set(setting));
            if id == 1 && !kind.is_kafka() {
                broker.set(&format!("kelda.admin.listener={ADMIN}"));
            }
            brokers.push(broker);
        }
        let start = Instant::now();
        brokers.iter_mut().try_for_each(Broker::spawn)?;
        brokers.iter_mut().try_for_each(|it| it.wait_until_it_answers(start).map(drop))?;
        let router = Router::new(brokers.iter().map(Broker::bootstrap).collect());
        Ok(Self { brokers, volumes, router })
    }

    /// Creates a topic whose partitions have the replicas that `replicas` gives for their index.
    pub(super) fn create(
        &self,
        topic: &str,
        partitions: i32,
        replicas: impl Fn(i32) -> Vec<i32>,
        configs: &[(&str, &str)],
    ) -> Result<()> {
        let assignment = Vec::from_iter((0..partitions).map(replicas));
        let assignment = Vec::from_iter(assignment.iter().map(Vec::as_slice));
        retry_write(|| self.router.create(topic, &assignment, configs))?;
        self.records(topic, partitions).map(drop)
    }

    /// The sum of a topic's high watermarks. ListOffsets would wait for the records in flight.
    pub(super) fn records(&self, topic: &str, partitions: i32) -> Result<f64> {
        let mut request = fetch_request(topic, 0, 0).with_max_bytes(1).with_max_wait_ms(0);
        let template = request.topics[0].partitions.remove(0).with_partition_max_bytes(1);
        request.topics[0]
            .partitions
            .extend((0..partitions).map(|it| template.clone().with_partition(it)));
        eventually(|| {
            let mut ends = BTreeMap::new();
            for broker in &self.brokers {
                // Only a leader responds to this version.
                let response = Client::connect(&broker.bootstrap())?.try_call(10, &request)?;
                let parts = response.responses.into_iter().flat_map(|it| it.partitions);
                let parts = parts.filter(|it| it.error_code == 0);
                ends.extend(parts.map(|it| (it.partition_index, it.high_watermark)));
            }
            ensure!(ends.len() == usize::try_from(partitions)?, "a partition has no leader");
            Ok(ends.values().sum::<i64>() as f64)
        })
    }

    /// Runs `work`. Returns its result, and the bytes and operations a second of the busiest volume
    /// among the first `volumes`.
    pub(super) fn measure<T>(
        &self,
        volumes: usize,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, [f64; 2])> {
        let used = || Vec::from_iter(self.volumes[..volumes].iter().map(CloudVolume::used));
        let (start, before) = (Instant::now(), used());
        let result = work()?;
        let (seconds, after) = (start.elapsed().as_secs_f64(), used());
        let rates =
            |at: usize| after.iter().zip(&before).map(move |(a, b)| (a[at] - b[at]) / seconds);
        Ok((result, [0, 1].map(|at| rates(at).fold(0.0, f64::max))))
    }
}
