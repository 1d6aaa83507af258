//! IncrementalAlterConfigs and AlterConfigs.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::records::metadata::{ConfigRecord, MetadataRecord};
use kafka_protocol::messages::alter_configs_request::AlterConfigsResource as Replaced;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse as AlterRow;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource as Altered;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse as IncrementalRow;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use protocol_compat::ErrorCode;
use protocol_compat::ids::BrokerId;
use protocol_compat::mentions::repeated;

use super::{Context, Decision, MIN_ISR, names, stored_min_isr, text};
use crate::config_defs::{self, Kind};
use crate::dead_letters::{self, TOPIC_NAME};
use crate::error::RequestError;
use crate::image::ConfigResource;
use crate::image::configs::ConfigResourceKind;
use crate::racks::{LEADER_RACK, MIN_INSYNC_RACKS};

/// `metadata.version` 4.0-IV0.
const GROUP_CONFIGS_SINCE: i16 = 22;

/// What to do with one config.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Change {
    Set(String),
    Delete,
    Append(String),
    Subtract(String),
}

/// Changes of single configs of several resources, one by one.
pub(crate) fn incremental(
    context: &mut Context<'_>,
    request: &IncrementalAlterConfigsRequest,
) -> Decision<IncrementalAlterConfigsResponse> {
    let key = |r: &Altered| (r.resource_type, r.resource_name.to_string());
    let repeated = repeated(request.resources.iter().map(key));
    let mut records = Vec::new();
    let mut response = IncrementalAlterConfigsResponse::default();
    for resource in &request.resources {
        let key = key(resource);
        let decided = once(&repeated, &key).and_then(|()| {
            if key.0 == crate::mirror::RESOURCE_TYPE {
                // Two changes in one decision would not see each other's records.
                if request.resources.len() > 1 {
                    return Err(invalid_request(
                        "A mirror must be the only resource of a request.",
                    ));
                }
                return super::mirrors::alter(context, resource, crate::clock::now_ms());
            }
            let configs = resource.configs.iter();
            let changes = configs
                .map(|config| {
                    (
                        config.name.as_str(),
                        config.config_operation,
                        config.value.as_ref().map(|v| v.as_str()),
                    )
                })
                .collect::<Vec<_>>();
            let changes = parse_changes(&changes)?;
            let resource = parse_resource(key.0, &key.1)?;
            alter_one(context, &resource, changes, false)
        });
        let (code, message) = answer(decided, &mut records);
        response.responses.push(
            IncrementalRow::default()
                .with_error_code(code)
                .with_error_message(message.map(text))
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone()),
        );
    }
    if request.validate_only {
        records.clear();
    }
    Decision { records, response }
}

/// Replacement of all configs of several resources, one by one.
pub(crate) fn replace(
    context: &Context<'_>,
    request: &AlterConfigsRequest,
) -> Decision<AlterConfigsResponse> {
    let key = |r: &Replaced| (r.resource_type, r.resource_name.to_string());
    let repeated = repeated(request.resources.iter().map(key));
    let mut records = Vec::new();
    let mut response = AlterConfigsResponse::default();
    for resource in &request.resources {
        let key = key(resource);
        let decided = once(&repeated, &key).and_then(|()| {
            let changes = resource
                .configs
                .iter()
                .map(|config| (config.name.as_str(), 0, config.value.as_ref().map(|v| v.as_str())))
                .collect::<Vec<_>>();
            let changes = parse_changes(&changes)?;
            let resource = parse_resource(key.0, &key.1)?;
            alter_one(context, &resource, changes, true)
        });
        let (code, message) = answer(decided, &mut records);
        response.responses.push(
            AlterRow::default()
                .with_error_code(code)
                .with_error_message(message.map(text))
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone()),
        );
    }
    if request.validate_only {
        records.clear();
    }
    Decision { records, response }
}

