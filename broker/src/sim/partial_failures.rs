//! One lasting fault of a part of the network or of one disk, and the progress during it.
//!
//! Each node leads one partition with three replicas. Their clients behave like stock clients: they
//! stay with a broker until it sends them away. The usual workload checks that no record is lost.

use std::any::Any;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, TopicName};
use kelda_client::client::text;
use protocol_compat::ids::{BrokerId, LeaderEpoch, PartitionIndex};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::eventually;
use super::client::{Client, Outcome, check};
use super::cluster::Cluster;
use super::isolation::{create, produce_request};
use super::os::network::{Delay, Firewall, Partition};
use super::random;
use super::scenario::{await_health, finish, start_workload};
use crate::health::laggards::SUSPICIONS;

const SETTINGS: &[&str] = &["replica.lag.time.max.ms=30000", "kelda.low.space.bytes=0"];
pub(super) const TOPICS: [&str; 3] = ["first", "second", "third"];
const DELAY: Duration = Duration::from_millis(200);
/// The longest stall of a producer and of a consumer. The clients' own timeout of 1.5 s is a part of it.
const WRITE_STALL: Duration = Duration::from_secs(7);
const READ_STALL: Duration = Duration::from_secs(10);
/// From this time on, no write waits for a slow node.
const SLOW_FOR: Duration = Duration::from_secs(20);
const OBSERVED: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// A bit for each link between two nodes that is broken.
    Links(u8),
    /// Peers cannot reach this node's broker port.
    Port(u8),
    SlowNode(u8),
    SlowDisk(u8),
    /// All nodes are equally distant, which is no reason to act.
    Distance,
}

impl Fault {
    fn pick() -> Self {
        let node = random::pick(&[1, 2, 3]);
        // One broken link is the hardest case, so it has most seeds.
        let links = random::pick(&[1, 2, 4, 1, 2, 4, 3, 5, 6, 7]);
        let others = [Self::Port(node), Self::SlowNode(node), Self::SlowDisk(node), Self::Distance];
        if random::one_in(2) { Self::Links(links) } else { random::pick(&others) }
    }

    /// The fault lasts until the result is dropped.
    fn begin(self, cluster: &Cluster) -> Box<dyn Any> {
        let cut = |node: u8| Partition::new(node, [node % 3 + 1]);
        match self {
            Self::Links(bits) => {
                Box::new([1, 2, 3].map(|it| (bits >> (it - 1) & 1 == 1).then(|| cut(it))))
            }
            Self::Port(node) => Box::new(Firewall::new(node)),
            Self::SlowNode(node) => Box::new(Delay::new(node, DELAY)),
            Self::SlowDisk(node) => {
                Box::new(cluster.nodes[usize::from(node) - 1].machine.conditions.slow_disk.hold())
            }
            Self::Distance => Box::new([1, 2, 3].map(|node| Delay::new(node, DELAY / 4))),
        }
    }
}

/// When each acknowledged write began and ended, and when the consumer got records.
#[derive(Default)]
pub(super) struct Progress {
    pub writes: Vec<(Instant, Instant)>,
    reads: Vec<Instant>,
}

/// Asks `preferred` first, as a client does that is still connected to it.
pub(super) async fn find_leader(
    client: &mut Client,
    topic: &str,
    preferred: BrokerId,
) -> Outcome<BrokerId> {
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName(text(topic))));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    let mut last = Err("no broker".into());
    for broker in [preferred, client.any_broker()] {
        let response = client.call(broker, 12, &request).await;
        let leader =
            response.map(|it| it.topics[0].partitions.first().map_or(-1, |it| it.leader_id.0));
        last =
            leader.and_then(|id| if id < 0 { Err("no leader".into()) } else { Ok(BrokerId(id)) });
        if last.is_ok() {
            break;
        }
    }
    last
}

pub(super) async fn produce(
    cluster: Rc<Cluster>,
    (topic, mut leader): (&str, BrokerId),
    progress: Rc<RefCell<Progress>>,
) {
    let mut client = Client::new(&cluster);
    loop {
        let start = Instant::now();
        let response = client.call(leader, 9, &produce_request(topic, 10, -1, 1_000)).await;
        if response
            .is_ok_and(|it| check(it.responses[0].partition_responses[0].error_code, &[]).is_ok())
        {
            progress.borrow_mut().writes.push((start, Instant::now()));
        } else {
            leader = find_leader(&mut client, topic, leader).await.unwrap_or(leader);
        }
        random::pause(50..150).await;
    }
}

