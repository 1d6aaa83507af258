//! What one topic uses: its overrides, else the broker configs that give the default, else Kafka's default.

use std::borrow::Cow;
use std::collections::HashMap;
use std::rc::Rc;

use controller::copies::{MIN_ISR, MinIsr};
use controller::history::RETENTION_PAUSED;
use controller::image::ConfigsImage;
use controller::image::configs::{ConfigMap, ConfigResource};
use protocol_compat::batch::TimestampType;
use protocol_compat::compression::{Codec, Compression};
use protocol_compat::ids::BrokerId;
use protocol_compat::system_topics::{self, Owner, Retention, TopicRules};
use storage::log::{CleanupPolicy, Durability, LogConfig};

use super::definition::{self, ResourceDefinition};
use super::relations::range_refusal;
use super::settings::Settings;
use super::{BrokerConfig, valid};
use crate::throttled::Throttled;
use crate::tiered::{TOPIC_ENABLE, TieredConfig, TieredTopic};

/// What one topic uses.
#[derive(Clone, PartialEq, Debug)]
pub struct TopicConfig {
    /// What its logs use.
    pub log: LogConfig,
    /// `max.message.bytes`: largest batch as sent.
    pub max_message_bytes: usize,
    /// `compression.type` with its level; `None` keeps what was sent (`producer`).
    pub compression: Option<Compression>,
    /// `message.timestamp.before.max.ms`.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`.
    pub timestamp_after_max_ms: i64,
    /// `min.insync.replicas`.
    pub min_insync_replicas: MinIsr,
    /// `leader.replication.throttled.replicas`.
    pub throttled_leaders: Throttled,
    /// `follower.replication.throttled.replicas`.
    pub throttled_followers: Throttled,
}

/// A broker config that every log uses, although no topic config corresponds to it.
const PRODUCER_ID_EXPIRATION: &str = "producer.id.expiration.ms";

/// The current value of `kelda.retention.paused`.
#[must_use]
pub fn is_retention_paused(broker: &BrokerConfig, configs: &ConfigsImage) -> bool {
    dynamic_flag(broker, configs, RETENTION_PAUSED).unwrap_or(false)
}

/// The current value of `kelda.self.healing.enable`.
#[must_use]
pub fn is_self_healing(broker: &BrokerConfig, configs: &ConfigsImage) -> bool {
    dynamic_flag(broker, configs, "kelda.self.healing.enable").unwrap_or(true)
}

/// The value of `kelda.min.insync.racks` for a topic.
#[must_use]
pub fn min_insync_racks(broker: &BrokerConfig, configs: &ConfigsImage, topic: &str) -> u32 {
    Sources::of(broker, configs, configs.of_topic(topic)).size(controller::racks::MIN_INSYNC_RACKS)
}

/// `None` if neither a dynamic config nor the file has the setting.
fn dynamic_flag(broker: &BrokerConfig, configs: &ConfigsImage, name: &str) -> Option<bool> {
    let resources = [ConfigResource::broker(broker.node_id), ConfigResource::broker_default()];
    let dynamic = resources.iter().find_map(|it| configs.get(it, name)).map(|it| &**it);
    dynamic.or_else(|| broker.settings.explicit_value(name)).and_then(valid::boolean)
}

impl BrokerConfig {
    /// Whether the feature that keeps its state in a system topic is enabled on this node.
    #[must_use]
    pub fn runs_owner_of(&self, topic: &TopicRules) -> bool {
        match topic.owner {
            Some(Owner::TieredStorage) => TieredConfig::of(&self.settings).is_some(),
            Some(Owner::SchemaRegistry) => self.schema_registry_listener().is_some(),
            owner => owner.is_some(),
        }
    }
}

/// Where a topic's values come from, strongest first.
struct Sources<'a> {
    topic: Option<&'a ConfigMap>,
    broker: Option<&'a ConfigMap>,
    broker_default: Option<&'a ConfigMap>,
    settings: &'a Settings,
}

/// Everything about a topic that its effective config depends on.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Key<'a> {
    /// Empty for an ordinary topic.
    system_topic: &'static str,
    overrides: Option<&'a ConfigMap>,
}

impl<'a> Key<'a> {
    fn of(configs: &'a ConfigsImage, topic: &str) -> Self {
        Self { system_topic: system_topics::rules(topic).name, overrides: configs.of_topic(topic) }
    }
}

