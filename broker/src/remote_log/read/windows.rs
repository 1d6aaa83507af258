//! Serves Fetch requests from windows: runs of verified remote batches in memory.
//!
//! A request never waits here. It notes the windows that it lacks, and those that follow its own, in
//! its [`Demand`]. A task loads a window and then fires the replica's watches. A window outlives the
//! request that asked for it. One that has released its records still knows their positions, so that
//! its reader continues without the segment's manifest and indexes.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::BorrowedFd;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kelda_objects::ErrorKind;
use protocol_compat::ErrorCode;
use protocol_compat::hot::fetch_response::AbortedTransaction;
use protocol_compat::ids::{Offset, PartitionIndex, TopicId};
use storage::disk::File;
use storage::log::LogSlice;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

use super::aborted::{self, Aborted};
use super::demand::Demand;
use super::memory::{self, permits_for, window_bytes};
use super::segment::{Batches, Cursor};
use super::{Located, is_deleted, locate};
use crate::core::Core;
use crate::partition::Partition;
use crate::remote_log::error::Error;
use crate::remote_log::handle::Handle;
use crate::remote_log::replicas::report;
use crate::remote_log::stats::{Count, count};
use crate::runtime::backoff::Backoff;
use crate::runtime::budget::{Kind, LocalCharge};
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};

/// The windows of one partition.
const WINDOWS_MAX: usize = 64;
/// A window that no request has asked for in this time stops loading, and yields its memory to any
/// other. It is dropped after the longer time, which is a consumer's default `max.poll.interval.ms`.
pub(super) const IDLE: Duration = Duration::from_secs(10);
const ABANDONED: Duration = Duration::from_secs(300);
/// A failed read is reported only after this time, so that a client does not retry in a loop.
const FAILURE_PAUSE: Duration = Duration::from_millis(200);

/// What a request wants of a partition, from an offset below the local log start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) from: Offset,
    /// The high watermark or the last stable offset; above `from`.
    pub(crate) end: Offset,
    /// The room in this response, and the request's usual limit for the partition.
    pub(crate) max_bytes: u32,
    pub(crate) limit: u32,
    pub(crate) read_committed: bool,
    /// The replica's local log start, and its count of truncations.
    pub(crate) local_start: Offset,
    pub(crate) cuts: u64,
}

#[derive(Debug)]
pub(crate) enum Served {
    Records(LogSlice, Vec<AbortedTransaction>),
    /// The replica's watches fire when there is a result.
    Loading,
    /// The remote segments have no more records, and the log continues at this local offset.
    Local(Offset),
    Failed(ErrorCode),
}

#[derive(Debug)]
pub(super) struct Window {
    from: Offset,
    read_committed: bool,
    cuts: u64,
    /// About how many bytes it loads.
    bytes: u32,
    wanted_at: Cell<Instant>,
    /// A reader has got its last batch.
    is_spent: Cell<bool>,
    /// `None` while it is loading.
    content: RefCell<Option<Result<Content, ErrorCode>>>,
}

#[derive(Debug)]
struct Content {
    batches: Batches,
    /// The offset at which the next window starts.
    next: Offset,
    /// `None` if the remote segments had no batch left.
    reader: Option<Reader>,
    /// The reader as it was before it read these batches.
    first_reader: Option<Reader>,
    /// `None` once the batches are released.
    memory: Option<(OwnedSemaphorePermit, LocalCharge)>,
}

/// What one window passes on to the next.
#[derive(Clone, Debug)]
struct Reader {
    cursor: Cursor,
    aborted: Option<Aborted>,
    has_prefetched: bool,
}

impl Content {
    /// The offset below which the window can serve a request.
    fn end(&self, read_committed: bool) -> Offset {
        if !read_committed || !self.batches.is_transactional {
            return self.next;
        }
        let aborted = self.reader.as_ref().and_then(|reader| reader.aborted.as_ref());
        aborted.map_or(Offset(0), |aborted| aborted.until.min(self.next))
    }

