//! Responds to a loss of metadata: raises leader and partition epochs above those that it may have
//! issued, and distrusts what it may have changed.
//!
//! A PartitionChangeRecord adds only one to an epoch, so a PartitionRecord replaces the partition.

use std::collections::BTreeSet;

use protocol_compat::ids::{BrokerId, LeaderEpoch, PartitionIndex, TopicId};
use protocol_compat::system_topics::{SCHEMAS, TRANSACTIONS};

use super::partitions::is_compared;
use super::{Context, elections};
use crate::history::{self, EPOCH_GAP};
use crate::image::configs::ConfigResourceKind;
use crate::image::{MetadataImage, PartitionImage, TopicImage, snapshot_io};
use crate::log_report::LogEpochs;
use crate::records::MetadataRecord;
use crate::records::metadata::ConfigRecord;

/// What made the metadata go back in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The logs went back with it.
    Restore,
    /// The logs stayed, so its ISRs and configs may be older than their records.
    Loss,
}

fn raised(
    context: &Context<'_>,
    (topic, index): (&TopicImage, PartitionIndex),
    before: &PartitionImage,
    (floor, cause): (LeaderEpoch, Cause),
) -> MetadataRecord {
    let raise = |epoch: i32| epoch.saturating_add(EPOCH_GAP).max(floor.0);
    let mut partition = PartitionImage {
        leader_epoch: LeaderEpoch(raise(before.leader_epoch.0)),
        partition_epoch: raise(before.partition_epoch),
        ..before.clone()
    };
    let can_compare = before.replicas.iter().all(|id| is_compared(context, before, *id));
    if cause == Cause::Loss && can_compare && context.elr_enabled() {
        // Any replica may be the most complete one, so the controller compares their logs.
        (partition.leader, partition.isr, partition.elr) = (None, Vec::new(), Vec::new());
        partition.last_known_elr.clone_from(&before.replicas);
    }
    snapshot_io::partition(topic, index, &partition)
}

/// A lost change may have extended a topic's retention.
fn pause_retention() -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type: ConfigResourceKind::Broker as i8,
        resource_name: String::new(),
        name: history::RETENTION_PAUSED.to_owned(),
        value: Some(true.to_string()),
    })
}

/// Raises every partition to `floor`. The floor is recorded last, so that the next controller
/// repeats the work unless all of it was committed.
pub(crate) fn raise_all(
    context: &Context<'_>,
    floor: LeaderEpoch,
    cause: Cause,
) -> Vec<MetadataRecord> {
    let mut records = Vec::from_iter((cause == Cause::Loss).then(pause_retention));
    for topic in context.image.topics().iter() {
        for (index, partition) in topic.partitions() {
            records.push(raised(context, (topic, index), partition, (floor, cause)));
        }
    }
    records.push(history::record(history::EPOCH_FLOOR, &floor.0));
    records
}

/// Raises the partitions in which a broker's log has a higher epoch than the metadata.
pub(crate) fn raise_above_logs(
    context: &Context<'_>,
    broker: BrokerId,
    logs: &LogEpochs,
    now_ms: i64,
) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for (&(id, index), &log_epoch) in logs {
        let floor = history::epoch_after_loss(log_epoch, now_ms);
        if let Some(topic) = context.image.topics().by_id(id)
            && let Some(partition) = topic.partition(index)
            && partition.replicas.contains(&broker)
            && partition.leader_epoch < log_epoch
        {
            records.extend(records.is_empty().then(pause_retention));
            records.push(raised(context, (topic, index), partition, (floor, Cause::Loss)));
        }
    }
    records
}

/// The records that must precede `records` if they may give `__transaction_state` an incomplete
/// leader: by an unclean election, or by the ISR of metadata that went back in time.
pub(crate) fn transaction_losses(
    image: &MetadataImage,
    records: &[MetadataRecord],
) -> Vec<MetadataRecord> {
    let Some(topic) = image.topics().by_name(TRANSACTIONS.name) else { return Vec::new() };
    // No other replica can have more records than a sole one, whatever the metadata says.
    let known = |id, index| {
        let partition = topic.partition(PartitionIndex(index));
        partition.filter(|it| TopicId(id) == topic.id() && it.replicas.len() > 1)
    };
    let loss = |record: &MetadataRecord| {
        let (index, epoch) = match record {
            MetadataRecord::PartitionChange(it) if elections::is_unclean(record) => {
                let before = known(it.topic_id, it.partition_id)?;
                (it.partition_id, before.leader_epoch.0.saturating_add(1))
            }
            MetadataRecord::Partition(it) => {
                known(it.topic_id, it.partition_id)?;
                (it.partition_id, it.leader_epoch)
            }
            _ => return None,
        };
        Some(history::record(&history::loss_epoch_name(topic.id(), PartitionIndex(index)), &epoch))
    };
    records.iter().filter_map(loss).collect()
}

