//! Refuses security settings that show an intent, but lack a piece without which a client gains
//! access. Each refusal names the explicit setting that states the opposite intent.

use super::{Network, Reader, Roles};
use crate::listener::{SecurityProtocol, is_loopback};
use crate::security::{MAP, STANDARD_AUTHORIZER, has_authorizer, prefixed, super_users};
use crate::{Listener, Settings};

const CLIENT_AUTH: &str = "ssl.client.auth";
const MAPPING_RULES: &str = "ssl.principal.mapping.rules";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

/// What a protocol adds to PLAINTEXT.
#[derive(Clone, Copy)]
enum Layer {
    Tls,
    Sasl,
}

impl Layer {
    fn is_in(self, protocol: SecurityProtocol) -> bool {
        match self {
            Self::Tls => protocol.uses_tls(),
            Self::Sasl => protocol.uses_sasl(),
        }
    }

    /// A setting with this prefix that only a listener with this layer needs.
    fn setting<'a>(self, settings: &'a Settings, prefix: &str) -> Option<&'a str> {
        let is_of_layer = |name: &str| match self {
            Self::Tls => ["ssl.keystore.location", "ssl.keystore.key"].contains(&name),
            Self::Sasl if prefix.is_empty() => {
                name == "sasl.enabled.mechanisms" || name.starts_with("sasl.mechanism.")
            }
            Self::Sasl => name.contains("sasl."),
        };
        let set = settings.iter().filter(|(_, it)| !it.value.trim().is_empty());
        set.map(|(name, _)| name).find(|it| it.strip_prefix(prefix).is_some_and(is_of_layer))
    }
}

/// The `ssl.client.auth` that is set for a listener.
pub(crate) fn client_auth<'a>(settings: &'a Settings, listener: &Listener) -> Option<&'a str> {
    let value = match listener.security_protocol {
        SecurityProtocol::Ssl => settings.of_listener(&listener.name, CLIENT_AUTH),
        // The unprefixed setting applies only to SSL listeners (KIP-684).
        SecurityProtocol::SaslSsl => {
            settings.explicit_value(&prefixed(&listener.name, CLIENT_AUTH))
        }
        SecurityProtocol::Plaintext | SecurityProtocol::SaslPlaintext => None,
    };
    value.map(str::trim)
}

fn has_logins(settings: &Settings, listener: &Listener) -> bool {
    listener.security_protocol.uses_sasl()
        || client_auth(settings, listener).is_some_and(|it| it != "none")
}

/// Why an SSL listener among `all` must state whether its clients log in.
pub(crate) fn unstated_login(
    settings: &Settings,
    listener: &Listener,
    all: &[Listener],
    controller_names: &[String],
) -> Option<String> {
    if listener.security_protocol != SecurityProtocol::Ssl
        || client_auth(settings, listener).is_some()
    {
        return None;
    }
    let is_open = |it: &Listener| {
        it.security_protocol == SecurityProtocol::Plaintext && !controller_names.contains(&it.name)
    };
    let cause = if has_authorizer(settings) {
        "the node has an authorizer"
    } else if settings.of_listener(&listener.name, MAPPING_RULES).is_some() {
        "it has principal mapping rules"
    } else if all.iter().any(|it| has_logins(settings, it)) && !all.iter().any(is_open) {
        "another listener has logins"
    } else {
        return None;
    };
    Some(format!(
        "listener {} would admit anyone as User:ANONYMOUS, although {cause}: set {} to required, \
         or to none for anonymous clients",
        listener.name,
        prefixed(&listener.name, CLIENT_AUTH)
    ))
}