fn answer(
    decided: Result<Vec<MetadataRecord>, RequestError>,
    records: &mut Vec<MetadataRecord>,
) -> (i16, Option<String>) {
    match decided {
        Ok(mut new) => {
            records.append(&mut new);
            (0, None)
        }
        Err(error) => {
            let message = (!error.message().is_empty()).then(|| error.message().to_owned());
            (error.code().code(), message)
        }
    }
}

fn invalid_request(message: impl Into<String>) -> RequestError {
    RequestError::new(ErrorCode::InvalidRequest, message)
}

fn invalid_config(message: impl Into<String>) -> RequestError {
    RequestError::new(ErrorCode::InvalidConfig, message)
}

fn once(repeated: &HashSet<(i8, String)>, key: &(i8, String)) -> Result<(), RequestError> {
    if repeated.contains(key) {
        return Err(invalid_request("Each resource must appear at most once."));
    }
    Ok(())
}

fn parse_changes(
    configs: &[(&str, i8, Option<&str>)],
) -> Result<BTreeMap<String, Change>, RequestError> {
    let distinct: BTreeSet<_> = configs.iter().map(|(name, ..)| name).collect();
    if distinct.len() != configs.len() {
        return Err(invalid_request("Error due to duplicate config keys"));
    }
    let nulls: Vec<_> = configs
        .iter()
        .filter(|(_, operation, value)| *operation != 1 && value.is_none())
        .map(|(name, ..)| *name)
        .collect();
    if !nulls.is_empty() {
        return Err(invalid_request(format!("Null value not supported for : {}", nulls.join(","))));
    }
    configs
        .iter()
        .map(|&(name, operation, value)| {
            let value = value.unwrap_or_default().to_owned();
            let change = match operation {
                0 => Change::Set(value),
                1 => Change::Delete,
                2 => Change::Append(value),
                3 => Change::Subtract(value),
                _ => return Err(invalid_request(format!("Unknown operation type {operation}"))),
            };
            Ok((name.to_owned(), change))
        })
        .collect()
}

fn parse_resource(kind: i8, name: &str) -> Result<ConfigResource, RequestError> {
    let kind = ConfigResourceKind::from_wire(kind)
        .ok_or_else(|| invalid_request(format!("Unknown resource type {kind}")))?;
    Ok(ConfigResource { kind, name: name.into() })
}

/// Kafka's rules for names of resources; whether the resource exists is asked after its values were checked.
fn check_name(resource: &ConfigResource) -> Result<(), RequestError> {
    let name = resource.name.as_ref();
    match resource.kind {
        ConfigResourceKind::Topic if name.is_empty() => {
            Err(invalid_request("Default topic resources are not allowed."))
        }
        ConfigResourceKind::Topic => names::validate(name)
            .map_err(|message| RequestError::new(ErrorCode::InvalidTopicException, message)),
        ConfigResourceKind::Broker if name == crate::history::RESOURCE => {
            Err(invalid_request("Invalid negative broker ID."))
        }
        // By the broker's own rules.
        ConfigResourceKind::Broker => Ok(()),
        ConfigResourceKind::Group if name.is_empty() => {
            Err(invalid_request("Default group resources are not allowed."))
        }
        ConfigResourceKind::Group | ConfigResourceKind::ClientMetrics => Ok(()),
    }
}