async fn consume(
    cluster: Rc<Cluster>,
    (topic, mut leader): (&str, BrokerId),
    progress: Rc<RefCell<Progress>>,
) {
    let id = cluster.metadata.image().topics().by_name(topic).expect("created").id();
    let (mut client, mut offset) = (Client::new(&cluster), 0);
    loop {
        match client.fetch(leader, (id, PartitionIndex(0)), LeaderEpoch(-1), offset).await {
            Ok(fetched) if fetched.records.is_empty() => {}
            Ok(fetched) => {
                offset = fetched.end;
                progress.borrow_mut().reads.push(Instant::now());
            }
            Err(_) => leader = find_leader(&mut client, topic, leader).await.unwrap_or(leader),
        }
        random::pause(100..300).await;
    }
}

/// The longest time without an event from `start` until now.
pub(super) fn longest_gap(start: Instant, events: impl Iterator<Item = Instant>) -> Duration {
    let times = Vec::from_iter(
        [start].into_iter().chain(events.filter(|at| *at > start)).chain([Instant::now()]),
    );
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

/// How often any node has suspected a broker so far.
fn suspicions(cluster: &Cluster) -> u64 {
    let shared = cluster
        .nodes
        .iter()
        .filter_map(|node| Some(node.process()?.cores.borrow().first()?.shared.clone()));
    shared.flat_map(|shared| SUSPICIONS.map(|it| shared.peers().begun(it.0))).sum()
}

pub(super) async fn lasting_partial_failure() -> usize {
    let cluster = Cluster::start_configured(SETTINGS);
    await_health(&cluster).await;
    let mut clients = JoinSet::new();
    let progress = TOPICS.map(|_| Rc::<RefCell<Progress>>::default());
    for ((first, topic), progress) in (1..).zip(TOPICS).zip(&progress) {
        create(&cluster, topic, &[first, first % 3 + 1, (first + 1) % 3 + 1]).await;
        clients.spawn_local(produce(
            Rc::clone(&cluster),
            (topic, BrokerId(first)),
            Rc::clone(progress),
        ));
        clients.spawn_local(consume(
            Rc::clone(&cluster),
            (topic, BrokerId(first)),
            Rc::clone(progress),
        ));
    }
    let workload = start_workload(&cluster, false).await;
    // A reassignment could leave a partition with two replicas across the broken link.
    let _replicas_stay = workload.replicas_stay.hold();
    random::pause(0..1_000).await;

    let (fault, start, suspected) = (Fault::pick(), Instant::now(), suspicions(&cluster));
    tracing::info!(?fault, "SIM fault");
    let lasting = fault.begin(&cluster);
    let is_slow = matches!(fault, Fault::SlowNode(_) | Fault::SlowDisk(_));
    sleep(if is_slow { SLOW_FOR + OBSERVED } else { 2 * OBSERVED }).await;
    // Without any link there is no quorum.
    for (topic, progress) in TOPICS.iter().zip(&progress).filter(|_| fault != Fault::Links(7)) {
        let Progress { writes, reads } = &*progress.borrow();
        let stall = longest_gap(start, writes.iter().map(|it| it.1));
        assert!(stall <= WRITE_STALL, "with {fault:?}, writes to {topic} stall for {stall:?}");
        let stall = longest_gap(start, reads.iter().copied());
        assert!(stall <= READ_STALL, "with {fault:?}, a consumer of {topic} starves for {stall:?}");
        let late = writes.iter().filter(|it| it.0 >= start + SLOW_FOR).map(|it| it.1 - it.0);
        let (count, slow) = (late.clone().count(), late.filter(|it| *it >= DELAY / 2).count());
        assert!(
            20 * slow <= count,
            "with {fault:?}, {slow} of {count} writes to {topic} stay slow"
        );
    }
    let image = cluster.metadata.image();
    let mut partitions = image.topics().iter().flat_map(|topic| topic.partitions());
    // Transactions and groups go on too, unless a partition had lost its third replica before.
    if fault != Fault::Links(7)
        && partitions.all(|(_, it)| it.replicas.len() == 3 && it.removing_replicas.is_empty())
    {
        let now = Instant::now();
        eventually(&format!("with {fault:?}, no service"), async || {
            workload.served_since(now, None)
        })
        .await;
    }
    if fault == Fault::Distance {
        assert_eq!(suspicions(&cluster), suspected, "a broker is suspected without a fault");
    }
    drop(lasting);
    tracing::info!("SIM fault ended");
    // The records of these topics keep coming, so that a slow node can show that it has recovered.
    if is_slow {
        sleep(SLOW_FOR).await;
    }
    clients.shutdown().await;
    finish(&cluster, &workload).await
}
