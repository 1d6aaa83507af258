//! The APIs of consumer groups (KIP-848): ConsumerGroupHeartbeat (68), ConsumerGroupDescribe (69).

use std::rc::Rc;

use kafka_protocol::messages as m;
use kelda_coordinator::group::consumer::TopicFilter;
use kelda_coordinator::group::{GroupRequestBody, GroupResponse};

use super::groups::{describe_each, request};
use super::{GROUP_OPERATIONS, OPERATIONS_NOT_ASKED};
use crate::core::Core;
use crate::mirror::groups::ask_filtered;
use crate::net::context::Context;

/// ConsumerGroupHeartbeat v0 to v1. KIP-848, KIP-1082 (clients choose member ids).
///
/// The member's regular expressions match only the topics in `filter`.
pub(super) async fn heartbeat(
    core: &Rc<Core>,
    context: &Context,
    filter: Option<TopicFilter>,
    wire: m::ConsumerGroupHeartbeatRequest,
) -> m::ConsumerGroupHeartbeatResponse {
    let group = wire.group_id.to_string();
    let asked = request(context, GroupRequestBody::ConsumerGroupHeartbeat(wire));
    match ask_filtered(core, &group, asked, filter).await {
        GroupResponse::ConsumerGroupHeartbeat(response) => response,
        _ => m::ConsumerGroupHeartbeatResponse::default(),
    }
}

/// ConsumerGroupDescribe v0 to v1. KIP-848, KIP-1099 (types of members).
pub(crate) async fn describe(
    core: &Rc<Core>,
    context: &Context,
    wire: m::ConsumerGroupDescribeRequest,
) -> m::ConsumerGroupDescribeResponse {
    let operations =
        if wire.include_authorized_operations { GROUP_OPERATIONS } else { OPERATIONS_NOT_ASKED };
    let mut groups = Vec::with_capacity(wire.group_ids.len());
    let body = GroupRequestBody::ConsumerGroupDescribe;
    for (_, response) in describe_each(core, context, wire.group_ids, body).await {
        let GroupResponse::ConsumerGroupDescribe(list) = response else { continue };
        groups.extend(list.into_iter().map(|mut group| {
            if group.error_code == 0 {
                group.authorized_operations = operations;
            }
            if context.version < 1 {
                for member in &mut group.members {
                    member.member_type = -1;
                }
            }
            group
        }));
    }
    m::ConsumerGroupDescribeResponse::default().with_groups(groups)
}
