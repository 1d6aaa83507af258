//! CreateDelegationToken (38), RenewDelegationToken (39), ExpireDelegationToken (40) and
//! DescribeDelegationToken (41). KIP-48, KIP-373.

use std::future::ready;

use ::controller::acl::{AclOperation, ResourceType};
use ::controller::decide::tokens;
use ::controller::token::{TokenRequest, TokenSecret};
use ::controller::{Asked, MetadataImage, NotController};
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use kelda_config::{BrokerConfig, SecurityProtocol};
use protocol_compat::ErrorCode;

use super::controller::{ControllerCall, Response};
use super::gate::{Body, Call};
use super::route::BrokerCall;
use crate::authorization::Caller;
use crate::kraft::active::{Sendable, applied};
use crate::net::context::RequestContext;
use crate::net::principal::Principal;

const NOT_ALLOWED: ErrorCode = ErrorCode::DelegationTokenRequestNotAllowed;

/// Token requests need an authenticated connection, and one that was not itself authenticated with
/// a token. For a forwarded request, the broker has checked the client's listener.
fn is_allowed(call: &RequestContext<'_>) -> bool {
    let is_authenticated = match call.protocol {
        _ if call.is_forwarded => true,
        SecurityProtocol::Plaintext => false,
        SecurityProtocol::Ssl => *call.principal != Principal::anonymous(),
        SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => true,
    };
    is_authenticated && !call.principal.is_token_authenticated()
}

fn with_requester<Q>(call: &RequestContext<'_>, request: Q) -> TokenRequest<Q> {
    TokenRequest { request, requester: call.principal.to_string() }
}

/// Responds when this broker has applied the change, so that a new token can log in at once.
async fn forward<Q: Sendable>(call: &BrokerCall<'_>, request: Q) -> Q::Response {
    let response = call.core.shared.controller.ask(request).await;
    applied(call.core).await;
    response
}

async fn decide<Q: Sendable>(
    call: &ControllerCall<'_>,
    request: Q,
) -> std::io::Result<<Q as NotController>::Response> {
    let refused = request.not_controller();
    Ok(call.controller()?.decide(request, Asked::default()).await.unwrap_or(refused))
}

fn check_create(
    call: &RequestContext<'_>,
    caller: Option<Caller<'_>>,
    asked: &TokenRequest<CreateDelegationTokenRequest>,
) -> Result<(), ErrorCode> {
    if !is_allowed(call) {
        return Err(NOT_ALLOWED);
    }
    let owner = tokens::owner_of(asked);
    let may_create =
        |caller: Caller<'_>| caller.allows(AclOperation::CreateTokens, ResourceType::User, &owner);
    if owner != asked.requester && !caller.is_none_or(may_create) {
        return Err(ErrorCode::DelegationTokenAuthorizationFailed);
    }
    if !tokens::has_valid_principal_types(&asked.request) {
        return Err(ErrorCode::InvalidPrincipalType);
    }
    Ok(())
}

pub(super) async fn create(
    call: &BrokerCall<'_>,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let asked = with_requester(call, request);
    let checked = check_create(call, call.caller(), &asked);
    let response = match checked {
        Ok(()) => forward(call, asked).await,
        Err(code) => tokens::create_rejected(&asked, code),
    };
    tokens::in_version(response, call.version())
}

pub(super) async fn create_on_controller(call: &ControllerCall<'_>, body: Body) -> Response {
    let handle = |request: CreateDelegationTokenRequest| async move {
        let asked = with_requester(call, request);
        let checked = check_create(call, call.caller(), &asked);
        let response = match checked {
            Ok(()) => decide(call, asked).await?,
            Err(code) => tokens::create_rejected(&asked, code),
        };
        Ok(tokens::in_version(response, call.version()))
    };
    call.serve(body, handle).await
}

/// Defines the two handlers of an API that changes a token's expiry time.
macro_rules! expiry_handlers {
    ($on_broker:ident, $on_controller:ident, $request:ty, $response:ty) => {
        pub(super) async fn $on_broker(call: &BrokerCall<'_>, request: $request) -> $response {
            if is_allowed(call) {
                return forward(call, with_requester(call, request)).await;
            }
            <$response>::default().with_error_code(NOT_ALLOWED.code()).with_expiry_timestamp_ms(-1)
        }

        pub(super) async fn $on_controller(call: &ControllerCall<'_>, body: Body) -> Response {
            let handle = |request: $request| async move {
                if is_allowed(call) {
                    return Ok(decide(call, with_requester(call, request)).await?);
                }
                let response = <$response>::default().with_error_code(NOT_ALLOWED.code());
                Ok(response.with_expiry_timestamp_ms(-1))
            };
            call.serve(body, handle).await
        }
    };
}

expiry_handlers!(
    renew,
    renew_on_controller,
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse
);
expiry_handlers!(
    expire,
    expire_on_controller,
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse
);

pub(super) fn describe(
    call: &BrokerCall<'_>,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    visible_tokens(call, call.caller(), call.core.config(), &call.core.image(), request)
}

/// Without an authorizer, every authenticated client sees every token, as in Kafka.
fn visible_tokens(
    call: &RequestContext<'_>,
    caller: Option<Caller<'_>>,
    config: &BrokerConfig,
    image: &MetadataImage,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    if !is_allowed(call) {
        return DescribeDelegationTokenResponse::default().with_error_code(NOT_ALLOWED.code());
    }
    let secret = config.delegation_tokens().map(|tokens| TokenSecret::new(&tokens.secret_key));
    let (stored, asked) = (image.delegation_tokens(), with_requester(call, request));
    tokens::describe(stored, secret.as_ref(), &asked, call.version(), |id, token| {
        caller.as_ref().is_none_or(|caller| {
            caller.may(AclOperation::Describe, ResourceType::DelegationToken, id)
                || caller.may(AclOperation::DescribeTokens, ResourceType::User, &token.owner)
        })
    })
}

pub(super) async fn describe_on_controller(call: &ControllerCall<'_>, body: Body) -> Response {
    let image = call.controller()?.image();
    let handle = |r| ready(Ok(visible_tokens(call, call.caller(), call.config(), &image, r)));
    call.serve(body, handle).await
}
