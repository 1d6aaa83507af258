//! A bounded cache of immutable objects, in parts of any size up to a limit.
//!
//! A read downloads exactly the bytes that the cache lacks, and `scans.rs` sizes the read-ahead.
//!
//! A download runs in a task of its own, so concurrent readers share it and it outlives them. Its
//! part goes to memory. A part that leaves memory is written to disk in the background, unless a
//! scan has passed it or the disk is busy. No reader waits for that write, and a failure of the
//! disk only causes another download.
#![allow(clippy::disallowed_methods, reason = "a panic fails only the request that waits")]

mod disk;
mod parts;
mod scans;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::{Semaphore, watch};

use self::disk::{Disk, MAX_BLOCK_BYTES, Slot, Slots};
use self::parts::{PartId, Parts};
use self::scans::{Plan, Scans};
use crate::backend::checked_length;
use crate::{Error, ErrorKind, Store, lock};

const MAX_PART_BYTES: u64 = 4 << 20;
const MIN_PART_BYTES: u64 = 1 << 10;
/// Memory holds at least this many parts; a small cache has smaller parts.
const MIN_PARTS: u64 = 16;
/// Downloads and writes are limited in units of which the largest part has this many.
const PART_UNITS: u64 = 4;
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
    /// The size of the largest part.
    part_bytes: u64,
    /// The memory for parts that are kept or being downloaded.
    memory_bytes: u64,
    disk_bytes: u64,
    /// The most units that are being written to disk.
    max_writes: u64,
    /// No read-ahead starts while this many units are being downloaded, so that some downloads
    /// remain for readers that wait.
    max_ahead: u64,
    /// One permit for each unit of a running download.
    running: Semaphore,
    disk: Option<Disk>,
    state: Mutex<State>,
}

struct State {
    memory: Parts<Bytes>,
    slots: Slots,
    scans: Scans,
    downloads: BTreeMap<PartId, Download>,
    /// Parts that have left memory and are being written to disk.
    spilling: BTreeMap<PartId, Bytes>,
    /// The units of the downloads that run or wait.
    pending: u64,
    /// The memory of running downloads.
    running_bytes: u64,
    /// The units of the writes in progress, including those of parts that were invalidated since.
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
        let block_bytes = MAX_BLOCK_BYTES.min(part_bytes / PART_UNITS);
        let disk_bytes = if config.disk_bytes < part_bytes { 0 } else { config.disk_bytes };
        let written_parts = if disk_bytes > 0 { parts / 8 } else { 0 };
        let memory_bytes = (parts - written_parts) * part_bytes;
        let running = (parts / 2).min(64) * PART_UNITS;
        let state = State {
            memory: Parts::new(),
            slots: Slots::new(disk_bytes / block_bytes),
            // The other half holds the parts that are being read, so scans evict no unread part.
            scans: Scans::new(part_bytes, memory_bytes / 2),
            downloads: BTreeMap::new(),
            spilling: BTreeMap::new(),
            pending: 0,
            running_bytes: 0,
            writes: 0,
            stats: CacheStats::default(),
        };
        Self(Arc::new(Shared {
            store,
            part_bytes,
            memory_bytes,
            disk_bytes,
            max_writes: written_parts * PART_UNITS,
            max_ahead: running * 3 / 4,
            running: Semaphore::new(running as usize),
            disk: (disk_bytes > 0).then(|| Disk::new(config.directory.clone(), block_bytes)),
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
        let read = PartId { key: key.into(), object_size, start: range.start, end: range.end };
        let (mut pieces, mut position, mut is_recorded) = (Vec::new(), read.start, false);
        while position < read.end {
            // A read that is large for this cache proceeds in steps, so that it pins few parts.
            let end = read.end.min(position.saturating_add(MIN_PARTS / 4 * self.0.part_bytes));
            let step = read.with(position..end);
            let found = {
                let mut state = lock(&self.0.state);
                let found = self.find_all(&mut state, &step)?;
                if end == read.end && !std::mem::replace(&mut is_recorded, true) {
                    let plan = state.scans.record(&read);
                    self.follow(&mut state, &read, &plan);
                }
                found
            };
            let reads = found.into_iter().map(|(id, found)| self.piece(id, found, &step));
            let found: Option<Vec<_>> = try_join_all(reads).await?.into_iter().collect();
            if let Some(found) = found {
                pieces.extend(found);
                position = end;
            }
        }
        Ok(if let [piece] = pieces.as_slice() { piece.clone() } else { pieces.concat().into() })
    }

    /// Starts to download a range that will be read soon, such as the start of a scan's next
    /// segment. It downloads no more than a scan's read-ahead, and nothing if the cache is busy.
    pub fn prefetch(&self, key: &str, object_size: u64, range: Range<u64>) {
        let (start, end) = (range.start, range.end.min(object_size));
        if start < end && !self.0.store.is_directory() {
            let range = PartId { key: key.into(), object_size, start, end };
            let mut state = lock(&self.0.state);
            let plan = state.scans.announce(&range);
            self.follow(&mut state, &range, &plan);
        }
    }

    /// Whether so many scans use the cache that a part may be gone before its scan's next read.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        let capacity = self.0.memory_bytes.saturating_add(self.0.disk_bytes);
        lock(&self.0.state).scans.round_bytes() > capacity / 2
    }

    /// Forgets an object whose content failed a check, so that the next read downloads it again.
    pub fn invalidate(&self, key: &str) {
        let mut state = lock(&self.0.state);
        state.memory.remove_object(key);
        state.slots.parts.remove_object(key);
        state.downloads.extract_if(PartId::all(key), |_, _| true).for_each(drop);
        state.spilling.extract_if(PartId::all(key), |_, _| true).for_each(drop);
    }

    /// Starts to replace the cache's file with an empty one. Parts in memory could reach the new
    /// file, so they go too.
    pub fn erase_file(&self) {
        if self.0.disk.is_none() {
            return;
        }
        let shared = self.0.clone();
        self.0.store.runtime().spawn_blocking(move || {
            let mut state = lock(&shared.state);
            state.downloads.clear();
            state.spilling.clear();
            let memory = std::mem::replace(&mut state.memory, Parts::new());
            let erased =
                (memory, state.slots.take(), shared.disk.as_ref().and_then(Disk::take_file));
            // Closing a large file takes long.
            drop(state);
            drop(erased);
        });
    }

    /// The current counters and sizes.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        let state = lock(&self.0.state);
        let spilling: u64 = state.spilling.values().map(|part| part.len() as u64).sum();
        let memory_bytes = state.memory.bytes() + state.running_bytes + spilling;
        CacheStats { memory_bytes, disk_bytes: state.slots.parts.bytes(), ..state.stats }
    }

