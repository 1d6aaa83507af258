//! A scripted run in which the leader's own disk takes longer than the timeout of a Produce request.

use std::time::Duration;

use tokio::time::sleep;

use super::cluster::Cluster;
use super::isolation::{Peer, create};
use super::scenario::await_health;

/// Neither request waits for a follower, so neither may time out.
pub(super) async fn writes_outlast_their_timeout() -> usize {
    let cluster = Cluster::start_configured(&["kelda.stall.timeout.ms=0", "min.insync.replicas=1"]);
    await_health(&cluster).await;
    for (topic, replicas, acks) in [("replicated", &[1, 2, 3][..], 1), ("single", &[1], -1)] {
        create(&cluster, topic, replicas).await;
        let mut peer = Peer::connect(2).await.expect("a connection");
        let hung = cluster.nodes[0].machine.conditions.hung_disk.hold();
        cluster.nodes[0].apply_faults();
        let release = async move {
            sleep(Duration::from_secs(1)).await;
            drop(hung);
        };
        tokio::join!(peer.produce_within(topic, acks, 100), release).0.expect("an acknowledgement");
    }
    2
}
