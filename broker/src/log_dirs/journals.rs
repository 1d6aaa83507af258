//! The journals of one log directory: one for each core, until all cores share the last.
//!
//! A log only ever moves to the journal that is replayed last, so replay finds its entries in order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use storage::dirs::LogDir;
use storage::journal::Journal;
use uuid::Uuid;

use crate::runtime::lock;
use crate::runtime::placement::CoreId;

/// The slot of a partition on its core. The slot may have a new partition by the time it is used,
/// which is then only asked for a sync, or told of its own journal's progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) core: CoreId,
    pub(crate) slot: u32,
}

/// A journal on cache lines of its own.
#[derive(Debug)]
#[repr(align(64))]
struct Lane(Mutex<Journal<Owner>>);

#[derive(Debug)]
pub(crate) struct DirectoryJournals {
    /// In the order of their replay.
    lanes: Vec<Lane>,
    is_shared: AtomicBool,
    /// The disk space and the memory of all of them.
    max_bytes: u64,
    memory_bytes: usize,
}

impl DirectoryJournals {
    pub(crate) fn new(dir: &LogDir, cores: usize, max_bytes: u64, memory_bytes: usize) -> Self {
        let journal = |_| {
            let mut journal = Journal::new(dir, max_bytes / cores as u64, Uuid::new_v4());
            journal.wait_for_space();
            journal.limit_memory(memory_bytes / cores);
            journal
        };
        let mut journals = Vec::from_iter((0..cores).map(journal));
        journals.sort_by(|a, b| a.path().cmp(b.path()));
        let lanes = journals.into_iter().map(|journal| Lane(Mutex::new(journal))).collect();
        Self { lanes, is_shared: AtomicBool::new(false), max_bytes, memory_bytes }
    }

    /// The journal of a core, or the one for all cores.
    #[inline]
    pub(crate) fn lock(&self, core: CoreId, is_shared: bool) -> MutexGuard<'_, Journal<Owner>> {
        lock(&self.lanes[if is_shared { self.lanes.len() - 1 } else { core.index() }].0)
    }

    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Acquire)
    }

    /// Gives the last journal the limits that the others have not used, and sends all logs to it.
    pub(crate) fn share(&self) {
        let Some((shared, others)) = self.lanes.split_last() else { return };
        let taken_bytes: u64 = others.iter().map(|it| lock(&it.0).set_max_bytes(0)).sum();
        let mut shared = lock(&shared.0);
        shared.set_max_bytes(self.max_bytes.saturating_sub(taken_bytes));
        shared.limit_memory(self.memory_bytes);
        self.is_shared.store(true, Ordering::Release);
    }
}
