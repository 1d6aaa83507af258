//! The incremental copy of a partition that is not tiered, which its leader writes.
//!
//! Objects are named `LEADEREPOCH-SEQUENCE` and never change. A `.chunk` holds record batches, and the
//! highest `.index` lists the chunks with their checksums. A leader deletes an object only after it has
//! written an index without it, and has then seen no object of a later leader. A new leader writes a
//! `.fence` before it reads the index, so its predecessor deletes no chunk that it takes over.

mod chain;
mod contents;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kelda_objects::{Object, PutMode, Store};
use protocol_compat::batch::crc32c;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use storage::log::Log;

pub(crate) use self::chain::Chunk;
use self::chain::{Chain, Index};
pub(crate) use self::contents::{Contents, Transactions};
use crate::owner::Owner;
use crate::{Error, format, intact};

/// The chunks that a chain gains in one step, so that a large partition does not delay the others.
const STEP_CHUNKS: usize = 16;
/// The keys that one listing request returns.
const PAGE_KEYS: usize = 1_000;
const INDEX: &str = ".index";
const CHUNK: &str = ".chunk";

/// The log of a leader in one epoch. Both reads fail once the broker may not copy it any more.
pub trait Source {
    /// Inspects the log.
    ///
    /// # Errors
    /// [`Error::Cancelled`].
    fn with_log<T>(&self, read: impl FnOnce(&Log) -> T) -> Result<T, Error>;

    /// Reads one chunk of verified batches below the high watermark, and the offset after them.
    fn read(&self, from: Offset) -> impl Future<Output = Result<(Bytes, Offset), Error>>;

    /// The wall clock.
    fn now(&self) -> Timestamp;

    /// The time of the oldest state that must stay restorable.
    fn retained_since(&self) -> Timestamp {
        self.now()
    }

    /// Waits until the bucket has what the records that were read so far depend on.
    fn await_dependencies(&self) -> impl Future<Output = ()> {
        std::future::ready(())
    }
}

pub(crate) fn directory(store: &Store, topic: TopicId, index: PartitionIndex) -> String {
    format::key(store, &format!("logs/{topic}/{index}/"))
}

/// The newest intact index among a partition's objects.
pub(crate) async fn read_index(
    store: &Store,
    objects: &[Object],
    damage: &mut Vec<String>,
) -> Result<Index, Error> {
    for object in objects.iter().rev().filter(|it| it.key.ends_with(INDEX)) {
        if let Some(index) = intact(format::get(store, &object.key).await, damage)? {
            return Ok(index);
        }
    }
    let chunk = objects.iter().find(|it| it.key.ends_with(CHUNK));
    damage.extend(chunk.map(|it| format!("object {} has no intact index", it.key)));
    Ok(Index::default())
}

pub(crate) async fn read_chunk(
    store: &Store,
    directory: &str,
    chunk: &Chunk,
) -> Result<Bytes, Error> {
    let key = format!("{directory}{}", chunk.name);
    let bytes = store.get(&key, None).await?;
    if crc32c(&bytes).cast_signed() != chunk.crc {
        return Err(Error::damaged(&key, "wrong checksum"));
    }
    Ok(bytes)
}

/// The offset up to which a restore of the owner's timeline would have a partition's records.
///
/// # Errors
/// A request failed.
pub async fn end_offset(
    store: &Store,
    partition: (TopicId, PartitionIndex),
    owner: &Owner,
) -> Result<Offset, Error> {
    end_offset_on(store, partition, owner.0.branch).await
}

pub(crate) async fn end_offset_on(
    store: &Store,
    (topic, index): (TopicId, PartitionIndex),
    branch: i32,
) -> Result<Offset, Error> {
    let objects = store.list(&directory(store, topic, index)).await?;
    let index = read_index(store, &objects, &mut Vec::new()).await?;
    Ok(index.chain_at(None, branch).map_or(Offset(0), |chain| chain.end))
}

/// Deletes the copies of deleted topics at once. The caller has saved metadata without them.
///
/// # Errors
/// A request failed.
pub async fn delete_topics(store: &Store, deleted: &BTreeSet<TopicId>) -> Result<(), Error> {
    let (prefix, mut token) = (format::key(store, "logs/"), None);
    let topic = |key: &str| key.strip_prefix(&prefix)?.split('/').next()?.parse().ok();
    loop {
        let page = store.list_page(&prefix, token).await?;
        let keys = page.objects.iter().map(|it| &it.key);
        let keys = keys.filter(|key| topic(key).is_some_and(|id| deleted.contains(&id)));
        store.delete(&Vec::from_iter(keys)).await?;
        token = page.next;
        if token.is_none() {
            return Ok(());
        }
    }
}

