//! How a client secures its connections: `security.protocol` with the `ssl.*` and `sasl.*` properties.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use kelda_config::SecurityProtocol;
use kelda_config::valid::boolean;
use kelda_sasl::{ClientConfig, JaasFile, Mechanism};
use rustls::ClientConnection;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;

use crate::client::{Client, ClientError};
use crate::error::CliError;
use crate::properties::{self, Properties};
use crate::stream::Stream;
use crate::transport;

/// librdkafka's switch for all checks of a server's certificate.
pub(crate) const VERIFICATION: &str = "enable.ssl.certificate.verification";
const IDENTIFICATION: &str = "ssl.endpoint.identification.algorithm";
/// The `ssl.*` settings that mean nothing to a client.
const SERVER_ONLY: [&str; 4] = [
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.client.auth",
    "ssl.principal.mapping.rules",
];

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The TLS configuration and SASL login of a client. The default is PLAINTEXT.
#[derive(Clone, Default)]
pub struct Security {
    tls: Option<Arc<rustls::ClientConfig>>,
    sasl: Option<ClientConfig>,
    relay: Option<Arc<Relay>>,
    /// A service may route or limit a connection by the client id of its first requests.
    client_id: Option<Arc<str>>,
}

type Relay = dyn Fn(&str) -> io::Result<UnixStream> + Send + Sync;

impl Security {
    /// Reads Kafka's client properties, and the key stores and JAAS file that they name.
    ///
    /// As in librdkafka, `sasl.username` and `sasl.password` may replace `sasl.jaas.config`.
    ///
    /// # Errors
    /// A property is invalid, or a file cannot be used.
    pub fn from_properties<K: AsRef<str>, V: AsRef<str>>(
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, CliError> {
        let owned = |(name, value): (K, V)| (name.as_ref().to_owned(), value.as_ref().to_owned());
        let properties: BTreeMap<_, _> = pairs.into_iter().map(owned).collect();
        Self::with_used_names(&properties).map(|(security, _)| security)
    }

    /// As [`Self::from_properties`], with the names of the properties that have an effect.
    ///
    /// # Errors
    /// As there.
    pub fn with_used_names(properties: &Properties) -> Result<(Self, BTreeSet<String>), CliError> {
        properties::check_lines(properties)?;
        let used = RefCell::new(BTreeSet::new());
        let get = |name: &str| {
            let value = properties.get(name)?;
            used.borrow_mut().insert(name.to_owned());
            Some(value.clone())
        };
        let tls = tls_settings(&get)?.map(|it| kelda_tls::Client::new(&it).map_err(invalid));
        let security = Self {
            tls: tls.transpose()?.map(|it| it.config()),
            sasl: protocol_of(&get)?.uses_sasl().then(|| login(&get)).transpose()?,
            relay: None,
            client_id: get("client.id").map(Into::into),
        };
        Ok((security, used.take()))
    }

    /// The TLS settings in client properties, if their protocol has TLS. This reads no file.
    ///
    /// # Errors
    /// A property is invalid.
    pub fn tls_settings(properties: &Properties) -> Result<Option<kelda_tls::Settings>, CliError> {
        properties::check_lines(properties)?;
        tls_settings(&|name| properties.get(name).cloned())
    }

    /// The property `client.id`.
    #[must_use]
    pub fn client_id(&self) -> Option<&str> {
        self.client_id.as_deref()
    }

    /// Connections that a broker relays for a client in its own process. `relay` returns a
    /// socket that stands for the broker at `HOST:PORT`.
    #[must_use]
    pub fn relayed(relay: impl Fn(&str) -> io::Result<UnixStream> + Send + Sync + 'static) -> Self {
        Self { relay: Some(Arc::new(relay)), ..Self::default() }
    }

    /// A relayed connection has no client properties that a user could correct.
    pub(crate) fn is_relayed(&self) -> bool {
        self.relay.is_some()
    }

    /// Opens a socket. `timeout` also applies to reads and writes.
    pub(crate) fn connect(&self, address: &str, timeout: Duration) -> io::Result<TcpStream> {
        let Some(relay) = &self.relay else { return transport::connect(address, timeout) };
        let socket = relay(address)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        // Reads, writes and timeouts are the same system calls for both kinds of socket.
        Ok(OwnedFd::from(socket).into())
    }

    /// The value of `security.protocol`.
    #[must_use]
    pub fn protocol(&self) -> SecurityProtocol {
        protocol(self.tls.is_some(), self.sasl.is_some())
    }

    /// The same settings, with a full TLS handshake on every connection.
    #[must_use]
    pub fn without_resumption(mut self) -> Self {
        if let Some(config) = &mut self.tls {
            Arc::make_mut(config).resumption = Resumption::disabled();
        }
        self
    }

    /// Connects and logs in. The stream does not re-authenticate; a [`Client`] does.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    pub fn open(&self, address: &str, timeout: Duration) -> Result<Stream, ClientError> {
        Client::for_frames(address, timeout, self).map(Client::into_stream)
    }

