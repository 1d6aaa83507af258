//! ElectLeaders (KIP-183, KIP-460): the first replica of a partition leads again, or any that lives.

use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, PartitionIndex};

use super::maintenance::{self, preferred_leader};
use super::partition_change::{Election, PartitionChange, Rules};
use super::partitions::may_lead;
use super::recovery::{self, Reports};
use super::{Context, Decision, UNCLEAN_ELECTION, text};
use crate::error::RequestError;
use crate::image::topics::LeaderRecoveryState;
use crate::image::{PartitionImage, TopicImage};
use crate::records::MetadataRecord;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// Decides partitions one by one. Asked for all, it leaves out those that need no election, as Kafka does, but names their
/// topics.
pub(crate) fn elect(
    context: &Context<'_>,
    reports: &Reports,
    request: &ElectLeadersRequest,
) -> Decision<ElectLeadersResponse> {
    let election = match request.election_type {
        PREFERRED => Election::Preferred,
        UNCLEAN => Election::Unclean,
        other => return Decision::answer(unknown_type(request, other)),
    };
    let avoided = maintenance::brokers(context);
    let mut records = Vec::new();
    let mut elect = |topic: &str, index: i32| {
        let decided = elect_one(context, reports, topic, PartitionIndex(index), election, &avoided);
        row(index, decided.map(|record| records.push(record)))
    };
    let results = match &request.topic_partitions {
        None => context
            .image
            .topics()
            .iter()
            .map(|topic| {
                let rows = topic.partitions().map(|(index, _)| elect(topic.name(), index.0));
                let needed = ErrorCode::ElectionNotNeeded.code();
                let rows = rows.filter(|row| row.error_code != needed).collect();
                results_of(TopicName(text(topic.name().as_ref())), rows)
            })
            .collect(),
        Some(topics) => topics
            .iter()
            .map(|TopicPartitions { topic, partitions, .. }| {
                let rows = partitions.iter().map(|&index| elect(topic, index)).collect();
                results_of(topic.clone(), rows)
            })
            .collect(),
    };
    let response = ElectLeadersResponse::default().with_replica_election_results(results);
    Decision { records, response }
}

/// Most partitions that get another leader at once only to spread the load.
pub(crate) const BALANCED_MAX: usize = 1_000;

/// Gives brokers back what they should lead, as the first of its replicas.
pub(crate) fn balance(context: &Context<'_>) -> Vec<MetadataRecord> {
    let avoided = &maintenance::brokers(context);
    let topics = context.image.topics();
    // Only maintenance mode moves leadership away from a first replica.
    let candidates: Box<dyn Iterator<Item = _>> = if avoided.is_empty() {
        Box::new(topics.displaced())
    } else {
        Box::new(topics.iter().flat_map(|topic| {
            topic.partitions().map(move |(index, partition)| (&**topic, index, &**partition))
        }))
    };
    let lacking = candidates.filter(|(topic, _, partition)| {
        preferred_leader(context, topic, partition, avoided).is_some_and(|preferred| {
            partition.leader != Some(preferred)
                && partition.isr.contains(&preferred)
                && !context.just_back.contains(&preferred)
        })
    });
    let elected = lacking.filter_map(|(topic, index, _)| {
        change_of(context, topic, index, Election::Preferred, avoided)
    });
    elected.take(BALANCED_MAX).collect()
}

/// Moves the leadership of a broker's partitions on full disks to replicas that have space.
pub(crate) fn leave_full_disks(
    context: &Context<'_>,
    broker: BrokerId,
    now_ms: u64,
) -> Vec<MetadataRecord> {
    if !context.full_disks.stays_full(broker, now_ms) {
        return Vec::new();
    }
    let avoided = &maintenance::brokers(context);
    let is_full =
        |partition: &PartitionImage, id| context.full_disks.holds(id, partition.directory(id));
    let has_successor = |topic: &TopicImage, partition: &PartitionImage| {
        partition.leader == Some(broker)
            && is_full(partition, broker)
            && preferred_leader(context, topic, partition, avoided)
                .is_some_and(|id| !is_full(partition, id) && !avoided.contains(&id))
    };
    let moved = context.image.topics().iter().flat_map(|topic| {
        let led = topic.partitions().filter(|(_, partition)| has_successor(topic, partition));
        led.filter_map(|(index, _)| change_of(context, topic, index, Election::Preferred, avoided))
    });
    let moved = Vec::from_iter(moved.take(BALANCED_MAX));
    if !moved.is_empty() {
        tracing::info!(%broker, partitions = moved.len(), "moving leaders off a full disk");
    }
    moved
}