/// A leader's view of its partition's copy. A failed call can be repeated.
#[derive(Debug)]
pub struct Copier {
    store: Store,
    directory: String,
    epoch: LeaderEpoch,
    sequence: i64,
    index: Index,
    is_saved: bool,
    /// The saves until the objects are listed again. A large copy needs several requests for that.
    unlisted_saves: usize,
    /// The owner's generation, and the one that began its timeline.
    generation: i32,
    branch: i32,
    removals: Option<u64>,
}

impl Copier {
    /// Takes the copy over from earlier leaders.
    ///
    /// # Errors
    /// A request failed.
    pub async fn open(
        store: &Store,
        (topic, partition): (TopicId, PartitionIndex),
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let mut copier = Self {
            store: store.clone(),
            directory: directory(store, topic, partition),
            epoch,
            // A put of an earlier process may still arrive.
            sequence: now.0.max(0).saturating_mul(1_000),
            index: Index::default(),
            is_saved: false,
            unlisted_saves: 0,
            generation: 0,
            branch: 0,
            removals: None,
        };
        copier.put(".fence", format::encode(&epoch)).await?;
        let objects = store.list(&copier.directory).await?;
        let used = objects.iter().filter_map(|it| format::numbers(&it.key));
        copier.sequence = used.fold(copier.sequence, |highest, it| highest.max(it.1));
        copier.index = read_index(store, &objects, &mut Vec::new()).await?;
        if objects.iter().all(|it| !it.key.ends_with(INDEX) && !it.key.ends_with(CHUNK)) {
            // A chunk without any index counts as damage.
            copier.put(INDEX, format::encode(&copier.index)).await?;
        }
        Ok(copier)
    }

    /// Names the owner for which the next steps write.
    pub fn set_owner(&mut self, owner: &Owner) {
        (self.generation, self.branch) = (owner.0.generation, owner.0.branch);
    }

    /// Makes the next step compare the objects with the index, even if the log has not changed.
    pub fn request_check(&mut self) {
        (self.is_saved, self.unlisted_saves) = (false, 0);
    }

