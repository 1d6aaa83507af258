//! Reads the partitions that a core leads, for the backup.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use controller::MetadataImage;
use futures_util::future::join_all;
use kelda_backup::Error;
use kelda_backup::copy::{Copier, Source};
use kelda_backup::metadata::Defaults;
use kelda_backup::positions::Positions;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::log::Log;

use super::backlog::{Backlog, Key};
use super::{CONCURRENT_COPIES, retained_since, schemas};
use crate::core::Core;
use crate::partition::{Partition, reader};
use crate::remote_log::{RemoteStorage, may_write};
use crate::runtime::background::Background;
use crate::runtime::clock::monotonic;
use crate::runtime::device::Priority;
use crate::runtime::tasks;

const CHUNK_BYTES: usize = 2 << 20;
const READ_BYTES: u32 = 1 << 20;
/// The partitions that are visited before the core serves requests again.
const STEP_PARTITIONS: usize = 1_024;
/// The idle copies of a core whose objects are checked in one visit of all partitions.
const CHECKS_MAX: usize = 8;
/// A worker leaves the rest of the backlog to the next round after this many failures.
const FAILURES_MAX: usize = 4;

type Term = (Key, LeaderEpoch);

/// The copies that one core writes.
#[derive(Debug, Default)]
pub(in crate::remote_log) struct Copies {
    copiers: RefCell<BTreeMap<Key, (LeaderEpoch, Copier)>>,
    backlog: RefCell<Backlog>,
    /// The copy whose objects were checked last.
    checked: Cell<Option<Key>>,
    /// Held during a step of the schemas, which two tasks copy.
    schemas: tokio::sync::Mutex<()>,
}

pub(super) fn open_partition(core: &Core, (topic, index): Key) -> Option<Rc<Partition>> {
    core.partitions.topic_by_id(topic)?.place(index).here().cloned()
}

/// `None` unless the replica leads.
fn term(partition: &Partition) -> Option<Term> {
    let replica = partition.replica.borrow();
    (replica.leads() && !replica.is_offline() && !replica.log().is_cutting())
        .then(|| ((partition.topic.id, partition.index), replica.leader_epoch()))
}

/// Returns the positions of the leaders that have changed since the survey at `last`, or with
/// `visits_all` of all leaders. The copied partitions among them wait for the next backup.
pub(super) async fn survey(
    core: &Core,
    image: &MetadataImage,
    last: Instant,
    visits_all: bool,
) -> Positions {
    let Copies { copiers, backlog, .. } = &core.remote_logs.copies;
    let mut partitions = core.partitions.take_changed();
    if visits_all {
        partitions = core.partitions.all();
        copiers.borrow_mut().retain(|key, _| open_partition(core, *key).is_some());
    }
    let partitions: Vec<_> = partitions.into_iter().map(|it| Rc::downgrade(&it)).collect();
    let (defaults, mut positions) =
        (Defaults::of(core.config(), image.configs()), Positions::default());
    for step in partitions.chunks(STEP_PARTITIONS) {
        for partition in step.iter().filter_map(Weak::upgrade) {
            let (topic, replica) = (&partition.topic, partition.replica.borrow());
            let Some((key, epoch)) = term(&partition) else {
                copiers.borrow_mut().remove(&(topic.id, partition.index));
                continue;
            };
            positions.insert(key, epoch, replica.log());
            let has_records = replica.log().high_watermark().0 > 0;
            if has_records && defaults.is_copied(image.configs(), &topic.name)
                || copiers.borrow().contains_key(&key)
            {
                backlog.borrow_mut().defer(key, last);
            }
        }
        tokio::task::yield_now().await;
    }
    positions
}

/// Has the next few copies compared with their objects, so that lost ones are replaced in time.
pub(super) fn request_checks(core: &Core) {
    let Copies { copiers, checked, .. } = &core.remote_logs.copies;
    let (mut copiers, after) = (copiers.borrow_mut(), checked.take());
    let next = copiers.iter_mut().filter(|(key, _)| Some(**key) > after).take(CHECKS_MAX);
    for (count, (key, (_, copier))) in (1..).zip(next) {
        copier.request_check();
        checked.set((count == CHECKS_MAX).then_some(*key));
    }
}

