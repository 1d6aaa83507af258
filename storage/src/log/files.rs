//! The files of a segment: opened on a pool thread when they are needed, and closed by the cache.
//!
//! The kernel may forget a failed writeback once a file is closed. A file with unsynced writes is
//! therefore synced before it is evicted, and a failure of that sync fails every later use.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use protocol_compat::ids::{Offset, Timestamp};

use super::tracker::Tracker;
use crate::disk::empty::EmptyFile;
use crate::disk::open_files::{Counted, DirectFile, Holder, Lease};
use crate::disk::{File, FileRef, FileSystem, OpenFiles, OpenMode, overlay};
use crate::durable_offsets::lock;
use crate::format::names::{self, INDEX_SUFFIX, LOG_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX};
use crate::format::txn_index::{self, AbortedTxn};
use crate::format::{FormatError, offset_index, time_index};
use crate::syncs::Syncs;

/// The files of a segment. Pool threads open them for a log that stays with its core.
#[derive(Debug)]
pub(super) struct SegmentFiles {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: Arc<Path>,
    pub(super) base: Offset,
    pub(super) tracker: Option<Arc<Tracker>>,
    this: Weak<Self>,
    /// Never held during IO, because a core takes it.
    open: Mutex<Open>,
    /// Held while a file is opened or evicted. A core never takes it.
    gate: Mutex<()>,
    unverified: Mutex<Unverified>,
    /// The end of the last unverified range, so that reads of the tail take no lock.
    unverified_end: AtomicU64,
    /// Retention or a truncation is about to remove or change the files.
    is_retired: AtomicBool,
    /// The entries of the index files, if they were rebuilt while the log was open.
    rebuilt: Mutex<Option<SavedEntries>>,
    pub(super) checks: Checks,
}

/// What a start has left to the first use of a segment, or to the scrubber.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The records must be compared with the manifest before any of them is served.
    pub(super) of_records: AtomicBool,
    /// The scrubber has not looked at the indexes yet.
    pub(super) of_indexes: AtomicBool,
    /// An index file is known not to match the segment.
    pub(super) has_bad_index: AtomicBool,
    /// The max timestamp of the first batch, once the records were checked.
    pub(super) first_timestamp: OnceLock<Timestamp>,
}

/// Where the search for any of these relative offsets may begin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Span {
    pub(super) offsets: Range<u32>,
    pub(super) position: u32,
}

/// The most spans that a segment remembers.
const SPANS_MAX: usize = 1024;

/// An index file of a segment, in the order of the checksums in a manifest entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IndexKind {
    Offset,
    Time,
    Transaction,
}

impl IndexKind {
    pub(crate) const ALL: [Self; 3] = [Self::Offset, Self::Time, Self::Transaction];

    pub(crate) fn suffix(self) -> &'static str {
        [INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX][self as usize]
    }

    pub(super) fn entry_bytes(self) -> usize {
        [offset_index::ENTRY_BYTES, time_index::ENTRY_BYTES, txn_index::ENTRY_BYTES][self as usize]
    }
}

/// Numbers of index entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SavedEntries {
    pub(super) points: usize,
    pub(super) times: usize,
    pub(super) aborted: usize,
}

/// The byte ranges of a segment that must be verified before they are served: sorted, disjoint,
/// and starting at batch boundaries.
#[derive(Debug, Default)]
pub(super) struct Unverified(Vec<Range<u64>>);

impl Unverified {
    fn end(&self) -> u64 {
        self.0.last().map_or(0, |range| range.end)
    }

    fn first_in(&self, wanted: &Range<u64>) -> Option<u64> {
        let next = self.0.get(self.0.partition_point(|range| range.end <= wanted.start))?;
        Some(next.start.max(wanted.start)).filter(|first| *first < wanted.end)
    }

    pub(super) fn insert(&mut self, new: Range<u64>) {
        if !new.is_empty() {
            self.remove(&new);
            self.0.insert(self.0.partition_point(|range| range.start < new.start), new);
        }
    }

    pub(super) fn remove(&mut self, gone: &Range<u64>) {
        let split =
            |it: &Range<u64>| [it.start..it.end.min(gone.start), it.start.max(gone.end)..it.end];
        self.0 = self.0.iter().flat_map(split).filter(|range| !range.is_empty()).collect();
    }
}

#[derive(Debug)]
struct Cached {
    file: FileRef,
    _counted: Option<Counted>,
}

impl Cached {
    fn is_held(&self) -> bool {
        Arc::strong_count(&self.file) > 1
    }
}

