//! The server side of SASL on one connection, without I/O: SaslHandshake, SaslAuthenticate, the
//! unframed tokens that follow SaslHandshake v0, and re-authentication (KIP-368).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::{Encodable, StrBytes};
use kelda_sasl::{AuthError, Credentials, Identity, Mechanism, ServerSession, ServerStep};
use protocol_compat::api_table::{self, API_VERSIONS};
use protocol_compat::frame::{self, RequestHeader};
use protocol_compat::{ErrorCode, codec};

use super::listener::Sasl;

pub(crate) const SASL_HANDSHAKE: i16 = 17;
pub(crate) const SASL_AUTHENTICATE: i16 = 36;

/// A client repeats ApiVersions with an older version if the first one is not supported.
const API_VERSIONS_MAX: u8 = 4;
/// A SaslHandshake that comes sooner after the last re-authentication gets ILLEGAL_SASL_STATE.
const REAUTHENTICATION_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Characters of a client's mechanism name in a message.
const NAME_CHARS_MAX: usize = 40;

enum State {
    Handshake {
        api_versions_left: u8,
    },
    /// `is_framed` is false after SaslHandshake v0.
    Exchange {
        session: Box<ServerSession>,
        is_framed: bool,
    },
    Authenticated,
    /// A token is being evaluated, or the login has failed.
    Blocked,
}

struct Session {
    identity: Identity,
    mechanism: Mechanism,
    expires: Option<Instant>,
}

/// The SASL state of a connection.
pub(crate) struct Login {
    sasl: Arc<Sasl>,
    state: State,
    /// The last successful login.
    session: Option<Session>,
    mechanism: Option<Mechanism>,
    /// When the last re-authentication began.
    reauthenticated: Option<Instant>,
}

/// What the connection does with a frame. Responses include their length.
pub(crate) enum Action {
    /// Pass it to the request pipeline.
    Serve(Bytes),
    Respond(Bytes),
    /// Run the token through its mechanism, and pass the result to [`Login::evaluated`].
    Evaluate(Token),
    Authenticated {
        response: Option<Bytes>,
        identity: Identity,
        can_reauthenticate: bool,
    },
    /// Wait for the failure delay, send the response if there is one, and close.
    Fail {
        response: Option<Bytes>,
        user: Option<String>,
        cause: String,
    },
    /// The session has expired: close.
    Expire,
}

/// A SASL message with the mechanism that evaluates it.
pub(crate) struct Token {
    session: Box<ServerSession>,
    message: Bytes,
    header: Option<RequestHeader>,
}

pub(crate) struct Evaluated {
    token: Token,
    result: Result<ServerStep, AuthError>,
}

impl Token {
    pub(crate) fn blocks(&self) -> bool {
        self.session.blocks()
    }

    pub(crate) fn evaluate(mut self, credentials: &dyn Credentials, now_ms: i64) -> Evaluated {
        let result = self.session.step(&self.message, credentials, now_ms);
        Evaluated { token: self, result }
    }
}

impl Login {
    pub(crate) fn new(sasl: Arc<Sasl>) -> Self {
        let state = State::Handshake { api_versions_left: API_VERSIONS_MAX };
        Self { sasl, state, session: None, mechanism: None, reauthenticated: None }
    }

    /// Whether a login has succeeded on this connection.
    pub(crate) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub(crate) fn mechanism(&self) -> Option<Mechanism> {
        self.mechanism
    }

    /// OAUTHBEARER sends its error as a challenge, and fails only after the client's reply.
    pub(crate) fn pending_failure(&self) -> Option<&AuthError> {
        let State::Exchange { session, .. } = &self.state else { return None };
        session.pending_failure()
    }

    /// The size limit of the next frame, unless the connection is authenticated.
    pub(crate) fn frame_limit(&self) -> Option<usize> {
        (!matches!(self.state, State::Authenticated)).then_some(self.sasl.frame_bytes_max)
    }

    /// Whether a frame is an ordinary request of a valid session, which needs no [`Self::receive`].
    pub(crate) fn passes(&self, frame: &[u8], now: impl FnOnce() -> Instant) -> bool {
        let (State::Authenticated, Some(session)) = (&self.state, &self.session) else {
            return false;
        };
        session.expires.is_none_or(|expires| !is_handshake(frame) && now() < expires)
    }