/// Gives the partitions of the backlog steps in turn, until the deadline. With `begins`, those that
/// have changed join it first. Returns the time of the oldest copy that is still incomplete. A failed
/// partition does not stop the others.
pub(super) async fn copy(
    core: &Rc<Core>,
    image: &MetadataImage,
    (deadline, begins): (Instant, bool),
) -> Result<Option<Instant>, Error> {
    let backlog = &core.remote_logs.copies.backlog;
    if begins {
        backlog.borrow_mut().admit_deferred();
    }
    let (defaults, next) =
        (Defaults::of(core.config(), image.configs()), || backlog.borrow_mut().pop());
    let work = async |_| {
        let mut failed = Vec::new();
        while let Some((key, time)) = next() {
            let Some(topic) = image.topics().by_id(key.0) else { continue };
            match step(core, key, defaults.is_copied(image.configs(), topic.name())).await {
                Ok(true) => {}
                Ok(false) => backlog.borrow_mut().push(key, time),
                Err(error) => failed.push((key, time, error)),
            }
            if monotonic() >= deadline || failed.len() == FAILURES_MAX {
                break;
            }
        }
        failed
    };
    let mut outcome = Ok(());
    for (key, time, error) in join_all((0..CONCURRENT_COPIES).map(work)).await.into_iter().flatten()
    {
        backlog.borrow_mut().push(key, time);
        outcome = outcome.and(Err(error));
    }
    outcome.map(|()| backlog.borrow().oldest())
}

/// Returns whether the partition needs no further step from this broker.
pub(super) async fn step(core: &Rc<Core>, key: Key, is_copied: bool) -> Result<bool, Error> {
    let storage = core.shared.remote_storage.as_ref().ok_or(Error::Cancelled)?;
    let copiers = &core.remote_logs.copies.copiers;
    // The other copies wait for the schemas while they hold their slots.
    let _turn = match schemas::key(core) == Some(key) {
        true => (Some(core.remote_logs.copies.schemas.lock().await), None),
        false => (None, Some(tasks::idle(storage.backup.slots.acquire()).await)),
    };
    let known = copiers.borrow_mut().remove(&key);
    let leader = open_partition(core, key).and_then(|it| Some((term(&it)?, Rc::downgrade(&it))));
    let Some((term, partition)) = leader else { return Ok(true) };
    let mut copier = known.filter(|(epoch, _)| *epoch == term.1).map(|(_, copier)| copier);
    let result = Leader { core, storage, partition, term, is_copied }.step(&mut copier).await;
    copiers.borrow_mut().extend(copier.map(|copier| (key, (term.1, copier))));
    result
}

/// A partition for as long as this broker leads it in one epoch and holds its lease.
struct Leader<'a> {
    core: &'a Rc<Core>,
    storage: &'a Arc<RemoteStorage>,
    partition: Weak<Partition>,
    term: Term,
    is_copied: bool,
}

impl Leader<'_> {
    async fn step(&self, slot: &mut Option<Copier>) -> Result<bool, Error> {
        self.with_log(|_| ())?;
        let (store, (key, epoch)) = (self.storage.store(), self.term);
        let copier = match slot {
            Some(copier) => copier,
            None => slot.insert(Copier::open(store, key, epoch, self.now()).await?),
        };
        copier.set_owner(&self.storage.backup.owner().ok_or(Error::Cancelled)?);
        if self.is_copied {
            return copier.step(self).await;
        }
        // The copy of a topic that has become tiered stays until its segments are uploaded.
        if self.with_log(|log| log.is_tiered() && log.remote_end() < copier.end_offset())? {
            return Ok(true);
        }
        copier.clear(self).await?;
        slot.take_if(|copier| copier.is_empty());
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
        let (backup, size) = (&self.storage.backup, chunk.len() as u64);
        backup.rate.take(size).await;
        backup.bytes.fetch_add(size, Ordering::Relaxed);
        Ok((chunk.into(), next))
    }

    fn now(&self) -> Timestamp {
        self.core.wall_clock()
    }

    fn retained_since(&self) -> Timestamp {
        retained_since(self.core, self.storage).unwrap_or(Timestamp(i64::MAX))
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
