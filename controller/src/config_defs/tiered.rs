//! The rules for the configs of a tiered topic. The messages are those of Apache Kafka 4.4.

use std::collections::BTreeMap;

use super::{Refusal, TOPIC, find, value};

type Configs = BTreeMap<String, String>;

/// The broker setting that enables tiered storage.
pub const SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";
/// Kelda's setting for the object store, which implies [`SYSTEM_ENABLE`].
pub const STORAGE_URL: &str = "kelda.remote.storage.url";
/// The topic config that enables tiered storage.
pub const TOPIC_ENABLE: &str = "remote.storage.enable";
/// A local retention of -2 means the total retention.
const SAME_AS_TOTAL: i64 = -2;

/// Whether a node has tiered storage, given the values that were set for it.
pub fn is_system_enabled<'a>(explicit: impl Fn(&str) -> Option<&'a str>) -> bool {
    let has_url = || explicit(STORAGE_URL).is_some_and(|url| !url.trim().is_empty());
    explicit(SYSTEM_ENABLE).and_then(value::boolean).unwrap_or_else(has_url)
}

/// Whether a topic can have remote segments, given its overrides.
pub(crate) fn may_have_segments<'a>(overrides: impl Fn(&str) -> Option<&'a str>) -> bool {
    let is_set = |name| overrides(name).and_then(value::boolean) == Some(true);
    is_set(TOPIC_ENABLE) || is_set("remote.log.delete.on.disable")
}

fn flag(configs: &Configs, name: &str) -> bool {
    configs.get(name).and_then(|text| value::boolean(text)).unwrap_or(false)
}

/// A topic's override, or else its default from the broker's settings.
fn effective<'a>(name: &str, configs: &'a Configs, broker: &'a Configs) -> Option<(&'a str, i64)> {
    let def = find(TOPIC, name)?;
    let inherited = || {
        let mut synonyms = def.synonyms.iter();
        synonyms.find_map(|&(name, factor)| Some((broker.get(name)?.as_str(), factor)))
    };
    let own = configs.get(name).map(|text| (text.as_str(), 1));
    own.or_else(inherited).or_else(|| Some((def.default?, 1)))
}

/// Checks the overrides that a topic would have.
pub(super) fn validate(configs: &Configs, broker: &Configs) -> Result<(), Refusal> {
    if !flag(configs, TOPIC_ENABLE) {
        return Ok(());
    }
    if !is_system_enabled(|name| broker.get(name).map(String::as_str)) {
        return Err(Refusal::config(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.",
        ));
    }
    let (policy, _) = effective("cleanup.policy", configs, broker).unwrap_or_default();
    if value::items(policy).any(|item| item != "delete") {
        return Err(Refusal::config(
            "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list.",
        ));
    }
    let number = |name: String| {
        let (text, factor) = effective(&name, configs, broker).unwrap_or_default();
        let number = text.trim().parse::<i64>().unwrap_or(-1);
        if number < 0 { number } else { number.saturating_mul(factor) }
    };
    let limits = ["bytes", "ms"].map(|unit| Limits {
        unit,
        total: number(format!("retention.{unit}")),
        local: number(format!("local.retention.{unit}")),
        lag: number(format!("remote.copy.lag.{unit}")),
    });
    limits.iter().try_for_each(Limits::check_local)?;
    limits.iter().try_for_each(Limits::check_lag)?;
    if flag(configs, "remote.log.copy.disable") {
        limits.iter().try_for_each(Limits::check_without_copies)?;
    }
    Ok(())
}

/// Refuses to turn tiering off unless the request also agrees to delete the remote data.
pub(crate) fn validate_change(before: &Configs, after: &Configs) -> Result<(), Refusal> {
    let is_disabled = flag(before, TOPIC_ENABLE) && !flag(after, TOPIC_ENABLE);
    if is_disabled && !flag(after, "remote.log.delete.on.disable") {
        return Err(Refusal::config(
            "It is invalid to disable remote storage without deleting remote data. If you want to keep the remote data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If you want to disable remote storage and delete all remote data, please set `remote.storage.enable=false,remote.log.delete.on.disable=true`.",
        ));
    }
    Ok(())
}

