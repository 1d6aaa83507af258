//! Evictions that nobody coordinates, of nodes that wait for a safe stop.
//!
//! As with a DNS cache that has a pod's old address, peers cannot connect to a node for some time
//! after its restart, while it connects to them. No write may stall, and every eviction must end.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol_compat::ids::BrokerId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::checks::eventually;
use super::cluster::{BROKER_PORT, CONTROLLER_PORT, Cluster};
use super::isolation::create;
use super::node::Node;
use super::os::network::Firewall;
use super::partial_failures::{Progress, TOPICS, longest_gap, produce};
use super::random;
use super::scenario::{await_health, finish, start_workload};
use crate::core::shared::Shared;

const SETTINGS: &[&str] = &[
    "kelda.safe.stop.timeout.ms=600000",
    "leader.imbalance.check.interval.seconds=1",
    "replica.lag.time.max.ms=30000",
    "kelda.low.space.bytes=0",
];
/// The clients' own timeout of 1.5 s is a part of it.
const WRITE_STALL: Duration = Duration::from_secs(4);
/// For all evictions together, each with its longest absence.
const EVICTIONS_END: Duration = Duration::from_secs(240);
const CLUSTER_STOPS: Duration = Duration::from_secs(100);
const STEP: Duration = Duration::from_millis(100);

/// The partitions of the test's own topics that a node leads, and those whose ISR has it.
fn roles(cluster: &Cluster, id: BrokerId) -> (usize, usize) {
    let image = cluster.metadata.image();
    let topics = TOPICS.map(|name| image.topics().by_name(name).expect("created"));
    let all = || topics.iter().flat_map(|topic| topic.partitions()).map(|(_, it)| it);
    (
        all().filter(|it| it.leader == Some(id)).count(),
        all().filter(|it| it.isr.contains(&id)).count(),
    )
}

fn has_rejoined(node: &Node) -> bool {
    let missing = |it: &Shared| it.rejoin.missing(&it.controller.image(), node.id);
    node.running().is_some_and(|shared| missing(&shared).is_none())
}

async fn evict(cluster: Rc<Cluster>, node: Rc<Node>) {
    let down = node.evict().await;
    random::pause(0..random::pick(&[500, 500, 15_000])).await;
    let stale = [BROKER_PORT, CONTROLLER_PORT].map(|it| Firewall::of_port(node.machine.id, it));
    drop(down);
    let until = Instant::now() + random::millis(0..random::pick(&[1, 20_000, 20_000]));
    while Instant::now() < until {
        assert_eq!(roles(&cluster, node.id).0, 0, "node {} leads unreached", node.id);
        assert!(!has_rejoined(&node), "node {} has rejoined unreached", node.id);
        sleep(STEP).await;
    }
    drop(stale);
    eventually("a node does not rejoin", async || {
        if has_rejoined(&node) { Ok(()) } else { Err(format!("node {}", node.id).into()) }
    })
    .await;
    let in_sync = roles(&cluster, node.id).1;
    assert_eq!(in_sync, TOPICS.len(), "node {} has rejoined outside an ISR", node.id);
}

pub(super) async fn uncoordinated_evictions() -> usize {
    let cluster = Cluster::start_configured(SETTINGS);
    await_health(&cluster).await;
    let (mut clients, progress) =
        (JoinSet::new(), TOPICS.map(|_| Rc::<RefCell<Progress>>::default()));
    for ((first, topic), progress) in (1..).zip(TOPICS).zip(&progress) {
        create(&cluster, topic, &[first, first % 3 + 1, (first + 1) % 3 + 1]).await;
        let leader = (topic, BrokerId(first));
        clients.spawn_local(produce(Rc::clone(&cluster), leader, Rc::clone(progress)));
    }
    let workload = start_workload(&cluster, false).await;
    let replicas_stay = workload.replicas_stay.hold();

    let (start, mut evictions) = (Instant::now(), JoinSet::new());
    // Evictions share a few start times, so that they often coincide.
    let starts = [(); 2].map(|()| random::millis(0..10_000));
    for node in &cluster.nodes {
        let (cluster, node, delay) = (Rc::clone(&cluster), Rc::clone(node), random::pick(&starts));
        evictions.spawn_local(async move {
            sleep(delay).await;
            evict(cluster, node).await;
        });
    }
    let have_ended = timeout(EVICTIONS_END, evictions.join_all()).await.is_ok();
    for (topic, progress) in TOPICS.iter().zip(&progress) {
        let stall = longest_gap(start, progress.borrow().writes.iter().map(|it| it.1));
        assert!(stall <= WRITE_STALL, "writes to {topic} stall for {stall:?}");
    }
    assert!(have_ended, "an eviction does not end");
    if random::one_in(3) {
        let all = join_all(cluster.nodes.iter().map(|node| node.evict()));
        assert!(timeout(CLUSTER_STOPS, all).await.is_ok(), "the cluster does not stop");
    }
    drop(replicas_stay);
    clients.shutdown().await;
    finish(&cluster, &workload).await
}
