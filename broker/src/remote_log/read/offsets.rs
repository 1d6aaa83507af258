//! The parts of ListOffsets that need remote segments or their metadata.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kelda_tiered::Found;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{self, BatchError, BatchHeader};
use protocol_compat::ids::{Offset, Timestamp};
use storage::log::{Lookup, TimestampOffset};
use tokio::time::{sleep, sleep_until};

use super::segment::Cursor;
use super::{is_deleted, locate};
use crate::core::Core;
use crate::partition::Partition;
use crate::remote_log::error::Error;
use crate::remote_log::handle::Handle;
use crate::remote_log::replicas::report;
use crate::remote_log::stats::{Count, count};
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::monotonic;

/// The time index usually points close to the record.
const READ_BYTES: u32 = 64 << 10;
const CLOSED_CHECK: Duration = Duration::from_millis(100);

/// Searches the remote tier of one replica, without holding the partition.
#[derive(Debug)]
pub(crate) struct RemoteOffsets {
    handle: Handle,
    deadline: Instant,
}

impl RemoteOffsets {
    /// `None` if the partition has no remote tier. By default, searches end after
    /// `remote.list.offsets.request.timeout.ms`.
    pub(crate) fn of(
        core: &Rc<Core>,
        partition: &Rc<Partition>,
        deadline: Option<Instant>,
    ) -> Option<Self> {
        let handle =
            partition.topic.tiered.get().is_enabled.then(|| Handle::of(core, partition))??;
        let deadline =
            deadline.unwrap_or_else(|| monotonic() + handle.storage.config().list_offsets_timeout);
        Some(Self { handle, deadline })
    }

    /// The highest offset in remote storage.
    pub(crate) async fn highest(&self) -> Result<Option<Offset>, ErrorCode> {
        self.run(async || {
            self.handle.sync().await?;
            self.handle.with_tiers(|_, catalog, history| catalog.highest_offset(history))
        })
        .await
    }

    /// Searches the records below the local log start, as it is when the search ends.
    pub(crate) async fn find(&self, lookup: Lookup) -> Result<Option<TimestampOffset>, ErrorCode> {
        self.run(async || self.search(lookup).await).await
    }

    /// The largest timestamp of the remote segment that holds `offset`, if the metadata is loaded.
    pub(crate) fn segment_timestamp(&self, offset: Offset) -> Option<i64> {
        let found = self.handle.with_tiers(|_, catalog, history| catalog.find(offset, history));
        Some(found.ok()??.segment.max_timestamp)
    }

