//! The security settings of a node, typed. `kelda-tls` and `kelda-sasl` read `ssl.*` and `sasl.*`.

use std::fmt;

use crate::broker_config::intent::unstated_login;
use crate::listener::{self, Listener, SecurityProtocol};
use crate::{BrokerConfig, Settings, definition};

pub(crate) const PRINCIPAL_BUILDER: &str = "principal.builder.class";
pub(crate) const MAP: &str = "listener.security.protocol.map";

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
        has_authorizer(settings).then(|| AuthorizerConfig {
            super_users: super_users(settings).map(str::to_owned).collect(),
            allow_everyone_if_no_acl_found: settings.flag("allow.everyone.if.no.acl.found"),
        })
    }

    /// Whether this node must not serve a cluster that has ACLs.
    #[must_use]
    pub fn refuses_acls(&self) -> bool {
        !has_authorizer(&self.settings) && !self.settings.flag(controller::stated::IGNORE_ACLS)
    }

    /// Whether a resource without ACLs is open to all clients.
    #[must_use]
    pub fn opens_without_acls(&self) -> bool {
        self.authorizer().is_none_or(|it| it.allow_everyone_if_no_acl_found)
    }

    /// The settings of delegation tokens, if `delegation.token.secret.key` is set.
    #[must_use]
    pub fn delegation_tokens(&self) -> Option<TokenConfig> {
        let settings = &self.settings;
        let key = settings.text("delegation.token.secret.key");
        (!key.is_empty()).then(|| TokenConfig {
            secret_key: key.to_owned(),
            max_lifetime_ms: settings.int("delegation.token.max.lifetime.ms"),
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
        let mapped = listener::parse_map(self.settings.text(MAP)).ok()?.get(name).copied();
        let is_implied = self.settings.explicit_value(MAP).is_none()
            && self.controller_listener_names.iter().any(|controller| controller == name);
        mapped.or_else(|| is_implied.then_some(SecurityProtocol::Plaintext))
    }

    /// The listeners under `settings`, in which dynamic configs may have replaced `listeners`.
    ///
    /// # Errors
    /// The list is malformed, or changes a listener that needs a restart.
    pub fn listeners_under(&self, settings: &Settings) -> Result<Vec<Listener>, String> {
        let is_same = |name| settings.explicit_value(name) == self.settings.explicit_value(name);
        if is_same("listeners") && is_same(MAP) {
            return Ok(self.listeners.clone());
        }
        let mut map = listener::parse_map(settings.text(MAP))?;
        for old in &self.listeners {
            let protocol = map.entry(old.name.clone()).or_insert(old.security_protocol);
            if *protocol != old.security_protocol {
                return Err(format!(
                    "Security protocol cannot be updated for existing listener {}",
                    old.name
                ));
            }
        }
        if is_same("listeners") {
            return Ok(self.listeners.clone());
        }
        let listeners = listener::parse_list(settings.text("listeners"), &map)?;
        let first = self.advertised_listeners.first().map(|first| &first.name);
        let inter_broker = self.inter_broker_listener.as_ref().or(first);
        let is_fixed =
            |name| self.controller_listener_names.contains(name) || Some(name) == inter_broker;
        for old in &self.listeners {
            match listeners.iter().find(|new| new.name == old.name) {
                Some(new) if new != old => {
                    return Err(format!(
                        "The address of listener {} cannot be updated without a restart",
                        old.name
                    ));
                }
                None if is_fixed(&old.name) => {
                    return Err(format!(
                        "Listener {} connects the nodes and cannot be removed without a restart",
                        old.name
                    ));
                }
                _ => {}
            }
        }
        for new in listeners.iter().filter(|new| !self.listeners.contains(new)) {
            let is_taken = |other: &Listener| other != new && other.port == new.port;
            if is_fixed(&new.name) {
                return Err(format!(
                    "Controller listener {} cannot be added without a restart",
                    new.name
                ));
            } else if new.port == 0 || listeners.iter().any(is_taken) {
                return Err(format!("Listener {} needs a port of its own", new.name));
            }
            unstated_login(settings, new, &listeners, &self.controller_listener_names)
                .map_or(Ok(()), Err)?;
        }
        Ok(listeners)
    }

    /// Security settings that are valid, but probably do not do what the operator intends.
    #[must_use]
    pub fn security_warnings(&self) -> Vec<String> {
        const MECHANISM: &str = "sasl.mechanism.controller.protocol";
        let (settings, mut warnings) = (&self.settings, Vec::new());
        let names = self.listeners.iter().map(|it| &*it.name);
        let names = names.chain(self.controller_listener_names.iter().map(String::as_str));
        let prefixes: Vec<_> = names
            .chain(["kelda_admin", "kelda_schema_registry"])
            .map(|name| prefixed(name, ""))
            .collect();
        for (name, _) in settings.iter().filter(|(name, _)| name.starts_with("listener.name.")) {
            let is_security =
                definition::find_prefixed(name).is_some_and(|it| is_listener_security(it.name));
            if is_security && !prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                warnings
                    .push(format!("{name} is ignored: its prefix names no listener of this node"));
            }
        }
        let first = self.controller_listener_names.first();
        let uses_sasl = first
            .and_then(|name| self.security_protocol(name))
            .is_some_and(SecurityProtocol::uses_sasl);
        if uses_sasl
            && self.roles.controller
            && !self.is_alone
            && settings.text(MECHANISM).starts_with("SCRAM")
        {
            warnings.push(format!(
                "{MECHANISM} is SCRAM, whose credentials are in the metadata log: several \
                 controllers may be unable to elect a leader after all of them were stopped; use \
                 PLAIN or mutual TLS between controllers"
            ));
        }
        let is_of_own_role =
            |it: &&Listener| self.roles.broker != self.controller_listener_names.contains(&it.name);
        let offers_tls = settings.text("kelda.admin.security.protocol") == "SSL"
            || self
                .listeners
                .iter()
                .filter(is_of_own_role)
                .any(|it| it.security_protocol.uses_tls());
        if self.admin_listener.as_ref().is_some_and(|(host, _)| !listener::is_loopback(host))
            && !settings.text("kelda.admin.username").is_empty()
            && !offers_tls
        {
            warnings.push("kelda.admin.password crosses the network in clear text: set kelda.admin.security.protocol=SSL".to_owned());
        }
        warnings
    }
}

