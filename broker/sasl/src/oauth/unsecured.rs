//! Unsigned tokens, Kafka's default for development. JAAS options configure both sides.

use serde_json::Value;

use super::Rejection;
use super::jwt::{self, Jwt, Object};
use crate::jaas::Entry;
use crate::login::Login;
use crate::{ConfigError, Identity, Mechanism};

fn option<'a>(entry: &'a Entry, name: &str, default: &'a str) -> &'a str {
    entry.option(name).map(str::trim).filter(|value| !value.is_empty()).unwrap_or(default)
}

fn count(login: &Login, entry: &Entry, name: &str, default: &str) -> Result<i64, ConfigError> {
    let count = option(entry, name, default).parse::<u32>().map(i64::from);
    count.map_err(|_| login.error(format!("{name} must be a number that is not negative")))
}

pub(super) struct Validator {
    principal_claim: String,
    scope_claim: String,
    required_scopes: Vec<String>,
    skew_ms: i64,
}

impl Validator {
    pub(super) fn new(login: &Login) -> Result<Self, ConfigError> {
        let entry = login.entry(Mechanism::OAuthBearer)?;
        let scopes = option(entry, "unsecuredValidatorRequiredScope", "");
        Ok(Self {
            principal_claim: option(entry, "unsecuredValidatorPrincipalClaimName", "sub").into(),
            scope_claim: option(entry, "unsecuredValidatorScopeClaimName", "scope").into(),
            required_scopes: scopes.split_whitespace().map(str::to_owned).collect(),
            skew_ms: count(login, entry, "unsecuredValidatorAllowableClockSkewMs", "0")?,
        })
    }

    pub(super) fn validate(&self, jwt: &Jwt, now_ms: i64) -> Result<Identity, Rejection> {
        if jwt.header_text("alg") != Some("none") || !jwt.signature.is_empty() {
            return Err("the token is signed, but the listener has the unsecured validator".into());
        }
        let claims = jwt.claims()?;
        let name = claims.principal(&self.principal_claim)?;
        let expires_ms = claims.expiry_ms(now_ms, self.skew_ms)?;
        let latest_ms = now_ms.saturating_add(self.skew_ms);
        if claims.time_ms("iat")?.is_some_and(|issued| issued > latest_ms || issued >= expires_ms) {
            return Err("the token's iat claim is in the future or after its expiry".into());
        }
        let scopes = claims.strings(&self.scope_claim);
        if !self.required_scopes.iter().all(|it| scopes.iter().any(|scope| scope.trim() == it)) {
            let scope = Some(format!("[{}]", self.required_scopes.join(", ")));
            return Err(Rejection { cause: "the token lacks a required scope".to_owned(), scope });
        }
        Ok(Identity { expires_ms: Some(expires_ms), ..Identity::user(name) })
    }
}

/// Makes tokens from the options `unsecuredLogin...`.
pub(super) struct Issuer {
    claims: Object,
    lifetime_seconds: i64,
}

impl Issuer {
    pub(super) fn new(login: &Login, entry: &Entry) -> Result<Self, ConfigError> {
        let mut claims = Object::new();
        for (name, value) in entry.prefixed("unsecuredLoginStringClaim_") {
            claims.insert(name.to_owned(), value.into());
        }
        for (name, value) in entry.prefixed("unsecuredLoginNumberClaim_") {
            let invalid = |_| login.error("an unsecuredLoginNumberClaim is not a number");
            claims.insert(name.to_owned(), value.parse::<f64>().map_err(invalid)?.into());
        }
        for (name, value) in entry.prefixed("unsecuredLoginListClaim_") {
            // The first character is the delimiter.
            let mut rest = value.chars();
            let delimiter = rest.next().filter(|_| !rest.as_str().is_empty());
            let items = delimiter.into_iter().flat_map(|it| rest.as_str().split(it));
            claims.insert(name.to_owned(), items.collect());
        }
        if claims.contains_key("iat") || claims.contains_key("exp") {
            return Err(login.error("the claims iat and exp cannot be set"));
        }
        let principal = option(entry, "unsecuredLoginPrincipalClaimName", "sub");
        if !claims.get(principal).is_some_and(Value::is_string) {
            return Err(login.error(format!(
                "an unsigned token needs the option unsecuredLoginStringClaim_{principal}; to use \
                 a token endpoint, set sasl.login.callback.handler.class to org.apache.kafka.\
                 common.security.oauthbearer.OAuthBearerLoginCallbackHandler"
            )));
        }
        let lifetime_seconds = count(login, entry, "unsecuredLoginLifetimeSeconds", "3600")?;
        Ok(Self { claims, lifetime_seconds })
    }

    pub(super) fn token(&self, now_ms: i64) -> String {
        let mut claims = self.claims.clone();
        let now = now_ms as f64 / 1000.0;
        // Rounded down, so that a server whose clock is slightly behind accepts the token.
        claims.insert("iat".to_owned(), now.floor().into());
        claims.insert("exp".to_owned(), (now + self.lifetime_seconds as f64).into());
        jwt::encode(Object::from_iter([("alg".to_owned(), "none".into())]), claims) + "."
    }
}
