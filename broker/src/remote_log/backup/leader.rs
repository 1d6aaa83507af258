//! One step of a partition's copy.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kelda_backup::Error;
use kelda_backup::copy::{Copier, Source};
use kelda_backup::packs::Packer;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::log::Log;

use super::backlog::Key;
use super::{held_since, schemas};
use crate::core::Core;
use crate::partition::{Partition, reader};
use crate::remote_log::{RemoteStorage, may_write};
use crate::runtime::background::Background;
use crate::runtime::device::Priority;

const CHUNK_BYTES: usize = 2 << 20;
const READ_BYTES: u32 = 1 << 20;
/// Compaction renews a copy at most once in the backup's retention, and in this many intervals.
const RENEWAL_INTERVALS: u32 = 30;

pub(super) type Term = (Key, LeaderEpoch);

/// `None` unless the replica leads.
pub(super) fn term(partition: &Partition) -> Option<Term> {
    let replica = partition.replica.borrow();
    (replica.leads() && !replica.is_offline() && !replica.log().is_cutting())
        .then(|| ((partition.topic.id, partition.index), replica.leader_epoch()))
}

/// A partition for as long as this broker leads it in one epoch and holds its lease.
pub(super) struct Leader<'a> {
    pub(super) core: &'a Rc<Core>,
    pub(super) storage: &'a Arc<RemoteStorage>,
    pub(super) partition: Weak<Partition>,
    pub(super) term: Term,
    /// The end of the partition in the cut that the backup is to have.
    pub(super) target: Option<Offset>,
    /// The uploads lack records that others below this offset have replaced.
    pub(super) compacted_by: Cell<Offset>,
}

/// What a step does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Task {
    pub(super) copies: bool,
    pub(super) may_pack: bool,
    /// The partition has to leave the packs, or may have a copy that nothing needs.
    pub(super) is_due: bool,
}

impl Leader<'_> {
    /// Returns whether the partition needs no further step in this backup.
    pub(super) async fn step(
        &self,
        slot: &mut Option<Copier>,
        packer: &Packer,
        task: Task,
    ) -> Result<bool, Error> {
        // The partition's first record may have arrived after the cut.
        let has_records = self.with_log(|log| self.end(log).0 > 0)?;
        let (store, (key, epoch)) = (self.storage.store(), self.term);
        let copier = match slot {
            Some(copier) => copier,
            None if !(task.copies && has_records || task.is_due) => return Ok(true),
            None => slot.insert(Copier::open(store, key, epoch, self.now()).await?),
        };
        copier.set_owner(&self.storage.backup.owner().ok_or(Error::Cancelled)?);
        if task.is_due {
            copier.request_flush();
        }
        let awaits_segments = |log: &Log| log.is_tiered() && log.remote_end() < copier.end_offset();
        let result = if task.copies {
            copier.advance(self, packer, task.may_pack).await
        } else if self.with_log(awaits_segments)? {
            Ok(true)
        } else {
            copier.remove(self, packer).await.map(|()| true)
        };
        slot.take_if(|copier| copier.is_stale());
        result
    }

    fn unreadable(&self, offset: Offset) -> Error {
        let describe =
            |log: &Log| format!("cannot read {} at offset {offset}", log.dir().display());
        self.with_log(describe).map_or(Error::Cancelled, Error::Failed)
    }
}

impl Source for Leader<'_> {
    fn with_log<T>(&self, read: impl FnOnce(&Log) -> T) -> Result<T, Error> {
        let partition = self.partition.upgrade().filter(|it| term(it) == Some(self.term));
        let partition = partition.filter(|_| may_write(self.core)).ok_or(Error::Cancelled)?;
        let replica = partition.replica.borrow();
        Ok(read(replica.log()))
    }

    fn end(&self, log: &Log) -> Offset {
        // The cleaner may have replaced records with later ones than the target.
        let is_cleanable =
            |it: Offset| log.config().cleanup_policy.compact && it < log.compaction_horizon();
        let target = self.target.filter(|it| !is_cleanable(*it));
        target.unwrap_or(Offset(i64::MAX)).min(log.high_watermark())
    }

    async fn read(&self, from: Offset) -> Result<(Bytes, Offset), Error> {
        let (end, committed, removed) = self
            .with_log(|log| (self.end(log), log.high_watermark(), log.removed_deletes().count))?;
        let (mut chunk, mut next) = (Vec::new(), from);
        while next < end && chunk.len() < CHUNK_BYTES {
            let read = |it: &Partition| {
                it.replica.borrow_mut().log_mut().read(next, READ_BYTES, committed, true)
            };
            let bytes =
                reader::read_bytes(self.core, &self.partition, Some(Priority::Maintenance), read);
            let bytes = bytes.await.map_err(|_| self.unreadable(next))?;
            // A chunk must not have a record whose tombstone or marker was removed during the read.
            if next > from && self.with_log(|log| log.removed_deletes().count)? != removed {
                return Err(Error::Cancelled);
            }
            if bytes.is_empty() {
                next = end;
                break;
            }
            let appended = self
                .core
                .shared
                .pool
                .call_in(Background::Transfer, move || append(chunk, &bytes, end))
                .await;
            (chunk, next) = appended.ok().flatten().ok_or_else(|| self.unreadable(next))?;
        }
        self.storage.backup.rate.take(chunk.len() as u64).await;
        Ok((chunk.into(), next))
    }

    fn note_upload(&self, bytes: usize, compacted_by: Offset) {
        self.compacted_by.set(self.compacted_by.get().max(compacted_by));
        self.storage.backup.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn now(&self) -> Timestamp {
        self.core.wall_clock()
    }

    fn retained_since(&self) -> Timestamp {
        held_since(self.core, self.storage)
    }

    fn renews_before(&self) -> Timestamp {
        let config = self.storage.config();
        let least = config.backup_interval.unwrap_or_default().saturating_mul(RENEWAL_INTERVALS);
        let least_ms = i64::try_from(least.as_millis()).unwrap_or(i64::MAX);
        Timestamp(self.now().0.saturating_sub(config.backup_retention_ms.max(least_ms)))
    }

    async fn await_dependencies(&self) {
        if schemas::key(self.core) != Some(self.term.0) {
            schemas::await_stored(self.core, self.storage).await;
        }
    }
}

/// Appends the intact batches below `end`, and returns the offset after them.
fn append(mut chunk: Vec<u8>, bytes: &[u8], end: Offset) -> Option<(Vec<u8>, Offset)> {
    let mut next = None;
    for batch in BatchIter::new(bytes) {
        let batch = batch.ok().filter(|batch| batch.header.crc_matches(batch.bytes))?;
        if batch.header.base_offset >= end {
            return Some((chunk, next.unwrap_or(end)));
        }
        chunk.extend_from_slice(batch.bytes);
        next = Some(batch.header.next_offset());
    }
    Some((chunk, next?))
}