    /// The records, and whether they include the window's last batch.
    fn serve(&self, wanted: &Wanted) -> (Served, bool) {
        let Batches { bytes, ends, is_transactional } = &self.batches;
        let end = wanted.end.min(self.end(wanted.read_committed));
        // As in the local log, consumers get no empty batch that they do not need.
        let is_empty = |at: &usize| !self.batches.has_records_at(*at);
        let [first, below_end] =
            [wanted.from, end].map(|offset| ends.partition_point(|(last, _)| *last < offset));
        let first = first + (first..below_end.saturating_sub(1)).take_while(is_empty).count();
        let (start, visible) = (self.batches.start_of(first), &ends[first..below_end.max(first)]);
        let count = visible.partition_point(|(_, end)| end - start <= wanted.max_bytes);
        let count = (first..first + count).take_while(|at| !is_empty(at)).count().max(1);
        let Some(&(last, stop)) = visible.get(count - 1) else { return (Served::Loading, false) };
        let slice = LogSlice {
            file: Arc::new(Records([(0, bytes.clone())])),
            pos: start.into(),
            len: stop - start,
            first_batch_size: visible[0].1 - start,
        };
        let aborted = self.reader.as_ref().and_then(|reader| reader.aborted.as_ref());
        let aborted = aborted.filter(|_| wanted.read_committed && *is_transactional);
        let list = aborted.map_or(&[][..], |aborted| &aborted.list);
        let mut found = Vec::new();
        for entry in &list[list.partition_point(|it| it.last_offset < wanted.from)..] {
            if entry.first_offset <= last {
                let (producer_id, first_offset) = (entry.producer_id.0, entry.first_offset.0);
                found.push(AbortedTransaction { producer_id, first_offset });
            }
            if entry.last_stable_offset > last && entry.last_offset < Offset(i64::MAX) {
                break;
            }
        }
        (Served::Records(slice, found), first + count == ends.len())
    }
}

impl Window {
    fn has(&self, from: Offset, read_committed: bool) -> bool {
        match &*self.content.borrow() {
            Some(Ok(content)) => {
                content.memory.is_some() && (self.from..content.end(read_committed)).contains(&from)
            }
            Some(Err(_)) | None => self.from == from && self.read_committed == read_committed,
        }
    }

    pub(super) fn is_loading(&self) -> bool {
        self.content.borrow().is_none()
    }

    fn has_failed(&self) -> bool {
        matches!(*self.content.borrow(), Some(Err(_)))
    }

    pub(super) fn holds_records(&self) -> bool {
        matches!(*self.content.borrow(), Some(Ok(Content { memory: Some(_), .. })))
    }

    pub(super) fn is_spent(&self) -> bool {
        self.is_spent.get()
    }

    pub(super) fn unserved_bytes(&self) -> u32 {
        if self.is_spent() { 0 } else { self.bytes }
    }

    pub(super) fn idle(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.wanted_at.get())
    }

    /// Gives up the records and their memory, if it has any.
    pub(super) fn release(&self) {
        if let Some(Ok(content)) = &mut *self.content.borrow_mut() {
            (content.batches, content.memory) = (Batches::default(), None);
        }
    }

    /// The reader for a new window that starts at `offset`.
    fn reader_at(&self, offset: Offset) -> Option<Reader> {
        let content = self.content.borrow();
        let content = content.as_ref()?.as_ref().ok()?;
        if self.from == offset && content.memory.is_none() {
            return content.first_reader.clone();
        }
        content.reader.clone().filter(|_| content.next == offset)
    }
}

/// A window that could be loaded.
#[derive(Debug)]
pub(super) struct Load {
    handle: Handle,
    wanted: Wanted,
    reader: Option<Reader>,
}

