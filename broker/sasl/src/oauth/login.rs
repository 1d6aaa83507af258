//! Obtains and caches a client's token.
//!
//! The first login after the refresh time starts a thread that fetches the next token, and uses
//! the current one. A login waits for the provider only if there is no valid token.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use zeroize::Zeroizing;

use super::assertion::Assertion;
use super::endpoint::Endpoint;
use super::jwt::Jwt;
use super::{Backoff, SEPARATOR, is_client_extension, is_token, now_ms, unsecured};
use crate::login::{Login, builtin};
use crate::settings::Settings;
use crate::{ClientError, ConfigError, Mechanism, lock};

pub(super) const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const FILE: &str = "oauthbearer.FileJwtRetriever";
pub(super) const JWT_BEARER: &str = "oauthbearer.JwtBearerJwtRetriever";
pub(super) const JWT_BEARER_GRANT: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";
const RETRIEVERS: [&str; 4] = [
    "oauthbearer.DefaultJwtRetriever",
    "oauthbearer.ClientCredentialsJwtRetriever",
    JWT_BEARER,
    FILE,
];
/// How soon a token is replaced after a server rejected it or its refresh failed.
const RETRY_MS: i64 = 5_000;
/// A token with less life than this, or than a twentieth of its whole life, may expire in transit.
const MARGIN_MS: i64 = 5_000;

/// The client's first message, with the token in it.
pub(crate) type Message = Arc<Zeroizing<String>>;

enum Grant {
    /// The value of the Authorization header.
    Secret(Zeroizing<String>),
    /// The form up to the assertion, and the assertion.
    Assertion(String, Assertion),
}

enum Source {
    Unsecured(unsecured::Issuer),
    File(Endpoint),
    /// `scope` is the end of the form, with any audience.
    Provider {
        endpoint: Endpoint,
        grant: Grant,
        scope: String,
        backoff: Backoff,
    },
}

/// The settings `sasl.login.refresh.*`.
struct Refresh {
    factor: f64,
    jitter: f64,
    min_period_ms: i64,
    buffer_ms: i64,
}

impl Refresh {
    fn new(settings: &Settings) -> Result<Self, ConfigError> {
        let ms = |name, default: u16| settings.parse(name, default).map(|s| i64::from(s) * 1000);
        Ok(Self {
            factor: settings.parse("sasl.login.refresh.window.factor", 0.8)?,
            jitter: settings.parse("sasl.login.refresh.window.jitter", 0.05)?,
            min_period_ms: ms("sasl.login.refresh.min.period.seconds", 60)?,
            buffer_ms: ms("sasl.login.refresh.buffer.seconds", 300)?,
        })
    }

    /// How long to use a token with this remaining life. `random` is between 0 and 1.
    fn delay_ms(&self, life_ms: i64, random: f64) -> i64 {
        let delay = (life_ms as f64 * (self.factor + self.jitter * random).min(1.0)) as i64;
        if life_ms < self.min_period_ms + self.buffer_ms {
            return delay;
        }
        delay.clamp(self.min_period_ms, life_ms - self.buffer_ms)
    }
}

struct Cached {
    message: Message,
    fetched_ms: i64,
    refresh_ms: i64,
    /// When logins stop using the token, shortly before it expires.
    retired_ms: i64,
}

/// A login, shared by all connections.
pub(crate) struct Client {
    source: Source,
    /// Each extension, followed by a separator.
    extensions: Zeroizing<String>,
    refresh: Refresh,
    cached: Mutex<Option<Cached>>,
    /// Whether the refresh thread runs.
    refreshing: AtomicBool,
    /// Held during a fetch. Logins that waited for a failed fetch share its error.
    failure: Mutex<Option<(Instant, ClientError)>>,
}

fn form_encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

