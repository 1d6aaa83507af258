//! Metadata (3), v0 to v13. KIP-4 (auto-creation), KIP-430 (operations), KIP-516 (topic ids).

use std::cell::LazyCell;
use std::collections::HashSet;
use std::rc::Rc;

use controller::MetadataImage;
use controller::image::{BrokerRegistration, PartitionImage, TopicImage};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kelda_client::client::text;
use kelda_coordinator::topics::is_internal;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{self, TopicId};
use protocol_compat::mentions::distinct;

use super::{CLUSTER_OPERATIONS, OPERATIONS_NOT_ASKED, TOPIC_OPERATIONS};
use crate::authorization::Origin;
use crate::cluster::peer_watch;
use crate::core::Core;
use crate::health::failover::replaced;
use crate::kraft::auto_create::create_for;
use crate::net::addresses;
use crate::net::context::Context;
use crate::quota::ClientLimits;
use crate::runtime::clock::monotonic;

/// Handles a request. The audit log names `origin` as the creator of missing topics.
pub(super) async fn respond_to(
    core: &Rc<Core>,
    context: &Context,
    limits: Option<&ClientLimits>,
    origin: Option<Origin<'_>>,
    mut request: MetadataRequest,
) -> MetadataResponse {
    let version = context.version;
    let key = |topic: &MetadataRequestTopic| (topic.topic_id, topic.name.clone());
    request.topics = request.topics.map(|mut topics| {
        // An entry with neither a name nor an id asks for nothing (KAFKA-21786).
        topics.retain(|topic| topic.name.is_some() || !topic.topic_id.is_nil());
        distinct(topics, key)
    });
    let all = match &request.topics {
        None => true,
        Some(topics) => version == 0 && topics.is_empty(),
    };
    let missing = match &request.topics {
        Some(asked) if request.allow_auto_topic_creation || version < 4 => {
            create_missing(core, context, limits, origin, asked).await
        }
        _ => HashSet::new(),
    };
    let requested = request.topics.as_deref().unwrap_or_default();
    let may_be_any = all || requested.iter().any(|topic| !topic.topic_id.is_nil());
    let names = LazyCell::new(|| -> HashSet<&str> {
        requested.iter().filter_map(|topic| Some(topic.name.as_ref()?.as_str())).collect()
    });
    replaced(core, move |name| may_be_any || names.contains(name)).await;
    let image = core.image();
    let topic_operations = if version >= 8 && request.include_topic_authorized_operations {
        TOPIC_OPERATIONS
    } else {
        OPERATIONS_NOT_ASKED
    };
    let mut topics = Vec::new();
    if all {
        for topic in image.topics().iter() {
            topics.push(describe(core, &image, topic, context));
        }
    } else {
        for asked in request.topics.unwrap_or_default() {
            topics.push(describe_asked(core, &image, asked, &missing, context));
        }
    }
    for topic in topics.iter_mut().filter(|it| it.error_code != ErrorCode::UnknownTopicId.code()) {
        topic.topic_authorized_operations = topic_operations;
    }
    let ask_cluster = (8..=10).contains(&version) && request.include_cluster_authorized_operations;
    let own = BrokerId(core.shared.node_id().0);
    let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let is_named = partitions.any(|partition| partition.leader_id == own);
    let requested = if all { &[][..] } else { &topics };
    MetadataResponse::default()
        .with_unknown_tagged_fields(peer_watch::response_tags(
            &request.unknown_tagged_fields,
            &image,
        ))
        .with_brokers(brokers(core, &image, context, is_named, requested))
        .with_cluster_id(Some(text(&core.shared.cluster_id)))
        .with_controller_id(BrokerId(controller_id(&image)))
        .with_topics(topics)
        .with_cluster_authorized_operations(if ask_cluster {
            CLUSTER_OPERATIONS
        } else {
            OPERATIONS_NOT_ASKED
        })
}

/// The broker that clients send administrative requests to: any that lives, as under KRaft.
#[must_use]
pub(crate) fn controller_id(image: &MetadataImage) -> i32 {
    image.brokers().find(|broker| broker.is_active()).map_or(-1, |broker| broker.id.0)
}

fn brokers(
    core: &Core,
    image: &MetadataImage,
    context: &Context,
    is_named: bool,
    requested: &[MetadataResponseTopic],
) -> Vec<MetadataResponseBroker> {
    // Producers and consumers name their topics. Admin clients ask for none or all, and would then
    // send requests such as ListGroups to a departed broker.
    let is_still_listed = |id: ids::BrokerId| {
        let mut partitions = requested.iter().flat_map(|topic| &topic.partitions);
        core.departed.has(id, core.now())
            && partitions.any(|partition| partition.replica_nodes.contains(&BrokerId(id.0)))
    };
    // Whoever is cut off sends its clients to the others, but for what nobody else has.
    let is_left_out = core.shared.is_cut_off() && !is_named && !core.shared.is_last();
    let describe = |broker: &BrokerRegistration| {
        let address = addresses::of_broker(core, broker, &context.peer)?;
        Some(
            MetadataResponseBroker::default()
                .with_node_id(BrokerId(broker.id.0))
                .with_host(text(&address.host))
                .with_port(i32::from(address.port))
                .with_rack(broker.rack.as_deref().map(text)),
        )
    };
    let mut listed: Vec<_> = image
        .brokers()
        .filter(|broker| !broker.fenced || is_still_listed(broker.id))
        .filter(|broker| !is_left_out || broker.id != core.shared.node_id())
        .filter_map(describe)
        .collect();
    if listed.is_empty() {
        // After an empty list, librdkafka forgets its bootstrap servers and never reconnects.
        listed.extend(image.broker(core.shared.node_id()).and_then(describe));
    }
    listed
}

