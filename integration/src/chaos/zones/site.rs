//! Three nodes in three zones, with the topics of a cell.

use std::time::Duration;

use anyhow::{Context, Result};

use super::fault::Fault;
use super::probe::{Library, PARTITIONS};
use crate::harness::{CloudVolume, Cluster, Kind, Network, retry_write, wait_for};
use crate::wire::router::Router;

pub(super) const NODES: usize = 3;
/// The topic of the load beside the probes.
pub(super) const BULK: &str = "bulk";
const BULK_CONFIGS: &[(&str, &str)] = &[
    ("max.message.bytes", "20000000"),
    ("segment.bytes", "100000000"),
    ("retention.bytes", "500000000"),
    ("file.delete.delay.ms", "0"),
];
const IDLE_TOPICS: usize = 20;
const IDLE_PARTITIONS: i32 = 500;
const CREATION_LIMIT: Duration = Duration::from_secs(600);

/// The fields are dropped in this order.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) volumes: Vec<CloudVolume>,
    pub(super) network: Network,
    pub(super) router: Router,
}

impl Site {
    pub(super) fn start(kind: Kind, fault: Fault) -> Result<Self> {
        let network = Network::new(NODES as u8).context("only root may cut a network")?;
        let settings = [("min.insync.replicas", "2"), ("kelda.cores", "2")];
        let cluster = Cluster::unstarted_in(kind, &network, &settings);
        let router = cluster.router();
        let mut site = Self { cluster, volumes: Vec::new(), network, router };
        for node in site.cluster.nodes.iter().filter(|_| fault == Fault::SlowDisk) {
            let volume = CloudVolume::new(4, 250, 6_000)?.context("no loop device or no FUSE")?;
            // Kafka's directory is formatted already.
            let mut copy = std::process::Command::new("cp");
            crate::harness::run(
                copy.arg("-r").arg(node.data()).arg(volume.path()),
                CREATION_LIMIT,
            )?;
            node.set("log.dirs", &volume.path().join("data").to_string_lossy());
            site.volumes.push(volume);
        }
        site.cluster.start_all();
        let has_all = || site.router.metadata().ok().filter(|it| it.brokers.len() == NODES);
        wait_for(CREATION_LIMIT, has_all).context("a broker stays fenced")?;
        for library in Library::ALL {
            site.create(library.name(), PARTITIONS, &[])?;
        }
        site.create(BULK, PARTITIONS, BULK_CONFIGS)?;
        for number in (0..IDLE_TOPICS).filter(|_| fault == Fault::IdlePartitions) {
            site.create(&format!("idle-{number}"), IDLE_PARTITIONS, &[])?;
        }
        wait_for(CREATION_LIMIT, || site.router.all_in_sync().ok()).context("not in sync")?;
        Ok(site)
    }

    /// Each node leads a third of the partitions.
    fn create(&self, topic: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<()> {
        let lists = Vec::from_iter((0..partitions).map(|it| [0, 1, 2].map(|at| (it + at) % 3 + 1)));
        let lists = Vec::from_iter(lists.iter().map(|it| &it[..]));
        retry_write(|| self.router.create(topic, &lists, configs)).map(drop)
    }

    /// The sum of a metric of Kelda over all nodes.
    pub(super) fn total(&self, metric: &str) -> Result<f64> {
        (1..=NODES as i32).map(|id| self.cluster.metric(id, metric)).sum()
    }

    /// How often the leader of a probe's partition has changed, at most.
    pub(super) fn elections(&self) -> Result<i32> {
        let topics = self.router.metadata()?.topics.into_iter();
        let is_probed = |name: &str| Library::ALL.iter().any(|it| it.name() == name);
        let probed = topics.filter(|it| it.name.as_ref().is_some_and(|name| is_probed(name)));
        probed.flat_map(|it| it.partitions).map(|it| it.leader_epoch).max().context("no partition")
    }
}
