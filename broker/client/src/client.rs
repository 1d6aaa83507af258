//! A small blocking client: one connection, one request at a time, versions as the broker has them.

mod login;
mod witness;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use kafka_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, VoteRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};
use kelda_config::SecurityProtocol;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::{self, ListenerKind, Route};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::security::Security;
use crate::stream::Stream;
use crate::transport::frame;
use crate::{escape, transport};

/// The name that a client gives itself.
pub const CLIENT_ID: &str = "kelda-cli";

/// The time within which one of several bootstrap servers must respond before the next is tried.
const FIRST_TRY: Duration = Duration::from_secs(3);

/// What to check when a connection closes before its first response.
const PLAINTEXT_HINT: &str = ". Is this a Kafka listener? If it uses TLS, set security.protocol=SSL \
    or SASL_SSL in the client properties";
const TLS_HINT: &str = ". Is this a TLS listener? If it requires a client certificate, check \
    ssl.keystore.location in the client properties";

/// Why the broker could not be asked.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No address takes a connection.
    #[error(
        "cannot connect to {bootstrap}: {source}. Is the broker running, and is this its address?"
    )]
    Unreachable {
        /// What was tried.
        bootstrap: String,
        /// What the system said of the last.
        source: io::Error,
    },
    /// No answer in time.
    #[error("request to {address} timed out after {timeout:?}")]
    TimedOut {
        /// Who.
        address: String,
        /// How long.
        timeout: Duration,
    },
    /// The connection broke.
    #[error("connection to {address} failed: {source}{hint}")]
    Broken {
        /// With whom.
        address: String,
        /// What the system said.
        source: io::Error,
        /// What may be wrong, where nothing was answered yet.
        hint: &'static str,
    },
    /// Only brokers serve clients.
    #[error("{0} is a controller listener; use the address of a broker")]
    Controller(String),
    /// The broker has no version of a request that this client has.
    #[error("{address} supports no version of API key {api_key} that this client supports")]
    Unsupported {
        /// Who.
        address: String,
        /// Which request.
        api_key: i16,
    },
    /// An answer that is none.
    #[error("invalid response from {address}: {what}")]
    Malformed {
        /// Who.
        address: String,
        /// What is wrong.
        what: String,
    },
}

impl ClientError {
    /// Whether the TLS handshake or the login failed for a reason that a retry does not fix.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        matches!(self, Self::Broken { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }
}

/// A connection to a broker.
#[derive(Debug)]
pub struct Client {
    stream: Stream,
    address: String,
    timeout: Duration,
    correlation_id: i32,
    versions: BTreeMap<i16, (i16, i16)>,
    client_id: String,
    security: Security,
    /// When to re-authenticate.
    renewal: Option<Instant>,
    /// Whether the listener has accepted a login or served a request without one.
    is_proven: bool,
    /// A request has got no valid response, so a late one may still arrive.
    has_failed: bool,
    /// The servers to which a request connects if this connection is stale.
    reconnects_to: Option<String>,
    /// The other servers, which can tell whether this broker is fenced.
    witnesses: Option<String>,
}

impl Client {
    /// Connects to the first of `bootstrap` (`host:port`, with commas between; without a port it is 9092) that answers, and asks for its versions.
    ///
    /// # Errors
    /// None can be reached, or the one does not speak Kafka's protocol.
    pub fn connect(bootstrap: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_with(bootstrap, timeout, &Security::default())
    }

    /// As [`Client::connect`], with TLS and SASL. The client re-authenticates when it is due.
    ///
    /// # Errors
    /// As there, or the TLS handshake or the login fails.
    pub fn connect_with(
        bootstrap: &str,
        timeout: Duration,
        security: &Security,
    ) -> Result<Self, ClientError> {
        // A broker that hangs still accepts connections, so each of several gets a short try first.
        if bootstrap_servers(bootstrap).count() > 1 {
            for server in bootstrap_servers(bootstrap) {
                match Self::dial(&server, timeout.min(FIRST_TRY), security).and_then(Self::greet) {
                    Ok(client) => return client.with_timeout(timeout),
                    Err(error) if error.is_rejected() => return Err(error),
                    Err(_) => {}
                }
            }
        }
        Self::dial(bootstrap, timeout, security)?.greet()
    }