impl Reader<'_> {
    pub(super) fn intent(&mut self, network: &Network, roles: Roles) {
        let is_bound = |it: &&Listener| match network.controller_names.contains(&it.name) {
            true => roles.controller,
            false => roles.broker,
        };
        let bound = Vec::from_iter(network.listeners.iter().filter(is_bound).cloned());
        self.unstated_protocols(&bound, network);
        self.unstated_logins(&bound, network);
        self.unstated_authorizer();
        self.unstated_quorum(&bound, network);
        self.unmapped_principals(&bound, network);
    }

    /// Whether an HTTP listener uses the unprefixed `ssl.*` settings.
    fn serves_https(&self) -> bool {
        let names = ["kelda.admin.security.protocol", "kelda.schema.registry.security.protocol"];
        names.iter().any(|name| self.settings.text(name) == "SSL")
    }

    /// A protocol that comes from a default must not ignore the settings of TLS or SASL.
    fn unstated_protocols(&mut self, bound: &[Listener], network: &Network) {
        let (settings, serves_https) = (self.settings, self.serves_https());
        let has_map = settings.explicit_value(MAP).is_some();
        let unused = |listener: &Listener, layer: Layer| {
            let is_used = bound.iter().any(|it| layer.is_in(it.security_protocol))
                || matches!(layer, Layer::Tls) && serves_https;
            let own = layer.setting(settings, &prefixed(&listener.name, ""));
            own.or_else(|| layer.setting(settings, "").filter(|_| !is_used))
                .filter(|_| !layer.is_in(listener.security_protocol))
        };
        let secured = network.listeners.iter();
        let secured = secured.filter(|it| it.security_protocol != SecurityProtocol::Plaintext);
        for listener in bound.iter().filter(|_| !has_map || !network.is_stated) {
            let (name, protocol) = (&listener.name, listener.security_protocol.name());
            let is_open_controller = network.controller_names.contains(name)
                && listener.security_protocol == SecurityProtocol::Plaintext;
            let layers = [Layer::Tls, Layer::Sasl];
            let unused = layers.into_iter().find_map(|layer| unused(listener, layer));
            let cause = match (secured.clone().next().filter(|_| is_open_controller), unused) {
                (Some(other), _) => format!("listener {} is secured", other.name),
                (None, Some(setting)) => format!("{setting} is set"),
                (None, None) => continue,
            };
            let (setting, remedy) = match network.is_stated {
                true => (MAP, format!("state its protocol here, even if it is {name}:{protocol}")),
                false => ("listeners", "state the listeners here".to_owned()),
            };
            self.refuse(
                setting,
                format!("listener {name} would use {protocol}, although {cause}: {remedy}"),
            );
        }
    }

    fn unstated_logins(&mut self, bound: &[Listener], network: &Network) {
        let settings = self.settings;
        for listener in bound {
            let refusal = unstated_login(settings, listener, bound, &network.controller_names);
            refusal.into_iter().for_each(|valid| self.refuse(CLIENT_AUTH, valid));
        }
        let is_used = self.serves_https()
            || network.listeners.iter().any(|it| it.security_protocol == SecurityProtocol::Ssl);
        let ignoring = bound.iter().filter(|it| {
            it.security_protocol == SecurityProtocol::SaslSsl && client_auth(settings, it).is_none()
        });
        for listener in ignoring.filter(|_| settings.text(CLIENT_AUTH) == "required" && !is_used) {
            let own = prefixed(&listener.name, CLIENT_AUTH);
            self.refuse(
                CLIENT_AUTH,
                format!("applies only to SSL listeners: set {own} to required, or to none"),
            );
        }
    }

    fn unstated_authorizer(&mut self) {
        let settings = self.settings;
        if has_authorizer(settings) || settings.flag(controller::stated::IGNORE_ACLS) {
            return;
        }
        let denies =
            settings.explicit_value(ALLOW_EVERYONE).is_some() && !settings.flag(ALLOW_EVERYONE);
        let has_super_users = super_users(settings).next().is_some();
        let stray = [("super.users", has_super_users), (ALLOW_EVERYONE, denies)];
        if let Some((name, _)) = stray.into_iter().find(|(_, is_set)| *is_set) {
            self.refuse(
                name,
                format!(
                    "every client would be allowed everything: set authorizer.class.name=\
                     {STANDARD_AUTHORIZER}, or remove this setting"
                ),
            );
        }
    }

    /// Such a node would found a second cluster with the id of its own, but without its ACLs.
    fn unstated_quorum(&mut self, bound: &[Listener], network: &Network) {
        const NAMES: [&str; 2] =
            ["controller.quorum.voters", "controller.quorum.bootstrap.servers"];
        let expects_nodes =
            |it: &Listener| network.controller_names.contains(&it.name) && !is_loopback(&it.host);
        if bound.iter().any(expects_nodes)
            && self.settings.explicit_value("kelda.cluster.id").is_some()
            && NAMES.iter().all(|name| self.settings.text(name).is_empty())
        {
            let valid = format!("expected the cluster's controllers, unless {} is set", NAMES[1]);
            self.refuse(NAMES[0], valid);
        }
    }

    /// Without the mapping rules, a DENY for a short name matches no certificate.
    fn unmapped_principals(&mut self, bound: &[Listener], network: &Network) {
        let settings = self.settings;
        let is_unmapped = |it: &Listener| {
            it.security_protocol == SecurityProtocol::Ssl
                && has_logins(settings, it)
                && settings.of_listener(&it.name, MAPPING_RULES).is_none()
        };
        // Controllers must be super users, and so must someone who logs in.
        let needs_subject = bound
            .iter()
            .any(|it| is_unmapped(it) && network.controller_names.first() == Some(&it.name))
            || bound.iter().any(is_unmapped)
                && bound.iter().all(|it| is_unmapped(it) || !has_logins(settings, it));
        let is_short = |user: &str| !user.contains('=') && user != "User:ANONYMOUS";
        if has_authorizer(settings)
            && needs_subject
            && super_users(settings).next().is_some()
            && super_users(settings).all(is_short)
        {
            self.refuse(
                "super.users",
                format!(
                    "no certificate has such a principal: set {MAPPING_RULES}, or name whole \
                     subjects, such as User:CN=admin"
                ),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::broker_config::tests::load;

    const AUTHORIZER: &str =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    /// Each case has half a set-up, a part of its error, and the setting that states the intent.
    #[test]
    fn half_a_set_up_needs_an_explicit_setting() {
        for (half, part, explicit) in [
            (
                &["listeners=SASL_SSL://:1,CONTROLLER://:2"][..],
                "CONTROLLER would use PLAINTEXT, although listener SASL_SSL is secured",
                "listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
            ),
            (
                &[
                    "process.roles=controller",
                    "listeners=CONTROLLER://:2",
                    "ssl.keystore.location=k",
                ],
                "although ssl.keystore.location is set",
                "listener.security.protocol.map=CONTROLLER:PLAINTEXT",
            ),
            (
                &[
                    "listeners=PLAINTEXT://:1,SASL_SSL://:2",
                    "listener.name.plaintext.plain.sasl.jaas.config=x",
                ],
                "PLAINTEXT would use PLAINTEXT",
                "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
            ),
            (
                &["listeners=SSL://:1", "sasl.enabled.mechanisms=PLAIN"],
                "SSL would use SSL, although sasl.enabled.mechanisms is set",
                "listener.security.protocol.map=SSL:SSL",
            ),
            (
                &["listener.security.protocol.map=PLAINTEXT:PLAINTEXT", "ssl.keystore.location=k"],
                "state the listeners",
                "listeners=PLAINTEXT://:1",
            ),
            (&["listeners=SSL://:1", AUTHORIZER], "has an authorizer", "ssl.client.auth=none"),
            (
                &["listeners=SSL://:1", "ssl.principal.mapping.rules=DEFAULT"],
                "mapping rules",
                "listener.name.ssl.ssl.client.auth=none",
            ),
            (&["listeners=SSL://:1,SASL_SSL://:2"], "has logins", "ssl.client.auth=none"),
            (
                &["listeners=SASL_SSL://:1", "ssl.client.auth=required"],
                "applies only to SSL listeners",
                "listener.name.sasl_ssl.ssl.client.auth=none",
            ),
            (
                &["listeners=PLAINTEXT://:1,CONTROLLER://:2", "kelda.cluster.id=a"],
                "expected the cluster's controllers",
                "controller.quorum.voters=1@h:2",
            ),
            (&["super.users=User:admin"], "allowed everything", "kelda.ignore.acls=true"),
            (&["allow.everyone.if.no.acl.found=false"], "allowed everything", AUTHORIZER),
            (
                &[
                    "listeners=SSL://:1",
                    "ssl.client.auth=required",
                    AUTHORIZER,
                    "super.users=User:a",
                ],
                "no certificate has such a principal",
                "ssl.principal.mapping.rules=DEFAULT",
            ),
        ] {
            let error = load(half).expect_err(part);
            assert!(error.contains(part), "{half:?}: {error}");
            load(&[half, &[explicit]].concat()).expect(explicit);
        }
    }

    #[test]
    fn encryption_alone_and_a_listener_for_each_protocol_are_whole() {
        load(&["listeners=SSL://:1", "ssl.keystore.location=k", "ssl.truststore.location=t"])
            .expect("valid");
        load(&["listeners=PLAINTEXT://:1,SSL://:2,SASL_SSL://:3", "ssl.keystore.location=k"])
            .expect("valid");
    }
}
