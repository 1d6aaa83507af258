//! AlterPartition: the leader of a partition says which replicas are in sync.

use kafka_protocol::messages::alter_partition_request::PartitionData as Asked;
use kafka_protocol::messages::alter_partition_response::{PartitionData, TopicData};
use kafka_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse, BrokerId as WireId};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, PartitionIndex, TopicId};

use super::partition_change::{PartitionChange, Rules};
use super::partitions::is_available;
use super::{Context, Decision, brokers};
use crate::image::replay::changed_partition;
use crate::image::topics::LeaderRecoveryState;
use crate::image::{PartitionImage, TopicImage};
use crate::records::MetadataRecord;

/// AlterPartition v2-3.
pub(crate) fn alter(
    context: &Context<'_>,
    request: &AlterPartitionRequest,
) -> Decision<AlterPartitionResponse> {
    let leader = BrokerId(request.broker_id.0);
    if let Err(error) = brokers::check_epoch(context, leader, request.broker_epoch) {
        let response = AlterPartitionResponse::default().with_error_code(error.code().code());
        return Decision::answer(response);
    }
    let mut records = Vec::new();
    let topics = request.topics.iter().map(|asked| {
        let topic = context.image.topics().by_id(TopicId(asked.topic_id));
        let partitions = asked.partitions.iter().map(|asked| {
            let answer = PartitionData::default().with_partition_index(asked.partition_index);
            let altered = match topic {
                Some(topic) => alter_one(context, leader, topic, asked, &mut records),
                None => Err(ErrorCode::UnknownTopicId),
            };
            match altered {
                Ok(now) => answer
                    .with_leader_id(WireId(leader.0))
                    .with_leader_epoch(now.leader_epoch.0)
                    .with_isr(now.isr.iter().map(|id| WireId(id.0)).collect())
                    .with_leader_recovery_state(now.leader_recovery_state as i8)
                    .with_partition_epoch(now.partition_epoch),
                Err(code) => answer.with_error_code(code.code()),
            }
        });
        TopicData::default().with_topic_id(asked.topic_id).with_partitions(partitions.collect())
    });
    let response = AlterPartitionResponse::default().with_topics(topics.collect());
    Decision { records, response }
}

/// The partition as it is then.
fn alter_one(
    context: &Context<'_>,
    leader: BrokerId,
    topic: &TopicImage,
    asked: &Asked,
    records: &mut Vec<MetadataRecord>,
) -> Result<PartitionImage, ErrorCode> {
    let index = PartitionIndex(asked.partition_index);
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let isr: Vec<(BrokerId, i64)> = if asked.new_isr_with_epochs.is_empty() {
        asked.new_isr.iter().map(|id| (BrokerId(id.0), -1)).collect()
    } else {
        let states = asked.new_isr_with_epochs.iter();
        states.map(|state| (BrokerId(state.broker_id.0), state.broker_epoch)).collect()
    };
    check(context, leader, partition, asked, &isr)?;
    let mut change =
        PartitionChange::new(topic.id(), (index, partition), Rules::of(context, topic), |id| {
            is_available(context, partition, id)
        });
    change.isr = Some(isr.into_iter().map(|(id, _)| id).collect());
    change.is_recovered = asked.leader_recovery_state == LeaderRecoveryState::Recovered as i8;
    let Some(record) = change.build() else { return Ok((**partition).clone()) };
    let now = changed_partition(partition, &record).map_err(|_| ErrorCode::UnknownServerError)?;
    records.push(MetadataRecord::PartitionChange(record));
    if now.leader == Some(leader) {
        return Ok(now);
    }
    // The last replica that a reassignment waited for is in sync, and takes over.
    Err(ErrorCode::NewLeaderElected)
}