    /// The parts that cover a range. Starts the downloads of those that are missing.
    fn find_all(&self, state: &mut State, range: &PartId) -> Result<Vec<(PartId, Found)>, Error> {
        let (mut found, mut position) = (Vec::new(), range.start);
        while position < range.end {
            let most = self.0.part_bytes.min(range.end - position);
            let (id, _) = state.part_at(range, position, most);
            position = id.end;
            found.push((id.clone(), self.find(state, id)?));
        }
        Ok(found)
    }

    fn find(&self, state: &mut State, id: PartId) -> Result<Found, Error> {
        if let Some(part) = state.memory.get(&id).or_else(|| state.spilling.get(&id).cloned()) {
            state.stats.memory_hits += 1;
            return Ok(Found::Memory(part));
        }
        if let Some(slot) = state.slots.parts.get(&id) {
            return Ok(Found::Disk(slot));
        }
        state.stats.misses += 1;
        match state.downloads.get(&id) {
            Some(download) => Ok(Found::Download(download.clone())),
            None if state.downloads.len() >= MAX_DOWNLOADS => {
                let detail = "too many downloads are waiting for the store";
                Err(Error::new(ErrorKind::Unavailable, &*id.key, detail))
            }
            None => Ok(Found::Download(self.start_download(state, id))),
        }
    }

    /// The bytes of a part that lie in `range`. `None` if the disk has lost the part.
    async fn piece(
        &self,
        id: PartId,
        found: Found,
        range: &PartId,
    ) -> Result<Option<Bytes>, Error> {
        let offset = |position: u64| (position.clamp(id.start, id.end) - id.start) as usize;
        let within = offset(range.start)..offset(range.end);
        let part = match found {
            Found::Memory(part) => part,
            Found::Download(mut download) => {
                let result = download.wait_for(Option::is_some).await;
                result.ok().and_then(|it| it.clone()).unwrap_or_else(|| {
                    let detail = "the download ended unexpectedly";
                    Err(Error::new(ErrorKind::Unavailable, &*id.key, detail))
                })?
            }
            Found::Disk(slot) => {
                let shared = self.0.clone();
                let read = move || shared.disk.as_ref().map(|disk| disk.read(&slot, within));
                let read = self.0.store.runtime().spawn_blocking(read).await;
                let mut state = lock(&self.0.state);
                match read {
                    Ok(Some(Ok(bytes))) => {
                        state.stats.disk_hits += 1;
                        return Ok(Some(bytes));
                    }
                    Ok(Some(Err(error))) => state.disk_failed(&error),
                    Ok(None) | Err(_) => {}
                }
                state.slots.parts.remove(&id);
                return Ok(None);
            }
        };
        // A small slice would keep its whole part in memory after the part was evicted.
        let is_small = within.len() < part.len() / 8;
        Ok(Some(if is_small { Bytes::copy_from_slice(&part[within]) } else { part.slice(within) }))
    }