/// Serves remote records from memory, or notes that they are missing. Does not borrow the replica.
pub(crate) fn read(
    core: &Rc<Core>,
    partition: &Partition,
    mut wanted: Wanted,
    demand: &mut Demand,
) -> Served {
    let place = partition.topic.place(partition.index);
    let Some(partition) = place.here() else {
        return Served::Failed(ErrorCode::NotLeaderOrFollower);
    };
    let Some(handle) = Handle::new(core, partition, wanted.cuts) else {
        return Served::Failed(ErrorCode::KafkaStorageError);
    };
    let mut all = core.remote_logs.reads.windows.borrow_mut();
    let windows = all.entry((partition.topic.id, partition.index)).or_default();
    windows.retain(|window| window.cuts == wanted.cuts);
    loop {
        let found = windows.iter().filter(|it| it.has(wanted.from, wanted.read_committed));
        let window = found.min_by_key(|it| it.is_loading()).cloned();
        let is_passed = |it: &Window| it.is_spent() && it.reader_at(wanted.from).is_some();
        let Some(window) = window else {
            windows.iter().filter(|it| is_passed(it)).for_each(|it| it.release());
            let reader = windows.iter().find_map(|it| it.reader_at(wanted.from));
            demand.note_missing(Load { handle, wanted, reader });
            return Served::Loading;
        };
        windows.retain(|it| !is_passed(it));
        demand.note_window(&window);
        window.wanted_at.set(core.now());
        let content = window.content.borrow();
        match &*content {
            None => return Served::Loading,
            Some(Err(code)) => {
                windows.retain(|it| !Rc::ptr_eq(it, &window));
                return Served::Failed(*code);
            }
            // Compaction has left no record at the end of a segment.
            Some(Ok(it)) if it.batches.ends.last().is_none_or(|(last, _)| *last < wanted.from) => {
                window.is_spent.set(true);
                wanted.from = it.next;
                if it.next >= wanted.local_start.min(wanted.end) {
                    return Served::Local(it.next);
                }
            }
            Some(Ok(it)) => {
                let (served, is_last) = it.serve(&wanted);
                window.is_spent.set(window.is_spent.get() || is_last);
                if let Served::Records(slice, _) = &served {
                    demand.note_served(slice.len);
                }
                match windows.iter().find(|next| next.has(it.next, wanted.read_committed)) {
                    Some(next) => demand.note_window(next),
                    None if it.next < wanted.local_start.min(wanted.end) => {
                        let wanted = Wanted { from: it.next, ..wanted };
                        demand.note_ahead(Load { handle, wanted, reader: it.reader.clone() });
                    }
                    None => {}
                }
                return served;
            }
        }
    }
}

/// Notes the windows of a partition for which the response has no room.
pub(crate) fn defer(core: &Core, partition: &Partition, wanted: &Wanted, demand: &mut Demand) {
    let all = core.remote_logs.reads.windows.borrow();
    let windows = all.get(&(partition.topic.id, partition.index)).into_iter().flatten();
    for window in windows.filter(|it| it.has(wanted.from, wanted.read_committed)) {
        // An earlier response had no room for it either.
        window.is_spent.set(false);
        demand.note_window(window);
    }
}

/// Whether a window of the partition is loading at this offset.
pub(crate) fn is_loading(core: &Core, key: (TopicId, PartitionIndex), from: Offset) -> bool {
    let all = core.remote_logs.reads.windows.borrow();
    all.get(&key).is_some_and(|windows| windows.iter().any(|it| it.from >= from && it.is_loading()))
}

/// Drops the windows that readers have left. A load ends with its window.
pub(crate) fn tick(core: &Core) {
    evict(core, |window| {
        let idle = window.idle(core.now());
        if idle >= IDLE && window.is_spent() {
            window.release();
        }
        !window.is_loading() && idle >= if window.has_failed() { IDLE } else { ABANDONED }
    });
}

fn evict(core: &Core, is_needless: impl Fn(&Window) -> bool) {
    core.remote_logs.reads.windows.borrow_mut().retain(|_, windows| {
        windows.retain(|window| !is_needless(window));
        !windows.is_empty()
    });
}

impl Load {
    /// The memory that the window needs, as far as that is known.
    pub(super) fn bytes(&self) -> u32 {
        let bytes = window_bytes(&self.handle.core, self.wanted.limit);
        self.reader.as_ref().map_or(bytes, |it| it.cursor.memory_for(bytes))
    }

