//! The files of `kafka-reassign-partitions`, and the plans that `--generate` proposes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use controller::decide::placement::stripe;
use kelda_client::admin::{Broker, Place, partition_name};
use protocol_compat::ids::BrokerId;
use serde_json::{Value, json};

use super::directories::Directories;
use crate::stock::exceptions::Thrown;
use crate::stock::joined;
use crate::stock::json_file::{
    self, PARTITION_FIELDS, bracketed, duplicates, field, integer, list, place, string,
};

/// The log directory that lets the broker choose.
const ANY: &str = "any";

/// The replicas of partitions.
pub(super) type Assignment = BTreeMap<Place, Vec<i32>>;

/// The content of `--reassignment-json-file`.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) replicas: Assignment,
    /// The replicas that must be in a certain log directory.
    pub(super) directories: Directories,
    /// Partitions that the file lists more than once.
    repeated: BTreeSet<Place>,
}

impl Plan {
    pub(super) fn read(path: &Path) -> Result<Self, Thrown> {
        let root = json_file::read(path, "partitions", &PARTITION_FIELDS)?;
        json_file::check_version(&root)?;
        let mut plan = Self::default();
        root.get("partitions").map(|all| list(all, |entry| plan.add(entry))).transpose()?;
        if !plan.repeated.is_empty() {
            let names = joined(plan.repeated.iter().map(partition_name));
            return Err(Thrown::command(format!(
                "Partition reassignment contains duplicate topic partitions: {names}"
            )));
        }
        Ok(plan)
    }

    fn add(&mut self, entry: &Value) -> Result<(), Thrown> {
        let place = place(entry)?;
        let replicas: Vec<i32> = list(field(entry, "replicas")?, integer)?;
        if let Some(paths) = entry.get("log_dirs").map(|it| list(it, string)).transpose()? {
            if paths.len() != replicas.len() {
                return Err(Thrown::command(format!(
                    "Size of replicas list {} is different from size of log dirs list {} for partition {}",
                    bracketed(&replicas),
                    bracketed(&paths),
                    partition_name(&place)
                )));
            }
            let named = replicas.iter().zip(paths).filter(|(_, path)| path != ANY);
            self.directories.extend(named.map(|(broker, path)| ((*broker, place.clone()), path)));
        }
        if self.replicas.insert(place.clone(), replicas).is_some() {
            self.repeated.insert(place);
        }
        Ok(())
    }

    /// Rejects a plan that `--execute` cannot start.
    pub(super) fn validate(&self) -> Result<(), Thrown> {
        let twice = self.replicas.iter().filter_map(|(place, replicas)| {
            let ids = Some(duplicates(replicas)).filter(|ids| !ids.is_empty())?;
            Some(format!("{} contains multiple entries for {}", partition_name(place), joined(ids)))
        });
        let twice: Vec<_> = twice.collect();
        Err(Thrown::command(if self.replicas.is_empty() {
            "Partition reassignment list cannot be empty".to_owned()
        } else if self.replicas.values().any(Vec::is_empty) {
            "Partition replica list cannot be empty".to_owned()
        } else if !twice.is_empty() {
            format!(
                "Partition replica lists may not contain duplicate entries: {}",
                twice.join(". ")
            )
        } else {
            return Ok(());
        }))
    }

    pub(super) fn topics(&self) -> Vec<String> {
        let topics: BTreeSet<_> = self.replicas.keys().map(|(topic, _)| topic).collect();
        topics.into_iter().cloned().collect()
    }
}

/// An assignment in the format of `--reassignment-json-file`, with the fields in Kafka's order.
pub(super) fn to_json(assignment: &Assignment, directories: &Directories) -> String {
    let entries = assignment.iter().map(|(place, replicas)| {
        let path = |id: &i32| directories.get(&(*id, place.clone())).map_or(ANY, String::as_str);
        format!(
            r#"{{"topic":{},"partition":{},"replicas":{},"log_dirs":{}}}"#,
            json!(place.0),
            place.1,
            json!(replicas),
            replicas.iter().map(path).collect::<Value>()
        )
    });
    format!(r#"{{"version":1,"partitions":[{}]}}"#, joined(entries))
}

/// The content of `--topics-to-move-json-file`.
pub(super) fn read_topics(path: &Path) -> Result<Vec<String>, Thrown> {
    let root = json_file::read(path, "topics", &["topic"])?;
    json_file::check_version(&root)?;
    let topics = root.get("topics").map(|all| list(all, |it| string(field(it, "topic")?)));
    let topics = topics.transpose()?.unwrap_or_default();
    let repeated = duplicates(&topics);
    if !repeated.is_empty() {
        let names = bracketed(repeated);
        return Err(Thrown::command(format!(
            "List of topics to reassign contains duplicate entries: {names}"
        )));
    }
    Ok(topics)
}

/// Places the topics on `brokers` as the controller places new topics. `start` is a random number.
pub(super) fn propose(
    current: &Assignment,
    brokers: &[Broker],
    is_rack_aware: bool,
    mut start: usize,
) -> Result<Assignment, Thrown> {
    let with_rack = brokers.iter().filter(|broker| broker.rack.is_some()).count();
    if is_rack_aware && with_rack != 0 && with_rack != brokers.len() {
        return Err(Thrown::operation(
            "Not all brokers have rack information. Add --disable-rack-aware in command line to make replica assignment without rack information.",
        ));
    }
    let usable = brokers
        .iter()
        .map(|it| (BrokerId(it.id), it.rack.as_deref().filter(|_| is_rack_aware), false));
    let mut proposed = Assignment::new();
    for topic in Vec::from_iter(current).chunk_by(|a, b| a.0.0 == b.0.0) {
        let placed =
            stripe(usable.clone(), topic.len(), topic[0].1.len(), start).map_err(|why| {
                Thrown::of("org.apache.kafka.common.errors.InvalidReplicationFactorException", why)
            })?;
        for ((place, _), replicas) in topic.iter().zip(placed) {
            proposed.insert((*place).clone(), replicas.iter().map(|id| id.0).collect());
        }
        start = start.wrapping_add(topic.len());
    }
    Ok(proposed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposals_keep_the_replication_factor_and_span_racks() {
        let current: Assignment =
            (0..4).map(|index| (("t".to_owned(), index), vec![8, 9])).collect();
        let broker = |id| Broker { id, rack: Some((id / 2).to_string()), ..Broker::default() };
        let mut brokers = [0, 1, 2, 3].map(broker);
        let proposed = propose(&current, &brokers, true, 7).expect("a plan");
        assert!(
            proposed.values().all(|it| it.len() == 2 && it[0] / 2 != it[1] / 2),
            "{proposed:?}"
        );
        assert_eq!(proposed.values().map(|it| it[0]).collect::<BTreeSet<_>>().len(), 4);
        brokers[0].rack = None;
        assert!(propose(&current, &brokers, true, 7).is_err());
        assert_eq!(propose(&current, &brokers, false, 7).expect("a plan").len(), 4);
    }
}
