//! Checks changes of this broker's listener, TLS and cordon settings before they go to the controller.
//!
//! Only the broker itself knows its key stores and log directories, so Kafka's clients send such a change to it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use controller::image::configs::{ConfigResource, ConfigResourceKind};
use kafka_protocol::messages::{
    self as m, alter_configs_response, incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use kelda_config::cordon::{self, CORDONED_LOG_DIRS};
use kelda_config::{dynamic, valid};
use protocol_compat::ErrorCode;

use crate::core::Core;
use crate::security::is_store_location;

const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

type Configs = BTreeMap<String, String>;

fn is_own(core: &Core, kind: i8, name: &str) -> bool {
    ConfigResourceKind::from_wire(kind) == Some(ConfigResourceKind::Broker)
        && name.parse() == Ok(core.shared.node_id().0)
}

/// This broker's dynamic configs.
fn current(core: &Core) -> Configs {
    let (image, own) = (core.image(), ConfigResource::broker(core.shared.node_id()));
    let configs = image.configs().of(&own).into_iter().flatten();
    configs.map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// Why `new` must not replace this broker's dynamic configs. `names_store` means that the request
/// sets the location of a store, whose file may have changed although its path has not.
async fn rejection(core: &Core, new: Configs, names_store: bool) -> Option<StrBytes> {
    if let Some(value) = new.get(CORDONED_LOG_DIRS)
        && current(core).get(CORDONED_LOG_DIRS) != Some(value)
        && let Err(valid) = cordon::check(value, &core.config().log_dirs)
    {
        return Some(
            format!("Invalid value for configuration {CORDONED_LOG_DIRS}: {valid}").into(),
        );
    }
    let listener_part = |configs: &Configs| {
        let mut configs = configs.clone();
        configs
            .retain(|name, _| ["listener", "ssl.", "sasl."].iter().any(|it| name.starts_with(it)));
        configs
    };
    let node = core.shared.node_id();
    // The controller reports what is wrong with the names and values themselves.
    if !names_store && listener_part(&new) == listener_part(&current(core))
        || dynamic::check(node, &node.to_string(), &new).is_err()
    {
        return None;
    }
    let (shared, image) = (Arc::clone(&core.shared), core.image());
    let validate = move || {
        let settings =
            dynamic::proposed(&shared.security.static_settings(), image.configs(), node, &new);
        shared.security.validate(settings)
    };
    let result = core.shared.pool.call(validate).await;
    result.unwrap_or_else(|error| Err(error.to_string())).err().map(StrBytes::from)
}

/// Sends an AlterConfigs request to the controller, without the resources that are rejected here.
pub(super) async fn alter(
    core: &Rc<Core>,
    mut request: m::AlterConfigsRequest,
) -> m::AlterConfigsResponse {
    let mut resources = request.resources.iter().enumerate();
    let own = resources.find(|(_, it)| is_own(core, it.resource_type, &it.resource_name));
    let Some((at, resource)) = own else { return core.shared.controller.ask(request).await };
    let configs = resource.configs.iter();
    let configs =
        configs.filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())));
    let names_store = resource.configs.iter().any(|it| is_store_location(&it.name));
    let Some(message) = rejection(core, configs.collect(), names_store).await else {
        return core.shared.controller.ask(request).await;
    };
    let own = alter_configs_response::AlterConfigsResourceResponse::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
        .with_error_code(ErrorCode::InvalidRequest.code())
        .with_error_message(Some(message));
    request.resources.retain(|it| !is_own(core, it.resource_type, &it.resource_name));
    let mut response = core.shared.controller.ask(request).await;
    response.responses.insert(at.min(response.responses.len()), own);
    response
}

/// As [`alter`], for IncrementalAlterConfigs.
pub(super) async fn incremental_alter(
    core: &Rc<Core>,
    mut request: m::IncrementalAlterConfigsRequest,
) -> m::IncrementalAlterConfigsResponse {
    let mut resources = request.resources.iter().enumerate();
    let own = resources.find(|(_, it)| is_own(core, it.resource_type, &it.resource_name));
    let Some((at, resource)) = own else { return core.shared.controller.ask(request).await };
    let mut configs = current(core);
    for change in &resource.configs {
        let (name, value) = (change.name.to_string(), change.value.as_deref().unwrap_or_default());
        let old = configs.remove(&name).unwrap_or_default();
        let kept = valid::items(&old).filter(|item| valid::items(value).all(|it| it != *item));
        let mut items: Vec<_> = kept.collect();
        match change.config_operation {
            DELETE => continue,
            APPEND => items.extend(valid::items(value)),
            SUBTRACT => {}
            _ => items = vec![value],
        }
        configs.insert(name, items.join(","));
    }
    let names_store = resource.configs.iter().any(|it| is_store_location(&it.name));
    let Some(message) = rejection(core, configs, names_store).await else {
        return core.shared.controller.ask(request).await;
    };
    let own = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
        .with_error_code(ErrorCode::InvalidRequest.code())
        .with_error_message(Some(message));
    request.resources.retain(|it| !is_own(core, it.resource_type, &it.resource_name));
    let mut response = core.shared.controller.ask(request).await;
    response.responses.insert(at.min(response.responses.len()), own);
    response
}
