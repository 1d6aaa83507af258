//! Adds the current leaders to responses (KIP-951).

use std::rc::Rc;
use std::sync::Arc;

use controller::image::{PartitionImage, TopicImage};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::hot::produce::ProduceResponse;
use protocol_compat::hot::{CurrentLeader, NodeEndpoint, TopicRef};
use protocol_compat::ids::BrokerId;

use super::addresses;
use super::connection::Peer;
use crate::core::Core;

pub(crate) fn topic_image(core: &Core, topic: &TopicRef) -> Option<Arc<TopicImage>> {
    let image = core.image();
    match topic {
        TopicRef::Name(name) => image.topics().by_name(name).map(Arc::clone),
        TopicRef::Id(id) => image.topics().by_id(*id).map(Arc::clone),
    }
}

/// Whom a client is told in an answer with this code. Who does not lead is not to name itself: the client would look no further.
pub(crate) fn current_leader(
    core: &Core,
    partition: &PartitionImage,
    code: ErrorCode,
) -> Option<CurrentLeader> {
    let names_itself = partition.leader == Some(core.shared.node_id());
    (code != ErrorCode::NotLeaderOrFollower || !names_itself).then(|| CurrentLeader {
        leader_id: partition.leader.unwrap_or(BrokerId(-1)),
        leader_epoch: partition.leader_epoch,
    })
}

pub(crate) fn add_endpoint(
    core: &Core,
    peer: &Peer,
    leader: CurrentLeader,
    to: &mut Vec<NodeEndpoint>,
) {
    if to.iter().any(|endpoint| endpoint.node_id == leader.leader_id) {
        return;
    }
    let image = core.image();
    let Some(broker) = image.broker(leader.leader_id) else { return };
    if let Some(address) = addresses::of_broker(core, broker, peer) {
        to.push(NodeEndpoint {
            node_id: leader.leader_id,
            host: text(&address.host),
            port: i32::from(address.port),
            rack: broker.rack.as_deref().map(text),
        });
    }
}

/// Adds the current leaders of partitions that are led elsewhere to a Produce answer (KIP-951), also where records were brought there.
pub(crate) fn name_leaders(
    core: &Rc<Core>,
    peer: &Peer,
    version: i16,
    is_handed_over: bool,
    response: &mut ProduceResponse,
) {
    if version < 10 {
        return;
    }
    let moved = |code| match code {
        ErrorCode::None => is_handed_over,
        code => code == ErrorCode::NotLeaderOrFollower,
    };
    if !response.partitions.iter().any(|partition| moved(partition.error_code)) {
        return;
    }
    for span in &response.topics {
        let Some(topic) = topic_image(core, &span.topic) else { continue };
        let answers = response.partitions.get_mut(span.partitions.clone()).unwrap_or_default();
        for answer in answers.iter_mut().filter(|answer| moved(answer.error_code)) {
            let Some(partition) = topic.partition(answer.index) else { continue };
            let leader = current_leader(core, partition, ErrorCode::NotLeaderOrFollower);
            let Some(leader) = leader else { continue };
            answer.current_leader = Some(leader);
            add_endpoint(core, peer, leader, &mut response.node_endpoints);
        }
    }
}
