//! The HTTP transport, and the choice of its TLS settings and login.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kelda_sasl::{ClientConfig, Mechanism, http};
use kelda_tls::{Side, explain_io};
use percent_encoding::percent_decode_str;

use super::{Error, Transport};
use crate::client::{bootstrap_servers, host_and_port};
use crate::connect::Connect;
use crate::error::CliError;
use crate::properties::Properties;
use crate::security::{self, host, invalid};

const PREFIX: &str = "schema.registry.";
const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// Confluent Cloud omits the GUID and other fields without the last one.
const HEADERS: [(&str, &str); 3] = [
    ("Accept", MEDIA_TYPE),
    ("Content-Type", MEDIA_TYPE),
    ("Confluent-Accept-Unknown-Properties", "true"),
];
/// The headers that accompany a token at Confluent Cloud, by their properties.
const TOKEN_HEADERS: [(&str, &str); 2] = [
    ("bearer.auth.logical.cluster", "target-sr-cluster"),
    ("bearer.auth.identity.pool.id", "Confluent-Identity-Pool-Id"),
];

enum Login {
    None,
    /// The value of the `Authorization` header.
    Header(String),
    Kafka(ClientConfig),
}

struct Server {
    /// The URL without credentials and without a trailing slash.
    base: String,
    /// What errors call the server.
    name: String,
    client: http::Client,
    login: Login,
    token_headers: Vec<(&'static str, String)>,
}

/// The servers of one registry. A request moves on to the next server if one does not respond.
pub struct Http {
    servers: Vec<Server>,
    /// The index of the server that responded last.
    current: AtomicUsize,
}

impl Http {
    /// `urls` is a comma-separated list. `properties` has Confluent's names: `basic.auth.*`,
    /// `bearer.auth.*` and `schema.registry.ssl.*`. Responses are limited to 16 MiB.
    pub fn new(urls: &str, properties: &Properties, timeout: Duration) -> Result<Self, CliError> {
        Self::beside(None, urls, properties, timeout)
    }

    /// As [`Self::new`], but it keeps up to `idle` connections to each server: see
    /// [`http::Client::pooled`].
    pub fn pooled(
        urls: &str,
        properties: &Properties,
        timeout: Duration,
        idle: usize,
    ) -> Result<Self, CliError> {
        Self::of(None, urls, properties, (timeout, idle))
    }

    /// Errors then have no part of a URL, for readers who may not see the settings.
    #[must_use]
    pub fn without_urls(mut self) -> Self {
        self.servers.iter_mut().for_each(|it| "schema registry".clone_into(&mut it.name));
        self
    }

    /// Sends a GET request, and reads no more than `bytes_max` of the body.
    pub fn get(&self, path: &str, bytes_max: usize) -> Result<http::Reply, Error> {
        self.exchange("GET", path, |client, url, headers| {
            client.get(url, headers, bytes_max).map(|it| (it.status, it))
        })
        .map(|(_, reply)| reply)
    }

    /// A server on the host of a bootstrap server of `kafka` also gets its TLS settings and login.
    pub(super) fn beside(
        kafka: Option<&Connect>,
        urls: &str,
        properties: &Properties,
        timeout: Duration,
    ) -> Result<Self, CliError> {
        Self::of(kafka, urls, properties, (timeout, 0))
    }

    fn of(
        kafka: Option<&Connect>,
        urls: &str,
        properties: &Properties,
        limits: (Duration, usize),
    ) -> Result<Self, CliError> {
        let urls = urls.split(',').map(str::trim).filter(|url| !url.is_empty());
        let servers = urls.map(|url| Server::new(kafka, url, properties, limits));
        let servers: Vec<_> = servers.collect::<Result<_, _>>()?;
        if servers.is_empty() {
            return Err(invalid_url());
        }
        Ok(Self { servers, current: AtomicUsize::new(0) })
    }
}

/// The URL is not repeated, because it may contain a password.
fn invalid_url() -> CliError {
    let form = "http[s]://[USER:PASSWORD@]HOST[:PORT][/PATH], with the password percent-encoded";
    CliError::Usage(format!("the schema registry's URL must be {form}"))
}

pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
}

