//! A connection to another node, with the TLS handshake and the SASL login of its listener.
//!
//! Every request between nodes passes through here. A connection starts with ApiVersions, and
//! rejects a request in a version that the peer did not advertise. [`super::dial`] opens it.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::{Decodable, Encodable};
use kelda_sasl::{ClientConfig, ClientSession};
use kelda_tls::Side;
use protocol_compat::api_table::API_VERSIONS;
use protocol_compat::{ErrorCode, codec};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::authenticator::blocking;
use super::dial::Destination;
use super::identity::{self, Identity};
use super::link::{frame, header_of, request_header};
use super::tls::Tls;
use super::transport::{self, Reader, Writer};
use super::versions::Versions;
use crate::runtime::host::TcpStream;
use crate::security::dialer::Dialer;
use crate::security::login::{SASL_AUTHENTICATE, SASL_HANDSHAKE};

/// The version of ApiVersions and both SASL APIs: it has the session lifetime and no tagged fields.
const GREETING_VERSION: i16 = 1;
/// Other requests between nodes have non-negative correlation ids.
const GREETING_ID: i32 = i32::MIN;
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A re-authentication waits behind the requests that are in flight.
const REAUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The part of a session's lifetime after which the next request re-authenticates first.
const RENEWAL_FACTOR: f64 = 0.8;
/// Callers retry within milliseconds, and each failed handshake costs both nodes CPU time.
pub(super) const FAILURE_BACKOFF: Duration = Duration::from_millis(250);
const LOGIN_FRAME_BYTES_MAX: usize = 1 << 20;
/// Responses that may arrive during a re-authentication.
const EARLY_MAX: usize = 4_096;

/// Limits the threads that derive keys or wait for a KDC or a token endpoint.
static BLOCKING_STEPS: Semaphore = Semaphore::const_new(8);

/// An authenticated connection to another node.
pub(crate) struct Outbound {
    reader: Reader,
    writer: Writer,
    dialer: Arc<Dialer>,
    to: Destination,
    socket_address: SocketAddr,
    identity: Identity,
    /// Set when the name of an unconfirmed peer has moved to another address.
    moved: Arc<AtomicBool>,
    sasl: Option<ClientConfig>,
    renewal: Option<Instant>,
    /// Responses that arrived during a re-authentication.
    early: VecDeque<Bytes>,
    versions: Versions,
}

