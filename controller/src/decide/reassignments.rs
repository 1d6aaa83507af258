//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455): which brokers hold a partition.
//!
//! A reassignment adds replicas first; when they are in sync, the change that says so ends it ([`super::partition_change`]).

use std::collections::BTreeSet;

use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId as WireId,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, PartitionIndex};

use super::partition_change::{PartitionChange, Replicas, Rules};
use super::partitions::{check_manual, may_lead};
use super::{Context, Decision, growth, text};
use crate::error::RequestError;
use crate::image::{PartitionImage, TopicImage, TopicsImage};
use crate::racks::MIN_INSYNC_RACKS;
use crate::records::MetadataRecord;

/// Decides partitions one by one.
pub(crate) fn alter(
    context: &Context<'_>,
    request: &AlterPartitionReassignmentsRequest,
) -> Decision<AlterPartitionReassignmentsResponse> {
    let response = AlterPartitionReassignmentsResponse::default();
    if request.topics.is_empty() {
        // So a broker answers that has nothing to forward.
        return Decision::answer(response.with_error_message(Some(text(""))));
    }
    let mut records = Vec::new();
    let mut responses = Vec::with_capacity(request.topics.len());
    let mut changed = BTreeSet::new();
    for topic in &request.topics {
        let rows = topic.partitions.iter().map(|partition| {
            let same_factor = !request.allow_replication_factor_change;
            let place = (topic.name.as_str(), partition.partition_index);
            // Each row is decided against the same image, so a second change would not fit.
            let decided = if changed.contains(&place) {
                Err(RequestError::new(ErrorCode::InvalidRequest, "The partition is named twice."))
            } else {
                alter_one(context, &topic.name, partition, same_factor)
            };
            let row = ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_message(None);
            match decided {
                Ok(new) => {
                    changed.extend((!new.is_empty()).then_some(place));
                    records.extend(new);
                    row
                }
                Err(error) => row.with_error_code(error.code().code()).with_error_message(
                    (!error.message().is_empty()).then(|| text(error.message())),
                ),
            }
        });
        let rows = rows.collect();
        responses.push(
            ReassignableTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(rows),
        );
    }
    let response = response
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
        .with_error_message(None)
        .with_responses(responses);
    Decision { records, response }
}

fn alter_one(
    context: &Context<'_>,
    name: &TopicName,
    asked: &ReassignablePartition,
    same_factor: bool,
) -> Result<Vec<MetadataRecord>, RequestError> {
    let unknown = |message| RequestError::new(ErrorCode::UnknownTopicOrPartition, message);
    let index = PartitionIndex(asked.partition_index);
    let topic = context.image.topics().by_name(name);
    let topic =
        topic.ok_or_else(|| unknown(format!("Unable to find a topic named {}.", name.as_str())))?;
    let partition = topic
        .partition(index)
        .ok_or_else(|| unknown(format!("Unable to find partition {}:{index}.", name.as_str())))?;
    let mut records = Vec::new();
    let replicas = match &asked.replicas {
        Some(target) => {
            let target: Vec<_> = target.iter().map(|id| BrokerId(id.0)).collect();
            check_manual(context, &target, None)?;
            if let Err(error) = check_factor(partition, &target) {
                if same_factor {
                    return Err(error);
                }
                records.extend(growth::note_choice(context, (name, topic.id()), target.len()));
            }
            towards(partition, &target)
        }
        None => back(context, topic, index, partition)?,
    };
    records.extend(change(context, topic, (index, partition), replicas));
    Ok(records)
}

/// The record that gives a partition these replicas; `None` if it has them.
pub(super) fn change(
    context: &Context<'_>,
    topic: &TopicImage,
    (index, partition): (PartitionIndex, &PartitionImage),
    replicas: Replicas,
) -> Option<MetadataRecord> {
    let rules = Rules::of(context, topic);
    let new_directory = |id| context.default_directory(id);
    let mut change = PartitionChange::new(topic.id(), (index, partition), rules, |id| {
        may_lead(context, partition, id)
    });
    change.replicas = Some(replicas);
    change.new_directory = &new_directory;
    change.build().map(MetadataRecord::PartitionChange)
}

fn check_factor(partition: &PartitionImage, target: &[BrokerId]) -> Result<(), RequestError> {
    // What an ongoing reassignment leads to.
    let now =
        partition.replicas.iter().filter(|id| !partition.removing_replicas.contains(id)).count();
    if now == target.len() {
        return Ok(());
    }
    Err(RequestError::new(
        ErrorCode::InvalidReplicationFactor,
        format!("The replication factor is changed from {now} to {}", target.len()),
    ))
}

