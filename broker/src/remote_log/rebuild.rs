//! Restarts a follower after the remote segments, when its leader no longer has its next records.
//!
//! The follower takes the epochs and the producers from a remote segment that the leader confirms.
//! After an unclean election, only the beginning of the last segments may belong to the leader's log.
//! Their snapshots are then useless, so the follower starts earlier and copies those batches itself.
//! It does the same for a segment without a snapshot. A leader truncates its own log to an offset
//! that only remote segments have in the same way.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kelda_tiered::Segment;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};
use storage::log::RemotePart;

use super::error::Error;
use super::handle::Handle;
use super::metadata;
use super::read::segment::Cursor;
use super::replicas::retry;
use super::stats::{Count, count};
use crate::core::Core;
use crate::net::nodes;
use crate::net::peer::requests::{EARLIEST, EARLIEST_LOCAL};
use crate::net::peer::{PeerClient, PeerPartition};
use crate::partition::{self, Partition, place};

/// The segments that are considered for one offset.
const CANDIDATES_MAX: usize = 4_096;
const COPIED_BYTES: u32 = 1 << 20;

/// Handles OFFSET_MOVED_TO_TIERED_STORAGE. The follower fetches again once the future has ended.
pub(crate) fn after_remote_segments(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    leader: BrokerId,
) -> Option<impl Future<Output = ()> + use<>> {
    let handle = Handle::of(core, partition)?;
    let replica = partition.replica.borrow();
    let mut rebuild = Rebuild {
        handle: handle.clone(),
        leader: Some(nodes::peer(core, leader)),
        leads: false,
        partition: partition.for_peer(),
        end: replica.log().staged(),
        ends: BTreeMap::new(),
    };
    Some(async move {
        let (core, topic) = (&handle.core, &handle.name.topic);
        let attempt = async || {
            count(core, topic, Count::RebuildRequests, 1);
            rebuild.run().await.inspect_err(|error| {
                count(
                    core,
                    topic,
                    Count::RebuildErrors,
                    (!matches!(error, Error::Cancelled)).into(),
                );
            })
        };
        retry(&handle, "failed to restart a follower after its remote segments: retrying", attempt)
            .await;
    })
}

/// As [`place::truncate_as_leader`], for an offset below the local log. The remote segments beyond it
/// are then no longer on the log's history, as after an unclean election.
pub(crate) fn truncate_as_leader(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    end: Offset,
) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
    let replica = partition.replica.borrow();
    let (epochs, log_start) = (replica.log().leader_epochs(), replica.log().log_start_offset());
    let ends = epochs.iter().skip(1).map(|it| it.start_offset.min(end)).chain([end]);
    let ends = BTreeMap::from_iter(epochs.iter().map(|it| it.epoch).zip(ends.map(Some)));
    let rebuild = Handle::of(core, partition).map(|handle| Rebuild {
        handle,
        leader: None,
        leads: true,
        partition: partition.for_peer(),
        end: replica.log().staged(),
        ends,
    });
    async move {
        let mut rebuild = rebuild.ok_or(ErrorCode::KafkaStorageError)?;
        let outcome = rebuild.restart_at(end, log_start).await;
        if let Some(partition) = rebuild.handle.partition.upgrade().filter(|_| !rebuild.leads) {
            place::lead_again(&rebuild.handle.core, &partition);
        }
        outcome.map_err(|error| error.code())
    }
}

struct Rebuild {
    handle: Handle,
    /// `None` for the leader itself, whose `ends` are complete.
    leader: Option<Arc<PeerClient>>,
    /// The leader resigns only once it has read what its new log starts with.
    leads: bool,
    partition: PeerPartition,
    /// The follower's log end.
    end: Offset,
    /// Where the leader's log ends each epoch; `None` if it does not have the epoch.
    ends: BTreeMap<LeaderEpoch, Option<Offset>>,
}

impl Rebuild {
    /// The partition, unless its leader or its log have changed meanwhile.
    fn follower(&self) -> Result<Rc<Partition>, Error> {
        let partition = self.handle.partition()?;
        let replica = partition.replica.borrow();
        let state = (replica.leads(), replica.leader_epoch(), replica.log().staged());
        drop(replica);
        if state == (self.leads, self.partition.leader_epoch, self.end) {
            Ok(partition)
        } else {
            Err(Error::Cancelled)
        }
    }

    async fn run(&mut self) -> Result<(), Error> {
        self.follower()?;
        self.ends.clear();
        let local_start = self.list_offset(EARLIEST_LOCAL).await?;
        let log_start = self.list_offset(EARLIEST).await?;
        if self.end >= local_start || log_start >= local_start {
            return Ok(());
        }
        self.restart_at(local_start, log_start).await
    }

