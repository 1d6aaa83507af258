//! A scripted run on disks that are short of operations, so that each node's cores share a journal.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::checks::{self, eventually};
use super::exhaustion::start;
use super::node::{Node, Stop};
use super::random;
use super::scenario::await_health;
use super::workload::QUIET;

const SETTINGS: &[&str] = &[
    "kelda.cores=4",
    "kelda.journal.bytes=2097152",
    "kelda.direct.io.min.bytes=0",
    "kelda.disk.operations.per.second=10",
];

/// Stops all nodes in each way, soon after their logs have begun to change their journals.
pub(super) async fn stops_after_sharing() -> usize {
    let (workload, log) = start(QUIET, SETTINGS).await;
    let nodes = &workload.cluster.nodes;
    for how in [Stop::PowerLoss, Stop::Kill, Stop::Terminate] {
        let produce = workload.produce(&log, 100_000);
        let sharing = async {
            while !nodes.iter().all(|node| is_sharing(node)) {
                sleep(Duration::from_millis(10)).await;
            }
            let wanted = log.committed_count() + random::pick(&[0, 1, 10, 50]);
            while log.committed_count() < wanted {
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            biased;
            result = timeout(Duration::from_secs(30), sharing) => result.expect("commits on shared journals"),
            _ = produce => panic!("the cores do not share their journals"),
        }
        drop(join_all(nodes.iter().map(|node| node.stop(how))).await);
        await_health(&workload.cluster).await;
    }
    workload.produce(&log, 1).await;
    workload.share(Rc::clone(&log));
    eventually("replicas are wrong", async || checks::replicas_are_equal(&workload).await).await;
    log.committed_count()
}

fn is_sharing(node: &Node) -> bool {
    let process = node.process().expect("a running node");
    let cores = process.cores.borrow();
    let mut directories = cores.iter().flat_map(|core| core.shared.directories.all());
    directories.any(|it| it.journals.get().is_some_and(|journals| journals.is_shared()))
}