/// Whether partitions may be led now by replicas that lack records.
pub(crate) fn allows_unclean(record: &MetadataRecord) -> bool {
    matches!(record, MetadataRecord::Config(config) if config.name == UNCLEAN_ELECTION)
}

/// Whether a record gives a partition a leader that may lack records.
pub(crate) fn is_unclean(record: &MetadataRecord) -> bool {
    let recovering = LeaderRecoveryState::Recovering as i8;
    matches!(record, MetadataRecord::PartitionChange(it) if it.leader_recovery_state == recovering)
}

/// Elects such replicas where nobody leads and that is allowed.
pub(crate) fn unclean(context: &Context<'_>) -> Vec<MetadataRecord> {
    let leaderless = context.image.topics().leaderless();
    let allowed = leaderless.filter(|(topic, ..)| context.unclean_election(topic.name()));
    let elected = allowed
        .filter_map(|(topic, index, _)| change_of(context, topic, index, Election::Online, &[]));
    elected.collect()
}

fn results_of(topic: TopicName, rows: Vec<PartitionResult>) -> ReplicaElectionResult {
    ReplicaElectionResult::default().with_topic(topic).with_partition_result(rows)
}

fn row(index: i32, decided: Result<(), RequestError>) -> PartitionResult {
    let row = PartitionResult::default().with_partition_id(index).with_error_message(None);
    match decided {
        Ok(()) => row,
        Err(error) => {
            row.with_error_code(error.code().code()).with_error_message(Some(text(error.message())))
        }
    }
}

fn unknown_type(request: &ElectLeadersRequest, election: i8) -> ElectLeadersResponse {
    let error =
        RequestError::new(ErrorCode::InvalidRequest, format!("Unknown election type {election}"));
    let topics = request.topic_partitions.iter().flatten();
    let results = topics.map(|topic| {
        let rows = topic.partitions.iter().map(|&index| row(index, Err(error.clone())));
        results_of(topic.topic.clone(), rows.collect())
    });
    ElectLeadersResponse::default()
        .with_error_code(error.code().code())
        .with_replica_election_results(results.collect())
}

fn elect_one(
    context: &Context<'_>,
    reports: &Reports,
    name: &str,
    index: PartitionIndex,
    election: Election,
    avoided: &[BrokerId],
) -> Result<MetadataRecord, RequestError> {
    let refuse = |code, message: String| Err(RequestError::new(code, message));
    let unknown = ErrorCode::UnknownTopicOrPartition;
    let Some(topic) = context.image.topics().by_name(name) else {
        return refuse(unknown, format!("No such topic as {name}"));
    };
    let Some(partition) = topic.partition(index) else {
        return refuse(unknown, format!("No such partition as {name}-{index}"));
    };
    let is_fine = match election {
        Election::Preferred => {
            partition.leader == preferred_leader(context, topic, partition, avoided)
        }
        Election::Unclean | Election::Online => partition.leader.is_some(),
    };
    if is_fine {
        return refuse(
            ErrorCode::ElectionNotNeeded,
            "Leader election not needed for topic partition.".to_owned(),
        );
    }
    let change = match election {
        Election::Unclean => recovery::force(context, reports, (topic.id(), index)),
        Election::Preferred | Election::Online => {
            change_of(context, topic, index, election, avoided)
        }
    };
    match change {
        Some(record) => Ok(record),
        None if election == Election::Preferred => refuse(
            ErrorCode::PreferredLeaderNotAvailable,
            "The preferred leader was not available.".to_owned(),
        ),
        None => refuse(
            ErrorCode::EligibleLeadersNotAvailable,
            "Eligible topic partition leaders are not available.".to_owned(),
        ),
    }
}

pub(super) fn change_of(
    context: &Context<'_>,
    topic: &TopicImage,
    index: PartitionIndex,
    election: Election,
    avoided: &[BrokerId],
) -> Option<MetadataRecord> {
    let partition = topic.partition(index)?;
    let rules = Rules::of(context, topic);
    let mut change = PartitionChange::new(topic.id(), (index, partition), rules, |id| {
        may_lead(context, partition, id)
    });
    change.election = election;
    change.preferred = preferred_leader(context, topic, partition, avoided);
    change.build().map(MetadataRecord::PartitionChange)
}

