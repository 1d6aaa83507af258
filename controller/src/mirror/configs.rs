//! The configs that a copy gets from its source's and from the link's settings.

use std::collections::BTreeMap;

use super::{COPIED_CONFIGS, LinkSettings};
use crate::config_defs::{is_topic_config, tiered};
use crate::copies::MIN_ISR;
use crate::dead_letters;
use crate::stated::Files;

/// Configs by name.
pub type Configs = BTreeMap<String, String>;

/// A hundred years. Kafka's cleaner overflows with the largest value.
const FOREVER_MS: &str = "3155760000000";

/// Kafka's form of a source's config. Redpanda shows that it keeps tombstones as -1.
#[must_use]
pub fn normalized_config<'a>(name: &str, value: &'a str) -> &'a str {
    if (name, value) == ("delete.retention.ms", "-1") { FOREVER_MS } else { value }
}

/// Each total retention, and the configs that may not exceed it.
pub(crate) const RETENTION: [(&str, [&str; 2]); 2] = [
    ("retention.ms", ["local.retention.ms", "remote.copy.lag.ms"]),
    ("retention.bytes", ["local.retention.bytes", "remote.copy.lag.bytes"]),
];

impl LinkSettings {
    /// Whether a topic config follows the source. The others concern this cluster's hardware.
    #[must_use]
    pub fn follows_config(&self, name: &str) -> bool {
        match name {
            MIN_ISR => self.min_isr == Some(true),
            // Without it, no group's config could name the copy as its dead letter topic.
            dead_letters::ENABLED => self.group_configs == Some(true),
            _ => COPIED_CONFIGS.contains(&name),
        }
    }

    /// The values that a copy must have for the configs that follow the source's.
    #[must_use]
    pub fn followed_configs(&self, source: &Configs) -> Configs {
        let valid = source.iter().filter(|(name, value)| is_topic_config(name, value));
        let is_local = |name: &str| self.keep && name.starts_with("retention.");
        let all = valid.filter(|(name, _)| !is_local(name)).chain(&self.configs);
        let copied = all.filter(|(name, _)| self.follows_config(name));
        copied.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// All overrides of a new copy.
    #[must_use]
    pub fn new_configs(&self, source: &Configs) -> Configs {
        let mut configs = self.configs.clone();
        configs.extend(self.followed_configs(source));
        for (name, _) in RETENTION.into_iter().filter(|_| self.keep) {
            configs.entry(name.to_owned()).or_insert_with(|| "-1".to_owned());
        }
        // A compacted topic cannot be tiered.
        if configs.get("cleanup.policy").is_some_and(|it| it.contains("compact")) {
            configs.retain(|name, _| name != tiered::TOPIC_ENABLE && !name.starts_with("local."));
        }
        self.fit_local_retention(&Configs::new(), &mut configs);
        configs
    }

    /// The replicas of a new copy. A lower default would not survive what a standby is for.
    #[must_use]
    pub fn new_replication_factor(&self, files: Files<'_>) -> i16 {
        let default = || files.default_factor().max(files.unset_factor());
        self.replication_factor.unwrap_or_else(|| default().try_into().unwrap_or(i16::MAX))
    }

    /// Lowers the limits of the local tier to the total retention. One that was lowered to the
    /// retention `before` rises with it, up to the link's value.
    pub(crate) fn fit_local_retention(&self, before: &Configs, configs: &mut Configs) {
        let number = |configs: &Configs, name| configs.get(name)?.trim().parse::<i64>().ok();
        for (total_name, names) in RETENTION {
            let Some(total) = number(configs, total_name) else { continue };
            for name in names {
                let Some(own) = number(configs, name) else { continue };
                let was_lowered = Some(own) == number(before, total_name);
                let wanted = number(&self.configs, name).filter(|_| was_lowered).unwrap_or(own);
                let is_unlimited = wanted == -1 && name.starts_with("local.");
                let fits = total < 0 || wanted <= total && !is_unlimited;
                let value = if fits { wanted } else { total };
                if value != own {
                    configs.insert(name.to_owned(), value.to_string());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_retention_follows_a_shorter_total_and_recovers() {
        let one = |name: &str, value: &str| Configs::from([(name.to_owned(), value.to_owned())]);
        let settings =
            LinkSettings { configs: one("local.retention.ms", "6"), ..Default::default() };
        let mut configs = settings.new_configs(&one("retention.ms", "1"));
        assert_eq!(configs["local.retention.ms"], "1");
        for (total, local) in [("3", "3"), ("-1", "6"), ("9", "6"), ("2", "2")] {
            let before = configs.clone();
            configs.extend(one("retention.ms", total));
            settings.fit_local_retention(&before, &mut configs);
            assert_eq!(configs["local.retention.ms"], local, "{total}");
        }
    }
}
