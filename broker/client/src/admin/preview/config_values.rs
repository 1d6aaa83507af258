//! Derives the value of a config before a change, and the value that it would inherit.

use kelda_config::definition;

use super::config_rules;
use crate::admin::{ConfigEntry, ConfigOwner};

/// Kafka's `ConfigSource`s of a broker's values. The lowest one that has a value applies.
const SOURCE_BROKER: i8 = 2;
const SOURCE_CLUSTER: i8 = 3;
const SOURCE_FILE: i8 = 4;

/// The brokers' config from which an owner takes its default.
pub(super) struct Lookup<'a> {
    pub(super) name: &'a str,
    /// The strongest source that applies to the owner.
    current: i8,
    /// The strongest source that applies without the owner's own value.
    inherited: i8,
}

impl<'a> Lookup<'a> {
    pub(super) fn of(owner: ConfigOwner<'_>, name: &'a str) -> Option<Self> {
        let (name, current, inherited) = match owner {
            ConfigOwner::Broker(_) => (name, SOURCE_BROKER, SOURCE_CLUSTER),
            ConfigOwner::Cluster => (name, SOURCE_CLUSTER, SOURCE_FILE),
            ConfigOwner::Topic(_) => {
                let known = definition::topic().iter().find(|it| it.name == name)?;
                (known.synonyms.first()?.name, SOURCE_BROKER, SOURCE_BROKER)
            }
            _ => return None,
        };
        Some(Self { name, current, inherited })
    }
}

/// The values of a config before a change.
pub(super) struct Values {
    /// The value that applies now.
    pub(super) old: Option<String>,
    /// False if a broker that could not be asked may have another default.
    pub(super) is_old_certain: bool,
    /// The value that applies without the owner's own.
    pub(super) inherited: Option<String>,
    is_own: bool,
}

impl Values {
    /// The values according to the one broker that described the owner.
    pub(super) fn described(
        owner: ConfigOwner<'_>,
        name: &str,
        entry: Option<&ConfigEntry>,
    ) -> Self {
        let old = entry.and_then(|it| it.config.value.clone());
        let own = entry.filter(|it| it.is_own);
        let mut inherited = own.map_or_else(|| old.clone(), |it| it.inherited.clone());
        if inherited.is_none() && matches!(owner, ConfigOwner::Topic(_)) {
            let known = definition::topic().iter().find(|it| it.name == name);
            let known = known.filter(|it| it.synonyms.is_empty());
            inherited = known.and_then(|it| it.default).map(str::to_owned);
        }
        Self { old, is_old_certain: true, inherited, is_own: own.is_some() }
    }

    /// Applies each broker's values, which are sorted by source. Brokers can have different
    /// defaults. For a retention, the old value is then the longest, and the inherited one the shortest.
    pub(super) fn with_defaults(mut self, lookup: &Lookup<'_>, all: &[Vec<(i8, String)>]) -> Self {
        let from = |level| {
            all.iter().filter_map(move |it| {
                it.iter().find(|(source, _)| *source >= level).map(|it| &it.1)
            })
        };
        let length = |value: &&String| config_rules::limit(Some(value));
        if !self.is_own {
            self.old = from(lookup.current).max_by_key(length).cloned().or(self.old);
        }
        self.inherited = from(lookup.inherited).min_by_key(length).cloned().or(self.inherited);
        self
    }

    /// One of this many brokers did not report its values.
    pub(super) fn without_defaults(mut self, brokers: usize) -> Self {
        self.is_old_certain = self.is_own || (self.old.is_some() && brokers == 1);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(old: &str, is_own: bool) -> Values {
        Values { old: Some(old.into()), is_old_certain: true, inherited: None, is_own }
    }

    #[test]
    fn different_defaults_give_the_largest_possible_loss() {
        let brokers = [
            vec![(SOURCE_BROKER, "10".into()), (SOURCE_CLUSTER, "30".into()), (5, "70".into())],
            vec![(SOURCE_CLUSTER, "30".into()), (SOURCE_FILE, "-1".into())],
        ];
        for (owner, name, is_own, expected) in [
            (ConfigOwner::Topic("t"), "retention.ms", false, ["30", "10"]),
            (ConfigOwner::Topic("t"), "retention.ms", true, ["20", "10"]),
            (ConfigOwner::Cluster, "log.retention.ms", false, ["30", "70"]),
        ] {
            let lookup = Lookup::of(owner, name).unwrap();
            assert_eq!(lookup.name, "log.retention.ms");
            let values = described("20", is_own).with_defaults(&lookup, &brokers);
            assert_eq!([values.old.unwrap(), values.inherited.unwrap()], expected, "{owner}");
        }
    }

    #[test]
    fn a_silent_broker_makes_only_an_inherited_value_uncertain() {
        let is_certain =
            |is_own, brokers| described("20", is_own).without_defaults(brokers).is_old_certain;
        assert!(is_certain(true, 3) && is_certain(false, 1));
        assert!(!is_certain(false, 3));
    }
}
