//! Reads the partitions that a core leads, for the backup.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use controller::MetadataImage;
use futures_util::{StreamExt, stream};
use kelda_backup::Error;
use kelda_backup::copy::{Copier, Source};
use kelda_backup::metadata::Defaults;
use kelda_backup::positions::Positions;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use storage::log::{Log, LogSlice};

use super::CONCURRENT_COPIES;
use crate::core::Core;
use crate::partition::{Partition, reader};
use crate::remote_log::{RemoteStorage, may_write};
use crate::runtime::clock::monotonic;

const CHUNK_BYTES: usize = 2 << 20;
const READ_BYTES: u32 = 1 << 20;
/// The partitions that are visited before the core serves requests again.
const STEP_PARTITIONS: usize = 1_024;

type Term = ((TopicId, PartitionIndex), LeaderEpoch);

/// The copies that one core writes.
pub(super) type Copiers = BTreeMap<Term, Copier>;

/// `None` unless the replica leads.
fn term(partition: &Partition) -> Option<Term> {
    let replica = partition.replica.borrow();
    (replica.leads() && !replica.is_offline() && !replica.log().is_cutting())
        .then(|| ((partition.topic.id, partition.index), replica.leader_epoch()))
}

async fn each_leader(core: &Core, mut visit: impl FnMut(&Rc<Partition>, Term, &Log)) {
    let all: Vec<_> = core.partitions.all().iter().map(Rc::downgrade).collect();
    for step in all.chunks(STEP_PARTITIONS) {
        for partition in step.iter().filter_map(Weak::upgrade) {
            if let Some(term) = term(&partition) {
                visit(&partition, term, partition.replica.borrow().log());
            }
        }
        tokio::task::yield_now().await;
    }
}

pub(super) async fn positions(core: Rc<Core>) -> Positions {
    let mut positions = Positions::default();
    each_leader(&core, |_, (key, epoch), log| positions.insert(key, epoch, log)).await;
    positions
}

/// Gives each compacted partition of `image` one step, and further steps until the deadline. Returns
/// whether all copies are complete. A failed partition does not stop the others.
pub(super) async fn copy_all(
    core: &Rc<Core>,
    image: &MetadataImage,
    copiers: &mut Copiers,
    deadline: Instant,
) -> Result<bool, Error> {
    let storage = core.shared.remote_storage.as_deref().ok_or(Error::Cancelled)?;
    let (defaults, mut pending) = (Defaults::of(core.config(), image.configs()), Vec::new());
    each_leader(core, |partition, term, log| {
        let (topic, copier) = (&partition.topic, copiers.remove(&term));
        let is_copied = defaults.is_copied(image.configs(), &topic.name);
        let has_work = copier.is_some() || is_copied && log.high_watermark().0 > 0;
        if has_work && image.topics().by_id(topic.id).is_some() {
            let partition = Rc::downgrade(partition);
            pending.push((Leader { core, storage, partition, term, is_copied }, copier));
        }
    })
    .await;
    copiers.clear();
    let mut outcome = Ok(true);
    while !pending.is_empty() {
        let steps = stream::iter(std::mem::take(&mut pending))
            .map(async |(leader, mut copier)| (leader.step(&mut copier).await, leader, copier));
        let results: Vec<_> = steps.buffer_unordered(CONCURRENT_COPIES).collect().await;
        for (result, leader, copier) in results {
            if matches!(result, Ok(false)) && monotonic() < deadline {
                pending.push((leader, copier));
            } else {
                copiers.extend(copier.map(|copier| (leader.term, copier)));
                outcome = outcome.and_then(|all| Ok(result? && all));
            }
        }
    }
    outcome
}

/// A partition for as long as this broker leads it in one epoch and holds its lease.
struct Leader<'a> {
    core: &'a Rc<Core>,
    storage: &'a RemoteStorage,
    partition: Weak<Partition>,
    term: Term,
    is_copied: bool,
}

impl Leader<'_> {
    async fn step(&self, slot: &mut Option<Copier>) -> Result<bool, Error> {
        let _permit = self.storage.backup.slots.acquire().await;
        self.with_log(|_| ())?;
        let (store, (key, epoch)) = (self.storage.store(), self.term);
        let copier = match slot {
            Some(copier) => copier,
            None => slot.insert(Copier::open(store, key, epoch, self.now()).await?),
        };
        if self.is_copied {
            return copier.step(self).await;
        }
        copier.clear(self).await?;
        *slot = None;
        Ok(true)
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

    async fn read(&self, from: Offset) -> Result<(Bytes, Offset), Error> {
        let (end, removed) =
            self.with_log(|log| (log.high_watermark(), log.removed_deletes().count))?;
        let (mut chunk, mut next) = (Vec::new(), from);
        while next < end && chunk.len() < CHUNK_BYTES {
            let read = |it: &Partition| {
                it.replica.borrow_mut().log_mut().read(next, READ_BYTES, end, true)
            };
            let slice = reader::read(self.core, &self.partition, read).await;
            let slice = slice.map_err(|_| self.unreadable(next))?;
            // A chunk must not have a record whose tombstone or marker was removed during the read.
            if next > from && self.with_log(|log| log.removed_deletes().count)? != removed {
                return Err(Error::Cancelled);
            }
            if slice.len == 0 {
                next = end;
                break;
            }
            let appended =
                self.core.shared.pool.call_long(move || append(chunk, &slice, end)).await;
            (chunk, next) = appended.ok().flatten().ok_or_else(|| self.unreadable(next))?;
        }
        let (backup, size) = (&self.storage.backup, chunk.len() as u64);
        backup.rate.take(size).await;
        backup.bytes.fetch_add(size, Ordering::Relaxed);
        Ok((chunk.into(), next))
    }

    fn now(&self) -> Timestamp {
        self.core.wall_clock()
    }
}

/// Appends the whole batches of a slice, and returns the offset after them. Blocks.
fn append(mut chunk: Vec<u8>, slice: &LogSlice, end: Offset) -> Option<(Vec<u8>, Offset)> {
    let (mut bytes, mut next) = (vec![0; slice.len as usize], None);
    let count = slice.file.read_at(&mut bytes, slice.pos).ok()?;
    for batch in BatchIter::new(&bytes[..count]) {
        let batch = batch.ok().filter(|batch| batch.header.crc_matches(batch.bytes))?;
        if batch.header.base_offset >= end {
            return Some((chunk, next.unwrap_or(end)));
        }
        chunk.extend_from_slice(batch.bytes);
        next = Some(batch.header.next_offset());
    }
    Some((chunk, next?))
}
