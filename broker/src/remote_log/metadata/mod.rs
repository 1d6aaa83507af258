//! This broker's view of `__remote_log_metadata`: a catalog for each partition that it describes.
//!
//! A partition of the topic is read only when a replica on this broker needs it, and then from where
//! the last read ended. A writer reads its own records back, so the log's order decides every race.

mod snapshot;
mod topic;
mod trim;
mod trimmer;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use kelda_tiered::record::{TOPIC, partition_for};
use kelda_tiered::{Catalog, Record, TopicIdPartition};
use protocol_compat::ErrorCode;
use protocol_compat::batch;
use protocol_compat::ids::{Offset, PartitionIndex, TopicId};

pub(super) use self::trimmer::Trimmer;
use super::error::Error;
use super::{RemoteStorage, lock};
use crate::core::Core;
use crate::partition_client::{self, Position, TailEvent, TopicTail};
use crate::runtime::clock::monotonic;

/// A snapshot is written after this many records, or after a quarter of its size if that is more.
const SNAPSHOT_RECORDS_MIN: usize = 1_000;

type Catalogs = BTreeMap<(TopicId, PartitionIndex), Arc<Catalog>>;

#[derive(Debug, Default)]
pub(super) struct Metadata {
    shards: Mutex<BTreeMap<PartitionIndex, Arc<Shard>>>,
    /// Held while the topic is created. Holds whether a failure was explained.
    creation: tokio::sync::Mutex<bool>,
}

/// One partition of the topic.
#[derive(Debug)]
pub(super) struct Shard {
    topic_id: TopicId,
    index: PartitionIndex,
    /// A catalog is copied if it changes while a reader or a snapshot holds it.
    catalogs: Mutex<Catalogs>,
    is_loaded: AtomicBool,
    /// The reads that have started.
    rounds: AtomicU64,
    reader: tokio::sync::Mutex<Reader>,
    is_saving: AtomicBool,
    /// When the last read ended, if it succeeded.
    synced_at: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct Reader {
    /// `None` until the snapshot was read.
    tail: Option<TopicTail>,
    unsaved_records: usize,
    /// The number and the result of the last complete read.
    last_round: Option<(u64, Result<(), ErrorCode>)>,
}

impl Metadata {
    /// `None` if the topic does not exist.
    fn shard_of(&self, core: &Core, name: &TopicIdPartition) -> Option<Arc<Shard>> {
        let image = core.image();
        let topic = image.topics().by_name(TOPIC)?;
        let count = i32::try_from(topic.partition_count()).ok().filter(|count| *count > 0)?;
        Some(self.shard(topic.id(), partition_for(name.topic_id, name.partition, count)))
    }

    pub(super) fn shard(&self, topic_id: TopicId, index: PartitionIndex) -> Arc<Shard> {
        let mut shards = lock(&self.shards);
        if let Some(shard) = shards.get(&index).filter(|shard| shard.topic_id == topic_id) {
            return Arc::clone(shard);
        }
        let (catalogs, is_loaded, rounds, reader, is_saving, synced_at) = Default::default();
        let shard =
            Shard { topic_id, index, catalogs, is_loaded, rounds, reader, is_saving, synced_at };
        let shard = Arc::new(shard);
        shards.insert(index, Arc::clone(&shard));
        shard
    }