/// Decides one resource. With `replace`, overrides that the request does not name are removed.
fn alter_one(
    context: &Context<'_>,
    resource: &ConfigResource,
    changes: BTreeMap<String, Change>,
    replace: bool,
) -> Result<Vec<MetadataRecord>, RequestError> {
    let before: BTreeMap<String, String> = context
        .image
        .configs()
        .of(resource)
        .map(|configs| configs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect())
        .unwrap_or_default();
    let mut after = before.clone();
    let mut altered = Vec::new();
    let is_restore_plan = |name: &str| {
        resource.kind == ConfigResourceKind::Topic && name == config_defs::restore::PLAN
    };
    for (name, change) in changes.iter() {
        let mut value = changed_value(context, resource, name, before.get(name), change)?;
        if is_restore_plan(name) {
            let plan = before.get(name).map(String::as_str);
            value = config_defs::restore::changed_plan(plan, value).map_err(invalid_config)?;
        }
        // Broker configs are written even when equal: brokers reload files that they name (KAFKA-14136).
        // So are those that a node lacks if it has started from a snapshot that Kafka wrote.
        let is_rewritten = resource.kind == ConfigResourceKind::Broker
            || resource.kind == ConfigResourceKind::Topic && config_defs::is_unknown_to_kafka(name);
        if before.get(name) != value.as_ref() || is_rewritten {
            altered.push((name.clone(), value.clone()));
        }
        match value {
            Some(value) => after.insert(name.clone(), value),
            None => after.remove(name),
        };
    }
    if replace {
        for name in
            before.keys().filter(|name| !changes.contains_key(*name) && !is_restore_plan(name))
        {
            after.remove(name);
            altered.push((name.clone(), None));
        }
    }
    if context.elr_enabled() && resource.kind == ConfigResourceKind::Broker {
        check_min_isr(context, resource, &altered)?;
    }
    if resource.kind == ConfigResourceKind::Broker
        && altered.iter().any(|(name, _)| name == "cordoned.log.dirs")
        && !context.image.features().has_cordoned_log_dirs()
    {
        return Err(invalid_config(
            "cordoned.log.dirs requires metadata.version 4.3-IV0 or later.",
        ));
    }
    check_name(resource)?;
    if resource.kind == ConfigResourceKind::Topic {
        for (name, _) in &altered {
            super::mirrors::check_config(context.image, &resource.name, name)?;
        }
        // An older release may have stored a config or value that is no longer valid.
        after.retain(|name, value| {
            before.get(name) != Some(value) || config_defs::is_topic_config(name, value)
        });
    }
    check_level(context, resource, &altered)?;
    validate(context, resource, &after)?;
    if resource.kind == ConfigResourceKind::Topic {
        config_defs::tiered::validate_change(&before, &after)
            .map_err(|refusal| RequestError::new(refusal.code, refusal.message))?;
    }
    if resource.kind == ConfigResourceKind::Topic
        && context.image.topics().by_name(&resource.name).is_none()
    {
        return Err(RequestError::new(
            ErrorCode::UnknownTopicOrPartition,
            format!("The topic '{}' does not exist.", resource.name),
        ));
    }
    check_racks(resource, &altered)?;
    check_dead_letter_topic(context, resource, &altered)?;
    let alters_min_isr = altered.iter().any(|(name, _)| name == MIN_ISR);
    let mut records: Vec<_> = altered
        .into_iter()
        .map(|(name, value)| {
            MetadataRecord::Config(ConfigRecord {
                resource_type: resource.kind as i8,
                resource_name: resource.name.to_string(),
                name,
                value,
            })
        })
        .collect();
    if alters_min_isr && *resource == ConfigResource::broker_default() {
        records.push(stored_min_isr::note_of_user());
    }
    if alters_min_isr && context.elr_enabled() {
        let topic = (resource.kind == ConfigResourceKind::Topic).then_some(&*resource.name);
        records = super::eligibility::with_cleared_elr(context.image, topic, records);
    }
    Ok(records)
}

/// Makes these all the configs of a group.
pub(super) fn replace_of_group(
    context: &Context<'_>,
    group: &str,
    configs: BTreeMap<String, String>,
) -> Result<Vec<MetadataRecord>, RequestError> {
    let resource = ConfigResource { kind: ConfigResourceKind::Group, name: group.into() };
    let changes = configs.into_iter().map(|(name, value)| (name, Change::Set(value)));
    alter_one(context, &resource, changes.collect(), true)
}

