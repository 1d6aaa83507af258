//! Helpers for the tests of restores, metadata repairs and quorum histories.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, build_kelda, eventually, retry_write, run};
use integration::wire::Client;
use integration::wire::router::Router;

use crate::tools::operator::{Operator, contents};

pub(crate) const METADATA: &str = "__cluster_metadata-0";
pub(crate) const TOPIC: &str = "orders";
const LIMIT: Duration = Duration::from_secs(60);

/// Configures `size` voters whose internal topics have one partition.
pub(crate) fn unstarted(size: usize) -> Cluster {
    let (cluster, replicas) = (Cluster::unstarted(size, &[]), size.to_string());
    for (name, value) in [
        ("auto.leader.rebalance.enable", "false"),
        ("transaction.state.log.num.partitions", "1"),
        ("transaction.state.log.replication.factor", &replicas),
        ("transaction.state.log.min.isr", "1"),
    ] {
        cluster.nodes.iter().for_each(|node| node.set(name, value));
    }
    cluster
}

/// Starts `size` voters, with [`TOPIC`] and the transaction log on each.
pub(crate) fn start(size: usize) -> Result<Cluster> {
    let mut cluster = unstarted(size);
    cluster.start_all();
    cluster.create(TOPIC, 1, &[]);
    eventually(|| cluster.router().coordinator(1, "any"))?;
    Ok(cluster)
}

pub(crate) fn stop_all(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().rev().for_each(Broker::stop);
}

/// Waits for a healthy cluster, makes one node lead every partition, and connects to that node.
pub(crate) fn lead(cluster: &mut Cluster, id: i32) -> Result<Client> {
    cluster.await_healthy()?;
    let router = Router::new(vec![cluster.node(id).address()]);
    retry_write(|| router.partition(TOPIC, 0).and_then(|_| router.lead_all(id)))?;
    eventually(|| router.any()?.try_offset(TOPIC, 0, -1))?;
    router.any()
}

pub(crate) fn leader_epoch(client: &mut Client) -> i32 {
    client.metadata(12, &[TOPIC], false).topics[0].partitions[0].leader_epoch
}

/// Waits until a read_committed consumer gets exactly these values.
#[track_caller]
pub(crate) fn await_values(cluster: &Cluster, topic: &str, expected: &[&str]) -> Result<()> {
    eventually(|| {
        let (_, mut records) = cluster.router().leader(topic, 0)?.try_read(topic, 0, true)?;
        // `Cluster::write` is not idempotent, so its retry can repeat a record with its timestamp.
        records.dedup_by_key(|it| (it.timestamp, it.value.clone()));
        let values = records.iter().map(|it| it.value.as_deref().unwrap_or_default());
        let values: Vec<_> = values.map(String::from_utf8_lossy).collect();
        ensure!(values == expected, "{topic} has {values:?}");
        Ok(())
    })
}

/// Runs `kelda log` with these space-separated arguments and a path.
pub(crate) fn kelda_log(arguments: &str, path: &Path) -> Result<String> {
    run(Command::new(build_kelda()).arg("log").args(arguments.split(' ')).arg(path), LIMIT)
}

/// A path next to the node's log directory.
pub(crate) fn beside(node: &Broker, name: &str) -> PathBuf {
    node.data().with_file_name(name)
}

pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    run(Command::new("cp").arg("-a").arg(from).arg(to), LIMIT).map(drop)
}

/// The steps of "A majority of voters lost their metadata", for nodes 1 and 2 of three.
pub(crate) fn force_vote(cluster: &mut Cluster) -> Result<()> {
    for id in [3, 1, 2] {
        let node = cluster.node(id);
        node.spawn();
        let state = node.data().join(METADATA).join("kelda-voter-state");
        eventually(|| fs::metadata(&state).context("the node has not formatted its directory"))?;
        eventually(|| {
            let request = kafka_protocol::messages::ApiVersionsRequest::default();
            Client::connect(&node.controller())?.try_call(0, &request)
        })?;
    }
    cluster.node(1).stop();
    cluster.node(2).stop();
    let log = cluster.node(1).data().join(METADATA);
    let line = format!("log repair --force-vote --apply {}", log.display());
    Operator::default().declines(&line, "vote", || contents(&log))?;
    kelda_log("repair --force-vote --apply", &log)?;
    cluster.start_nodes(&[1, 2]);
    cluster.node(3).wait_until_served();
    Ok(())
}
