//! The prober: checks on other brokers while this one doubts them or misses the controller
//! (docs/self-healing.md). A healthy cluster gets no request from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use controller::MetadataImage;
use controller::facts::Cause;
use controller::image::BrokerRegistration;
use controller::maintenance::demotion;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use kelda_config::topic::is_self_healing;
use protocol_compat::ids::BrokerId;
use protocol_compat::private_tags;
use storage::mutation::Safeguard;

use crate::core::shared::{BrokerState, Shared};
use crate::health::laggards::RENEWED_WITHIN;
use crate::net::dial::Destination;
use crate::net::probe;
use crate::runtime::clock::monotonic;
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

/// Judges the delays of followers, and connects to each doubted broker. Nobody else would connect
/// to a demoted broker, so it is probed until its demotion ends.
pub(super) async fn run(shared: Arc<Shared>) {
    if shared.config.is_alone {
        return tasks::retire();
    }
    let (peers, me) = (shared.peers(), shared.node_id());
    let (mut probes, mut probed) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let image = shared.controller.image();
        let is_enabled = is_self_healing(&shared.config, image.configs());
        let slow = shared.laggards.judge(is_enabled, &peers.facts(&image, me), monotonic());
        if let Some(broker) = slow.and_then(|id| image.broker(id)) {
            peers.observe(broker, Cause::Slow, RENEWED_WITHIN);
        }
        for broker in image.brokers().filter(|it| it.id != me) {
            let is_doubted = peers.is_doubted(broker.id) || demotion(&image, broker.id).is_some();
            let is_due =
                misses_controller(&shared) || is_enabled && is_doubted && broker.is_active();
            if is_due && probed.insert(broker.id) {
                probes.push(probe(&shared, broker.clone()));
            }
        }
        let mut ended =
            probes.by_ref().chain(stream::pending()).take_until(Box::pin(tasks::pause(STEP)));
        while let Some(id) = ended.next().await {
            probed.remove(&id);
        }
    }
}

fn misses_controller(shared: &Shared) -> bool {
    shared.is_controller_late() && shared.state.get() == BrokerState::Running
}

async fn probe(shared: &Shared, broker: BrokerRegistration) -> BrokerId {
    let Some(to) = Destination::broker(&shared.config, &shared.cluster_id, &broker) else {
        return broker.id;
    };
    if probe::log_in(&shared.security.to_brokers, &to).await.is_ok() {
        shared.contact.replicated(monotonic());
        check_fencing(shared, broker.id, to).await;
    } else if shared.laggards.is_enabled() {
        shared.peers().doubt(broker.id);
        if shared.peers().observe(&broker, Cause::Unreachable, UNREACHABLE_FOR) {
            shared.replicas.reported.notify_one();
        }
    }
    broker.id
}

/// Asks a peer for as long as the controller is missed. That silence proves nothing, because all
/// controllers may be down. A peer that no longer lists this broker proves that others lead.
async fn check_fencing(shared: &Shared, peer: BrokerId, to: Destination) {
    let (link, me) = (probe::link(&shared.security.to_brokers, to), shared.node_id());
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let request = request.with_unknown_tagged_field(OFFSET_TAG, Bytes::new());
    while misses_controller(shared)
        && let Some(response) = link.ask(METADATA, &request).await
    {
        shared.contact.replicated(monotonic());
        let is_fenced = proves_fencing(&response, me, shared.controller.image().offset().0);
        if is_fenced && shared.is_unheard() && !Safeguard::StaleBrokers.is_disabled() {
            if shared.peers().report_fenced() {
                tracing::warn!(%peer, "the active controller is not reachable, and a peer reports this broker as fenced: redirecting clients to other brokers");
            }
            // A peer that reaches this broker tells the controller, which resigns if partitions need that.
            probe::Request::of_serving(me).send_on(&link, false).await;
        }
        tasks::pause(STEP).await;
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
