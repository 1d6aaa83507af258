//! Clears eligible leader replicas (ELR) when `min.insync.replicas` changes.

use crate::image::{MetadataImage, PartitionImage};
use crate::records::MetadataRecord;
use crate::records::metadata::{ClearElrRecord, PartitionChangeRecord};

fn has_elr(partition: &PartitionImage) -> bool {
    !partition.elr.is_empty() || !partition.last_known_elr.is_empty()
}

/// Adds to a config change of one topic, or of all, the records that clear the ELR. A leader may
/// commit under the new minimum, so replicas outside the ISR are no longer known to be complete.
///
/// A partition without a leader keeps its ELR. It commits nothing, and only an unclean election
/// could give it a leader otherwise.
pub(super) fn with_cleared_elr(
    image: &MetadataImage,
    topic: Option<&str>,
    mut change: Vec<MetadataRecord>,
) -> Vec<MetadataRecord> {
    let topics = match topic {
        Some(name) => Vec::from_iter(image.topics().by_name(name)),
        None => image.topics().iter().collect(),
    };
    let partitions = topics.iter().flat_map(|topic| {
        topic.partitions().map(|(index, partition)| (topic.id(), index, partition))
    });
    let (led, leaderless): (Vec<_>, Vec<_>) = partitions
        .filter(|(_, _, partition)| has_elr(partition))
        .partition(|(_, _, partition)| partition.leader.is_some());
    if leaderless.is_empty() {
        let topic_name = topic.unwrap_or_default().to_owned();
        change.push(MetadataRecord::ClearElr(ClearElrRecord { topic_name }));
        return change;
    }
    let cleared = led.into_iter().map(|(topic, index, _)| {
        MetadataRecord::PartitionChange(PartitionChangeRecord {
            partition_id: index.0,
            topic_id: topic.0,
            eligible_leader_replicas: Some(Vec::new()),
            last_known_elr: Some(Vec::new()),
            ..PartitionChangeRecord::default()
        })
    });
    // Many records take several batches, so the new minimum comes last.
    cleared.chain(change).collect()
}
