//! A scripted run in which a node runs short of disk space.

use std::rc::Rc;
use std::time::Duration;

use storage::checkpointer::Pace;

use super::checks::eventually;
use super::client::{Outcome, ensure};
use super::cluster::Cluster;
use super::model::LogModel;
use super::node::{DiskFault, Node};
use super::scenario::{await_health, start_workload};
use super::workload::{BULK, Workload};

/// Keeps a leader below its low space mark for two checkpoint intervals.
pub(super) async fn checkpoints_with_low_space() -> usize {
    let (workload, log) =
        start(&["kelda.low.space.bytes=1073741824", "kelda.journal.bytes=0"]).await;
    let node = leader(&workload.cluster, &log);
    // After this checkpoint, the next is a whole interval away.
    eventually("no checkpoint at first", async || is_checkpointed(node, &log)).await;
    workload.produce(&log, 1).await;
    let interval = Duration::from_secs(Pace::default().idle_calls.into());
    node.suffer(DiskFault::Full(512 << 20), 2 * interval).await;
    assert!(is_checkpointed(node, &log).is_err(), "{log} was checkpointed with low space");
    eventually("checkpoints do not resume", async || is_checkpointed(node, &log)).await;
    log.committed_count()
}

/// An idle cluster, and a partition with records in a segment that does not roll.
async fn start(overrides: &'static [&'static str]) -> (Rc<Workload>, Rc<LogModel>) {
    let workload = start_workload(&Cluster::start_configured(overrides), false).await;
    eventually("clients do not finish", async || workload.stop()).await;
    let log = workload.create_private_topic(BULK).await;
    workload.produce(&log, 1).await;
    await_health(&workload.cluster).await;
    (workload, log)
}

fn leader<'a>(cluster: &'a Cluster, log: &LogModel) -> &'a Node {
    let image = cluster.metadata.image();
    let id = image.topics().partition(log.topic_id, log.index).and_then(|it| it.leader);
    cluster.node(id.expect("a leader"))
}

fn is_checkpointed(node: &Node, log: &LogModel) -> Outcome {
    let process = node.process().expect("a running node");
    let cores = process.cores.borrow();
    let mut partitions = cores.iter().flat_map(|core| core.partitions.all());
    let partition = partitions.find(|it| it.topic.id == log.topic_id).expect("a replica");
    let bytes = partition.replica.borrow().log().unscanned_bytes();
    ensure!(bytes == 0, "{log} has {bytes} bytes above its recovery point");
    Ok(())
}
