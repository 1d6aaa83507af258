//! Reads a partition of this core. The disk engine reads the records that are not in memory, the
//! pool loads anything else, and the read is retried.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use storage::disk::File;
use storage::log::{Log, LogSlice, ReadError};

use super::Partition;
use super::read_error::{report, report_io};
use crate::core::Core;
use crate::runtime::background::Background;
use crate::runtime::device::Priority;

/// A smaller slice is assumed to be in the page cache, as that of a consumer at the tail always is.
const PROBE_BYTES_MIN: u32 = 32 << 10;

/// After so many reads of the engine the pool takes over, so that competing readers cannot keep
/// each other from ending.
const ENGINE_WAITS_MAX: usize = 64;

/// Calls `attempt` until it no longer needs the disk. Damage takes the replica offline.
///
/// The reference is weak, so that closing the partition does not wait for the disk. Reads with a
/// `priority` yield to acknowledgements.
pub(crate) async fn read<T>(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    priority: Option<Priority>,
    mut attempt: impl FnMut(&Partition) -> Result<T, ReadError>,
) -> Result<T, ErrorCode> {
    let open = || partition.upgrade().ok_or(ErrorCode::NotLeaderOrFollower);
    let mut engine_waits = 0..ENGINE_WAITS_MAX;
    loop {
        let result = attempt(&*open()?);
        let cold = match result {
            Ok(value) => {
                core.partitions.reads.start(core, &open()?, |_| priority);
                return Ok(value);
            }
            Err(ReadError::Cold(cold)) => cold,
            Err(error) => return Err(report(core, &open()?, &error)),
        };
        if engine_waits.next().is_some() && open()?.replica.borrow_mut().log_mut().start_read(&cold)
        {
            core.partitions.reads.start(core, &open()?, |_| priority);
            if priority.is_none() {
                core.partitions.reads.expedite(core, &*open()?);
            }
            let done = open()?.read_done();
            done.notified().await;
            continue;
        }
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

/// As [`read`], and copies the slice on the pool, or in the background if the read is for
/// maintenance. An I/O error takes the replica offline.
pub(crate) async fn read_bytes(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    priority: Option<Priority>,
    mut attempt: impl FnMut(&Partition) -> Result<LogSlice, ReadError>,
) -> Result<Bytes, ErrorCode> {
    loop {
        let slice = read(core, partition, priority, &mut attempt).await?;
        if slice.len == 0 {
            return Ok(Bytes::new());
        }
        let (pool, copy) = (&core.shared.pool, move || bytes_of(&slice));
        let copied = match priority {
            Some(Priority::Maintenance) => pool.call_in(Background::Transfer, copy).await,
            _ => pool.call_long(copy).await,
        };
        let open = || partition.upgrade().ok_or(ErrorCode::NotLeaderOrFollower);
        match copied.map_err(|_| ErrorCode::NotLeaderOrFollower)? {
            // The file is shorter than the log knows. That is not the end of the log.
            Ok(bytes) if bytes.is_empty() => return Err(ErrorCode::KafkaStorageError),
            Ok(bytes) => return Ok(bytes),
            Err(cause) => report_io(core, &open()?, cause)?,
        }
    }
}

/// The bytes of a slice; fewer if the log was truncated meanwhile. Blocks.
pub(crate) fn bytes_of(slice: &LogSlice) -> std::io::Result<Bytes> {
    let mut bytes = vec![0; slice.len as usize];
    let count = slice.file.read_at(&mut bytes, slice.pos)?;
    bytes.truncate(count);
    Ok(bytes.into())
}

/// Whether a part of a slice has left the page cache. Sending it would block the core.
pub(crate) fn is_evicted(slice: &LogSlice) -> bool {
    slice.len >= PROBE_BYTES_MIN && !File::is_cached(&*slice.file, slice.pos, slice.len)
}

/// Fails as cold if a slice is evicted, but only once, so that memory pressure cannot keep a read
/// from ending.
pub(crate) fn reload_once(
    log: &Log,
    slice: Option<&LogSlice>,
    is_reloaded: &mut bool,
) -> Result<(), ReadError> {
    let Some(slice) = slice.filter(|it| !*is_reloaded && is_evicted(it)) else { return Ok(()) };
    *is_reloaded = true;
    Err(ReadError::Cold(log.cold_slice(slice)))
}
