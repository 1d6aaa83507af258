//! `kelda pod check-removal`: refuses a scale-down that would remove a broker with replicas.

use std::collections::{BTreeMap, BTreeSet};

use kelda_client::CliError;
use kelda_client::admin::{self, Place, partition_name};
use kelda_client::connect::{self, Connect, ConnectArgs, Failure};
use kelda_client::refusal::check as check_code;
use protocol_compat::ErrorCode;

use crate::{counted, say};

/// The partitions of each broker that would be removed.
#[derive(Debug)]
struct Holders {
    keep: i32,
    partitions: BTreeMap<i32, BTreeSet<Place>>,
}

impl Holders {
    fn new(keep: i32) -> Self {
        Self { keep, partitions: BTreeMap::new() }
    }

    fn add(&mut self, place: &Place, replicas: &[i32]) {
        for id in replicas.iter().filter(|id| **id >= self.keep) {
            self.partitions.entry(*id).or_default().insert(place.clone());
        }
    }

    /// The reason to refuse the removal, with the remedy.
    fn objection(&self) -> Option<String> {
        let describe = |(id, places): (&i32, &BTreeSet<Place>)| {
            let (count, example) = (counted(places.len(), "replica"), places.first()?);
            Some(format!("broker {id} holds {count}, including {}", partition_name(example)))
        };
        let facts: Vec<_> = self.partitions.iter().filter_map(describe).collect();
        let ids: Vec<_> = self.partitions.keys().map(i32::to_string).collect();
        (!ids.is_empty()).then(|| {
            format!(
                "cannot scale down to {}: {}. Move the replicas first: kelda broker decommission {} \
                 --execute",
                counted(self.keep, "broker"),
                facts.join("; "),
                ids.join(" ")
            )
        })
    }
}

/// Exits with 6 if a broker must stay, and with 5 only if the brokers cannot be asked.
pub(super) fn check(keep: i32, arguments: &ConnectArgs) -> Result<(), CliError> {
    let connect = arguments.load()?;
    let holders = match connect::retry(connect.patience(), || find_holders(&connect, keep)) {
        Err(CliError::TimedOut(reason)) => {
            return Err(CliError::TimedOut(format!(
                "the cluster is unavailable, so the brokers with an id of {keep} or more may hold \
                 replicas: {reason}"
            )));
        }
        result => result?,
    };
    if let Some(objection) = holders.objection() {
        return Err(CliError::Unhealthy(objection));
    }
    say!("No broker with an id of {keep} or more holds a replica.");
    Ok(())
}

fn find_holders(connect: &Connect, keep: i32) -> Result<Holders, Failure> {
    let mut admin = admin::Cluster::connect(connect).map_err(|error| match error {
        CliError::TimedOut(reason) => Failure::Passing(reason),
        error => Failure::Lasting(error),
    })?;
    let mut holders = Holders::new(keep);
    // A broker's metadata is enough for a refusal, which therefore needs no quorum.
    let listed = add_topics(&mut admin, &[], &mut holders)?;
    if !holders.partitions.is_empty() {
        return Ok(holders);
    }
    // The controller knows of reassignments that have not reached that broker's metadata.
    for (place, ongoing) in admin.reassignments()? {
        holders.add(&place, &ongoing.replicas);
    }
    // Metadata omits the topics that the caller may not describe, but a log directory lists them.
    let mut unlisted = BTreeSet::new();
    for broker in admin.brokers()?.iter().filter(|it| it.id >= keep && !it.is_fenced) {
        let replicas = admin.log_dirs(broker)?.into_iter().flat_map(|it| it.replicas);
        unlisted.extend(replicas.map(|it| it.place.0).filter(|topic| !listed.contains(topic)));
    }
    if !unlisted.is_empty() {
        add_topics(&mut admin, &Vec::from_iter(unlisted), &mut holders)?;
    }
    Ok(holders)
}

/// Adds the replicas of some topics, or of all visible ones if none is named. Returns the topics.
fn add_topics(
    admin: &mut admin::Cluster,
    names: &[String],
    holders: &mut Holders,
) -> Result<BTreeSet<String>, Failure> {
    let topics = connect::topics(admin.bootstrap()?, names)?;
    for topic in topics.iter().filter(|it| it.error_code != 0) {
        let name = connect::name(topic);
        match ErrorCode::from_code(topic.error_code) {
            // The topic was deleted, and the broker has not yet removed its logs.
            Some(ErrorCode::UnknownTopicOrPartition) => {}
            Some(ErrorCode::TopicAuthorizationFailed) => check_code(
                topic.error_code,
                Some(&format!("the command needs DESCRIBE on every topic, including {name}")),
            )?,
            _ => return Err(Failure::refused(name, topic.error_code, None)),
        }
    }
    for (place, partition) in admin::partitions_of(&topics) {
        holders.add(&place, &partition.replicas);
    }
    Ok(topics.iter().map(|topic| connect::name(topic).to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_objection_names_each_holder_and_the_remedy() {
        let objection = |keep| {
            let mut holders = Holders::new(keep);
            holders.add(&("orders".to_owned(), 1), &[0, 3, 4]);
            holders.add(&("__consumer_offsets".to_owned(), 7), &[3, 1]);
            holders.add(&("orders".to_owned(), 1), &[4]);
            holders.objection()
        };
        for (keep, expected) in [
            (5, None),
            (
                4,
                Some(
                    "cannot scale down to 4 brokers: broker 4 holds 1 replica, including orders-1. \
                     Move the replicas first: kelda broker decommission 4 --execute",
                ),
            ),
            (
                2,
                Some(
                    "cannot scale down to 2 brokers: broker 3 holds 2 replicas, including \
                     __consumer_offsets-7; broker 4 holds 1 replica, including orders-1. Move the \
                     replicas first: kelda broker decommission 3 4 --execute",
                ),
            ),
        ] {
            assert_eq!(objection(keep).as_deref(), expected);
        }
    }
}