    pub(crate) fn receive(&mut self, frame: Bytes, now: Instant) -> Action {
        if self.passes(&frame, || now) {
            return Action::Serve(frame);
        }
        let is_late = |began: Instant| now.duration_since(began) > self.sasl.timeout;
        let is_late = self.reauthenticated.is_some_and(is_late);
        match std::mem::replace(&mut self.state, State::Blocked) {
            // The credential that the first message looked up may be revoked by now.
            State::Exchange { .. } if is_late => {
                fail("the exchange took longer than kelda.authentication.timeout.ms".to_owned())
            }
            State::Handshake { api_versions_left } => {
                if frame.starts_with(&API_VERSIONS.to_be_bytes()) && api_versions_left > 0 {
                    self.state = State::Handshake { api_versions_left: api_versions_left - 1 };
                    return Action::Serve(frame);
                }
                self.handshake(frame).unwrap_or_else(fail)
            }
            State::Exchange { session, is_framed: false } => {
                Action::Evaluate(Token { session, message: frame, header: None })
            }
            State::Exchange { session, is_framed: true } => {
                match decode::<m::SaslAuthenticateRequest>(SASL_AUTHENTICATE, frame) {
                    Ok((header, request)) => {
                        let message = request.auth_bytes;
                        Action::Evaluate(Token { session, message, header: Some(header) })
                    }
                    Err(cause) => fail(cause),
                }
            }
            State::Authenticated => self.reauthenticate(frame, now),
            State::Blocked => fail("received a request after a failed login".to_owned()),
        }
    }

    fn reauthenticate(&mut self, frame: Bytes, now: Instant) -> Action {
        let is_early = |last: Instant| now.duration_since(last) < REAUTHENTICATION_INTERVAL_MIN;
        if is_handshake(&frame) && !self.reauthenticated.is_some_and(is_early) {
            self.reauthenticated = Some(now);
            return self.handshake(frame).unwrap_or_else(fail);
        }
        if self.session.as_ref().and_then(|it| it.expires).is_some_and(|expires| now < expires) {
            self.state = State::Authenticated;
            return Action::Serve(frame);
        }
        Action::Expire
    }

    fn handshake(&mut self, frame: Bytes) -> Result<Action, String> {
        let (header, request) = decode::<m::SaslHandshakeRequest>(SASL_HANDSHAKE, frame)?;
        let enabled: Vec<_> = self.sasl.server.mechanisms().iter().map(|it| it.name()).collect();
        let response = m::SaslHandshakeResponse::default()
            .with_mechanisms(enabled.iter().map(|name| StrBytes::from_static_str(name)).collect());
        let wanted = Mechanism::from_name(&request.mechanism);
        let Some(session) = wanted.and_then(|mechanism| self.sasl.server.start(mechanism)) else {
            let name: String = request.mechanism.chars().take(NAME_CHARS_MAX).collect();
            let response = response.with_error_code(ErrorCode::UnsupportedSaslMechanism.code());
            let cause = format!(
                "SASL mechanism {name:?} is not enabled: set the client's sasl.mechanism to one of \
                 [{}], or add the mechanism to sasl.enabled.mechanisms",
                enabled.join(", ")
            );
            return Ok(Action::Fail {
                response: Some(encode(&header, &response)?),
                user: None,
                cause,
            });
        };
        self.mechanism = wanted;
        let response = encode(&header, &response)?;
        if let Some(old) = self.session.as_ref().filter(|old| Some(old.mechanism) != wanted) {
            let cause = format!("cannot change the mechanism from {}", old.mechanism);
            let user = Some(old.identity.name.clone());
            return Ok(Action::Fail { response: Some(response), user, cause });
        }
        let is_framed = header.api_version > 0;
        self.state = State::Exchange { session: Box::new(session), is_framed };
        Ok(Action::Respond(response))
    }

    pub(crate) fn evaluated(&mut self, evaluated: Evaluated, now: Instant, now_ms: i64) -> Action {
        let Evaluated { token: Token { session, header, .. }, result } = evaluated;
        let header = header.as_ref();
        let action = match result {
            Ok(ServerStep::Challenge(challenge)) => respond(header, challenge, 0).map(|response| {
                self.state = State::Exchange { session, is_framed: header.is_some() };
                Action::Respond(response)
            }),
            Ok(ServerStep::Done { response, identity }) => {
                self.complete(header, response, (identity, session.mechanism()), (now, now_ms))
            }
            Err(error) if self.has_session() => reject(header, error.during_reauthentication()),
            Err(error) => reject(header, error),
        };
        action.unwrap_or_else(fail)
    }

