//! Operations that change and describe topic configs.

use anyhow::Result;
use serde_json::{Value, json};

use super::sequence::Sequence;
use super::topics;

const TOPIC: i8 = 2;

/// Configs whose effect does not depend on timing.
const VALID: &[(&str, &[&str])] = &[
    ("cleanup.policy", &["compact", "compact,delete", "delete", "delete, compact"]),
    ("compression.type", &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("max.message.bytes", &["1000", "100000", " 1000 "]),
    ("message.timestamp.after.max.ms", &["60000", "3600000"]),
    ("message.timestamp.before.max.ms", &["1000000000000", "9223372036854775807"]),
    ("min.insync.replicas", &["1", "2"]),
    ("index.interval.bytes", &["0", "100"]),
    ("compression.gzip.level", &["1", "9", "-1"]),
    ("unclean.leader.election.enable", &["true", "FALSE"]),
];

const INVALID: &[(&str, Option<&str>)] = &[
    ("cleanup.policy", Some("shred")),
    ("compression.type", Some("GZIP")),
    ("compression.type", None),
    ("compression.gzip.level", Some("0")),
    ("max.message.bytes", Some("-1")),
    ("max.message.bytes", Some("4294967296")),
    ("min.cleanable.dirty.ratio", Some("1.5")),
    ("min.insync.replicas", Some("0")),
    ("retention.ms", Some("")),
    ("segment.bytes", Some("1000")),
    ("no.such.config", Some("1")),
];

pub(super) fn valid(s: &mut Sequence) -> Vec<Value> {
    let mut configs = Vec::new();
    for (name, values) in VALID {
        if s.chance(20) {
            configs.push(json!({"Name": name, "Value": s.pick(values)}));
        }
    }
    configs
}

/// Configs that are usually valid.
pub(super) fn any(s: &mut Sequence) -> Vec<Value> {
    let mut configs = valid(s);
    if s.chance(20) {
        let (name, value) = s.pick(INVALID);
        configs.push(json!({"Name": name, "Value": value}));
    }
    configs
}

/// Records that `configs` may now apply to the topic.
pub(super) fn note(s: &mut Sequence, name: &str, configs: &[Value]) {
    if let Some(topic) = s.topics.iter_mut().find(|topic| topic.name == name) {
        topic.has_equal_sizes &= configs.iter().all(|it| it["Name"] != "compression.type");
    }
}

/// Sets configs, or deletes those without a value.
pub(super) fn set(s: &mut Sequence, topic: &str, configs: &[(&str, Option<&str>)]) -> Result<()> {
    let configs = configs.iter().map(|(name, value)| {
        json!({"Name": name, "Value": value, "ConfigOperation": i8::from(value.is_none())})
    });
    let configs: Value = configs.collect();
    let resource = json!({"ResourceType": TOPIC, "ResourceName": topic, "Configs": configs});
    s.call_any("IncrementalAlterConfigs", json!({"Resources": [resource]}))?;
    s.sync_metadata()
}

pub(super) fn step(s: &mut Sequence) -> Result<()> {
    let name = topics::any(s).name;
    if s.chance(75) {
        alter(s, &name)?;
    }
    let keys = s.chance(90).then(|| [s.pick(VALID).0, s.pick(VALID).0, s.pick(INVALID).0]);
    let name = s.mostly(name, &[String::new(), s.name("a b")]);
    let resource = json!({"ResourceType": TOPIC, "ResourceName": name, "ConfigurationKeys": keys});
    let request = json!({"Resources": [resource], "IncludeSynonyms": s.chance(50)});
    s.call_any("DescribeConfigs", request).map(drop)
}

fn alter(s: &mut Sequence, name: &str) -> Result<()> {
    let mut configs = any(s);
    note(s, name, &configs);
    let is_incremental = s.chance(75);
    for config in configs.iter_mut().filter(|_| is_incremental) {
        let is_list = config["Name"] == "cleanup.policy";
        let operation = s.pick(if is_list { &[0, 1, 2, 3] } else { &[0, 0, 0, 1] });
        config["ConfigOperation"] = s.mostly(operation, &[2, 3]).into();
    }
    let resource = json!({"ResourceType": TOPIC, "ResourceName": name, "Configs": configs});
    // Kafka never responds to an AlterConfigs request with a duplicate resource.
    let resources = vec![resource; s.mostly(1, if is_incremental { &[0, 2] } else { &[0] })];
    let request = json!({"Resources": resources, "ValidateOnly": s.chance(15)});
    s.call_any(if is_incremental { "IncrementalAlterConfigs" } else { "AlterConfigs" }, request)?;
    s.sync_metadata()
}
