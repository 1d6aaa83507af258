//! What the backup includes and how long it keeps its states. That belongs to the cluster.
//!
//! Each broker stores its values in the bucket, and all apply the highest of any registered broker.
//! A broker that lacks a setting stores the default or any higher value that is in effect, so only a
//! setting lowers one.

use std::collections::{BTreeMap, BTreeSet};

use kelda_config::settings::Settings;
use kelda_config::tiered::TieredConfig;
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, Timestamp};
use protocol_compat::wire::structures;

use crate::owner::Owners;
use crate::states::Retention;
use crate::{Error, format, intact, metadata};

const RETENTION: &str = "kelda.backup.retention.ms";
const ALL_TOPICS: &str = "kelda.backup.include.all.topics";
const SECURITY: &str = "kelda.backup.include.security";

structures! {
    /// The values of the settings of the same names.
    #[derive(Copy)]
    pub struct Policy {
        /// `i64::MAX` if the value is unknown, which keeps every state.
        retention_ms: i64,
        includes_all_topics: bool,
        includes_security: bool,
    }
}

impl Policy {
    fn max(self, other: Self) -> Self {
        Self {
            retention_ms: self.retention_ms.max(other.retention_ms),
            includes_all_topics: self.includes_all_topics | other.includes_all_topics,
            includes_security: self.includes_security | other.includes_security,
        }
    }

    /// A broker's settings under this policy.
    #[must_use]
    pub fn apply(self, mut config: TieredConfig) -> TieredConfig {
        config.backup_retention_ms = config.backup_retention_ms.max(self.retention_ms);
        config.backup_includes_all_topics |= self.includes_all_topics;
        config.backup_includes_security |= self.includes_security;
        config
    }
}

/// The settings that a broker has.
#[derive(Clone, Copy, Debug, Default)]
struct Own {
    retention_ms: Option<i64>,
    includes_all_topics: Option<bool>,
    includes_security: Option<bool>,
    /// The broker's values, with the default of each absent setting.
    with_defaults: Policy,
}

impl Own {
    fn or(self, other: Policy) -> Policy {
        let other = other.max(self.with_defaults);
        Policy {
            retention_ms: self.retention_ms.unwrap_or(other.retention_ms),
            includes_all_topics: self.includes_all_topics.unwrap_or(other.includes_all_topics),
            includes_security: self.includes_security.unwrap_or(other.includes_security),
        }
    }
}

/// The values that a broker stores, and those that it applies.
fn decide(
    (broker, own): (BrokerId, Own),
    stored: &BTreeMap<BrokerId, Policy>,
    registered: &BTreeSet<BrokerId>,
    of_format_4: Policy,
) -> (Policy, Policy) {
    let highest = |counts: &dyn Fn(&BrokerId) -> bool| {
        let policies = stored.iter().filter(|it| counts(it.0)).map(|it| *it.1);
        policies.fold(Policy::default(), Policy::max)
    };
    let others = highest(&|id| *id != broker && registered.contains(id));
    // A new broker may be the first of a cluster that was restored onto other ids.
    let is_first = !stored.keys().any(|id| *id == broker || registered.contains(id));
    let inherited = highest(&|id| *id == broker || is_first).max(others).max(of_format_4);
    let stated = own.or(inherited);
    (stated, stated.max(others))
}

/// One broker's view of the policy.
#[derive(Debug)]
pub struct Keeper {
    broker: BrokerId,
    own: Own,
    /// The intact objects by their keys.
    known: BTreeMap<String, (BrokerId, Policy)>,
}

impl Keeper {
    /// A keeper that has not read the bucket.
    #[must_use]
    pub fn new(broker: BrokerId, settings: &Settings) -> Self {
        let has = |name| settings.explicit_value(name).is_some();
        let own = Own {
            retention_ms: has(RETENTION).then(|| settings.int(RETENTION)),
            includes_all_topics: has(ALL_TOPICS).then(|| settings.flag(ALL_TOPICS)),
            includes_security: has(SECURITY).then(|| settings.flag(SECURITY)),
            with_defaults: TieredConfig::of(settings).map_or_else(Policy::default, |it| Policy {
                retention_ms: it.backup_retention_ms,
                includes_all_topics: it.backup_includes_all_topics,
                includes_security: it.backup_includes_security,
            }),
        };
        Self { broker, own, known: BTreeMap::new() }
    }

