//! The incremental copy of the records that no remote segment holds, which a partition's leader writes.
//!
//! Objects are named `LEADEREPOCH-SEQUENCE` and never change. A `.chunk` holds record batches, and the
//! highest `.index` lists the chunks with their checksums. A leader deletes an object only after it has
//! written an index without it, and has then seen no object of a later leader. A new leader writes a
//! `.fence` before it reads the index, so its predecessor deletes no chunk that it takes over.
//!
//! Between two versions of a large index, a `.delta` lists its new chunks. Small appends go to the
//! broker's [packs](crate::packs) first, and become a chunk later.

mod chain;
mod contents;
mod objects;
mod packed;
mod trim;

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use storage::log::Log;

use self::chain::floor;
pub(crate) use self::chain::{Chain, Chunk, Index, last_run};
pub(crate) use self::contents::{Contents, Transactions, within};
use self::objects::{CHUNK, Objects};
pub(crate) use self::objects::{chunk_key, directory, read_chunk, read_index, verify};
use self::packed::Packed;
use crate::owner::Owner;
use crate::positions::Key;
use crate::{Error, format};

/// The chunks that a chain gains in one step, so that a large partition does not delay the others.
const STEP_CHUNKS: usize = 16;

/// The log of a leader in one epoch. Both reads fail once the broker may not copy it any more.
pub trait Source {
    /// Inspects the log.
    ///
    /// # Errors
    /// [`Error::Cancelled`].
    fn with_log<T>(&self, read: impl FnOnce(&Log) -> T) -> Result<T, Error>;

    /// The offset up to which the log is to be copied, at most the high watermark.
    fn end(&self, log: &Log) -> Offset {
        log.high_watermark()
    }

    /// Reads one chunk of verified batches that begin below [`Self::end`], and the offset after them.
    fn read(&self, from: Offset) -> impl Future<Output = Result<(Bytes, Offset), Error>>;

    /// Reports a read that goes to the bucket. It may lack records that others below `compacted_by`
    /// have replaced. The copier may discard a read instead.
    fn note_upload(&self, _bytes: usize, _compacted_by: Offset) {}

    /// The wall clock.
    fn now(&self) -> Timestamp;

    /// The time of the oldest state that must stay restorable.
    fn retained_since(&self) -> Timestamp {
        self.now()
    }

    /// A copy that began before this time starts again if compaction has removed records since.
    fn renews_before(&self) -> Timestamp;

    /// Waits until the bucket has what the records that were read so far depend on.
    fn await_dependencies(&self) -> impl Future<Output = ()> {
        std::future::ready(())
    }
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
    let index = stored_index(store, partition).await?;
    Ok(index.chain_at(None, owner.0.branch).map_or(Offset(0), |chain| chain.end))
}

pub(crate) async fn stored_index(store: &Store, (topic, index): Key) -> Result<Index, Error> {
    let objects = store.list(&directory(store, topic, index)).await?;
    read_index(store, &objects, &mut Vec::new()).await
}

/// One page of the partitions that have a copy, and the token of the next page.
///
/// # Errors
/// The request failed.
pub async fn list(
    store: &Store,
    token: Option<String>,
) -> Result<(BTreeSet<(TopicId, PartitionIndex)>, Option<String>), Error> {
    let prefix = format::key(store, "logs/");
    let page = store.list_page(&prefix, token).await?;
    let keys = page.objects.iter().filter_map(|object| {
        let mut parts = object.key.strip_prefix(&prefix)?.split('/');
        Some((parts.next()?.parse().ok()?, PartitionIndex(parts.next()?.parse().ok()?)))
    });
    Ok((keys.collect(), page.next))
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
    key: Key,
    objects: Objects,
    index: Index,
    is_saved: bool,
    /// The owner's generation, and the one that began its timeline.
    generation: i32,
    branch: i32,
    removals: Option<u64>,
    /// This broker, once all brokers read format 5.
    packer: Option<BrokerId>,
    packed: Packed,
}

impl Copier {
    /// Takes the copy over from earlier leaders.
    ///
    /// # Errors
    /// A request failed.
    pub async fn open(
        store: &Store,
        key: (TopicId, PartitionIndex),
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let (objects, mut index) = Objects::open(store, key, epoch, now).await?;
        for chain in &mut index.chains {
            // Format 4 has this epoch only in the chain.
            if let Some(last) = chain.chunks.last_mut().filter(|it| it.end == chain.end) {
                last.epoch = last.epoch.or(chain.epoch);
            }
        }
        let (is_saved, generation, branch, removals, packer, packed) = Default::default();
        Ok(Self { key, objects, index, is_saved, generation, branch, removals, packer, packed })
    }

    /// Names the owner for which the next steps write.
    pub fn set_owner(&mut self, owner: &Owner) {
        (self.generation, self.branch) = (owner.0.generation, owner.0.branch);
    }

