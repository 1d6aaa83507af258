//! ListConfigResources (74), v0 (client metrics alone, KIP-1000) to v1 (KIP-1142).

use std::rc::Rc;

use controller::MetadataImage;
use controller::image::configs::ConfigResourceKind;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use kelda_client::client::text;
use protocol_compat::ErrorCode;

use super::describe_configs::BROKER_LOGGER;
use crate::core::Core;
use crate::net::context::Context;

/// All types, in Kafka's order.
const TYPES: [i8; 5] = [
    ConfigResourceKind::Group as i8,
    ConfigResourceKind::ClientMetrics as i8,
    BROKER_LOGGER,
    ConfigResourceKind::Broker as i8,
    ConfigResourceKind::Topic as i8,
];

/// Answers a request.
#[must_use]
pub(crate) fn handle(
    core: &Rc<Core>,
    context: &Context,
    request: &ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let asked = match &request.resource_types[..] {
        _ if context.version == 0 => vec![ConfigResourceKind::ClientMetrics as i8],
        [] => TYPES.to_vec(),
        asked => asked.to_vec(),
    };
    if asked.iter().any(|kind| !TYPES.contains(kind)) {
        return ListConfigResourcesResponse::default()
            .with_error_code(ErrorCode::UnsupportedVersion.code());
    }
    let image = core.image();
    let kinds = TYPES.iter().filter(|kind| asked.contains(kind));
    let resources = kinds.flat_map(|&kind| {
        let names = names(&image, kind);
        names.into_iter().map(move |name| {
            ConfigResource::default().with_resource_name(text(&name)).with_resource_type(kind)
        })
    });
    ListConfigResourcesResponse::default().with_config_resources(resources.collect())
}

/// Topics and brokers have configs whether or not any is set; groups and subscriptions are known by theirs alone.
fn names(image: &MetadataImage, kind: i8) -> Vec<String> {
    match ConfigResourceKind::from_wire(kind) {
        Some(ConfigResourceKind::Topic) => {
            image.topics().iter().map(|topic| topic.name().to_string()).collect()
        }
        Some(ConfigResourceKind::Broker) | None => {
            image.brokers().map(|broker| broker.id.to_string()).collect()
        }
        Some(kind) => {
            let all = image.configs().iter().filter(|(resource, _)| resource.kind == kind);
            all.map(|(resource, _)| resource.name.to_string()).collect()
        }
    }
}
