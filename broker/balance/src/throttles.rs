//! The replication throttles of planned moves, as Kafka's ordinary dynamic configs.
//!
//! Every list entry and rate that this module writes has a leading zero: `07:3` for partition 7 on
//! broker 3. Brokers parse such numbers as usual. The zero tells a resumed command or the next
//! active controller which throttles to remove and which reassignments are planned ones, without
//! any other stored state. An operator's own entries and rates are never changed.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Place;
use crate::plan::Move;

/// The topic configs that list the throttled replicas of leaders and of followers.
pub const REPLICA_LISTS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
/// The broker configs that limit the bytes per second of leaders and of followers.
pub const RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// What a config belongs to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Resource {
    /// A broker, by id. Brokers sort first, so that a rate is set before the lists that use it.
    Broker(i32),
    /// A topic, by name.
    Topic(String),
}

/// The throttle configs of some brokers and topics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Throttles {
    values: BTreeMap<(Resource, &'static str), String>,
}

impl Throttles {
    /// Records a dynamic config as it is stored. Empty values and other configs are ignored.
    pub fn insert(&mut self, resource: &Resource, name: &str, value: &str) {
        let names = if matches!(resource, Resource::Topic(_)) { REPLICA_LISTS } else { RATES };
        if let Some(name) = names.into_iter().find(|known| *known == name && !value.is_empty()) {
            self.values.insert((resource.clone(), name), value.to_owned());
        }
    }

    /// The partitions that are throttled for a planned move.
    #[must_use]
    pub fn planned(&self) -> BTreeSet<Place> {
        let mut places = BTreeSet::new();
        for ((resource, _), list) in &self.values {
            if let Resource::Topic(topic) = resource {
                let indexes = entries(list).filter_map(planned_index);
                places.extend(indexes.map(|index| (topic.clone(), index)));
            }
        }
        places
    }

    /// Whether any list entry or rate was written for a planned move.
    #[must_use]
    pub(crate) fn has_planned_values(&self) -> bool {
        let numbers = self.values.values().flat_map(|value| entries(value));
        numbers.filter_map(|entry| entry.split(':').next()).any(is_marked)
    }

    /// Throttles a move to `rate` bytes per second on each of its brokers.
    pub fn add(&mut self, planned: &Move, rate: u64) {
        if !planned.copies() {
            return;
        }
        let (topic, index) = &planned.place;
        let brokers = [planned.from.clone(), planned.added().collect()];
        for (name, brokers) in REPLICA_LISTS.into_iter().zip(brokers) {
            let list = self.values.entry((Resource::Topic(topic.clone()), name)).or_default();
            for entry in brokers.iter().map(|broker| format!("0{index}:{broker}")) {
                if !entries(list).any(|other| other == entry || other == "*") {
                    *list = entries(list).chain([&*entry]).collect::<Vec<_>>().join(",");
                }
            }
        }
        let rate = format!("0{}", rate.min(i64::MAX.unsigned_abs()));
        for broker in planned.from.iter().chain(&planned.to) {
            for name in RATES {
                let value = self.values.entry((Resource::Broker(*broker), name)).or_default();
                if value.is_empty() || is_marked(value) {
                    value.clone_from(&rate);
                }
            }
        }
    }

    /// Removes the list entries of planned moves that have ended.
    pub fn release(&mut self, is_moving: impl Fn(&Place) -> bool) {
        self.values.retain(|(resource, _), list| {
            let Resource::Topic(topic) = resource else { return true };
            let has_ended = |entry: &str| {
                planned_index(entry).is_some_and(|index| !is_moving(&(topic.clone(), index)))
            };
            if !entries(list).any(has_ended) {
                return true;
            }
            *list = entries(list).filter(|it| !has_ended(it)).collect::<Vec<_>>().join(",");
            !list.is_empty()
        });
    }

    /// Removes the rates once no planned move is throttled. The lists of all topics must be known.
    pub fn release_rates(&mut self) {
        if self.planned().is_empty() {
            let is_rate = |resource: &Resource| matches!(resource, Resource::Broker(_));
            self.values.retain(|(resource, _), value| !(is_rate(resource) && is_marked(value)));
        }
    }

    /// The configs to set, or with `None` to delete, in order to turn `stored` into these.
    #[must_use]
    pub fn changes_from(
        &self,
        stored: &Self,
    ) -> BTreeMap<Resource, Vec<(&'static str, Option<String>)>> {
        let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in stored.values.keys().chain(self.values.keys()).collect::<BTreeSet<_>>() {
            let value = self.values.get(key);
            if value != stored.values.get(key) {
                changes.entry(key.0.clone()).or_default().push((key.1, value.cloned()));
            }
        }
        changes
    }
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

fn is_marked(number: &str) -> bool {
    number.len() > 1 && number.starts_with('0')
}

/// The partition of a list entry that [`Throttles::add`] wrote.
fn planned_index(entry: &str) -> Option<i32> {
    entry.split_once(':').filter(|(index, _)| is_marked(index))?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Reason;

    fn topic() -> Resource {
        Resource::Topic("t".to_owned())
    }

    fn planned(index: i32) -> Move {
        let place = ("t".to_owned(), index);
        Move { place, from: vec![1, 2], to: vec![3, 2], size: 0, reason: Reason::Replicas }
    }

    fn value<'a>(all: &'a Throttles, resource: Resource, name: &'static str) -> Option<&'a str> {
        all.values.get(&(resource, name)).map(String::as_str)
    }

    #[test]
    fn throttles_last_as_long_as_their_moves() {
        let mut all = Throttles::default();
        for index in [0, 7, 7] {
            all.add(&planned(index), 500);
        }
        assert_eq!(value(&all, topic(), REPLICA_LISTS[0]), Some("00:1,00:2,07:1,07:2"));
        assert_eq!(value(&all, topic(), REPLICA_LISTS[1]), Some("00:3,07:3"));
        all.release(|place| place.1 == 7);
        all.release_rates();
        assert_eq!(Vec::from_iter(all.planned()), [planned(7).place]);
        assert_eq!(value(&all, Resource::Broker(3), RATES[1]), Some("0500"));

        let stored = all.clone();
        all.release(|_| false);
        all.release_rates();
        assert_eq!(all, Throttles::default());
        let changes = all.changes_from(&stored);
        assert_eq!(changes.len(), 4);
        assert_eq!(changes[&topic()], [(REPLICA_LISTS[1], None), (REPLICA_LISTS[0], None)]);
    }

    #[test]
    fn an_operators_throttles_are_kept() {
        let mut stored = Throttles::default();
        stored.insert(&topic(), REPLICA_LISTS[0], "0:1,7:1");
        stored.insert(&topic(), REPLICA_LISTS[1], "*");
        stored.insert(&Resource::Broker(1), RATES[0], "0");
        stored.insert(&Resource::Broker(2), RATES[0], "1000");
        assert!(stored.planned().is_empty());

        let mut all = stored.clone();
        all.add(&planned(7), u64::MAX);
        assert_eq!(value(&all, topic(), REPLICA_LISTS[1]), Some("*"));
        assert_eq!(value(&all, Resource::Broker(2), RATES[0]), Some("1000"));
        assert_eq!(value(&all, Resource::Broker(2), RATES[1]), Some("09223372036854775807"));
        all.release(|_| false);
        all.release_rates();
        assert_eq!(all, stored);
    }
}
