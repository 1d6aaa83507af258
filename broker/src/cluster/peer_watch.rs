//! The prober: checks on other brokers while this one doubts them or misses the controller
//! (docs/self-healing.md). A healthy cluster gets no request from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use controller::MetadataImage;
use controller::facts::Cause;
use controller::image::BrokerRegistration;
use controller::maintenance::demotion;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use kelda_config::topic::is_self_healing;
use protocol_compat::ids::BrokerId;
use protocol_compat::private_tags;
use storage::mutation::Safeguard;
use tokio::time::timeout;

use crate::core::shared::{BrokerState, Shared};
use crate::health::laggards::RENEWED_WITHIN;
use crate::net::dial::Destination;
use crate::net::link::Link;
use crate::net::probe;
use crate::runtime::clock::monotonic;
use crate::runtime::peers::{DialError, Node};
use crate::runtime::tasks;

const STEP: Duration = Duration::from_millis(250);
/// Longer than the next probe takes.
const UNREACHABLE_FOR: Duration = Duration::from_secs(10);
const METADATA: (i16, i16) = (MetadataRequest::KEY, 12);
/// In a Metadata request, this tagged field asks for the metadata offset that the response is based on.
const OFFSET_TAG: i32 = private_tags::METADATA_OFFSET.number;

type Tags = BTreeMap<i32, Bytes>;

/// The tagged fields of the response to a Metadata request with these.
pub(crate) fn response_tags(request: &Tags, image: &MetadataImage) -> Tags {
    let offset = |_| (OFFSET_TAG, Bytes::copy_from_slice(&image.offset().0.to_be_bytes()));
    request.get(&OFFSET_TAG).map(offset).into_iter().collect()
}

/// Whether a peer omits this broker, and its metadata is at least as new. Older metadata may only have missed an unfencing.
fn proves_fencing(response: &MetadataResponse, me: BrokerId, own_offset: i64) -> bool {
    let field = response.unknown_tagged_fields.get(&OFFSET_TAG);
    let offset = field.and_then(|it| Some(i64::from_be_bytes(it[..].try_into().ok()?)));
    offset >= Some(own_offset)
        && !response.brokers.is_empty()
        && response.brokers.iter().all(|it| it.node_id.0 != me.0)
}

pub(super) async fn run(shared: Arc<Shared>) {
    if shared.config.is_alone {
        return tasks::retire();
    }
    tokio::join!(watch(&shared), check_fencing(&shared));
}

/// Judges the delays of followers, and connects to each doubted broker. Nobody else would connect
/// to a demoted broker, so it is probed until its demotion ends.
async fn watch(shared: &Shared) {
    let (peers, me) = (shared.peers(), shared.node_id());
    let (mut probes, mut probed) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let image = shared.controller.image();
        let is_enabled = is_self_healing(&shared.config, image.configs());
        if !is_enabled {
            peers.forget();
        }
        let slow = shared.laggards.judge(is_enabled, &peers.facts(&image, me), monotonic());
        if let Some(broker) = slow.and_then(|id| image.broker(id)) {
            peers.observe(broker, Cause::Slow, RENEWED_WITHIN);
        }
        let misses_controller =
            shared.is_controller_late() && shared.state.get() == BrokerState::Running;
        let others = || image.brokers().filter(|it| it.id != me);
        for broker in others() {
            let is_doubted = peers.is_doubted(broker.id) || demotion(&image, broker.id).is_some();
            if (misses_controller || is_enabled && is_doubted && broker.is_active())
                && probed.insert(broker.id)
            {
                probes.push(probe(shared, broker.clone()));
            }
        }
        let mut step = std::pin::pin!(tasks::pause(STEP));
        loop {
            let failing = if misses_controller { peers.failing() } else { Vec::new() };
            let is_dead = |id| {
                failing
                    .iter()
                    .any(|it| it.node == Node::Broker(id) && it.cause == DialError::Refused)
            };
            shared
                .contact
                .is_last_broker
                .store(others().all(|it| is_dead(it.id)), Ordering::Relaxed);
            tokio::select! {
                biased;
                () = &mut step => break,
                Some(id) = probes.next() => probed.remove(&id),
            };
        }
    }
}

