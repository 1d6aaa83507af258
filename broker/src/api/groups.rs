//! The APIs of classic consumer groups: JoinGroup (11), Heartbeat (12), LeaveGroup (13), SyncGroup (14), DescribeGroups (15),
//! ListGroups (16), DeleteGroups (42).
//!
//! Each finds the shard that its group belongs to and asks it; those that name several groups ask several shards.

use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages as m;
use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use kelda_coordinator::group::api::{DescribedGroup, ListGroups};
use kelda_coordinator::group::{GroupRequest, GroupRequestBody, GroupResponse, RequestContext};
use protocol_compat::mentions::distinct;
use protocol_compat::private_tags::SUBSCRIPTIONS;
use protocol_compat::{ErrorCode, codec};

use super::{GROUP_OPERATIONS, OPERATIONS_NOT_ASKED, share_groups};
use crate::coordination::host::{ask_shard, shards};
use crate::core::Core;
use crate::mirror::groups::ask;
use crate::net::context::Context;
use crate::runtime::concurrent;

pub(super) fn request(context: &Context, body: GroupRequestBody) -> GroupRequest {
    let context = RequestContext {
        api_version: context.version,
        client_id: (&*context.client_id).into(),
        client_host: Arc::clone(&context.peer.host),
    };
    GroupRequest { context, body }
}

/// Sends a describe request for each distinct group to that group's coordinator shard.
pub(super) async fn describe_each(
    core: &Rc<Core>,
    context: &Context,
    ids: impl IntoIterator<Item = impl Into<GroupId>>,
    body: fn(Vec<Arc<str>>) -> GroupRequestBody,
) -> Vec<(GroupId, GroupResponse)> {
    let describe = async |id: GroupId| {
        let response = ask(core, &id, request(context, body(vec![id.as_str().into()]))).await;
        (id, response)
    };
    let ids = ids.into_iter().map(Into::into).collect();
    concurrent::map(distinct(ids, GroupId::clone), describe).await
}

/// The answer of the kind that was asked for; the shard gives no other.
macro_rules! expected {
    ($response:expr, $kind:ident, $otherwise:expr) => {
        match $response {
            GroupResponse::$kind(response) => response,
            _ => $otherwise,
        }
    };
}
pub(super) use expected;

/// JoinGroup v0 to v9. KIP-62, KIP-345, KIP-394, KIP-814.
pub(crate) async fn join_group(
    core: &Rc<Core>,
    context: &Context,
    wire: m::JoinGroupRequest,
) -> m::JoinGroupResponse {
    let group = wire.group_id.to_string();
    let asked = request(context, GroupRequestBody::JoinGroup(wire));
    let mut response =
        expected!(ask(core, &group, asked).await, JoinGroup, m::JoinGroupResponse::default());
    // Fields that older versions do not have must be at their defaults.
    if context.version < 7 {
        response.protocol_type = None;
        response.protocol_name = Some(response.protocol_name.unwrap_or_default());
    }
    if context.version < 9 {
        response.skip_assignment = false;
    }
    if context.version < 5 {
        for member in &mut response.members {
            member.group_instance_id = None;
        }
    }
    response
}

/// SyncGroup v0 to v5. From v5 on a member must say which protocol it means (KIP-559).
pub(crate) async fn sync_group(
    core: &Rc<Core>,
    context: &Context,
    wire: m::SyncGroupRequest,
) -> m::SyncGroupResponse {
    if context.version >= 5 && (wire.protocol_type.is_none() || wire.protocol_name.is_none()) {
        let code = ErrorCode::InconsistentGroupProtocol as i16;
        return m::SyncGroupResponse::default().with_error_code(code);
    }
    let group = wire.group_id.to_string();
    let asked = request(context, GroupRequestBody::SyncGroup(wire));
    let mut response =
        expected!(ask(core, &group, asked).await, SyncGroup, m::SyncGroupResponse::default());
    if context.version < 5 {
        response.protocol_type = None;
        response.protocol_name = None;
    }
    response
}

/// Heartbeat v0 to v4.
pub(crate) async fn heartbeat(
    core: &Rc<Core>,
    context: &Context,
    wire: m::HeartbeatRequest,
) -> m::HeartbeatResponse {
    let group = wire.group_id.to_string();
    let asked = request(context, GroupRequestBody::Heartbeat(wire));
    expected!(ask(core, &group, asked).await, Heartbeat, m::HeartbeatResponse::default())
}

/// LeaveGroup v0 to v5. KIP-345 (several members).
pub(crate) async fn leave_group(
    core: &Rc<Core>,
    context: &Context,
    wire: m::LeaveGroupRequest,
) -> m::LeaveGroupResponse {
    let group = wire.group_id.to_string();
    let asked = request(context, GroupRequestBody::LeaveGroup(wire));
    expected!(ask(core, &group, asked).await, LeaveGroup, m::LeaveGroupResponse::default())
}

