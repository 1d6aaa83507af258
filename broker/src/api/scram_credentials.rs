//! DescribeUserScramCredentials (50) and AlterUserScramCredentials (51), v0. KIP-554.

use std::collections::BTreeSet;
use std::future::ready;

use ::controller::decide::scram;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;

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
///
/// A password for a super user's name succeeds with a message, because no client can read
/// `super.users`. Stock clients ignore the message of a successful result.
pub(super) async fn alter(
    core: &Core,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let is_super_user = |name: &StrBytes| {
        let authorizer = core.shared.authorizer.as_ref();
        authorizer.is_some_and(|it| it.is_super_user(&format!("User:{name}")))
    };
    let names = request.upsertions.iter().map(|it| &it.name);
    let super_users: BTreeSet<_> = names.filter(|it| is_super_user(it)).cloned().collect();
    let mut response = core.shared.controller.ask(request).await;
    for result in &mut response.results {
        if result.error_code == 0 && super_users.contains(&result.user) {
            let user = result.user.as_str();
            tracing::warn!(user, "set a SCRAM password for a principal in super.users");
            let message = format!(
                "User:{user} is in super.users, so this password allows every operation, whatever \
                 the ACLs say"
            );
            result.error_message = Some(message.into());
        }
    }
    applied(core).await;
    response
}