fn describe_asked(
    core: &Core,
    image: &MetadataImage,
    asked: MetadataRequestTopic,
    missing: &HashSet<TopicName>,
    context: &Context,
) -> MetadataResponseTopic {
    let by_id = !asked.topic_id.is_nil();
    let topic = match &asked.name {
        _ if by_id => image.topics().by_id(TopicId(asked.topic_id)),
        Some(name) if !missing.contains(name) => image.topics().by_name(name),
        _ => None,
    };
    if let Some(topic) = topic {
        return describe(core, image, topic, context);
    }
    let code = if by_id {
        ErrorCode::UnknownTopicId
    } else if asked.name.as_deref().is_some_and(|name| is_valid_name(name)) {
        ErrorCode::UnknownTopicOrPartition
    } else {
        ErrorCode::InvalidTopicException
    };
    let internal = asked.name.as_deref().is_some_and(|name| is_internal(name));
    // Before v12 a name cannot be null.
    let name = asked.name.or_else(|| (context.version < 12).then(TopicName::default));
    MetadataResponseTopic::default()
        .with_error_code(code as i16)
        .with_name(name)
        .with_topic_id(asked.topic_id)
        .with_is_internal(internal)
}

fn describe(
    core: &Core,
    image: &MetadataImage,
    topic: &TopicImage,
    context: &Context,
) -> MetadataResponseTopic {
    let partitions = topic
        .partitions()
        .map(|(index, partition)| describe_partition(core, image, index.0, partition, context))
        .collect();
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(text(topic.name()))))
        .with_topic_id(topic.id().0)
        .with_is_internal(is_internal(topic.name()))
        .with_partitions(partitions)
}

/// Ids for the wire.
#[must_use]
pub(crate) fn wire_ids(ids: &[ids::BrokerId]) -> Vec<BrokerId> {
    ids.iter().map(|id| BrokerId(id.0)).collect()
}

/// Replicas on brokers that are not alive.
#[must_use]
pub(crate) fn offline_replicas(image: &MetadataImage, partition: &PartitionImage) -> Vec<BrokerId> {
    let offline = partition.replicas.iter().filter(|id| is_offline(image, partition, **id));
    offline.map(|id| BrokerId(id.0)).collect()
}

/// Whether a replica's broker is fenced or unregistered, or its log directory is offline.
pub(super) fn is_offline(
    image: &MetadataImage,
    partition: &PartitionImage,
    id: ids::BrokerId,
) -> bool {
    image.broker(id).is_none_or(|broker| broker.fenced || !partition.is_directory_online(broker))
}

/// The code and leader that clients are told.
#[must_use]
pub(crate) fn leader_for(
    core: &Core,
    image: &MetadataImage,
    partition: &PartitionImage,
    context: &Context,
) -> (ErrorCode, i32) {
    let leader = partition.leader.and_then(|id| image.broker(id)).filter(|broker| !broker.fenced);
    match leader {
        None => (ErrorCode::LeaderNotAvailable, -1),
        Some(broker) if !addresses::has_listener(core, broker, &context.peer) => {
            (ErrorCode::ListenerNotFound, -1)
        }
        // Others lead it by now, and will say who.
        Some(broker)
            if broker.id == core.shared.node_id()
                && partition.replicas.len() > 1
                && core.shared.is_cut_off() =>
        {
            (ErrorCode::LeaderNotAvailable, -1)
        }
        Some(broker) => (ErrorCode::None, broker.id.0),
    }
}

fn describe_partition(
    core: &Core,
    image: &MetadataImage,
    index: i32,
    partition: &PartitionImage,
    context: &Context,
) -> MetadataResponsePartition {
    let (code, leader) = leader_for(core, image, partition, context);
    MetadataResponsePartition::default()
        .with_error_code(code as i16)
        .with_partition_index(index)
        .with_leader_id(BrokerId(leader))
        .with_leader_epoch(partition.leader_epoch.0)
        .with_replica_nodes(wire_ids(&partition.replicas))
        .with_isr_nodes(wire_ids(&partition.isr))
        .with_offline_replicas(offline_replicas(image, partition))
}

/// Kafka's rule for topic names.
#[must_use]
pub(crate) fn is_valid_name(name: &str) -> bool {
    !name.is_empty()
        && name != "."
        && name != ".."
        && name.len() <= 249
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Auto-creates the requested topics that do not exist, and returns their names.
///
/// As in Kafka, the response reports them as unknown. It is sent after their creation, so the
/// client's first retry succeeds.
async fn create_missing(
    core: &Rc<Core>,
    context: &Context,
    limits: Option<&ClientLimits>,
    origin: Option<Origin<'_>>,
    asked: &[MetadataRequestTopic],
) -> HashSet<TopicName> {
    if !core.config().auto_create_topics_enable {
        return HashSet::new();
    }
    let image = core.image();
    let missing: Vec<&TopicName> = asked
        .iter()
        .filter(|topic| topic.topic_id.is_nil())
        .filter_map(|topic| topic.name.as_ref())
        .filter(|name| is_valid_name(name) && image.topics().by_name(name).is_none())
        .collect();
    let quota = limits.and_then(ClientLimits::mutation);
    let partitions = f64::from(core.config().num_partitions);
    let allowed = missing.iter().copied().filter(|name| {
        is_internal(name) || quota.is_none_or(|it| it.charge_in_time(monotonic(), partitions))
    });
    let sender = origin.filter(|_| !missing.is_empty()).and_then(|it| it.sender());
    create_for(core, Some(context), sender, allowed).await;
    missing.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_kafkas_rule() {
        assert!(is_valid_name("a.b_c-9"));
        for bad in ["", ".", "..", "a b", "ä", &"x".repeat(250)] {
            assert!(!is_valid_name(bad), "{bad}");
        }
    }
}