    /// Starts the task that loads the window. Without `memory`, the task waits for some.
    pub(super) fn start(self, memory: Option<OwnedSemaphorePermit>) {
        let (bytes, Self { handle, wanted, reader }) = (self.bytes(), self);
        let mut all = handle.core.remote_logs.reads.windows.borrow_mut();
        let windows = all.entry((handle.name.topic_id, handle.name.partition)).or_default();
        if windows
            .iter()
            .any(|it| it.cuts == wanted.cuts && it.has(wanted.from, wanted.read_committed))
        {
            return;
        }
        windows.retain(|it| it.holds_records() || it.reader_at(wanted.from).is_none());
        if windows.len() >= WINDOWS_MAX {
            let loaded = (0..windows.len()).filter(|at| !windows[*at].is_loading());
            let rank = |at: &usize| (windows[*at].holds_records(), windows[*at].wanted_at.get());
            let Some(oldest) = loaded.min_by_key(rank) else { return };
            windows.swap_remove(oldest);
        }
        let window = Rc::new(Window {
            from: wanted.from,
            read_committed: wanted.read_committed,
            cuts: wanted.cuts,
            bytes,
            wanted_at: Cell::new(handle.core.now()),
            is_spent: Cell::new(false),
            content: RefCell::new(None),
        });
        tasks::spawn(
            Task::Step,
            fill(handle.clone(), Rc::downgrade(&window), wanted, reader, memory),
        );
        windows.push(window);
    }
}

/// Loads a window. While the store is unavailable, it retries for as long as requests ask for it.
async fn fill(
    handle: Handle,
    window: Weak<Window>,
    wanted: Wanted,
    mut reader: Option<Reader>,
    mut reserved: Option<OwnedSemaphorePermit>,
) {
    let (core, name) = (&handle.core, &handle.name);
    let is_wanted = || window.upgrade().is_some_and(|it| it.idle(monotonic()) < IDLE);
    let mut backoff = Backoff::default();
    let content = loop {
        let permit = match reserved.take() {
            None => memory::take(core, window_bytes(core, wanted.limit)).await.ok(),
            permit => permit,
        };
        let Some(permit) = permit.filter(|_| is_wanted()) else { break None };
        count(core, &name.topic, Count::FetchRequests, 1);
        let error = match load(&handle, wanted, reader.clone(), permit).await {
            Ok(content) => break Some(Ok(content)),
            Err(Error::Cancelled) => break None,
            // Another segment may have replaced the one in which the reader paused.
            Err(Error::Object(error))
                if error.kind() == ErrorKind::NotFound && reader.is_some() =>
            {
                reader = None;
                continue;
            }
            Err(error) => error,
        };
        if !error.is_transient() && is_deleted(&handle, wanted.from).await {
            sleep(FAILURE_PAUSE).await;
            break None;
        }
        count(core, &name.topic, Count::FetchErrors, 1);
        report(core, name, "failed to read remote records", &error);
        if !error.is_transient() {
            sleep(FAILURE_PAUSE).await;
            break Some(Err(error.code()));
        }
        backoff.pause().await;
    };
    match (window.upgrade(), content) {
        (Some(window), None) => evict(core, |it| std::ptr::eq(it, &*window)),
        (Some(window), content) => {
            window.wanted_at.set(monotonic());
            window.content.replace(content);
        }
        (None, _) => {}
    }
    if let Some(partition) = handle.partition.upgrade() {
        partition.replica.borrow_mut().watchers().wake();
    }
}

