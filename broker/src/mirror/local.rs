//! Reads a partition's own records, from either tier.

use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchError, BatchIter};
use protocol_compat::ids::Offset;
use storage::log::AbortedTransaction;

use super::halt::Failure;
use super::rules::batches::{self, Compared};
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
    let ours = read(core, partition, range.start, theirs.len() + (64 << 10)).await?;
    let size = ours.len();
    convert(core, size, move |limit| batches::compare((theirs, ours), range, returned_epoch, limit))
        .await
}

/// Runs a job that decompresses records, on the pool and within the memory budget.
pub(super) async fn convert<T: Send + 'static>(
    core: &Core,
    input_bytes: usize,
    job: impl FnOnce(usize) -> Result<T, BatchError> + Clone + Send + 'static,
) -> Result<T, Failure> {
    let (size, max_bytes) = (input_bytes.min(1 << 20), core.config().socket_request_max_bytes);
    let converted =
        core.shared.memory.convert_stored(&core.shared.pool, size, max_bytes, job).await;
    Ok(converted.or(Err(Failure::Stopping))??)
}