    /// The offset up to which a restore would have the records.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.index.chains.first().map_or(Offset(0), |chain| chain.end)
    }

    /// Whether the index lists no chunk, not even for an earlier state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.index.chains.iter().chain(&self.index.retired).all(|it| it.chunks.is_empty())
    }

    /// Copies a bounded part of the log. Returns whether no work is left.
    ///
    /// # Errors
    /// A request or a read failed.
    pub async fn step(&mut self, source: &impl Source) -> Result<bool, Error> {
        let now = source.now();
        self.close_outdated(source)?;
        let target = source.with_log(|log| {
            let chains = &mut self.index.chains;
            chains.truncate(if chains.get(1).is_some_and(|it| it.is_closed) { 1 } else { 2 });
            if chains.len() < 2 && chains.iter().all(|it| it.is_closed || it.is_wasteful(log)) {
                chains.push(Chain { generation: self.generation, ..Chain::new(log, now) });
            }
            log.high_watermark()
        })?;
        let is_complete = |chain: &Chain| !chain.is_closed && chain.end >= target;
        for at in 0..self.index.chains.len() {
            self.extend(source, at, target).await?;
            if is_complete(&self.index.chains[at]) {
                self.index.chains[at].synced = now;
            }
        }
        if self.index.chains.get(1).is_some_and(is_complete) {
            self.index.retire_first(source.now());
            self.is_saved = false;
        }
        self.expire_and_save(source).await?;
        Ok(self.index.chains.iter().all(is_complete))
    }

    /// Deletes the chunks of a partition that is no longer copied, unless a state needs them.
    ///
    /// # Errors
    /// A request failed.
    pub async fn clear(&mut self, source: &impl Source) -> Result<(), Error> {
        self.index.chains.truncate(1);
        if !self.index.chains.is_empty() {
            self.index.retire_first(source.now());
            self.is_saved = false;
        }
        self.expire_and_save(source).await
    }

    async fn expire_and_save(&mut self, source: &impl Source) -> Result<(), Error> {
        let (log_start, now) = (source.with_log(Log::log_start_offset)?, source.now());
        self.is_saved &= !self.index.expire(log_start, now, source.retained_since());
        if self.is_saved { Ok(()) } else { self.save(source).await }
    }

    fn close_outdated(&mut self, source: &impl Source) -> Result<(), Error> {
        source.with_log(|log| {
            for chain in &mut self.index.chains {
                if chain.is_ahead_of(log) {
                    chain.has_lost_records = chain.generation >= self.branch;
                } else if !chain.has_lost_records && chain.generation < self.generation {
                    (chain.generation, self.is_saved) = (self.generation, false);
                }
                chain.is_closed = !chain.continues(log, self.removals, source.now());
            }
            self.removals = Some(log.removed_deletes().count);
        })
    }

    async fn extend(
        &mut self,
        source: &impl Source,
        at: usize,
        target: Offset,
    ) -> Result<(), Error> {
        for _ in 0..STEP_CHUNKS {
            let Chain { end: start, is_closed, .. } = self.index.chains[at];
            if is_closed || start >= target {
                break;
            }
            let (bytes, end) = source.read(start).await?;
            self.close_outdated(source)?;
            if self.index.chains[at].is_closed {
                break;
            }
            let epoch = source.with_log(|log| log.leader_epoch_at(Offset(end.0 - 1)))?;
            let (size, crc) = (bytes.len() as i64, crc32c(&bytes).cast_signed());
            let mut open = self.index.chains[at].open.clone();
            let contents = open.as_mut().map(|it| Contents::scan(&bytes, start..end, it));
            let contents = contents.transpose()?;
            let name = self.put(CHUNK, bytes).await?;
            let chain = &mut self.index.chains[at];
            let (time, expired) = (source.now(), Timestamp(0));
            chain.chunks.push(Chunk { name, start, end, size, crc, time, expired, contents });
            (chain.end, chain.epoch, chain.open, self.is_saved) = (end, epoch, open, false);
        }
        Ok(())
    }

    async fn put(&mut self, extension: &str, bytes: Bytes) -> Result<String, Error> {
        self.sequence = self.sequence.saturating_add(1);
        let name = format!("{:010}-{:020}{extension}", self.epoch.0, self.sequence);
        self.store.put(&format!("{}{name}", self.directory), bytes, PutMode::Overwrite).await?;
        Ok(name)
    }

    /// Writes the index, closes chains that have lost an object, and deletes unused objects.
    async fn save(&mut self, source: &impl Source) -> Result<(), Error> {
        source.await_dependencies().await;
        self.put(INDEX, format::encode(&self.index)).await?;
        if let Some(left) = self.unlisted_saves.checked_sub(1) {
            (self.unlisted_saves, self.is_saved) = (left, true);
            return Ok(());
        }
        let mut unused = BTreeMap::new();
        for object in self.store.list(&self.directory).await? {
            let Some((epoch, _)) = format::numbers(&object.key) else { continue };
            if epoch > self.epoch.0 {
                return Err(Error::Failed(format!(
                    "object {} has a later leader epoch",
                    object.key
                )));
            }
            unused.insert(object.key, object.size);
        }
        self.unlisted_saves = unused.len() / PAGE_KEYS;
        for chain in self.index.chains.iter_mut().chain(&mut self.index.retired) {
            for chunk in &chain.chunks {
                let size = unused.remove(&format!("{}{}", self.directory, chunk.name));
                chain.is_closed |= size != Some(chunk.size.unsigned_abs());
            }
        }
        // The index before this one stays, in case this one gets damaged.
        let (indexes, mut keys): (Vec<_>, Vec<_>) =
            unused.keys().partition(|it| it.ends_with(INDEX));
        keys.extend(indexes.into_iter().rev().skip(2));
        source.with_log(|_| ())?;
        // A store that denies deletions must still get the backup. The next listing tries again.
        let _ = self.store.delete(&keys).await;
        self.is_saved = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kelda_objects::StoreConfig;
    use protocol_compat::ids::Uuid;

    use super::*;
    use crate::owner::Claim;

    #[tokio::test]
    async fn the_end_offset_counts_only_the_timeline_of_the_owner() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(&StoreConfig::directory(root.path())).unwrap();
        let partition = (TopicId(Uuid::from_u128(7)), PartitionIndex(0));
        let key = format!("{}0-0{INDEX}", directory(&store, partition.0, partition.1));
        let chain = |generation, end| Chain { generation, end: Offset(end), ..Chain::default() };
        let owner = |branch| Owner(Claim { generation: branch, branch, ..Claim::default() });
        for (chains, branch, end) in [
            (vec![chain(1, 40)], 1, 40),
            (vec![chain(1, 40)], 2, 0),
            (vec![chain(1, 40), chain(2, 25)], 2, 25),
        ] {
            format::put(&store, &key, &Index { chains, ..Index::default() }).await.unwrap();
            assert_eq!(end_offset(&store, partition, &owner(branch)).await.unwrap(), Offset(end));
        }
    }
}