/// [`TopicConfig::effective`] for many topics. Each distinct config is parsed once, and shared.
#[derive(Debug)]
pub struct EffectiveConfigs<'a> {
    broker: &'a BrokerConfig,
    configs: &'a ConfigsImage,
    parsed: HashMap<Key<'a>, Rc<TopicConfig>>,
}

impl<'a> EffectiveConfigs<'a> {
    /// Parses nothing yet.
    #[must_use]
    pub fn new(broker: &'a BrokerConfig, configs: &'a ConfigsImage) -> Self {
        Self { broker, configs, parsed: HashMap::new() }
    }

    /// The config that `topic` uses on this broker.
    pub fn of(&mut self, topic: &str) -> Rc<TopicConfig> {
        let key = Key::of(self.configs, topic);
        let parse = || Rc::new(TopicConfig::of_key(self.broker, self.configs, key));
        Rc::clone(self.parsed.entry(key).or_insert_with(parse))
    }
}

impl TopicConfig {
    /// What `topic` uses on this broker.
    #[must_use]
    pub fn effective(broker: &BrokerConfig, configs: &ConfigsImage, topic: &str) -> Self {
        Self::of_key(broker, configs, Key::of(configs, topic))
    }

    fn of_key(broker: &BrokerConfig, configs: &ConfigsImage, key: Key<'_>) -> Self {
        let sources = Sources::of(broker, configs, key.overrides);
        // Most topics have no overrides, and then all use one thing.
        let is_default =
            sources.topic.is_none() && sources.broker.is_none() && sources.broker_default.is_none();
        let mut config = if is_default { broker.topic_defaults.clone() } else { sources.read() };
        let rules = system_topics::rules(key.system_topic);
        if is_retention_paused(broker, configs) && rules.retention != Retention::Always {
            (config.log.retention_ms, config.log.retention_bytes) = (None, None);
            config.log.min_compaction_lag_ms = i64::MAX;
        }
        if rules.retention == Retention::WhileDisabled && broker.runs_owner_of(rules) {
            config.log.cleanup_policy.delete = false;
        }
        if rules.max_compaction_lag_ms < config.log.max_compaction_lag_ms
            && broker.runs_owner_of(rules)
        {
            config.log.max_compaction_lag_ms = rules.max_compaction_lag_ms;
        }
        if rules.is_always_synced {
            config.log.durability = Durability::Fsync;
        }
        config
    }

    /// The tiering configs of `topic`, whose effective config is `self`.
    #[must_use]
    pub fn tiered(
        &self,
        broker: &BrokerConfig,
        configs: &ConfigsImage,
        topic: &str,
    ) -> TieredTopic {
        // Only an override enables tiering.
        let Some(overrides) = configs.of_topic(topic) else { return TieredTopic::default() };
        let sources = Sources::of(broker, configs, Some(overrides));
        let may_be_tiered = system_topics::rules(topic).may_be_tiered;
        let tiered = sources.tiered(&self.log);
        let is_enabled = tiered.is_enabled && may_be_tiered && !self.log.cleanup_policy.compact;
        let is_paused = is_retention_paused(broker, configs);
        TieredTopic {
            is_enabled,
            // Neither a broker's `log.cleanup.policy` nor outdated metadata is a consent to delete.
            deletes_on_disable: tiered.deletes_on_disable
                && is_enabled == tiered.is_enabled
                && !is_paused,
            // Metadata from a backup may list remote segments that were deleted since.
            local_retention_ms: tiered.local_retention_ms.filter(|_| !is_paused),
            local_retention_bytes: tiered.local_retention_bytes.filter(|_| !is_paused),
            ..tiered
        }
    }

    /// What a topic without overrides uses, from the static settings alone.
    #[must_use]
    pub fn of_settings(settings: &Settings) -> Self {
        Sources { topic: None, broker: None, broker_default: None, settings }.read()
    }
}

/// Whether a broker config can change a topic's effective config.
#[must_use]
pub fn is_topic_default(name: &str) -> bool {
    let mut synonyms = definition::topic().iter().flat_map(|it| &it.synonyms);
    [RETENTION_PAUSED, PRODUCER_ID_EXPIRATION].contains(&name) || synonyms.any(|it| it.name == name)
}

