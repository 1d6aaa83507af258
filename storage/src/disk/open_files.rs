//! [`OpenFiles`]: the bounded cache of open segment files that all partitions share.
//!
//! The files stay with their segments, so a hit touches nothing shared. The cache counts them, and
//! a thread that opens another file first evicts the segments that were not used recently (CLOCK).
//! A file that a slice or a disk operation holds cannot be evicted, and still counts.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::{File, FileRef};

/// One read may need the records and the index of two segments at once.
const CAPACITY_MIN: usize = 4;
/// How many segments one open may pass over. Recent use protects a segment for half of them.
const PASSED_MAX: usize = 128;

/// The owner of cached files.
pub(crate) trait Holder: Send + Sync {
    /// Closes the files unless they are held or, with `spares_used`, were used since the last
    /// call. Returns whether none is open now. May block.
    fn evict(&self, spares_used: bool) -> bool;
}

#[derive(Debug, Default)]
struct Queue {
    holders: VecDeque<Weak<dyn Holder>>,
    /// The length at which dropped holders are removed.
    purge_at: usize,
}

/// The cache of open segment files. It has no bound until [`OpenFiles::set_capacity`] sets one.
#[derive(Debug)]
pub struct OpenFiles {
    capacity: AtomicUsize,
    open: AtomicUsize,
    leases: AtomicUsize,
    /// The permits that responses hold.
    pub(super) lent: AtomicUsize,
    misses: AtomicU64,
    evictions: AtomicU64,
    queue: Mutex<Queue>,
}

/// Counts one open file until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted(Arc<OpenFiles>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// The permission to hold a file for longer than one write.
#[derive(Debug, Default)]
pub(crate) struct Lease(Option<Arc<OpenFiles>>);

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(cache) = &self.0 {
            cache.leases.fetch_sub(1, Relaxed);
        }
    }
}

/// A handle from [`File::open_direct`], which counts as an open file but cannot be evicted.
#[derive(Debug)]
pub(crate) struct DirectFile {
    file: FileRef,
    _lease: Lease,
    _counted: Counted,
}

impl DirectFile {
    pub(crate) fn handle(&self) -> FileRef {
        Arc::clone(&self.file)
    }
}

impl Default for OpenFiles {
    fn default() -> Self {
        let (open, leases, lent, misses, evictions, queue) = Default::default();
        Self {
            capacity: AtomicUsize::new(usize::MAX),
            open,
            leases,
            lent,
            misses,
            evictions,
            queue,
        }
    }
}

impl OpenFiles {
    /// Sets how many files may be open. Later opens, or [`OpenFiles::trim`], close the excess.
    pub fn set_capacity(&self, files: usize) {
        self.capacity.store(files.max(CAPACITY_MIN), Relaxed);
    }

    /// How many files may be open.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.capacity.load(Relaxed)
    }

    /// How many files are open.
    #[must_use]
    pub fn open(&self) -> usize {
        self.open.load(Relaxed)
    }

    /// How many files were opened or created.
    #[must_use]
    pub fn misses(&self) -> u64 {
        self.misses.load(Relaxed)
    }

    /// How many files were closed to make room.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.evictions.load(Relaxed)
    }

    /// Closes the files that exceed the capacity. Blocks.
    pub fn trim(&self) {
        self.shrink_to(self.capacity());
    }

    /// Makes room for one more file, and counts it. Blocks.
    pub(crate) fn admit(self: &Arc<Self>) -> Counted {
        self.misses.fetch_add(1, Relaxed);
        self.open.fetch_add(1, Relaxed);
        self.trim();
        Counted(Arc::clone(self))
    }

    /// Adds a holder that has an open file and is not in the queue.
    pub(crate) fn enqueue(&self, holder: Weak<dyn Holder>) {
        let mut queue = self.queue();
        if queue.holders.len() >= queue.purge_at {
            queue.holders.retain(|holder| holder.strong_count() > 0);
            queue.purge_at = 2 * queue.holders.len() + PASSED_MAX;
        }
        queue.holders.push_back(holder);
    }

    pub(crate) fn count_evictions(&self, files: u64) {
        self.evictions.fetch_add(files, Relaxed);
    }

    /// `None` while leases hold a quarter of the capacity.
    pub(crate) fn lease(self: &Arc<Self>) -> Option<Lease> {
        let lease = Lease(Some(Arc::clone(self)));
        (self.leases.fetch_add(1, Relaxed) < self.capacity() / 4).then_some(lease)
    }

    /// `None` without a lease, or if the file system refuses. The next open evicts the excess.
    pub(crate) fn open_direct(self: &Arc<Self>, file: &dyn File) -> Option<DirectFile> {
        let (_lease, file) = (self.lease()?, file.open_direct()?);
        self.open.fetch_add(1, Relaxed);
        Some(DirectFile { file, _lease, _counted: Counted(Arc::clone(self)) })
    }

    /// Evicts until at most `files` are open, or too many holders have refused. Blocks.
    pub(crate) fn shrink_to(&self, files: usize) {
        let mut passed = 0;
        while self.open() > files && passed < PASSED_MAX {
            let Some(next) = self.queue().holders.pop_front() else { return };
            if next.upgrade().is_some_and(|holder| !holder.evict(passed < PASSED_MAX / 2)) {
                passed += 1;
                self.queue().holders.push_back(next);
            }
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
