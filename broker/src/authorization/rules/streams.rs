//! Rules of the APIs of streams groups.

use controller::acl::AclOperation::{Create, Describe, Read};
use controller::acl::ResourceType::{Group, Topic};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::codec::streams as s;
use protocol_compat::mentions::distinct;

use super::{GROUP_DENIED, Rule, TOPIC_DENIED, Verdict};
use crate::authorization::Caller;

fn failed_heartbeat(error_code: i16) -> s::StreamsGroupHeartbeatResponse {
    s::StreamsGroupHeartbeatResponse {
        error_code,
        status: Some(Vec::new()),
        acceptable_recovery_lag: -1,
        ..Default::default()
    }
}

/// The handler also calls [`check_topology`] and [`uncreatable`].
impl Rule for s::StreamsGroupHeartbeatRequest {
    type Response = s::StreamsGroupHeartbeatResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        Verdict::allow_if(caller.allows(Read, Group, &self.group_id), || {
            failed_heartbeat(GROUP_DENIED)
        })
    }
}

/// The response to a heartbeat whose topology has a topic that the caller may not describe. Kafka
/// checks this after it has validated the names.
pub(crate) fn check_topology(
    caller: &Caller<'_>,
    topics: &[&StrBytes],
) -> Option<s::StreamsGroupHeartbeatResponse> {
    let is_denied = topics.iter().any(|topic| !caller.allows(Describe, Topic, topic));
    is_denied.then(|| failed_heartbeat(TOPIC_DENIED))
}

/// The names of the internal topics that the caller may not create.
pub(crate) fn uncreatable<'a>(caller: &Caller<'_>, topics: &'a [CreatableTopic]) -> Vec<&'a str> {
    if caller.may_cluster(Create) {
        return Vec::new();
    }
    let names = topics.iter().map(|topic| topic.name.as_str());
    names.filter(|name| !caller.allows(Create, Topic, name)).collect()
}

impl Rule for s::StreamsGroupDescribeRequest {
    type Response = s::StreamsGroupDescribeResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let failed = |group_id, error_code| s::DescribedGroup {
            group_id,
            error_code,
            authorized_operations: i32::MIN,
            ..Default::default()
        };
        let denied = caller.remove_denied(Describe, Group, &mut self.group_ids, |id| id);
        let denied = distinct(denied, Clone::clone);
        let with_operations = self.include_authorized_operations;
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for group in response.groups.iter_mut().filter(|group| group.error_code == 0) {
                if topics_of(group).any(|topic| !caller.allows(Describe, Topic, topic)) {
                    *group = failed(group.group_id.clone(), TOPIC_DENIED);
                    let message = "The described group uses topics that the client is not authorized to describe.";
                    group.error_message = Some(message.into());
                } else if with_operations {
                    group.authorized_operations = caller.operations(Group, &group.group_id);
                }
            }
            response.groups.splice(..0, denied.into_iter().map(|id| failed(id, GROUP_DENIED)));
        })
    }
}

fn topics_of(group: &s::DescribedGroup) -> impl Iterator<Item = &StrBytes> {
    let parts = group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten());
    parts.flat_map(|part| {
        let internal = part.repartition_source_topics.iter().chain(&part.state_changelog_topics);
        let named = part.source_topics.iter().chain(&part.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    })
}

impl Rule for s::StreamsGroupTopologyDescriptionUpdateRequest {
    type Response = s::StreamsGroupTopologyDescriptionUpdateResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        Verdict::allow_if(caller.allows(Read, Group, &self.group_id), || Self::Response {
            error_code: GROUP_DENIED,
            ..Default::default()
        })
    }
}