impl Server {
    fn new(
        kafka: Option<&Connect>,
        url: &str,
        properties: &Properties,
        (timeout, idle): (Duration, usize),
    ) -> Result<Self, CliError> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let scheme = scheme.to_ascii_lowercase();
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (user_info, authority) = authority.rsplit_once('@').unwrap_or(("", authority));
        let base = format!("{scheme}://{authority}{}", path.trim_end_matches('/'));
        let address = host_and_port(authority, 0);
        let has_port = address.rsplit_once(':').is_some_and(|it| it.1.parse::<u16>().is_ok());
        let (name, https) = (host(&address), scheme == "https");
        if !(https || scheme == "http")
            || name.is_empty()
            || !has_port
            || base.contains(['@', '?', '#', '='])
            || base.contains(char::is_whitespace)
        {
            return Err(invalid_url());
        }
        let kafka = kafka.filter(|kafka| {
            bootstrap_servers(&kafka.bootstrap_server)
                .any(|it| host(&it).eq_ignore_ascii_case(name))
        });
        let login = match configured_login(user_info, properties)? {
            Some(login) => login,
            None => kafka.and_then(|it| inherited_login(it, name, https)).unwrap_or(Login::None),
        };
        let tls = https.then(|| tls_client(properties, kafka.is_some())).transpose()?;
        let name = format!("schema registry {base}");
        let header = |(name, header)| Some((header, property(properties, name)?.to_owned()));
        let token_headers = TOKEN_HEADERS.into_iter().filter_map(header).collect();
        Ok(Self {
            base,
            name,
            client: http::Client::pooled(tls, timeout, idle),
            login,
            token_headers,
        })
    }

    fn authorization(&self) -> Result<Option<String>, Error> {
        match &self.login {
            Login::None => Ok(None),
            Login::Header(value) => Ok(Some(value.clone())),
            Login::Kafka(login) => login.http_authorization().map_err(Error::unusable),
        }
    }

    fn unauthorized(&self, has_login: bool) -> Error {
        let reason = if has_login {
            "rejected the login"
        } else {
            "requires a login; set the client property basic.auth.user.info=USER:PASSWORD or \
             bearer.auth.token, or send the Kafka login with \
             basic.auth.credentials.source=SASL_INHERIT; for a client certificate, the \
             brokers need listener.name.kelda_schema_registry.ssl.client.auth=requested"
        };
        Error::of_response(401, &[]).with_message(format!("the {} {reason}", self.name))
    }

    fn explain(&self, error: &std::io::Error) -> Error {
        let name = &self.name;
        match explain_io(error, Side::Client) {
            Some(reason) => Error::unusable(format!(
                "{name}: TLS failed: {reason} (for a registry, prefix ssl.* properties with {PREFIX})"
            )),
            None if error.kind() == ErrorKind::InvalidData => Error::unusable(format!(
                "{name}: {error}; check the port, and use https:// for TLS"
            )),
            None => Error::unavailable(format!("{name}: {error}")),
        }
    }
}

fn property<'a>(properties: &'a Properties, name: &str) -> Option<&'a str> {
    let value = properties.get(&format!("{PREFIX}{name}")).or_else(|| properties.get(name));
    value.map(|it| it.trim()).filter(|it| !it.is_empty())
}

