//! Partition reassignments and leader elections.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ElectLeadersRequest,
    ListPartitionReassignmentsRequest,
};
use kafka_protocol::protocol::Request;

use super::{Cluster, Place, by_topic, ids};
use crate::refusal::{Refusal, check};

/// The error code and message of each partition. Code 0 is success.
pub type Outcomes = BTreeMap<Place, (i16, Option<String>)>;

/// A reassignment in progress.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reassignment {
    /// The old and the new replicas.
    pub replicas: Vec<i32>,
    /// The replicas that only the target has.
    pub adding: Vec<i32>,
    /// The replicas that the target lacks.
    pub removing: Vec<i32>,
}

/// A request that starts reassignments, or cancels those whose target is `None`.
#[must_use]
pub fn reassign_request(
    targets: &BTreeMap<Place, Option<Vec<i32>>>,
) -> AlterPartitionReassignmentsRequest {
    let partitions = targets.iter().map(|(place, target)| {
        let replicas = target.as_ref().map(|ids| ids.iter().copied().map(BrokerId).collect());
        let partition = ReassignablePartition::default().with_partition_index(place.1);
        (place, partition.with_replicas(replicas))
    });
    let topics = by_topic(partitions).map(|(name, partitions)| {
        ReassignableTopic::default().with_name(name).with_partitions(partitions)
    });
    AlterPartitionReassignmentsRequest::default().with_topics(topics.collect())
}

/// A request for preferred elections. `None` selects all partitions that need one.
#[must_use]
pub fn elect_request(places: Option<&BTreeSet<Place>>) -> ElectLeadersRequest {
    let topics = places.map(|places| {
        let topics = by_topic(places.iter().map(|place| (place, place.1)));
        let topic = |(name, all)| TopicPartitions::default().with_topic(name).with_partitions(all);
        topics.map(topic).collect()
    });
    ElectLeadersRequest::default().with_topic_partitions(topics)
}

impl Cluster {
    /// The reassignments in progress.
    pub fn reassignments(&mut self) -> Result<BTreeMap<Place, Reassignment>, Refusal> {
        let request = ListPartitionReassignmentsRequest::default()
            .with_timeout_ms(self.connect.timeout_ms())
            .with_topics(None);
        let response = self.call_any(&request)?;
        check(response.error_code, response.error_message.as_deref())?;
        let all = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| {
                let reassignment = Reassignment {
                    replicas: ids(&it.replicas),
                    adding: ids(&it.adding_replicas),
                    removing: ids(&it.removing_replicas),
                };
                ((topic.name.to_string(), it.partition_index), reassignment)
            })
        });
        Ok(all.collect())
    }

    /// Starts reassignments, or cancels those whose target is `None`. Returns the rejected ones.
    pub fn reassign(
        &mut self,
        targets: &BTreeMap<Place, Option<Vec<i32>>>,
        allow_replication_factor_change: bool,
    ) -> Result<Outcomes, Refusal> {
        if !allow_replication_factor_change {
            self.bootstrap()?.version(AlterPartitionReassignmentsRequest::KEY, 1, 1)?;
        }
        let request = reassign_request(targets)
            .with_timeout_ms(self.connect.timeout_ms())
            .with_allow_replication_factor_change(allow_replication_factor_change);
        let response = self.call_any(&request)?;
        check(response.error_code, response.error_message.as_deref())?;
        let rejected = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().filter(|it| it.error_code != 0).map(|it| {
                let message = it.error_message.as_deref().map(str::to_owned);
                ((topic.name.to_string(), it.partition_index), (it.error_code, message))
            })
        });
        Ok(rejected.collect())
    }

    /// Runs preferred or unclean elections. `None` selects all partitions that need one.
    pub fn elect(
        &mut self,
        is_unclean: bool,
        places: Option<&BTreeSet<Place>>,
    ) -> Result<Outcomes, Refusal> {
        let request = elect_request(places)
            .with_timeout_ms(self.connect.timeout_ms())
            .with_election_type(i8::from(is_unclean));
        let response = self.call_any(&request)?;
        check(response.error_code, None)?;
        let outcomes = response.replica_election_results.iter().flat_map(|topic| {
            topic.partition_result.iter().map(|it| {
                let message = it.error_message.as_deref().map(str::to_owned);
                ((topic.topic.to_string(), it.partition_id), (it.error_code, message))
            })
        });
        Ok(outcomes.collect())
    }
}