async fn load(
    handle: &Handle,
    wanted: Wanted,
    mut reader: Option<Reader>,
    mut permit: OwnedSemaphorePermit,
) -> Result<Content, Error> {
    let (core, mut next) = (&handle.core, wanted.from);
    let bytes = window_bytes(core, wanted.limit);
    let has_continued = reader.is_some();
    let (batches, first_reader, reader) = loop {
        let mut current = match reader.take().filter(|it| !it.cursor.is_done()) {
            Some(reader) => reader,
            None => {
                let Located::Remote(found) = locate(handle, next).await? else {
                    break (Batches::default(), None, None);
                };
                let mut cursor =
                    Cursor::open(handle, found.segment, Offset(found.last.0 + 1)).await?;
                cursor.seek(handle, found.first).await?;
                Reader { cursor, aborted: None, has_prefetched: false }
            }
        };
        let needed = current.cursor.memory_for(bytes);
        if permit.num_permits() < permits_for(core, needed) as usize {
            // Two readers that kept their permits could wait for each other.
            drop(permit);
            permit = memory::take(core, needed).await?;
        }
        let cursor = current.cursor.clone();
        let batches = current.cursor.read_once(handle, bytes).await?;
        if batches.is_none() && !current.cursor.is_done() {
            reader = Some(current);
            continue;
        }
        let last =
            batches.as_ref().and_then(|it| it.ends.last()).filter(|_| !current.cursor.is_done());
        next = last.map_or_else(|| current.cursor.end(), |(last, _)| Offset(last.0 + 1));
        let Some(mut batches) = batches else { continue };
        // Empty batches at the end of a window would make a response without records.
        if next < wanted.end {
            let Some(last) = (0..batches.ends.len()).rfind(|at| batches.has_records_at(*at)) else {
                reader = Some(current);
                continue;
            };
            if last + 1 < batches.ends.len() {
                batches.ends.truncate(last + 1);
                next = Offset(batches.ends[last].0.0 + 1);
            }
        }
        let is_known = current.aborted.as_ref().is_some_and(|aborted| aborted.until >= next);
        if wanted.read_committed && batches.is_transactional && !is_known {
            current.aborted = Some(aborted::find(handle, &current.cursor).await?);
        }
        if has_continued
            && current.cursor.is_near_end()
            && !std::mem::replace(&mut current.has_prefetched, true)
        {
            tasks::spawn(Task::Step, prefetch(handle.clone(), current.cursor.end()));
        }
        break (batches, Some(Reader { cursor, ..current.clone() }), Some(current));
    };
    let charge = core.memory.force(Kind::ReadAhead, batches.bytes.len());
    Ok(Content { batches, next, reader, first_reader, memory: Some((permit, charge)) })
}

/// Fetches the manifest and the first records of the segment that starts at `offset`.
async fn prefetch(handle: Handle, offset: Offset) {
    let found = handle.with_tiers(|log, catalog, history| {
        catalog.find(offset, history).filter(|_| offset < log.local_log_start_offset())
    });
    if let Ok(Some(found)) = found
        && found.segment.start_offset == offset
        && handle.storage.config().fetch_bytes_per_second.is_none()
        && !handle.storage.cache.is_crowded()
        && let Ok(cursor) = Cursor::open(&handle, found.segment, offset).await
    {
        cursor.prefetch(&handle);
    }
}

/// A window's bytes as the file of a slice.
#[derive(Debug)]
struct Records([(u64, Bytes); 1]);

impl File for Records {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let rest = usize::try_from(position).ok().and_then(|at| self.0[0].1.get(at..));
        io::Read::read(&mut rest.unwrap_or_default(), buffer)
    }

    fn read_at_nowait(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.read_at(buffer, position)
    }

    fn is_cached(&self, _: u64, _: u32) -> bool {
        true
    }

    fn drop_cached(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn write_all_at(&self, _: &[Bytes], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0[0].1.len() as u64)
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn in_memory(&self) -> &[(u64, Bytes)] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::out_queue::OutQueue;

    #[test]
    fn an_unsent_response_counts_its_remote_records_and_pins_little_else() {
        for (len, is_copied) in [(10_000, true), (90_000, false)] {
            let (window, mut out) = (Bytes::from(vec![7; 100_000]), OutQueue::default());
            out.push_file(Arc::new(Records([(0, window.clone())])), 500, len);
            assert_eq!((out.len(), window.is_unique()), (len as usize, is_copied));
            assert!(out.memory_bytes() >= out.len());
        }
    }
}