    /// Makes the log end at `local_start`, or after the segment that has the offset before it.
    async fn restart_at(&mut self, local_start: Offset, log_start: Offset) -> Result<(), Error> {
        self.handle.sync().await?;
        let is_empty = self.handle.with_log(|log| log.size_bytes() == 0)?;
        let mut skips_tiered = is_empty && self.handle.storage.config().follower_skips_tiered;

        let (mut start, mut copied, mut base) = (local_start, Vec::new(), None);
        while start > log_start && base.is_none() {
            let (segment, is_whole) = self.segment_before(start, skips_tiered).await?;
            if is_whole {
                start = Offset(segment.end_offset.0 + 1);
                base = self.read_state(segment.clone(), log_start).await?;
            }
            if base.is_none() {
                copied.push((segment.clone(), start));
                (start, skips_tiered) = (segment.start_offset, false);
            }
        }
        let part = base.unwrap_or_else(|| RemotePart::new(start, start, &[], Vec::new()));
        self.restart(part, start).await?;
        tracing::info!(partition = %self.handle.name, %log_start, local_log_start = %start, "restarted the replica after its remote segments");
        for (segment, end) in copied.into_iter().rev() {
            self.copy(segment, end).await?;
        }
        Ok(())
    }

    /// A segment from which the log can reach `offset`, and whether all of it is on the leader's
    /// history. With `prefers_last`, the whole segment that reaches furthest.
    async fn segment_before(
        &mut self,
        offset: Offset,
        prefers_last: bool,
    ) -> Result<(Segment, bool), Error> {
        let Handle { core, storage, name, .. } = &self.handle;
        let last = Offset(offset.0 - 1);
        let mut candidates: Vec<Segment> = {
            let catalog = metadata::catalog(core, storage, name)?;
            let segments = catalog.finished_from(last);
            segments.take_while(|it| prefers_last || it.start_offset <= last).collect()
        };
        let mut partial = None;
        candidates.sort_by_key(|it| if prefers_last { -it.end_offset.0 } else { it.end_offset.0 });
        for segment in candidates.into_iter().take(CANDIDATES_MAX) {
            if self.leader_has(&segment, segment.end_offset).await? {
                return Ok((segment, true));
            }
            if partial.is_none() && self.leader_has(&segment, last).await? {
                partial = Some((segment, false));
            }
        }
        partial.ok_or(Error::NoSegment(last))
    }

    /// Whether the leader's log equals the segment up to `offset`.
    async fn leader_has(&mut self, segment: &Segment, offset: Offset) -> Result<bool, Error> {
        let entry = segment.epochs.iter().rfind(|entry| entry.start_offset <= offset);
        let Some(epoch) = entry.map(|entry| entry.epoch) else { return Ok(false) };
        if let Some(leader) = self.leader.as_ref().filter(|_| !self.ends.contains_key(&epoch)) {
            let own = self.handle.core.shared.node_id();
            let end = leader.end_of_epoch(own, &self.partition, epoch).await;
            self.ends.insert(epoch, end.map_err(Error::Leader)?);
        }
        Ok(self.ends.get(&epoch).copied().flatten() > Some(offset))
    }

    /// `None` if the segment was uploaded without its producer snapshot.
    async fn read_state(
        &self,
        segment: Segment,
        log_start: Offset,
    ) -> Result<Option<RemotePart>, Error> {
        let end = Offset(segment.end_offset.0 + 1);
        let cursor = Cursor::open(&self.handle, segment, end).await?;
        cursor
            .with_indexes(&self.handle, |indexes| {
                if indexes.producer_snapshot.is_empty() {
                    return Ok(None);
                }
                Ok(Some(RemotePart::new(log_start, end, &indexes.epochs()?, indexes.producers()?)))
            })
            .await
    }

    async fn restart(&mut self, part: RemotePart, start: Offset) -> Result<(), Error> {
        let (partition, core) = (self.follower()?, Rc::clone(&self.handle.core));
        match std::mem::take(&mut self.leads) {
            true => place::resign(&core, &partition, |it| it.restart_after_remote(part, start)),
            false => partition.replica.borrow_mut().restart_after_remote(part, start),
        }
        self.handle = Handle::of(&core, &partition).ok_or(Error::Cancelled)?;
        self.end = start;
        self.settle(partition).await
    }

    /// Appends the segment's batches below `end`.
    async fn copy(&mut self, segment: Segment, end: Offset) -> Result<(), Error> {
        if self.end >= end {
            return Ok(());
        }
        let mut cursor = Cursor::open(&self.handle, segment, end).await?;
        cursor.seek(&self.handle, self.end).await?;
        while let Some(batches) = cursor.next(&self.handle, COPIED_BYTES).await? {
            let partition = self.follower()?;
            for (header, bytes) in batches.iter() {
                let rejected =
                    || Error::Rejected(header.base_offset, header.partition_leader_epoch);
                let batch = partition::trusted_batch(bytes).map_err(|_| rejected())?;
                let mut replica = partition.replica.borrow_mut();
                let appended = replica.append_replicated(batch, self.handle.core.wall_clock());
                appended.map_err(|_| rejected())?;
                self.end = header.next_offset();
            }
            self.settle(partition).await?;
        }
        Ok(())
    }

    async fn settle(&self, partition: Rc<Partition>) -> Result<(), Error> {
        self.handle.core.partitions.mark_dirty(&self.handle.core, &partition);
        partition.settled().await.then_some(()).ok_or(Error::Cancelled)
    }

    async fn list_offset(&self, timestamp: i64) -> Result<Offset, Error> {
        let own = self.handle.core.shared.node_id();
        self.leader
            .as_ref()
            .ok_or(Error::Cancelled)?
            .list_offset(own, &self.partition, timestamp)
            .await
            .map_err(Error::Leader)
    }
}
