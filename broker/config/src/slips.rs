//! Finds the unknown setting names that must stop a start.
//!
//! The default of a misspelt setting can delete records or open the cluster. Other unknown names
//! may belong to a plug-in or to an older Kafka, and cause only a warning.

use std::collections::BTreeSet;

use crate::security::prefixed;
use crate::valid::ConfigType;
use crate::{Settings, definition, nearest, providers, tiered};

/// The broker settings that Kafka has removed, apart from `zookeeper.*`.
const REMOVED: &[&str] = &[
    "advertised.host.name",
    "advertised.port",
    "broker.id.generation.enable",
    "control.plane.listener.name",
    "controlled.shutdown.max.retries",
    "controlled.shutdown.retry.backoff.ms",
    "delegation.token.master.key",
    "eligible.leader.replicas.enable",
    "group.coordinator.new.enable",
    "host.name",
    "inter.broker.protocol.version",
    "leader.imbalance.per.broker.percentage",
    "log.message.downconversion.enable",
    "log.message.format.version",
    "log.message.timestamp.difference.max.ms",
    "metadata.log.segment.min.bytes",
    "offsets.commit.required.acks",
    "password.encoder.cipher.algorithm",
    "password.encoder.iterations",
    "password.encoder.key.length",
    "password.encoder.keyfactory.algorithm",
    "password.encoder.old.secret",
    "password.encoder.secret",
    "port",
    "quota.consumer.default",
    "quota.producer.default",
    "reserved.broker.max.id",
];

/// What can follow the name of a listener in a prefix.
const MECHANISMS: [&str; 6] =
    ["", "gssapi.", "oauthbearer.", "plain.", "scram-sha-256.", "scram-sha-512."];

/// No known name is longer, with any prefix.
const NAME_BYTES_MAX: usize = 256;

/// The names of listeners, in any case.
pub(crate) struct Listeners<'a> {
    /// Those that this node binds or connects to.
    pub(crate) own: BTreeSet<&'a str>,
    /// Those that only `listener.security.protocol.map` names. Nodes can share one file.
    pub(crate) others: BTreeSet<&'a str>,
}

/// Why this name stops the start, if it does.
pub(crate) fn refusal(
    settings: &Settings,
    name: &str,
    listeners: &Listeners<'_>,
) -> Option<String> {
    if definition::find(name).is_some()
        || REMOVED.contains(&name)
        || providers::reads(name)
        || tiered::is_plugin_setting(settings, name)
    {
        return None;
    }
    // A `KELDA_` variable can stand for one of Kafka's names.
    let own = name.strip_prefix("kelda.");
    let mut names = [name].into_iter().chain(own).filter(|it| it.len() <= NAME_BYTES_MAX);
    match names.find_map(|it| intended(it, listeners)) {
        Some(known) => Some(format!("unknown setting; did you mean {known}?")),
        None if secret_setting(name).is_some() => Some("expected = after this name".to_owned()),
        None => own.map(|_| "unknown setting; docs/config.md lists all of them".to_owned()),
    }
}

/// The start of an unknown name, if that names a secret and no further part of a name follows.
pub(crate) fn secret_setting(name: &str) -> Option<&str> {
    let secrets = definition::all().filter(|it| it.kind == ConfigType::Password);
    let end = secrets.filter_map(|it| Some(name.find(it.name)? + it.name.len())).max()?;
    let (start, rest) = name.split_at(end);
    // A letter or two are a typo, which the message must show.
    let is_joined = rest.len() > 2 && !rest.starts_with('.');
    (is_joined && definition::find_prefixed(start).is_some()).then_some(start)
}

/// The valid name for which this one is a slip.
fn intended(name: &str, listeners: &Listeners<'_>) -> Option<String> {
    let splits = || name.match_indices('.').map(|(at, _)| name.split_at(at + 1));
    let is_valid = |(prefix, rest): (&str, &str)| {
        let mut valid = listeners.own.union(&listeners.others).flat_map(|it| prefixes(it));
        definition::find(rest).is_some() && valid.any(|it| it == prefix)
    };
    if splits().any(is_valid) {
        return None;
    }
    let with_prefix = |(prefix, rest): (&str, &str)| {
        let prefix = intended_prefix(prefix, &listeners.own)?;
        // In listener.name.ssl.ssl.client.auth, one `ssl` looks like a repetition.
        let shortened = || ["ssl.", "sasl."].iter().find_map(|it| exact(&format!("{it}{rest}")));
        Some(prefix + setting(rest).or_else(shortened)?)
    };
    // The slip can be the dot that ends the prefix.
    let joined = definition::all().filter_map(|it| Some((name.strip_suffix(it.name)?, it.name)));
    let prefixed = splits().chain(joined).filter_map(with_prefix);
    // These topic configs decide what is deleted, and do nothing in a node's settings.
    let of_topic = ["retention.", "cleanup."].iter().any(|it| name.starts_with(it));
    let whole = setting(name).or_else(|| exact(&format!("log.{name}")).filter(|_| of_topic));
    let distance = |known: &String| strsim::osa_distance(&folded(known), &folded(name));
    let candidates = whole.map(str::to_owned).into_iter().chain(prefixed);
    candidates.chain(providers::intended(name)).min_by_key(distance)
}

fn prefixes(listener: &str) -> [String; 6] {
    MECHANISMS.map(|mechanism| prefixed(listener, mechanism))
}

