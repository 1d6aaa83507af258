//! Moves of replicas between the log directories of a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kafka_protocol::messages::AlterReplicaLogDirsRequest;
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kelda_client::admin::{Broker, Cluster, Place, by_topic, partition_name};
use kelda_client::client::text;
use kelda_client::connect::RETRY;
use protocol_compat::ErrorCode;

use super::plural;
use crate::say;
use crate::stock::exceptions::Thrown;
use crate::stock::target::live_brokers;
use crate::stock::{joined, refused};

/// A broker id and a partition.
pub(super) type Replica = (i32, Place);
/// The log directory of each replica.
pub(super) type Directories = BTreeMap<Replica, String>;

/// Where replicas are, and where they are moving.
#[derive(Debug, Default)]
pub(super) struct Locations {
    pub(super) current: Directories,
    future: Directories,
}

impl Locations {
    /// Queries those of the brokers that are unfenced.
    pub(super) fn of(cluster: &mut Cluster, ids: &BTreeSet<i32>) -> Result<Self, Thrown> {
        let mut found = Self::default();
        let brokers = if ids.is_empty() { Vec::new() } else { live_brokers(cluster)? };
        for broker in brokers.iter().filter(|broker| ids.contains(&broker.id)) {
            for directory in cluster.log_dirs(broker)? {
                for it in directory.replicas {
                    let paths = if it.is_future { &mut found.future } else { &mut found.current };
                    paths.insert((broker.id, it.place), directory.path.clone());
                }
            }
        }
        Ok(found)
    }

    /// The line of `--verify` for a replica that must be in `target`.
    pub(super) fn describe(&self, replica: &Replica, target: &str) -> String {
        let (broker, partition) = (replica.0, partition_name(&replica.1));
        match (self.current.get(replica), self.future.get(replica)) {
            (None, _) => format!(
                "Partition {partition} is not found in any live log dir on broker {broker}. There is likely an offline log directory on the broker."
            ),
            (Some(current), None) if current == target => {
                format!("Reassignment of replica {} completed successfully.", name(replica))
            }
            (Some(current), None) => format!(
                "Partition {partition} on broker {broker} is not being moved from log dir {current} to {target}."
            ),
            (_, Some(future)) if future == target => {
                format!("Reassignment of replica {} is still in progress.", name(replica))
            }
            (_, Some(future)) => format!(
                "Partition {partition} on broker {broker} is being moved to log dir {future} instead of {target}."
            ),
        }
    }

    /// Whether a replica exists and is not moving.
    pub(super) fn is_settled(&self, replica: &Replica) -> bool {
        self.current.contains_key(replica) && !self.future.contains_key(replica)
    }

    /// The current directory of each of these replicas that is moving.
    pub(super) fn moving(&self, replicas: &Directories) -> Directories {
        let moving = replicas.keys().filter(|replica| self.future.contains_key(*replica));
        moving.filter_map(|it| Some((it.clone(), self.current.get(it)?.clone()))).collect()
    }
}

fn name((broker, place): &Replica) -> String {
    format!("{}-{broker}", partition_name(place))
}

pub(super) fn brokers_of(replicas: &Directories) -> BTreeSet<i32> {
    replicas.keys().map(|(broker, _)| *broker).collect()
}

/// Starts the moves. A replica that a reassignment adds may not exist yet, so it is retried.
pub(super) fn start(
    cluster: &mut Cluster,
    mut pending: Directories,
    timeout: Duration,
) -> Result<(), Thrown> {
    let begin = Instant::now();
    while !pending.is_empty() {
        for broker in live_brokers(cluster)? {
            for replica in alter(cluster, &broker, &pending)? {
                let Some(path) = pending.remove(&replica) else { continue };
                let (id, partition) = (broker.id, partition_name(&replica.1));
                say!(
                    "Successfully started moving log directory to {path} for replica {partition} with broker {id} "
                );
            }
        }
        if pending.is_empty() {
            break;
        }
        if begin.elapsed() >= timeout {
            return Err(Thrown::terse(format!(
                "Timed out before log directory move{} could be started for: {}",
                plural(pending.len()),
                joined(pending.keys().map(name))
            )));
        }
        std::thread::sleep(RETRY);
    }
    Ok(())
}

/// Sends a broker its moves, and returns those that it accepted.
fn alter(
    cluster: &mut Cluster,
    broker: &Broker,
    moves: &Directories,
) -> Result<BTreeSet<Replica>, Thrown> {
    let mut by_path: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for ((_, place), path) in moves.iter().filter(|((id, _), _)| *id == broker.id) {
        by_path.entry(path).or_default().push((place, place.1));
    }
    let mut accepted = BTreeSet::new();
    if by_path.is_empty() {
        return Ok(accepted);
    }
    let directories = by_path.into_iter().map(|(path, partitions)| {
        let topics = by_topic(partitions).map(|(name, partitions)| {
            AlterReplicaLogDirTopic::default().with_name(name).with_partitions(partitions)
        });
        AlterReplicaLogDir::default().with_path(text(path)).with_topics(topics.collect())
    });
    let request = AlterReplicaLogDirsRequest::default().with_dirs(directories.collect());
    for topic in cluster.call(&broker.address, &request)?.results {
        for it in topic.partitions {
            let replica = (broker.id, (topic.topic_name.to_string(), it.partition_index));
            if it.error_code == 0 {
                accepted.insert(replica);
            } else if it.error_code != ErrorCode::ReplicaNotAvailable.code() {
                let thrown = Thrown::command(format!("Failed to alter dir for {}", name(&replica)));
                let cause = refused(it.error_code, None);
                return Err(Thrown::terse(format!("Error: {}\nCaused by: {cause}", thrown.text())));
            }
        }
    }
    Ok(accepted)
}
