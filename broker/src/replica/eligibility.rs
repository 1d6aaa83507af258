//! When a replica withdraws from leadership and the ISR, and what it reports for an election.

use controller::image::PartitionImage;
use controller::image::topics::DIRECTORY_LOST;
use controller::log_report::{LogReport, LogState};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};
use storage::log::Log;

pub(crate) fn is_lost(me: BrokerId, image: &PartitionImage) -> bool {
    image.directory(me) == Some(DIRECTORY_LOST)
}

fn follows(me: BrokerId, image: &PartitionImage) -> bool {
    image.leader.is_some_and(|leader| leader != me)
}

/// Whether a replica may discard records, because another leads and nothing relies on this one.
pub(crate) fn may_replicate_again(me: BrokerId, image: &PartitionImage) -> bool {
    follows(me, image) && !image.isr.contains(&me)
}

/// Whether the partition keeps accepting writes if this ISR member withdraws.
pub(crate) fn is_dispensable(me: BrokerId, image: &PartitionImage, min_isr: usize) -> bool {
    image.isr.contains(&me) && image.isr.len() > min_isr.max(1)
}

/// Whether an open replica belongs in the LOST directory.
pub(crate) fn stays_lost(me: BrokerId, image: &PartitionImage, is_withdrawn: bool) -> bool {
    // A Kafka controller keeps a lost replica in the ELR, and would elect it before it caught up.
    let is_wrongly_eligible = is_lost(me, image)
        && image.elr.contains(&me)
        && (follows(me, image) || image.elr.len() > 1);
    is_withdrawn && follows(me, image) || is_wrongly_eligible
}

/// Whether the controller compares logs to elect a leader.
pub(crate) fn needs_report(image: &PartitionImage) -> bool {
    image.leader.is_none() && image.replicas.len() > 1
}

pub(crate) fn report(image: &PartitionImage, log: &Log, is_confirmed: bool) -> LogReport {
    let end = log.staged();
    // The latest epoch may have no records. A log without records has only that epoch.
    let last = Offset(end.0 - 1).max(log.log_start_offset());
    let last_epoch = log.leader_epoch_at(last).filter(|_| end > Offset(0));
    LogReport {
        leader_epoch: image.leader_epoch,
        state: if is_confirmed { LogState::Confirmed } else { LogState::Recovered },
        last_epoch: last_epoch.unwrap_or(LeaderEpoch(-1)),
        end,
        high_watermark: log.high_watermark(),
    }
}

pub(crate) fn report_damage(image: &PartitionImage, expected_end: Offset) -> LogReport {
    LogReport {
        leader_epoch: image.leader_epoch,
        state: LogState::Damaged,
        last_epoch: LeaderEpoch(-1),
        end: expected_end,
        high_watermark: Offset(0),
    }
}