/// The login that the URL or the properties give for the registry.
fn configured_login(user_info: &str, properties: &Properties) -> Result<Option<Login>, CliError> {
    let get = |name: &str| property(properties, name);
    let sources: [(_, &[_]); 2] = [
        ("basic.auth.credentials.source", &["SASL_INHERIT", "USER_INFO", "URL"]),
        ("bearer.auth.credentials.source", &["SASL_OAUTHBEARER_INHERIT", "STATIC_TOKEN"]),
    ];
    for (name, known) in sources {
        let Some(source) = get(name).map(str::to_ascii_uppercase) else { continue };
        if !known.contains(&&*source) {
            return Err(invalid(format!("{name} must be one of {}", known.join(", "))));
        }
        if source.ends_with("_INHERIT") {
            return Ok(Some(Login::Kafka(security::login(&|name| properties.get(name).cloned())?)));
        }
    }
    let header = match (get("basic.auth.user.info"), get("bearer.auth.token")) {
        _ if !user_info.is_empty() => {
            http::basic(&percent_decode_str(user_info).decode_utf8_lossy())
        }
        (Some(_), Some(_)) => {
            return Err(invalid("set only one of basic.auth.user.info and bearer.auth.token"));
        }
        (Some(pair), None) if pair.contains(':') => http::basic(pair),
        (Some(_), None) => return Err(invalid("basic.auth.user.info must be USER:PASSWORD")),
        (None, Some(token)) => format!("Bearer {token}"),
        (None, None) => return Ok(None),
    };
    Ok(Some(Login::Header(header)))
}

/// The Kafka login, unless HTTP would expose a secret that the Kafka connection protects.
fn inherited_login(kafka: &Connect, host: &str, https: bool) -> Option<Login> {
    let login = kafka.security.sasl()?;
    let sends_secret = matches!(login.mechanism(), Mechanism::Plain | Mechanism::OAuthBearer);
    let is_safe = https || (!kafka.security.has_tls() && (sends_secret || is_loopback(host)));
    is_safe.then(|| Login::Kafka(login.clone()))
}

/// Uses `schema.registry.ssl.*`. Without any of those, a broker's host gets the `ssl.*` settings.
fn tls_client(properties: &Properties, is_broker: bool) -> Result<kelda_tls::Client, CliError> {
    let has_own = properties.keys().any(|name| name.starts_with("schema.registry.ssl."));
    let prefix = if is_broker && !has_own { "" } else { PREFIX };
    kelda_tls::Settings::from_lookup(|name| properties.get(&format!("{prefix}{name}")).cloned())
        .and_then(|settings| kelda_tls::Client::new(&settings))
        .map_err(|error| invalid(format!("{prefix}{error}")))
}

impl Transport for Http {
    fn names_context(&self) -> bool {
        self.servers.iter().all(|server| server.base.contains("/contexts/"))
    }

    fn send(&self, method: &str, path: &str, body: Option<&[u8]>) -> Result<(u16, Vec<u8>), Error> {
        self.exchange(method, path, |client, url, headers| client.send(method, url, headers, body))
    }
}

impl Http {
    /// `send` gets a server's client, the URL and the headers, and returns the status with the rest.
    fn exchange<T>(
        &self,
        method: &str,
        path: &str,
        send: impl Fn(&http::Client, &str, &[(&str, &str)]) -> std::io::Result<(u16, T)>,
    ) -> Result<(u16, T), Error> {
        let mut untried = self.servers.len();
        let mut index = self.current.load(Ordering::Relaxed);
        loop {
            let server = &self.servers[index];
            let authorization = server.authorization()?;
            let mut headers = HEADERS.to_vec();
            headers.extend(server.token_headers.iter().map(|(name, value)| (*name, &**value)));
            headers.extend(authorization.as_deref().map(|value| ("Authorization", value)));
            let url = format!("{}{path}", server.base);
            let error = match send(&server.client, &url, &headers) {
                Ok((401, _)) => return Err(server.unauthorized(authorization.is_some())),
                Ok(response) => {
                    self.current.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => error,
            };
            untried -= 1;
            // A deletion that may have arrived is not repeated.
            if untried == 0 || (method == "DELETE" && error.kind() != ErrorKind::ConnectionRefused)
            {
                return Err(server.explain(&error));
            }
            index = (index + 1) % self.servers.len();
        }
    }
}