    fn follow(&self, state: &mut State, object: &PartId, plan: &Plan) {
        let passed = object.with(plan.passed.clone());
        state.memory.mark_passed(&passed);
        state.slots.parts.mark_passed(&passed);
        let (mut position, end) = (plan.ahead.start, plan.ahead.end.min(object.object_size));
        while position < end && state.pending < self.0.max_ahead {
            let most = plan.step.min(object.object_size - position);
            let (id, exists) = state.part_at(object, position, most);
            position = id.end;
            // A shorter request would waste a round trip.
            if !exists && id.end <= end {
                self.start_download(state, id);
            }
        }
    }

    fn units(&self, id: &PartId) -> u64 {
        id.len().div_ceil(self.0.part_bytes / PART_UNITS)
    }

    fn start_download(&self, state: &mut State, id: PartId) -> Download {
        let (result, download) = watch::channel(None);
        state.downloads.insert(id.clone(), download.clone());
        state.pending += self.units(&id);
        let (cache, own) = (self.clone(), download.clone());
        self.0.store.runtime().spawn(async move {
            let part = cache.download(&id, &own).await;
            result.send_replace(Some(part));
        });
        download
    }

    async fn download(&self, id: &PartId, own: &Download) -> Result<Bytes, Error> {
        let (units, length) = (self.units(id), id.len());
        let _permit = self.0.running.acquire_many(units as u32).await;
        {
            let mut state = lock(&self.0.state);
            state.running_bytes += length;
            self.make_room(&mut state);
        }
        let part = self.0.store.get(&id.key, Some(id.start..id.end)).await;
        let mut state = lock(&self.0.state);
        state.running_bytes -= length;
        state.pending -= units;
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
        while state.memory.bytes() + state.running_bytes > self.0.memory_bytes
            && let Some((id, part, is_passed)) = state.memory.evict()
        {
            if !is_passed && state.writes + self.units(&id) <= self.0.max_writes {
                state.writes += self.units(&id);
                state.spilling.insert(id.clone(), part.clone());
                let cache = self.clone();
                self.0.store.runtime().spawn_blocking(move || cache.spill(id, &part));
            }
        }
    }

    /// Writes an evicted part to disk. Blocks.
    fn spill(&self, id: PartId, part: &Bytes) {
        // After `invalidate` or `erase_file`, the entry is absent or belongs to a newer part.
        let is_current =
            |state: &State| state.spilling.get(&id).is_some_and(|it| it.as_ptr() == part.as_ptr());
        let written = self.0.disk.as_ref().map_or(Ok(None), |disk| {
            let file = disk.file()?;
            let (may_grow, mut state) = (Disk::may_grow(&file)?, lock(&self.0.state));
            let place =
                is_current(&state).then(|| state.slots.allocate(disk.blocks_for(part), may_grow));
            drop(state);
            place.flatten().map(|place| disk.write(file, place, part)).transpose()
        });
        let mut state = lock(&self.0.state);
        state.writes -= self.units(&id);
        let is_current = is_current(&state);
        if is_current {
            state.spilling.remove(&id);
        }
        match written {
            Ok(Some(slot)) if is_current => state.slots.parts.insert(id, Arc::new(slot)),
            Ok(_) => {}
            Err(error) => state.disk_failed(&error),
        }
    }
}

impl State {
    /// The part that has or will have the byte at `position`, and whether it exists. A new part
    /// has at most `most` bytes.
    fn part_at(&self, object: &PartId, position: u64, most: u64) -> (PartId, bool) {
        let following = [
            self.memory.first_after(object, position),
            self.slots.parts.first_after(object, position),
            object.first_after(&self.downloads, position),
            object.first_after(&self.spilling, position),
        ];
        match following.into_iter().flatten().min() {
            Some(id) if id.start <= position => (id, true),
            next => {
                let end = next.map_or(u64::MAX, |it| it.start).min(position + most);
                (object.with(position..end), false)
            }
        }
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