/// A topic's limits in bytes or in milliseconds.
struct Limits {
    unit: &'static str,
    total: i64,
    local: i64,
    lag: i64,
}

impl Limits {
    fn check_local(&self) -> Result<(), Refusal> {
        let Self { unit, total, local, .. } = *self;
        let reason = match local {
            _ if total < 0 => return Ok(()),
            -1 => format!("Value must not be -1 as retention.{unit} value is set as {total}."),
            _ if local > total => {
                format!("Value must not be more than retention.{unit} property value: {total}")
            }
            _ => return Ok(()),
        };
        Err(Refusal::config(format!(
            "Invalid value {local} for configuration local.retention.{unit}: {reason}"
        )))
    }

    fn check_lag(&self) -> Result<(), Refusal> {
        let Self { unit, total, local, lag } = *self;
        let local = if local == SAME_AS_TOTAL { total } else { local };
        if local >= 0 && lag > local {
            return Err(Refusal::config(format!(
                "Invalid value {lag} for configuration remote.copy.lag.{unit}: Value must not exceed local.retention.{unit} (effective value: {local})"
            )));
        }
        Ok(())
    }

    fn check_without_copies(&self) -> Result<(), Refusal> {
        let Self { unit, total, local, .. } = *self;
        if local != SAME_AS_TOTAL && local != total {
            return Err(Refusal::config(format!(
                "When `remote.log.copy.disable` is set to true, the `local.retention.{unit}` and `retention.{unit}` must be set to the identical value because there will be no more logs copied to the remote storage."
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_defs::validate_topic;

    fn map(text: &str) -> Configs {
        let pairs = text.split_whitespace().filter_map(|word| word.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn tiered_topics_follow_kafkas_rules() {
        for (topic, broker, refusal) in [
            ("", "", None),
            ("", "remote.log.storage.system.enable=false", Some("Tiered Storage functionality is")),
            ("cleanup.policy=", "log.cleanup.policy=compact", None),
            ("", "log.cleanup.policy=compact", Some("only supports topics with cleanup.policy")),
            ("cleanup.policy=delete,compact", "", Some("only supports topics with cleanup.policy")),
            ("retention.ms=5 local.retention.ms=5", "", None),
            ("retention.ms=5 local.retention.ms=6", "", Some("retention.ms property value: 5")),
            ("local.retention.ms=3600001", "log.retention.hours=1", Some("value: 3600000")),
            ("local.retention.ms=-1", "", Some("must not be -1 as retention.ms value is set as 6")),
            ("local.retention.ms=-1", "log.retention.hours=-1", None),
            ("retention.bytes=5", "log.local.retention.bytes=6", Some("Invalid value 6 for")),
            ("retention.bytes=5 remote.copy.lag.bytes=6", "", Some("(effective value: 5)")),
            ("local.retention.ms=5 remote.copy.lag.ms=6", "", Some("exceed local.retention.ms")),
            ("remote.copy.lag.bytes=6", "", None),
            ("remote.log.copy.disable=true", "", None),
            ("remote.log.copy.disable=true local.retention.ms=5", "", Some("identical value")),
        ] {
            let configs = map(&format!("remote.storage.enable=TRUE {topic}"));
            let broker = map(&format!("kelda.remote.storage.url=s3://bucket {broker}"));
            match (validate_topic(&configs, &broker), refusal) {
                (Ok(()), None) => {}
                (Err(error), Some(text)) if error.message.contains(text) => {}
                (result, _) => panic!("{topic} with {broker:?}: {result:?}"),
            }
        }
    }

    #[test]
    fn disabling_requires_consent_to_delete() {
        let enabled = map("remote.storage.enable=true");
        for after in ["", "remote.storage.enable=false"] {
            assert!(validate_change(&enabled, &map(after)).is_err());
            assert!(validate_change(&map(""), &map(after)).is_ok());
        }
        assert!(validate_change(&enabled, &map("remote.log.delete.on.disable=true")).is_ok());
    }
}
