//! The tables of what can be configured.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use controller::config_defs::{self, ConfigDef};

use super::valid::{ConfigType, Valid};

/// How a broker config may change while the broker runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dynamic {
    /// Only by a restart.
    ReadOnly,
    /// For each broker.
    PerBroker,
    /// For all brokers at once, or for each.
    ClusterWide,
}

/// Whether DescribeConfigs lists a config that is not set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visibility {
    /// Always.
    Listed,
    /// Never: Kafka keeps it for itself.
    Internal,
    /// Only where it is set.
    WhenSet,
}

/// One broker config.
#[derive(Clone, Debug)]
pub struct Definition {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: ConfigType,
    /// Value when it is not set; `None` is null.
    pub default: Option<&'static str>,
    /// What its value must be.
    pub valid: Valid,
    /// How it may change.
    pub dynamic: Dynamic,
    /// Who sees it.
    pub visibility: Visibility,
    /// Why it does nothing here; it is accepted so that files of Kafka work. `None` is one that works.
    pub without_effect: Option<&'static str>,
    /// Whether it names a JVM plug-in without which the cluster would not be what its operator meant.
    pub refused_when_set: bool,
}

/// A topic, group or client-metrics config.
#[derive(Clone, Debug)]
pub struct ResourceDefinition {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: ConfigType,
    /// Value when neither it nor a synonym is set; `None` is null.
    pub default: Option<&'static str>,
    /// What its value must be.
    pub valid: Valid,
    /// Broker configs that give its default, strongest first.
    pub synonyms: Vec<Synonym>,
    /// Not shown to clients.
    pub is_internal: bool,
    /// Why it does nothing here; `None` is one that works.
    pub without_effect: Option<&'static str>,
}

/// A broker config that gives a topic config its default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Synonym {
    /// Its name.
    pub name: &'static str,
    /// Its unit in units of the topic config.
    pub factor: i64,
}

const BROKER: &str = include_str!("data/broker.tsv");
const KELDA: &str = include_str!("data/kelda.tsv");
const WITHOUT_EFFECT: &str = include_str!("data/without_effect.tsv");

/// Where Kelda's default is not Kafka's: one command starts a node, without a file.
/// The nodes of a cluster miss each other in a second, and not in ten.
const OWN_DEFAULTS: &[(&str, &str)] = &[
    ("broker.heartbeat.interval.ms", "250"),
    ("broker.session.timeout.ms", "1000"),
    ("controller.listener.names", "CONTROLLER"),
    ("controller.quorum.election.timeout.ms", "500"),
    ("controller.quorum.fetch.timeout.ms", "1000"),
    ("listeners", "PLAINTEXT://127.0.0.1:9092"),
    ("log.dir", "kelda-data"),
    ("max.partitions.per.fetch.session", "2147483647"),
    ("node.id", "1"),
    ("process.roles", "broker,controller"),
];

static DEFINITIONS: LazyLock<BTreeMap<&'static str, Definition>> = LazyLock::new(|| {
    lines(BROKER).chain(lines(KELDA)).map(definition).map(|found| (found.name, found)).collect()
});

static TOPIC: LazyLock<Vec<ResourceDefinition>> = LazyLock::new(|| resources(config_defs::TOPIC));
static GROUP: LazyLock<Vec<ResourceDefinition>> = LazyLock::new(|| resources(config_defs::GROUP));
static CLIENT_METRICS: LazyLock<Vec<ResourceDefinition>> =
    LazyLock::new(|| resources(config_defs::CLIENT_METRICS));

/// The broker config with this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Definition> {
    DEFINITIONS.get(name)
}

/// As [`find`], also behind a prefix `listener.name.NAME.` or `listener.name.NAME.MECHANISM.`.
#[must_use]
pub fn find_prefixed(name: &str) -> Option<&'static Definition> {
    if let Some(found) = find(name) {
        return Some(found);
    }
    let rest = name.strip_prefix("listener.name.")?;
    let (_, rest) = rest.split_once('.')?;
    find(rest).or_else(|| find(rest.split_once('.')?.1))
}

/// All broker configs, by name.
pub fn all() -> impl Iterator<Item = &'static Definition> {
    DEFINITIONS.values()
}

/// All topic configs, by name.
#[must_use]
pub fn topic() -> &'static [ResourceDefinition] {
    &TOPIC
}

/// All group configs, by name.
#[must_use]
pub fn group() -> &'static [ResourceDefinition] {
    &GROUP
}

/// All client-metrics configs, by name.
#[must_use]
pub fn client_metrics() -> &'static [ResourceDefinition] {
    &CLIENT_METRICS
}

