//! DescribeAcls (29), CreateAcls (30) and DeleteAcls (31), v0 to v3. KIP-140, KIP-290.

use std::future::ready;
use std::rc::Rc;

use ::controller::decide::acls;
use ::controller::{Asked, MetadataImage, NotController};
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, DescribeAclsResponse,
};
use kelda_config::BrokerConfig;

use super::controller::{ControllerCall, Reply, Response, decide_as};
use super::gate::Body;
use crate::authorization::Rule;
use crate::core::Core;
use crate::kraft::active::{Forwarded, applied};
use crate::net::CloseReason;

/// A request with the codes of resource types, pattern types, operations and permissions.
pub(super) trait AclRequest {
    fn codes(&self) -> impl Iterator<Item = [i8; 4]>;

    /// Kafka treats the code of UNKNOWN as a malformed request.
    fn check(&self) -> Result<(), CloseReason> {
        if self.codes().any(|codes| codes.contains(&0)) {
            return Err(CloseReason::BadRequest("ACL request with an UNKNOWN element".to_owned()));
        }
        Ok(())
    }
}

impl AclRequest for DescribeAclsRequest {
    fn codes(&self) -> impl Iterator<Item = [i8; 4]> {
        let Self { resource_type_filter, pattern_type_filter, operation, permission_type, .. } =
            *self;
        std::iter::once([resource_type_filter, pattern_type_filter, operation, permission_type])
    }
}

impl AclRequest for CreateAclsRequest {
    fn codes(&self) -> impl Iterator<Item = [i8; 4]> {
        let creations = self.creations.iter();
        creations.map(|it| {
            [it.resource_type, it.resource_pattern_type, it.operation, it.permission_type]
        })
    }
}

impl AclRequest for DeleteAclsRequest {
    fn codes(&self) -> impl Iterator<Item = [i8; 4]> {
        let filters = self.filters.iter();
        filters.map(|it| {
            [it.resource_type_filter, it.pattern_type_filter, it.operation, it.permission_type]
        })
    }
}

pub(super) fn describe(
    config: &BrokerConfig,
    image: &MetadataImage,
    request: &DescribeAclsRequest,
) -> Result<DescribeAclsResponse, CloseReason> {
    request.check()?;
    Ok(acls::describe(config.authorizer().map(|_| image.acls()), request))
}

pub(super) async fn describe_on_controller(call: &ControllerCall<'_>, body: Body) -> Response {
    let image = call.controller()?.image();
    call.serve(body, |request| ready(describe(call.config(), &image, &request))).await
}

/// Forwards CreateAcls or DeleteAcls, and responds when this broker enforces the change.
pub(super) async fn alter<Q: AclRequest + Forwarded>(
    core: &Rc<Core>,
    request: Q,
) -> Result<Q::Response, CloseReason> {
    request.check()?;
    let response = core.shared.controller.ask(request).await;
    applied(core).await;
    Ok(response)
}

pub(super) fn alter_on_controller<'a, Q>(call: &'a ControllerCall<'a>, body: Body) -> Reply<'a>
where
    Q: AclRequest + Forwarded + Rule<Response = <Q as NotController>::Response>,
{
    Box::pin(call.serve(body, move |request: Q| async move {
        request.check()?;
        decide_as(call, request, Asked::default()).await
    }))
}