    fn with_timeout(self, timeout: Duration) -> Result<Self, ClientError> {
        let socket = self.stream.socket();
        socket.set_read_timeout(Some(timeout)).map_err(|source| self.broken(source))?;
        socket.set_write_timeout(Some(timeout)).map_err(|source| self.broken(source))?;
        Ok(Self { timeout, ..self })
    }

    /// A client for [`Client::stream`] only. Over plaintext, connecting sends no request.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    pub fn for_frames(
        address: &str,
        timeout: Duration,
        security: &Security,
    ) -> Result<Self, ClientError> {
        let client = Self::dial(address, timeout, security)?;
        if security.protocol() == SecurityProtocol::Plaintext { Ok(client) } else { client.greet() }
    }

    /// Connects to another broker with the settings of this client.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    pub fn connect_to(&self, address: &str, timeout: Duration) -> Result<Self, ClientError> {
        Ok(Self::connect_with(address, timeout, &self.security)?.named(&self.client_id))
    }

    /// The stream, for frames that the caller encodes. The caller also checks
    /// [`Client::must_reauthenticate`], and re-authenticates while no request is in flight.
    pub fn stream(&mut self) -> &mut Stream {
        &mut self.stream
    }

    pub(crate) fn into_stream(self) -> Stream {
        self.stream
    }

    /// Opens a socket and performs the TLS handshake.
    fn dial(bootstrap: &str, timeout: Duration, security: &Security) -> Result<Self, ClientError> {
        let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "expected HOST:PORT");
        for address in bootstrap_servers(bootstrap) {
            let socket = match security.connect(&address, timeout) {
                Ok(socket) => socket,
                Err(error) => {
                    failure = error;
                    continue;
                }
            };
            let stream = security.wrap(socket, &address).map_err(|source| {
                let tls = login::tls_failure(&address, &source);
                tls.or_else(|| login::lacks_tls(&address, timeout))
                    .unwrap_or_else(|| broken(&address, timeout, source, TLS_HINT))
            })?;
            return Ok(Self {
                stream,
                address,
                timeout,
                correlation_id: 0,
                versions: BTreeMap::new(),
                client_id: security.client_id().unwrap_or(CLIENT_ID).to_owned(),
                security: security.clone(),
                renewal: None,
                is_proven: false,
                has_failed: false,
                reconnects_to: None,
                witnesses: None,
            });
        }
        Err(ClientError::Unreachable { bootstrap: bootstrap.to_owned(), source: failure })
    }

    /// Asks for the broker's versions, and logs in.
    fn greet(mut self) -> Result<Self, ClientError> {
        self.ask_versions()?;
        self.reauthenticate()?;
        self.is_proven = self.security.sasl().is_some();
        Ok(self)
    }

    /// The same client by another name.
    #[must_use]
    pub fn named(self, client_id: &str) -> Self {
        Self { client_id: client_id.to_owned(), ..self }
    }

    /// Makes each request replace a stale connection first. No request is sent twice.
    pub(crate) fn reconnecting_to(self, servers: &str) -> Self {
        Self { reconnects_to: Some(servers.to_owned()), ..self }
    }

    /// The SASL mechanism of this client's login.
    #[must_use]
    pub fn mechanism(&self) -> Option<kelda_sasl::Mechanism> {
        self.security.sasl().map(kelda_sasl::ClientConfig::mechanism)
    }

    /// The server that this client is connected to.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The newest version of a request that the broker and `max` allow.
    ///
    /// # Errors
    /// There is none.
    pub fn version(&self, api_key: i16, min: i16, max: i16) -> Result<i16, ClientError> {
        let unsupported = || match self.address.clone() {
            address if self.is_controller() => ClientError::Controller(address),
            address => ClientError::Unsupported { address, api_key },
        };
        let (oldest, newest) = *self.versions.get(&api_key).ok_or_else(unsupported)?;
        let version = newest.min(max);
        if version < oldest.max(min) { Err(unsupported()) } else { Ok(version) }
    }

    /// Whether it votes in the metadata quorum, and knows no topics.
    pub(crate) fn is_controller(&self) -> bool {
        self.versions.contains_key(&VoteRequest::KEY)
            && !self.versions.contains_key(&MetadataRequest::KEY)
    }

    /// Whether the node responds to an API only after the active controller has.
    fn forwards(&self, key: i16) -> bool {
        !self.is_controller()
            && api_table::served(ListenerKind::Broker, key)
                .is_some_and(|it| it.route == Route::Forwarded)
    }

    /// Whether a request has failed, or the broker has closed the connection since its last response.
    fn is_stale(&self) -> bool {
        let mut sockets = [PollFd::new(self.stream.socket(), PollFlags::IN)];
        self.has_failed || poll(&mut sockets, Some(&Timespec::default())) == Ok(1)
    }

    /// Whether the broker has a version of a request that is known here.
    #[must_use]
    pub fn serves<R: Request>(&self) -> bool {
        self.version(R::KEY, R::VERSIONS.min, R::VERSIONS.max).is_ok()
    }

    /// The versions that the broker has: key, oldest and newest.
    pub fn versions(&self) -> impl Iterator<Item = (i16, i16, i16)> {
        self.versions.iter().map(|(key, (min, max))| (*key, *min, *max))
    }

    /// Sends a request in the newest version that both sides know and waits for its answer.
    ///
    /// # Errors
    /// The connection breaks, the answer does not come or cannot be read.
    pub fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.call_up_to(request, i16::MAX)
    }

    /// As [`Client::call`], in a version of at most `max`.
    ///
    /// # Errors
    /// As there.
    pub fn call_up_to<R: Request>(
        &mut self,
        request: &R,
        max: i16,
    ) -> Result<R::Response, ClientError> {
        if let Some(servers) = self.reconnects_to.as_deref().filter(|_| self.is_stale()) {
            let (witnesses, timeout) = (self.witnesses.as_deref(), self.timeout);
            let client = Self::connect_beside((servers, witnesses), timeout, &self.security)?;
            *self = client.named(&self.client_id).reconnecting_to(servers);
        }
        let known = R::VERSIONS;
        let version = self.version(R::KEY, known.min, known.max.min(max))?;
        if self.must_reauthenticate() {
            self.reauthenticate()?;
        }
        let response = self.exchange(request, version).map_err(|error| match error {
            ClientError::Broken { .. } => self.lacks_login().unwrap_or(error),
            ClientError::TimedOut { address, timeout } if self.forwards(R::KEY) => {
                let address = format!("{address} or the controller quorum behind it");
                ClientError::TimedOut { address, timeout }
            }
            _ => error,
        })?;
        self.is_proven = true;
        Ok(response)
    }

    /// Sends a request that has no answer, such as a Produce request with acks=0.
    ///
    /// # Errors
    /// The broker has no such version, or the connection breaks.
    pub(crate) fn send_up_to<R: Request>(
        &mut self,
        request: &R,
        max: i16,
    ) -> Result<(), ClientError> {
        let version = self.version(R::KEY, R::VERSIONS.min, R::VERSIONS.max.min(max))?;
        if self.must_reauthenticate() {
            self.reauthenticate()?;
        }
        self.send(request, version)
    }

    fn send<R: Request>(&mut self, request: &R, version: i16) -> Result<(), ClientError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let frame = frame(request, version, self.correlation_id, &self.client_id)
            .map_err(|error| self.malformed(error.to_string()))?;
        let sent = self.stream.write_all(&frame).and_then(|()| self.stream.flush());
        sent.map_err(|source| self.broken(source))
    }

    /// How many brokers the cluster has, by a Metadata request without topics.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub fn broker_count(&mut self) -> Result<usize, ClientError> {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        Ok(self.call(&request)?.brokers.len())
    }

    fn ask_versions(&mut self) -> Result<(), ClientError> {
        // Version 0 is understood by every broker, and this client needs nothing that came later.
        let answer: ApiVersionsResponse = self.exchange(&ApiVersionsRequest::default(), 0)?;
        if answer.error_code != 0 {
            return Err(self.malformed(name_of(answer.error_code)));
        }
        self.versions = answer
            .api_keys
            .iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        Ok(())
    }

    fn exchange<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, ClientError> {
        let response = self.send(request, version).and_then(|()| {
            self.await_response()?;
            transport::read_frame(&mut self.stream)
                .and_then(|frame| transport::decode::<R>(frame, version, self.correlation_id))
                .map_err(|source| self.broken(source))
        });
        self.has_failed |= response.is_err();
        response
    }

    fn malformed(&self, what: impl Into<String>) -> ClientError {
        ClientError::Malformed { address: self.address.clone(), what: what.into() }
    }

    fn broken(&self, source: io::Error) -> ClientError {
        if let Some(error) = login::tls_failure(&self.address, &source) {
            return error;
        }
        let hint = match source.kind() {
            io::ErrorKind::PermissionDenied => "",
            _ if !self.versions.is_empty() || self.security.is_relayed() => "",
            _ if self.security.has_tls() => TLS_HINT,
            _ => PLAINTEXT_HINT,
        };
        broken(&self.address, self.timeout, source, hint)
    }
}

