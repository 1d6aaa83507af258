//! The security settings of a node, typed. `kelda-tls` and `kelda-sasl` read `ssl.*` and `sasl.*`.

use std::fmt;

use crate::listener::{self, SecurityProtocol};
use crate::{BrokerConfig, Settings};

pub(crate) const STANDARD_AUTHORIZER: &str =
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The settings of Kafka's `StandardAuthorizer`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthorizerConfig {
    /// `super.users`, such as `User:admin`.
    pub super_users: Vec<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub allow_everyone_if_no_acl_found: bool,
}

/// The `delegation.token.*` settings.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenConfig {
    /// `delegation.token.secret.key`.
    pub secret_key: String,
    /// `delegation.token.max.lifetime.ms`.
    pub max_lifetime_ms: i64,
    /// `delegation.token.expiry.time.ms`.
    pub expiry_time_ms: i64,
    /// `delegation.token.expiry.check.interval.ms`.
    pub expiry_check_interval_ms: i64,
}

impl fmt::Debug for TokenConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenConfig").finish_non_exhaustive()
    }
}

impl BrokerConfig {
    /// The authorizer's settings, if `authorizer.class.name` is set.
    #[must_use]
    pub fn authorizer(&self) -> Option<AuthorizerConfig> {
        let settings = &self.settings;
        (!settings.text("authorizer.class.name").is_empty()).then(|| AuthorizerConfig {
            super_users: super_users(settings).map(str::to_owned).collect(),
            allow_everyone_if_no_acl_found: settings.flag("allow.everyone.if.no.acl.found"),
        })
    }

    /// The settings of delegation tokens, if `delegation.token.secret.key` is set.
    #[must_use]
    pub fn delegation_tokens(&self) -> Option<TokenConfig> {
        let settings = &self.settings;
        let key = settings.text("delegation.token.secret.key");
        (!key.is_empty()).then(|| TokenConfig {
            secret_key: key.to_owned(),
            max_lifetime_ms: settings.int("delegation.token.max.lifetime.ms"),
            expiry_time_ms: settings.int("delegation.token.expiry.time.ms"),
            expiry_check_interval_ms: settings.int("delegation.token.expiry.check.interval.ms"),
        })
    }

    /// The listeners that open before the authorizer has loaded its ACLs.
    #[must_use]
    pub fn early_start_listeners(&self) -> Vec<String> {
        const NAME: &str = "early.start.listeners";
        match self.settings.explicit_value(NAME) {
            Some(_) => self.settings.list(NAME).map(str::to_ascii_uppercase).collect(),
            None => self.controller_listener_names.clone(),
        }
    }

    /// The security protocol of a listener name. The node need not bind that listener.
    #[must_use]
    pub fn security_protocol(&self, name: &str) -> Option<SecurityProtocol> {
        const MAP: &str = "listener.security.protocol.map";
        let mapped = listener::parse_map(self.settings.text(MAP)).ok()?.get(name).copied();
        let is_implied = self.settings.explicit_value(MAP).is_none()
            && self.controller_listener_names.iter().any(|controller| controller == name);
        mapped.or_else(|| is_implied.then_some(SecurityProtocol::Plaintext))
    }
}

impl Settings {
    /// The value that was set for a listener: with its `listener.name.NAME.` prefix, or without.
    #[must_use]
    pub fn of_listener(&self, listener: &str, name: &str) -> Option<&str> {
        self.explicit_value(&prefixed(listener, name)).or_else(|| self.explicit_value(name))
    }
}

/// The name under which a setting applies to one listener.
#[must_use]
pub fn prefixed(listener: &str, name: &str) -> String {
    format!("listener.name.{}.{name}", listener.to_ascii_lowercase())
}

impl SecurityProtocol {
    /// Whether connections are encrypted.
    #[must_use]
    pub fn uses_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether clients log in with SASL.
    #[must_use]
    pub fn uses_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

pub(crate) fn super_users(settings: &Settings) -> impl Iterator<Item = &str> {
    settings.text("super.users").split(';').map(str::trim).filter(|user| !user.is_empty())
}
