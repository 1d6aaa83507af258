//! Has a node's peers connect to it after its start, until they succeed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use controller::facts::Cause;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::peers::{self, PATIENCE};
use super::{Local, name};
use crate::core::shared::Shared;
use crate::health::rejoin::{self, Reach};
use crate::net::dial::Destination;
use crate::net::probe::{Outcome, Request};
use crate::runtime::peers::Node;
use crate::runtime::tasks::{self, AbortOnDrop, Task};

/// The longest delay of a broker's start.
const BEFORE_UNFENCING: Duration = Duration::from_secs(1);
/// How long a peer waits for the metadata that has the registration.
const METADATA_TIMEOUT: Duration = Duration::from_millis(300);
/// A stale broker has itself probed again within this time.
const STALE_FOR: Duration = Duration::from_secs(3);
/// Between two rounds, before and after [`PATIENCE`].
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(5)];
/// No broker can observe a client that waits to reconnect. librdkafka does so for up to
/// `reconnect.backoff.max.ms`.
const CLIENT_BACKOFF: Duration = Duration::from_secs(10);
/// A client that connects to a broker's old address waits for `socket.connection.setup.timeout.ms`,
/// which is 30 s in librdkafka.
const CLIENT_CONNECT: Duration = Duration::from_secs(32);

type Reports = BTreeMap<Node, Outcome>;

/// The peer's side: probes another broker.
pub(crate) async fn respond(shared: &Shared, probe: Request) -> Bytes {
    let _ = timeout(METADATA_TIMEOUT, shared.wait_applied(probe.metadata_offset)).await;
    let image = shared.controller.image();
    let broker = image.broker(probe.target).filter(|it| it.epoch.0 >= probe.metadata_offset);
    let to = broker.and_then(|it| Destination::broker(&shared.config, &shared.cluster_id, it));
    let outcome = probe.run(&shared.security.to_brokers, to).await;
    if let Some(broker) =
        broker.filter(|it| it.fenced && probe.is_serving && outcome == Outcome::Reached)
    {
        shared.peers().observe(broker, Cause::Stale, STALE_FOR);
    }
    outcome.encode()
}

/// Lets the heartbeat that unfences a broker say that the broker should not lead yet.
pub(crate) async fn check_before_unfencing(local: &Local, is_restart: bool) {
    if is_restart {
        let may_have_moved = name::in_dns(&local.config).is_some();
        let time = if may_have_moved { CLIENT_CONNECT } else { CLIENT_BACKOFF };
        local.rejoin.set_reconnect_time(time);
    }
    let mut reports = Reports::new();
    let _ = timeout(BEFORE_UNFENCING, round(local, brokers(local), false, &mut reports)).await;
    // A connection without a login may have reached another node, so only a failure counts.
    if let reach @ Reach::Unreached(_) = peers::judge(&reports, Duration::ZERO) {
        publish(local, reach);
    }
}

/// Checks a node that has begun to serve, until its peers reach it.
pub(crate) fn start(local: Local) -> AbortOnDrop {
    AbortOnDrop(tasks::spawn_send(Task::Step, async move { confirm(&local).await }))
}

async fn confirm(local: &Local) {
    let (start, mut reports) = (Instant::now(), Reports::new());
    loop {
        let mut peers = brokers(local);
        if local.config.roles.controller {
            let others = local.controller.others().into_iter();
            peers.extend(others.map(|(id, to)| (Node::Controller(id), to)));
        }
        reports.retain(|peer, _| peers.contains_key(peer));
        peers.retain(|peer, _| reports.get(peer) != Some(&Outcome::Reached));
        round(local, peers, true, &mut reports).await;
        match peers::judge(&reports, start.elapsed()) {
            Reach::Reached => return publish(local, Reach::Reached),
            Reach::Unknown => {}
            unreached @ Reach::Unreached(_) => publish(local, unreached),
        }
        sleep(PAUSES[usize::from(start.elapsed() > PATIENCE)]).await;
    }
}

fn publish(local: &Local, reach: Reach) {
    match (local.rejoin.set_reach(reach.clone()), reach) {
        (Reach::Unknown, Reach::Unreached(peers)) => {
            let reason = rejoin::describe(&peers);
            tracing::warn!("this node leads only as a last resort for now: {reason}");
        }
        (Reach::Unreached(_), Reach::Reached) => tracing::info!("peers now reach this node"),
        _ => {}
    }
}

/// The other brokers that are in service, if this node is a broker.
fn brokers(local: &Local) -> BTreeMap<Node, Destination> {
    let (config, image) = (&local.config, local.controller.image());
    let peers =
        Destination::peers(config, &local.cluster_id, &image).filter(|_| config.roles.broker);
    peers.map(|(broker, to)| (Node::Broker(broker.id), to)).collect()
}

/// Records each report as it arrives. A peer without a result keeps an earlier failure.
async fn round(
    local: &Local,
    peers: BTreeMap<Node, Destination>,
    is_serving: bool,
    reports: &mut Reports,
) {
    let mut probes = FuturesUnordered::new();
    for (peer, to) in peers {
        probes.push(async move { (ask(local, &peer, to, is_serving).await, peer) });
    }
    while let Some((report, peer)) = probes.next().await {
        match report {
            None => drop(reports.remove(&peer)),
            Some(Outcome::Silent) => _ = reports.entry(peer).or_insert(Outcome::Silent),
            Some(outcome) => drop(reports.insert(peer, outcome)),
        }
    }
}

/// `None` if the peer may be down.
async fn ask(local: &Local, peer: &Node, to: Destination, is_serving: bool) -> Option<Outcome> {
    let (target, is_broker) = (local.config.node_id, matches!(peer, Node::Broker(_)));
    let metadata_offset = local.controller.image().broker(target).map_or(-1, |it| it.epoch.0);
    let security = &local.security;
    let dialer = if is_broker { &security.to_brokers } else { &security.to_controllers };
    let outcome = Request { target, metadata_offset, is_serving }.send(dialer, to).await;
    let is_leader = local.controller.leadership().borrow().leader == peer.id();
    if outcome == Outcome::Unsupported {
        local.rejoin.note_older_peer();
    }
    match outcome {
        Outcome::Unsupported if is_serving && name::is_published(local).await => {
            Some(Outcome::Reached)
        }
        Outcome::Unsupported => is_serving.then_some(Outcome::Silent),
        Outcome::Silent => (is_broker || is_leader).then_some(Outcome::Silent),
        // The voters have no address for a controller that is not one of them.
        Outcome::UnknownNode => is_broker.then_some(Outcome::Silent),
        result => Some(result),
    }
}