impl Source {
    fn provider(
        settings: &Settings,
        login: &Login,
        audience: Option<&str>,
    ) -> Result<Self, ConfigError> {
        let retriever =
            builtin(settings.find("sasl.oauthbearer.jwt.retriever.class"), &RETRIEVERS)?;
        let validators = [
            "oauthbearer.DefaultJwtValidator",
            "oauthbearer.ClientJwtValidator",
            "oauthbearer.BrokerJwtValidator",
        ];
        builtin(settings.find("sasl.oauthbearer.jwt.validator.class"), &validators)?;
        let endpoint = Endpoint::new(settings, URL, login)?;
        if let Some(warning) = endpoint.cleartext_warning() {
            tracing::warn!("{warning}");
        }
        if endpoint.is_file() {
            return Ok(Self::File(endpoint));
        } else if retriever == Some(FILE) {
            return Err(ConfigError::new(URL, "FileJwtRetriever needs a file URL"));
        }
        let value = |setting: &str, option| {
            let option = || login.entries(Mechanism::OAuthBearer).find_map(|it| it.option(option));
            let setting = settings.text(&format!("sasl.oauthbearer.{setting}"));
            setting.or_else(|| Some(option()?.trim().to_owned())).filter(|it| !it.is_empty())
        };
        let id = value("client.credentials.client.id", "clientId");
        let grant = if retriever == Some(JWT_BEARER) {
            let grant = form_encode(JWT_BEARER_GRANT);
            Grant::Assertion(format!("grant_type={grant}&assertion="), Assertion::new(settings)?)
        } else if Assertion::is_configured(settings) {
            let kind = form_encode("urn:ietf:params:oauth:client-assertion-type:jwt-bearer");
            let id = id.map(|id| format!("&client_id={}", form_encode(&id))).unwrap_or_default();
            let form = format!(
                "grant_type=client_credentials{id}&client_assertion_type={kind}&client_assertion="
            );
            Grant::Assertion(form, Assertion::new(settings)?)
        } else {
            let secret = value("client.credentials.client.secret", "clientSecret");
            let (Some(id), Some(secret)) = (id, secret) else {
                return Err(login.error(
                    "the token endpoint needs the options clientId and clientSecret, or the \
                     settings sasl.oauthbearer.client.credentials.client.id and .secret",
                ));
            };
            let encodes = settings.parse("sasl.oauthbearer.header.urlencode", false)?;
            let pair = [id, secret].map(|it| if encodes { form_encode(&it) } else { it });
            let pair = Zeroizing::new(Zeroizing::new(pair).join(":"));
            Grant::Secret(Zeroizing::new(format!("Basic {}", BASE64_STANDARD.encode(&*pair))))
        };
        let backoff = Backoff::new(settings, "sasl.login")?;
        let fields =
            [("scope", value("scope", "scope")), ("audience", audience.map(str::to_owned))];
        let field =
            |(name, value): (_, Option<String>)| Some(format!("&{name}={}", form_encode(&value?)));
        let scope = fields.into_iter().filter_map(field).collect();
        Ok(Self::Provider { endpoint, grant, scope, backoff })
    }

    /// Returns a token, and its lifetime in seconds if the provider states it.
    fn fetch(&self) -> Result<(Zeroizing<String>, Option<i64>), ClientError> {
        let (endpoint, content) = match self {
            Self::Unsecured(issuer) => return Ok((Zeroizing::new(issuer.token(now_ms())), None)),
            Self::File(endpoint) => (endpoint, endpoint.get()),
            Self::Provider { endpoint, grant, scope, backoff } => {
                let request = || match grant {
                    Grant::Secret(header) => endpoint
                        .post(Some(header), &format!("grant_type=client_credentials{scope}")),
                    Grant::Assertion(form, assertion) => {
                        let assertion = form_encode(&assertion.create(now_ms())?);
                        endpoint.post(None, &Zeroizing::new(format!("{form}{assertion}{scope}")))
                    }
                };
                (endpoint, backoff.retry(request))
            }
        };
        let named = |error: ClientError| ClientError {
            message: format!("cannot get a token from {}: {error}", endpoint.setting()),
            ..error
        };
        let content = content.map_err(named)?;
        let json: Value = serde_json::from_slice(&content).unwrap_or_default();
        let token = match self {
            Self::File(_) => str::from_utf8(&content).ok(),
            _ => ["access_token", "id_token"].into_iter().find_map(|name| json.get(name)?.as_str()),
        };
        let token = token.map(str::trim).filter(|token| is_token(token));
        let token = token.ok_or_else(|| named(ClientError::fatal("the content has no token")))?;
        Ok((Zeroizing::new(token.to_owned()), json.get("expires_in").and_then(Value::as_i64)))
    }
}

impl Client {
    /// As in Kafka, the login callback handler decides whether the token comes from a provider.
    pub(crate) fn new(
        handler: Option<&str>,
        settings: &Settings,
        login: &Login,
    ) -> Result<Self, ConfigError> {
        if handler.is_some_and(|class| !class.contains("Unsecured")) {
            return Self::of_provider(settings, login, None);
        }
        let issuer = unsecured::Issuer::new(login, login.entry(Mechanism::OAuthBearer)?)?;
        Self::of_source(Source::Unsecured(issuer), "unsecuredLoginExtension_", settings, login)
    }

    pub(super) fn of_provider(
        settings: &Settings,
        login: &Login,
        audience: Option<&str>,
    ) -> Result<Self, ConfigError> {
        Self::of_source(Source::provider(settings, login, audience)?, "extension_", settings, login)
    }

    /// The options that start with `prefix` are extensions.
    fn of_source(
        source: Source,
        prefix: &str,
        settings: &Settings,
        login: &Login,
    ) -> Result<Self, ConfigError> {
        let mut extensions = Zeroizing::new(String::new());
        for (key, value) in login.entries(Mechanism::OAuthBearer).flat_map(|it| it.prefixed(prefix))
        {
            if !is_client_extension(key, value) {
                return Err(login.error(format!(
                    "an option {prefix}NAME needs a NAME of letters other than auth, and an ASCII \
                     value"
                )));
            }
            extensions.extend([key, "=", value, SEPARATOR]);
        }
        let refresh = Refresh::new(settings)?;
        Ok(Self {
            source,
            extensions,
            refresh,
            cached: Mutex::default(),
            refreshing: AtomicBool::new(false),
            failure: Mutex::default(),
        })
    }

