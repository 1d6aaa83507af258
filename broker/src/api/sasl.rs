//! SaslHandshake and SaslAuthenticate outside a login: the listener has no SASL, or the client is
//! already authenticated. Logins never reach the request pipeline (`net/authenticator.rs`).

use bytes::Bytes;
use kafka_protocol::messages as m;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::Api;

use super::gate::Body;
use super::handlers::Handled;
use super::route::BrokerCall;
use crate::net::CloseReason;
use crate::net::context::RequestContext;

const CODE: i16 = ErrorCode::IllegalSaslState as i16;

pub(super) async fn on_broker(call: &BrokerCall<'_>, body: Body) -> Handled {
    let frame = reject(call, body)?;
    call.count(CODE);
    call.send(frame);
    Ok(())
}

pub(super) fn reject(request: &RequestContext<'_>, body: Body) -> Result<Bytes, CloseReason> {
    let body = body.unscreened(request.spec)?;
    if request.spec.api == Api::SaslHandshake {
        request.decode::<m::SaslHandshakeRequest>(body)?;
        return request.encode(&m::SaslHandshakeResponse::default().with_error_code(CODE));
    }
    request.decode::<m::SaslAuthenticateRequest>(body)?;
    let message = "SaslAuthenticate request received after successful authentication";
    let response = m::SaslAuthenticateResponse::default().with_error_code(CODE);
    request.encode(&response.with_error_message(Some(message.into())))
}
