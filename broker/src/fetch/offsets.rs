//! Finds an offset by timestamp.

use std::io::ErrorKind;
use std::pin::Pin;
use std::rc::Rc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, Timestamp};
use storage::log::{Lookup, ReadError, TimestampOffset};

use crate::core::Core;
use crate::partition::Partition;
use crate::partition::each_partition::check_epoch;

pub(crate) const LATEST: i64 = -1;

pub(crate) const EARLIEST: i64 = -2;

pub(crate) const MAX_TIMESTAMP: i64 = -3;

pub(crate) const EARLIEST_LOCAL: i64 = -4;

pub(crate) const LATEST_TIERED: i64 = -5;

pub(crate) const EARLIEST_PENDING_UPLOAD: i64 = -6;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) timestamp: i64,
    pub(crate) epoch: Option<LeaderEpoch>,
    pub(crate) bound: Bound,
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
}

/// The first offset of records from a time on; `None` where there are none. For the partition's own core.
///
/// # Errors
/// As ListOffsets answers them.
pub async fn offset_at(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    timestamp: i64,
) -> Result<Option<i64>, ErrorCode> {
    let asked = Asked { timestamp, epoch: None, bound: Bound::HighWatermark };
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
    if asked.bound != Bound::LogEnd && !matches!(asked.timestamp, EARLIEST | EARLIEST_LOCAL) {
        partition.high_watermark_known().await?;
    }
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
            LATEST => {
                return Ok(Found { timestamp: -1, offset: end.0, epoch: epoch_of_end });
            }
            EARLIEST | EARLIEST_LOCAL => {
                let start = log.log_start_offset();
                let epoch = log.leader_epoch_at(start).map_or(-1, |epoch| epoch.0);
                return Ok(Found { timestamp: -1, offset: start.0, epoch });
            }
            // There is no other tier.
            LATEST_TIERED | EARLIEST_PENDING_UPLOAD => return Ok(Found::NOTHING),
            MAX_TIMESTAMP => Lookup::MaxTimestamp,
            time => Lookup::AtLeast(Timestamp(time)),
        };
        (lookup, end)
    };
    let mut found = search(&core, &partition, lookup).await?;
    if matches!(&found, Err(ReadError::Directory(failed)) if failed.cause.kind() == ErrorKind::NotFound)
    {
        // Retention was faster: the log has other segments now.
        found = search(&core, &partition, lookup).await?;
    }
    match found {
        Ok(Some(found)) if found.offset < end => Ok(Found {
            timestamp: found.timestamp.0,
            offset: found.offset.0,
            epoch: found.leader_epoch.map_or(-1, |epoch| epoch.0),
        }),
        Ok(_) => Ok(Found::NOTHING),
        Err(error) => {
            tracing::warn!(partition = %partition.name(), %error, "offset lookup by timestamp failed");
            Err(crate::partition::read_error::report(&core, &partition, &error))
        }
    }
}

async fn search(
    core: &Core,
    partition: &Partition,
    lookup: Lookup,
) -> Result<Result<Option<TimestampOffset>, ReadError>, ErrorCode> {
    // Also readers of committed records are told of nothing where the record that is found is not yet one.
    let job = {
        let replica = partition.replica.borrow();
        replica.log().lookup(lookup, replica.log().high_watermark())
    };
    let found = core.shared.pool.call_long(move || job.run()).await;
    found.map_err(|_| ErrorCode::NotLeaderOrFollower)
}
