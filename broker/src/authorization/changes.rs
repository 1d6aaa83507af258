//! The audit log's record of administrative requests. It has no credentials and no values of
//! broker settings.

use std::collections::BTreeSet;

use controller::acl::{AclOperation, PatternType, Permission, ResourceType};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::api_table::ListenerKind;
use protocol_compat::ids::to_base64;
use serde_json::{Value, json};

use super::{Caller, Origin};
use crate::authorization::mirrors::is_bookkeeping;
use crate::kraft::codes::Codes;
use crate::net::link;
use crate::runtime::audit;

/// The config resource type whose values may be secrets.
const BROKER: i8 = 4;

/// Removes the bookkeeping of mirrors if a node has sent it. That of other senders is logged.
pub(crate) fn without_bookkeeping<'a>(
    mut items: Vec<Value>,
    origin: Origin<'_>,
    caller: impl FnOnce() -> Option<Caller<'a>>,
) -> Vec<Value> {
    if origin.listener == ListenerKind::Controller
        && origin.header.client_id.as_deref() == Some(link::CLIENT_ID)
        && items.iter().any(is_bookkeeping)
        && caller().is_none_or(|it| it.is_node())
    {
        items.retain(|it| !is_bookkeeping(it));
    }
    items
}

/// Records the changes that a request asked for, with the error codes of its response.
pub(crate) fn finish(change: audit::Change, response: &dyn Codes) {
    /// Their responses have a code for the whole request, which is 0 even if every item failed.
    const WITH_OUTER_CODE: [&str; 6] = [
        "AlterPartitionReassignments",
        "AlterShareGroupOffsets",
        "DeleteShareGroupOffsets",
        "ElectLeaders",
        "OffsetDelete",
        "UpdateFeatures",
    ];
    let (mut codes, mut successes) = (BTreeSet::new(), 0_usize);
    response.codes(&mut |code| {
        successes += usize::from(code == 0);
        codes.insert(code);
    });
    if successes == 1 && change.api().is_some_and(|api| WITH_OUTER_CODE.contains(&api)) {
        codes.remove(&0);
    }
    change.finish(codes);
}

/// One change for each item, or none if the request only validates.
pub(super) fn each<T>(
    validate_only: bool,
    items: &[T],
    change: impl Fn(&T) -> Value,
) -> Vec<Value> {
    if validate_only { Vec::new() } else { items.iter().map(change).collect() }
}

pub(super) fn config(resource: (i8, &str), name: &str, value: Option<&StrBytes>) -> Value {
    let kind = match resource.0 {
        2 => "TOPIC",
        BROKER => "BROKER",
        8 => "BROKER_LOGGER",
        16 => "CLIENT_METRICS",
        32 => "GROUP",
        _ => "UNKNOWN",
    };
    let is_hidden = matches!(kind, "BROKER" | "UNKNOWN") || audit::may_be_secret(name);
    let value = value.map(|value| if is_hidden { "[hidden]" } else { value.as_str() });
    // Each config of a request repeats the name, which may have 32 KiB.
    let resource = &resource.1[..resource.1.floor_char_boundary(256)];
    json!({"resource_type": kind, "resource_name": resource, "config": name, "value": value})
}

pub(super) fn deleted_topics(request: &m::DeleteTopicsRequest) -> Vec<Value> {
    let states = request.topics.iter().map(|topic| match &topic.name {
        Some(name) => json!({"topic": name.as_str()}),
        None => json!({"topic_id": to_base64(topic.topic_id)}),
    });
    states.chain(request.topic_names.iter().map(|name| json!({"topic": name.as_str()}))).collect()
}

pub(super) fn created_acls(request: &m::CreateAclsRequest) -> Vec<Value> {
    each(false, &request.creations, |acl| {
        json!({
            "resource_type": ResourceType::from_code(acl.resource_type).name(),
            "resource_name": acl.resource_name.as_str(),
            "pattern_type": PatternType::from_code(acl.resource_pattern_type).name(),
            "principal": acl.principal.as_str(),
            "host": acl.host.as_str(),
            "operation": AclOperation::from_code(acl.operation).name(),
            "permission": Permission::from_code(acl.permission_type).name(),
        })
    })
}

pub(super) fn deleted_acls(request: &m::DeleteAclsRequest) -> Vec<Value> {
    each(false, &request.filters, |filter| {
        json!({
            "resource_type": ResourceType::from_code(filter.resource_type_filter).name(),
            "resource_name": filter.resource_name_filter.as_deref(),
            "pattern_type": PatternType::from_code(filter.pattern_type_filter).name(),
            "principal": filter.principal_filter.as_deref(),
            "host": filter.host_filter.as_deref(),
            "operation": AclOperation::from_code(filter.operation).name(),
            "permission": Permission::from_code(filter.permission_type).name(),
        })
    })
}

pub(super) fn credentials(request: &m::AlterUserScramCredentialsRequest) -> Vec<Value> {
    let change = |action: &str, user: &str, mechanism: i8| {
        let mechanism = match mechanism {
            1 => "SCRAM-SHA-256",
            2 => "SCRAM-SHA-512",
            _ => "UNKNOWN",
        };
        json!({"action": action, "user": user, "mechanism": mechanism})
    };
    let deleted = request.deletions.iter().map(|it| change("delete", &it.name, it.mechanism));
    let set = request.upsertions.iter().map(|it| change("set", &it.name, it.mechanism));
    deleted.chain(set).collect()
}

pub(super) fn quotas(request: &m::AlterClientQuotasRequest) -> Vec<Value> {
    each(request.validate_only, &request.entries, |entry| {
        let entity =
            entry.entity.iter().map(|it| (it.entity_type.as_str(), it.entity_name.as_deref()));
        let quotas = entry.ops.iter().map(|op| (op.key.as_str(), (!op.remove).then_some(op.value)));
        json!({"entity": Value::from_iter(entity), "quotas": Value::from_iter(quotas)})
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_may_be_secrets_are_hidden() {
        let value = |kind, name| config((kind, "r"), name, Some(&"v".into()))["value"].clone();
        assert_eq!(value(2, "retention.ms"), "v");
        assert_eq!(value(BROKER, "any.setting"), "[hidden]");
        assert_eq!(value(2, "Sasl.Jaas.Config"), "[hidden]");
        assert_eq!(value(99, "retention.ms"), "[hidden]");
    }
}