/// The way to other replicas: the new ones first, those that go stay until the new ones are in sync.
pub(super) fn towards(partition: &PartitionImage, target: &[BrokerId]) -> Replicas {
    let mut removing: Vec<_> =
        partition.replicas.iter().copied().filter(|id| !target.contains(id)).collect();
    removing.sort_unstable();
    let mut adding: Vec<_> = target
        .iter()
        .copied()
        // One that was being added before still has to catch up.
        .filter(|id| !partition.replicas.contains(id) || partition.adding_replicas.contains(id))
        .collect();
    adding.sort_unstable();
    let all = target.iter().chain(&removing).copied().collect();
    Replicas { all, adding, removing }
}

/// The replicas of before the reassignment that is under way.
fn back(
    context: &Context<'_>,
    topic: &TopicImage,
    index: PartitionIndex,
    partition: &PartitionImage,
) -> Result<Replicas, RequestError> {
    if !partition.is_reassigning() {
        return Err(RequestError::new(ErrorCode::NoReassignmentInProgress, ""));
    }
    let stays = |id: &&BrokerId| !partition.adding_replicas.contains(id);
    if !partition.isr.iter().any(|id| stays(&id)) && !context.unclean_election(topic.name()) {
        return Err(RequestError::new(
            ErrorCode::InvalidReplicaAssignment,
            format!(
                "Unable to revert partition assignment for {}:{index} because it would require an unclean leader \
                 election.",
                topic.name()
            ),
        ));
    }
    let min_racks = Rules::of(context, topic).minimum_of(partition).racks;
    if !min_racks.is_met_by(partition.isr.iter().filter(stays).copied())
        && min_racks.is_met_by(partition.isr.iter().copied())
    {
        return Err(RequestError::new(
            ErrorCode::InvalidReplicaAssignment,
            format!(
                "Unable to revert partition assignment for {}:{index} because committed records would remain in \
                 fewer racks than {MIN_INSYNC_RACKS}.",
                topic.name()
            ),
        ));
    }
    let all = partition.replicas.iter().filter(stays).copied().collect();
    Ok(Replicas { all, adding: Vec::new(), removing: Vec::new() })
}

/// The reassignments that are under way, all or those asked for.
#[must_use]
pub fn list(
    topics: &TopicsImage,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let ongoing: Vec<_> = match &request.topics {
        None => Vec::from_iter(topics.reassigning())
            .chunk_by(|a, b| a.0 == b.0)
            .filter_map(|all| ongoing(topics.by_name(&all[0].0)?, all.iter().map(|it| it.1)))
            .collect(),
        Some(asked) => asked
            .iter()
            .filter_map(|asked| {
                let indexes = asked.partition_indexes.iter().copied().map(PartitionIndex);
                ongoing(topics.by_name(&asked.name)?, indexes)
            })
            .collect(),
    };
    ListPartitionReassignmentsResponse::default().with_error_message(None).with_topics(ongoing)
}