impl Outbound {
    /// Runs the handshakes on a new socket. The caller checks [`Self::identity`].
    pub(super) async fn open(
        dialer: &Arc<Dialer>,
        to: &Destination,
        socket_address: SocketAddr,
        stream: TcpStream,
    ) -> io::Result<Self> {
        let address = &to.address();
        let opened = dialer.credentials().and_then(|credentials| {
            let session = credentials.tls.as_ref().map(|client| client.connect(&to.host));
            let session =
                session.transpose().map_err(|it| kelda_tls::explain(&it, Side::Client))?;
            Ok((session.map(Tls::new), credentials.sasl.clone()))
        });
        let (tls, sasl) = match opened {
            Ok(opened) => opened,
            Err(cause) => return Err(back_off(dialer, address, denied(cause)).await),
        };
        let is_secured = tls.is_some() || sasl.is_some();
        let (reader, writer) = transport::split(stream, tls);
        let mut this = Self {
            reader,
            writer,
            dialer: Arc::clone(dialer),
            to: to.clone(),
            socket_address,
            identity: Identity::Unknown,
            moved: Arc::default(),
            sasl,
            renewal: None,
            early: VecDeque::new(),
            versions: Versions::default(),
        };
        let result = timeout(to.login_timeout, Box::pin(this.greet(is_secured))).await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(()) => Ok(this),
            Err(error) if is_secured => Err(back_off(dialer, address, error).await),
            Err(error) => Err(error),
        }
    }

    async fn greet(&mut self, is_secured: bool) -> io::Result<()> {
        if is_secured {
            self.shake_hands().await?;
        }
        // Kafka 2.1 has only version 0 of SaslAuthenticate, so a foreign peer is asked first.
        if !self.dialer.is_foreign {
            self.log_in(LOGIN_FRAME_BYTES_MAX).await?;
        }
        let request = m::ApiVersionsRequest::default();
        let response: m::ApiVersionsResponse =
            self.call(API_VERSIONS, &request, LOGIN_FRAME_BYTES_MAX).await?;
        if response.error_code != 0 {
            let code = code_name(response.error_code);
            return Err(io::Error::other(format!("ApiVersions failed with {code}")));
        }
        self.versions = Versions::of(&response);
        if self.dialer.is_foreign {
            return self.log_in(LOGIN_FRAME_BYTES_MAX).await;
        }
        let version = self.versions.newest(API_VERSIONS, identity::VERSION..=identity::VERSION);
        if let Some((version, id)) = version.zip(self.to.node.id()) {
            let header = request_header(API_VERSIONS, version, GREETING_ID);
            let request = frame(&header, &identity::request(&self.to.cluster_id, id));
            let response = self.exchange(&request, LOGIN_FRAME_BYTES_MAX).await?;
            // The response is that of the previous version, which is the codec's newest.
            let response = codec::decode_answer(API_VERSIONS, version - 1, response);
            let response = response.map_err(io::Error::other)?;
            self.identity = identity::check(&response, &self.to.cluster_id, &self.to.node);
        }
        Ok(())
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.identity == Identity::Confirmed
    }

    pub(super) fn is_for_known_node(&self) -> bool {
        self.to.node.id().is_some()
    }

    pub(super) fn socket_address(&self) -> SocketAddr {
        self.socket_address
    }

    pub(super) fn moved_flag(&self) -> Weak<AtomicBool> {
        Arc::downgrade(&self.moved)
    }

    /// Whether the next request needs a new connection, because the node has restarted, or because
    /// an unconfirmed peer can no longer stand for it. `current` is where the node is now.
    pub(crate) fn is_outdated(&self, current: Option<&Destination>) -> bool {
        let differs = |current: &Destination| {
            let has_moved = (&current.host, current.port) != (&self.to.host, self.to.port);
            match self.identity {
                _ if current.epoch != self.to.epoch => true,
                Identity::Confirmed => false,
                Identity::Unknown => has_moved,
                _ => has_moved || !current.accepts_any_controller,
            }
        };
        self.moved.load(Ordering::Relaxed) || current.is_some_and(differs)
    }

    /// Whether the node has confirmed its identity at another address since it last sent bytes
    /// here. An address that disappears closes no connection, so this explains a silence.
    pub(crate) fn is_superseded(&self) -> bool {
        self.dialer.peers.route(&self.to.node).is_some_and(|route| {
            route.is_confirmed
                && route.address != self.socket_address
                && route.since > self.last_read().into_std()
        })
    }

    pub(crate) fn client_id(&self) -> &str {
        &self.dialer.client_id
    }

    /// The versions that the peer advertised on this connection.
    pub(crate) fn versions(&self) -> &Versions {
        &self.versions
    }

    async fn shake_hands(&mut self) -> io::Result<()> {
        while let Some(records) = self.reader.handshake_records().await? {
            self.reader.decrypt(&records)?;
        }
        Ok(())
    }

    /// The next response of at most `limit` bytes. Can be cancelled without losing bytes.
    pub(crate) async fn frame(&mut self, limit: usize) -> io::Result<Bytes> {
        if let Some(frame) = self.early.pop_front() {
            return Ok(frame);
        }
        self.reader.frame(limit).await
    }

    /// Waits until the size of the next response is known. Can be cancelled without losing bytes.
    pub(crate) async fn frame_size(&mut self) -> io::Result<usize> {
        match self.early.front() {
            Some(frame) => Ok(frame.len()),
            None => self.reader.frame_size().await,
        }
    }

    /// Allocates the whole response whose size [`Self::frame_size`] has returned.
    pub(crate) fn allocate_frame(&mut self) {
        if self.early.is_empty() {
            self.reader.allocate_frame();
        }
    }

    /// When bytes last arrived. A response that is still arriving is no silence.
    pub(crate) fn last_read(&self) -> Instant {
        self.reader.last_read()
    }

    /// Whether [`Self::frame`] has a response that arrived during a re-authentication.
    pub(crate) fn has_early_response(&self) -> bool {
        !self.early.is_empty()
    }

    /// Sends a request. `limit` is the size limit of the responses that are outstanding.
    pub(crate) async fn write(&mut self, frame: &[u8], limit: usize) -> io::Result<()> {
        let mut header = frame.get(4..8).ok_or(io::ErrorKind::InvalidInput)?;
        let (key, version) = (header.get_i16(), header.get_i16());
        self.versions.negotiate(key, version..=version)?;
        if self.renewal.is_some_and(|renewal| renewal <= Instant::now()) {
            timeout(REAUTHENTICATION_TIMEOUT, Box::pin(self.log_in(limit))).await??;
        }
        self.writer.write(frame).await
    }

    /// Reports the error that ended the connection, if the peer rejected this node. With TLS 1.3,
    /// a rejected client certificate shows only in place of the first response.
    pub(crate) async fn ended(&self, error: io::Error) -> io::Error {
        if !is_rejection(&error) {
            return error;
        }
        back_off(&self.dialer, &self.to.address(), error).await
    }

    async fn log_in(&mut self, limit: usize) -> io::Result<()> {
        let Some(config) = self.sasl.clone() else { return Ok(()) };
        let mechanism = config.mechanism_name();
        // The peer serves no other request after SaslHandshake, so any token is fetched first.
        let (mut message, mut session) = step(config.start(&self.to.host), Bytes::new()).await?;
        let request = m::SaslHandshakeRequest::default().with_mechanism(mechanism.into());
        let response: m::SaslHandshakeResponse = self.call(SASL_HANDSHAKE, &request, limit).await?;
        if response.error_code != 0 {
            let enabled: Vec<&str> = response.mechanisms.iter().map(|it| &**it).collect();
            return Err(denied(format!(
                "{}: this node uses {mechanism}, and the peer's listener has [{}]",
                code_name(response.error_code),
                enabled.join(", ")
            )));
        }
        self.renewal = None;
        while let Some(token) = message {
            let (request, sent) = (
                m::SaslAuthenticateRequest::default().with_auth_bytes(token.into()),
                Instant::now(),
            );
            let response: m::SaslAuthenticateResponse =
                self.call(SASL_AUTHENTICATE, &request, limit).await?;
            if response.error_code != 0 {
                let hint = match self.dialer.is_foreign {
                    true if config.is_aws() => {
                        "the broker's AWS keys and clock, the region, and the IAM policy".to_owned()
                    }
                    true => format!("the {mechanism} credentials in the mirror's file"),
                    false => format!("this node's {mechanism} credentials in sasl.jaas.config"),
                };
                return Err(denied(format!(
                    "{}: check {hint}",
                    response
                        .error_message
                        .as_deref()
                        .unwrap_or_else(|| code_name(response.error_code))
                )));
            }
            if let Ok(ms @ 1..) = u64::try_from(response.session_lifetime_ms) {
                self.renewal = sent.checked_add(Duration::from_millis(ms).mul_f64(RENEWAL_FACTOR));
            }
            (message, session) = step(session, response.auth_bytes).await?;
        }
        Ok(())
    }

    async fn call<R: Decodable>(
        &mut self,
        key: i16,
        request: &impl Encodable,
        limit: usize,
    ) -> io::Result<R> {
        let version = self.versions.newest(key, 0..=GREETING_VERSION).unwrap_or(GREETING_VERSION);
        let body = codec::encode_request(version, request).map_err(io::Error::other)?;
        let header = header_of(self.client_id(), key, version, GREETING_ID);
        // Without the count of tagged fields.
        let response = self.exchange(&frame(&header[..header.len() - 1], &body), limit).await?;
        codec::decode_answer(key, version, response).map_err(io::Error::other)
    }

    /// Sends a request with [`GREETING_ID`], and returns the body of its response.
    async fn exchange(&mut self, request: &[u8], limit: usize) -> io::Result<Bytes> {
        self.writer.write(request).await?;
        while self.early.len() < EARLY_MAX {
            let mut response = self.reader.frame(limit).await?;
            if response.starts_with(&GREETING_ID.to_be_bytes()) {
                response.advance(4);
                return Ok(response);
            }
            self.early.push_back(response);
        }
        Err(io::Error::other("too many responses during a SASL login"))
    }
}

