//! DescribeUserScramCredentials (50) and AlterUserScramCredentials (51), v0. KIP-554.

use std::future::ready;

use ::controller::decide::scram;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};

use super::controller::{ControllerCall, Response};
use super::gate::Body;
use crate::core::Core;
use crate::kraft::active::applied;

pub(super) fn describe(
    core: &Core,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    scram::describe(core.image().scram(), request)
}

pub(super) async fn describe_on_controller(call: &ControllerCall<'_>, body: Body) -> Response {
    let image = call.controller()?.image();
    call.serve(body, |request| ready(Ok(scram::describe(image.scram(), &request)))).await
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
