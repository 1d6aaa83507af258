//! FindCoordinator (10), v0 to v6. KIP-699 (several keys).

use std::rc::Rc;

use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use kelda_coordinator::share::ShareKey;
use kelda_coordinator::topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC};
use protocol_compat::ErrorCode;
use protocol_compat::hashing::coordinator_partition;
use protocol_compat::ids::PartitionIndex;

use crate::core::Core;
use crate::health::failover::replaced;
use crate::net::addresses;
use crate::net::context::Context;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    context: &Context,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let many = context.version >= 4;
    let keys = if many { request.coordinator_keys } else { vec![request.key] };
    let topic_of = |key: &StrBytes| match request.key_type {
        GROUP => Some(OFFSETS_TOPIC),
        TRANSACTION => Some(TRANSACTION_TOPIC),
        SHARE if context.version >= 6 && ShareKey::parse(key).is_some() => Some(SHARE_STATE_TOPIC),
        _ => None,
    };
    // Both steps can wait, so they run once for all keys.
    if let Some(topic) = keys.iter().find_map(topic_of) {
        crate::kraft::auto_create::create_own(core, topic).await;
        replaced(core, |name| name == topic).await;
    }
    let found =
        Vec::from_iter(keys.into_iter().map(|key| find(core, context, topic_of(&key), key)));
    if many {
        return FindCoordinatorResponse::default()
            .with_node_id(BrokerId(0))
            .with_coordinators(found);
    }
    let answer = FindCoordinatorResponse::default();
    match found.into_iter().next() {
        Some(one) => answer
            .with_error_code(one.error_code)
            .with_error_message(if context.version >= 1 { one.error_message } else { None })
            .with_node_id(one.node_id)
            .with_host(one.host)
            .with_port(one.port),
        None => answer.with_error_code(ErrorCode::InvalidRequest as i16),
    }
}

fn find(core: &Rc<Core>, context: &Context, topic: Option<&str>, key: StrBytes) -> Coordinator {
    let failed = |code: ErrorCode, message: &'static str| {
        Coordinator::default()
            .with_key(key.clone())
            .with_node_id(BrokerId(-1))
            .with_port(-1)
            .with_error_code(code as i16)
            .with_error_message(Some(StrBytes::from_static_str(message)))
    };
    let Some(topic) = topic else {
        return failed(ErrorCode::InvalidRequest, "invalid coordinator type or key");
    };
    let image = core.image();
    let unavailable =
        || failed(ErrorCode::CoordinatorNotAvailable, "The coordinator is not available.");
    let Some(topic) = image.topics().by_name(topic) else { return unavailable() };
    let Ok(count) = i32::try_from(topic.partition_count()) else { return unavailable() };
    let Some(index) = coordinator_partition(&key, count) else { return unavailable() };
    let broker = topic
        .partition(PartitionIndex(index))
        .and_then(|partition| partition.leader)
        .and_then(|leader| image.broker(leader));
    let Some(broker) = broker else { return unavailable() };
    let Some(address) = addresses::of_broker(core, broker, &context.peer) else {
        return unavailable();
    };
    Coordinator::default()
        .with_key(key)
        .with_node_id(BrokerId(broker.id.0))
        .with_host(text(&address.host))
        .with_port(i32::from(address.port))
        .with_error_message(if context.version >= 4 { None } else { Some(text("NONE")) })
}