    async fn existing_shard(
        &self,
        core: &Rc<Core>,
        storage: &RemoteStorage,
        name: &TopicIdPartition,
    ) -> Result<Arc<Shard>, Error> {
        if self.shard_of(core, name).is_none() {
            let mut is_explained = self.creation.lock().await;
            if self.shard_of(core, name).is_none() {
                let created = topic::create(core, &storage.config(), &mut is_explained).await;
                created.map_err(Error::Metadata)?;
            }
        }
        self.shard_of(core, name).ok_or(Error::Metadata(ErrorCode::UnknownTopicOrPartition))
    }
}

/// Whether the topic exists.
pub(super) fn exists(core: &Core) -> bool {
    core.image().topics().by_name(TOPIC).is_some()
}

/// The remote segments of a partition as of the last read. The caller must drop the catalog before
/// it waits. Fails until the metadata was read once.
pub(super) fn catalog(
    core: &Core,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
) -> Result<Arc<Catalog>, Error> {
    let not_loaded = Error::Metadata(ErrorCode::ReplicaNotAvailable);
    let Some(shard) = storage.metadata.shard_of(core, name) else { return Err(not_loaded) };
    let catalogs = lock(&shard.catalogs);
    if !shard.is_loaded.load(Ordering::SeqCst) {
        return Err(not_loaded);
    }
    let known = catalogs.get(&(name.topic_id, name.partition)).cloned();
    Ok(known.unwrap_or_else(|| Arc::new(Catalog::new(name.clone()))))
}

/// Reads every record about a partition that was committed before the call. Creates the topic.
pub(super) async fn sync(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
) -> Result<(), Error> {
    storage.metadata.existing_shard(core, storage, name).await?.sync(core).await
}

/// As [`sync`], unless the records were read within half of the task interval. The requests of
/// periodic checks therefore do not grow with the number of replicas.
pub(super) async fn refresh(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
) -> Result<(), Error> {
    let shard = storage.metadata.existing_shard(core, storage, name).await?;
    let synced_at = *lock(&shard.synced_at);
    let age = synced_at.map(|it| monotonic().saturating_duration_since(it));
    if age.is_some_and(|age| age < storage.config().task_interval / 2) {
        return Ok(());
    }
    shard.sync(core).await
}

/// Whether the last read of a partition's records failed.
pub(super) fn is_stale(core: &Core, name: &TopicIdPartition) -> bool {
    let shard = core.shared.remote_storage.as_ref().and_then(|it| it.metadata.shard_of(core, name));
    shard.is_some_and(|shard| lock(&shard.synced_at).is_none())
}

/// Commits records about a partition, and reads them back. After an error they may be committed.
pub(super) async fn append(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
    records: &[Record],
) -> Result<(), Error> {
    if records.is_empty() {
        return Ok(());
    }
    let shard = storage.metadata.existing_shard(core, storage, name).await?;
    let values: Vec<Bytes> = records.iter().map(Record::encode).collect();
    let last = topic::append(core, shard.index, &values).await.map_err(Error::Metadata)?;
    shard.sync(core).await?;
    // A new leader's high watermark can lag behind what its predecessor committed.
    match &shard.reader.lock().await.tail {
        Some(tail) if tail.position.offset > last => Ok(()),
        _ => Err(Error::Metadata(ErrorCode::OffsetNotAvailable)),
    }
}

impl Shard {
    /// Reads up to the high watermark. Calls that wait together share one read.
    pub(super) async fn sync(self: &Arc<Self>, core: &Rc<Core>) -> Result<(), Error> {
        let earlier = self.rounds.load(Ordering::SeqCst);
        let mut reader = self.reader.lock().await;
        if let Some((_, result)) = reader.last_round.filter(|(round, _)| *round > earlier) {
            return result.map_err(Error::Metadata);
        }
        let round = self.rounds.fetch_add(1, Ordering::SeqCst) + 1;
        let result = Box::pin(self.read(core, &mut reader)).await;
        reader.last_round = Some((round, result));
        *lock(&self.synced_at) = result.is_ok().then(monotonic);
        self.save_if_due(core, &mut reader);
        result.map_err(Error::Metadata)
    }

    /// The caller must drop the catalogs before it waits.
    pub(super) fn catalogs(&self) -> Vec<Arc<Catalog>> {
        lock(&self.catalogs).values().cloned().collect()
    }