/// The limit is tight, because names such as INTERNAL and EXTERNAL differ little.
fn intended_prefix(prefix: &str, listeners: &BTreeSet<&str>) -> Option<String> {
    let prefix = folded(prefix);
    let candidates = listeners.iter().flat_map(|listener| {
        let measured =
            prefixes(listener).map(|it| (strsim::osa_distance(&folded(&it), &prefix), it));
        measured.into_iter().filter(|(distance, _)| *distance <= 1 + listener.len() / 10)
    });
    candidates.min().map(|(_, prefix)| prefix)
}

/// The known name that equals this one, or is close to it.
fn setting(name: &str) -> Option<&'static str> {
    let name = folded(name);
    exact(&name).or_else(|| nearest::nearest(&name, definition::all().map(|known| known.name)))
}

fn exact(name: &str) -> Option<&'static str> {
    definition::find(name).map(|known| known.name)
}

/// Removes the differences of case and of separators, which variables blur.
fn folded(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '-'], ".")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConfig;

    fn load(name: &str, environment: &[(&str, &str)]) -> Result<BrokerConfig, String> {
        let values = [
            "listeners=SASL_SSL://:1,SSL://:2,EXTERNAL://:3",
            "listener.security.protocol.map=SASL_SSL:SASL_SSL,SSL:SSL,EXTERNAL:SSL,EXTERNAL2:SSL",
            "ssl.client.auth=requested",
            &format!("{name}=1"),
        ];
        let environment = environment.iter().map(|&(name, value)| (name.into(), value.into()));
        let settings = Settings::load(None, environment, &values.map(str::to_owned));
        settings.and_then(BrokerConfig::of).map_err(|error| error.to_string())
    }

    #[test]
    fn a_slip_is_refused_with_the_intended_name() {
        for (name, meant) in [
            ("log.retention.hour", "log.retention.hours"),
            ("authoriser.class.name", "authorizer.class.name"),
            ("LOG_RETENTION_HOURS", "log.retention.hours"),
            ("retention.ms", "log.retention.ms"),
            ("kleda.durability", "kelda.durability"),
            ("kelda.log.retention.hours", "log.retention.hours"),
            ("listener.name.SSL.ssl.key.password", "listener.name.ssl.ssl.key.password"),
            ("listener.name.ssl.client.auth", "listener.name.ssl.ssl.client.auth"),
            ("listener.name.ssl.ssl.client.auht", "listener.name.ssl.ssl.client.auth"),
            ("listener.name.sslssl.key.password", "listener.name.ssl.ssl.key.password"),
            ("listeners.name.ssl.ssl.key.password", "listener.name.ssl.ssl.key.password"),
            ("listener.name.extrenal.max.connections", "listener.name.external.max.connections"),
            ("listener.name.sasl.ssl.ssl.key.password", "listener.name.sasl_ssl.ssl.key.password"),
            (
                "listener.name.sasl_ssl.scram.sha.256.sasl.jaas.config",
                "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config",
            ),
            (
                "config.providers.env.param.allowlist.patern",
                "config.providers.env.param.allowlist.pattern",
            ),
        ] {
            let error = load(name, &[]).expect_err(name);
            assert!(error.ends_with(&format!("did you mean {meant}?")), "{name}: {error}");
        }
        assert!(load("kelda.something.else", &[]).is_err());
    }

    #[test]
    fn each_known_name_with_one_letter_less_is_a_slip() {
        let listeners = Listeners { own: BTreeSet::new(), others: BTreeSet::new() };
        for known in definition::all() {
            for at in [0, known.name.len() - 1] {
                let mut name = known.name.to_owned();
                name.remove(at);
                let is_refused = refusal(&Settings::default(), &name, &listeners).is_some();
                assert!(is_refused || definition::find(&name).is_some(), "{name}");
            }
        }
    }

    #[test]
    fn the_names_of_older_releases_plug_ins_and_other_nodes_are_accepted() {
        let others = [
            "confluent.log.retention.ms",
            "cruise.control.metrics.reporter.ssl.keystore.location",
            "listener.name.external2.ssl.key.password",
            "listener.name.internal.ssl.key.password",
            "listener.name.ssl.confluent.proxy.protocol.version",
            "rsm.config.chunk.size",
        ];
        for name in REMOVED.iter().chain(&others) {
            load(name, &[]).expect(name);
        }
    }

    #[test]
    fn only_foreign_variables_are_ignored() {
        for (variable, is_refused) in [
            ("KELDA_BACKUP_INCLUDE_ALL_TOPIC", true),
            ("KELDA_SOMETHING", true),
            ("KAFKA_LOG_RETENTION_HOUR", true),
            ("KAKFA_LOG_RETENTION_HOURS", true),
            ("kelda_durability", true),
            ("KAFKA_CREATE_TOPICS", false),
            ("KELDA_LOG", false),
            ("KELDA_CLIENT_CONFIG", false),
            ("KELDA_SERVICE_HOST", false),
            ("KELDA_BROKERS_SERVICE_PORT_CLIENT", false),
            ("KELDA_0_EXTERNAL_PORT_9094_TCP_ADDR", false),
        ] {
            let result = load("node.id", &[(variable, "1")]);
            assert_eq!(result.is_err(), is_refused, "{variable}: {result:?}");
        }
    }
}
