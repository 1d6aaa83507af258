//! Scripted runs with clocks that are wrong or that step.

use std::time::Duration;

use tokio::time::sleep;

use super::cluster::Cluster;
use super::isolation::{Peer, create, log_range};
use super::node::Stop;
use super::os::process::Process;
use super::scenario::await_health;

/// More than the default `retention.ms`.
const EIGHT_DAYS_MS: i64 = 8 * 24 * 3_600_000;
const TOPIC: &str = "single";

/// Node 1 has the only replica. It neither deletes nor rejects records by the other node's time.
pub(super) async fn wrong_clock_of_the_only_peer() -> usize {
    let cluster = Cluster::start_configured(&["log.message.timestamp.before.max.ms=3600000"]);
    await_health(&cluster).await;
    create(&cluster, TOPIC, &[1]).await;
    let [first, second, third] = &cluster.nodes;
    let down = (second.stop(Stop::Terminate).await, third.stop(Stop::Kill).await);
    third.machine.wall_clock_skew_ms.set(EIGHT_DAYS_MS);
    drop(first.stop(Stop::Kill).await);
    drop(down.1);
    sleep(Duration::from_secs(20)).await;

    let shared = first.running().expect("two nodes form a quorum");
    assert!(!shared.clock.is_confirmed(), "the two clocks disagree");
    let mut peer = Peer::connect(2).await.expect("a connection");
    peer.produce(TOPIC, 1, 1).await.expect("a record with the right time is accepted");
    assert_eq!(
        log_range(&cluster, 1, TOPIC).map(|it| it.start),
        Some(0),
        "a committed record is lost"
    );
    2
}

/// The clocks of all nodes and of the producer step at once, in each direction.
pub(super) async fn step_of_all_clocks() -> usize {
    let cluster = Cluster::start_configured(&["log.message.timestamp.before.max.ms=3600000"]);
    await_health(&cluster).await;
    create(&cluster, TOPIC, &[1]).await;
    let (client, mut peer) =
        (Process::try_current().expect("a process"), Peer::connect(2).await.expect("a connection"));
    for skew_ms in [7_200_000, 0] {
        sleep(Duration::from_secs(3)).await;
        let machines = cluster.nodes.iter().map(|node| &node.machine).chain([&client.machine]);
        machines.for_each(|machine| machine.wall_clock_skew_ms.set(skew_ms));
        sleep(Duration::from_millis(1)).await;
        peer.produce(TOPIC, 1, 1).await.expect("a record with the right time is accepted");
    }
    2
}
