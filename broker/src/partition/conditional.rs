//! Appends to `_schemas` that hold only if the log has not changed since their writer read it.

use bytes::Bytes;
use kelda_schema::Condition;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchHeader, PREFIX_BYTES};
use protocol_compat::ids::{LeaderEpoch, Offset};

use super::Partition;
use crate::core::Core;

/// The log has other records than the writer has seen.
pub(crate) const CONFLICT: ErrorCode = ErrorCode::OffsetOutOfRange;
/// Another writer has reserved the next append.
pub(crate) const RESERVED: ErrorCode = ErrorCode::ThrottlingQuotaExceeded;

/// Makes a batch conditional on a log end offset within a leader epoch.
pub(crate) fn mark(
    batch: &[u8],
    condition: Condition,
    epoch: LeaderEpoch,
) -> Result<Bytes, ErrorCode> {
    with_prefix(batch, Offset(condition.to_base_offset()), epoch)
}

/// Checks and removes the condition, if `records` have one. The caller must append them before
/// any other batch.
pub(crate) fn admit(
    core: &Core,
    partition: &Partition,
    records: Bytes,
) -> Result<Bytes, ErrorCode> {
    let Ok(header) = BatchHeader::parse(&records) else { return Ok(records) };
    let Some(condition) = Condition::from_base_offset(header.base_offset.0) else {
        return Ok(records);
    };
    let (replica, mut turns) = (partition.replica.borrow(), core.partitions.turns.get());
    replica.check_epoch(Some(header.partition_leader_epoch))?;
    if turns.is_reserved(condition, core.now()) {
        return Err(RESERVED);
    }
    let log_end = partition.queue.borrow().is_empty().then(|| replica.log().staged().0);
    let is_admitted = turns.admit(condition, log_end, core.now());
    core.partitions.turns.set(turns);
    if is_admitted { with_prefix(&records, Offset(0), LeaderEpoch(-1)) } else { Err(CONFLICT) }
}

fn with_prefix(batch: &[u8], base_offset: Offset, epoch: LeaderEpoch) -> Result<Bytes, ErrorCode> {
    let header = BatchHeader::parse(batch).map_err(|error| error.code)?;
    Ok([&header.prefix(base_offset, epoch), &batch[PREFIX_BYTES..]].concat().into())
}
