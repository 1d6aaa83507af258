//! What configs of topics, groups and client metrics subscriptions exist, and which values they take.
//!
//! Texts of refusals are those of Apache Kafka 4.4.0 (observed). Broker configs are not here: their rules are the
//! broker's ([`BrokerConfigRules`]).

mod client_metrics_table;
mod group_table;
pub mod restore;
mod rules;
pub mod tiered;
mod topic_table;
pub mod value;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub use client_metrics_table::CLIENT_METRICS;
pub use group_table::GROUP;
pub use rules::{validate_client_metrics, validate_group, validate_topic};
pub use topic_table::TOPIC;

use protocol_compat::ids::BrokerId;

use self::value::{ConfigType, Value};
use crate::image::{ConfigResource, ConfigsImage};

/// Type of a config's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `true` or `false`, in any case.
    Boolean,
    /// 32-bit integer.
    Int,
    /// 64-bit integer.
    Long,
    /// Floating point number.
    Double,
    /// Text.
    String,
    /// Texts separated by commas.
    List,
}

impl From<Kind> for ConfigType {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Boolean => Self::Boolean,
            Kind::Int => Self::Int,
            Kind::Long => Self::Long,
            Kind::Double => Self::Double,
            Kind::String => Self::String,
            Kind::List => Self::List,
        }
    }
}

/// The notation of [`value::Valid`] in constant tables.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Valid {
    /// All.
    Any,
    /// Numbers from this on.
    AtLeast(i64),
    /// Numbers from the first to the second, inclusive.
    Between(i64, i64),
    /// These words; for lists, each element.
    OneOf(&'static [&'static str]),
    /// 1 to 9, or -1.
    GzipLevel,
    /// `*`, or `partition:broker` pairs.
    ThrottledReplicas,
    /// `earliest`, `latest` or `by_duration:` with an ISO 8601 duration.
    OffsetReset,
}

impl From<Valid> for value::Valid {
    fn from(valid: Valid) -> Self {
        match valid {
            Valid::AtLeast(min) => Self::Range { min: min as f64, max: f64::INFINITY, or: None },
            Valid::Between(min, max) => Self::Range { min: min as f64, max: max as f64, or: None },
            Valid::GzipLevel => Self::Range { min: 1.0, max: 9.0, or: Some(-1.0) },
            Valid::OneOf(words) => Self::OneOf(words.to_vec()),
            Valid::Any | Valid::ThrottledReplicas | Valid::OffsetReset => Self::Any,
        }
    }
}

/// One config.
#[derive(Clone, Copy, Debug)]
pub struct ConfigDef {
    /// Its name.
    pub name: &'static str,
    /// Type of the value.
    pub kind: Kind,
    /// Default; `None` is null.
    pub default: Option<&'static str>,
    /// Which values.
    pub valid: Valid,
    /// Broker configs that give the default, strongest first, with the factor of their unit.
    pub synonyms: &'static [(&'static str, i64)],
    /// Whether it is left out of descriptions.
    pub internal: bool,
}

pub(crate) const fn def(
    name: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    valid: Valid,
    synonyms: &'static [(&'static str, i64)],
) -> ConfigDef {
    ConfigDef { name, kind, default, valid, synonyms, internal: false }
}

impl ConfigDef {
    pub(crate) const fn internal(mut self) -> Self {
        self.internal = true;
        self
    }
}

/// The definition of this name in a table.
#[must_use]
pub fn find(table: &'static [ConfigDef], name: &str) -> Option<&'static ConfigDef> {
    table.iter().find(|def| def.name == name)
}

/// Whether this release knows a topic config and accepts the value.
#[must_use]
pub fn is_topic_config(name: &str, value: &str) -> bool {
    find(TOPIC, name).is_some_and(|def| parse(def, value).is_ok())
}

/// Whether this is a topic config of Kelda that Apache Kafka does not know. Kafka 4.4 skips its
/// records, so its snapshots lack it.
pub(crate) fn is_unknown_to_kafka(name: &str) -> bool {
    (name.starts_with("kelda.") || name.starts_with("confluent.")) && find(TOPIC, name).is_some()
}

/// Where a value comes from; the numbers are those of `DescribeConfigs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i8)]
pub enum Source {
    /// An override of the topic.
    Topic = 1,
    /// An override of this broker.
    Broker = 2,
    /// The cluster-wide broker default.
    BrokerDefault = 3,
    /// `server.properties`.
    Static = 4,
    /// The built-in default.
    Default = 5,
}

/// The value that holds for a topic, and where it comes from.
#[must_use]
pub(crate) fn effective_topic_config(
    def: &ConfigDef,
    topic: &BTreeMap<String, String>,
    configs: &ConfigsImage,
    node: &ConfigResource,
    static_configs: &BTreeMap<String, String>,
) -> (Option<String>, Source) {
    if let Some(value) = topic.get(def.name) {
        return (Some(value.clone()), Source::Topic);
    }
    let dynamic =
        [(node.clone(), Source::Broker), (ConfigResource::broker_default(), Source::BrokerDefault)];
    for (resource, source) in dynamic {
        for &(synonym, factor) in def.synonyms {
            if let Some(value) = configs.get(&resource, synonym) {
                return (Some(in_unit(value, factor)), source);
            }
        }
    }
    for &(synonym, factor) in def.synonyms {
        if let Some(value) = static_configs.get(synonym) {
            return (Some(in_unit(value, factor)), Source::Static);
        }
    }
    (def.default.map(str::to_owned), Source::Default)
}

/// A broker config in the unit of the topic config; -1 means the same in every unit.
fn in_unit(value: &str, factor: i64) -> String {
    match value.trim().parse::<i64>() {
        Ok(number) if factor != 1 && number >= 0 => number.saturating_mul(factor).to_string(),
        _ => value.to_owned(),
    }
}

/// A config was refused; its text is the answer's message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// INVALID_CONFIG or INVALID_REQUEST.
    pub code: protocol_compat::ErrorCode,
    /// Kafka's text.
    pub message: String,
}

