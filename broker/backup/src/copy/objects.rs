//! The objects of one partition's copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use kelda_objects::{Object, PutMode, Store};
use protocol_compat::batch::crc32c;
use protocol_compat::ids::{LeaderEpoch, PartitionIndex, Timestamp, TopicId};

use super::chain::{Chunk, Delta, Index};
use crate::positions::Key;
use crate::{Error, format, intact};

/// The keys that one listing request returns.
const PAGE_KEYS: usize = 1_000;
/// An index is followed by one delta for this many objects, but by no more than this many.
const DELTA_RATIO: usize = 64;
const INDEX: &str = ".index";
const DELTA: &str = ".delta";
pub(super) const CHUNK: &str = ".chunk";

pub(crate) fn directory(store: &Store, topic: TopicId, index: PartitionIndex) -> String {
    format::key(store, &format!("logs/{topic}/{index}/"))
}

/// The newest intact index among a partition's objects, with its delta.
pub(crate) async fn read_index(
    store: &Store,
    objects: &[Object],
    damage: &mut Vec<String>,
) -> Result<Index, Error> {
    for (at, object) in objects.iter().enumerate().rev().filter(|it| it.1.key.ends_with(INDEX)) {
        let Some(mut index) = intact(format::get::<Index>(store, &object.key).await, damage)?
        else {
            continue;
        };
        let later = objects[at + 1..].iter().take_while(|it| !it.key.ends_with(INDEX));
        for key in Vec::from_iter(later.filter(|it| it.key.ends_with(DELTA))).into_iter().rev() {
            let delta = intact(format::get::<Delta>(store, &key.key).await, damage)?;
            if let Some(delta) = delta.filter(|it| object.key.ends_with(&it.index)) {
                index.apply(delta);
                break;
            }
        }
        return Ok(index);
    }
    let chunk = objects.iter().find(|it| it.key.ends_with(CHUNK));
    damage.extend(chunk.map(|it| format!("object {} has no intact index", it.key)));
    Ok(Index::default())
}

/// The key of the object that has a chunk's batches.
pub(crate) fn chunk_key(store: &Store, directory: &str, chunk: &Chunk) -> String {
    match chunk.position {
        0.. => format::key(store, &chunk.name),
        _ => format!("{directory}{}", chunk.name),
    }
}

pub(crate) async fn read_chunk(
    store: &Store,
    directory: &str,
    chunk: &Chunk,
) -> Result<Bytes, Error> {
    let key = chunk_key(store, directory, chunk);
    let start = u64::try_from(chunk.position).ok();
    let range = start.map(|it| it..it.saturating_add(chunk.size.unsigned_abs()));
    verify(&key, chunk, store.get(&key, range).await?)
}

pub(crate) fn verify(key: &str, chunk: &Chunk, bytes: Bytes) -> Result<Bytes, Error> {
    if crc32c(&bytes).cast_signed() != chunk.crc {
        return Err(Error::damaged(key, "wrong checksum"));
    }
    Ok(bytes)
}

/// What a leader writes in one epoch.
#[derive(Debug)]
pub(super) struct Objects {
    store: Store,
    directory: String,
    epoch: LeaderEpoch,
    sequence: i64,
    /// An object of this leader that the next listing must have.
    witness: Option<String>,
    /// The saves until the objects are listed again. A large copy needs several requests for that.
    unlisted_saves: usize,
    /// The index that a delta may follow, the chunks since, and those that the last delta has.
    base: Option<(String, usize, usize)>,
}

