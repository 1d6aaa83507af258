//! What the metadata says about its own history: which formation of the quorum wrote it, and where
//! it went back in time.
//!
//! The values are configs of a broker id that no node can have. Kafka and earlier releases keep
//! such configs in their logs and snapshots, and never apply them.

use std::str::FromStr;

use bytes::Bytes;
use kafka_protocol::messages::BrokerRegistrationRequest;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, Uuid};
use protocol_compat::private_tags;
use storage::mutation::Safeguard;

use crate::image::configs::ConfigResourceKind;
use crate::image::{ConfigResource, MetadataImage};
use crate::records::MetadataRecord;
use crate::records::metadata::ConfigRecord;

/// The cluster-wide broker config that the controller sets after a loss of metadata.
pub const RETENTION_PAUSED: &str = "kelda.retention.paused";

pub(crate) const RESOURCE: &str = "-2";
pub(crate) const QUORUM_ID: &str = "kelda.quorum.id";
pub(crate) const EPOCH_FLOOR: &str = "kelda.epoch.floor";
pub(crate) const RESTORE_EPOCH: &str = "kelda.restore.epoch";
pub(crate) const RESTORE_PRODUCER_ID: &str = "kelda.restore.producer.id";
/// The deleted tiered topics are a ring of entries `kelda.deleted.topic.SLOT`.
const DELETED_TOPIC: &str = "kelda.deleted.topic.";
const NEXT_DELETED_SLOT: &str = "kelda.deleted.next";
const DELETED_SLOTS: usize = 1_024;
const SCHEMA_LOSSES: &str = "kelda.schemas.losses";
const SCHEMA_LOSS_SECONDS: &str = "kelda.schemas.loss.seconds";
/// 2026-12-01 in seconds.
const SCHEMA_CLOCK_ORIGIN: i64 = 1_796_083_200;
/// The tagged field of BrokerRegistration that holds the broker's quorum id.
const QUORUM_ID_TAG: i32 = private_tags::QUORUM_ID.number;

/// The least distance between two Raft epochs that marks a loss of metadata.
pub(crate) const EPOCH_GAP: i32 = 64;
/// More epochs than a loss is assumed to cover when the clock gives no better bound.
const EPOCH_MARGIN: i32 = 100_000;
/// 2020-01-01 in seconds. Epochs that count seconds from there last beyond 2060.
const CLOCK_ORIGIN: i64 = 1_577_836_800;
/// Keeps a clock that is far ahead from using up the epochs.
const CLOCK_EPOCH_MAX: i32 = 1_500_000_000;

fn get<T: FromStr>(image: &MetadataImage, name: &str) -> Option<T> {
    image.configs().get(&resource(), name)?.parse().ok()
}

pub(crate) fn resource() -> ConfigResource {
    ConfigResource { kind: ConfigResourceKind::Broker, name: RESOURCE.into() }
}

pub(crate) fn record(name: &str, value: &impl ToString) -> MetadataRecord {
    config_record(name, Some(value.to_string()))
}

pub(crate) fn removal(name: &str) -> MetadataRecord {
    config_record(name, None)
}

fn config_record(name: &str, value: Option<String>) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type: ConfigResourceKind::Broker as i8,
        resource_name: RESOURCE.to_owned(),
        name: name.to_owned(),
        value,
    })
}

/// The random id that the quorum got from its first Kelda leader.
pub(crate) fn quorum_id(image: &MetadataImage) -> Option<Uuid> {
    get(image, QUORUM_ID)
}

/// The Raft epoch that followed the latest loss of metadata.
pub(crate) fn epoch_floor(image: &MetadataImage) -> Option<LeaderEpoch> {
    get(image, EPOCH_FLOOR).map(LeaderEpoch)
}

/// Records of lower leader epochs come from the backup that was restored last.
#[must_use]
pub fn restore_epoch(image: &MetadataImage) -> Option<LeaderEpoch> {
    get(image, RESTORE_EPOCH).map(LeaderEpoch)
}

/// The time of the latest restore in milliseconds, to about a minute if the clock was correct.
#[must_use]
pub fn restore_time_ms(image: &MetadataImage) -> Option<i64> {
    restore_epoch(image).map(|epoch| (CLOCK_ORIGIN + i64::from(epoch.0)) * 1_000)
}

pub(crate) fn gap_name((topic, index): (TopicId, PartitionIndex), end: Offset) -> String {
    format!("kelda.restore.gap.{topic}.{index}.{end}")
}

/// The start of the gap before offset `end`, if an operator has accepted one in a restore.
#[must_use]
pub fn accepted_gap(
    image: &MetadataImage,
    partition: (TopicId, PartitionIndex),
    end: Offset,
) -> Option<Offset> {
    get(image, &gap_name(partition, end)).map(Offset)
}

/// Lower producer ids were issued before the latest restore.
#[must_use]
pub fn restore_producer_id(image: &MetadataImage) -> Option<ProducerId> {
    get(image, RESTORE_PRODUCER_ID).map(ProducerId)
}

pub(crate) fn loss_epoch_name(topic: TopicId, index: PartitionIndex) -> String {
    format!("kelda.loss.epoch.{}.{index}", topic.0)
}

/// Records of lower leader epochs may lack their successors, because a replica that was not known
/// to be complete became the leader. The controller records this only for `__transaction_state`.
#[must_use]
pub fn loss_epoch(
    image: &MetadataImage,
    topic: TopicId,
    index: PartitionIndex,
) -> Option<LeaderEpoch> {
    get(image, &loss_epoch_name(topic, index)).map(LeaderEpoch)
}

