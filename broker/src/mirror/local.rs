//! Reads a partition's own records, from either tier.

use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{BatchError, BatchIter, stored};
use protocol_compat::compression::Codec;
use protocol_compat::ids::Offset;
use storage::log::AbortedTransaction;

use super::halt::Failure;
use super::rules::batches::{self, Compared};
use super::rules::lacking::Seen;
use crate::core::Core;
use crate::partition::{Partition, reader};
use crate::remote_log;
use crate::runtime::device::Priority;

/// The batches below the high watermark from the one with `offset` on; at least one, if there is one.
pub(super) async fn read(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    offset: Offset,
    max_bytes: usize,
) -> Result<Bytes, Failure> {
    Ok(read_with_aborts(core, partition, (offset, max_bytes), false).await?.0)
}

/// As [`read`]. With `is_stable`, it ends at the last stable offset, and lists the aborted transactions.
pub(super) async fn read_with_aborts(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    (offset, max_bytes): (Offset, usize),
    is_stable: bool,
) -> Result<(Bytes, Vec<AbortedTransaction>), Failure> {
    let (failed, max_bytes) =
        (|code| Failure::Read(offset, code), max_bytes.try_into().unwrap_or(u32::MAX));
    if let Some(remote) = remote_log::read::batches(core, partition, (offset, max_bytes), is_stable)
        .await
        .map_err(failed)?
    {
        return Ok(remote);
    }
    let read = |partition: &Partition| {
        let mut replica = partition.replica.borrow_mut();
        let end = if is_stable {
            replica.log().last_stable_offset()
        } else {
            replica.log().high_watermark()
        };
        replica.log_mut().read(offset, max_bytes, end, true)
    };
    let records =
        reader::read_bytes(core, partition, Some(Priority::CatchUp), read).await.map_err(failed)?;
    let headers = BatchIter::new(&records).map_while(Result::ok).take_while(|_| is_stable);
    let Some(end) = headers.last().map(|it| it.header.next_offset()) else {
        return Ok((records, Vec::new()));
    };
    let list = |partition: &Partition| {
        let mut replica = partition.replica.borrow_mut();
        let log = replica.log_mut();
        (log.local_log_start_offset() <= offset)
            .then(|| log.aborted_transactions(offset, end))
            .transpose()
    };
    let aborted =
        reader::read(core, partition, Some(Priority::CatchUp), list).await.map_err(failed)?;
    // Retention has taken the segment, and its index of aborted transactions.
    Ok((records, aborted.ok_or_else(|| failed(ErrorCode::OffsetOutOfRange))?))
}

/// Compares a response's records in `range` with the local log, on the pool.
pub(super) async fn compare(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    theirs: Bytes,
    range: Range<Offset>,
    returned_epoch: i32,
) -> Result<Compared, Failure> {
    let (size, sides) = read_sides(core, partition, theirs, range.start).await?;
    let job = move |limit| batches::compare(sides, range, returned_epoch, limit);
    convert(core, Origin::Source, size, job).await
}

/// The size of the local records from `start` on that cover a response's, and both sides' records.
async fn read_sides(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    theirs: Bytes,
    start: Offset,
) -> Result<(usize, (Bytes, Bytes)), Failure> {
    let ours = read(core, partition, start, theirs.len() + (64 << 10)).await?;
    Ok((ours.len(), (theirs, ours)))
}

/// As [`compare`], with the result of [`batches::observe`].
pub(super) async fn verify(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    (theirs, range): (Bytes, Range<Offset>),
    (returned_epoch, wants_all): (i32, bool),
) -> Result<(Compared, Vec<Seen>), Failure> {
    let (size, sides) = read_sides(core, partition, theirs, range.start).await?;
    let job = move |limit| {
        let compared = batches::compare(sides.clone(), range.clone(), returned_epoch, limit)?;
        let (seen, end) = batches::observe(sides, range.start..compared.end, wants_all, limit)?;
        Ok((Compared { end, ..compared }, seen))
    };
    convert(core, Origin::Source, size, job).await
}

/// Checks the records of a source's batch as those of a client's. Returns whether that has decompressed them.
pub(super) async fn check(core: &Core, batch: &CheckedBatch) -> Result<bool, Failure> {
    let (header, bytes) = (batch.header, &batch.bytes);
    let invalid = |failure| Failure::Invalid(header.base_offset, Box::new(failure));
    let is_checked = stored::check_in_place(&header, bytes, &mut core.unpacker.borrow_mut());
    if !is_checked.map_err(|it| invalid(it.into()))? {
        let (size, bytes) = (bytes.len(), bytes.clone());
        convert(core, Origin::Source, size, move |limit| stored::check(&header, &bytes, limit))
            .await
            .map_err(invalid)?;
    }
    Ok(header.attributes.codec() != Some(Codec::None))
}

/// A valid batch in place of one that has failed [`check`] only for its offset deltas.
pub(super) async fn renumber(core: &Core, batch: &CheckedBatch) -> Option<CheckedBatch> {
    let (size, batch) = (batch.bytes.len(), batch.clone());
    let batch =
        convert(core, Origin::Source, size, move |limit| batches::renumbered(&batch, limit))
            .await
            .ok()??;
    check(core, &batch).await.is_ok().then_some(batch)
}

/// Where records come from, which decides how far they may be decompressed.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    /// A source's records have the limit of a client's.
    Source,
    /// The records of the local log stay readable under any memory budget.
    Local,
}

/// Runs a job that decompresses records, on the pool.
pub(super) async fn convert<T: Send + 'static>(
    core: &Core,
    origin: Origin,
    input_bytes: usize,
    job: impl FnOnce(usize) -> Result<T, BatchError> + Clone + Send + 'static,
) -> Result<T, Failure> {
    let (size, max_bytes) = (input_bytes.min(1 << 20), core.config().socket_request_max_bytes);
    let (memory, pool) = (&core.shared.memory, &core.shared.pool);
    let converted = match origin {
        Origin::Source => memory.convert(pool, size, max_bytes, job).await,
        Origin::Local => memory.convert_stored(pool, size, max_bytes, job).await,
    };
    Ok(converted.or(Err(Failure::Stopping))??)
}