impl Settings {
    /// Fails if a stored dynamic config that secures this listener is not applied. The listener
    /// would be weaker than its operator intended.
    ///
    /// # Errors
    /// The name of the config, and the reason.
    pub fn check_honoured(&self, listener: &str) -> Result<(), String> {
        let prefix = prefixed(listener, "");
        let applies = |name: &str| name.starts_with(&prefix) || !name.starts_with("listener.name.");
        match self.unhonoured.iter().find(|(name, _)| applies(name)) {
            Some((name, reason)) => Err(format!("dynamic config {name}: {reason}")),
            None => Ok(()),
        }
    }

    /// Whether the listeners and their security settings are the same in both.
    #[must_use]
    pub fn has_same_listeners(&self, other: &Self) -> bool {
        let relevant = |(name, _): &(&str, _)| concerns_listeners(name);
        self.unhonoured == other.unhonoured
            && self.iter().filter(relevant).eq(other.iter().filter(relevant))
    }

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

pub(crate) fn has_authorizer(settings: &Settings) -> bool {
    !settings.text("authorizer.class.name").is_empty()
}

pub(crate) fn super_users(settings: &Settings) -> impl Iterator<Item = &str> {
    settings.text("super.users").split(';').map(str::trim).filter(|user| !user.is_empty())
}

/// Whether a setting defines listeners, or can affect their security.
#[must_use]
pub fn concerns_listeners(name: &str) -> bool {
    name.starts_with("listener") || is_listener_security(name)
}

/// Whether a security setting can differ between listeners.
pub(crate) fn is_listener_security(name: &str) -> bool {
    name.starts_with("ssl.")
        || name.starts_with("sasl.")
        || ["connections.max.reauth.ms", PRINCIPAL_BUILDER].contains(&name)
}

pub(crate) fn is_default_principal_builder(class: &str) -> bool {
    let default = definition::find(PRINCIPAL_BUILDER).and_then(|it| it.default);
    class.trim().is_empty() || Some(class.trim()) == default
}
