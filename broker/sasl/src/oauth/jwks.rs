//! The identity provider's signing keys (RFC 7517), and the thread that refreshes them.
//!
//! A login never waits for the provider. A token with an unknown key id fails and requests a
//! refresh. A failed refresh keeps the last good keys.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use super::Backoff;
use super::endpoint::Endpoint;
use super::jwt::Jwt;
use crate::error::quoted;
use crate::login::Login;
use crate::settings::Settings;
use crate::{ClientError, ConfigError, lock};

pub(super) const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
/// The most signature checks for one token. Only tokens without a key id need several.
const MAX_CANDIDATES: usize = 8;
/// Kafka notices a changed file at once.
const FILE_POLL: Duration = Duration::from_secs(5);

struct Key {
    id: Option<String>,
    /// The only algorithm that the provider uses this key with, if it says so.
    algorithm: Option<String>,
    key: DecodingKey,
}

impl Key {
    /// Returns `None` for encryption keys, symmetric keys and unknown types.
    fn parse(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk.get(name)?.as_str();
        let number = |name: &str| text(name).map(|base64| base64.trim_end_matches('='));
        let operations = jwk.get("key_ops").and_then(Value::as_array);
        if text("use").is_some_and(|purpose| purpose != "sig")
            || operations.is_some_and(|all| !all.iter().any(|it| it == "verify"))
        {
            return None;
        }
        let key = match (text("kty")?, text("crv")) {
            ("RSA", _) => Ok(DecodingKey::from_rsa_raw_components(
                &unsigned(number("n")?)?,
                &unsigned(number("e")?)?,
            )),
            ("EC", Some("P-256" | "P-384")) => {
                DecodingKey::from_ec_components(number("x")?, number("y")?)
            }
            ("OKP", Some("Ed25519")) => DecodingKey::from_ed_components(number("x")?),
            _ => return None,
        };
        let owned = |name| text(name).map(str::to_owned);
        Some(Self { id: owned("kid"), algorithm: owned("alg"), key: key.ok()? })
    }
}

/// Decodes an RSA parameter. Some providers add a sign byte, or use the standard Base64 alphabet.
fn unsigned(base64: &str) -> Option<Vec<u8>> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(base64.replace('+', "-").replace('/', "_")).ok()?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

fn fetch(endpoint: &Endpoint) -> Result<Vec<Value>, ClientError> {
    let set: Value = serde_json::from_slice(&endpoint.get()?).unwrap_or_default();
    let keys = set.get("keys").and_then(Value::as_array).cloned();
    keys.ok_or_else(|| ClientError::fatal("the content is not a JSON web key set"))
}

fn usable(set: &[Value]) -> Arc<[Key]> {
    set.iter().filter_map(Key::parse).collect()
}

pub(super) struct Keys {
    current: Arc<Mutex<Arc<[Key]>>>,
    /// Requests a refresh. Dropping it ends the thread.
    refresh: SyncSender<()>,
}

impl Keys {
    /// Fetches the keys, with retries, and starts the thread.
    pub(super) fn new(
        settings: &Settings,
        login: &Login,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        let endpoint = Endpoint::new(settings, URL, login)?;
        let backoff = Backoff::new(settings, "sasl.oauthbearer.jwks.endpoint")?;
        let ms = settings.parse("sasl.oauthbearer.jwks.endpoint.refresh.ms", 3_600_000_u64)?;
        let period = Duration::from_millis(ms.max(1));
        let period = if endpoint.is_file() { period.min(FILE_POLL) } else { period };
        let setting = endpoint.setting().to_owned();
        let set = backoff.retry(|| fetch(&endpoint));
        let set = set.map_err(|error| ConfigError::new(&setting, error.message))?;
        let keys = usable(&set);
        let supported = "RSA, P-256, P-384 or Ed25519";
        if keys.is_empty() {
            return Err(ConfigError::new(
                setting,
                format!("the key set has no {supported} signing key"),
            ));
        }
        if set.iter().filter(|jwk| jwk["use"] != "enc").count() > keys.len() {
            warnings
                .push(format!("{setting}: keys other than {supported} signing keys are ignored"));
        }
        warnings.extend(endpoint.cleartext_warning());
        let current = Arc::new(Mutex::new(keys));
        let (refresh, requests) = mpsc::sync_channel(1);
        let refresher = Refresher {
            endpoint,
            current: Arc::downgrade(&current),
            requests,
            period,
            spacing: backoff.total.min(period),
        };
        let spawned = protocol_compat::threads::spawn("jwks", None, || refresher.run());
        spawned.map_err(|e| ConfigError::new(setting, format!("cannot start a thread: {e}")))?;
        Ok(Self { current, refresh })
    }