#[derive(Debug, Default)]
struct Open {
    log: Option<Cached>,
    index: Option<Cached>,
    aborted: Option<Arc<[AbortedTxn]>>,
    /// Whether each index file matched its checksum. An eviction does not reset this.
    is_checked: [bool; IndexKind::ALL.len()],
    /// What searches have found without reading the whole offset index, by the first offset.
    spans: BTreeMap<u32, Span>,
    /// Used since the cache last looked.
    is_used: bool,
    /// Used since [`SegmentFiles::close_if_idle`] last looked.
    is_active: bool,
    is_queued: bool,
    /// Another segment has the names by now, or soon.
    pinned: bool,
    /// The records may have writes that no sync has covered.
    is_dirty: bool,
    /// The errno of a failed sync before an eviction.
    failure: Option<i32>,
}

impl Open {
    fn check(&self) -> io::Result<()> {
        self.failure.map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(errno)))
    }
}

fn file_of(cached: Option<&Cached>) -> Option<FileRef> {
    cached.map(|cached| Arc::clone(&cached.file))
}

impl SegmentFiles {
    pub(super) fn new(
        fs: Arc<dyn FileSystem>,
        dir: Arc<Path>,
        base: Offset,
        tracker: Option<Arc<Tracker>>,
    ) -> Arc<Self> {
        let (open, gate, unverified, unverified_end, is_retired, rebuilt) = Default::default();
        Arc::new_cyclic(|this| Self {
            fs,
            dir,
            base,
            tracker,
            this: this.clone(),
            open,
            gate,
            unverified,
            unverified_end,
            is_retired,
            rebuilt,
            checks: Checks::default(),
        })
    }

    /// New handles for a segment of the same log.
    pub(super) fn sibling(&self, base: Offset) -> Arc<Self> {
        Self::new(self.fs.clone(), self.dir.clone(), base, self.tracker.clone())
    }

    /// The metadata log has no tracker and stays outside the cache: the quorum must not depend on
    /// the descriptors or the disks of partitions.
    pub(super) fn cache(&self) -> Option<&Arc<OpenFiles>> {
        self.fs.open_files().filter(|_| self.tracker.is_some())
    }

    pub(super) fn lease(&self) -> Option<Lease> {
        self.cache().map_or_else(|| Some(Lease::default()), OpenFiles::lease)
    }