fn ongoing(
    topic: &TopicImage,
    indexes: impl Iterator<Item = PartitionIndex>,
) -> Option<OngoingTopicReassignment> {
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| WireId(id.0)).collect::<Vec<_>>();
    let partitions: Vec<_> = indexes
        .filter_map(|index| {
            let partition = topic.partition(index).filter(|found| found.is_reassigning())?;
            Some(
                OngoingPartitionReassignment::default()
                    .with_partition_index(index.0)
                    .with_replicas(ids(&partition.replicas))
                    .with_adding_replicas(ids(&partition.adding_replicas))
                    .with_removing_replicas(ids(&partition.removing_replicas)),
            )
        })
        .collect();
    (!partitions.is_empty()).then(|| {
        OngoingTopicReassignment::default()
            .with_name(TopicName(text(topic.name().as_ref())))
            .with_partitions(partitions)
    })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::alter_partition_reassignments_request::ReassignableTopic;

    use super::super::testkit::{Bed, directory};
    use super::*;

    /// Broker 2 is registered and fenced, as in the observations on Apache Kafka 4.4.0 that are repeated here.
    fn bed() -> Bed {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2]);
        bed.set_fenced(2, true);
        bed.assigned("r", &[&[1], &[1]]);
        bed
    }

    fn alter_all(
        bed: &mut Bed,
        allow: bool,
        partitions: &[(i32, Option<&[i32]>)],
    ) -> Vec<(i16, Option<String>)> {
        let partitions = partitions.iter().map(|(index, replicas)| {
            let ids = replicas.map(|ids| ids.iter().copied().map(WireId).collect());
            ReassignablePartition::default().with_partition_index(*index).with_replicas(ids)
        });
        let topic = ReassignableTopic::default()
            .with_name(TopicName(text("r")))
            .with_partitions(partitions.collect());
        let request = AlterPartitionReassignmentsRequest::default()
            .with_allow_replication_factor_change(allow)
            .with_topics(vec![topic]);
        let answer = bed.decide(|context, _, _| alter(context, &request)).response;
        let rows = answer.responses[0].partitions.iter();
        rows.map(|row| (row.error_code, row.error_message.as_ref().map(ToString::to_string)))
            .collect()
    }

    #[test]
    fn a_request_changes_a_partition_only_once() {
        let mut bed = bed();
        let rows = alter_all(&mut bed, true, &[(0, Some(&[2])), (0, Some(&[1]))]);
        assert_eq!([rows[0].0, rows[1].0], [0, ErrorCode::InvalidRequest.code()]);
        assert_eq!(listed(&bed), [(0, vec![2, 1], vec![2], vec![1])]);
    }

    /// Partition, replicas, those added, those removed.
    type Listed = (i32, Vec<i32>, Vec<i32>, Vec<i32>);

    fn listed(bed: &Bed) -> Vec<Listed> {
        let request = ListPartitionReassignmentsRequest::default().with_topics(None);
        let answer = list(bed.image().topics(), &request);
        let numbers = |ids: &[WireId]| ids.iter().map(|id| id.0).collect::<Vec<_>>();
        let topics = answer.topics;
        let rows = topics.iter().flat_map(|topic| &topic.partitions);
        rows.map(|row| {
            let (adding, removing) = (&row.adding_replicas, &row.removing_replicas);
            (row.partition_index, numbers(&row.replicas), numbers(adding), numbers(removing))
        })
        .collect()
    }

    #[test]
    fn replicas_are_added_before_others_go() {
        let mut bed = bed();
        let done = (0, None);
        assert_eq!(
            alter_all(&mut bed, false, &[(0, Some(&[1, 2]))]),
            [(38, Some("The replication factor is changed from 1 to 2".to_owned()))]
        );
        assert_eq!(
            alter_all(&mut bed, true, &[(0, Some(&[1, 2])), (1, Some(&[2]))]),
            [done.clone(), done.clone()]
        );
        assert_eq!(
            listed(&bed),
            [(0, vec![1, 2], vec![2], vec![]), (1, vec![2, 1], vec![2], vec![1])]
        );
        assert_eq!(bed.partition("r", 1).directories, [directory(2), directory(1)]);
        // Back: a new term, for the replica that goes.
        let epoch = bed.partition("r", 0).leader_epoch;
        assert_eq!(alter_all(&mut bed, true, &[(0, None), (1, None)]), [done.clone(), done]);
        assert_eq!(listed(&bed), []);
        assert_eq!(bed.partition("r", 0).replicas, [BrokerId(1)]);
        assert!(bed.partition("r", 0).leader_epoch > epoch);
        assert_eq!(alter_all(&mut bed, true, &[(0, None)]), [(85, None)]);
    }

    #[test]
    fn a_new_target_ends_the_reassignment_before() {
        let mut bed = bed();
        alter_all(&mut bed, true, &[(0, Some(&[2, 1]))]);
        assert_eq!(listed(&bed), [(0, vec![2, 1], vec![2], vec![])]);
        assert_eq!(alter_all(&mut bed, true, &[(0, Some(&[1]))]), [(0, None)]);
        assert_eq!(listed(&bed), []);
        assert_eq!(bed.partition("r", 0).replicas, [BrokerId(1)]);
    }

    #[test]
    fn refusals_are_kafkas() {
        let mut bed = bed();
        let rows = alter_all(
            &mut bed,
            true,
            &[(0, Some(&[])), (0, Some(&[1, 1])), (0, Some(&[3])), (7, None), (0, Some(&[1]))],
        );
        let due = [
            (39, "The manual partition assignment includes an empty replica list."),
            (39, "The manual partition assignment includes the broker 1 more than once."),
            (
                39,
                "The manual partition assignment includes broker 3, but no such broker is registered.",
            ),
            (3, "Unable to find partition r:7."),
        ];
        for (row, (code, message)) in rows.iter().zip(due) {
            assert_eq!(*row, (code, Some(message.to_owned())));
        }
        assert_eq!(rows[4], (0, None));
    }
}