/// Kafka's `validateAlterPartitionData`.
fn check(
    context: &Context<'_>,
    leader: BrokerId,
    partition: &PartitionImage,
    asked: &Asked,
    isr: &[(BrokerId, i64)],
) -> Result<(), ErrorCode> {
    let (epoch, now) = (asked.leader_epoch, partition.leader_epoch.0);
    if epoch > now || asked.partition_epoch > partition.partition_epoch {
        // The leader knows more: this controller leads no longer, and does not know it yet.
        return Err(ErrorCode::NotController);
    }
    if epoch < now {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if partition.leader != Some(leader) {
        return Err(ErrorCode::InvalidRequest);
    }
    if asked.partition_epoch < partition.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    let is_once = |at: usize, id: BrokerId| !isr[..at].iter().any(|(other, _)| *other == id);
    let are_replicas = isr
        .iter()
        .enumerate()
        .all(|(at, (id, _))| partition.replicas.contains(id) && is_once(at, *id));
    let recovers = asked.leader_recovery_state == LeaderRecoveryState::Recovering as i8;
    let was_recovered = partition.leader_recovery_state == LeaderRecoveryState::Recovered;
    if !are_replicas
        || !isr.iter().any(|(id, _)| *id == leader)
        || recovers && (isr.len() > 1 || was_recovered)
    {
        return Err(ErrorCode::InvalidRequest);
    }
    let is_eligible = |(id, epoch): &(BrokerId, i64)| {
        context
            .image
            .broker(*id)
            .is_some_and(|broker| broker.is_active() && (*epoch == -1 || *epoch == broker.epoch.0))
    };
    let is_online = |(id, _): &(BrokerId, i64)| {
        partition.isr.contains(id)
            || context.image.broker(*id).is_some_and(|it| partition.admits(it))
    };
    if isr.iter().all(is_eligible) && isr.iter().all(is_online) {
        Ok(())
    } else {
        Err(ErrorCode::IneligibleReplica)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::alter_partition_request as r;

    use super::super::testkit::Bed;
    use super::*;

    struct Ask<'a> {
        leader: i32,
        leader_epoch: i32,
        partition_epoch: i32,
        isr: &'a [(i32, i64)],
    }

    impl Ask<'_> {
        /// Broker 1 leads, and has 2 back.
        fn both(now: &PartitionImage) -> Self {
            let (leader_epoch, partition_epoch) = (now.leader_epoch.0, now.partition_epoch);
            Self { leader: 1, leader_epoch, partition_epoch, isr: &[(1, -1), (2, -1)] }
        }
    }

    fn ask(bed: &mut Bed, ask: &Ask<'_>) -> (i16, Vec<i32>) {
        let topic = bed.image().topics().by_name("t").expect("a topic").id();
        let epoch = bed.image().broker(BrokerId(ask.leader)).expect("registered").epoch.0;
        let states = ask.isr.iter().map(|(id, epoch)| {
            r::BrokerState::default().with_broker_id(WireId(*id)).with_broker_epoch(*epoch)
        });
        let partition = r::PartitionData::default()
            .with_leader_epoch(ask.leader_epoch)
            .with_partition_epoch(ask.partition_epoch)
            .with_new_isr_with_epochs(states.collect());
        let topic = r::TopicData::default().with_topic_id(topic.0).with_partitions(vec![partition]);
        let request = AlterPartitionRequest::default()
            .with_broker_id(WireId(ask.leader))
            .with_broker_epoch(epoch)
            .with_topics(vec![topic]);
        let answer = bed.decide(|context, _, _| alter(context, &request)).response;
        assert_eq!(answer.error_code, 0);
        let partition = &answer.topics[0].partitions[0];
        (partition.error_code, partition.isr.iter().map(|id| id.0).collect())
    }

    #[test]
    fn the_leader_alone_says_who_is_in_sync() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2, 3]);
        bed.assigned("t", &[&[1, 2, 3]]);
        let good = Ask { leader: 1, leader_epoch: 0, partition_epoch: 0, isr: &[(1, -1), (2, -1)] };
        for (wrong, code) in [
            (Ask { leader: 2, ..good }, ErrorCode::InvalidRequest),
            (Ask { leader_epoch: 1, ..good }, ErrorCode::NotController),
            (Ask { partition_epoch: 1, ..good }, ErrorCode::NotController),
            (Ask { leader_epoch: -1, ..good }, ErrorCode::FencedLeaderEpoch),
            (Ask { isr: &[(2, -1), (3, -1)], ..good }, ErrorCode::InvalidRequest),
            (Ask { isr: &[(1, -1), (1, -1)], ..good }, ErrorCode::InvalidRequest),
            (Ask { isr: &[(1, -1), (4, -1)], ..good }, ErrorCode::InvalidRequest),
            (Ask { isr: &[(1, -1), (2, 77)], ..good }, ErrorCode::IneligibleReplica),
        ] {
            assert_eq!(ask(&mut bed, &wrong), (code.code(), vec![]));
        }
        assert_eq!(ask(&mut bed, &good), (0, vec![1, 2]));
        assert_eq!(bed.partition("t", 0).isr, [BrokerId(1), BrokerId(2)]);
        assert_eq!(ask(&mut bed, &good).0, ErrorCode::InvalidUpdateVersion.code());
    }

    #[test]
    fn a_fenced_replica_does_not_come_back() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2]);
        bed.assigned("t", &[&[1, 2]]);
        bed.set_fenced(2, true);
        let now = bed.partition("t", 0);
        assert_eq!(now.isr, [BrokerId(1)]);
        let both = Ask::both(&now);
        assert_eq!(ask(&mut bed, &both).0, ErrorCode::IneligibleReplica.code());
        bed.set_fenced(2, false);
        assert_eq!(ask(&mut bed, &both), (0, vec![1, 2]));
    }

    /// O107: it would hold up what the others commit.
    #[test]
    fn a_replica_that_is_about_to_stop_does_not_come_back() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2]);
        bed.assigned("t", &[&[1, 2]]);
        bed.set_isr("t", 0, &[1]);
        bed.set_stopping(2);
        let both = Ask::both(&bed.partition("t", 0));
        assert_eq!(ask(&mut bed, &both).0, ErrorCode::IneligibleReplica.code());
    }
}