    /// Performs the TLS handshake with the server at `HOST:PORT`, if the protocol has TLS.
    ///
    /// # Errors
    /// The handshake fails.
    pub fn wrap(&self, socket: TcpStream, address: &str) -> io::Result<Stream> {
        let Some(config) = &self.tls else { return Ok(Stream::plain(socket)) };
        let name = ServerName::try_from(host(address).to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let connection = ClientConnection::new(Arc::clone(config), name);
        Stream::tls(socket, connection.map_err(io::Error::other)?)
    }

    /// Whether connections are encrypted.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The SASL login, if the protocol has one.
    #[must_use]
    pub fn sasl(&self) -> Option<&ClientConfig> {
        self.sasl.as_ref()
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.protocol().name())
    }
}

pub(crate) fn protocol(has_tls: bool, has_sasl: bool) -> SecurityProtocol {
    match (has_tls, has_sasl) {
        (false, false) => SecurityProtocol::Plaintext,
        (true, false) => SecurityProtocol::Ssl,
        (false, true) => SecurityProtocol::SaslPlaintext,
        (true, true) => SecurityProtocol::SaslSsl,
    }
}

/// The host of `HOST:PORT`, without the brackets of an IPv6 address.
pub(crate) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

fn protocol_of(get: Lookup<'_>) -> Result<SecurityProtocol, CliError> {
    let name = get("security.protocol");
    SecurityProtocol::from_name(name.as_deref().map_or("PLAINTEXT", str::trim)).ok_or_else(|| {
        invalid("security.protocol: expected PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
    })
}

fn tls_settings(get: Lookup<'_>) -> Result<Option<kelda_tls::Settings>, CliError> {
    if !protocol_of(get)?.uses_tls() {
        return Ok(None);
    }
    let verifies = get(VERIFICATION).map_or(Some(true), |it| boolean(it.trim()));
    let verifies =
        verifies.ok_or_else(|| invalid(format!("{VERIFICATION} must be true or false")))?;
    let get = |name: &str| match name {
        // The chain is checked all the same, because a login would go to any server otherwise.
        IDENTIFICATION if !verifies => Some("none".to_owned()),
        _ if SERVER_ONLY.contains(&name) => None,
        _ => get(name),
    };
    kelda_tls::Settings::from_lookup(get).map(Some).map_err(invalid)
}

pub(crate) fn login(get: Lookup<'_>) -> Result<ClientConfig, CliError> {
    let mechanism = get("sasl.mechanism").or_else(|| get("sasl.mechanisms"));
    let has_jaas = get("sasl.jaas.config").is_some();
    match ["sasl.username", "sasl.password"].map(|name| if has_jaas { None } else { get(name) }) {
        [Some(user), Some(password)] => {
            let name = mechanism.as_deref().map_or("SCRAM-SHA-512", str::trim);
            let mechanism = Mechanism::from_name(name).ok_or_else(|| {
                invalid("sasl.mechanism: a password needs PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")
            })?;
            ClientConfig::with_password(mechanism, &user, &password).map_err(invalid)
        }
        [Some(_), None] | [None, Some(_)] => {
            Err(invalid("set both sasl.username and sasl.password"))
        }
        [None, None] => {
            let file = if has_jaas { None } else { JaasFile::from_env().map_err(invalid)? };
            let get =
                |name: &str| if name == "sasl.mechanism" { mechanism.clone() } else { get(name) };
            ClientConfig::new(&get, file.as_ref()).map_err(invalid)
        }
    }
}

pub(crate) fn invalid(error: impl fmt::Display) -> CliError {
    CliError::Failed(format!("invalid client properties: {error}"))
}
