//! ElectLeaders (KIP-183, KIP-460): the first replica of a partition leads again, or any that lives.

use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, PartitionIndex};

use super::partition_change::{Election, PartitionChange, Rules};
use super::partitions::{is_available, may_lead};
use super::recovery::{self, Reports};
use super::sessions::Sessions;
use super::{Context, Decision, UNCLEAN_ELECTION, demotions, text};
use crate::error::RequestError;
use crate::facts::Cause;
use crate::image::topics::LeaderRecoveryState;
use crate::image::{PartitionImage, TopicImage};
use crate::ranking::{Rank, Ranking};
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
    let election = request.election_type;
    if ![PREFERRED, UNCLEAN].contains(&election) {
        return Decision::answer(unknown_type(request, election));
    }
    let mut records = Vec::new();
    let mut elect = |topic: &str, index: i32| {
        let decided = elect_one(context, reports, topic, PartitionIndex(index), election);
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

/// The time for which low space lasts before leaders move. Disks that fill together have all reported by then.
const LOW_SPACE_DELAY_MS: u64 = 1_000;

/// Gives brokers back what they should lead, as the first of its replicas.
pub(crate) fn balance(context: &Context<'_>) -> Vec<MetadataRecord> {
    let elected = context.image.topics().displaced().filter_map(|(topic, index, partition)| {
        let goal = goal(context, &Rules::of(context, topic).ranking(partition), partition)?;
        let is_due =
            partition.isr.contains(&goal) && !context.reported.has(goal, Cause::Reconnecting);
        is_due.then(|| change_of(context, topic, index, Election::Preferred(goal)))?
    });
    elected.take(BALANCED_MAX).collect()
}

/// Moves the leadership of a broker's partitions to the replicas that rank better.
pub(super) fn move_leaders(
    context: &Context<'_>,
    sessions: &Sessions,
    id: BrokerId,
    now_ms: u64,
) -> Vec<MetadataRecord> {
    let facts = context.facts();
    let is_fit = facts.rank(id) == Rank::Can && !facts.has(id, Cause::Unreachable);
    let waits = sessions.low_since_ms(id).is_some_and(|since| now_ms < since + LOW_SPACE_DELAY_MS);
    if is_fit || waits || !context.is_active(id) {
        return Vec::new();
    }
    let is_unreachable = demotions::is_proven_unreachable(context, id);
    let moved = context.image.topics().iter().flat_map(|topic| {
        let mut rules = None;
        let led = topic.partitions().filter(|(_, it)| it.leader == Some(id));
        led.filter_map(move |(index, partition)| {
            let rules = *rules.get_or_insert_with(|| Rules::of(context, topic));
            let ranking = rules.ranking(partition);
            let goal = goal(context, &ranking, partition)?;
            if ranking.yields_to(goal)
                && let Some(record) = change_of(context, topic, index, Election::Preferred(goal))
            {
                return Some(record);
            }
            // Nobody can rejoin the ISR of a leader that nobody reaches. Without a leader, the eligible
            // replicas report their logs, and `recovery` elects one.
            let is_eligible = |it: &BrokerId| {
                is_available(context, partition, *it) && !facts.has(*it, Cause::Demoted)
            };
            if !is_unreachable || partition.isr != [id] || !partition.elr.iter().any(is_eligible) {
                return None;
            }
            let rules = Rules { unclean_election: false, ..rules };
            let may_succeed = |other| other != id && may_lead(context, partition, other);
            let mut change =
                PartitionChange::new(topic.id(), (index, partition), rules, may_succeed);
            change.isr = Some(Vec::new());
            change.build().map(MetadataRecord::PartitionChange)
        })
    });
    let moved = Vec::from_iter(moved.take(BALANCED_MAX));
    if !moved.is_empty() {
        let cause = facts.0.iter().filter(|it| it.0 == id).map(|it| it.1).max();
        tracing::info!(broker = %id, ?cause, partitions = moved.len(), "moving leaders to replicas that rank better");
    }
    moved
}

fn goal(context: &Context<'_>, ranking: &Ranking, partition: &PartitionImage) -> Option<BrokerId> {
    ranking.preferred_leader(|id| partition.isr.contains(&id) && may_lead(context, partition, id))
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
    let elected =
        allowed.filter_map(|(topic, index, _)| change_of(context, topic, index, Election::Online));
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
    election: i8,
) -> Result<MetadataRecord, RequestError> {
    let refuse = |code, message: &str| Err(RequestError::new(code, message.to_owned()));
    let unknown = ErrorCode::UnknownTopicOrPartition;
    let Some(topic) = context.image.topics().by_name(name) else {
        return refuse(unknown, &format!("No such topic as {name}"));
    };
    let Some(partition) = topic.partition(index) else {
        return refuse(unknown, &format!("No such partition as {name}-{index}"));
    };
    let goal = goal(context, &Rules::of(context, topic).ranking(partition), partition);
    if partition.leader.is_some_and(|id| election == UNCLEAN || Some(id) == goal) {
        let message = "Leader election not needed for topic partition.";
        refuse(ErrorCode::ElectionNotNeeded, message)
    } else if election == UNCLEAN {
        let message = "Eligible topic partition leaders are not available.";
        let change = recovery::force(context, reports, (topic.id(), index));
        change.map_or_else(|| refuse(ErrorCode::EligibleLeadersNotAvailable, message), Ok)
    } else {
        let message = "The preferred leader was not available.";
        let change = goal.and_then(|id| change_of(context, topic, index, Election::Preferred(id)));
        change.map_or_else(|| refuse(ErrorCode::PreferredLeaderNotAvailable, message), Ok)
    }
}

fn change_of(
    context: &Context<'_>,
    topic: &TopicImage,
    index: PartitionIndex,
    election: Election,
) -> Option<MetadataRecord> {
    let (partition, rules) = (topic.partition(index)?, Rules::of(context, topic));
    let may_lead = |id| may_lead(context, partition, id);
    let change = PartitionChange::new(topic.id(), (index, partition), rules, may_lead);
    PartitionChange { election, ..change }.build().map(MetadataRecord::PartitionChange)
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

    /// Returns the leaders of `t` once a broker has reported its space for some time.
    fn report_space(bed: &mut Bed, id: i32, is_low: bool) -> [Option<i32>; 3] {
        let low = (
            BrokerId(id),
            Cause::LowSpace,
            crate::facts::Scope::Directory(super::super::testkit::directory(id)),
        );
        bed.report(id, is_low.then_some(low), 0);
        bed.decide(|context, sessions, _| {
            assert_eq!(move_leaders(context, sessions, BrokerId(id), LOW_SPACE_DELAY_MS - 1), []);
            Decision {
                records: move_leaders(context, sessions, BrokerId(id), LOW_SPACE_DELAY_MS),
                response: (),
            }
        });
        [0, 1, 2].map(|index| bed.partition("t", index).leader.map(|id| id.0))
    }

    #[test]
    fn a_full_broker_leads_only_where_no_replica_in_the_isr_has_space() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2, 3]);
        bed.assigned("t", &[&[1, 2, 3][..]; 3]);
        bed.set_isr("t", 2, &[1]);
        bed.set_isr("t", 1, &[1, 2]);
        assert_eq!(report_space(&mut bed, 2, true), [Some(1); 3]);
        assert_eq!(report_space(&mut bed, 1, true), [Some(3), Some(1), Some(1)]);
        bed.assigned("new", &[&[1, 2, 3]]);
        assert_eq!(bed.partition("new", 0).leader, Some(BrokerId(3)));
        bed.decide(|context, _, _| {
            let placed = super::super::partitions::place(context, (6, 1), None).expect("placed");
            assert!(placed.iter().all(|it| it.replicas == [BrokerId(3)]));
            assert!(super::super::partitions::place(context, (1, 2), None).is_ok());
            Decision::answer(())
        });
        report_space(&mut bed, 2, false);
        assert_eq!(report_space(&mut bed, 1, true), [Some(3), Some(2), Some(1)]);
        report_space(&mut bed, 1, false);
        bed.heal(0);
        assert_eq!(report_space(&mut bed, 1, false), [Some(1); 3]);
    }

    #[test]
    fn leaders_spread_again_once_every_disk_is_full() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2, 3]);
        bed.assigned("t", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]);
        report_space(&mut bed, 1, true);
        assert_eq!(report_space(&mut bed, 2, true), [Some(3); 3]);
        assert_eq!(report_space(&mut bed, 3, true), [1, 2, 3].map(Some));
    }
}
