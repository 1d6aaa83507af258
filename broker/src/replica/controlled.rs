//! What the controller's word means for a replica, and what a leader tells the controller of those in sync.

use std::time::Instant;

use controller::MetadataImage;
use controller::image::PartitionImage;
use kafka_protocol::messages::BrokerId as WireId;
use kafka_protocol::messages::alter_partition_request::{BrokerState, PartitionData};
use kafka_protocol::messages::alter_partition_response::PartitionData as Answer;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex};

use super::Replica;
use super::isr::{Assignment, NewIsr, Outcome};

/// The state of a leader that has all that was committed.
const RECOVERED: i8 = 0;

/// Whether this broker leads, where `is_registered` says that the metadata knows this run of it.
///
/// A run that is not registered leads nothing: the epoch is still that of the run before, which may have written what this one has
/// lost. The only replica goes on with what it leads while it is fenced: requests that fall in between are still answered, as by a
/// leader that has not heard yet.
#[must_use]
pub(crate) fn leads(
    me: BrokerId,
    is_registered: bool,
    has_led: bool,
    image: &PartitionImage,
) -> bool {
    match image.leader {
        Some(leader) => leader == me && is_registered,
        None => image.replicas == [me] && has_led,
    }
}

/// Whether a run of a broker is in service.
#[must_use]
pub(crate) fn is_active(image: &MetadataImage, id: BrokerId, epoch: Option<BrokerEpoch>) -> bool {
    image.broker(id).is_some_and(|broker| {
        broker.is_active() && epoch.is_none_or(|epoch| epoch.0 == broker.epoch.0)
    })
}

/// Records a follower's log start offset and fetch offset, and returns whether the leader accepts them.
///
/// Only the registered broker epoch counts. Another one may belong to a copy of the cluster, whose
/// records must not raise the high watermark. A follower that has just restarted retries until the
/// leader has applied its registration. Fetch requests before version 15 have no broker epoch.
pub(crate) fn record_fetch<T>(
    replica: &mut Replica<T>,
    image: &MetadataImage,
    (id, epoch): (BrokerId, Option<BrokerEpoch>),
    (log_start, fetch_offset): (Offset, Offset),
    now: Instant,
) -> bool {
    let is_registered =
        |epoch: BrokerEpoch| image.broker(id).is_some_and(|it| it.epoch.0 == epoch.0);
    if !epoch.is_none_or(is_registered) || !replica.fetched(id, epoch, fetch_offset, now) {
        return false;
    }
    replica.follower_begins(id, log_start);
    replica.judge_followers(|id, epoch| is_active(image, id, epoch));
    true
}

/// What the controller is told of a partition by its leader, which is given with its run.
#[must_use]
pub(crate) fn proposal(
    own: (BrokerId, BrokerEpoch),
    index: PartitionIndex,
    leader_epoch: LeaderEpoch,
    new: &NewIsr,
) -> PartitionData {
    let members = new.members.iter().map(|(id, epoch)| {
        let epoch = if *id == own.0 { own.1.0 } else { epoch.map_or(-1, |epoch| epoch.0) };
        BrokerState::default().with_broker_id(WireId(id.0)).with_broker_epoch(epoch)
    });
    PartitionData::default()
        .with_partition_index(index.0)
        .with_leader_epoch(leader_epoch.0)
        .with_new_isr_with_epochs(members.collect())
        .with_leader_recovery_state(RECOVERED)
        .with_partition_epoch(new.partition_epoch)
}

/// What the controller's answer, or none, means for a proposal.
#[must_use]
pub(crate) fn outcome(answer: Option<&Answer>, replicas: &[BrokerId]) -> Outcome {
    match answer.map(|answer| (answer, ErrorCode::from_code(answer.error_code))) {
        Some((answer, Some(ErrorCode::None))) => Outcome::Taken(Assignment {
            replicas: replicas.to_vec(),
            isr: answer.isr.iter().map(|id| BrokerId(id.0)).collect(),
            partition_epoch: answer.partition_epoch,
        }),
        Some((_, Some(ErrorCode::IneligibleReplica))) => Outcome::Refused,
        _ => Outcome::Unclear,
    }
}
