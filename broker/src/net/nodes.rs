//! The other brokers of this cluster, as each core reaches them.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::image::TopicImage;
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, PartitionIndex};

use super::dial::Destination;
use super::link::{REQUEST_TIMEOUT, explicit_timeout};
use super::peer::{PeerClient, PeerPartition};
use crate::core::Core;

/// How long a broker may be silent after a request, unless `request.timeout.ms` is set.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The links of a core.
#[derive(Debug, Default)]
pub(crate) struct Nodes(RefCell<HashMap<BrokerId, Arc<PeerClient>>>);

pub(crate) fn peer(core: &Core, to: BrokerId) -> Arc<PeerClient> {
    let new = || {
        // The cores end before what they share.
        let shared = Arc::downgrade(&core.shared);
        let locate = move || {
            let shared = shared.upgrade()?;
            let image = shared.controller.image();
            Destination::broker(&shared.config, &shared.cluster_id, image.broker(to)?)
        };
        let timeout = explicit_timeout(core.config(), REQUEST_TIMEOUT).unwrap_or(TIMEOUT);
        Arc::new(PeerClient::new(Arc::clone(&core.shared.security.to_brokers), locate, timeout))
    };
    Arc::clone(core.nodes.0.borrow_mut().entry(to).or_insert_with(new))
}

/// The leader of a partition in the metadata, and how a request to it names the partition.
pub(crate) fn leader_of(
    topic: Option<&Arc<TopicImage>>,
    index: PartitionIndex,
) -> Result<(BrokerId, PeerPartition), ErrorCode> {
    let found = topic.and_then(|topic| Some((topic, topic.partition(index)?)));
    let (topic, image) = found.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let (topic_id, topic, leader_epoch) =
        (topic.id(), Arc::clone(topic.name()), image.leader_epoch);
    let leader = image.leader.ok_or(ErrorCode::LeaderNotAvailable)?;
    Ok((leader, PeerPartition { topic, topic_id, index, leader_epoch }))
}

/// As [`ask`], on a second connection for the API, so that it delays no other request.
pub(crate) async fn ask_apart<Q: Encodable, R: Decodable>(
    core: &Rc<Core>,
    to: BrokerId,
    api: (i16, i16),
    request: &Q,
) -> Option<R> {
    peer(core, to).link(!api.0).ask(api, request).await
}

/// Sends a request to another broker; `api` is the key and the newest version to negotiate.
/// Returns `None` if there is no response.
pub(crate) async fn ask<Q: Encodable, R: Decodable>(
    core: &Rc<Core>,
    to: BrokerId,
    api: (i16, i16),
    request: &Q,
) -> Option<R> {
    peer(core, to).link(api.0).ask(api, request).await
}