#[cfg(test)]
mod tests {
    use super::super::testkit::Bed;
    use super::*;
    use crate::image::ConfigResource;
    use crate::records::metadata::ConfigRecord;

    fn bed() -> Bed {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2]);
        bed.assigned("t", &[&[1, 2], &[2, 1]]);
        bed
    }

    fn codes(bed: &mut Bed, election: i8, all: bool) -> Vec<(i32, i16)> {
        let asked = TopicPartitions::default()
            .with_topic(TopicName(text("t")))
            .with_partitions(vec![0, 1, 2]);
        let request = ElectLeadersRequest::default()
            .with_election_type(election)
            .with_topic_partitions((!all).then(|| vec![asked]));
        let answer =
            bed.decide(|context, sessions, _| elect(context, &sessions.reports, &request)).response;
        let rows = &answer.replica_election_results[0].partition_result;
        rows.iter().map(|row| (row.partition_id, row.error_code)).collect()
    }

    #[test]
    fn preferred_leaders_come_back_when_they_are_in_sync() {
        let mut bed = bed();
        assert_eq!(codes(&mut bed, PREFERRED, false), [(0, 84), (1, 84), (2, 3)]);
        assert_eq!(codes(&mut bed, PREFERRED, true), []);
        bed.set_fenced(2, true);
        assert_eq!(bed.partition("t", 1).leader, Some(BrokerId(1)));
        assert_eq!(codes(&mut bed, PREFERRED, false), [(0, 84), (1, 80), (2, 3)]);
        assert_eq!(codes(&mut bed, PREFERRED, true), [(1, 80)]);
        bed.set_fenced(2, false);
        assert_eq!(codes(&mut bed, PREFERRED, false)[1], (1, 80), "it is not in the ISR yet");
        bed.set_isr("t", 1, &[1, 2]);
        assert_eq!(codes(&mut bed, PREFERRED, true), [(1, 0)]);
        assert_eq!(bed.partition("t", 1).leader, Some(BrokerId(2)));
    }

    #[test]
    fn an_unclean_election_is_for_partitions_without_a_leader() {
        let mut bed = bed();
        assert_eq!(codes(&mut bed, UNCLEAN, false), [(0, 84), (1, 84), (2, 3)]);
        bed.set_fenced(2, true);
        bed.set_fenced(1, true);
        assert_eq!(codes(&mut bed, UNCLEAN, false), [(0, 83), (1, 83), (2, 3)]);
        assert_eq!(codes(&mut bed, 2, false), [(0, 42), (1, 42), (2, 42)]);
    }

    #[test]
    fn partitions_without_a_leader_get_one_once_records_may_be_lost() {
        let mut bed = bed();
        bed.set_isr("t", 0, &[1]);
        bed.set_fenced(1, true);
        assert_eq!(bed.partition("t", 0).leader, None);
        let unclean = |bed: &mut Bed| {
            let decided = bed.decide(|context, _, _| {
                let records = unclean(context);
                Decision { response: records.len(), records }
            });
            decided.response
        };
        assert_eq!(unclean(&mut bed), 0);
        let allow = MetadataRecord::Config(ConfigRecord {
            resource_type: ConfigResource::topic("t").kind as i8,
            resource_name: "t".to_owned(),
            name: UNCLEAN_ELECTION.to_owned(),
            value: Some("true".to_owned()),
        });
        assert!(allows_unclean(&allow));
        bed.commit(&[allow]);
        let elected = bed.decide(|c, _, _| Decision { records: super::unclean(c), response: () });
        assert!(elected.records.iter().all(is_unclean) && elected.records.len() == 1);
        assert_eq!(unclean(&mut bed), 0);
        assert_eq!(bed.partition("t", 0).leader, Some(BrokerId(2)));
    }

    #[test]
    fn brokers_get_back_what_they_should_lead() {
        let mut bed = bed();
        bed.set_fenced(2, true);
        bed.set_fenced(2, false);
        let balance = |bed: &mut Bed| {
            let decided = bed.decide(|context, _, _| {
                let records = balance(context);
                Decision { response: records.len(), records }
            });
            decided.response
        };
        // It is not in sync yet.
        assert_eq!(balance(&mut bed), 0);
        bed.set_isr("t", 1, &[1, 2]);
        assert_eq!((balance(&mut bed), balance(&mut bed)), (1, 0));
        assert_eq!(bed.partition("t", 1).leader, Some(BrokerId(2)));
    }
}
