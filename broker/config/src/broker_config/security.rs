//! Checks the security settings that need no files, and selects the inter-broker listener.

use std::collections::BTreeSet;

use super::{Network, Reader, Roles};
use crate::Listener;
use crate::listener::{SecurityProtocol, is_loopback};
use crate::security::{
    PRINCIPAL_BUILDER, has_authorizer, is_default_principal_builder, prefixed, super_users,
};

const NAME: &str = "inter.broker.listener.name";
const PROTOCOL: &str = "security.inter.broker.protocol";
const MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";

impl Reader<'_> {
    /// `None` stands for the first advertised listener, which is then a plaintext one.
    pub(super) fn inter_broker_listener(
        &mut self,
        network: &Network,
        roles: Roles,
        is_on_one_host: bool,
    ) -> Option<String> {
        let named = self.settings.text(NAME).to_ascii_uppercase();
        let protocol = self.settings.explicit_value(PROTOCOL);
        let protocol = protocol.and_then(|name| SecurityProtocol::from_name(name.trim()));
        let find = |name: &str| network.advertised.iter().find(|listener| listener.name == name);
        let first = network.advertised.first().filter(|_| roles.broker);
        let Some(first) = first else { return Some(named).filter(|name| !name.is_empty()) };
        let chosen = if !named.is_empty() {
            let chosen = find(&named);
            match (chosen, protocol) {
                (None, _) => {
                    self.refuse(NAME, "no such listener in advertised.listeners or listeners")
                }
                (Some(chosen), Some(protocol)) if chosen.security_protocol != protocol => {
                    self.refuse(PROTOCOL, format!("contradicts {NAME}: set only one of them"));
                }
                _ => {}
            }
            chosen?
        } else if let Some(protocol) = protocol {
            let has_it = |listener: &&Listener| listener.security_protocol == protocol;
            let chosen = find(protocol.name()).filter(has_it);
            let chosen = chosen.or_else(|| network.advertised.iter().find(has_it));
            if chosen.is_none() {
                self.refuse(PROTOCOL, "no advertised listener has this security protocol");
            }
            chosen?
        } else if first.security_protocol == SecurityProtocol::Plaintext {
            let kafkas = find(SecurityProtocol::Plaintext.name()).filter(|it| {
                it.name != first.name && it.security_protocol == SecurityProtocol::Plaintext
            })?;
            // Brokers on other hosts would connect to themselves.
            let is_useless =
                is_loopback(&kafkas.host) && !is_loopback(&first.host) && !is_on_one_host;
            let (chosen, other) = if is_useless { (first, kafkas) } else { (kafkas, first) };
            self.warnings.push(format!(
                "{NAME} is not set: brokers connect to each other on listener {}, not on {}",
                chosen.name, other.name
            ));
            chosen
        } else {
            // Kafka's default is the listener named PLAINTEXT.
            find(SecurityProtocol::Plaintext.name()).unwrap_or(first)
        };
        self.inter_broker_mechanism(chosen);
        Some(chosen.name.clone())
    }

    fn inter_broker_mechanism(&mut self, listener: &Listener) {
        const ENABLED: &str = "sasl.enabled.mechanisms";
        let settings = self.settings;
        let Some(mechanism) = settings.explicit_value(MECHANISM).map(str::trim) else { return };
        let enabled = settings.of_listener(&listener.name, ENABLED);
        let mut enabled = crate::valid::items(enabled.unwrap_or_else(|| settings.text(ENABLED)));
        if listener.security_protocol.uses_sasl() && !enabled.any(|name| name == mechanism) {
            let valid = format!("must be in the {ENABLED} of listener {}", listener.name);
            self.refuse(MECHANISM, valid);
        }
    }

    pub(super) fn security(&mut self, network: &Network) {
        let settings = self.settings;
        let has_authorizer = has_authorizer(settings);
        if has_authorizer
            && super_users(settings)
                .any(|it| !it.contains(':') || it.replace(' ', "").contains(",User:"))
        {
            self.refuse("super.users", "expected principals separated by ';', such as User:admin");
        }
        // Without a secured listener or an authorizer, a principal decides nothing.
        let secured = network.listeners.iter();
        let secured = secured
            .filter(|it| has_authorizer || it.security_protocol != SecurityProtocol::Plaintext);
        let own = secured.map(|listener| prefixed(&listener.name, PRINCIPAL_BUILDER));
        let names = own.map(|own| {
            if settings.explicit_value(&own).is_some() { own } else { PRINCIPAL_BUILDER.to_owned() }
        });
        let rejected: BTreeSet<_> =
            names.filter(|name| !is_default_principal_builder(settings.text(name))).collect();
        for name in rejected {
            self.refuse(&name, "Kelda cannot load JVM plug-ins: remove this setting if the cluster can run without it");
        }
        for name in settings.list("early.start.listeners").map(str::to_ascii_uppercase) {
            if has_authorizer && !network.listeners.iter().any(|listener| listener.name == name) {
                self.refuse(
                    "early.start.listeners",
                    format!("listener {name} is not defined in listeners"),
                );
            }
        }
        let (user, password) = ("kelda.admin.username", "kelda.admin.password");
        match (settings.text(user), settings.text(password)) {
            ("", "") => {}
            ("", _) => self.refuse(user, format!("required when {password} is set")),
            (_, "") => self.refuse(password, format!("required when {user} is set")),
            (name, _) if name.contains(':') => self.refuse(user, "must not contain ':'"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::SecurityProtocol;
    use crate::broker_config::tests::load;

    const BOTH: &str = "listeners=SSL://:9093,PLAINTEXT://:9092";
    const AUTHORIZER: &str =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    #[test]
    fn the_inter_broker_listener_is_chosen_as_in_kafka() {
        for (values, expected) in [
            (&["listeners=PLAINTEXT://:9092,SSL://:9093"][..], None),
            (&[BOTH], Some("PLAINTEXT")),
            (&["listeners=SSL://:9093"], Some("SSL")),
            (&[BOTH, "security.inter.broker.protocol=SSL"], Some("SSL")),
            (&[BOTH, "inter.broker.listener.name=ssl"], Some("SSL")),
        ] {
            let config = load(values).expect("valid");
            assert_eq!(config.inter_broker_listener.as_deref(), expected, "{values:?}");
        }
    }

    #[test]
    fn the_listener_named_plaintext_is_preferred_if_other_brokers_can_reach_it() {
        for (host, voter, expected) in [
            ("b1", "b1", "PLAINTEXT"),
            ("localhost", "127.0.0.1", "PLAINTEXT"),
            ("localhost", "b1", "FIRST"),
        ] {
            let config = load(&[
                "listeners=FIRST://:1,PLAINTEXT://:2",
                "listener.security.protocol.map=FIRST:PLAINTEXT,PLAINTEXT:PLAINTEXT",
                &format!("advertised.listeners=FIRST://first:1,PLAINTEXT://{host}:2"),
                &format!("controller.quorum.voters=1@{voter}:3"),
            ])
            .expect("valid");
            assert_eq!(config.inter_broker_listener.as_deref(), Some(expected), "{host} {voter}");
            assert!(config.settings.warnings()[0].contains(&format!("on listener {expected},")));
        }
    }

    #[test]
    fn settings_that_cannot_be_honoured_are_named() {
        for (values, part) in [
            (&["security.inter.broker.protocol=SSL"][..], "no advertised listener has"),
            (
                &[
                    BOTH,
                    "security.inter.broker.protocol=SSL",
                    "inter.broker.listener.name=PLAINTEXT",
                ],
                "set only one",
            ),
            (
                &["listeners=SASL_SSL://:1", "sasl.mechanism.inter.broker.protocol=PLAIN"],
                "must be in the sasl.enabled.mechanisms of listener SASL_SSL",
            ),
            (&[BOTH, "principal.builder.class=com.acme.Builder"], "JVM plug-ins"),
            (&[BOTH, "listener.name.ssl.principal.builder.class=com.acme.E"], "JVM plug-ins"),
            (&[AUTHORIZER, "super.users=User:a;b"], "such as User:admin"),
            (&[AUTHORIZER, "super.users=User:a, User:b"], "separated by ';'"),
            (&[AUTHORIZER, "early.start.listeners=X"], "X is not defined"),
            (&["kelda.admin.password=secret"], "required when kelda.admin.password"),
            (&["kelda.admin.username=ops"], "required when kelda.admin.username"),
            (&["listener.name.kelda_admin.ssl.keystore.location=/x"], "must be SSL when"),
            (
                &[
                    "kelda.schema.registry.listener=:8081",
                    "listener.name.kelda_schema_registry.ssl.client.auth=required",
                ],
                "must be SSL when listener.name.kelda_schema_registry.ssl.client.auth is set",
            ),
            (
                &[
                    "process.roles=broker",
                    "listeners=SSL://:1",
                    "controller.quorum.voters=2@h:1",
                    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL",
                ],
                "CONTROLLER has no security protocol",
            ),
        ] {
            let error = load(values).expect_err(part);
            assert!(error.contains(part), "{values:?}: {error}");
        }
        assert!(load(&["principal.builder.class=com.acme.Builder"]).is_ok());
    }

    #[test]
    fn controller_listeners_follow_the_order_of_their_names() {
        let config = load(&[
            "listeners=PLAINTEXT://:1,OLD://h:2,NEW://h:3",
            "advertised.listeners=PLAINTEXT://h:1,OLD://a:2",
            "controller.listener.names=NEW,OLD",
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OLD:PLAINTEXT,NEW:SSL",
        ])
        .expect("valid");
        let found = config.controller_listeners.iter();
        let found: Vec<_> = found.map(|it| (&*it.host, it.security_protocol)).collect();
        assert_eq!(found, [("h", SecurityProtocol::Ssl), ("a", SecurityProtocol::Plaintext)]);
    }

    #[test]
    fn the_settings_of_another_nodes_listener_cause_a_warning() {
        let name = "listener.name.other.ssl.keystore.location";
        let config = load(&["listeners=SASL_SSL://:1", &format!("{name}=/x")]).expect("valid");
        let warnings = config.security_warnings().join("\n");
        assert!(warnings.contains(name), "{warnings}");
    }
}
