//! Builds ACLs and installs them on a node.

use anyhow::{Result, ensure};
use controller::acl::{AclOperation, CLUSTER_NAME, PatternType, Permission, ResourceType};
use integration::harness::eventually;
use protocol_compat::api_table::ListenerKind;
use serde_json::{Value, json};

use super::items;
use super::node::{ADMIN, Node};

/// An ALLOW entry for any host. A name that ends with `*` is a prefix, unless that is all of it.
pub(crate) fn allow(user: &str, operation: AclOperation, kind: ResourceType, name: &str) -> Value {
    let (name, pattern) = match name.strip_suffix('*') {
        _ if kind == ResourceType::Cluster => (CLUSTER_NAME, PatternType::Literal),
        Some(prefix) if !prefix.is_empty() => (prefix, PatternType::Prefixed),
        _ => (name, PatternType::Literal),
    };
    json!({
        "ResourceType": kind.code(),
        "ResourceName": name,
        "ResourcePatternType": pattern.code(),
        "Principal": format!("User:{user}"),
        "Host": "*",
        "Operation": operation.code(),
        "PermissionType": Permission::Allow.code(),
    })
}

pub(crate) fn deny(user: &str, operation: AclOperation, kind: ResourceType, name: &str) -> Value {
    let mut acl = allow(user, operation, kind, name);
    acl["PermissionType"] = Permission::Deny.code().into();
    acl
}

/// The filter that matches every ACL.
pub(crate) fn any() -> Value {
    json!({
        "ResourceTypeFilter": 1, "ResourceNameFilter": null, "PatternTypeFilter": 1,
        "PrincipalFilter": null, "HostFilter": null, "Operation": 1, "PermissionType": 1,
    })
}

/// Replaces all ACLs, and waits until the broker and the controller enforce the new ones.
pub(crate) fn install(node: &mut Node, acls: &[Value]) -> Result<()> {
    node.must("DeleteAcls", 3, &json!({"Filters": [any()]}))?;
    await_count(node, 0)?;
    let mut distinct = acls.to_vec();
    distinct.sort_by_key(Value::to_string);
    distinct.dedup();
    if !distinct.is_empty() {
        node.must("CreateAcls", 3, &json!({"Creations": distinct}))?;
    }
    await_count(node, distinct.len())
}

fn await_count(node: &mut Node, count: usize) -> Result<()> {
    eventually(|| {
        for listener in [ListenerKind::Broker, ListenerKind::Controller] {
            let found = node.call(ADMIN, listener, "DescribeAcls", 3, &any())?;
            let found: usize =
                items(&found["Resources"]).iter().map(|it| items(&it["Acls"]).len()).sum();
            ensure!(found == count, "{found} of {count} ACLs on the {listener:?} listener");
        }
        Ok(())
    })
}