impl Objects {
    /// Fences the earlier leaders, and reads their index.
    pub(super) async fn open(
        store: &Store,
        (topic, partition): Key,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<(Self, Index), Error> {
        let mut this = Self {
            store: store.clone(),
            directory: directory(store, topic, partition),
            epoch,
            // A put of an earlier process may still arrive.
            sequence: now.0.max(0).saturating_mul(1_000),
            witness: None,
            unlisted_saves: 0,
            base: None,
        };
        this.witness = Some(this.put(".fence", format::encode(&epoch)).await?);
        let objects = store.list(&this.directory).await?;
        let used = objects.iter().filter_map(|it| format::numbers(&it.key));
        this.sequence = used.fold(this.sequence, |highest, it| highest.max(it.1));
        let index = read_index(store, &objects, &mut Vec::new()).await?;
        if objects.iter().all(|it| !it.key.ends_with(INDEX) && !it.key.ends_with(CHUNK)) {
            // A chunk without any index counts as damage.
            this.put(INDEX, format::encode(&index)).await?;
        }
        Ok((this, index))
    }

    pub(super) fn store(&self) -> (&Store, &str) {
        (&self.store, &self.directory)
    }

    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub(super) fn is_stale(&self) -> bool {
        self.witness.is_none()
    }

    pub(super) fn request_listing(&mut self) {
        self.unlisted_saves = 0;
    }

    /// Call for a change of the index that a delta cannot express.
    pub(super) fn forget_base(&mut self) {
        self.base = None;
    }

    /// Call for each new chunk of the index.
    pub(super) fn count_chunk(&mut self) {
        self.base.iter_mut().for_each(|(_, count, _)| *count += 1);
    }

    pub(super) async fn put(&mut self, extension: &str, bytes: Bytes) -> Result<String, Error> {
        self.sequence = self.sequence.saturating_add(1);
        let name = format!("{:010}-{:020}{extension}", self.epoch.0, self.sequence);
        self.store.put(&format!("{}{name}", self.directory), bytes, PutMode::Overwrite).await?;
        Ok(name)
    }

    /// A delta omits the expiry of chunks, which only delays their deletion.
    fn delta(&self, index: &Index) -> Option<Delta> {
        let (name, count, _) = self.base.as_ref().filter(|(_, count, saved)| count > saved)?;
        let [chain] = &index.chains[..] else { return None };
        let new = chain.chunks.get(chain.chunks.len().checked_sub(*count)?..)?;
        Some(Delta { index: name.clone(), chain: chain.with_chunks(new.to_vec()) })
    }

    /// Writes the index, closes chains that have lost an object, and deletes unused objects.
    pub(super) async fn save(
        &mut self,
        index: &mut Index,
        writes_deltas: bool,
        may_write: impl Fn() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let skips_listing = self.unlisted_saves > 0;
        if let Some(delta) = self.delta(index).filter(|_| writes_deltas && skips_listing) {
            self.put(DELTA, format::encode(&delta)).await?;
            self.base.iter_mut().for_each(|(_, count, saved)| *saved = *count);
            self.unlisted_saves -= 1;
            return Ok(());
        }
        // The put may take effect although it fails, and then hides the deltas of the last index.
        self.base = None;
        let name = self.put(INDEX, format::encode(&*index)).await?;
        self.base = Some((name.clone(), 0, 0));
        if skips_listing && (!writes_deltas || index.chains.len() > 1) {
            self.unlisted_saves -= 1;
            return Ok(());
        }
        let mut unused = self.list().await?;
        let key = |name: &str| format!("{}{name}", self.directory);
        if self.witness.as_ref().is_none_or(|it| !unused.contains_key(&key(it))) {
            // The directory of the store was another one, so this index may hide a complete copy.
            self.store.delete(&[key(&name)]).await?;
            self.witness = None;
            return Err(Error::Failed(format!("objects below {} have vanished", self.directory)));
        }
        let deltas = if writes_deltas { (unused.len() / DELTA_RATIO).min(DELTA_RATIO) } else { 0 };
        let unlisted_saves = deltas.max(unused.len() / PAGE_KEYS);
        for chain in index.chains.iter_mut().chain(&mut index.retired) {
            for chunk in &chain.chunks {
                let size = unused.remove(&key(&chunk.name));
                chain.is_closed |= size != Some(chunk.size.unsigned_abs());
            }
        }
        for (replaced, _) in &index.replaced {
            unused.remove(&key(replaced));
        }
        (self.witness, self.unlisted_saves) = (Some(name), unlisted_saves);
        // The index before this one stays, in case this one gets damaged.
        let (indexes, mut keys): (Vec<_>, Vec<_>) =
            unused.keys().partition(|it| it.ends_with(INDEX));
        keys.extend(indexes.into_iter().rev().skip(2));
        may_write()?;
        // A store that denies deletions must still get the backup. The next listing tries again.
        let _ = self.store.delete(&keys).await;
        Ok(())
    }

    /// Deletes the indexes of a copy without chunks.
    pub(super) async fn delete_indexes(
        &mut self,
        may_write: impl Fn() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let all = self.list().await?;
        if all.keys().all(|it| !it.ends_with(CHUNK)) {
            may_write()?;
            let _ = self.store.delete(&Vec::from_iter(all.keys())).await;
        }
        self.witness = None;
        Ok(())
    }

    /// The size of each object. Fails if a later leader has written any.
    async fn list(&self) -> Result<BTreeMap<String, u64>, Error> {
        let mut all = BTreeMap::new();
        for Object { key, size, .. } in self.store.list(&self.directory).await? {
            let Some((epoch, _)) = format::numbers(&key) else { continue };
            if epoch > self.epoch.0 {
                return Err(Error::Failed(format!("object {key} has a later leader epoch")));
            }
            all.insert(key, size);
        }
        Ok(all)
    }
}