/// Kafka 3.9 does not know the resource type of group configs.
fn check_level(
    context: &Context<'_>,
    resource: &ConfigResource,
    altered: &[(String, Option<String>)],
) -> Result<(), RequestError> {
    let is_too_old =
        (1..GROUP_CONFIGS_SINCE).contains(&context.image.features().metadata_version());
    let sets = altered.iter().any(|(_, value)| value.is_some());
    if resource.kind == ConfigResourceKind::Group && is_too_old && sets {
        let message = "Group configs require metadata.version 4.0-IV0 or later.";
        return Err(RequestError::new(ErrorCode::UnsupportedVersion, message));
    }
    Ok(())
}

/// Leaders, the controller and the tools must agree on the rules for racks.
fn check_racks(
    resource: &ConfigResource,
    altered: &[(String, Option<String>)],
) -> Result<(), RequestError> {
    let is_one_broker = resource.kind == ConfigResourceKind::Broker && !resource.name.is_empty();
    let is_rule = |name: &str| [MIN_INSYNC_RACKS, LEADER_RACK].contains(&name);
    match altered.iter().find(|(name, value)| is_one_broker && is_rule(name) && value.is_some()) {
        Some((name, _)) => Err(invalid_config(format!(
            "{name} cannot be set for one broker: set it for the cluster or for a topic."
        ))),
        None => Ok(()),
    }
}

fn check_min_isr(
    context: &Context<'_>,
    resource: &ConfigResource,
    altered: &[(String, Option<String>)],
) -> Result<(), RequestError> {
    let Some((_, value)) = altered.iter().find(|(name, _)| name == MIN_ISR) else { return Ok(()) };
    if !resource.name.is_empty() && value.is_some() {
        return Err(invalid_config(
            "Broker-level min.insync.replicas cannot be altered while ELR is enabled.",
        ));
    }
    // Unlike Kafka, Kelda lets a user remove their own value, because the files then apply again.
    if resource.name.is_empty()
        && value.is_none()
        && !stored_min_isr::may_be_set_by_user(context.image)
    {
        return Err(invalid_config(
            "Cluster-level min.insync.replicas cannot be removed while ELR is enabled.",
        ));
    }
    Ok(())
}

/// A tiered topic is checked against the cluster-wide defaults too, because they can compact it.
pub(super) fn validate_topic(
    context: &Context<'_>,
    configs: &BTreeMap<String, String>,
) -> Result<(), config_defs::Refusal> {
    let settings = &context.settings.static_configs;
    let dynamic = context.image.configs().of(&ConfigResource::broker_default());
    match dynamic.filter(|_| configs.contains_key(config_defs::tiered::TOPIC_ENABLE)) {
        Some(dynamic) => {
            let mut defaults = settings.clone();
            let of_logs = dynamic.iter().filter(|(name, _)| name.starts_with("log."));
            defaults.extend(of_logs.map(|(name, value)| (name.to_string(), value.to_string())));
            config_defs::validate_topic(configs, &defaults)
        }
        None => config_defs::validate_topic(configs, settings),
    }
}

fn validate(
    context: &Context<'_>,
    resource: &ConfigResource,
    configs: &BTreeMap<String, String>,
) -> Result<(), RequestError> {
    let settings = &context.settings.static_configs;
    match resource.kind {
        ConfigResourceKind::Topic => validate_topic(context, configs),
        ConfigResourceKind::Group => config_defs::validate_group(configs, settings),
        ConfigResourceKind::ClientMetrics => {
            config_defs::validate_client_metrics(&resource.name, configs)
        }
        ConfigResourceKind::Broker => {
            let named = resource.name.parse().ok().map(BrokerId);
            let registered = named.filter(|id| context.image.broker(*id).is_some());
            context.settings.broker_config_rules.check(registered, &resource.name, configs)
        }
    }
    .map_err(|refusal| RequestError::new(refusal.code, refusal.message))
}