/// The names that Kafka treats as one when it looks for the value of a broker config, strongest first.
#[must_use]
pub fn broker_synonyms(name: &str) -> &'static [&'static str] {
    match name {
        "log.roll.ms" | "log.roll.hours" => &["log.roll.ms", "log.roll.hours"],
        "log.roll.jitter.ms" | "log.roll.jitter.hours" => {
            &["log.roll.jitter.ms", "log.roll.jitter.hours"]
        }
        "log.retention.ms" | "log.retention.minutes" | "log.retention.hours" => {
            &["log.retention.ms", "log.retention.minutes", "log.retention.hours"]
        }
        _ => &[],
    }
}

fn lines(table: &'static str) -> impl Iterator<Item = Vec<&'static str>> {
    table
        .lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
        .map(|line| line.split('\t').collect())
}

fn column(columns: &[&'static str], at: usize) -> &'static str {
    columns.get(at).copied().unwrap_or_default()
}

fn default_of(text: &'static str) -> Option<&'static str> {
    (text != "null" && text != "<required>").then_some(text)
}

fn definition(columns: Vec<&'static str>) -> Definition {
    let name = column(&columns, 0);
    let own = OWN_DEFAULTS.iter().find(|(own, _)| *own == name).map(|(_, value)| *value);
    let note = column(&columns, 7);
    Definition {
        name,
        kind: ConfigType::from_name(column(&columns, 1)).unwrap_or(ConfigType::String),
        default: own.or_else(|| default_of(column(&columns, 2))),
        valid: Valid::parse(column(&columns, 3)),
        dynamic: match column(&columns, 4) {
            "per-broker" => Dynamic::PerBroker,
            "cluster-wide" => Dynamic::ClusterWide,
            _ => Dynamic::ReadOnly,
        },
        visibility: match column(&columns, 5) {
            "internal" => Visibility::Internal,
            "dynamic-only" | "not in ConfigDef" => Visibility::WhenSet,
            _ => Visibility::Listed,
        },
        without_effect: reason_without_effect(name),
        refused_when_set: note.contains("refuse when set"),
    }
}

fn reason_without_effect(name: &str) -> Option<&'static str> {
    static PATTERNS: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
        let rows = lines(WITHOUT_EFFECT).map(|columns| (column(&columns, 0), column(&columns, 1)));
        rows.flat_map(|(patterns, reason)| patterns.split(' ').map(move |it| (it, reason)))
            .collect()
    });
    let is_meant = |pattern: &str| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (None, Some(beginning)) => name.starts_with(beginning),
        (None, None) => name == pattern,
    };
    PATTERNS.iter().find(|(pattern, _)| is_meant(pattern)).map(|(_, reason)| *reason)
}

fn resources(table: &[ConfigDef]) -> Vec<ResourceDefinition> {
    let mut all: Vec<_> = table.iter().map(resource).collect();
    all.sort_by_key(|definition| definition.name);
    all
}

fn resource(def: &ConfigDef) -> ResourceDefinition {
    let broker = def.synonyms.first().and_then(|(name, _)| find(name));
    ResourceDefinition {
        name: def.name,
        kind: def.kind.into(),
        default: def.default.or_else(|| broker?.default),
        valid: def.valid.into(),
        synonyms: def.synonyms.iter().map(|&(name, factor)| Synonym { name, factor }).collect(),
        // CreateTopics responses omit this config, but DescribeConfigs lists it.
        is_internal: def.internal && def.name != "kelda.durability",
        without_effect: reason_without_effect(def.name).or_else(|| broker?.without_effect),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::valid::check;

    #[test]
    fn tables_are_whole() {
        assert_eq!(all().count(), 389 + 63);
        // 38 of Kafka, four of Kelda, and two for schema id validation.
        assert_eq!(topic().len(), 44);
        assert_eq!(group().len(), 27);
        for known in all() {
            if let Some(default) = known.default {
                assert_eq!(check(known.kind, &known.valid, default), Ok(()), "{}", known.name);
            }
        }
        for known in topic() {
            for synonym in &known.synonyms {
                let broker = find(synonym.name).expect("a synonym is a broker config");
                assert!(synonym.factor > 1 || broker.kind == known.kind, "{}", known.name);
            }
        }
    }

    #[test]
    fn names_may_stand_behind_a_listener() {
        assert!(find_prefixed("listener.name.external.ssl.keystore.location").is_some());
        assert!(find_prefixed("listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config").is_some());
        assert!(find_prefixed("listener.name.external.nonsense").is_none());
    }
}