/// The value that a topic config has by `settings` and dynamic broker configs: of several synonyms the strongest that is
/// set, in the topic config's unit; `None` is null.
pub(super) fn default_value<'a>(
    known: &ResourceDefinition,
    dynamic: [Option<&'a ConfigMap>; 2],
    settings: &'a Settings,
) -> Option<Cow<'a, str>> {
    for synonym in &known.synonyms {
        let set = dynamic
            .into_iter()
            .flatten()
            .filter_map(|map| map.get(synonym.name).map(|value| &**value))
            .find(|value| range_refusal(synonym.name, value).is_none())
            .or_else(|| settings.explicit_value(synonym.name));
        let Some(value) = set else { continue };
        if synonym.factor == 1 {
            return Some(Cow::Borrowed(value.trim()));
        }
        // Hours of -1 are "without end" in any unit.
        let scaled = match value.trim().parse::<i64>() {
            Ok(number) if number < 0 => -1,
            Ok(number) => number.saturating_mul(synonym.factor),
            Err(_) => continue,
        };
        return Some(Cow::Owned(scaled.to_string()));
    }
    known.default.map(Cow::Borrowed)
}

impl<'a> Sources<'a> {
    fn of(
        broker: &'a BrokerConfig,
        configs: &'a ConfigsImage,
        topic: Option<&'a ConfigMap>,
    ) -> Self {
        let [own, all] = dynamic_of(configs, broker.node_id);
        Self { topic, broker: own, broker_default: all, settings: &broker.settings }
    }

