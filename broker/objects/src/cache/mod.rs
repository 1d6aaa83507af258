//! A bounded cache of immutable objects, in parts of a fixed size.
//!
//! A download runs in a task of its own, so concurrent readers share it and it outlives them. Its
//! part goes to memory. A part that leaves memory is written to disk in the background, unless a
//! long scan has passed it or the disk is busy. No reader waits for that write, and a failure of the
//! disk only causes another download.

mod disk;
mod memory;
mod scans;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::{Semaphore, watch};

use self::disk::{Disk, Slot, Slots};
use self::memory::Memory;
use self::scans::Scans;
use crate::backend::checked_length;
use crate::{Error, ErrorKind, Store, lock};

const MAX_PART_BYTES: u64 = 4 << 20;
const MIN_PART_BYTES: u64 = 1 << 10;
/// Memory holds at least this many parts; a small cache has smaller parts.
const MIN_PARTS: u64 = 16;
const MAX_READ_AHEAD_PARTS: u64 = 8;
/// A reader that has read this many parts in sequence is not expected to return to them.
const LONG_SCAN_PARTS: u64 = 4;
/// The most downloads that may wait for the store.
const MAX_DOWNLOADS: usize = 4096;

/// The place and size of a [`Cache`].
#[derive(Clone, Debug)]
pub struct CacheConfig {
    directory: PathBuf,
    disk_bytes: u64,
    memory_bytes: u64,
}

impl CacheConfig {
    /// A cache whose file lives in `directory`, without a name. 128 MiB of memory allow full
    /// read-ahead; with `disk_bytes` of 0, the cache uses no file.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>, disk_bytes: u64, memory_bytes: u64) -> Self {
        Self { directory: directory.into(), disk_bytes, memory_bytes }
    }
}

/// The counters and sizes of a [`Cache`]. A read counts once for each part that it touches.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct CacheStats {
    /// Reads served from memory.
    pub memory_hits: u64,
    /// Reads served from disk.
    pub disk_hits: u64,
    /// Reads that waited for a download.
    pub misses: u64,
    /// Bytes downloaded, including read-ahead.
    pub downloaded_bytes: u64,
    /// Failed or damaged reads and writes of the cache's file.
    pub disk_errors: u64,
    /// Bytes in memory, including downloads and writes in progress.
    pub memory_bytes: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PartId {
    key: Arc<str>,
    object_size: u64,
    index: u64,
}

impl PartId {
    /// The ids of all parts of an object.
    fn all(key: &str) -> RangeInclusive<Self> {
        let id = |bound| Self { key: key.into(), object_size: bound, index: bound };
        id(0)..=id(u64::MAX)
    }
}

type Download = watch::Receiver<Option<Result<Bytes, Error>>>;

/// Where a read finds a part.
enum Found {
    Memory(Bytes),
    Disk(Arc<Slot>),
    Download(Download),
}

/// The cache of a store. Reads of a plain directory bypass it.
#[derive(Clone)]
pub struct Cache(Arc<Shared>);

struct Shared {
    store: Store,
    part_bytes: u64,
    /// How many parts fit in memory, with those being downloaded or written.
    parts: u64,
    /// One permit for each running download.
    running: Semaphore,
    disk: Option<Disk>,
    state: Mutex<State>,
}

struct State {
    memory: Memory,
    slots: Slots,
    scans: Scans,
    downloads: BTreeMap<PartId, Download>,
    /// Parts that have left memory and are being written to disk.
    spilling: BTreeMap<PartId, Bytes>,
    /// The memory of running downloads.
    running_bytes: u64,
    /// The writes in progress, including those of parts that were invalidated since.
    writes: u64,
    stats: CacheStats,
}

