//! The throttle configs that `kafka-reassign-partitions` sets and clears.

use std::collections::{BTreeMap, BTreeSet};

use kelda_client::admin::{Cluster, Place, Reassignment, Resource, alter_configs_request};

use super::plan::Assignment;
use crate::refusal::{Refusal, check};
use crate::stock::joined;
use crate::stock::target::live_brokers;

const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
const DIRECTORY_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const LEADER_REPLICAS: &str = "leader.replication.throttled.replicas";
const FOLLOWER_REPLICAS: &str = "follower.replication.throttled.replicas";

/// Throttles the proposed reassignments, and those in progress, to `rate` bytes per second.
pub(super) fn limit_replication(
    cluster: &mut Cluster,
    ongoing: &BTreeMap<Place, Reassignment>,
    current: &Assignment,
    proposed: &Assignment,
    rate: i64,
) -> Result<(), Refusal> {
    // The old and the new replicas of each partition.
    let mut moves: BTreeMap<&Place, (Vec<i32>, &[i32])> = BTreeMap::new();
    for (place, it) in ongoing {
        let old = it.replicas.iter().copied().filter(|id| !it.adding.contains(id));
        moves.insert(place, (old.collect(), &it.adding));
    }
    for (place, new) in proposed {
        let old = || (current.get(place).cloned().unwrap_or_default(), &[][..]);
        moves.entry(place).or_insert_with(old).1 = new;
    }
    let mut topics: BTreeMap<&str, [BTreeSet<String>; 2]> = BTreeMap::new();
    let mut brokers = BTreeSet::new();
    for ((topic, index), (old, new)) in moves {
        let [leaders, followers] = topics.entry(topic).or_default();
        let entry = |id: &i32| format!("{index}:{id}");
        leaders.extend(old.iter().map(entry));
        followers.extend(new.iter().filter(|id| !old.contains(id)).map(entry));
        brokers.extend(old.iter().chain(new));
    }
    let lists: Vec<_> = topics.into_iter().map(|(topic, it)| (topic, it.map(joined))).collect();
    let lists = lists.iter().map(|(topic, [old, new])| (*topic, [Some(&**old), Some(&**new)]));
    set_replicas(cluster, lists)?;
    // A fenced broker may hold an old replica. It sends no data, and takes no config request.
    let live = live_brokers(cluster)?;
    brokers.retain(|id: &i32| live.iter().any(|broker| broker.id == *id));
    set_rates(cluster, &brokers, &[LEADER_RATE, FOLLOWER_RATE], Some(&rate.to_string()))
}

/// Throttles moves between the log directories of these brokers.
pub(super) fn limit_directory_moves(
    cluster: &mut Cluster,
    brokers: &BTreeSet<i32>,
    rate: i64,
) -> Result<(), Refusal> {
    set_rates(cluster, brokers, &[DIRECTORY_RATE], Some(&rate.to_string()))
}

pub(super) fn clear_brokers(cluster: &mut Cluster, ids: &BTreeSet<i32>) -> Result<(), Refusal> {
    set_rates(cluster, ids, &[LEADER_RATE, FOLLOWER_RATE, DIRECTORY_RATE], None)
}

pub(super) fn clear_topics(cluster: &mut Cluster, topics: &[String]) -> Result<(), Refusal> {
    set_replicas(cluster, topics.iter().map(|topic| (&**topic, [None, None])))
}

/// Sets or deletes the throttled leaders and followers of topics, in one request.
fn set_replicas<'a>(
    cluster: &mut Cluster,
    topics: impl Iterator<Item = (&'a str, [Option<&'a str>; 2])>,
) -> Result<(), Refusal> {
    let resources = topics.map(|(topic, [leaders, followers])| {
        (Resource::Topic(topic), [(LEADER_REPLICAS, leaders), (FOLLOWER_REPLICAS, followers)])
    });
    let results = cluster.call_any(&alter_configs_request(resources))?.responses;
    results.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
}

/// Alters every broker, also after a failure, and returns the first failure.
fn set_rates(
    cluster: &mut Cluster,
    brokers: &BTreeSet<i32>,
    names: &[&str],
    rate: Option<&str>,
) -> Result<(), Refusal> {
    let changes: Vec<_> = names.iter().map(|name| (*name, rate)).collect();
    let alter = |id: &i32| cluster.alter_configs(Resource::Broker(*id), &changes);
    let results: Vec<_> = brokers.iter().map(alter).collect();
    results.into_iter().collect()
}