async fn probe(shared: &Shared, broker: BrokerRegistration) -> BrokerId {
    let Some(to) = Destination::broker(&shared.config, &shared.cluster_id, &broker) else {
        return broker.id;
    };
    if probe::log_in(&shared.security.to_brokers, &to).await.is_ok() {
        shared.contact.replicated(monotonic());
    } else if shared.laggards.is_enabled() {
        shared.peers().doubt(broker.id);
        if shared.peers().observe(&broker, Cause::Unreachable, UNREACHABLE_FOR) {
            shared.replicas.reported.notify_one();
        }
    }
    broker.id
}

/// A silent controller proves nothing, because all controllers may be down. A peer that no longer
/// lists this broker proves that others lead its partitions.
async fn check_fencing(shared: &Shared) {
    loop {
        tasks::pause(STEP).await;
        let is_doubtful = || shared.is_unheard() && shared.state.get() == BrokerState::Running;
        if !is_doubtful() || Safeguard::StaleBrokers.is_disabled() {
            continue;
        }
        let image = shared.controller.image();
        let peers = Destination::peers(&shared.config, &shared.cluster_id, &image);
        if shared.is_stale() {
            // A peer that reaches this broker tells the controller, which resigns if partitions need that.
            let request = probe::Request::of_serving(shared.node_id());
            let requests = peers.map(|(_, to)| request.send(&shared.security.to_brokers, to));
            let _ = timeout(4 * STEP, futures_util::future::join_all(requests)).await;
            tasks::pause(STEP).await;
            continue;
        }
        let links = Vec::from_iter(
            peers.map(|(it, to)| (it.id, probe::link(&shared.security.to_brokers, to))),
        );
        let ask_until_fenced = async |(peer, link): &(_, Link)| {
            let request = MetadataRequest::default().with_topics(Some(Vec::new()));
            let request = request.with_unknown_tagged_field(OFFSET_TAG, Bytes::new());
            while is_doubtful() {
                let response: Option<MetadataResponse> = link.ask(METADATA, &request).await;
                let offset = shared.controller.image().offset().0;
                if response.is_some_and(|it| proves_fencing(&it, shared.node_id(), offset)) {
                    return Some(*peer);
                }
                tasks::pause(2 * STEP).await;
            }
            None
        };
        let first = FuturesUnordered::from_iter(links.iter().map(ask_until_fenced)).next().await;
        if let Some(peer) = first.flatten().filter(|_| is_doubtful()) {
            shared.is_reported_fenced.store(true, Ordering::Relaxed);
            tracing::warn!(%peer, "the active controller is not reachable, and a peer reports this broker as fenced: redirecting clients to other brokers");
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::MetadataResponseBroker;

    use super::*;

    #[test]
    fn only_metadata_that_is_as_new_proves_a_fencing() {
        let image = MetadataImage::default();
        let peer = MetadataResponseBroker::default().with_node_id(2.into());
        let from_kafka = MetadataResponse::default().with_brokers(vec![peer]);
        let tags = response_tags(&Tags::from([(OFFSET_TAG, Bytes::new())]), &image);
        let (response, offset) =
            (from_kafka.clone().with_unknown_tagged_fields(tags), image.offset().0);
        assert!(proves_fencing(&response, BrokerId(1), offset));
        assert!(!proves_fencing(&response, BrokerId(1), offset + 1));
        assert!(!proves_fencing(&response, BrokerId(2), offset));
        assert!(!proves_fencing(&from_kafka, BrokerId(1), offset));
        assert!(response_tags(&Tags::new(), &image).is_empty());
    }
}
