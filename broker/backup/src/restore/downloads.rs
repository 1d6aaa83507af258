//! Downloads the records of logs in parallel, within one budget.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use kelda_objects::Store;
use kelda_tiered::Manifest;
use protocol_compat::batch::BatchIter;
use tokio::sync::{Mutex, OnceCell, Semaphore, SemaphorePermit, mpsc};

use super::plan::Span;
use crate::Error;
use crate::copy::{self, Chunk};

const SLOTS: usize = 16;
/// About the size of a chunk.
const PIECE_BYTES: u64 = 3 << 20;
const MANIFESTS_AHEAD: usize = 4;

/// The packs that the restore of a node keeps, and the size that it assumes for one until it has it.
const CACHE_BYTES: usize = 256 << 20;
const PACK_BYTES: usize = 12 << 20;

type Pack = Arc<OnceCell<Bytes>>;

/// The budget of all logs that one process restores. A download holds a slot until it is written.
#[derive(Debug)]
pub struct Downloads {
    slots: Semaphore,
    /// Whole packs, because each has pieces of many partitions, and the space that is left for them.
    packs: Mutex<(BTreeMap<String, Pack>, usize)>,
}

impl Default for Downloads {
    fn default() -> Self {
        Self::new(SLOTS, 0)
    }
}

/// A range of a remote segment.
pub(super) struct Piece<'a> {
    pub(super) span: &'a Span,
    bytes: Bytes,
    is_last: bool,
}

type Held<'a, T> = Result<(T, SemaphorePermit<'a>), Error>;

impl Downloads {
    fn new(slots: usize, cache_bytes: usize) -> Self {
        Self { slots: Semaphore::new(slots), packs: Mutex::new((BTreeMap::new(), cache_bytes)) }
    }

    /// A budget that leaves the link to others.
    pub(super) fn one_at_a_time() -> Self {
        Self::new(1, 0)
    }

    /// The budget of a command that reads all partitions.
    pub(super) fn of_cluster() -> Self {
        Self::new(SLOTS, CACHE_BYTES)
    }

    pub(super) async fn read_chunk(
        &self,
        store: &Store,
        directory: &str,
        chunk: &Chunk,
    ) -> Result<Bytes, Error> {
        let Ok(start) = usize::try_from(chunk.position) else {
            return copy::read_chunk(store, directory, chunk).await;
        };
        let key = copy::chunk_key(store, directory, chunk);
        let cell = {
            let (packs, space) = &mut *self.packs.lock().await;
            if !packs.contains_key(&key) && *space >= PACK_BYTES {
                *space -= PACK_BYTES;
                packs.insert(key.clone(), Arc::default());
            }
            packs.get(&key).cloned()
        };
        let Some(cell) = cell else { return copy::read_chunk(store, directory, chunk).await };
        let download = async || {
            let pack = store.get(&key, None).await?;
            self.packs.lock().await.1 += PACK_BYTES.saturating_sub(pack.len());
            Ok::<_, Error>(pack)
        };
        let pack = cell.get_or_try_init(download).await?;
        let end = start.saturating_add(chunk.size.unsigned_abs() as usize).min(pack.len());
        copy::verify(&key, chunk, pack.slice(start.min(end)..end))
    }

    /// Slots are granted in order, so no download waits for a later one of its log.
    async fn hold<T>(&self, download: impl Future<Output = Result<T, Error>>) -> Held<'_, T> {
        let slot = self.slots.acquire().await.map_err(Error::failed)?;
        Ok((download.await?, slot))
    }

    pub(super) fn chunks<'a>(
        &'a self,
        store: &'a Store,
        directory: &'a str,
        chunks: impl Iterator<Item = &'a Chunk>,
    ) -> impl Stream<Item = Held<'a, Bytes>> {
        let read = move |chunk| self.hold(self.read_chunk(store, directory, chunk));
        stream::iter(chunks).map(read).buffered(SLOTS)
    }

    pub(super) fn segments<'a>(
        &'a self,
        store: &'a Store,
        spans: impl Iterator<Item = &'a Span>,
    ) -> impl Stream<Item = Held<'a, Piece<'a>>> {
        let starts = move |span: &'a Span| async move {
            let manifest = Manifest::parse(&store.get(&span.manifest, None).await?);
            let manifest = Arc::new(manifest.map_err(|it| Error::damaged(&span.manifest, it))?);
            let starts = (0..manifest.segment_size()).step_by(PIECE_BYTES as usize);
            Ok::<_, Error>(stream::iter(starts).map(move |it| Ok((span, manifest.clone(), it))))
        };
        let read = move |(span, manifest, start): (&'a Span, Arc<Manifest>, u64)| {
            self.hold(async move {
                let range = start..manifest.segment_size().min(start + PIECE_BYTES);
                let is_last = range.end == manifest.segment_size();
                let stored = Some(manifest.object_range(range.clone()));
                let bytes = manifest.decompress(range, store.get(&span.records, stored).await?);
                let bytes = bytes.map_err(|error| Error::damaged(&span.records, error))?;
                Ok(Piece { span, bytes, is_last })
            })
        };
        let starts = stream::iter(spans).map(starts).buffered(MANIFESTS_AHEAD).try_flatten();
        starts.map_ok(read).try_buffered(SLOTS)
    }
}

/// Writes downloads in order. Their stream runs on meanwhile, so that a free slot is used at once.
pub(super) async fn write_all<'a, T>(
    downloads: impl Stream<Item = Held<'a, T>>,
    mut write: impl AsyncFnMut(T) -> Result<(), Error>,
) -> Result<(), Error> {
    // The slots bound the queue. A failure also waits in it, so that it interrupts no write.
    let (sender, mut queue) = mpsc::unbounded_channel();
    let download = async move {
        let mut downloads = pin!(downloads);
        while let Some(result) = downloads.next().await {
            let has_failed = result.is_err();
            if sender.send(result).is_err() || has_failed {
                break;
            }
        }
        Ok(())
    };
    let write = async {
        while let Some((bytes, slot)) = queue.recv().await.transpose()? {
            write(bytes).await?;
            drop(slot);
            // A write may block the thread.
            tokio::task::yield_now().await;
        }
        Ok(())
    };
    try_join(download, write).await.map(drop)
}

/// Holds the start of a batch that continues in the next piece.
#[derive(Default)]
pub(super) struct Joiner(Vec<u8>);

impl Joiner {
    /// The verified batches of the span that this piece completes.
    pub(super) fn batches(&mut self, piece: &Piece<'_>) -> Result<Bytes, Error> {
        let damaged = |reason: &dyn std::fmt::Display| Error::damaged(&piece.span.records, reason);
        self.0.extend_from_slice(&piece.bytes);
        let (mut start, mut end) = (0, 0);
        for batch in BatchIter::new(&self.0) {
            let batch = batch.map_err(|error| damaged(&error))?;
            if !batch.header.crc_matches(batch.bytes) {
                return Err(damaged(&"a batch has a wrong checksum"));
            }
            end += batch.bytes.len();
            if batch.header.next_offset() <= piece.span.first {
                start = end;
            }
        }
        let incomplete = self.0.split_off(end);
        if piece.is_last && !incomplete.is_empty() {
            return Err(damaged(&"its last batch is incomplete"));
        }
        Ok(Bytes::from(std::mem::replace(&mut self.0, incomplete)).slice(start..))
    }
}