    fn complete(
        &mut self,
        header: Option<&RequestHeader>,
        last: Vec<u8>,
        (identity, mechanism): (Identity, Mechanism),
        (now, now_ms): (Instant, i64),
    ) -> Result<Action, String> {
        if let Some(Session { identity: old, .. }) = &self.session
            && (old.name != identity.name || old.token_id.is_some() != identity.token_id.is_some())
        {
            let message = format!(
                "Cannot change principals during re-authentication from User.{}: User.{}",
                old.name, identity.name
            );
            let cause = format!(
                "cannot change the principal from {:?}",
                old.name.chars().take(200).collect::<String>()
            );
            let user = Some(identity.name);
            return reject(header, AuthError { cause, message, user });
        }
        // A credential that the clock skew allowance accepted may have no time left.
        let remaining = identity.expires_ms.map(|expires| expires.saturating_sub(now_ms).max(0));
        let lifetime_ms =
            remaining.into_iter().chain(self.sasl.max_reauth_ms.get(&mechanism).copied()).min();
        let expires =
            lifetime_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms.unsigned_abs())));
        let is_silent = header.is_none() && mechanism == Mechanism::Gssapi && last.is_empty();
        let response = respond(header, last, lifetime_ms.unwrap_or(0))?;
        self.session = Some(Session { identity: identity.clone(), mechanism, expires });
        self.state = State::Authenticated;
        Ok(Action::Authenticated {
            response: (!is_silent).then_some(response),
            identity,
            can_reauthenticate: header.is_some_and(|header| header.api_version > 0),
        })
    }
}

fn is_handshake(frame: &[u8]) -> bool {
    frame.starts_with(&SASL_HANDSHAKE.to_be_bytes())
}

fn fail(cause: String) -> Action {
    Action::Fail { response: None, user: None, cause }
}

/// The unframed exchange cannot carry an error, so the client sees only the end of the stream.
fn reject(header: Option<&RequestHeader>, error: AuthError) -> Result<Action, String> {
    let response = m::SaslAuthenticateResponse::default()
        .with_error_code(ErrorCode::SaslAuthenticationFailed.code())
        .with_error_message(Some(error.message.into()));
    let response = header.map(|header| encode(header, &response)).transpose()?;
    Ok(Action::Fail { response, user: error.user, cause: error.cause })
}

fn respond(
    header: Option<&RequestHeader>,
    token: Vec<u8>,
    lifetime_ms: i64,
) -> Result<Bytes, String> {
    let Some(header) = header else {
        let mut frame = BytesMut::with_capacity(4 + token.len());
        frame.put_i32(i32::try_from(token.len()).map_err(|error| error.to_string())?);
        frame.put_slice(&token);
        return Ok(frame.freeze());
    };
    let response = m::SaslAuthenticateResponse::default()
        .with_error_message(None)
        .with_auth_bytes(token.into())
        .with_session_lifetime_ms(if header.api_version > 0 { lifetime_ms } else { 0 });
    encode(header, &response)
}

/// Decodes a request of the API `key`. The errors quote nothing from the frame, which may hold a
/// password.
fn decode<T: kafka_protocol::protocol::Decodable>(
    key: i16,
    frame: Bytes,
) -> Result<(RequestHeader, T), String> {
    let name = |key| api_table::find(key).map_or("an unknown request", |row| row.name);
    let found = frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key));
    if found != key {
        return Err(format!(
            "expected {} but received {}: check that the client's security.protocol is \
             SASL_PLAINTEXT or SASL_SSL",
            name(key),
            name(found)
        ));
    }
    let malformed = || format!("malformed or unsupported {} request", name(key));
    let (header, body) = frame::read_header(frame).map_err(|_| malformed())?;
    let request = codec::decode_request(key, header.api_version, body).map_err(|_| malformed())?;
    Ok((header, request))
}

fn encode(header: &RequestHeader, response: &impl Encodable) -> Result<Bytes, String> {
    let RequestHeader { api_key, api_version, correlation_id, .. } = *header;
    let mut out = BytesMut::new();
    codec::encode_response(api_key, api_version, correlation_id, response, &mut out)
        .map_err(|error| format!("failed to encode the response: {error}"))?;
    Ok(out.freeze())
}

#[cfg(test)]
mod tests;
