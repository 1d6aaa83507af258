//! A scripted run in which replicas buffer journaled appends for direct writes.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::checks::{self, eventually};
use super::exhaustion::start;
use super::model::LogModel;
use super::node::{Node, Stop};
use super::random;
use super::scenario::await_health;
use super::workload::QUIET;

const SETTINGS: &[&str] = &["kelda.journal.bytes=8388608", "kelda.direct.io.min.bytes=400"];

/// Stops all nodes in each way while some have acknowledged records only in such a buffer.
pub(super) async fn stops_with_direct_buffers() -> usize {
    let buffering = async |nodes: &[Rc<Node>], log: &LogModel| {
        while !nodes.iter().any(|node| is_buffering(node, log)) {
            sleep(Duration::from_millis(random::within(1..200))).await;
        }
    };
    stop_each_way(SETTINGS, buffering).await
}

/// Produces until `moment` has come and then stops all nodes, once in each way.
pub(super) async fn stop_each_way(
    settings: &'static [&'static str],
    moment: impl AsyncFn(&[Rc<Node>], &LogModel),
) -> usize {
    let (workload, log) = start(QUIET, settings).await;
    let nodes = &workload.cluster.nodes;
    for how in [Stop::PowerLoss, Stop::Kill, Stop::Terminate] {
        let produce = workload.produce(&log, 100_000);
        tokio::select! {
            biased;
            result = timeout(Duration::from_secs(30), moment(nodes, &log)) => result.expect("the moment"),
            _ = produce => panic!("the records have ended before the moment"),
        }
        drop(join_all(nodes.iter().map(|node| node.stop(how))).await);
        await_health(&workload.cluster).await;
    }
    workload.produce(&log, 1).await;
    workload.share(Rc::clone(&log));
    eventually("replicas are wrong", async || checks::replicas_are_equal(&workload).await).await;
    log.committed_count()
}

fn is_buffering(node: &Node, log: &LogModel) -> bool {
    let process = node.process().expect("a running node");
    let cores = process.cores.borrow();
    let partitions = cores.iter().flat_map(|core| core.partitions.all());
    partitions.filter(|it| it.topic.id == log.topic_id).any(|partition| {
        let replica = partition.replica.borrow();
        replica.log().is_direct() && replica.log().flushed() < replica.log().high_watermark()
    })
}
