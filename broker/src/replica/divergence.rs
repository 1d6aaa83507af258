//! Kafka's rule for whether the log of a follower, or the position of a consumer, has diverged
//! from a replica's log (KIP-320, KIP-595).

use protocol_compat::ErrorCode;
use protocol_compat::hot::fetch_response::EpochAndOffset;
use protocol_compat::ids::{LeaderEpoch, Offset};
use storage::log::{EpochEnd, Log};

/// The diverging epoch of a reader whose last record, before `fetch_offset`, has `last_epoch`.
/// `own` is the end of that epoch in `log`.
///
/// # Errors
/// OFFSET_OUT_OF_RANGE if the epoch's end is unknown, or the log starts after `fetch_offset`.
pub(crate) fn diverging_epoch(
    log: &Log,
    own: Option<EpochEnd>,
    last_epoch: LeaderEpoch,
    fetch_offset: Offset,
) -> Result<Option<EpochAndOffset>, ErrorCode> {
    let own = own.filter(|_| fetch_offset >= log.log_start_offset());
    let EpochEnd { leader_epoch: epoch, end_offset } = own.ok_or(ErrorCode::OffsetOutOfRange)?;
    let has_diverged = epoch < last_epoch || end_offset < fetch_offset;
    Ok(has_diverged.then_some(EpochAndOffset { epoch, end_offset }))
}
