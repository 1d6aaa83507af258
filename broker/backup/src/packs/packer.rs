//! Writes and deletes the packs of one broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use controller::MetadataImage;
use futures_util::{StreamExt, TryStreamExt, stream};
use kelda_objects::{PutMode, Store};
use protocol_compat::ids::{BrokerId, PartitionIndex, Timestamp, TopicId};

use super::ledger::Ledger;
use super::{
    CONCURRENT_READS, Directory, Piece, Pieces, Sizes, Span, contains, list, name, read_directory,
    visit_live,
};
use crate::positions::Key;
use crate::{Error, copy, deleted, format, intact};

/// A pack is written once it has this much, or at the end of a backup.
const PACK_BYTES: usize = 8 << 20;
/// About the size of a piece in memory.
const PIECE_BYTES: usize = 256;

#[derive(Debug, Default)]
struct State {
    ledger: Ledger,
    waiting: Vec<(Piece, Bytes)>,
    waiting_bytes: usize,
    /// The live packs, and the spans that the newest directory has.
    sizes: Sizes,
    live: Vec<Span>,
    /// The newest pack that may exist, and the newest that is known to.
    last: Timestamp,
    stored: Timestamp,
    /// Since when some pack has not been live, and has not been deleted.
    unused_since: Option<Timestamp>,
}

/// The packs of one broker, which its cores share.
#[derive(Debug)]
pub struct Packer {
    store: Store,
    broker: BrokerId,
    state: Mutex<State>,
    writing: tokio::sync::Mutex<()>,
    /// The pieces of earlier leaders, during one backup.
    inherited: tokio::sync::Mutex<BTreeMap<BrokerId, Arc<Pieces>>>,
}

async fn sizes_of(store: &Store, broker: BrokerId) -> Result<Sizes, Error> {
    Ok(list(store, Some(broker)).await?.remove(&broker).unwrap_or_default())
}

impl Packer {
    /// Reads the directories of a broker's live packs.
    ///
    /// # Errors
    /// A request failed.
    pub async fn load(store: &Store, broker: BrokerId) -> Result<Self, Error> {
        let sizes = sizes_of(store, broker).await?;
        let last = sizes.keys().next_back().copied().unwrap_or_default();
        let mut state = State { last, stored: last, ..State::default() };
        let pin = |time, directory: Directory| {
            state.sizes.extend(sizes.get(&time).map(|size| (time, *size)));
            for piece in directory.pieces {
                state.ledger.pin(piece.key, piece.writer);
                state.ledger.stored(piece.key, time);
            }
        };
        visit_live(store, (broker, &sizes), None, &mut Vec::new(), pin).await?;
        // Most of these partitions have had another leader since, which has flushed them.
        state.ledger.condemn(last);
        state.unused_since = (!sizes.is_empty()).then_some(last);
        state.live = state.ledger.live(last, &BTreeSet::new());
        let (writing, inherited) = Default::default();
        Ok(Self { store: store.clone(), broker, state: Mutex::new(state), writing, inherited })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn broker(&self) -> BrokerId {
        self.broker
    }

    pub(crate) fn push(&self, piece: Piece, bytes: Bytes) {
        let mut state = self.state();
        state.ledger.pin(piece.key, piece.writer);
        state.waiting_bytes += bytes.len() + PIECE_BYTES;
        state.waiting.push((piece, bytes));
    }

    /// Call once a stored index no longer needs the partition's pieces.
    pub(crate) fn release(&self, key: Key) {
        self.state().ledger.release(key);
    }

    pub(crate) async fn pieces_of(&self, broker: BrokerId) -> Result<Arc<Pieces>, Error> {
        let mut known = self.inherited.lock().await;
        if let Some(pieces) = known.get(&broker) {
            return Ok(Arc::clone(pieces));
        }
        let pieces = Pieces::read(&self.store, Some(broker), (None, None), &mut Vec::new()).await?;
        Ok(Arc::clone(known.entry(broker).or_insert_with(|| Arc::new(pieces))))
    }

    /// Forgets the pieces of earlier leaders, which may write more. Call it after each round.
    pub async fn forget_inherited(&self) {
        self.inherited.lock().await.clear();
    }

    /// Whether the caller must [`Self::write`] before it copies more.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.state().waiting_bytes >= PACK_BYTES
    }

    /// Stores the waiting pieces, or else a directory if packs have ceased to be live. `ready`
    /// gets whether there are pieces, and returns the time once the broker may write.
    ///
    /// # Errors
    /// `ready` or the request failed. The pieces then wait for the next call.
    pub async fn write(
        &self,
        ready: impl AsyncFnOnce(bool) -> Result<Timestamp, Error>,
    ) -> Result<(), Error> {
        let _turn = self.writing.lock().await;
        let waiting = self.state().waiting.clone();
        let keys = BTreeSet::from_iter(waiting.iter().map(|(piece, _)| piece.key));
        let is_unchanged = |state: &State| state.ledger.live(state.last, &keys) == state.live;
        if waiting.is_empty() && is_unchanged(&self.state()) {
            return Ok(());
        }
        let now = ready(!waiting.is_empty()).await?;
        let (time, mut directory) = {
            let mut state = self.state();
            let time = now.max(Timestamp(state.last.0.saturating_add(1)));
            // Another broker writes no pieces, and may not have seen the owner's last pack.
            let as_of = if waiting.is_empty() { state.last } else { time };
            let (live, previous) = (state.ledger.live(time, &keys), state.stored);
            let count = state.sizes.keys().filter(|it| contains(&live, **it)).count();
            let count = i32::try_from(count).map_err(Error::failed)?;
            state.last = time;
            (time, Directory { pieces: Vec::new(), live, as_of, count, previous })
        };
        let (count, mut bytes) = (waiting.len(), Vec::new());
        for (mut piece, batches) in waiting {
            piece.chunk.position = bytes.len() as i64;
            bytes.extend_from_slice(&batches);
            directory.pieces.push(piece);
        }
        let encoded = format::encode(&directory);
        bytes.extend_from_slice(&encoded);
        bytes.extend(u32::try_from(encoded.len()).map_err(Error::failed)?.to_be_bytes());
        let (key, size) = (format::key(&self.store, &name(self.broker, time)), bytes.len() as u64);
        self.store.put(&key, Bytes::from(bytes), PutMode::Overwrite).await?;

        let mut state = self.state();
        keys.into_iter().for_each(|key| state.ledger.stored(key, time));
        let written: usize = state.waiting.drain(..count).map(|it| it.1.len() + PIECE_BYTES).sum();
        state.waiting_bytes -= written;
        state.sizes.insert(time, size);
        let before = state.sizes.len();
        state.sizes.retain(|pack, _| directory.is_live(*pack));
        if state.sizes.len() < before {
            state.unused_since.get_or_insert(time);
        }
        (state.live, state.stored) = (directory.live, time);
        Ok(())
    }

