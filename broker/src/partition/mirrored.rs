//! How a partition of a mirrored topic differs: who may append, and where its cut is.

use std::borrow::Cow;
use std::rc::Rc;

use controller::mirror::{MirroredTopic, Phase, read_only_message};
use kelda_coordinator::marker::Marker;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::log::{EpochEnd, Log};

use super::origin::append_for_coordinator;
use super::{Partition, Topic};
use crate::core::Core;
use crate::net::pending_produce::ProduceError;

/// How long after a cut compaction waits for a return, which needs every offset.
pub(crate) const RETURN_WINDOW_MS: i64 = 7 * 24 * 3_600_000;
const DRILL_MS_MAX: i64 = 3_600_000;

/// Why a client's batch or a marker must not reach the log.
#[inline]
pub(crate) fn refusal(core: &Core, partition: &Partition, is_marker: bool) -> Option<ProduceError> {
    let topic = partition.topic.mirrored()?;
    refusal_of(core, partition, &topic, is_marker)
}

#[cold]
fn refusal_of(
    core: &Core,
    partition: &Partition,
    topic: &MirroredTopic,
    is_marker: bool,
) -> Option<ProduceError> {
    // A core applies a topic's new phase before the epochs of its partitions.
    let epoch = partition.replica.borrow().leader_epoch();
    let is_replaced = || {
        let image = core.image();
        let current = image.topics().partition(partition.topic.id, partition.index);
        current.is_some_and(|it| it.leader_epoch > epoch)
    };
    let code = match topic.phase {
        Phase::Mirroring => ErrorCode::PolicyViolation,
        Phase::Returning if !is_marker => ErrorCode::PolicyViolation,
        // Producers retry this one until the promotion has ended.
        Phase::Promoting => ErrorCode::NotEnoughReplicas,
        _ if epoch.0 < topic.epoch && is_replaced() => {
            return Some(ErrorCode::NotLeaderOrFollower.into());
        }
        _ => return None,
    };
    let message = Some(Cow::Owned(read_only_message(&partition.topic.name, topic)));
    Some(ProduceError { code, message, record_errors: Vec::new() })
}

/// The first offset that this cluster has written, in a leader's log. Once retention has passed
/// it, the result is too high, but not above the log start offset.
pub(crate) fn cut_offset(log: &Log, topic: &MirroredTopic) -> Option<Offset> {
    start_of_epoch(log, topic.cut?.0)
}

/// The first offset of this leader epoch or a later one, in a leader's log.
pub(crate) fn start_of_epoch(log: &Log, epoch: i32) -> Option<Offset> {
    let is_reached = log.latest_leader_epoch()? >= LeaderEpoch(epoch);
    Some(log.offset_for_leader_epoch(LeaderEpoch(epoch - 1)).filter(|_| is_reached)?.end_offset)
}

/// The end of a leader epoch as consumers learn it. One that has moved here brings an epoch of the
/// source, which ends at the cut.
///
/// OffsetForLeaderEpoch and Fetch must agree: a consumer checks a divergence that Fetch reports
/// with OffsetForLeaderEpoch, and repeats the same Fetch if that finds none.
pub(crate) fn end_of_epoch(topic: &Topic, log: &Log, epoch: LeaderEpoch) -> Option<EpochEnd> {
    let Some(topic) = topic.mirrored().filter(|it| epoch.0 < it.first_epoch) else {
        return log.offset_for_leader_epoch(epoch);
    };
    // While the copy lags, the consumer's position may be ahead of it without any truncation.
    let end_offset = cut_offset(log, &topic).unwrap_or(Offset(i64::MAX));
    Some(EpochEnd { leader_epoch: epoch, end_offset })
}

/// Prepares a new leader for clients: the source's producers end with the cut, and no coordinator
/// here knows their transactions.
pub(crate) fn end_source_producers(core: &Rc<Core>, partition: &Rc<Partition>) {
    let Some(topic) = partition.topic.mirrored() else { return };
    let Some((epoch, time_ms)) = topic.cut else { return };
    let mut replica = partition.replica.borrow_mut();
    let Some(cut) = cut_offset(replica.log(), &topic) else { return };
    replica.log_mut().inherit_producers(cut, Timestamp(time_ms));
    let log = replica.log();
    let has_open =
        log.oldest_transaction().is_some() && log.reaches_back_to(LeaderEpoch(epoch - 1));
    let mut open = if has_open { log.producers() } else { Vec::new() };
    drop(replica);
    open.retain(|it| it.transaction_start.is_some_and(|start| start < cut));
    for producer in open {
        let marker = Marker {
            producer_id: producer.producer_id,
            producer_epoch: producer.epoch,
            coordinator_epoch: 0,
            commit: false,
            transaction_version: 0,
        };
        let (name, id) = (partition.name(), producer.producer_id);
        match append_for_coordinator(core, partition, marker.batch(core.wall_clock())) {
            Ok(_) => {
                tracing::info!(partition = %name, producer_id = %id, "aborted a transaction that was open at the mirror's cut")
            }
            Err(code) => {
                tracing::warn!(partition = %name, producer_id = %id, code = code.name(), "failed to abort a transaction that was open at the mirror's cut")
            }
        }
    }
}

/// Whether compaction must wait, because the records after the cut may have to return.
pub(crate) fn awaits_return(core: &Core, partition: &Partition) -> bool {
    partition.topic.mirrored().is_some_and(|topic| {
        let is_recent =
            topic.cut.is_some_and(|(_, ms)| core.wall_clock().0 - ms < RETURN_WINDOW_MS);
        topic.phase.is_writing_back()
            || topic.phase == Phase::Promoted && is_recent && !topic.link.is_empty()
    })
}

/// How long after a failover compaction waits for a resync, which can then keep the older records.
pub(crate) fn drill_ms(partition: &Partition) -> i64 {
    partition.topic.config().log.delete_retention_ms.min(DRILL_MS_MAX)
}

/// Whether compaction must wait, because a resync may remove the records that replace older ones.
pub(crate) fn awaits_resync(core: &Core, partition: &Partition) -> bool {
    let cut =
        partition.topic.mirrored().and_then(|it| it.cut.filter(|_| it.phase == Phase::FailedOver));
    cut.is_some_and(|(_, ms)| core.wall_clock().0 - ms < drill_ms(partition))
        || partition.topic.is_resyncing(partition.index)
}

/// The time of the newest local record.
pub(crate) fn newest_ms(log: &Log) -> Option<i64> {
    log.local_segments().filter(|it| it.1 > 0).last().map(|it| it.2.0)
}

/// The offset from which DeleteRecords must leave the records, for the same reason.
pub(crate) fn kept_for_return(core: &Core, partition: &Partition) -> Option<Offset> {
    let topic = partition.topic.mirrored().filter(|_| awaits_return(core, partition))?;
    cut_offset(partition.replica.borrow().log(), &topic)
}
