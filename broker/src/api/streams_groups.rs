//! The APIs of streams groups (KIP-1071): StreamsGroupHeartbeat (88), StreamsGroupDescribe (89),
//! StreamsGroupTopologyDescriptionUpdate (93).

use std::rc::Rc;

use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use kelda_coordinator::group::{GroupRequestBody, GroupResponse};
use kelda_coordinator::topics::is_internal;
use protocol_compat::ErrorCode;
use protocol_compat::codec::streams::{
    Status, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
    Topology,
};
use protocol_compat::mentions::distinct;

use super::groups::{describe_each, request};
use super::metadata::is_valid_name;
use super::{GROUP_OPERATIONS, OPERATIONS_NOT_ASKED, topics};
use crate::authorization::rules::streams::{check_topology, uncreatable};
use crate::authorization::{Caller, Origin};
use crate::core::Core;
use crate::kraft::changes::AutoCreation;
use crate::mirror::groups::ask;
use crate::net::context::Context;
use crate::runtime::audit::Sender;

/// Status of an answer: topics of the application are not there.
const MISSING_INTERNAL_TOPICS: i8 = 3;
/// How long the creation of topics may take.
const CREATION_MS: i32 = 30_000;
/// Topics whose errors are told.
const ERRORS_TOLD: usize = 3;

/// StreamsGroupHeartbeat v0 to v1. KIP-1071. Creates the application's internal topics for the next
/// heartbeat, with the member's permissions and with its name in the audit log.
pub(super) async fn heartbeat(
    core: &Rc<Core>,
    context: &Context,
    origin: Option<Origin<'_>>,
    wire: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    let caller = origin.and_then(|origin| Caller::on_core(core, origin));
    let topics = wire.topology.as_ref().map(topics_of).unwrap_or_default();
    if let Some(why) = wrong_names(&topics) {
        return StreamsGroupHeartbeatResponse {
            error_code: ErrorCode::StreamsInvalidTopology as i16,
            error_message: Some(text(&why)),
            status: Some(Vec::new()),
            acceptable_recovery_lag: -1,
            ..StreamsGroupHeartbeatResponse::default()
        };
    }
    if let Some(denial) = caller.as_ref().and_then(|caller| check_topology(caller, &topics)) {
        return denial;
    }
    let group = wire.group_id.to_string();
    let asked = request(context, GroupRequestBody::StreamsGroupHeartbeat(Box::new(wire)));
    let GroupResponse::StreamsGroupHeartbeat(answer) = ask(core, &group, asked).await else {
        return StreamsGroupHeartbeatResponse::default();
    };
    let mut response = answer.response;
    if !answer.missing.is_empty() {
        let denied = caller.map(|it| uncreatable(&it, &answer.missing)).unwrap_or_default();
        let failed = if denied.is_empty() {
            let sender = origin.and_then(|origin| origin.sender());
            create(core, context, sender, answer.missing)
                .await
                .map(|it| format!("Creation failed: {it}"))
        } else {
            Some(format!("Unauthorized to CREATE on topics {}", denied.join(", ")))
        };
        let status = response.status.iter_mut().flatten();
        let status = status.filter(|status| status.status_code == MISSING_INTERNAL_TOPICS);
        if let Some((status, failed)) = status.last().zip(failed) {
            let Status { status_detail, .. } = status;
            *status_detail = text(&format!("{status_detail}; {failed}."));
        }
    }
    response
}

fn topics_of(topology: &Topology) -> Vec<&StrBytes> {
    let mut names: Vec<&StrBytes> = Vec::new();
    for part in &topology.subtopologies {
        names.extend(part.source_topics.iter().chain(&part.repartition_sink_topics));
        let own = part.repartition_source_topics.iter().chain(&part.state_changelog_topics);
        names.extend(own.map(|topic| &topic.name));
    }
    names
}

/// Topics that no application may use.
fn wrong_names(names: &[&StrBytes]) -> Option<String> {
    let those = |is_wrong: &dyn Fn(&str) -> bool| {
        let wrong = names.iter().map(|name| name.as_str()).filter(|name| is_wrong(name));
        let wrong = distinct(wrong.collect(), |name| *name);
        (!wrong.is_empty()).then(|| wrong.join(","))
    };
    if let Some(names) = those(&is_internal) {
        return Some(format!(
            "Use of Kafka internal topics {names} in a Kafka Streams topology is prohibited."
        ));
    }
    let names = those(&|name| !is_valid_name(name))?;
    Some(format!("Topic names {names} are not valid topic names."))
}

/// Creates topics; tells what has failed. Another member may have been faster.
async fn create(
    core: &Rc<Core>,
    context: &Context,
    sender: Option<Sender>,
    missing: Vec<CreatableTopic>,
) -> Option<String> {
    let audited = AutoCreation::begin(sender, &missing);
    let request = CreateTopicsRequest::default().with_timeout_ms(CREATION_MS).with_topics(missing);
    let answer = topics::create(core, context, None, request).await;
    audited.finish(&answer.topics);
    let exists = ErrorCode::TopicAlreadyExists as i16;
    let failed = answer.topics.iter().filter(|t| t.error_code != 0 && t.error_code != exists);
    let failed: Vec<_> = failed
        .map(|topic| {
            let why = topic.error_message.as_deref();
            let code = ErrorCode::from_code(topic.error_code);
            let why = why.or_else(|| code.map(ErrorCode::name)).unwrap_or_default();
            format!("{} ({why})", *topic.name)
        })
        .collect();
    if failed.is_empty() {
        return None;
    }
    tracing::debug!(?failed, "failed to create internal topics of streams group");
    let told = failed.iter().take(ERRORS_TOLD).cloned().collect::<Vec<_>>().join(", ");
    let more = failed.len().saturating_sub(ERRORS_TOLD);
    Some(if more == 0 { told } else { format!("{told} and {more} more") })
}

/// StreamsGroupDescribe v0 to v1. KIP-1071.
pub(crate) async fn describe(
    core: &Rc<Core>,
    context: &Context,
    wire: StreamsGroupDescribeRequest,
) -> StreamsGroupDescribeResponse {
    let operations =
        if wire.include_authorized_operations { GROUP_OPERATIONS } else { OPERATIONS_NOT_ASKED };
    // Without a plug-in that stores descriptions there are none: status 1 says so.
    let description_status = i8::from(wire.include_topology_description);
    let mut groups = Vec::with_capacity(wire.group_ids.len());
    let body = GroupRequestBody::StreamsGroupDescribe;
    for (_, response) in describe_each(core, context, wire.group_ids, body).await {
        let GroupResponse::StreamsGroupDescribe(list) = response else { continue };
        groups.extend(list.into_iter().map(|mut group| {
            if group.error_code == 0 {
                group.authorized_operations = operations;
                group.topology_description_status = description_status;
            }
            group
        }));
    }
    StreamsGroupDescribeResponse { throttle_time_ms: 0, groups }
}

/// StreamsGroupTopologyDescriptionUpdate v0. KIP-1331. Members are never asked for descriptions: who sends one all the same is answered as
/// by an Apache Kafka without a plug-in for them.
#[must_use]
pub(crate) fn update_description(
    _wire: StreamsGroupTopologyDescriptionUpdateRequest,
) -> StreamsGroupTopologyDescriptionUpdateResponse {
    let why = "The broker has no streams group topology description plugin configured.";
    StreamsGroupTopologyDescriptionUpdateResponse {
        throttle_time_ms: 0,
        error_code: ErrorCode::UnsupportedVersion as i16,
        error_message: Some(text(why)),
    }
}