/// ListGroups v0 to v5. KIP-518 (states), KIP-848 (types).
pub(crate) async fn list_groups(
    core: &Rc<Core>,
    context: &Context,
    wire: m::ListGroupsRequest,
) -> m::ListGroupsResponse {
    let names = |list: &[StrBytes]| list.iter().map(|name| Arc::from(name.as_str())).collect();
    let filter =
        ListGroups { states: names(&wire.states_filter), types: names(&wire.types_filter) };
    let mut groups = Vec::new();
    let mut error = ErrorCode::None;
    let list = async |shard| {
        let asked = request(context, GroupRequestBody::ListGroups(filter.clone()));
        expected!(ask_shard(core, shard, asked).await, ListGroups, Ok(Vec::new()))
    };
    for listed in concurrent::map(shards(core), list).await {
        match listed {
            Ok(list) => groups.extend(list.into_iter().map(|group| {
                let listed = m::list_groups_response::ListedGroup::default()
                    .with_group_id(GroupId(text(&group.group_id)))
                    .with_protocol_type(text(&group.protocol_type));
                let listed = if context.version >= 4 {
                    listed.with_group_state(text(group.state))
                } else {
                    listed
                };
                if context.version >= 5 {
                    listed.with_group_type(text(group.group_type))
                } else {
                    listed
                }
            })),
            // A shard that another broker leads is listed there.
            Err(ErrorCode::NotCoordinator) => {}
            Err(code) => error = code,
        }
    }
    m::ListGroupsResponse::default().with_groups(groups).with_error_code(error as i16)
}

/// DescribeGroups v0 to v6. KIP-430 (operations), KIP-1043 (error messages).
pub(crate) async fn describe_groups(
    core: &Rc<Core>,
    context: &Context,
    wire: m::DescribeGroupsRequest,
) -> m::DescribeGroupsResponse {
    use m::describe_groups_response as r;
    let operations =
        if wire.include_authorized_operations { GROUP_OPERATIONS } else { OPERATIONS_NOT_ASKED };
    let mut groups = Vec::with_capacity(wire.groups.len());
    let body = GroupRequestBody::DescribeGroups;
    let wants_subscriptions = wire.unknown_tagged_fields.contains_key(&SUBSCRIPTIONS.number);
    for (id, response) in describe_each(core, context, wire.groups, body).await {
        let list = expected!(response, DescribeGroups, Vec::new());
        let group = list.into_iter().next().unwrap_or_else(|| {
            DescribedGroup::failed(id.as_str().into(), ErrorCode::UnknownServerError)
        });
        // Kafka shows the metadata only of a stable group.
        let shows_metadata = wants_subscriptions || group.state == "Stable";
        let members = group.members.into_iter().map(|member| {
            let instance = member.group_instance_id.filter(|_| context.version >= 4);
            r::DescribedGroupMember::default()
                .with_member_id(text(&member.member_id))
                .with_group_instance_id(instance.as_deref().map(text))
                .with_client_id(text(&member.client_id))
                .with_client_host(text(&member.client_host))
                .with_member_metadata(if shows_metadata { member.metadata } else { <_>::default() })
                .with_member_assignment(member.assignment)
        });
        let described = r::DescribedGroup::default()
            .with_error_code(group.error as i16)
            .with_group_id(id)
            .with_group_state(text(group.state))
            .with_protocol_type(text(&group.protocol_type))
            .with_protocol_data(text(&group.protocol))
            .with_members(members.collect())
            .with_authorized_operations(if group.error == ErrorCode::None {
                operations
            } else {
                OPERATIONS_NOT_ASKED
            });
        groups.push(if context.version >= 6 {
            described.with_error_message(group.error_message.as_deref().map(text))
        } else {
            described
        });
    }
    m::DescribeGroupsResponse::default().with_groups(groups)
}

/// DeleteGroups v0 to v3. KIP-229, KIP-1043 (messages).
pub(crate) async fn delete_groups(
    core: &Rc<Core>,
    context: &Context,
    wire: m::DeleteGroupsRequest,
) -> codec::DeleteGroupsResponse {
    let delete = async |id: GroupId| {
        let group: Arc<str> = id.as_str().into();
        let kept = share_groups::kept_of_deleted(core, context, &group).await;
        let body = GroupRequestBody::DeleteGroups(vec![Arc::clone(&group)]);
        let answer = ask(core, &id, request(context, body)).await;
        let list = expected!(answer, DeleteGroups, Vec::new());
        let code = list.first().map_or(ErrorCode::UnknownServerError, |group| group.error);
        if code == ErrorCode::None {
            share_groups::group_deleted(core, &group, &kept).await;
        }
        m::delete_groups_response::DeletableGroupResult::default()
            .with_group_id(id)
            .with_error_code(code as i16)
    };
    let results = concurrent::map_writes(wire.groups_names, GroupId::clone, delete).await;
    let response = m::DeleteGroupsResponse::default().with_results(results);
    // Kafka has a message for no code that classic groups give.
    codec::DeleteGroupsResponse { response, messages: Vec::new() }
}
