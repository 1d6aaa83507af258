//! Requests that the controller decides alone: DescribeQuorum (55), ElectLeaders (43), AlterPartitionReassignments (45), UpdateFeatures (57),
//! UnregisterBroker (64), UnregisterController (94). They are answered when this broker's cores have applied what was decided.

use std::rc::Rc;

use controller::Asked;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, DescribeQuorumRequest,
    DescribeQuorumResponse, ElectLeadersRequest, ElectLeadersResponse, UnregisterBrokerRequest,
    UnregisterBrokerResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use protocol_compat::codec::{UnregisterControllerRequest, UnregisterControllerResponse};

use crate::core::Core;
use crate::kraft::active::applied;

/// DescribeQuorum v0 to v2. KIP-595, KIP-836.
pub(crate) async fn describe_quorum(
    core: &Rc<Core>,
    version: i16,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let asked = Asked { version: Some(version), ..Asked::default() };
    core.shared.controller.ask_as(request, asked).await
}

/// ElectLeaders v0 to v2. KIP-183, KIP-460.
pub(crate) async fn elect_leaders(
    core: &Rc<Core>,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let response = core.shared.controller.ask(request).await;
    applied(core).await;
    response
}

/// AlterPartitionReassignments v0 to v1. KIP-455.
pub(crate) async fn alter_partition_reassignments(
    core: &Rc<Core>,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let response = core.shared.controller.ask(request).await;
    applied(core).await;
    response
}

/// UpdateFeatures v0 to v2. KIP-584.
pub(crate) async fn update_features(
    core: &Rc<Core>,
    version: i16,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let asked = Asked { version: Some(version), ..Asked::default() };
    let mut response = core.shared.controller.ask_as(request, asked).await;
    // A Kafka 3.9 controller reports errors per feature, which version 2 has no field for.
    if version >= 2
        && let Some(failed) = response.results.drain(..).find(|result| result.error_code != 0)
    {
        (response.error_code, response.error_message) = (failed.error_code, failed.error_message);
    }
    applied(core).await;
    response
}

/// UnregisterBroker v0. KIP-500. This broker, should it be meant, registers anew with its next heartbeat.
pub(crate) async fn unregister_broker(
    core: &Rc<Core>,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let response = core.shared.controller.ask(request).await;
    applied(core).await;
    response
}

/// UnregisterController v0. KIP-1174.
pub(crate) async fn unregister_controller(
    core: &Rc<Core>,
    request: UnregisterControllerRequest,
) -> UnregisterControllerResponse {
    core.shared.controller.ask(request).await
}
