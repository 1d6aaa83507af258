//! Validates tokens that an identity provider has signed.

use super::Rejection;
use super::jwks::Keys;
use super::jwt::Jwt;
use crate::error::quoted;
use crate::login::{Login, builtin};
use crate::settings::{Setting, Settings};
use crate::{ConfigError, Identity};

pub(super) struct Validator {
    keys: Keys,
    issuer: Option<String>,
    audiences: Option<Vec<String>>,
    principal_claim: String,
    scope_claim: String,
    skew_ms: i64,
}

/// The expected issuer or audience. As in Kafka 4.4, omitting it needs explicit consent.
fn expected(
    settings: &Settings,
    what: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<Setting>, ConfigError> {
    let name = format!("sasl.oauthbearer.expected.{what}");
    let consent = format!("sasl.oauthbearer.allow.unverified.{what}");
    let setting = settings.find(&name);
    if setting.is_none() {
        if !settings.parse(&consent, false)? {
            let reason = format!("must be set to validate tokens, unless {consent} is true");
            return Err(ConfigError::new(name, reason));
        }
        warnings.push(format!("{name} is not set, so OAUTHBEARER accepts tokens of any {what}"));
    }
    Ok(setting)
}

impl Validator {
    pub(super) fn new(
        settings: &Settings,
        login: &Login,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        let validators = ["oauthbearer.DefaultJwtValidator", "oauthbearer.BrokerJwtValidator"];
        builtin(settings.find("sasl.oauthbearer.jwt.validator.class"), &validators)?;
        let claim = |name: &str| {
            let setting = settings.text(&format!("sasl.oauthbearer.{name}.claim.name"));
            setting.unwrap_or_else(|| name.to_owned())
        };
        let skew_seconds = settings.parse("sasl.oauthbearer.clock.skew.seconds", 30_u32)?;
        Ok(Self {
            issuer: expected(settings, "issuer", warnings)?.map(|setting| setting.value),
            audiences: expected(settings, "audience", warnings)?
                .map(|setting| setting.list().map(str::to_owned).collect()),
            principal_claim: claim("sub"),
            scope_claim: claim("scope"),
            skew_ms: i64::from(skew_seconds) * 1000,
            keys: Keys::new(settings, login, warnings)?,
        })
    }

    pub(super) fn validate(&self, jwt: &Jwt, now_ms: i64) -> Result<Identity, Rejection> {
        self.keys.verify(jwt)?;
        let claims = jwt.claims()?;
        let expires_ms = claims.expiry_ms(now_ms, self.skew_ms)?;
        let issued_ms = claims.time_ms("iat")?.ok_or("the token has no iat claim")?;
        let not_before_ms = claims.time_ms("nbf")?.unwrap_or(0);
        if not_before_ms > now_ms.saturating_add(self.skew_ms) {
            return Err("the token is not valid yet".into());
        }
        if expires_ms < issued_ms.max(not_before_ms) {
            return Err("the token expires before its iat or nbf claim".into());
        }
        let issuer = claims.text("iss").unwrap_or_default();
        if self.issuer.as_ref().is_some_and(|expected| expected != issuer) {
            let issuer = quoted(issuer);
            return Err(
                format!("the issuer {issuer} is not sasl.oauthbearer.expected.issuer").into()
            );
        }
        let audiences = claims.strings("aud");
        if let Some(expected) = &self.audiences
            && !expected.iter().any(|audience| audiences.contains(&audience.as_str()))
        {
            let found = quoted(&audiences.join(","));
            let cause =
                format!("the audience {found} is not in sasl.oauthbearer.expected.audience");
            return Err(cause.into());
        }
        let mut scopes: Vec<_> =
            claims.strings(&self.scope_claim).into_iter().map(str::trim).collect();
        scopes.sort_unstable();
        if scopes.contains(&"") || scopes.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err("the token has an empty or repeated scope".into());
        }
        let name = claims.principal(&self.principal_claim)?.trim_ascii();
        Ok(Identity { expires_ms: Some(expires_ms), ..Identity::user(name) })
    }
}
