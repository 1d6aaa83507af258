//! Who appends to a leader's log, and which checks apply to each.

use std::rc::Rc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::Offset;
use protocol_compat::system_topics::{LowSpace, Owner, TopicRules};
use storage::log::{AppendError, Appended};

use super::outcome::{AppendTarget, refuse_for_space};
use super::{Incoming, Partition, append, trusted_batch};
use crate::core::Core;
use crate::log_dirs::space::Need;
use crate::replica::Acks;
use crate::runtime::stats::counters::Flow;

/// Only the records of a client are validated on the way to the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AppendOrigin {
    /// A Produce request, or a feature that writes as a producer does.
    Client,
    /// A coordinator, which waits for the high watermark by itself.
    Coordinator,
    /// The end of a transaction.
    Marker,
    /// A feature that keeps its own state in a system topic.
    Internal,
    /// A mirror, which has checked its source's records.
    Mirror,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AppendChecks {
    /// The append counts as a Produce request of the topic.
    counts_request: bool,
    /// With `acks=all`, the ISR must have `min.insync.replicas` members.
    needs_min_isr: bool,
    /// The batch may carry a [condition](super::conditional).
    pub(crate) may_be_conditional: bool,
    /// How far the batch may fill the disk.
    pub(crate) need: Need,
}

impl AppendOrigin {
    #[inline]
    pub(crate) fn checks(self, topic: &TopicRules) -> AppendChecks {
        let is_client = self == Self::Client;
        AppendChecks {
            counts_request: is_client || self == Self::Coordinator,
            needs_min_isr: self != Self::Coordinator,
            may_be_conditional: is_client && topic.owner == Some(Owner::SchemaRegistry),
            need: match topic.low_space {
                LowSpace::RefusesAll | LowSpace::RefusesProduce if is_client => Need::Data,
                _ if self == Self::Mirror => Need::Data,
                _ => Need::Essential,
            },
        }
    }
}

/// Every append to a leader's log begins here.
#[inline]
pub(crate) fn admit(
    core: &Core,
    partition: &Partition,
    origin: AppendOrigin,
    acks: Acks,
) -> Result<(), ErrorCode> {
    let checks = origin.checks(partition.topic.rules);
    if checks.counts_request {
        core.count(&partition.topic, Flow::ProduceRequests, 1);
    }
    if checks.needs_min_isr && acks == Acks::All && partition.is_under_min_isr() {
        return Err(ErrorCode::NotEnoughReplicas);
    }
    Ok(())
}

/// Charges an append to the ledger. Returns false if it would pass the floor of `need`.
#[inline]
pub(crate) fn take_space(partition: &Partition, need: Need, bytes: usize) -> bool {
    let is_new = partition.replica.borrow().log().staged() == Offset(0);
    if !is_new || partition.new_files.borrow().is_some() {
        return partition.space.take_for(need, bytes as u64);
    }
    let mut files = partition.new_files.borrow_mut();
    *files = partition.space.take_with_files(need, bytes as u64);
    files.is_some()
}

/// Appends admitted and validated records, if the log directory has space for them.
#[inline]
pub(crate) fn append_admitted(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    (origin, incoming): (AppendOrigin, Incoming),
    acks: Acks,
    target: AppendTarget,
) {
    if take_space(partition, origin.checks(partition.topic.rules).need, incoming.size_bytes()) {
        return append(core, partition, incoming, acks, target);
    }
    let batch: &[u8] = if let Incoming::Batch(batch) = &incoming { &batch.bytes } else { &[] };
    refuse_for_space(core, partition, batch, target);
}

/// Commits a batch that this broker has built.
pub(crate) async fn commit_trusted(
    core: Rc<Core>,
    partition: Rc<Partition>,
    origin: AppendOrigin,
    batch: Bytes,
) -> Result<Appended, ErrorCode> {
    admit(&core, &partition, origin, Acks::All)?;
    let batch = Incoming::Batch(trusted_batch(batch).map_err(|error| error.code)?);
    let (target, outcome) = AppendTarget::own();
    append_admitted(&core, &partition, (origin, batch), Acks::All, target);
    drop(partition);
    outcome.await
}