impl Cache {
    /// An empty cache. It allocates memory and creates its file only when they are needed.
    #[must_use]
    pub fn open(store: Store, config: &CacheConfig) -> Self {
        let part_bytes = (config.memory_bytes / MIN_PARTS).clamp(MIN_PART_BYTES, MAX_PART_BYTES);
        let part_bytes = 1 << part_bytes.ilog2();
        let parts = (config.memory_bytes / part_bytes).clamp(MIN_PARTS, 1 << 20);
        let slots = config.disk_bytes / part_bytes;
        let state = State {
            memory: Memory::default(),
            slots: Slots::new(slots),
            scans: Scans::default(),
            downloads: BTreeMap::new(),
            spilling: BTreeMap::new(),
            running_bytes: 0,
            writes: 0,
            stats: CacheStats::default(),
        };
        Self(Arc::new(Shared {
            store,
            part_bytes,
            parts,
            running: Semaphore::new((parts / 2).min(64) as usize),
            disk: (slots > 0).then(|| Disk::new(config.directory.clone(), part_bytes)),
            state: Mutex::new(state),
        }))
    }

    /// A cache that uses no file.
    #[must_use]
    pub fn in_memory(store: Store, bytes: u64) -> Self {
        Self::open(store, &CacheConfig::new("", 0, bytes))
    }