fn broken(address: &str, timeout: Duration, source: io::Error, hint: &'static str) -> ClientError {
    let address = address.to_owned();
    match source.kind() {
        io::ErrorKind::InvalidData => ClientError::Malformed { address, what: source.to_string() },
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            ClientError::TimedOut { address, timeout }
        }
        io::ErrorKind::UnexpectedEof => {
            let source = io::Error::new(source.kind(), "connection closed by the peer");
            ClientError::Broken { address, source, hint }
        }
        _ => ClientError::Broken { address, source, hint },
    }
}

/// `HOST:PORT` of `[SCHEME://]HOST[:PORT][/]`. Like Kafka's clients, this ignores the scheme, which
/// may be any listener name. An IPv6 address needs brackets.
#[must_use]
pub fn host_and_port(address: &str, default_port: u16) -> String {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    let address = address.trim().trim_end_matches('/');
    if address.ends_with(']') || !address.contains(':') {
        format!("{address}:{default_port}")
    } else {
        address.to_owned()
    }
}

/// `HOST:PORT` of each entry of a comma-separated list of brokers.
pub fn bootstrap_servers(list: &str) -> impl Iterator<Item = String> {
    list.split(',').filter(|it| !it.trim().is_empty()).map(|it| host_and_port(it, 9092))
}