    /// Verifies a token's signature.
    pub(super) fn verify(&self, jwt: &Jwt) -> Result<(), String> {
        let name = jwt.header_text("alg").unwrap_or_default();
        // The algorithm "none" does not parse, and no key is of the HMAC family.
        let algorithm: Algorithm =
            name.parse().map_err(|_| format!("the algorithm {} is not accepted", quoted(name)))?;
        if jwt.header.contains_key("crit") {
            return Err("the token has a critical header extension".to_owned());
        }
        let id = jwt.header_text("kid");
        let keys = Arc::clone(&lock(&self.current));
        let named = || keys.iter().filter(|key| id.is_none() || key.id.as_deref() == id);
        let verified = named()
            .filter(|key| key.key.family() == algorithm.family())
            .filter(|key| key.algorithm.as_deref().is_none_or(|only| only == name))
            .take(MAX_CANDIDATES)
            .any(|key| {
                let signed = jwt.signed.as_bytes();
                jsonwebtoken::crypto::verify(jwt.signature, signed, &key.key, algorithm)
                    .unwrap_or(false)
            });
        if verified {
            return Ok(());
        }
        // The provider may have rotated its keys. A full channel already holds a request.
        let _ = self.refresh.try_send(());
        Err(match id.filter(|_| named().next().is_none()) {
            Some(id) => format!("the key set has no key with the token's id {}", quoted(id)),
            None => "the token's signature is invalid".to_owned(),
        })
    }
}

struct Refresher {
    endpoint: Endpoint,
    current: Weak<Mutex<Arc<[Key]>>>,
    requests: Receiver<()>,
    period: Duration,
    /// The least time between two refreshes, however many tokens request one.
    spacing: Duration,
}

impl Refresher {
    fn run(self) {
        let (mut wait, mut failing) = (self.period, false);
        while self.requests.recv_timeout(wait) != Err(RecvTimeoutError::Disconnected) {
            let fetched = fetch(&self.endpoint);
            let Some(current) = self.current.upgrade() else { return };
            match &fetched {
                // An empty set counts too: the provider has withdrawn its keys.
                Ok(set) => *lock(&current) = usable(set),
                Err(error) if !failing => tracing::warn!(
                    setting = self.endpoint.setting(),
                    %error,
                    "failed to refresh the JSON web key set; the previous keys stay in use"
                ),
                Err(_) => {}
            }
            failing = fetched.is_err();
            let Some(requested) = self.pause() else { return };
            wait = if requested || failing { Duration::ZERO } else { self.period - self.spacing };
        }
    }

    /// Waits for `spacing`. Returns whether a refresh was requested, or `None` to stop.
    fn pause(&self) -> Option<bool> {
        let (start, mut requested) = (Instant::now(), false);
        while let Some(rest) = self.spacing.checked_sub(start.elapsed()) {
            match self.requests.recv_timeout(rest) {
                Ok(()) => requested = true,
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
        Some(requested)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_rsa_parameter_may_have_a_sign_byte_and_either_alphabet() {
        for text in ["-_8", "APv_", "APv/", "+/8"] {
            assert_eq!(super::unsigned(text), Some(vec![0xfb, 0xff]), "{text}");
        }
    }
}
