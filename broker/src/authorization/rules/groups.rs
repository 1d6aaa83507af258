//! Rules of FindCoordinator and of the APIs of classic and consumer groups.

use controller::acl::AclOperation::{ClusterAction, Delete, Describe, Read};
use controller::acl::ResourceType::{Group, Topic, TransactionalId};
use kafka_protocol::messages::{self as m, GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::codec;
use protocol_compat::mentions::distinct;
use serde_json::{Value, json};

use super::{
    CLUSTER_DENIED, GROUP_DENIED, Rule, TOPIC_DENIED, TRANSACTION_DENIED, Verdict, message,
};
use crate::authorization::Caller;
use crate::authorization::changes::each;

/// The message for a described group that is assigned a topic which the caller may not describe.
pub(super) const HIDDEN_TOPICS: &str =
    "The group has described topic(s) that the client is not authorized to describe.";

impl Rule for m::FindCoordinatorRequest {
    type Response = m::FindCoordinatorResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        const GROUP: i8 = 0;
        const TRANSACTION: i8 = 1;
        const SHARE: i8 = 2;
        let failed = |key: StrBytes, code, message| {
            m::find_coordinator_response::Coordinator::default()
                .with_key(key)
                .with_node_id((-1).into())
                .with_port(-1)
                .with_error_code(code)
                .with_error_message(message)
        };
        let (kind, code) = match self.key_type {
            GROUP => (Group, GROUP_DENIED),
            TRANSACTION => (TransactionalId, TRANSACTION_DENIED),
            SHARE if caller.version() >= 6 => {
                return Verdict::allow_if(caller.allows_cluster(ClusterAction), || {
                    let keys = self.coordinator_keys.drain(..);
                    let keys = keys.map(|key| failed(key, CLUSTER_DENIED, message(CLUSTER_DENIED)));
                    Self::Response::default().with_coordinators(keys.collect())
                });
            }
            // The handler rejects the request.
            _ => return Verdict::Allow,
        };
        if caller.version() < 4 {
            return Verdict::allow_if(caller.allows(Describe, kind, &self.key), || {
                Self::Response::default()
                    .with_node_id((-1).into())
                    .with_port(-1)
                    .with_error_code(code)
                    .with_error_message(message(code))
            });
        }
        let denied = caller.remove_denied(Describe, kind, &mut self.coordinator_keys, |key| key);
        let denied = denied.into_iter().map(|key| failed(key, code, Some(StrBytes::default())));
        Verdict::partly(&self.coordinator_keys, denied, |it: &mut Self::Response| {
            &mut it.coordinators
        })
    }
}

impl Rule for m::JoinGroupRequest {
    type Response = m::JoinGroupResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        Verdict::allow_if(caller.allows(Read, Group, &self.group_id), || {
            // The protocol name cannot be null before version 7.
            let name = (caller.version() < 7).then(StrBytes::default);
            Self::Response::default().with_error_code(GROUP_DENIED).with_protocol_name(name)
        })
    }
}

/// Declares rules that need READ on the request's group, and respond with only an error code.
macro_rules! member_rules {
    ($($request:ty => $response:ty;)*) => {$(
        impl Rule for $request {
            type Response = $response;

            fn screen(&mut self, caller: &Caller<'_>) -> Verdict<$response> {
                Verdict::allow_if(caller.allows(Read, Group, &self.group_id), || {
                    <$response>::default().with_error_code(GROUP_DENIED)
                })
            }
        }
    )*};
}

member_rules! {
    m::SyncGroupRequest => m::SyncGroupResponse;
    m::HeartbeatRequest => m::HeartbeatResponse;
    m::LeaveGroupRequest => m::LeaveGroupResponse;
}

impl Rule for m::ListGroupsRequest {
    type Response = m::ListGroupsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        if caller.may_cluster(Describe) {
            return Verdict::Allow;
        }
        Verdict::amend(|caller, response: &mut Self::Response| {
            response.groups.retain(|group| caller.may(Describe, Group, &group.group_id));
        })
    }
}