/// A protocol text.
#[must_use]
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// An error code's name.
#[must_use]
pub fn name_of(code: i16) -> String {
    ErrorCode::from_code(code)
        .map_or_else(|| format!("error {code}"), |code| code.name().to_owned())
}

/// What to say of a refusal: the code's name, and the broker's reason where it gives one.
pub fn refusal(code: i16, reason: Option<&str>) -> String {
    let reason = match ErrorCode::from_code(code) {
        // What brokers say of it helps only who asks a controller.
        Some(ErrorCode::NotController) => Some(
            "no active controller: a majority of the voters must be running and able to reach each other",
        ),
        _ => reason.filter(|reason| !reason.is_empty()),
    };
    let text = reason.map_or_else(
        || name_of(code),
        |reason| format!("{}: {}", name_of(code), escape::line(reason)),
    );
    match access_fix(code) {
        Some(fix) => format!("{}; {fix}", text.trim_end_matches('.')),
        None => text,
    }
}

/// How to fix an authorization error.
fn access_fix(code: i16) -> Option<String> {
    let resource = match ErrorCode::from_code(code)? {
        ErrorCode::TopicAuthorizationFailed => "--topic NAME",
        ErrorCode::GroupAuthorizationFailed => "--group NAME",
        ErrorCode::ClusterAuthorizationFailed => "--cluster",
        ErrorCode::TransactionalIdAuthorizationFailed => "--transactional-id NAME",
        ErrorCode::SecurityDisabled => {
            let class = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
            return Some(format!("set authorizer.class.name={class} on every node"));
        }
        _ => return None,
    };
    Some(format!(
        "the ACLs do not allow this. An administrator can see why with `kelda acl explain USER \
         {resource}`, and grant access with `kelda acl allow`"
    ))
}

#[cfg(test)]
mod tests {
    use super::host_and_port;

    #[test]
    fn a_host_alone_has_the_usual_port() {
        for (given, due) in [
            ("localhost", "localhost:9092"),
            ("[::1]", "[::1]:9092"),
            ("localhost:1", "localhost:1"),
            ("[::1]:1", "[::1]:1"),
            ("PLAINTEXT://[::1]", "[::1]:9092"),
            (" INTERNAL://host:1/ ", "host:1"),
        ] {
            assert_eq!(host_and_port(given, 9092), due);
        }
    }
}
