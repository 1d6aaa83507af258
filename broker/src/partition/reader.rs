//! Reads a partition of this core. The pool loads what is not in memory, and the read is retried.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use protocol_compat::ErrorCode;
use storage::disk::File;
use storage::log::{Cold, Log, LogSlice, ReadError};

use super::Partition;
use super::read_error::{report, report_io};
use crate::core::Core;

/// A smaller slice is assumed to be in the page cache, as that of a consumer at the tail always is.
const PROBE_BYTES_MIN: u32 = 32 << 10;

/// Calls `attempt` until it no longer needs the disk. Damage takes the replica offline.
///
/// The reference is weak, so that closing the partition does not wait for the disk.
pub(crate) async fn read<T>(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    mut attempt: impl FnMut(&Partition) -> Result<T, ReadError>,
) -> Result<T, ErrorCode> {
    let open = || partition.upgrade().ok_or(ErrorCode::NotLeaderOrFollower);
    loop {
        let result = attempt(&*open()?);
        let cold = match result {
            Ok(value) => return Ok(value),
            Err(ReadError::Cold(cold)) => cold,
            Err(error) => return Err(report(core, &open()?, &error)),
        };
        let disk = Arc::clone(open()?.activity(core));
        let warm = move || {
            disk.bulk.start();
            let warmed = cold.warm();
            disk.bulk.complete();
            warmed
        };
        let warmed = core.shared.pool.call_long(warm).await;
        if let Err(cause) = warmed.map_err(|_| ErrorCode::NotLeaderOrFollower)? {
            report_io(core, &open()?, cause)?;
        }
    }
}

/// Whether a part of a slice has left the page cache. Sending it would block the core.
pub(crate) fn is_evicted(slice: &LogSlice) -> bool {
    slice.len >= PROBE_BYTES_MIN && !File::is_cached(&*slice.file, slice.pos, slice.len)
}

/// The work that loads and verifies a slice, if the slice is evicted.
pub(crate) fn reload(log: &Log, slice: &LogSlice) -> Option<Cold> {
    is_evicted(slice).then(|| log.cold_slice(slice))
}
