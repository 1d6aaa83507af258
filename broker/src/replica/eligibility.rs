//! When a replica withdraws from leadership and the ISR, and what it reports for an election.

use controller::image::PartitionImage;
use controller::image::topics::{DIRECTORY_LOST, DIRECTORY_WITHDRAWN};
use controller::log_report::{LogReport, LogState};
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, Offset};
use storage::log::Log;

pub(crate) fn is_lost(me: BrokerId, image: &PartitionImage) -> bool {
    image.directory(me) == Some(DIRECTORY_LOST)
}

pub(crate) fn is_withdrawn(me: BrokerId, image: &PartitionImage) -> bool {
    image.directory(me) == Some(DIRECTORY_WITHDRAWN)
}

fn follows(me: BrokerId, image: &PartitionImage) -> bool {
    image.leader.is_some_and(|leader| leader != me)
}

/// Whether a replica may discard records, because another leads and nothing relies on this one.
pub(crate) fn may_replicate_again(me: BrokerId, image: &PartitionImage) -> bool {
    follows(me, image) && !image.isr.contains(&me) && !is_withdrawn(me, image)
}

/// The number of followers in the ISR whose id is higher.
pub(crate) fn followers_after(me: BrokerId, image: &PartitionImage) -> usize {
    image.isr.iter().filter(|id| **id > me && Some(**id) != image.leader).count()
}

/// The assignment that keeps an open replica out of the ISR and of elections, if it needs one.
pub(crate) fn offline_directory(
    me: BrokerId,
    image: &PartitionImage,
    withdraws: bool,
) -> Option<DirectoryId> {
    let withdraws = withdraws && follows(me, image);
    if !is_lost(me, image) {
        return withdraws.then_some(DIRECTORY_WITHDRAWN);
    }
    // A Kafka controller keeps a lost replica in the ELR, and would elect it before it caught up.
    let is_wrongly_eligible =
        image.elr.contains(&me) && !image.replicas.iter().all(|id| is_lost(*id, image));
    (withdraws || is_wrongly_eligible).then_some(DIRECTORY_LOST)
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

#[cfg(test)]
mod tests {
    use controller::image::topics::{DIRECTORY_UNASSIGNED, LeaderRecoveryState};

    use super::*;

    #[test]
    fn a_repaired_replica_stays_lost_while_a_controller_takes_it_for_eligible() {
        let me = BrokerId(2);
        let mut image = PartitionImage {
            replicas: vec![BrokerId(1), me],
            directories: vec![DIRECTORY_UNASSIGNED, DIRECTORY_LOST],
            isr: Vec::new(),
            removing_replicas: Vec::new(),
            adding_replicas: Vec::new(),
            elr: vec![me],
            last_known_elr: Vec::new(),
            leader: None,
            leader_recovery_state: LeaderRecoveryState::Recovered,
            leader_epoch: LeaderEpoch(1),
            partition_epoch: 1,
        };
        assert_eq!(offline_directory(me, &image, false), Some(DIRECTORY_LOST));
        image.elr.clear();
        assert_eq!(offline_directory(me, &image, true), None);
    }
}