/// The client's next message. Key derivation and token requests run on another thread.
async fn step(
    mut session: ClientSession,
    challenge: Bytes,
) -> io::Result<(Option<Vec<u8>>, ClientSession)> {
    let blocks = session.blocks();
    let step = move || (session.step(&challenge), session);
    let (message, session) = if blocks {
        blocking(BLOCKING_STEPS.acquire().await.map_err(io::Error::other)?, step).await?
    } else {
        step()
    };
    Ok((message.map_err(|error| denied(error.message))?, session))
}

/// Whether a TLS handshake or a login failed, as opposed to the connection.
pub(super) fn is_rejection(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
        || kelda_tls::explain_io(error, Side::Client).is_some()
}

fn code_name(code: i16) -> &'static str {
    ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError).name()
}

fn denied(cause: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, cause)
}

/// Logs a failed handshake or login, and delays the caller's retry if the peer rejected it.
async fn back_off(dialer: &Dialer, address: &str, mut error: io::Error) -> io::Error {
    match kelda_tls::explain_io(&error, Side::Client) {
        Some(cause) => {
            let cause = format!("TLS handshake: {cause}");
            dialer.failed(address, &cause);
            // A mirror's status shows the error.
            if dialer.is_foreign {
                error = denied(cause);
            }
        }
        None if error.kind() == io::ErrorKind::PermissionDenied => {
            dialer.failed(address, &error.to_string());
        }
        None => {
            let cause = format!(
                "{error}: the peer is starting or stopping, or its listener has another security protocol"
            );
            dialer.interrupted(address, &cause);
            return error;
        }
    }
    sleep(FAILURE_BACKOFF).await;
    error
}