    /// Makes the next step compare the objects with the index, even if the log has not changed.
    pub fn request_check(&mut self) {
        self.is_saved = false;
        self.objects.request_listing();
    }

    /// The offset up to which a restore would have the records.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.restorable().end
    }

    /// The offsets of which a restore of the newest state would have every record.
    #[must_use]
    pub fn restorable(&self) -> Range<Offset> {
        let chain = self.packed.chain().or_else(|| self.index.chain_at(None, self.branch));
        chain.map_or(Offset(0)..Offset(0), |chain| chain.start()..chain.end)
    }

    /// Whether the index lists no chunk, not even for an earlier state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.index.chains.iter().chain(&self.index.retired).all(|it| it.chunks.is_empty())
    }

    /// Whether a later step will delete chunks, once no state needs them.
    #[must_use]
    pub fn awaits_expiry(&self) -> bool {
        self.index.awaits_expiry()
    }

    /// Whether the store lacks what this copier has written, so that it must be opened again.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.objects.is_stale()
    }

    /// Copies a bounded part of the log. Returns whether no work is left.
    ///
    /// # Errors
    /// A request or a read failed.
    pub async fn step(&mut self, source: &impl Source) -> Result<bool, Error> {
        let (now, renews_before) = (source.now(), source.renews_before());
        self.close_outdated(source)?;
        let target = source.with_log(|log| {
            let chains = &mut self.index.chains;
            chains.truncate(if chains.get(1).is_some_and(|it| it.is_closed) { 1 } else { 2 });
            let has_ended = |it: &Chain| {
                it.is_closed || it.is_wasteful(log) || it.outlives_compaction(log, renews_before)
            };
            if chains.len() < 2 && chains.iter().all(has_ended) {
                chains.push(Chain { generation: self.generation, ..Chain::new(log, now) });
                self.objects.forget_base();
            }
            source.end(log)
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
            self.objects.forget_base();
            self.is_saved = false;
        }
        // Until then, a restore needs the packs of the leader that the index names.
        if self.index.chains.first().is_some_and(is_complete) {
            self.name_packer(self.packer);
        }
        self.trim(source).await?;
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
        self.name_packer(None);
        self.packed = Packed::default();
        self.expire_and_save(source).await
    }

    fn name_packer(&mut self, broker: Option<BrokerId>) {
        let packer = broker.map(|id| (id, self.objects.epoch()));
        if std::mem::replace(&mut self.index.packer, packer) != packer {
            self.objects.forget_base();
            self.is_saved = false;
        }
    }

    async fn expire_and_save(&mut self, source: &impl Source) -> Result<(), Error> {
        let start = |log: &Log| if log.is_tiered() { floor(log) } else { log.log_start_offset() };
        let (start, now) = (source.with_log(start)?, source.now());
        self.is_saved &= !self.index.expire(start, now, source.retained_since());
        if !self.is_saved {
            source.await_dependencies().await;
            let may_write = || source.with_log(|_| ());
            self.objects.save(&mut self.index, self.packer.is_some(), may_write).await?;
            self.is_saved = true;
        }
        Ok(())
    }

    fn close_outdated(&mut self, source: &impl Source) -> Result<(), Error> {
        source.with_log(|log| {
            let has_removed = self.removals.is_some_and(|it| it != log.removed_deletes().count);
            for chain in &mut self.index.chains {
                if has_removed && chain.cleaned >= Offset(0) {
                    (chain.cleaned, self.is_saved) = (Offset(-1), false);
                }
                if chain.is_ahead_of(log) {
                    chain.has_lost_records = chain.generation >= self.branch;
                } else if !chain.has_lost_records {
                    if chain.generation < self.generation {
                        (chain.generation, self.is_saved) = (self.generation, false);
                    }
                    if self.packer.is_some() {
                        chain.skip_to_floor(log);
                    }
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
            if !self.append(source, at, start..end, bytes).await? {
                break;
            }
        }
        Ok(())
    }

    /// Stores batches that were just read as a chunk. Returns `false` unless they continue the chain.
    async fn append(
        &mut self,
        source: &impl Source,
        at: usize,
        offsets: Range<Offset>,
        bytes: Bytes,
    ) -> Result<bool, Error> {
        self.close_outdated(source)?;
        let chain = &self.index.chains[at];
        if chain.is_closed || chain.end != offsets.start || offsets.is_empty() {
            return Ok(false);
        }
        let chunk = source.with_log(|log| Chunk::of(&bytes, offsets, log))?;
        source.note_upload(bytes.len(), chunk.compacted_by.unwrap_or_default());
        let name = self.objects.put(CHUNK, bytes.clone()).await?;
        self.index.chains[at].push(Chunk { name, time: source.now(), ..chunk }, &bytes)?;
        self.objects.count_chunk();
        self.is_saved = false;
        Ok(true)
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
        let key = format!("{}0-0.index", directory(&store, partition.0, partition.1));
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
