//! What the HTTP listeners share: TLS, the check of `Host`, and the events of logins.

pub(super) mod admin;
pub(super) mod hosts;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelda_config::{BrokerConfig, Listener, SecurityProtocol};
use kelda_console::Visitor;
use kelda_tls::Side;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::net::transport::unmapped;
use crate::security::events::{Attempt, Events};
use crate::security::listener::ListenerSecurity;
use crate::security::{Security, http_protocol};

/// The first byte of a TLS connection. No HTTP request starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

pub(super) const USE_HTTPS: &str =
    "This cluster uses TLS, so a login from another machine needs https:// on this port";

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Logs and audits the logins on an HTTP listener, with the protocol of each connection.
pub(super) struct LoginEvents([Events; 2]);

impl LoginEvents {
    pub(super) fn new(name: &str) -> Self {
        Self([SecurityProtocol::Plaintext, SecurityProtocol::Ssl].map(|security_protocol| {
            let (name, host) = (name.to_owned(), String::new());
            Events::new(&Listener { name, host, port: 0, security_protocol })
        }))
    }

    pub(super) fn of(&self, visitor: &Visitor) -> &Events {
        &self.0[usize::from(visitor.is_tls)]
    }
}

pub(super) fn failure_delay(config: &BrokerConfig) -> Duration {
    let delay_ms = config.settings.int("connection.failed.authentication.delay.ms");
    Duration::from_millis(u64::try_from(delay_ms).unwrap_or(0))
}

/// How an HTTP listener opens connections. With the protocol `SSL`, it serves only HTTPS, with its
/// own settings. Otherwise it serves HTTP, and also HTTPS if a Kafka listener has TLS to lend.
#[derive(Clone)]
pub(crate) struct Protection {
    security: Arc<Security>,
    name: &'static str,
    has_own_tls: bool,
    hosts: Arc<[String]>,
    events: Arc<LoginEvents>,
}

impl Protection {
    pub(super) fn new(config: &BrokerConfig, security: &Arc<Security>, name: &'static str) -> Self {
        Self {
            security: Arc::clone(security),
            name,
            has_own_tls: http_protocol(&config.settings, name).uses_tls(),
            hosts: hosts::known(config).into(),
            events: Arc::new(LoginEvents::new(name)),
        }
    }

    /// The listener whose TLS settings apply.
    fn tls_listener(&self) -> Option<Arc<ListenerSecurity>> {
        match self.has_own_tls {
            true => self.security.listener(self.name),
            false => self.security.tls_of_clients(),
        }
    }

    /// Whether the listener's own settings admit only clients with a certificate.
    fn requires_certificate(&self) -> bool {
        let own = self.tls_listener().filter(|_| self.has_own_tls);
        own.is_some_and(|it| it.tls().is_some_and(kelda_tls::Server::requires_certificate))
    }

    /// Runs the TLS handshake, if the connection has TLS.
    pub(super) async fn open(
        &self,
        stream: TcpStream,
        address: SocketAddr,
    ) -> io::Result<(Box<dyn Stream>, Visitor)> {
        let address = unmapped(address);
        let (listener, peer) = (self.tls_listener(), address.ip());
        let visitor = Visitor {
            address,
            is_tls: false,
            is_on_this_machine: peer.is_loopback()
                || peer == stream.local_addr()?.ip().to_canonical(),
            clients_use_tls: listener.is_some(),
            certificate: None,
            has_admin_login: false,
        };
        if !self.has_own_tls && (listener.is_none() || !starts_handshake(&stream).await?) {
            return Ok((Box::new(stream), visitor));
        }
        let visitor = Visitor { is_tls: true, ..visitor };
        let not_loaded = || io::Error::other("the key store is not loaded");
        let listener = listener.ok_or_else(not_loaded)?;
        let server = listener.tls().ok_or_else(not_loaded)?;
        let events = if self.has_own_tls { &*listener.events } else { self.events.of(&visitor) };
        let acceptor = TlsAcceptor::from(server.config());
        let stream = acceptor.accept(stream).await.inspect_err(|error| {
            if let Some(cause) = kelda_tls::explain_io(error, Side::Server) {
                events.failed(Attempt::first(address), None, &format!("TLS handshake: {cause}"));
            }
        })?;
        // A certificate that no mapping rule matches has no principal. On a SASL listener, none has.
        let principal = server.principal(stream.get_ref().1.peer_certificates()).ok().flatten();
        let certificate = principal.filter(|_| listener.sasl.is_none());
        Ok((Box::new(stream), Visitor { certificate, ..visitor }))
    }

    /// Refuses a host name that a web site could have pointed at this node.
    ///
    /// # Errors
    /// The text of the response.
    pub(super) fn check_host(&self, visitor: &Visitor, headers: &HeaderMap) -> Result<(), String> {
        let is_certified = |host: &str| {
            let listener = self.tls_listener().filter(|_| visitor.is_tls);
            listener.is_some_and(|it| it.tls().is_some_and(|tls| tls.is_valid_for(host)))
        };
        match kelda_console::unknown_host(&self.hosts, headers) {
            Some(host) if hosts::is_public(host) && !is_certified(host) => {
                Err(format!("To use the name '{host}', add it to kelda.console.hosts"))
            }
            _ => Ok(()),
        }
    }
}

async fn starts_handshake(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    Ok(first == [TLS_HANDSHAKE])
}

pub(super) fn basic_credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
}
