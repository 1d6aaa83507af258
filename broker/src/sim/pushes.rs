//! A scripted run in which followers' connections are on other cores than their partitions.

use super::checks::{self, eventually};
use super::exhaustion::start;
use super::workload::QUIET;

const RECORDS: usize = 20;

/// Returns how many pushed reads the Fetch requests have used.
pub(super) async fn followers_on_other_cores() -> usize {
    let (workload, log) = start(QUIET, &["kelda.cores=7"]).await;
    let used = || -> usize {
        let processes = workload.cluster.nodes.iter().filter_map(|node| node.process());
        processes.flat_map(|it| it.cores.borrow().clone()).map(|core| core.pushes.used.get()).sum()
    };
    let before = used();
    for _ in 0..RECORDS {
        workload.produce(&log, 1).await;
    }
    let count = used() - before;
    assert!(count >= RECORDS / 2, "{count} pushed reads for {RECORDS} records");
    workload.share(log);
    eventually("replicas are wrong", async || checks::replicas_are_equal(&workload).await).await;
    count
}
