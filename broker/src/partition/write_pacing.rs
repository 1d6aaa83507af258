//! Keeps the large writes of one log from delaying the small writes of others.
//!
//! A disk serves writes roughly in order, so a small one waits for everything in flight. While another
//! log of the directory makes small writes, a log therefore sends large ones in pieces, one at a time.
//! A huge batch that lacks the memory for a direct write is synced whole. Such syncs get a third of
//! the disk's time.

use std::cell::{Cell, OnceCell};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::log_dirs::space::DirectoryWrites;
use crate::runtime::clock::monotonic;

const PIECE_BYTES: usize = 256 << 10;
/// Pacing ends when the directory has had this many large writes since the last small one.
const PACED_WRITES: u64 = 256;
/// The small writes of a log do not count for this many writes after a large one.
const HEAVY_WRITES: u8 = 64;
/// A log joins no batches into a write above this size.
const HUGE_BYTES: usize = 4 << 20;
/// A stall of the disk is not the work of one sync.
const SYNC_TIME_MAX: Duration = Duration::from_millis(100);

/// The writes of one log.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    heavy_writes: Cell<u8>,
    huge: OnceCell<Box<HugeWrites>>,
}

#[derive(Debug)]
struct HugeWrites {
    write_start: Cell<Instant>,
    sync_start: Cell<Instant>,
    sync_time: Cell<Duration>,
}

impl Pacing {
    /// The size to which the next direct write is limited, if any.
    pub(super) fn piece_bytes(&self, directory: &DirectoryWrites) -> Option<usize> {
        let is_paced = self.heavy_writes.get() > 0
            && directory.large.load(Ordering::Relaxed)
                < directory.paced_until.load(Ordering::Relaxed);
        is_paced.then_some(PIECE_BYTES)
    }

    /// How long a write to the page cache has to wait.
    pub(super) fn delay(&self, directory: &DirectoryWrites, bytes: usize) -> Option<Duration> {
        self.piece_bytes(directory).filter(|_| bytes > HUGE_BYTES)?;
        let now = monotonic();
        let huge = self.huge.get_or_init(|| {
            let [write_start, sync_start] = [now; 2].map(Cell::new);
            Box::new(HugeWrites { write_start, sync_start, sync_time: Cell::default() })
        });
        huge.write_start.update(|last| now.max(last + huge.sync_time.get() * 3));
        Some(huge.write_start.get() - now).filter(|it| !it.is_zero())
    }

    pub(super) fn note_sync_start(&self) {
        if let Some(huge) = self.huge.get() {
            huge.sync_start.set(monotonic());
        }
    }

    pub(super) fn note_sync_end(&self) {
        if let Some(huge) = self.huge.get() {
            huge.sync_time.set((monotonic() - huge.sync_start.get()).min(SYNC_TIME_MAX));
        }
    }

    pub(super) fn note_write(&self, directory: &DirectoryWrites, bytes: usize) {
        if bytes >= PIECE_BYTES {
            self.heavy_writes.set(HEAVY_WRITES);
            directory.large.fetch_add(1, Ordering::Relaxed);
        } else if self.heavy_writes.replace(self.heavy_writes.get().saturating_sub(1)) == 0 {
            // Without large writes the cores only read this cache line.
            let end = directory.large.load(Ordering::Relaxed) + PACED_WRITES;
            if directory.paced_until.load(Ordering::Relaxed) != end {
                directory.paced_until.store(end, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_paced_only_while_another_makes_small_writes() {
        let (directory, heavy, light) = <(DirectoryWrites, Pacing, Pacing)>::default();
        heavy.note_write(&directory, 18_000_000);
        heavy.note_write(&directory, 4_096);
        assert_eq!(heavy.piece_bytes(&directory), None);
        light.note_write(&directory, 100_000);
        assert_eq!(light.piece_bytes(&directory), None);
        for _ in 0..PACED_WRITES {
            assert_eq!(heavy.piece_bytes(&directory), Some(PIECE_BYTES));
            heavy.note_write(&directory, PIECE_BYTES);
        }
        assert_eq!(heavy.piece_bytes(&directory), None);
    }

    #[test]
    fn only_a_huge_write_beside_small_ones_waits_after_a_sync() {
        let (directory, heavy, light) = <(DirectoryWrites, Pacing, Pacing)>::default();
        heavy.note_write(&directory, 18_000_000);
        assert!(heavy.delay(&directory, 18_000_000).is_none() && heavy.huge.get().is_none());
        light.note_write(&directory, 100_000);
        assert_eq!(heavy.delay(&directory, 18_000_000), None);
        heavy.huge.get().unwrap().sync_time.set(Duration::from_secs(3_600));
        assert_eq!(heavy.delay(&directory, HUGE_BYTES), None);
        assert!(heavy.delay(&directory, 18_000_000) > Some(Duration::from_secs(7_200)));
    }
}