    /// Retries transient errors until the deadline.
    async fn run<T>(&self, attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, ErrorCode> {
        let Handle { core, name, .. } = &self.handle;
        let attempts = async {
            let mut backoff = Backoff::default();
            loop {
                let error = match attempt().await {
                    Err(error) if !matches!(error, Error::Cancelled) => error,
                    result => return result.map_err(|error| error.code()),
                };
                count(core, &name.topic, Count::FetchErrors, 1);
                report(core, name, "failed to look up a remote offset", &error);
                if !error.is_transient() {
                    return Err(error.code());
                }
                backoff.pause().await;
            }
        };
        // A share group's search holds the partition, which must not keep it from being closed.
        let closed = async {
            while self.handle.partition().is_ok() {
                sleep(CLOSED_CHECK).await;
            }
        };
        tokio::select! {
            biased;
            result = attempts => result,
            () = closed => Err(ErrorCode::NotLeaderOrFollower),
            () = sleep_until(self.deadline.into()) => Err(ErrorCode::RequestTimedOut),
        }
    }

    async fn search(&self, lookup: Lookup) -> Result<Option<TimestampOffset>, Error> {
        let handle = &self.handle;
        let (mut from, mut best) = (Offset(0), None::<TimestampOffset>);
        let mut checked_gap = None;
        loop {
            from = from.max(handle.with_log(|log| log.log_start_offset())?);
            if from >= handle.with_log(|log| log.local_log_start_offset())? {
                return Ok(best);
            }
            handle.load().await?;
            let least = match lookup {
                Lookup::AtLeast(timestamp) => timestamp.0,
                Lookup::MaxTimestamp => best.map_or(0, |best| best.timestamp.0.saturating_add(1)),
            };
            let found = handle.with_tiers(|log, catalog, history| {
                let found = match lookup {
                    Lookup::AtLeast(_) => catalog.find_by_time(least, from, history),
                    Lookup::MaxTimestamp => catalog.find_max_timestamp(from, history),
                };
                // The largest timestamp may be in a segment that is also local, and be found there.
                found.filter(|it| {
                    it.segment.max_timestamp >= least && it.first < log.local_log_start_offset()
                })
            })?;
            // The wanted record may be in a gap that ends at this result.
            let gap = handle.with_tiers(|log, catalog, history| {
                let next =
                    found.as_ref().map_or_else(|| log.local_log_start_offset(), |it| it.first);
                Some(Offset(next.0 - 1))
                    .filter(|it| *it >= from && catalog.find(*it, history).is_none())
            })?;
            if let Some(offset) = gap.filter(|_| gap != checked_gap) {
                if let Err(error) = locate(handle, offset).await
                    && !is_deleted(handle, offset).await
                {
                    return Err(error);
                }
                checked_gap = gap;
                continue;
            }
            let Some(found) = found else { return Ok(best) };
            match self.search_segment(&found, lookup, least).await {
                Ok(record) if record.is_some() && lookup != Lookup::MaxTimestamp => {
                    return Ok(record);
                }
                Ok(record) => best = record.or(best),
                Err(error) if error.is_transient() || !is_deleted(handle, found.first).await => {
                    return Err(error);
                }
                Err(_) => {}
            }
            from = Offset(found.last.0 + 1);
        }
    }

    async fn search_segment(
        &self,
        found: &Found,
        lookup: Lookup,
        least: i64,
    ) -> Result<Option<TimestampOffset>, Error> {
        count(&self.handle.core, &self.handle.name.topic, Count::FetchRequests, 1);
        if lookup != Lookup::MaxTimestamp {
            return self.scan(found, least, false).await;
        }
        match self.scan(found, found.segment.max_timestamp, false).await? {
            // The record with the segment's largest timestamp is not part of the log.
            None => self.scan(found, least, true).await,
            record => Ok(record),
        }
    }

    /// The first record with at least the timestamp `least`, or the first with the largest one.
    async fn scan(
        &self,
        found: &Found,
        mut least: i64,
        wants_largest: bool,
    ) -> Result<Option<TimestampOffset>, Error> {
        let (handle, from, mut best) = (&self.handle, found.first, None);
        let mut cursor =
            Cursor::open(handle, found.segment.clone(), Offset(found.last.0 + 1)).await?;
        cursor.seek(handle, from).await?;
        cursor.seek_time(handle, least).await?;
        let (shared, max_bytes) =
            (&handle.core.shared, handle.core.config().socket_request_max_bytes);
        while let Some(batches) = cursor.next(handle, READ_BYTES).await? {
            for (header, bytes) in batches.iter() {
                if header.max_timestamp.0 < least {
                    continue;
                }
                let size = bytes.len();
                let job =
                    move |limit| find_record(&header, &bytes, limit, (from, least), wants_largest);
                let record =
                    shared.memory.convert_stored(&shared.pool, size, max_bytes, job).await?;
                match record.map_err(|error| Error::damaged(cursor.records_key(), error))? {
                    Some(record) if !wants_largest => return Ok(Some(record)),
                    Some(record) => {
                        (best, least) = (Some(record), record.timestamp.0.saturating_add(1))
                    }
                    None => {}
                }
            }
        }
        Ok(best)
    }
}

fn find_record(
    header: &BatchHeader,
    bytes: &Bytes,
    decompressed_bytes_max: usize,
    (from, least): (Offset, i64),
    wants_largest: bool,
) -> Result<Option<TimestampOffset>, BatchError> {
    let leader_epoch = Some(header.partition_leader_epoch).filter(|epoch| epoch.0 >= 0);
    let mut best: Option<TimestampOffset> = None;
    for record in batch::records(bytes, decompressed_bytes_max)? {
        let batch::Record { offset, timestamp, .. } = record?;
        let is_better = best.is_none_or(|best| wants_largest && timestamp > best.timestamp);
        if offset >= from && timestamp >= Timestamp(least) && is_better {
            best = Some(TimestampOffset { timestamp, offset, leader_epoch });
        }
    }
    Ok(best)
}