    /// Stores this broker's values if they have changed, and returns the policy in effect. The
    /// caller holds a lease.
    ///
    /// # Errors
    /// [`Error::Emptied`], or a request failed.
    pub async fn refresh(
        &mut self,
        store: &Store,
        registered: &BTreeSet<BrokerId>,
        now: Timestamp,
    ) -> Result<Policy, Error> {
        let objects = store.list(&format::key(store, "policies/")).await?;
        let names = objects.iter().filter_map(|it| Some((&it.key, format::numbers(&it.key)?)));
        let names = BTreeMap::from_iter(names);
        // A backup in an unmounted directory would make it look like the cluster's store.
        if names.is_empty() && Owners::list(store).await?.generation().is_none() {
            return Err(Error::Emptied);
        }
        self.known.retain(|key, _| names.contains_key(key));
        for (key, (broker, _)) in &names {
            if !self.known.contains_key(*key) {
                let policy = intact(format::get(store, key).await, &mut Vec::new())?;
                self.known.extend(policy.map(|it| ((*key).clone(), (BrokerId(*broker), it))));
            }
        }
        let stored = BTreeMap::from_iter(self.known.values().copied());
        let mut of_format_4 = Policy::default();
        if stored.is_empty() {
            let backup = metadata::newest(store, &mut Vec::new()).await?.unwrap_or_default().1;
            of_format_4.includes_all_topics = backup.has_all_topics;
            of_format_4.includes_security = backup.has_security;
        }
        let has_retention = stored.values().any(|it| it.retention_ms > 0);
        let is_complete = registered.iter().all(|id| stored.contains_key(id));
        if self.own.retention_ms.is_none() && !has_retention && !is_complete {
            of_format_4.retention_ms = Retention::read(store).await?.ms();
        }
        let (stated, effective) = decide((self.broker, self.own), &stored, registered, of_format_4);
        let own = names.iter().filter(|(_, it)| it.0 == self.broker.0);
        if stored.get(&self.broker) != Some(&stated) {
            let time = own.clone().map(|(_, it)| it.1.saturating_add(1)).fold(now.0, i64::max);
            let key = format::key(store, &format!("policies/{}-{time:020}", self.broker));
            format::put(store, &key, &stated).await?;
            // A store that denies deletions must still get the backup.
            let _ = store.delete(&Vec::from_iter(own.map(|it| *it.0))).await;
        } else if is_complete {
            let departed = names.iter().filter(|(_, it)| !registered.contains(&BrokerId(it.0)));
            let _ = store.delete(&Vec::from_iter(departed.map(|it| *it.0))).await;
        }
        Ok(effective)
    }

    /// A warning for each value of `policy` that is not the broker's own.
    #[must_use]
    pub fn differences(&self, policy: Policy) -> Vec<String> {
        let (own, mut lines) = (self.own.or(Policy::default()), Vec::new());
        let mut add = |name, is_set: bool, effect: &str, lowers: &str| {
            let cause = if is_set {
                "is higher on another broker"
            } else {
                "is not set, but the backup has it"
            };
            lines.push(format!(
                "{name} {cause}: this broker {effect}. Set it on all brokers; {lowers}"
            ));
        };
        if policy.retention_ms > own.retention_ms {
            let effect = match policy.retention_ms {
                i64::MAX => "keeps them indefinitely".to_owned(),
                ms => format!("keeps them for {ms} ms"),
            };
            let name = format!("{RETENTION}, the retention of earlier states,");
            add(name, self.own.retention_ms.is_some(), &effect, "0 deletes the states");
        }
        if policy.includes_all_topics && !own.includes_all_topics {
            let is_set = self.own.includes_all_topics.is_some();
            add(ALL_TOPICS.to_owned(), is_set, "backs up all topics", "false ends that");
        }
        if policy.includes_security && !own.includes_security {
            let is_set = self.own.includes_security.is_some();
            add(SECURITY.to_owned(), is_set, "backs up the users", "false ends that");
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_setting_on_every_registered_broker_lowers_the_retention() {
        let policy = |retention_ms| Policy { retention_ms, ..Policy::default() };
        let registered = BTreeSet::from([1, 2].map(BrokerId));
        for (case, own, stored, of_format_4, expected) in [
            ("nothing", None, &[][..], 0, (0, 0)),
            ("an upgrade", None, &[], 7, (7, 7)),
            ("a removed setting", None, &[(1, 7), (2, 3)], 0, (7, 7)),
            ("a new broker", None, &[(2, 7)], 0, (7, 7)),
            ("another broker raises it", None, &[(1, 0), (2, 7)], 0, (7, 7)),
            ("restored onto other ids", None, &[(8, 3), (9, 7)], 0, (7, 7)),
            ("a departed broker", None, &[(2, 3), (9, 7)], 0, (3, 3)),
            ("lowered here", Some(0), &[(1, 7), (2, 7)], 0, (0, 7)),
            ("lowered everywhere", Some(0), &[(1, 7), (2, 0), (9, 7)], 7, (0, 0)),
        ] {
            let own = Own { retention_ms: own, ..Own::default() };
            let stored = stored.iter().map(|(id, ms)| (BrokerId(*id), policy(*ms))).collect();
            let decided = decide((BrokerId(1), own), &stored, &registered, policy(of_format_4));
            assert_eq!(decided, (policy(expected.0), policy(expected.1)), "{case}");
        }
    }

    #[test]
    fn a_default_replaces_the_lower_value_that_an_earlier_release_has_stored() {
        let with_defaults = Policy { retention_ms: 7, includes_all_topics: true, ..<_>::default() };
        let (own, id) = (Own { with_defaults, ..Own::default() }, BrokerId(1));
        for (retention_ms, expected) in [(0, 7), (30, 30)] {
            let stored = [(id, Policy { retention_ms, ..Policy::default() })].into();
            let expected = Policy { retention_ms: expected, ..with_defaults };
            let decided = decide((id, own), &stored, &[id].into(), Policy::default());
            assert_eq!(decided, (expected, expected));
        }
    }
}