    fn value(&self, name: &str) -> Cow<'a, str> {
        let known = definition::topic().binary_search_by_key(&name, |known| known.name);
        let known = &definition::topic()[known.expect("only names of the table are asked for")];
        if let Some(value) = self.topic.and_then(|map| map.get(name))
            // The controller checked it; a value of another release is as if it were not there.
            && valid::check(known.kind, &known.valid, value).is_ok()
        {
            return Cow::Borrowed(value.trim());
        }
        default_value(known, [self.broker, self.broker_default], self.settings).unwrap_or_default()
    }

    fn number(&self, name: &str) -> i64 {
        self.value(name).trim().parse().unwrap_or_else(|_| {
            let known = definition::topic().iter().find(|known| known.name == name);
            known.and_then(|known| known.default?.parse().ok()).unwrap_or(0)
        })
    }

    /// For numbers that the table keeps within 0 and 2^31.
    fn size(&self, name: &str) -> u32 {
        u32::try_from(self.number(name)).unwrap_or(0)
    }

    fn read(&self) -> TopicConfig {
        let policy = self.value("cleanup.policy");
        let has = |wanted| valid::items(&policy).any(|item| item == wanted);
        let limit = |number: i64| (number != i64::MAX).then_some(number);
        let segment_bytes = match self.topic.and_then(|map| map.get("internal.segment.bytes")) {
            Some(bytes) => bytes.trim().parse().unwrap_or_else(|_| self.size("segment.bytes")),
            None => self.size("segment.bytes"),
        };
        let log = LogConfig {
            segment_bytes,
            segment_ms: self.number("segment.ms"),
            segment_jitter_ms: self.number("segment.jitter.ms"),
            segment_index_bytes: self.size("segment.index.bytes"),
            index_interval_bytes: self.size("index.interval.bytes"),
            retention_ms: Some(self.number("retention.ms")).filter(|ms| *ms >= 0),
            retention_bytes: u64::try_from(self.number("retention.bytes")).ok(),
            cleanup_policy: CleanupPolicy { delete: has("delete"), compact: has("compact") },
            min_cleanable_dirty_ratio: valid::double(&self.value("min.cleanable.dirty.ratio"))
                .unwrap_or_else(|| LogConfig::default().min_cleanable_dirty_ratio),
            min_compaction_lag_ms: self.number("min.compaction.lag.ms"),
            max_compaction_lag_ms: self.number("max.compaction.lag.ms"),
            delete_retention_ms: self.number("delete.retention.ms"),
            file_delete_delay_ms: self.number("file.delete.delay.ms"),
            timestamp_type: match &*self.value("message.timestamp.type") {
                "LogAppendTime" => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            flush_messages: limit(self.number("flush.messages"))
                .and_then(|n| u64::try_from(n).ok()),
            flush_ms: limit(self.number("flush.ms")),
            durability: match &*self.value("kelda.durability") {
                "page-cache" => Durability::PageCache,
                _ => Durability::Fsync,
            },
            zeros_ahead: true,
            producer_id_expiration_ms: self.broker_number(PRODUCER_ID_EXPIRATION),
        };
        TopicConfig {
            log,
            max_message_bytes: usize::try_from(self.number("max.message.bytes")).unwrap_or(0),
            compression: self.compression(),
            timestamp_before_max_ms: self.number("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: self.number("message.timestamp.after.max.ms"),
            min_insync_replicas: self.min_isr(),
            throttled_leaders: Throttled::parse(
                &self.value("leader.replication.throttled.replicas"),
            ),
            throttled_followers: Throttled::parse(
                &self.value("follower.replication.throttled.replicas"),
            ),
        }
    }

    fn min_isr(&self) -> MinIsr {
        let mut dynamic = [self.topic, self.broker, self.broker_default].into_iter().flatten();
        let is_stated = dynamic.any(|map| map.contains_key(MIN_ISR))
            || self.settings.explicit_value(MIN_ISR).is_some();
        MinIsr(is_stated.then(|| usize::try_from(self.number(MIN_ISR)).unwrap_or(1)))
    }

    fn tiered(&self, log: &LogConfig) -> TieredTopic {
        let flag = |name| valid::boolean(&self.value(name)).unwrap_or(false);
        let is_copy_disabled = flag("remote.log.copy.disable");
        let local = |name, total: Option<i64>| match self.number(name) {
            number if number == -2 || is_copy_disabled => total,
            number => Some(number).filter(|number| *number >= 0),
        };
        let lag = |name, local| Some(self.number(name)).filter(|lag| *lag >= 0).or(local);
        let local_ms = local("local.retention.ms", log.retention_ms);
        let local_bytes = local("local.retention.bytes", log.retention_bytes.map(u64::cast_signed));
        TieredTopic {
            is_enabled: flag(TOPIC_ENABLE),
            is_copy_disabled,
            deletes_on_disable: flag("remote.log.delete.on.disable"),
            local_retention_ms: local_ms,
            local_retention_bytes: local_bytes.map(i64::cast_unsigned),
            copy_lag_ms: lag("remote.copy.lag.ms", local_ms),
            copy_lag_bytes: lag("remote.copy.lag.bytes", local_bytes).map(i64::cast_unsigned),
        }
    }

    fn broker_number(&self, name: &str) -> i64 {
        [self.broker, self.broker_default]
            .into_iter()
            .flatten()
            .find_map(|map| map.get(name)?.trim().parse().ok())
            .unwrap_or_else(|| self.settings.int(name))
    }

    fn compression(&self) -> Option<Compression> {
        let codec = Codec::from_name(&self.value("compression.type"))?;
        let level = match codec {
            Codec::None | Codec::Snappy => None,
            Codec::Gzip => Some("compression.gzip.level"),
            Codec::Lz4 => Some("compression.lz4.level"),
            Codec::Zstd => Some("compression.zstd.level"),
        };
        let level = level.and_then(|name| i32::try_from(self.number(name)).ok());
        Some(Compression { codec, level })
    }
}

/// The dynamic configs of a broker and of all brokers.
pub(super) fn dynamic_of(configs: &ConfigsImage, broker: BrokerId) -> [Option<&ConfigMap>; 2] {
    [configs.of(&ConfigResource::broker(broker)), configs.of(&ConfigResource::broker_default())]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn settings(values: &[&str]) -> Settings {
        let values: Vec<_> = values.iter().map(|text| (*text).to_owned()).collect();
        Settings::load(None, [], &values).expect("fine")
    }

    fn map(values: &[(&str, &str)]) -> ConfigMap {
        values.iter().map(|(name, value)| (Arc::from(*name), Arc::from(*value))).collect()
    }

    #[test]
    fn nothing_set_is_kafkas_default() {
        let config = TopicConfig::of_settings(&settings(&[]));
        assert_eq!(config.log, LogConfig::default());
        assert_eq!(config.max_message_bytes, 1_048_588);
        assert_eq!(config.compression, None);
        assert_eq!(config.timestamp_before_max_ms, i64::MAX);
        assert_eq!(config.timestamp_after_max_ms, 3_600_000);
        assert_eq!(config.min_insync_replicas, MinIsr(None));
    }

    #[test]
    fn the_remote_log_metadata_is_always_synced() {
        let broker = BrokerConfig::of(settings(&["kelda.durability=page-cache"])).expect("valid");
        let of = |topic| TopicConfig::effective(&broker, &ConfigsImage::default(), topic).log;
        assert_eq!(of("other").durability, Durability::PageCache);
        assert_eq!(of("__remote_log_metadata").durability, Durability::Fsync);
    }

    #[test]
    fn the_registrys_topic_is_compacted_within_an_hour() {
        let lag_ms = |values: &[&str], topic| {
            let broker = BrokerConfig::of(settings(values)).expect("valid");
            TopicConfig::effective(&broker, &ConfigsImage::default(), topic)
                .log
                .max_compaction_lag_ms
        };
        let registry = "kelda.schema.registry.listener=localhost:8081";
        assert_eq!(lag_ms(&[registry], "_schemas"), 3_600_000);
        assert_eq!(lag_ms(&[registry, "log.cleaner.max.compaction.lag.ms=5"], "_schemas"), 5);
        assert_eq!([lag_ms(&[registry], "other"), lag_ms(&[], "_schemas")], [i64::MAX; 2]);
    }

    #[test]
    fn a_topic_does_not_get_the_config_of_another_kind_with_the_same_overrides() {
        let broker = BrokerConfig::of(settings(&["kelda.durability=page-cache"])).expect("valid");
        let image = ConfigsImage::default();
        let topics = ["a", "_schemas", "__remote_log_metadata", "__consumer_offsets"];
        for first in topics {
            let mut configs = EffectiveConfigs::new(&broker, &image);
            for topic in [first].into_iter().chain(topics) {
                let expected = TopicConfig::effective(&broker, &image, topic);
                assert_eq!(*configs.of(topic), expected, "{topic} after {first}");
            }
            assert!(Rc::ptr_eq(&configs.of("a"), &configs.of("b")));
        }
    }

    #[test]
    fn the_strongest_synonym_gives_the_default_in_the_topics_unit() {
        let hours = settings(&["log.retention.hours=2", "log.roll.hours=3"]);
        let config = TopicConfig::of_settings(&hours);
        assert_eq!(config.log.retention_ms, Some(7_200_000));
        assert_eq!(config.log.segment_ms, 10_800_000);
        let both = settings(&["log.retention.hours=2", "log.retention.minutes=1"]);
        assert_eq!(TopicConfig::of_settings(&both).log.retention_ms, Some(60_000));
        let never = settings(&["log.retention.hours=-1"]);
        assert_eq!(TopicConfig::of_settings(&never).log.retention_ms, None);
        let flush = settings(&["log.flush.scheduler.interval.ms=9"]);
        assert_eq!(TopicConfig::of_settings(&flush).log.flush_ms, Some(9));
    }

    #[test]
    fn local_retention_and_copy_lag_inherit_their_limits() {
        let settings = settings(&["log.local.retention.bytes=7"]);
        let tiered = |values: &[(&str, &str)]| {
            let topic = map(values);
            let sources = Sources {
                topic: Some(&topic),
                broker: None,
                broker_default: None,
                settings: &settings,
            };
            let it = sources.tiered(&sources.read().log);
            (it.local_retention_ms, it.local_retention_bytes, it.copy_lag_ms, it.copy_lag_bytes)
        };
        assert_eq!(tiered(&[("retention.ms", "9")]), (Some(9), Some(7), Some(0), Some(7)));
        let unlimited = [("local.retention.ms", "-1"), ("remote.copy.lag.ms", "-1")];
        assert_eq!(tiered(&unlimited), (None, Some(7), None, Some(7)));
        assert_eq!(tiered(&[("remote.log.copy.disable", "true")]).1, None);
    }

    #[test]
    fn a_topic_beats_a_broker_beats_all_brokers_beats_the_file() {
        let settings = settings(&[
            "message.max.bytes=1",
            "log.segment.bytes=2000000",
            "kelda.durability=page-cache",
        ]);
        let topic = map(&[
            ("max.message.bytes", "4"),
            ("cleanup.policy", "compact, delete"),
            ("compression.type", "gzip"),
        ]);
        let broker = map(&[("message.max.bytes", "3"), ("log.segment.bytes", "3000000")]);
        let all = map(&[
            ("message.max.bytes", "2"),
            ("log.segment.bytes", "4"),
            ("min.insync.replicas", "2"),
        ]);
        let sources = |topic, broker, broker_default| Sources {
            topic,
            broker,
            broker_default,
            settings: &settings,
        };
        let config = sources(Some(&topic), Some(&broker), Some(&all)).read();
        assert_eq!(config.max_message_bytes, 4);
        assert_eq!(config.log.segment_bytes, 3_000_000);
        assert_eq!(config.min_insync_replicas, MinIsr(Some(2)));
        assert_eq!(config.log.durability, Durability::PageCache);
        assert_eq!(config.log.cleanup_policy, CleanupPolicy { delete: true, compact: true });
        assert_eq!(config.compression, Some(Compression { codec: Codec::Gzip, level: Some(-1) }));
        assert_eq!(sources(None, None, Some(&all)).read().max_message_bytes, 2);
        assert_eq!(sources(None, None, None).read().max_message_bytes, 1);
    }
}
