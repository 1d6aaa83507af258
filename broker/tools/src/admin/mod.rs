//! Asks a broker's admin port.

mod local_node;

use std::io::{ErrorKind, Read, Write};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kelda_client::client::host_and_port;
use kelda_client::error::CliError;
use kelda_client::properties::Properties;
use kelda_client::{Security, transport};
use kelda_config::BrokerConfig;
use kelda_tls::{Side, explain_io, looks_like_tls};

use self::local_node::LocalNode;

/// The default port of `kelda.admin.listener`.
pub(super) const DEFAULT_PORT: u16 = 9404;
const USERNAME: &str = "kelda.admin.username";
const PASSWORD: &str = "kelda.admin.password";
const WITHIN: Duration = Duration::from_secs(5);
/// Largest answer that is read.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// The admin listener that this environment configures for a node, or else the default one.
pub(super) fn default_address() -> String {
    let configured = LocalNode::load().and_then(|node| node.address());
    configured.unwrap_or_else(|| format!("localhost:{DEFAULT_PORT}"))
}

/// An admin listener, with the TLS settings and the login for it.
pub(super) struct Listener {
    address: String,
    /// The settings to try in order, until the TLS handshake succeeds. There is at least one.
    securities: Vec<Security>,
    /// The `Authorization` header line, or nothing.
    authorization: String,
}

impl Listener {
    /// `https://` selects TLS with the `ssl.*` properties. The login is `kelda.admin.username`
    /// with `kelda.admin.password`; SASL credentials are never sent here.
    ///
    /// For an address on this host, the node's own settings supply what the caller leaves open.
    pub(super) fn new(admin: &str, properties: Properties) -> Result<Self, CliError> {
        Self::with_node(admin, properties, LocalNode::at(&host_and_port(admin, DEFAULT_PORT)))
    }

    /// The admin listener of a node on this host, unless its settings disable it.
    pub(super) fn of_node(
        config: &BrokerConfig,
        properties: Properties,
    ) -> Result<Option<Self>, CliError> {
        let node = LocalNode((*config.settings).clone());
        let address = node.address().unwrap_or_else(|| format!("localhost:{DEFAULT_PORT}"));
        let open = || Self::with_node(&address, properties, Some(node));
        config.admin_listener.is_some().then(open).transpose()
    }

    fn with_node(
        admin: &str,
        mut properties: Properties,
        node: Option<LocalNode>,
    ) -> Result<Self, CliError> {
        let address = host_and_port(admin, DEFAULT_PORT);
        let securities = match &node {
            Some(node) if node.uses_tls() && !admin.contains("://") => node.tls()?,
            _ => {
                let is_tls = admin.trim().to_ascii_lowercase().starts_with("https://");
                let protocol = if is_tls { "SSL" } else { "PLAINTEXT" };
                properties.insert("security.protocol".to_owned(), protocol.to_owned());
                vec![Security::from_properties(&properties)?]
            }
        };
        let get = |name| properties.get(name).map(String::as_str);
        let login = get(USERNAME).zip(get(PASSWORD)).or_else(|| node.as_ref()?.login());
        let authorization = login.map(|(user, password)| {
            let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
            format!("Authorization: Basic {encoded}\r\n")
        });
        Ok(Self { address, securities, authorization: authorization.unwrap_or_default() })
    }

    pub(super) fn has_login(&self) -> bool {
        !self.authorization.is_empty()
    }

    /// The status and body of a response.
    pub(super) fn get(&self, path: &str) -> Result<(u16, String), CliError> {
        let admin = &self.address;
        let response = self.ask(path).map_err(|error| {
            CliError::Unhealthy(match (error.kind(), explain_io(&error, Side::Client)) {
                (_, Some(reason)) => format!("{admin}: TLS failed: {reason}"),
                (ErrorKind::WouldBlock | ErrorKind::TimedOut, _) => {
                    format!("request to {admin} timed out after {WITHIN:?}")
                }
                _ => format!(
                    "{admin}: {error}; check that kelda.admin.listener is enabled, and pass its address with --admin HOST:PORT"
                ),
            })
        })?;
        if looks_like_tls(&response) {
            let fix = format!("{admin} uses TLS; pass --admin https://{admin}");
            return Err(CliError::Unhealthy(fix));
        }
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        match head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0) {
            401 => Err(CliError::Failed(format!(
                "{admin} requires a valid login; set the client properties {USERNAME} and {PASSWORD}"
            ))),
            status => Ok((status, body.to_owned())),
        }
    }

    fn ask(&self, path: &str) -> std::io::Result<Vec<u8>> {
        let Self { address, securities, authorization } = self;
        let mut stream = Err(ErrorKind::NotConnected.into());
        for security in securities {
            stream = security.wrap(transport::connect(address, WITHIN)?, address);
            if stream.is_ok() {
                break;
            }
        }
        let mut stream = stream?;
        // Of version 1.0, so that the body comes in one piece.
        let request = format!(
            "GET {path} HTTP/1.0\r\nHost: {address}\r\n{authorization}Connection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes())?;
        stream.flush()?;
        let mut response = Vec::new();
        match stream.take(ANSWER_BYTES_MAX).read_to_end(&mut response) {
            // A reset may follow the alert of a TLS listener.
            Err(error) if !looks_like_tls(&response) => Err(error),
            _ => Ok(response),
        }
    }
}

/// A name as one segment of a path.
pub(super) fn escape(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_one_segment() {
        assert_eq!(super::escape("a/b c-ä"), "a%2Fb%20c%2D%C3%A4");
    }
}