    /// Begins a backup. Releases the partitions of deleted topics, and those that another leader has
    /// flushed. Returns those that this broker must flush now.
    ///
    /// # Errors
    /// A request failed.
    pub async fn take_due(
        &self,
        image: &MetadataImage,
        now: Timestamp,
    ) -> Result<Vec<(TopicId, PartitionIndex)>, Error> {
        self.release_deleted(image).await?;
        let leads = |(topic, index): Key| {
            let partition = image.topics().partition(topic, index);
            partition.is_some_and(|it| it.leader == Some(self.broker))
        };
        // Another broker deletes the packs of flushed partitions while this one is fenced.
        let left = self.state().ledger.take_left(leads);
        self.release_if_flushed(left).await?;
        Ok(self.state().ledger.take_due(now, leads))
    }

    /// Releases all that it can of a broker that is not running.
    ///
    /// # Errors
    /// A request failed.
    pub async fn release_flushed(&self, image: &MetadataImage) -> Result<(), Error> {
        self.release_deleted(image).await?;
        let keys = Vec::from_iter(self.state().ledger.keys());
        self.release_if_flushed(keys).await
    }

    /// A topic that is merely absent may have been lost with the metadata.
    async fn release_deleted(&self, image: &MetadataImage) -> Result<(), Error> {
        let topics = self.state().ledger.topics();
        let mut absent =
            topics.into_iter().filter(|id| image.topics().by_id(*id).is_none()).peekable();
        if absent.peek().is_some() {
            let proven = deleted::proven(&self.store).await?;
            let deleted = absent.filter(|id| proven.contains(id)).collect();
            self.state().ledger.release_topics(&deleted);
        }
        Ok(())
    }

    async fn release_if_flushed(&self, keys: Vec<Key>) -> Result<(), Error> {
        let check = async |key| {
            let Some(writer) = self.state().ledger.writer(key) else { return Ok(()) };
            let packer = copy::stored_index(&self.store, key).await?.packer;
            let mut state = self.state();
            if packer != Some((self.broker, writer)) && state.ledger.writer(key) == Some(writer) {
                state.ledger.release(key);
            }
            Ok(())
        };
        stream::iter(keys).map(check).buffer_unordered(CONCURRENT_READS).try_collect().await
    }

    /// Whether [`Self::prune`] has anything to delete.
    #[must_use]
    pub fn has_unused(&self, since: Timestamp) -> bool {
        self.state().unused_since.is_some_and(|it| it <= since)
    }

    /// Deletes the packs that no state from `since` on needs. Returns the number of live packs that
    /// are missing or have another size. Their partitions become due.
    ///
    /// # Errors
    /// A request failed, or `may_write` did.
    pub async fn prune(
        &self,
        since: Timestamp,
        may_write: impl Fn() -> Result<(), Error>,
    ) -> Result<usize, Error> {
        let _turn = self.writing.lock().await;
        let (store, broker) = (&self.store, self.broker);
        let sizes = sizes_of(store, broker).await?;
        let is_needed = |pack: &Timestamp| contains(&self.state().live, *pack);
        let lost = self.state().sizes.clone();
        let lost = lost.iter().filter(|(pack, size)| sizes.get(*pack) != Some(*size));
        let lost = Vec::from_iter(lost.map(|(pack, _)| *pack).filter(is_needed));
        lost.iter().for_each(|pack| self.state().ledger.condemn(*pack));

        let head = sizes.range(..=since).next_back().map(|(time, size)| (*time, *size));
        let Some((time, size)) = head else { return Ok(lost.len()) };
        let read = read_directory(store, broker, (time, size)).await;
        let Some(directory) = intact(read, &mut Vec::new())? else { return Ok(lost.len()) };
        let key = |pack| format::key(store, &name(broker, pack));
        let (kept, unused): (Vec<_>, Vec<_>) = sizes
            .range(..time)
            .map(|it| *it.0)
            .partition(|it| directory.is_live(*it) || is_needed(it));
        may_write()?;
        store.delete(&Vec::from_iter(unused.into_iter().map(key))).await?;
        let is_last_deleted = kept.is_empty() && directory.live.is_empty() && !is_needed(&time);
        if is_last_deleted {
            store.delete(&[key(time)]).await?;
        }
        let mut state = self.state();
        if is_last_deleted {
            state.sizes.remove(&time);
        }
        let later = sizes.keys().next_back().copied().filter(|it| *it > time);
        let has_more = sizes.range(time..).any(|(pack, _)| !state.sizes.contains_key(pack));
        state.unused_since = later.filter(|_| has_more);
        Ok(lost.len())
    }
}
