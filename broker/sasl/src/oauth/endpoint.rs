//! Blocking access to an `http:`, `https:` or `file:` URL of the identity provider.
//!
//! Errors name the setting instead of the URL, which may contain a secret.

use std::fs::File;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde_json::Value;
use ureq::http::{Response, Uri};
use ureq::{Agent, Body};
use zeroize::Zeroizing;

use crate::error::quoted;
use crate::login::Login;
use crate::settings::{Setting, Settings};
use crate::{ClientError, ConfigError, Mechanism, http, java};

const MAX_BYTES: u64 = 1 << 20;

pub(super) type Content = Zeroizing<Vec<u8>>;

enum Location {
    File(PathBuf),
    Http(Agent, Uri),
}

pub(super) struct Endpoint {
    setting: String,
    location: Location,
}

/// Enforces Kafka's list of allowed `urls` or `files`, if `KAFKA_OPTS` has one.
pub(super) fn check_allowed(setting: &Setting, list: &str) -> Result<(), ConfigError> {
    let property = format!("org.apache.kafka.sasl.oauthbearer.allowed.{list}");
    match java::property(&property) {
        Some(allowed) if !allowed.split(',').any(|it| it == setting.value) => {
            Err(setting.error(format!("the value is not in -D{property} of KAFKA_OPTS")))
        }
        _ => Ok(()),
    }
}

impl Endpoint {
    pub(super) fn new(settings: &Settings, name: &str, login: &Login) -> Result<Self, ConfigError> {
        let setting = settings.find(name).ok_or_else(|| ConfigError::new(name, "must be set"))?;
        check_allowed(&setting, "urls")?;
        let location = match setting.value.strip_prefix("file:") {
            Some(path) => {
                let path = percent_decode_str(path.strip_prefix("//").unwrap_or(path));
                Location::File(path.decode_utf8_lossy().into_owned().into())
            }
            None => {
                let is_http = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https"));
                let uri = setting.value.parse().ok().filter(is_http);
                let uri = uri.ok_or_else(|| setting.error("must be an http, https or file URL"))?;
                Location::Http(agent(settings, login, uri.scheme_str() == Some("https"))?, uri)
            }
        };
        Ok(Self { setting: setting.key, location })
    }

    pub(super) fn setting(&self) -> &str {
        &self.setting
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self.location, Location::File(_))
    }

    /// A warning if the URL leaves this machine without TLS.
    pub(super) fn cleartext_warning(&self) -> Option<String> {
        let Location::Http(_, uri) = &self.location else { return None };
        (uri.scheme_str() == Some("http") && !is_local(uri.host()?)).then(|| {
            format!("{} does not use https, so others can read and forge its content", self.setting)
        })
    }

    pub(super) fn get(&self) -> Result<Content, ClientError> {
        match &self.location {
            Location::File(path) => read_file(path),
            Location::Http(agent, uri) => exchange(|| agent.get(uri).call()),
        }
    }

    /// Posts a form. Redirects are not followed, because the request holds credentials.
    pub(super) fn post(
        &self,
        authorization: Option<&str>,
        form: &str,
    ) -> Result<Content, ClientError> {
        let Location::Http(agent, uri) = &self.location else {
            return Err(ClientError::fatal("a token request needs an http or https URL"));
        };
        let mut request = agent.post(uri).config().max_redirects(0).build();
        if let Some(authorization) = authorization {
            request = request.header("Authorization", authorization);
        }
        exchange(|| request.content_type("application/x-www-form-urlencoded").send(form))
    }
}

pub(super) fn is_local(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn read(source: impl Read) -> io::Result<Content> {
    let mut content = Content::default();
    if source.take(MAX_BYTES + 1).read_to_end(&mut content)? as u64 > MAX_BYTES {
        return Err(io::Error::other("the content is larger than 1 MiB"));
    }
    Ok(content)
}

pub(super) fn read_file(path: &Path) -> Result<Content, ClientError> {
    let content = File::open(path).and_then(read);
    content.map_err(|e| {
        ClientError::fatal(format!("cannot read {}: {e}", kelda_tls::repeatable_path(path)))
    })
}

fn exchange(
    send: impl FnOnce() -> Result<Response<Body>, ureq::Error>,
) -> Result<Content, ClientError> {
    let result = http::unlogged(|| {
        let response = send().map_err(ureq::Error::into_io)?;
        Ok::<_, io::Error>((response.status(), read(response.into_body().into_reader())?))
    });
    let (status, content) =
        result.map_err(|error| match kelda_tls::explain_io(&error, kelda_tls::Side::Client) {
            Some(cause) => ClientError::fatal(format!("the TLS handshake failed: {cause}")),
            None => {
                ClientError { message: format!("the request failed: {error}"), retriable: true }
            }
        })?;
    if status.is_success() {
        return Ok(content);
    }
    // Only the error code is repeated: some providers' descriptions quote the request.
    let json: Value = serde_json::from_slice(&content).unwrap_or_default();
    let code =
        json.get("error").and_then(Value::as_str).map(|it| format!(", error {}", quoted(it)));
    Err(ClientError {
        message: format!("the response has status {status}{}", code.unwrap_or_default()),
        retriable: status.is_server_error() || matches!(status.as_u16(), 408 | 429),
    })
}

fn agent(settings: &Settings, login: &Login, https: bool) -> Result<Agent, ConfigError> {
    let timeout = |name| {
        let ms = settings.parse(&format!("sasl.login.{name}.timeout.ms"), 0_u32)?;
        Ok::<_, ConfigError>(Duration::from_millis(if ms == 0 { 10_000 } else { ms.into() }))
    };
    let (connect, read) = (timeout("connect")?, timeout("read")?);
    let config = http::config(https)
        .max_redirects(3)
        .accept("application/json")
        .timeout_connect(Some(connect))
        .timeout_recv_response(Some(read))
        .timeout_global(Some(connect + read))
        .build();
    Ok(http::agent(config, https.then(|| tls_client(login)).transpose()?))
}

/// Trusts the store in the JAAS options, or else the JVM's in `KAFKA_OPTS`, or else the system's.
fn tls_client(login: &Login) -> Result<kelda_tls::Client, ConfigError> {
    let entry = login.entries(Mechanism::OAuthBearer).next();
    let settings = kelda_tls::Settings::from_lookup(|name| entry?.option(name).map(str::to_owned));
    settings.and_then(|it| kelda_tls::Client::new(&it)).map_err(|e| login.error(e.to_string()))
}
