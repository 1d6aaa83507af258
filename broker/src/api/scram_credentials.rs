//! DescribeUserScramCredentials (50) and AlterUserScramCredentials (51), v0. KIP-554.

use ::controller::decide::scram;
use bytes::Bytes;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};

use super::controller::{ControllerCall, Response};
use crate::core::Core;
use crate::kraft::active::applied;

pub(super) fn describe(
    core: &Core,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    scram::describe(core.image().scram(), request)
}

pub(super) async fn describe_on_controller(call: &ControllerCall<'_>, body: Bytes) -> Response {
    call.respond(&scram::describe(call.controller()?.image().scram(), &call.decode(body)?))
}

/// Responds when the users can log in on this broker.
pub(super) async fn alter(
    core: &Core,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let response = core.shared.controller.ask(request).await;
    applied(core).await;
    response
}
