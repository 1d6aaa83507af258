//! Asks a broker's admin port.

mod local_node;

use std::io::{self, ErrorKind};
use std::time::Duration;

use kelda_client::client::host_and_port;
use kelda_client::error::CliError;
use kelda_client::profiles;
use kelda_client::properties::Properties;
use kelda_config::BrokerConfig;
use kelda_sasl::http;
use kelda_tls::{Side, explain_io};

use self::local_node::LocalNode;

/// The default port of `kelda.admin.listener`.
pub(super) const DEFAULT_PORT: u16 = 9404;
const USERNAME: &str = "kelda.admin.username";
const PASSWORD: &str = "kelda.admin.password";
pub(super) const WITHIN: Duration = Duration::from_secs(5);

/// The admin listener that this environment configures for a node, or else the default one.
pub(super) fn default_address() -> String {
    let configured = LocalNode::load().and_then(|node| node.address());
    configured.unwrap_or_else(|| format!("localhost:{DEFAULT_PORT}"))
}

/// An admin listener, with the TLS settings and the login for it.
pub(super) struct Listener {
    address: String,
    scheme: &'static str,
    /// The clients to try in order, until the TLS handshake succeeds. There is at least one.
    clients: Vec<http::Client>,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
}

impl Listener {
    /// `https://` selects TLS with the `ssl.*` properties. The login is `kelda.admin.username`
    /// with `kelda.admin.password`; SASL credentials are never sent here.
    ///
    /// For an address on this host, the node's own settings supply what the caller leaves open.
    pub(super) fn new(admin: &str, properties: Properties) -> Result<Self, CliError> {
        Self::with_timeout(admin, properties, WITHIN)
    }

    /// As [`Self::new`], for a route that asks other nodes.
    pub(super) fn with_timeout(
        admin: &str,
        properties: Properties,
        timeout: Duration,
    ) -> Result<Self, CliError> {
        profiles::check_url(&properties, "kelda.admin.url", Some(admin))?;
        let node = LocalNode::at(&host_and_port(admin, DEFAULT_PORT));
        Self::with_node(admin, properties, node, timeout)
    }

    /// The admin listener of a node on this host, unless its settings disable it.
    pub(super) fn of_node(
        config: &BrokerConfig,
        properties: Properties,
    ) -> Result<Option<Self>, CliError> {
        let node = LocalNode((*config.settings).clone());
        let address = node.address().unwrap_or_else(|| format!("localhost:{DEFAULT_PORT}"));
        let open = || Self::with_node(&address, properties, Some(node), WITHIN);
        config.admin_listener.is_some().then(open).transpose()
    }

    fn with_node(
        admin: &str,
        properties: Properties,
        node: Option<LocalNode>,
        timeout: Duration,
    ) -> Result<Self, CliError> {
        let address = host_and_port(admin, DEFAULT_PORT);
        let tls = match &node {
            Some(node) if node.uses_tls() && !admin.contains("://") => node.tls()?,
            _ if admin.trim().to_ascii_lowercase().starts_with("https://") => {
                vec![tls_client(&properties)?]
            }
            _ => Vec::new(),
        };
        let (scheme, clients) = if tls.is_empty() {
            ("http", vec![http::Client::new(None, timeout)])
        } else {
            ("https", tls.into_iter().map(|tls| http::Client::new(Some(tls), timeout)).collect())
        };
        let get = |name| properties.get(name).map(String::as_str);
        let login = get(USERNAME).zip(get(PASSWORD)).or_else(|| node.as_ref()?.login());
        let authorization =
            login.map(|(user, password)| http::basic(&format!("{user}:{password}")));
        Ok(Self { address, scheme, clients, authorization })
    }

    pub(super) fn has_login(&self) -> bool {
        self.authorization.is_some()
    }

    /// The status and body of a response.
    pub(super) fn get(&self, path: &str) -> Result<(u16, String), CliError> {
        // The address may start with a login.
        let admin = self.address.rsplit('@').next().unwrap_or_default();
        let (status, body) = self.send(path).map_err(|error| {
            CliError::Unhealthy(match (error.kind(), explain_io(&error, Side::Client)) {
                (_, Some(reason)) => format!("{admin}: TLS failed: {reason}"),
                (ErrorKind::TimedOut, _) => format!("request to {admin} {error}"),
                (ErrorKind::InvalidData, _) if self.scheme == "http" => {
                    format!("{admin}: {error}; if it uses TLS, pass --admin https://{admin}")
                }
                _ => format!(
                    "{admin}: {error}; check that the node runs and that kelda.admin.listener is enabled, and pass its address with --admin HOST:PORT"
                ),
            })
        })?;
        if status == 401 {
            return Err(CliError::Failed(format!(
                "{admin} requires a valid login; set the client properties {USERNAME} and {PASSWORD}"
            )));
        }
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }

    fn send(&self, path: &str) -> io::Result<(u16, Vec<u8>)> {
        let url = format!("{}://{}{path}", self.scheme, self.address);
        let headers = self.authorization.as_deref().map(|value| ("Authorization", value));
        let mut response = Err(ErrorKind::NotConnected.into());
        for client in &self.clients {
            response = client.send("GET", &url, headers.as_slice(), None);
            if !response.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidData) {
                break;
            }
        }
        response
    }
}

fn tls_client(properties: &Properties) -> Result<kelda_tls::Client, CliError> {
    kelda_tls::Settings::from_lookup(|name| properties.get(name).cloned())
        .and_then(|settings| kelda_tls::Client::new(&settings))
        .map_err(|error| CliError::Failed(format!("invalid client properties: {error}")))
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
