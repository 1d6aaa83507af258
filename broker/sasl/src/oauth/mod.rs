//! OAUTHBEARER (RFC 7628): the client's message, and the server's choice of a token validator.

mod assertion;
pub(crate) mod dialects;
mod endpoint;
mod jwks;
mod jwt;
pub(crate) mod login;
mod signed;
mod unsecured;

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crate::error::{bounded, quoted};
use crate::login::{Login, PACKAGE, SERVER_HANDLER, UNSECURED_VALIDATOR};
use crate::settings::Settings;
use crate::{AuthError, ClientError, ConfigError, Identity, Mechanism, gs2};

/// Separates the parts of a message. Alone, it acknowledges the server's error.
pub(crate) const SEPARATOR: &str = "\x01";

/// Why a token is not accepted.
struct Rejection {
    cause: String,
    /// The required scopes, if the token lacks one.
    scope: Option<String>,
}

impl<T: Into<String>> From<T> for Rejection {
    fn from(cause: T) -> Self {
        Self { cause: cause.into(), scope: None }
    }
}

/// The outcome of a well-formed message.
pub(crate) enum Verdict {
    Accepted(Identity),
    /// The error's message is the challenge. The login fails when the client has acknowledged it.
    Rejected(AuthError),
}

enum Validator {
    Unsecured(unsecured::Validator),
    Signed(signed::Validator),
}

/// The OAUTHBEARER mechanism of a listener.
pub(crate) struct Server(Validator);

impl Server {
    /// Tokens must be signed unless the callback handler is the unsecured one, which is Kafka's default.
    pub(crate) fn new(
        handler: Option<&str>,
        settings: &Settings,
        login: &Login,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        if handler != Some(UNSECURED_VALIDATOR) {
            if handler.is_none() && settings.find(jwks::URL).is_none() {
                let reason = format!(
                    "must be set to validate tokens. To let any client log in as any user with an \
                     unsigned token, set {}={PACKAGE}{UNSECURED_VALIDATOR}",
                    settings.full_name(SERVER_HANDLER),
                );
                return Err(ConfigError::new(jwks::URL, reason));
            }
            return Ok(Self(Validator::Signed(signed::Validator::new(settings, login, warnings)?)));
        }
        warnings.push(format!(
            "{} accepts unsigned tokens, so any client can log in as any user",
            settings.full_name(SERVER_HANDLER),
        ));
        Ok(Self(Validator::Unsecured(unsecured::Validator::new(login)?)))
    }

    pub(crate) fn authenticate(&self, message: &[u8], now_ms: i64) -> Result<Verdict, AuthError> {
        let (authorization_id, token) = parse_message(message).ok_or_else(|| {
            AuthError::invalid(Mechanism::OAuthBearer, "malformed OAUTHBEARER message")
        })?;
        let validated =
            jwt::Jwt::parse(token).map_err(Rejection::from).and_then(|jwt| match &self.0 {
                Validator::Unsecured(validator) => validator.validate(&jwt, now_ms),
                Validator::Signed(validator) => validator.validate(&jwt, now_ms),
            });
        let identity = match validated {
            Ok(identity) => identity,
            Err(Rejection { cause, scope }) => {
                let json = match scope {
                    Some(scope) => {
                        format!(r#"{{"status":"insufficient_scope", "scope":"{scope}"}}"#)
                    }
                    None => r#"{"status":"invalid_token"}"#.to_owned(),
                };
                return Ok(Verdict::Rejected(AuthError::new(json, cause)));
            }
        };
        if let Some(other) = authorization_id.filter(|id| *id != identity.name) {
            let message = format!(
                "Authentication failed: Client requested an authorization id ({}) that is \
                 different from the token's principal name ({})",
                bounded(&other),
                bounded(&identity.name)
            );
            let cause = format!("the authorization id {} is not the token's user", quoted(&other));
            return Err(AuthError::new(message, cause).of_user(&identity.name));
        }
        Ok(Verdict::Accepted(identity))
    }
}

/// The key `auth` is the token's.
fn is_client_extension(key: &str, value: &str) -> bool {
    key != "auth" && is_extension(key, value)
}

fn is_extension(key: &str, value: &str) -> bool {
    let printable = |byte: u8| byte.is_ascii_graphic() || b" \t\r\n".contains(&byte);
    gs2::is_key(key) && !value.is_empty() && value.bytes().all(printable)
}

fn is_token(token: &str) -> bool {
    let token = token.trim_end_matches('=');
    !token.is_empty() && token.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_~+/.".contains(&b))
}

/// Returns the authorization id and the token. Extensions are checked and ignored.
pub(crate) fn parse_message(message: &[u8]) -> Option<(Option<String>, &str)> {
    let (header, rest) = gs2::Header::parse(str::from_utf8(message).ok()?)?;
    let mut auth = None;
    for pair in rest.strip_prefix(SEPARATOR)?.strip_suffix("\x01\x01")?.split(SEPARATOR) {
        let (key, value) = pair.split_once('=').filter(|(key, value)| is_extension(key, value))?;
        if key == "auth" {
            auth = Some(value);
        }
    }
    let (scheme, token) = auth?.split_once(' ')?;
    let token = token.trim_start_matches(' ');
    (scheme.eq_ignore_ascii_case("bearer") && is_token(token))
        .then_some((header.authorization_id, token))
}

/// The client's wall clock, in milliseconds since the epoch.
fn now_ms() -> i64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
}

/// Kafka's retry policy: the wait doubles, and `total` bounds the time in which attempts start.
#[derive(Clone, Copy)]
struct Backoff {
    first: Duration,
    total: Duration,
}

impl Backoff {
    fn new(settings: &Settings, prefix: &str) -> Result<Self, ConfigError> {
        let read = |name, default: u32| {
            let ms = settings.parse(&format!("{prefix}.retry.backoff.{name}"), default)?;
            Ok::<_, ConfigError>(Duration::from_millis(ms.max(1).into()))
        };
        Ok(Self { first: read("ms", 100)?, total: read("max.ms", 10_000)? })
    }

    fn retry<T>(self, attempt: impl Fn() -> Result<T, ClientError>) -> Result<T, ClientError> {
        let (start, mut wait) = (Instant::now(), self.first);
        loop {
            match attempt() {
                Err(error) if error.retriable && start.elapsed() + wait < self.total => {
                    thread::sleep(wait);
                    wait *= 2;
                }
                result => return result,
            }
        }
    }
}