    /// A handle of the open records that bypasses the page cache.
    pub(super) fn open_direct(&self, log: &dyn File) -> Option<DirectFile> {
        self.cache()?.open_direct(log)
    }

    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::SeqCst);
    }

    /// Whether the files under these names may no longer be this segment's.
    pub(super) fn is_obsolete(&self) -> bool {
        self.is_retired.load(Ordering::SeqCst) || lock(&self.open).pinned
    }

    /// The first position in `range` that must be verified before it is served.
    pub(super) fn first_unverified(&self, range: &Range<u64>) -> Option<u64> {
        if range.start >= self.unverified_end.load(Ordering::Acquire) {
            return None;
        }
        lock(&self.unverified).first_in(range)
    }

    pub(super) fn edit_unverified(&self, edit: impl FnOnce(&mut Unverified)) {
        let mut ranges = lock(&self.unverified);
        edit(&mut ranges);
        self.unverified_end.store(ranges.end(), Ordering::Release);
    }

    pub(super) fn rebuilt(&self) -> Option<SavedEntries> {
        *lock(&self.rebuilt)
    }

    /// Makes readers use the new index files. Blocks.
    pub(super) fn indexes_rebuilt(&self, entries: SavedEntries) {
        let _gate = lock(&self.gate);
        let mut open = self.open();
        self.checks.has_bad_index.store(false, Ordering::Relaxed);
        if !open.pinned {
            (open.index, open.aborted) = (None, None);
            *lock(&self.rebuilt) = Some(entries);
        }
    }

    pub(super) fn path(&self, suffix: &str) -> PathBuf {
        self.dir.join(names::file_name(self.base, suffix))
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        let mut open = lock(&self.open);
        (open.is_used, open.is_active) = (true, true);
        open
    }

    /// The records, if open.
    pub(super) fn log(&self) -> Option<FileRef> {
        file_of(self.open().log.as_ref())
    }

    /// The records, if open, for a write. The caller holds the file until the write has ended.
    pub(super) fn log_for_write(&self) -> Option<FileRef> {
        let mut open = self.open();
        let file = file_of(open.log.as_ref())?;
        open.is_dirty = true;
        Some(file)
    }

    /// Declares whether the records have unsynced writes.
    pub(super) fn set_dirty(&self, is_dirty: bool) {
        lock(&self.open).is_dirty = is_dirty;
    }

    /// Whether the sync before an eviction failed.
    pub(super) fn has_failed(&self) -> bool {
        lock(&self.open).failure.is_some()
    }

    /// Makes all completed writes durable, unless an eviction has done so, and their leader epochs
    /// with them. Blocks.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.tracker.as_deref().map_or(Ok(()), Tracker::sync_epochs)?;
        if self.is_dirty()? { self.open_log()?.sync_data() } else { Ok(()) }
    }

    /// As [`Self::sync`], for a log whose leader epochs are durable and that takes no more writes.
    pub(super) async fn sync_with(&self, syncs: &Syncs) -> io::Result<()> {
        // An eviction may sync and close the file while the group works on other jobs.
        let dirty_file = || self.is_dirty()?.then(|| self.open_log()).transpose();
        syncs.earlier_writes(&self.path(LOG_SUFFIX), dirty_file).await
    }

    /// Waits for an eviction, and fails if its sync has failed.
    fn is_dirty(&self) -> io::Result<bool> {
        let _gate = lock(&self.gate);
        let open = lock(&self.open);
        open.check().map(|()| open.is_dirty)
    }

    /// The offset index, if open, and its number of entries, which is `points` unless it was rebuilt.
    pub(super) fn index(&self, points: u32) -> Option<(FileRef, u32)> {
        let open = self.open();
        let file = file_of(open.index.as_ref())?;
        let in_memory = file.in_memory().first().map(|it| it.1.len() / offset_index::ENTRY_BYTES);
        let rebuilt = in_memory.or_else(|| self.rebuilt().map(|entries| entries.points));
        Some((file, rebuilt.and_then(|count| count.try_into().ok()).unwrap_or(points)))
    }

    /// The last remembered span that starts at or before a relative offset.
    pub(super) fn span_before(&self, relative: u32) -> Option<Span> {
        self.open().spans.range(..=relative).next_back().map(|(_, span)| span.clone())
    }

    /// Returns the number of remembered spans.
    pub(super) fn add_span(&self, span: Span) -> usize {
        let spans = &mut self.open().spans;
        if spans.len() >= SPANS_MAX {
            spans.clear();
        }
        // A span that starts within the new one would hide the rest of that.
        spans.retain(|start, _| !span.offsets.contains(start));
        spans.insert(span.offsets.start, span);
        spans.len()
    }

    pub(super) fn is_checked(&self, kind: IndexKind) -> bool {
        self.open().is_checked[kind as usize]
    }

    pub(super) fn set_checked(&self, kind: IndexKind) {
        self.open().is_checked[kind as usize] = true;
    }

    /// The aborted transactions, if read.
    pub(super) fn aborted(&self) -> Option<Arc<[AbortedTxn]>> {
        self.open().aborted.clone()
    }

    pub(super) fn is_log(&self, file: &FileRef) -> bool {
        lock(&self.open).log.as_ref().is_some_and(|log| Arc::ptr_eq(&log.file, file))
    }

    /// Closes the offset index if reopening it would verify it. Returns whether it did.
    pub(super) fn close_index(&self) -> bool {
        let mut open = self.open();
        let closes = self.tracker.is_some() && !open.pinned;
        if closes {
            (open.index, open.is_checked) = (None, Default::default());
        }
        closes
    }

    /// Takes over the records of a new segment. Blocks.
    pub(super) fn set_log(&self, file: FileRef) {
        let counted = self.cache().map(OpenFiles::admit);
        self.keep(|open| &mut open.log, Cached { file, _counted: counted });
    }

    fn keep(&self, place: fn(&mut Open) -> &mut Option<Cached>, cached: Cached) {
        let mut open = self.open();
        *place(&mut open) = Some(cached);
        let was_queued = std::mem::replace(&mut open.is_queued, true);
        drop(open);
        if let Some(cache) = self.cache().filter(|_| !was_queued) {
            cache.enqueue(self.this.clone());
        }
    }

    fn open_file(
        &self,
        place: fn(&mut Open) -> &mut Option<Cached>,
        suffix: &str,
        mode: OpenMode,
    ) -> io::Result<FileRef> {
        let cached = || file_of(place(&mut self.open()).as_ref());
        if let Some(file) = cached() {
            return Ok(file);
        }
        // The gate also keeps the eviction below from closing this segment's other file.
        let _gate = lock(&self.gate);
        lock(&self.open).check()?;
        if let Some(file) = cached() {
            return Ok(file);
        }
        let counted = self.cache().map(OpenFiles::admit);
        let file = self.fs.open(&self.path(suffix), mode)?;
        self.keep(place, Cached { file: Arc::clone(&file), _counted: counted });
        Ok(file)
    }

    /// Opens the records. Blocks.
    pub(super) fn open_log(&self) -> io::Result<FileRef> {
        self.check_records()?;
        self.open_file(|open| &mut open.log, LOG_SUFFIX, OpenMode::ReadWrite)
    }

    /// Opens the offset index. Blocks.
    pub(super) fn open_index(&self) -> io::Result<FileRef> {
        let is_open = self.open().index.is_some();
        let open = || self.open_file(|open| &mut open.index, INDEX_SUFFIX, OpenMode::Read);
        if self.tracker.is_none() || is_open || self.is_checked(IndexKind::Offset) {
            match open() {
                // The file was removed after its check.
                Err(error) if error.kind() == io::ErrorKind::NotFound && self.tracker.is_some() => {
                }
                opened => return opened,
            }
        }
        let (bytes, is_in_file) = self.read_index_anyhow(IndexKind::Offset)?;
        if is_in_file {
            return open();
        }
        let file = overlay::over(Arc::new(EmptyFile), vec![(0, bytes.into())]);
        self.keep(|open| &mut open.index, Cached { file: Arc::clone(&file), _counted: None });
        Ok(file)
    }

    /// Reads the aborted transactions. Blocks.
    pub(super) fn read_aborted(&self) -> io::Result<Arc<[AbortedTxn]>> {
        let mut bytes = self.read_index(IndexKind::Transaction)?;
        if self.has_unchecked_index() && txn_index::parse(&bytes).is_err() {
            self.rebuild_indexes()?;
            bytes = self.read_index(IndexKind::Transaction)?;
        }
        if self.is_obsolete() {
            return self.aborted().ok_or_else(|| io::ErrorKind::NotFound.into());
        }
        let list = txn_index::parse(&bytes).map_err(|FormatError(text)| {
            let path = self.path(TXN_INDEX_SUFFIX);
            io::Error::new(io::ErrorKind::InvalidData, format!("{}: {text}", path.display()))
        })?;
        let list: Arc<[AbortedTxn]> = list.into();
        self.open().aborted = Some(list.clone());
        Ok(list)
    }

    /// Opens all that readers may ask for and keeps it open: the names are about to be another segment's. Blocks.
    pub(super) fn pin(&self) -> io::Result<()> {
        loop {
            let _held = (self.open_log()?, self.open_index()?);
            self.read_aborted()?;
            // A rebuild of the indexes closes them again.
            let mut open = self.open();
            if open.log.is_some() && open.index.is_some() && open.aborted.is_some() {
                open.pinned = true;
                return Ok(());
            }
        }
    }

    /// Undoes [`Self::pin`]: the names stay this segment's.
    pub(super) fn unpin(&self) {
        self.open().pinned = false;
    }

    /// Whether the names may be another segment's.
    pub(super) fn is_pinned(&self) -> bool {
        self.open().pinned
    }

    /// Closes synced files if nothing asked for them since the last call.
    pub(super) fn close_if_idle(&self) {
        let mut open = lock(&self.open);
        let is_held = open.log.as_ref().is_some_and(Cached::is_held);
        if !std::mem::take(&mut open.is_active) && !open.pinned && !open.is_dirty && !is_held {
            *open = Open { is_queued: open.is_queued, failure: open.failure, ..Open::default() };
        }
    }
}

impl Holder for SegmentFiles {
    fn evict(&self, spares_used: bool) -> bool {
        let Ok(_gate) = self.gate.try_lock() else { return false };
        let mut open = lock(&self.open);
        let is_held = [&open.log, &open.index].into_iter().flatten().any(Cached::is_held);
        if (std::mem::take(&mut open.is_used) && spares_used) || is_held || open.pinned {
            return false;
        }
        let (log, index) = (open.log.take(), open.index.take());
        let is_dirty = log.is_some() && std::mem::take(&mut open.is_dirty);
        open.is_queued = false;
        drop(open);
        if let Some(cache) = self.cache() {
            cache.count_evictions(u64::from(log.is_some()) + u64::from(index.is_some()));
        }
        if let Some(Err(error)) = log.filter(|_| is_dirty).map(|log| log.file.sync_data()) {
            let path = self.path(LOG_SUFFIX);
            tracing::error!(path = %path.display(), %error, "failed to sync a segment before closing it");
            lock(&self.open).failure = Some(error.raw_os_error().unwrap_or(libc::EIO));
        }
        true
    }
}
