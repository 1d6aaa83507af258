//! Raises leader and partition epochs above those that lost metadata may have issued.
//!
//! A PartitionChangeRecord adds only one to an epoch, so a PartitionRecord replaces the partition.

use protocol_compat::ids::{BrokerId, LeaderEpoch, PartitionIndex};

use super::Context;
use crate::history::{self, EPOCH_GAP};
use crate::image::{PartitionImage, TopicImage, snapshot_io};
use crate::log_report::LogEpochs;
use crate::records::MetadataRecord;

fn raised(
    topic: &TopicImage,
    index: PartitionIndex,
    partition: &PartitionImage,
    floor: LeaderEpoch,
) -> MetadataRecord {
    let raise = |epoch: i32| epoch.saturating_add(EPOCH_GAP).max(floor.0);
    let partition = PartitionImage {
        leader_epoch: LeaderEpoch(raise(partition.leader_epoch.0)),
        partition_epoch: raise(partition.partition_epoch),
        ..partition.clone()
    };
    snapshot_io::partition(topic, index, &partition)
}

/// Raises every partition to `floor`. The floor is recorded last, so that the next controller
/// repeats the work unless all of it was committed.
pub(crate) fn raise_all(context: &Context<'_>, floor: LeaderEpoch) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in context.image.topics().iter() {
        records.extend(topic.partitions().map(|(index, it)| raised(topic, index, it, floor)));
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
            records.push(raised(topic, index, partition, floor));
        }
    }
    records
}