/// A group's new dead letter topic must take dead letters. An empty name means no topic.
fn check_dead_letter_topic(
    context: &Context<'_>,
    resource: &ConfigResource,
    altered: &[(String, Option<String>)],
) -> Result<(), RequestError> {
    let new = altered.iter().find(|(name, _)| name == TOPIC_NAME).and_then(|it| it.1.as_deref());
    let topic = new.unwrap_or_default().trim();
    if resource.kind != ConfigResourceKind::Group || topic.is_empty() {
        return Ok(());
    }
    let in_file = |name: &str| context.settings.static_configs.get(name).map(String::as_str);
    let rules = dead_letters::Rules::of_cluster(context.image, in_file);
    names::validate(topic)
        .and_then(|()| rules.check(context.image, topic).map_err(|error| error.to_string()))
        .map_err(|problem| invalid_config(format!("{TOPIC_NAME}: {problem}")))
}

fn changed_value(
    context: &Context<'_>,
    resource: &ConfigResource,
    name: &str,
    before: Option<&String>,
    change: &Change,
) -> Result<Option<String>, RequestError> {
    let (operation, operand) = match change {
        Change::Set(value) => return Ok(Some(value.clone())),
        Change::Delete => return Ok(None),
        Change::Append(value) => ("APPEND", value),
        Change::Subtract(value) => ("SUBTRACT", value),
    };
    let table = match resource.kind {
        ConfigResourceKind::Topic => config_defs::TOPIC,
        ConfigResourceKind::Broker => BROKER_LISTS,
        // They have lists, which Kafka changes as a whole only.
        ConfigResourceKind::Group | ConfigResourceKind::ClientMetrics => &[],
    };
    let def = config_defs::find(table, name).filter(|def| def.kind == Kind::List);
    let Some(def) = def else {
        return Err(invalid_config(match resource.kind {
            ConfigResourceKind::Broker => format!(
                "Config value {} is not allowed for config key: {name}",
                operation.to_ascii_lowercase()
            ),
            _ => format!("Can't {operation} to key {name} because its type is not LIST."),
        }));
    };
    let now = before.cloned().or_else(|| {
        let fixed = &context.settings.static_configs;
        let set = def.synonyms.iter().find_map(|(synonym, _)| fixed.get(*synonym));
        set.or_else(|| fixed.get(name)).cloned().or_else(|| def.default.map(str::to_owned))
    });
    let now = now.unwrap_or_default();
    let mut parts: Vec<&str> = now.split(',').filter(|part| !part.is_empty()).collect();
    match change {
        Change::Append(_) => {
            for part in operand.split(',') {
                if !parts.contains(&part) {
                    parts.push(part);
                }
            }
        }
        _ => {
            for part in operand.split(',') {
                if let Some(at) = parts.iter().position(|known| *known == part) {
                    parts.remove(at);
                }
            }
        }
    }
    Ok(Some(parts.join(",")))
}

/// Broker configs of type list that change at run time.
const BROKER_LISTS: &[config_defs::ConfigDef] = &[
    list("log.cleanup.policy", "delete"),
    list("sasl.enabled.mechanisms", "GSSAPI"),
    list("ssl.cipher.suites", ""),
    list("ssl.enabled.protocols", "TLSv1.2,TLSv1.3"),
    list("metric.reporters", "org.apache.kafka.common.metrics.JmxReporter"),
    list("listeners", "PLAINTEXT://:9092"),
    list("advertised.listeners", ""),
    list("sasl.kerberos.principal.to.local.rules", "DEFAULT"),
    list("leader.replication.throttled.replicas", ""),
    list("follower.replication.throttled.replicas", ""),
    list("cordoned.log.dirs", ""),
];

const fn list(name: &'static str, default: &'static str) -> config_defs::ConfigDef {
    config_defs::def(name, Kind::List, Some(default), config_defs::Valid::Any, &[])
}

#[cfg(test)]
#[path = "configs_tests.rs"]
mod tests;