impl Refusal {
    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self { code: protocol_compat::ErrorCode::InvalidConfig, message: message.into() }
    }

    pub(crate) fn request(message: impl Into<String>) -> Self {
        Self { code: protocol_compat::ErrorCode::InvalidRequest, message: message.into() }
    }

    fn value(def: &ConfigDef, value: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self::config(format!("Invalid value {value} for configuration {}: {why}", def.name))
    }
}

/// What [`BrokerConfigRules`] holds.
type Rules =
    dyn Fn(Option<BrokerId>, &str, &BTreeMap<String, String>) -> Result<(), Refusal> + Send + Sync;

/// The broker's own rules for its dynamic configs. Without them every one is taken.
#[derive(Clone)]
pub struct BrokerConfigRules(Arc<Rules>);

impl BrokerConfigRules {
    /// `rules` gets the broker that is meant, if it is registered; the resource's name, a broker's id or empty for all; and all
    /// configs that it would have.
    pub fn new(
        rules: impl Fn(Option<BrokerId>, &str, &BTreeMap<String, String>) -> Result<(), Refusal>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self(Arc::new(rules))
    }

    pub(crate) fn check(
        &self,
        registered: Option<BrokerId>,
        resource: &str,
        configs: &BTreeMap<String, String>,
    ) -> Result<(), Refusal> {
        (self.0)(registered, resource, configs)
    }
}

impl Default for BrokerConfigRules {
    fn default() -> Self {
        Self::new(|_, _, _| Ok(()))
    }
}

impl fmt::Debug for BrokerConfigRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BrokerConfigRules")
    }
}

/// Reads a value by its type and checks it by its rule.
pub(crate) fn parse(def: &ConfigDef, text: &str) -> Result<Value, Refusal> {
    let has_empty_item = !text.trim().is_empty() && text.split(',').any(|it| it.trim().is_empty());
    if has_empty_item && matches!((def.kind, def.valid), (Kind::List, Valid::OneOf(_))) {
        return Err(Refusal::config(format!(
            "Configuration '{}' values must not be empty.",
            def.name
        )));
    }
    let value = value::parse(def.kind.into(), &def.valid.into(), text)
        .map_err(|(shown, reason)| Refusal::value(def, shown, reason))?;
    match (def.valid, &value) {
        (Valid::ThrottledReplicas, Value::List(parts)) => throttled_replicas(def, parts)?,
        (Valid::OffsetReset, Value::Text(text)) => offset_reset(def, text)?,
        _ => {}
    }
    Ok(value)
}

fn throttled_replicas(def: &ConfigDef, parts: &[String]) -> Result<(), Refusal> {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let pair = |part: &String| part.split_once(':').is_some_and(|(p, b)| digits(p) && digits(b));
    if parts.iter().all(pair) || parts == ["*"] {
        return Ok(());
    }
    Err(Refusal::value(
        def,
        format_args!("[{}]", parts.join(", ")),
        format_args!(
            "{} must be the literal '*' or a list of replicas in the following format: \
             [partitionId]:[brokerId],[partitionId]:[brokerId],...",
            def.name
        ),
    ))
}

fn offset_reset(def: &ConfigDef, text: &str) -> Result<(), Refusal> {
    let valid = match text.split_once(':') {
        None => text == "earliest" || text == "latest",
        Some((word, duration)) => word == "by_duration" && is_duration(duration),
    };
    if valid {
        return Ok(());
    }
    Err(Refusal::value(
        def,
        text,
        format_args!(
            "Invalid value `{text}` for configuration {}. The value must be either 'earliest', 'latest' or of the \
             format 'by_duration:<PnDTnHnMn.nS>'.",
            def.name
        ),
    ))
}

/// A positive ISO 8601 duration of days to seconds, as `java.time.Duration` reads it.
fn is_duration(text: &str) -> bool {
    let text = text.to_ascii_uppercase();
    let Some(rest) = text.strip_prefix('P') else { return false };
    let (date, time) = match rest.split_once('T') {
        Some((_, "")) => return false,
        Some((date, time)) => (date, time),
        None => (rest, ""),
    };
    if date.is_empty() && time.is_empty() {
        return false;
    }
    let number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let date_fits = date.is_empty() || date.strip_suffix('D').is_some_and(number);
    let mut rest = time;
    for unit in ['H', 'M'] {
        if let Some((amount, behind)) = rest.split_once(unit) {
            if !number(amount) {
                return false;
            }
            rest = behind;
        }
    }
    let seconds = rest.strip_suffix('S').is_some_and(|amount| match amount.split_once('.') {
        Some((whole, part)) => {
            number(whole) && part.len() <= 9 && part.bytes().all(|b| b.is_ascii_digit())
        }
        None => number(amount),
    });
    date_fits && (rest.is_empty() || seconds)
}
