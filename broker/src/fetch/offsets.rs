//! Finds an offset by timestamp.

use std::io::ErrorKind;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Instant;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::log::{Log, Lookup, ReadError, TimestampOffset};

use crate::core::Core;
use crate::net::peer::requests::{EARLIEST, EARLIEST_LOCAL, LATEST};
use crate::partition::Partition;
use crate::partition::each_partition::check_epoch;
use crate::remote_log::read::offsets::RemoteOffsets;

pub(crate) const MAX_TIMESTAMP: i64 = -3;

pub(crate) const LATEST_TIERED: i64 = -5;

pub(crate) const EARLIEST_PENDING_UPLOAD: i64 = -6;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) timestamp: i64,
    pub(crate) epoch: Option<LeaderEpoch>,
    pub(crate) bound: Bound,
    /// When a search of remote segments gives up, if not after the configured timeout.
    pub(crate) remote_deadline: Option<Instant>,
}

/// The offset that counts as the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bound {
    LastStable,
    HighWatermark,
    /// For replicas and debugging tools.
    LogEnd,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Found {
    pub(crate) timestamp: i64,
    pub(crate) offset: i64,
    pub(crate) epoch: i32,
}

impl Found {
    const NOTHING: Self = Self { timestamp: -1, offset: -1, epoch: -1 };

    fn at(log: &Log, offset: Offset) -> Self {
        let epoch = log.leader_epoch_at(offset).map_or(-1, |epoch| epoch.0);
        Self { timestamp: -1, offset: offset.0, epoch }
    }
}

/// The first offset of records from a time on; `None` where there are none. For the partition's own core.
///
/// # Errors
/// As ListOffsets answers them.
pub(crate) async fn offset_at(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    timestamp: i64,
) -> Result<Option<i64>, ErrorCode> {
    let asked =
        Asked { timestamp, epoch: None, bound: Bound::HighWatermark, remote_deadline: None };
    let found = find(Rc::clone(core), Rc::clone(partition), asked).await?;
    Ok((found != Found::NOTHING).then_some(found.offset))
}

pub(crate) fn find_boxed(
    core: Rc<Core>,
    partition: Rc<Partition>,
    asked: Asked,
) -> Pin<Box<dyn Future<Output = Result<Found, ErrorCode>>>> {
    Box::pin(find(core, partition, asked))
}

async fn find(core: Rc<Core>, partition: Rc<Partition>, asked: Asked) -> Result<Found, ErrorCode> {
    check_epoch(&partition, asked.epoch)?;
    let is_outdated = asked.bound != Bound::LogEnd
        && !matches!(asked.timestamp, EARLIEST | EARLIEST_LOCAL)
        && partition.is_high_watermark_outdated().await?;
    // An earlier leader may have committed a match above an outdated high watermark (KIP-207).
    let no_match =
        if is_outdated { Err(ErrorCode::OffsetNotAvailable) } else { Ok(Found::NOTHING) };
    let includes_uncommitted = is_outdated || asked.bound == Bound::LogEnd;
    let (lookup, end) = {
        let replica = partition.replica.borrow();
        let log = replica.log();
        let end = match asked.bound {
            Bound::LastStable => log.last_stable_offset(),
            Bound::HighWatermark => log.high_watermark(),
            Bound::LogEnd => log.written(),
        };
        let epoch_of_end = log.latest_leader_epoch().map_or(-1, |epoch| epoch.0);
        let lookup = match asked.timestamp {
            LATEST if is_outdated => return Err(ErrorCode::OffsetNotAvailable),
            LATEST => {
                return Ok(Found { timestamp: -1, offset: end.0, epoch: epoch_of_end });
            }
            EARLIEST => return Ok(Found::at(log, log.log_start_offset())),
            EARLIEST_LOCAL => return Ok(Found::at(log, log.local_log_start_offset())),
            LATEST_TIERED | EARLIEST_PENDING_UPLOAD => None,
            MAX_TIMESTAMP => Some(Lookup::MaxTimestamp),
            time => Some(Lookup::AtLeast(Timestamp(time))),
        };
        (lookup, end)
    };
    // A slow object store must not keep the partition from being closed.
    let (remote, weak) =
        (RemoteOffsets::of(&core, &partition, asked.remote_deadline), Rc::downgrade(&partition));
    drop(partition);
    let Some(lookup) = lookup else {
        let Some(remote) = remote else { return Ok(Found::NOTHING) };
        let highest = remote.highest().await?;
        let found = tiered_end(open(&weak)?.replica.borrow().log(), highest, asked.timestamp);
        let is_visible = found.offset < end.0 || asked.bound == Bound::LogEnd;
        return if is_visible { Ok(found) } else { no_match };
    };
    let run = || search(&core, &weak, remote.as_ref(), lookup, includes_uncommitted);
    let mut found = run().await?;
    if matches!(&found, Err(ReadError::Directory(failed)) if failed.cause.kind() == ErrorKind::NotFound)
    {
        // Retention was faster: the log has other segments now.
        found = run().await?;
    }
    match found {
        Ok(Some(found)) if found.offset < end => Ok(Found {
            timestamp: found.timestamp.0,
            offset: found.offset.0,
            epoch: found.leader_epoch.map_or(-1, |epoch| epoch.0),
        }),
        Ok(_) => no_match,
        Err(error) => {
            let partition = open(&weak)?;
            tracing::warn!(partition = %partition.name(), %error, "offset lookup by timestamp failed");
            Err(crate::partition::read_error::report(&core, &partition, &error))
        }
    }
}

fn open(partition: &Weak<Partition>) -> Result<Rc<Partition>, ErrorCode> {
    partition.upgrade().ok_or(ErrorCode::NotLeaderOrFollower)
}

/// The last offset in remote storage, or the first that is not.
fn tiered_end(log: &Log, highest: Option<Offset>, timestamp: i64) -> Found {
    let start = log.log_start_offset();
    match (timestamp, highest) {
        (LATEST_TIERED, Some(highest)) => Found::at(log, highest),
        (EARLIEST_PENDING_UPLOAD, Some(highest)) => {
            Found::at(log, Offset(highest.0 + 1).max(start))
        }
        (EARLIEST_PENDING_UPLOAD, None) if start == log.local_log_start_offset() => {
            Found::at(log, start)
        }
        _ => Found::NOTHING,
    }
}

async fn search(
    core: &Core,
    partition: &Weak<Partition>,
    remote: Option<&RemoteOffsets>,
    lookup: Lookup,
    includes_uncommitted: bool,
) -> Result<Result<Option<TimestampOffset>, ReadError>, ErrorCode> {
    let older = match remote {
        Some(remote) => remote.find(lookup).await?,
        None => None,
    };
    if older.is_some() && lookup != Lookup::MaxTimestamp {
        return Ok(Ok(older));
    }
    let partition = open(partition)?;
    // Also readers of committed records are told of nothing where the record that is found is not yet one.
    let job = {
        let replica = partition.replica.borrow();
        let log = replica.log();
        log.lookup(lookup, if includes_uncommitted { log.written() } else { log.high_watermark() })
    };
    let found = core.shared.pool.call_long(move || job.run()).await;
    let is_newer = |local: &TimestampOffset| older.is_none_or(|it| local.timestamp > it.timestamp);
    let found = found.map_err(|_| ErrorCode::NotLeaderOrFollower)?;
    Ok(found.map(|local| local.filter(is_newer).or(older)))
}
