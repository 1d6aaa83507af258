//! Kafka's own clients in transactions while the nodes, networks and disks of a cluster fail.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::FindCoordinatorRequest;

use super::{Clients, IDS, PARTITIONS, STOCK_IDS, Scene, final_of, said_by, start_stock};
use crate::chaos::killcluster::faults::{Fault, Faults};
use crate::chaos::killtransactions::line::{LIMIT, Line};
use crate::harness::{Cluster, Program, wait_for};
use crate::history::{Event, Rules, Verdict, check};
use crate::wire::requests::text;

/// What a run came to.
#[derive(Debug)]
pub struct Outcomes {
    /// How often each fault was made.
    pub faults: BTreeMap<Fault, u32>,
    /// Transactions that were committed.
    pub committed: u64,
    /// What is wrong.
    pub verdicts: BTreeSet<Verdict>,
    /// The history, as JSON, where something is.
    pub file: Option<PathBuf>,
}

/// Makes `episodes` faults, one after the other; `seed` chooses them.
///
/// # Errors
/// The cluster does not come back, or answers what it must not.
///
/// # Panics
/// When a broker does not start, or a client ends.
pub fn run(episodes: u32, seed: u64, settings: &[(&str, &str)]) -> Result<Outcomes> {
    let mut faults = Faults::new(seed, settings);
    let load = StockLoad::start(&mut faults.cluster, seed)?;
    for episode in 1..=episodes {
        faults.episode(episode, &load.scene.topic, PARTITIONS)?;
    }
    let (events, committed) = load.finish(&mut faults.cluster)?;
    let verdicts = check(&events, Rules { idempotent: true, dense: false });
    let file = (!verdicts.is_empty()).then(|| {
        let file = std::env::temp_dir().join(format!("kelda-history-{seed}.json"));
        std::fs::write(&file, serde_json::to_vec(&events)?)?;
        anyhow::Ok(file)
    });
    Ok(Outcomes { faults: faults.made, committed, verdicts, file: file.transpose()? })
}

/// Kafka's own transactional clients, on a topic of their own.
pub(crate) struct StockLoad {
    scene: Scene,
    stock: Program,
    _folder: tempfile::TempDir,
}

impl StockLoad {
    pub(crate) fn start(cluster: &mut Cluster, seed: u64) -> Result<Self> {
        let topic = [("min.insync.replicas", "2")];
        let topic = cluster.create_topic("transactions", PARTITIONS, &topic);
        let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.address()).collect();
        let scene = Scene {
            clients: Clients::Stock,
            address: addresses.join(","),
            topic,
            is_over: AtomicBool::new(false),
            transactions: AtomicU64::new(0),
            given_up: AtomicU64::new(0),
        };
        let folder = tempfile::tempdir()?;
        let stock = start_stock(&scene, seed, folder.path().join("log"))?;
        Ok(Self { scene, stock, _folder: folder })
    }

    /// The number of transactions committed so far.
    pub(crate) fn committed(&self) -> Result<u64> {
        Ok(said_by(&self.stock)?.1)
    }

    /// Stops the clients. Returns the history and the number of committed transactions.
    pub(crate) fn finish(self, cluster: &mut Cluster) -> Result<(Vec<Event>, u64)> {
        let Self { mut scene, mut stock, .. } = self;
        stock.stop();
        let (mut events, committed) = said_by(&stock)?;
        for partition in 0..PARTITIONS {
            let leader = cluster.leader(&scene.topic, partition);
            let mut client = cluster.node(leader).connect();
            events.push(final_of(&scene, &mut client, partition)?);
        }
        for group in IDS..IDS + STOCK_IDS {
            scene.address = coordinator(cluster, &scene.group(group))?;
            let mut line = Line::new(&scene.address, false, &scene.given_up);
            for (partition, offset) in scene.committed(&mut line, group)? {
                events.push(Event::Position { group, partition: partition.unsigned_abs(), offset });
            }
        }
        ensure!(committed > 0, "no transaction was committed");
        Ok((events, committed))
    }
}

fn coordinator(cluster: &mut Cluster, group: &str) -> Result<String> {
    let find = FindCoordinatorRequest::default().with_key(text(group));
    let found = wait_for(LIMIT, || {
        let answer = cluster.connect().try_call(3, &find).ok()?;
        (answer.error_code == 0).then(|| format!("{}:{}", answer.host, answer.port))
    });
    found.with_context(|| format!("{group} has no coordinator"))
}