/// Appends a coordinator's batch at once, and returns its last offset.
pub(crate) fn append_for_coordinator(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    batch: Bytes,
) -> Result<Offset, ErrorCode> {
    admit(core, partition, AppendOrigin::Coordinator, Acks::All)?;
    let batch = trusted_batch(batch).map_err(|error| error.code)?;
    let (size, count) = (batch.bytes.len() as u64, batch.header.records_count);
    // The requests that stop earlier were refused before they reached the coordinator.
    if !take_space(partition, Need::Essential, batch.bytes.len()) {
        return Err(ErrorCode::KafkaStorageError);
    }
    let appended = partition.replica.borrow_mut().append_own(batch, core.wall_clock());
    let appended = appended.map_err(|error| error.code())?;
    core.count(&partition.topic, Flow::MessagesIn, u64::try_from(count).unwrap_or(0));
    core.count(&partition.topic, Flow::BytesIn, size);
    core.partitions.mark_dirty(core, partition);
    Ok(appended.last_offset)
}

#[derive(Debug)]
pub(crate) enum MirrorRefusal {
    SmallIsr,
    LowSpace,
    Log(AppendError),
}

/// Whether a mirror should fetch for a partition. With `grows`, the log directory must have
/// twice its mark, so that no source takes the space of this cluster's producers.
pub(crate) fn admit_mirrored(
    core: &Core,
    partition: &Partition,
    grows: bool,
) -> Result<(), MirrorRefusal> {
    admit(core, partition, AppendOrigin::Mirror, Acks::All).or(Err(MirrorRefusal::SmallIsr))?;
    if grows && partition.space.is_tight() { Err(MirrorRefusal::LowSpace) } else { Ok(()) }
}

/// Admits batches of a mirror's source, and takes their space.
pub(crate) fn reserve_mirrored<'a>(
    core: &'a Rc<Core>,
    partition: &'a Rc<Partition>,
    bytes: usize,
) -> Result<Mirrored<'a>, MirrorRefusal> {
    admit_mirrored(core, partition, true)?;
    let has_space =
        take_space(partition, AppendOrigin::Mirror.checks(partition.topic.rules).need, bytes);
    has_space.then_some(Mirrored(core, partition)).ok_or(MirrorRefusal::LowSpace)
}

/// A partition that has admitted a mirror's batches.
pub(crate) struct Mirrored<'a>(&'a Rc<Core>, &'a Rc<Partition>);

impl Mirrored<'_> {
    /// Appends a batch at its own offset, in this leader's epoch.
    pub(crate) fn append(&self, mut batch: CheckedBatch) -> Result<(), MirrorRefusal> {
        let Self(core, partition) = self;
        let (size, count) = (batch.bytes.len() as u64, batch.header.records_count);
        let mut replica = partition.replica.borrow_mut();
        batch.header.partition_leader_epoch = replica.leader_epoch();
        replica.append_replicated(batch, core.wall_clock()).map_err(MirrorRefusal::Log)?;
        drop(replica);
        super::scan_bound::note(core, size);
        core.count(&partition.topic, Flow::MessagesIn, u64::try_from(count).unwrap_or(0));
        core.count(&partition.topic, Flow::BytesIn, size);
        core.partitions.mark_dirty(core, partition);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::system_topics::{ORDINARY, REMOTE_LOG_METADATA, SCHEMAS};

    use super::AppendOrigin::*;

    #[test]
    fn each_origin_has_its_checks() {
        for (origin, topic, expected) in [
            (Client, &ORDINARY, "request isr mark"),
            (Client, &SCHEMAS, "request isr condition mark"),
            (Client, &REMOTE_LOG_METADATA, "request isr"),
            (Coordinator, &ORDINARY, "request"),
            (Mirror, &ORDINARY, "isr mark"),
            (Marker, &ORDINARY, "isr"),
            (Marker, &SCHEMAS, "isr"),
            (Internal, &REMOTE_LOG_METADATA, "isr"),
        ] {
            let super::AppendChecks { counts_request, needs_min_isr, may_be_conditional, need } =
                origin.checks(topic);
            let checks =
                [counts_request, needs_min_isr, may_be_conditional, need == super::Need::Data];
            let names = ["request", "isr", "condition", "mark"].into_iter().zip(checks);
            let names = Vec::from_iter(names.filter(|it| it.1).map(|it| it.0));
            assert_eq!(names.join(" "), expected, "{origin:?} to {:?}", topic.name);
        }
    }
}
