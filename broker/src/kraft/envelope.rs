//! Forwards a client's request to the active controller under the client's identity (KIP-590).
//!
//! The pipeline sets the origin for the whole handler of a forwarded API. A handler therefore
//! cannot send the request under the broker's own principal by mistake.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{EnvelopeRequest, EnvelopeResponse};
use kafka_protocol::protocol::{Request, StrBytes};
use protocol_compat::{ErrorCode, codec};

use super::active::Sendable;
use crate::net::context::RequestContext;
use crate::net::link::{Link, header_of, open_answer};
use crate::net::peer::check;

/// The caller retries a rejected Envelope, because the next active controller may accept it.
const REJECTED_BACKOFF: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Origin {
    api_key: i16,
    client_id: StrBytes,
    principal: Bytes,
    address: IpAddr,
    /// The version of the ACLs that allowed the request, if the broker has an authorizer.
    acl_version: Option<u64>,
}

tokio::task_local! {
    static ORIGIN: Origin;
}

/// Runs a handler whose controller requests with this API key are sent for the client.
pub(crate) async fn on_behalf_of<F: Future>(
    request: &RequestContext<'_>,
    api_key: i16,
    acl_version: Option<u64>,
    handler: F,
) -> F::Output {
    let origin = Origin {
        api_key,
        client_id: request.header.client_id.clone().unwrap_or_default(),
        principal: request.principal.encode(),
        address: request.peer.address.ip(),
        acl_version,
    };
    ORIGIN.scope(origin, handler).await
}

/// The version of the ACLs that allowed the current client's request with this API key.
pub(super) fn authorized_by(api_key: i16) -> Option<u64> {
    ORIGIN.try_with(|it| it.acl_version.filter(|_| it.api_key == api_key)).ok().flatten()
}

/// Whether a controller request with this API key is sent for a client.
pub(super) fn is_for_client(api_key: i16) -> bool {
    ORIGIN.try_with(|it| it.api_key == api_key).unwrap_or(false)
}

/// Sends a request to a controller: in an Envelope, unless it is the broker's own request.
/// A client's request that the controller's release cannot express fails as unsupported.
pub(super) async fn send<Q: Sendable>(
    link: &Link,
    newest: i16,
    request: &Q,
) -> Option<Q::Response> {
    let Some(origin) = ORIGIN.try_with(Origin::clone).ok().filter(|it| it.api_key == Q::KEY) else {
        return link.ask((Q::KEY, newest), request).await;
    };
    let version = match link.negotiate(Q::KEY, newest).await {
        Ok(version) => version,
        Err(ErrorKind::Unsupported | ErrorKind::NotFound) => return Some(request.unsupported()),
        Err(_) => return None,
    };
    let Ok(body) = codec::encode_request(version, request).inspect_err(log_failure) else {
        return Some(request.unsupported());
    };
    let response = forward(link, origin, version, body).await?;
    match codec::decode_answer(Q::KEY, version, response) {
        Ok(response) => Some(response),
        Err(error) => back_off(error).await,
    }
}

async fn forward(link: &Link, origin: Origin, version: i16, body: Bytes) -> Option<Bytes> {
    let header = header_of(&origin.client_id, origin.api_key, version, 0);
    let address = match origin.address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let envelope = EnvelopeRequest::default()
        .with_request_data([header, body].concat().into())
        .with_request_principal(Some(origin.principal))
        .with_client_host_address(address.into());
    let response: EnvelopeResponse = link.ask((EnvelopeRequest::KEY, 0), &envelope).await?;
    match check(response.error_code) {
        Ok(()) => Some(open_answer(response.response_data?).inspect_err(log_failure).ok()?.1),
        Err(ErrorCode::NotController) => None,
        Err(code) => back_off(code.name()).await,
    }
}

async fn back_off<T>(error: impl std::fmt::Display) -> Option<T> {
    log_failure(&error);
    tokio::time::sleep(REJECTED_BACKOFF).await;
    None
}

fn log_failure(error: &impl std::fmt::Display) {
    tracing::warn!(%error, "failed to forward a request to the active controller");
}