/// Removes and returns the groups that the caller may not describe, each once.
pub(super) fn remove_hidden(caller: &Caller<'_>, groups: &mut Vec<GroupId>) -> Vec<GroupId> {
    distinct(caller.remove_denied(Describe, Group, groups, |id| id), GroupId::clone)
}

impl Rule for m::DescribeGroupsRequest {
    type Response = m::DescribeGroupsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        if self.groups.iter().all(|id| id.as_str() == kelda_schema::WRITERS_GROUP)
            && caller.is_node()
        {
            return Verdict::Allow;
        }
        let denied = remove_hidden(caller, &mut self.groups);
        let with_operations = self.include_authorized_operations;
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for group in
                response.groups.iter_mut().filter(|it| with_operations && it.error_code == 0)
            {
                group.authorized_operations = caller.operations(Group, &group.group_id);
            }
            let denied = denied.into_iter().map(|id| {
                m::describe_groups_response::DescribedGroup::default()
                    .with_group_id(id)
                    .with_error_code(GROUP_DENIED)
            });
            response.groups.splice(..0, denied);
        })
    }
}

impl Rule for m::DeleteGroupsRequest {
    type Response = codec::DeleteGroupsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let denied = caller.remove_denied(Delete, Group, &mut self.groups_names, |id| id);
        let results = distinct(denied, GroupId::clone).into_iter().map(|id| {
            m::delete_groups_response::DeletableGroupResult::default()
                .with_group_id(id)
                .with_error_code(GROUP_DENIED)
        });
        Verdict::partly(&self.groups_names, results, |it: &mut Self::Response| {
            &mut it.response.results
        })
    }

    fn changes(&self) -> Vec<Value> {
        each(false, &self.groups_names, |id| json!({"group": id.as_str()}))
    }
}

/// The error of a heartbeat, which needs READ on its group and DESCRIBE on its topics.
pub(super) fn heartbeat_error(
    caller: &Caller<'_>,
    group: &str,
    topics: Option<&[TopicName]>,
) -> Option<i16> {
    if !caller.allows(Read, Group, group) {
        return Some(GROUP_DENIED);
    }
    let mut topics = topics.into_iter().flatten();
    topics.any(|topic| !caller.allows(Describe, Topic, topic)).then_some(TOPIC_DENIED)
}

/// The coordinator resolves a regular expression with [`Caller::describable_topics`].
impl Rule for m::ConsumerGroupHeartbeatRequest {
    type Response = m::ConsumerGroupHeartbeatResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        match heartbeat_error(caller, &self.group_id, self.subscribed_topic_names.as_deref()) {
            Some(code) => Verdict::Deny(Self::Response::default().with_error_code(code)),
            None => Verdict::Allow,
        }
    }
}

impl Rule for m::ConsumerGroupDescribeRequest {
    type Response = m::ConsumerGroupDescribeResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let failed = |id: GroupId, code| {
            m::consumer_group_describe_response::DescribedGroup::default()
                .with_group_id(id)
                .with_error_code(code)
        };
        let denied = remove_hidden(caller, &mut self.group_ids);
        let with_operations = self.include_authorized_operations;
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for group in response.groups.iter_mut().filter(|group| group.error_code == 0) {
                let has_hidden_topic = group
                    .members
                    .iter()
                    .flat_map(|member| [&member.assignment, &member.target_assignment])
                    .flat_map(|assignment| &assignment.topic_partitions)
                    .any(|topic| !caller.allows(Describe, Topic, &topic.topic_name));
                if has_hidden_topic {
                    *group = failed(group.group_id.clone(), TOPIC_DENIED)
                        .with_error_message(Some(HIDDEN_TOPICS.into()));
                } else if with_operations {
                    group.authorized_operations = caller.operations(Group, &group.group_id);
                }
            }
            response.groups.splice(..0, denied.into_iter().map(|id| failed(id, GROUP_DENIED)));
        })
    }
}