    /// Drops the empty catalogs of deleted topics, and returns the partitions of the others.
    pub(super) fn sweep(&self, deleted: &BTreeSet<TopicId>) -> Vec<TopicIdPartition> {
        let (mut catalogs, mut left) = (lock(&self.catalogs), Vec::new());
        let range =
            |id: &TopicId| (*id, PartitionIndex(i32::MIN))..=(*id, PartitionIndex(i32::MAX));
        let keys: Vec<_> = if catalogs.len() < deleted.len() {
            catalogs.keys().filter(|(id, _)| deleted.contains(id)).copied().collect()
        } else {
            deleted.iter().flat_map(|id| catalogs.range(range(id))).map(|(key, _)| *key).collect()
        };
        for key in keys {
            if catalogs[&key].is_empty() {
                catalogs.remove(&key);
            } else {
                left.push(catalogs[&key].partition().clone());
            }
        }
        left
    }

    async fn read(&self, core: &Rc<Core>, reader: &mut Reader) -> Result<(), ErrorCode> {
        let tail = match &mut reader.tail {
            Some(tail) => tail,
            unread => {
                let (position, catalogs) = snapshot::read(core, self.topic_id, self.index).await;
                *lock(&self.catalogs) = catalogs;
                unread.insert(TopicTail { position })
            }
        };
        let fetch = |position| partition_client::fetch(core, (TOPIC, self.index), position);
        tail.read_to_end(fetch, |event| match event {
            TailEvent::Records(records, _) => reader.unsaved_records += self.apply(records),
            TailEvent::Gap(gap) if gap.start > Offset(0) => {
                tracing::warn!(partition = %self.index, from = %gap.start, to = %gap.end, "records of {TOPIC} were deleted before this broker read them");
                // The gap may hide the deletion of any known segment. Trimming leaves every record
                // of the other segments, so the rest of the log rebuilds the catalogs.
                self.clear();
            }
            TailEvent::Gap(_) => {}
            TailEvent::Truncated(offset) => {
                tracing::warn!(partition = %self.index, %offset, "{TOPIC} was truncated: reading it from the start");
                self.clear();
            }
        })
        .await?;
        self.is_loaded.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn clear(&self) {
        let mut catalogs = lock(&self.catalogs);
        self.is_loaded.store(false, Ordering::SeqCst);
        catalogs.clear();
    }

    /// Returns the number of records. Clients can write to the topic, so an invalid one is skipped.
    fn apply(&self, records: impl Iterator<Item = batch::Record>) -> usize {
        let (mut catalogs, mut count, mut invalid) = (lock(&self.catalogs), 0, None);
        for record in records {
            count += 1;
            match Record::decode(record.value.as_deref().unwrap_or_default()) {
                Ok(record) => {
                    let name = &record.partition;
                    let catalog = catalogs.entry((name.topic_id, name.partition));
                    let catalog = catalog.or_insert_with(|| Arc::new(Catalog::new(name.clone())));
                    Arc::make_mut(catalog).apply(&record);
                }
                Err(error) => invalid = Some((record.offset, error)),
            }
        }
        if let Some((offset, error)) = invalid {
            tracing::warn!(partition = %self.index, %offset, %error, "skipped an invalid record of {TOPIC}");
        }
        count
    }

    fn save_if_due(self: &Arc<Self>, core: &Core, reader: &mut Reader) {
        let Some(TopicTail { position }) = reader.tail else { return };
        if reader.unsaved_records < SNAPSHOT_RECORDS_MIN {
            return;
        }
        let catalogs = lock(&self.catalogs);
        let size = catalogs.values().map(|catalog| catalog.count() + 1).sum::<usize>();
        if reader.unsaved_records < size / 4 || self.is_saving.swap(true, Ordering::SeqCst) {
            return;
        }
        reader.unsaved_records = 0;
        let (shard, catalogs) = (Arc::clone(self), catalogs.clone());
        let (fs, path) = (Arc::clone(&core.shared.fs), snapshot::path(core, self.index));
        core.shared.pool.spawn_long(move || {
            if let Err(error) = snapshot::write(&*fs, &path, shard.topic_id, position, catalogs) {
                tracing::warn!(path = %path.display(), %error, "failed to write a snapshot of the remote log metadata");
            }
            shard.is_saving.store(false, Ordering::SeqCst);
        });
    }
}