    /// The message, if there is a valid token. Starts a refresh if one is due.
    pub(crate) fn cached(self: &Arc<Self>) -> Option<Message> {
        let (now, cached) = (now_ms(), lock(&self.cached));
        let cached = cached.as_ref().filter(|it| now < it.retired_ms)?;
        if now >= cached.refresh_ms && !self.refreshing.swap(true, Ordering::AcqRel) {
            let client = Arc::clone(self);

            if protocol_compat::threads::spawn("oauth-refresh", None, move || client.refresh())
                .is_err()
            {
                self.refreshing.store(false, Ordering::Release);
            }
        }
        Some(Arc::clone(&cached.message))
    }

    fn refresh(&self) {
        if let Err(error) = self.fetch(&mut lock(&self.failure)) {
            tracing::warn!(%error, "failed to refresh the OAuth token; the previous one stays in use");
            if let Some(cached) = lock(&self.cached).as_mut() {
                cached.refresh_ms = now_ms() + RETRY_MS;
            }
        }
        self.refreshing.store(false, Ordering::Release);
    }

    /// Returns the message, and fetches a token first if there is no valid one. This blocks.
    pub(crate) fn message(self: &Arc<Self>) -> Result<Message, ClientError> {
        let called = Instant::now();
        let mut failure = lock(&self.failure);
        match (self.cached(), &*failure) {
            (Some(message), _) => Ok(message),
            (None, Some((failed, error))) if *failed > called => Err(error.clone()),
            (None, _) => self.fetch(&mut failure),
        }
    }

    fn fetch(&self, failure: &mut Option<(Instant, ClientError)>) -> Result<Message, ClientError> {
        let fetched = self.source.fetch();
        *failure = fetched.as_ref().err().map(|error| (Instant::now(), error.clone()));
        fetched.map(|(token, lifetime)| self.store(&token, lifetime))
    }

    fn store(&self, token: &str, lifetime_seconds: Option<i64>) -> Message {
        let now = now_ms();
        let claims = Jwt::parse(token).and_then(|jwt| jwt.claims());
        let claimed = claims.ok().and_then(|claims| claims.time_ms("exp").ok()?);
        let stated = lifetime_seconds.map(|it| now.saturating_add(it.saturating_mul(1000)));
        let life_ms = claimed.or(stated).unwrap_or(now).max(now) - now;
        // The clock's milliseconds differ enough between clients to serve as jitter.
        let random = (now % 1000) as f64 / 1000.0;
        let refresh_ms = now + self.refresh.delay_ms(life_ms, random).clamp(0, life_ms);
        let retired_ms = match self.source {
            // Making the next token takes no time.
            Source::Unsecured(_) => refresh_ms,
            _ => now + life_ms - MARGIN_MS.min(life_ms / 20),
        };
        let parts = ["n,,\x01auth=Bearer ", token, SEPARATOR, &self.extensions, SEPARATOR];
        let message = Arc::new(Zeroizing::new(parts.concat()));
        *lock(&self.cached) =
            Some(Cached { message: Arc::clone(&message), fetched_ms: now, refresh_ms, retired_ms });
        message
    }

    /// Notes that a server rejected the token. The provider may have revoked its key.
    pub(crate) fn rejected(&self) {
        if let Some(cached) = lock(&self.cached).as_mut() {
            cached.refresh_ms = cached.refresh_ms.min(cached.fetched_ms + RETRY_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_refreshed_within_kafkas_window() {
        let refresh = Refresh::new(&Settings::of_client(&|_| None)).unwrap();
        assert_eq!(refresh.delay_ms(3_600_000, 0.0), 2_880_000);
        assert_eq!(refresh.delay_ms(3_600_000, 1.0), 3_060_000);
        // The buffer before the expiry applies only if the minimum period fits too.
        assert_eq!(refresh.delay_ms(600_000, 0.0), 300_000);
        assert_eq!(refresh.delay_ms(300_000, 0.0), 240_000);
        assert_eq!(refresh.delay_ms(0, 0.5), 0);
    }

    #[test]
    fn each_refresh_setting_moves_the_time() {
        for (name, value, delay_ms) in [
            ("sasl.login.refresh.window.factor", "0.45", 1_800_000),
            ("sasl.login.refresh.window.jitter", "0", 2_880_000),
            ("sasl.login.refresh.min.period.seconds", "3200", 3_200_000),
            ("sasl.login.refresh.buffer.seconds", "3000", 600_000),
        ] {
            let get = |key: &str| (key == name).then(|| value.to_owned());
            let refresh = Refresh::new(&Settings::of_client(&get)).unwrap();
            assert_eq!(refresh.delay_ms(3_600_000, 1.0), delay_ms, "{name}");
        }
    }
}