    /// The store behind the cache.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.0.store
    }

    /// Reads a range of an object of `object_size` bytes; a range past that size is shortened.
    /// Consecutive reads start downloads ahead of the reader. Dropping the future cancels none.
    ///
    /// # Errors
    /// The store's error, or [`ErrorKind::Corrupt`] if the object is shorter than `object_size`.
    pub async fn read(
        &self,
        key: &str,
        object_size: u64,
        range: Range<u64>,
    ) -> Result<Bytes, Error> {
        let range = range.start..range.end.min(object_size);
        let length = checked_length(key, &range)?;
        if length == 0 || self.0.store.is_directory() {
            return self.0.store.get(key, Some(range)).await;
        }
        let (key, part_bytes) = (Arc::<str>::from(key), self.0.part_bytes);
        let id = |index| PartId { key: key.clone(), object_size, index };
        let wanted = range.start / part_bytes..range.end.div_ceil(part_bytes);
        let mut pieces = Vec::new();
        // A read that is large for this cache proceeds in steps, so that it pins few parts.
        for first in wanted.clone().step_by(MIN_PARTS as usize / 4) {
            let step = first..wanted.end.min(first + MIN_PARTS / 4);
            let found = {
                let mut state = lock(&self.0.state);
                let found = step.clone().map(|index| self.find(&mut state, &id(index)));
                let found = found.collect::<Result<Vec<_>, _>>()?;
                if step.end == wanted.end {
                    self.follow(&mut state, &id(wanted.start), &range);
                }
                found
            };
            let reads = step.zip(found).map(|(index, found)| {
                let start = index * part_bytes;
                let within = range.start.saturating_sub(start)..(range.end - start).min(part_bytes);
                self.piece(id(index), found, within.start as usize..within.end as usize)
            });
            pieces.extend(try_join_all(reads).await?);
        }
        Ok(match pieces.as_slice() {
            // A small slice would keep its whole part in memory after the part was evicted.
            [piece] if length as u64 >= part_bytes / 8 => piece.clone(),
            _ => pieces.concat().into(),
        })
    }

    /// Starts to download a range that will be read soon, such as the start of a scan's next
    /// segment. It downloads no more than a scan's read-ahead, and nothing if the cache is busy.
    pub fn prefetch(&self, key: &str, object_size: u64, range: Range<u64>) {
        if self.0.store.is_directory() {
            return;
        }
        let mut state = lock(&self.0.state);
        let first = PartId { key: key.into(), object_size, index: range.start / self.0.part_bytes };
        let parts = range.end.div_ceil(self.0.part_bytes).saturating_sub(first.index);
        self.read_ahead(&mut state, &first, parts);
    }

    /// Forgets an object whose content failed a check, so that the next read downloads it again.
    pub fn invalidate(&self, key: &str) {
        let mut state = lock(&self.0.state);
        state.memory.remove_object(key);
        state.slots.remove_object(key);
        state.downloads.extract_if(PartId::all(key), |_, _| true).for_each(drop);
        state.spilling.extract_if(PartId::all(key), |_, _| true).for_each(drop);
    }

    /// The current counters and sizes.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        let state = lock(&self.0.state);
        let spilling: u64 = state.spilling.values().map(|part| part.len() as u64).sum();
        let memory_bytes = state.memory.bytes() + state.running_bytes + spilling;
        CacheStats { memory_bytes, disk_bytes: state.slots.bytes(), ..state.stats }
    }

    fn find(&self, state: &mut State, id: &PartId) -> Result<Found, Error> {
        if let Some(part) = state.memory.get(id).or_else(|| state.spilling.get(id).cloned()) {
            state.stats.memory_hits += 1;
            return Ok(Found::Memory(part));
        }
        if let Some(slot) = state.slots.get(id) {
            return Ok(Found::Disk(slot));
        }
        state.stats.misses += 1;
        match state.downloads.get(id) {
            Some(download) => Ok(Found::Download(download.clone())),
            None if state.downloads.len() >= MAX_DOWNLOADS => {
                let detail = "too many downloads are waiting for the store";
                Err(Error::new(ErrorKind::Unavailable, &*id.key, detail))
            }
            None => Ok(Found::Download(self.start_download(state, id.clone()))),
        }
    }

    /// The bytes `within` a part.
    async fn piece(
        &self,
        id: PartId,
        mut found: Found,
        within: Range<usize>,
    ) -> Result<Bytes, Error> {
        loop {
            match found {
                Found::Memory(part) => return Ok(part.slice(within)),
                Found::Download(mut download) => {
                    let result = download.wait_for(Option::is_some).await;
                    let part = result.ok().and_then(|it| it.clone()).unwrap_or_else(|| {
                        let detail = "the download ended unexpectedly";
                        Err(Error::new(ErrorKind::Unavailable, &*id.key, detail))
                    });
                    return Ok(part?.slice(within));
                }
                Found::Disk(slot) => {
                    let (shared, within) = (self.0.clone(), within.clone());
                    let read = move || shared.disk.as_ref().map(|disk| disk.read(&slot, within));
                    let read = self.0.store.runtime().spawn_blocking(read).await;
                    let mut state = lock(&self.0.state);
                    match read {
                        Ok(Some(Ok(bytes))) => {
                            state.stats.disk_hits += 1;
                            return Ok(bytes);
                        }
                        Ok(Some(Err(error))) => state.disk_failed(&error),
                        Ok(None) | Err(_) => {}
                    }
                    state.slots.remove(&id);
                    found = self.find(&mut state, &id)?;
                }
            }
        }
    }

    /// Records a read that starts in the part `first`, and reads ahead if it continues a scan.
    fn follow(&self, state: &mut State, first: &PartId, range: &Range<u64>) {
        let part_bytes = self.0.part_bytes;
        let scan = state.scans.record(&first.key, range, part_bytes);
        let next = range.end.div_ceil(part_bytes);
        let long = LONG_SCAN_PARTS * part_bytes;
        if scan.bytes >= long {
            let was_long = scan.bytes - (range.end - range.start).min(scan.bytes) >= long;
            let start =
                if was_long { scan.previous_start } else { range.end.saturating_sub(scan.bytes) };
            let end = if range.end == first.object_size { next } else { first.index };
            for index in start / part_bytes..end {
                state.memory.mark_passed(&PartId { index, ..first.clone() });
            }
        }
        if range.end == first.object_size {
            return state.scans.finish();
        }
        // The window opens as the scan proceeds: one part for each eighth of a part that was read.
        let window = scan.bytes / (part_bytes / 8);
        self.read_ahead(state, &PartId { index: next, ..first.clone() }, window);
    }

    fn read_ahead(&self, state: &mut State, first: &PartId, parts: u64) {
        // Scans share half of the memory, so that they do not evict each other's unread parts.
        let share = self.0.parts / 2 / state.scans.longer_than(self.0.part_bytes / 8).max(1);
        let end = first.index + parts.min(share).min(MAX_READ_AHEAD_PARTS);
        for index in first.index..end.min(first.object_size.div_ceil(self.0.part_bytes)) {
            // Some downloads remain for readers that wait.
            if state.downloads.len() as u64 >= (self.0.parts * 3 / 8).min(48) {
                return;
            }
            let id = PartId { index, ..first.clone() };
            if !state.has(&id) {
                self.start_download(state, id);
            }
        }
    }

    fn start_download(&self, state: &mut State, id: PartId) -> Download {
        let (result, download) = watch::channel(None);
        state.downloads.insert(id.clone(), download.clone());
        let (cache, own) = (self.clone(), download.clone());
        self.0.store.runtime().spawn(async move {
            let part = cache.download(&id, &own).await;
            result.send_replace(Some(part));
        });
        download
    }

    async fn download(&self, id: &PartId, own: &Download) -> Result<Bytes, Error> {
        let _permit = self.0.running.acquire().await;
        let start = id.index * self.0.part_bytes;
        let length = self.0.part_bytes.min(id.object_size - start);
        {
            let mut state = lock(&self.0.state);
            state.running_bytes += length;
            self.make_room(&mut state);
        }
        let part = self.0.store.get(&id.key, Some(start..start + length)).await;
        let mut state = lock(&self.0.state);
        state.running_bytes -= length;
        state.stats.downloaded_bytes += part.as_ref().map_or(0, |_| length);
        // After `invalidate`, the entry is absent or belongs to a newer download.
        if state.downloads.get(id).is_some_and(|current| current.same_channel(own)) {
            state.downloads.remove(id);
            if let Ok(part) = &part {
                state.memory.insert(id.clone(), part.clone());
                self.make_room(&mut state);
            }
        }
        part
    }

    /// Evicts parts until the memory holds them, the running downloads and the writes to disk.
    fn make_room(&self, state: &mut State) {
        let max_writes = if self.0.disk.is_some() { self.0.parts / 8 } else { 0 };
        let limit = (self.0.parts - max_writes) * self.0.part_bytes;
        while state.memory.bytes() + state.running_bytes > limit
            && let Some((id, part, is_passed)) = state.memory.evict()
        {
            if !is_passed && state.writes < max_writes {
                state.writes += 1;
                state.spilling.insert(id.clone(), part.clone());
                let cache = self.clone();
                self.0.store.runtime().spawn_blocking(move || cache.spill(id, &part));
            }
        }
    }

    /// Writes an evicted part to disk. Blocks.
    fn spill(&self, id: PartId, part: &Bytes) {
        let written = self.0.disk.as_ref().map_or(Ok(None), |disk| {
            let may_grow = disk.may_grow()?;
            let place = lock(&self.0.state).slots.allocate(may_grow);
            place.map(|place| disk.write(place, part)).transpose()
        });
        let mut state = lock(&self.0.state);
        state.writes -= 1;
        // After `invalidate`, the entry is absent or belongs to a newer part.
        let is_current = state.spilling.get(&id).is_some_and(|it| it.as_ptr() == part.as_ptr());
        if is_current {
            state.spilling.remove(&id);
        }
        match written {
            Ok(Some(slot)) if is_current => state.slots.insert(id, slot),
            Ok(_) => {}
            Err(error) => state.disk_failed(&error),
        }
    }
}

impl State {
    fn has(&self, id: &PartId) -> bool {
        self.memory.contains(id)
            || self.downloads.contains_key(id)
            || self.spilling.contains_key(id)
            || self.slots.contains(id)
    }

    fn disk_failed(&mut self, error: &std::io::Error) {
        self.stats.disk_errors += 1;
        let errors = self.stats.disk_errors;
        if errors.is_power_of_two() {
            tracing::warn!(%error, errors, "the remote cache's disk failed; reads use the store");
        }
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("store", &self.0.store).finish_non_exhaustive()
    }
}