/// Whether `records` may remove committed records from `_schemas`.
pub(crate) fn may_lose_schemas(image: &MetadataImage, records: &[MetadataRecord]) -> bool {
    let topic = image.topics().by_name(SCHEMAS.name).map(|it| it.id().0);
    records.iter().any(|record| match record {
        MetadataRecord::PartitionChange(it) => {
            Some(it.topic_id) == topic && elections::is_unclean(record)
        }
        MetadataRecord::Partition(it) => Some(it.topic_id) == topic && it.partition_id == 0,
        MetadataRecord::RemoveTopic(it) => Some(it.topic_id) == topic,
        // The lost metadata may have created the topic.
        MetadataRecord::Config(it) => {
            it.resource_name == history::RESOURCE && it.name == history::EPOCH_FLOOR
        }
        _ => false,
    })
}

/// As [`transaction_losses`], for the sole replicas of a broker that lost the page cache.
pub(super) fn unflushed_transactions(
    image: &MetadataImage,
    broker: BrokerId,
    unflushed: &BTreeSet<TopicId>,
) -> Vec<MetadataRecord> {
    let topic = image.topics().by_name(TRANSACTIONS.name);
    let Some(topic) = topic.filter(|it| unflushed.contains(&it.id())) else { return Vec::new() };
    let sole = topic.partitions().filter(|(_, it)| it.replicas == [broker]);
    sole.map(|(index, it)| {
        let name = history::loss_epoch_name(topic.id(), index);
        history::record(&name, &it.leader_epoch.0.saturating_add(1))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::Decision;
    use crate::decide::testkit::{Bed, registration};
    use crate::records::metadata::register_broker_record::BrokerFeature;
    use crate::records::metadata::{PartitionChangeRecord, RegisterBrokerRecord};

    fn losses_after(bed: &mut Bed, records: &[MetadataRecord]) -> [Option<i32>; 2] {
        let losses = transaction_losses(bed.image(), records);
        bed.commit(&[&losses, records].concat());
        let topic = bed.image().topics().by_name("__transaction_state").expect("a topic").id();
        [0, 1].map(|index| Some(history::loss_epoch(bed.image(), topic, PartitionIndex(index))?.0))
    }

    #[test]
    fn no_isr_of_lost_metadata_elects_a_leader() {
        for (cause, leader) in [(Cause::Restore, Some(BrokerId(1))), (Cause::Loss, None)] {
            let mut bed = Bed::new();
            bed.brokers(&[1, 2]);
            bed.assigned("t", &[&[1, 2]]);
            bed.assigned("sole", &[&[1]]);
            for id in [1, 2] {
                let mut request = registration(id, 1);
                crate::log_report::announce(&mut request, &[]);
                let names = request.features.iter().map(|it| it.name.to_string());
                let features = names.map(|name| BrokerFeature { name, ..Default::default() });
                bed.commit(&[MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                    broker_id: id,
                    features: features.collect(),
                    ..Default::default()
                })]);
            }
            bed.decide(|it, _, _| Decision {
                records: raise_all(it, LeaderEpoch(900), cause),
                response: (),
            });
            let leaders = ["t", "sole"].map(|name| {
                bed.image().topics().by_name(name)?.partition(PartitionIndex(0))?.leader
            });
            assert_eq!(leaders, [leader, Some(BrokerId(1))]);
        }
    }

    #[test]
    fn a_sole_replica_loses_transaction_records_only_with_the_page_cache() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2]);
        bed.assigned("__transaction_state", &[&[1], &[2]]);
        let topic = bed.image().topics().by_name("__transaction_state").expect("a topic").id();
        for (unflushed, expected) in [(None, [None, None]), (Some(topic), [Some(1), None])] {
            let unflushed = unflushed.into_iter().collect();
            let records = unflushed_transactions(bed.image(), BrokerId(1), &unflushed);
            assert_eq!(losses_after(&mut bed, &records), expected);
        }
    }

    #[test]
    fn a_leader_that_may_lack_transaction_records_is_recorded() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2]);
        bed.assigned("__transaction_state", &[&[1, 2], &[1, 2]]);
        bed.assigned("other", &[&[1, 2], &[1, 2]]);
        for (topic, partition_id, leader_recovery_state, expected) in [
            ("other", 1, 1, [None, None]),
            ("__transaction_state", 0, -1, [None, None]),
            ("__transaction_state", 1, 1, [None, Some(1)]),
        ] {
            let election = MetadataRecord::PartitionChange(PartitionChangeRecord {
                topic_id: bed.image().topics().by_name(topic).expect("a topic").id().0,
                partition_id,
                leader: 2,
                leader_recovery_state,
                ..PartitionChangeRecord::default()
            });
            assert_eq!(losses_after(&mut bed, &[election]), expected, "{topic}-{partition_id}");
        }
        let raised = bed.decide(|context, _, _| {
            Decision::answer(raise_all(context, LeaderEpoch(900), Cause::Loss))
        });
        assert_eq!(losses_after(&mut bed, &raised.response), [Some(900); 2]);
    }
}