/// How often `_schemas` may have lost committed records, and a clock in seconds at the last time.
/// The clock separates two restores of one backup. Neither value decreases.
#[must_use]
pub fn schema_losses(image: &MetadataImage) -> (u32, u32) {
    (get(image, SCHEMA_LOSSES).unwrap_or(0), get(image, SCHEMA_LOSS_SECONDS).unwrap_or(0))
}

/// The seconds since the last of [`schema_losses`]. Negative if one of the two clocks is wrong.
#[must_use]
pub fn seconds_since_schema_loss((_, seconds): (u32, u32), now_ms: i64) -> i64 {
    now_ms / 1_000 - SCHEMA_CLOCK_ORIGIN - i64::from(seconds)
}

/// The records that add one to [`schema_losses`].
pub(crate) fn note_schema_loss(image: &MetadataImage, now_ms: i64) -> Vec<MetadataRecord> {
    let (count, before) = schema_losses(image);
    let seconds = (now_ms / 1_000 - SCHEMA_CLOCK_ORIGIN).min(CLOCK_EPOCH_MAX.into());
    vec![
        record(SCHEMA_LOSSES, &count.saturating_add(1)),
        record(SCHEMA_LOSS_SECONDS, &seconds.max(before.into())),
    ]
}

/// The tiered topics that were deleted last. Unlike a RemoveTopic record, this proof survives a
/// snapshot, so brokers can delete the remote segments after a long outage of the store.
pub fn deleted_tiered_topics(image: &MetadataImage) -> impl Iterator<Item = TopicId> {
    let configs = image.configs().of(&resource()).into_iter().flatten();
    configs
        .filter(|(name, _)| name.starts_with(DELETED_TOPIC))
        .filter_map(|(_, id)| id.parse().ok())
}

/// The records that add to [`deleted_tiered_topics`].
pub(crate) fn note_deleted(image: &MetadataImage, topics: &[TopicId]) -> Vec<MetadataRecord> {
    let (mut slot, mut records) = (get(image, NEXT_DELETED_SLOT).unwrap_or(0_usize), Vec::new());
    for id in topics.iter().take(DELETED_SLOTS) {
        records.push(record(&format!("{DELETED_TOPIC}{slot}"), id));
        slot = slot.wrapping_add(1) % DELETED_SLOTS;
    }
    records.extend(topics.first().map(|_| record(NEXT_DELETED_SLOT, &slot)));
    records
}

/// Tells the controller which quorum the broker's metadata comes from.
pub fn announce(request: &mut BrokerRegistrationRequest, image: &MetadataImage) {
    if let Some(id) = quorum_id(image) {
        request.unknown_tagged_fields.insert(QUORUM_ID_TAG, Bytes::copy_from_slice(id.as_bytes()));
    }
}

/// Whether a broker has announced the id of another quorum.
pub(crate) fn is_foreign(request: &BrokerRegistrationRequest, image: &MetadataImage) -> bool {
    let announced = request.unknown_tagged_fields.get(&QUORUM_ID_TAG);
    announced.zip(quorum_id(image)).is_some_and(|(theirs, own)| theirs[..] != own.as_bytes()[..])
        && !Safeguard::QuorumIdentity.is_disabled()
}

/// An epoch above all that can have followed `known` in metadata that is lost.
///
/// Epochs rise by less than one per second, so the clock also separates two restores of one
/// backup. A clock that is behind an earlier result is wrong, and a margin replaces it.
pub(crate) fn epoch_after_loss(known: LeaderEpoch, now_ms: i64) -> LeaderEpoch {
    let seconds = (now_ms / 1_000 - CLOCK_ORIGIN).clamp(0, CLOCK_EPOCH_MAX.into());
    let clock = i32::try_from(seconds).unwrap_or(CLOCK_EPOCH_MAX);
    let is_plausible = clock >= EPOCH_MARGIN && clock + 3_600 >= known.0;
    let base = if is_plausible { clock.max(known.0) } else { known.0.saturating_add(EPOCH_MARGIN) };
    LeaderEpoch(base.saturating_add(EPOCH_GAP).min(i32::MAX - EPOCH_MARGIN).max(known.0))
}

/// Whether a Raft epoch follows another as [`epoch_after_loss`] makes it.
pub(crate) fn is_after_loss(before: LeaderEpoch, epoch: LeaderEpoch) -> bool {
    epoch.0 >= EPOCH_MARGIN && epoch.0.saturating_sub(before.0) >= EPOCH_GAP
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;

    #[test]
    fn a_later_restore_of_the_same_backup_gets_a_higher_epoch() {
        let first = epoch_after_loss(LeaderEpoch(5), NOW_MS);
        assert_eq!(epoch_after_loss(LeaderEpoch(5), NOW_MS + 600_000).0, first.0 + 600);
    }

    #[test]
    fn every_clock_gives_a_recognisable_gap() {
        let restored = epoch_after_loss(LeaderEpoch(5), NOW_MS);
        for known in [LeaderEpoch(0), LeaderEpoch(5), restored] {
            for now_ms in [0, NOW_MS - 86_400_000, NOW_MS, i64::MAX] {
                let epoch = epoch_after_loss(known, now_ms);
                assert!(is_after_loss(known, epoch), "{known} {now_ms}");
                assert!(epoch.0 < 1_600_000_000, "{known} {now_ms}");
            }
        }
        assert!(epoch_after_loss(restored, 0).0 > restored.0 + EPOCH_MARGIN);
        assert_eq!(epoch_after_loss(LeaderEpoch(i32::MAX), NOW_MS), LeaderEpoch(i32::MAX));
    }
}
