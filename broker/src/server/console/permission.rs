//! Tells the console whether the ACLs will allow an action, before its user confirms it.

use std::net::SocketAddr;

use ::controller::acl::{CLUSTER_NAME, ResourceType};
use kafka_protocol::messages::ApiKey;
use kelda_console::Permission;
use protocol_compat::api_table::ListenerKind;
use protocol_compat::frame::RequestHeader;

use super::registry;
use crate::authorization::{Caller, Origin, SCHEMA_REGISTRY_API};
use crate::core::shared::Shared;
use crate::net::connection::Peer;
use crate::net::principal::Principal;
use crate::security::ADMIN;

/// Fails with the message for the user. A denial is logged like that of the request itself.
pub(super) fn check(
    shared: &Shared,
    user: &str,
    client: SocketAddr,
    permission: Permission<'_>,
) -> Result<(), String> {
    use ResourceType::{Cluster, Group, Topic};
    let Some(authorizer) = &shared.authorizer else { return Ok(()) };
    let (api_key, operation, kind, name) = match permission {
        Permission::Cluster(api, operation) => (api as i16, operation, Cluster, CLUSTER_NAME),
        Permission::Topic(api, operation, name) => (api as i16, operation, Topic, name),
        Permission::Group(api, operation, id) => (api as i16, operation, Group, id),
        Permission::Subject(operation, subject) => {
            (SCHEMA_REGISTRY_API, operation, Topic, registry::resource(subject))
        }
    };
    let client_id = Some("kelda-console".into());
    let header = &RequestHeader { api_key, api_version: 0, correlation_id: 0, client_id };
    let (peer, principal) = (&Peer::new(client, client, ADMIN.into()), &Principal::user(user));
    let origin = Origin { listener: ListenerKind::Broker, header, peer, principal };
    let caller = Caller::new(authorizer, origin, shared.controller.image(), None);
    // The same operation on the cluster allows these for every topic.
    let is_allowed_for_all =
        [ApiKey::CreateTopics, ApiKey::DeleteTopics].map(|it| it as i16).contains(&api_key)
            && caller.may_cluster(operation);
    if is_allowed_for_all || caller.allows(operation, kind, name) {
        return Ok(());
    }
    let resource = match kind {
        Topic => format!("topic `{name:.300}`"),
        Group => format!("group `{name:.300}`"),
        _ => "the cluster".to_owned(),
    };
    Err(format!("This action needs {} on {resource}, which {principal} lacks.", operation.name()))
}
