//! A scripted run on disks that are short of operations, so that each node's cores share a journal.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::direct_buffer::stop_each_way;
use super::model::LogModel;
use super::node::Node;
use super::random;

const SETTINGS: &[&str] = &[
    "kelda.cores=4",
    "kelda.journal.bytes=2097152",
    "kelda.direct.io.min.bytes=0",
    "kelda.disk.operations.per.second=10",
];

/// Stops all nodes in each way, soon after their logs have begun to change their journals.
pub(super) async fn stops_after_sharing() -> usize {
    let sharing = async |nodes: &[Rc<Node>], log: &LogModel| {
        while !nodes.iter().all(|node| is_sharing(node)) {
            sleep(Duration::from_millis(10)).await;
        }
        let wanted = log.committed_count() + random::pick(&[0, 1, 10, 50]);
        while log.committed_count() < wanted {
            sleep(Duration::from_millis(1)).await;
        }
    };
    stop_each_way(SETTINGS, sharing).await
}

fn is_sharing(node: &Node) -> bool {
    let process = node.process().expect("a running node");
    let cores = process.cores.borrow();
    let mut directories = cores.iter().flat_map(|core| core.shared.directories.all());
    directories.any(|it| it.journals.get().is_some_and(|journals| journals.is_shared()))
}
