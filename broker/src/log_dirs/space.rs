//! The space that is left in a log directory. Below a mark (`kelda.low.space.bytes`) producers are refused with an error after
//! which they try again, while everything else goes on: a disk that is really full would take its directory offline.

#[doc(hidden)]
pub use crate::runtime::disks::{DiskSpace, disk_space};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use kelda_client::admin::low_space_mark;

/// With less free space, logs do not buffer their writes.
const BUFFERING_MIN: u64 = 256 << 20;
/// One preallocation takes at most this fraction of the spare space.
const PREALLOCATION_DIVISOR: u64 = 16;
/// A log's first record brings six small files, each of which takes a block.
const NEW_FILES_BYTES: u16 = 6 * 4096;
/// The files of a roll or of a log's checkpoint, with a margin for long indexes and large blocks.
const SMALL_FILES_BYTES: u64 = 96 << 10;

/// What is left in one log directory, as far as appends are concerned. Looked at by all cores, without a lock.
#[derive(Debug)]
pub struct Space {
    /// Bytes that may be appended before the mark is reached, by the last look at the disk and what was taken since.
    left: AtomicI64,
    mark: AtomicI64,
    /// Bytes that repaired replicas are still going to fetch.
    promised: AtomicU64,
    /// The number of [`NewFiles`].
    new_logs: AtomicU64,
    /// Recent rolls by retention, whose files `usable` may not count yet.
    rolls: AtomicU64,
    usable: AtomicU64,
    /// The largest append that was refused since the last look; smaller ones may still fit.
    refused: AtomicI64,
    is_low: AtomicBool,
    pub(crate) writes: DirectoryWrites,
}

/// The writes of one log directory, by which its logs pace their large ones.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct DirectoryWrites {
    pub(crate) large: AtomicU64,
    /// The value of `large` at which pacing ends.
    pub(crate) paced_until: AtomicU64,
}

/// Space that other background work must not count on, until this is dropped.
#[derive(Debug)]
pub(crate) struct Promise {
    space: Arc<Space>,
    bytes: u64,
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.space.promised.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

/// The space of a new log's small files. It counts as used until this is dropped.
#[derive(Debug)]
pub(crate) struct NewFiles(Arc<Space>);

impl Drop for NewFiles {
    fn drop(&mut self) {
        self.0.new_logs.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for Space {
    /// As much as one likes, until the first look.
    fn default() -> Self {
        Self {
            left: AtomicI64::new(i64::MAX),
            mark: AtomicI64::new(0),
            promised: AtomicU64::new(0),
            new_logs: AtomicU64::new(0),
            rolls: AtomicU64::new(0),
            usable: AtomicU64::new(u64::MAX),
            refused: AtomicI64::new(0),
            is_low: AtomicBool::new(false),
            writes: DirectoryWrites::default(),
        }
    }
}

impl Space {
    /// Takes room for an append; false when the mark would be passed.
    #[must_use]
    pub fn take(&self, bytes: usize) -> bool {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.left.load(Ordering::Relaxed) < bytes {
            self.refused.fetch_max(bytes, Ordering::Relaxed);
            return false;
        }
        self.left.fetch_sub(bytes, Ordering::Relaxed);
        true
    }

    /// As [`Self::take`], for the first append to a log.
    pub(crate) fn take_with_files(self: &Arc<Self>, bytes: usize) -> Option<NewFiles> {
        self.take(bytes.saturating_add(NEW_FILES_BYTES.into())).then(|| {
            self.new_logs.fetch_add(1, Ordering::Relaxed);
            NewFiles(Arc::clone(self))
        })
    }

    /// Whether background work can add these bytes and still leave producers as much as the mark.
    pub(crate) fn has_spare(&self, bytes: u64) -> bool {
        let bytes = bytes.saturating_add(self.promised.load(Ordering::Relaxed));
        self.leaves(bytes, self.mark.load(Ordering::Relaxed))
    }

    /// Reserves space for background work that adds data, if [`Self::has_spare`].
    pub(crate) fn take_spare(&self, bytes: u64) -> bool {
        self.has_spare(bytes) && self.take_leaving(bytes, 0)
    }

    /// As [`Self::take_spare`], for space that appends will use. Producers keep most of what is left.
    pub(crate) fn preallocate(&self, bytes: u64) -> bool {
        self.has_spare(bytes.saturating_mul(PREALLOCATION_DIVISOR)) && self.take_leaving(bytes, 0)
    }

    /// Returns what appends took although they went into preallocated space.
    pub(crate) fn refund(&self, bytes: u64) {
        let add = |left: i64| Some(left.saturating_add_unsigned(bytes));
        let _ = self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    /// As [`Self::take_spare`], for bytes that are written much later.
    pub(crate) fn promise(self: &Arc<Self>, bytes: u64) -> Option<Promise> {
        self.promised.fetch_add(bytes, Ordering::SeqCst);
        Some(Promise { space: Arc::clone(self), bytes }).filter(|_| self.has_spare(0))
    }

    /// Reserves space for work that frees space or restores a replica. It may use half of the
    /// space below the mark; the rest is for metadata, coordinators and markers.
    pub(crate) fn take_reserve(&self, bytes: u64) -> bool {
        self.take_leaving(bytes, -self.mark.load(Ordering::Relaxed) / 2)
    }

    fn leaves(&self, bytes: u64, least: i64) -> bool {
        let left = self.left.load(Ordering::Relaxed).saturating_sub_unsigned(bytes);
        left >= least && bytes <= self.usable_bytes()
    }

    fn take_leaving(&self, bytes: u64, least: i64) -> bool {
        let has_room = self.leaves(bytes, least);
        if has_room {
            self.left.fetch_sub(i64::try_from(bytes).unwrap_or(i64::MAX), Ordering::Relaxed);
        }
        has_room
    }

    /// Takes a look's result; `Some` when the directory is low from now on (true), or no longer (false).
    pub fn refresh(&self, space: DiskSpace, mark: Option<u64>) -> Option<bool> {
        let mark = mark.unwrap_or_else(|| low_space_mark(space.total));
        let unwritten = self.new_logs.load(Ordering::Relaxed) * u64::from(NEW_FILES_BYTES);
        let left = i128::from(space.usable) - i128::from(mark) - i128::from(unwritten);
        let left = i64::try_from(left).unwrap_or(i64::MAX);
        // Without a mark, the disk itself decides.
        self.left.store(if mark == 0 { i64::MAX } else { left }, Ordering::Relaxed);
        self.mark.store(i64::try_from(mark).unwrap_or(i64::MAX), Ordering::Relaxed);
        self.usable.store(space.usable, Ordering::Relaxed);
        let _ = self.rolls.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(it / 2));
        let refused = self.refused.swap(0, Ordering::Relaxed);
        let is_low = mark > 0 && left < refused.max(1);
        (self.is_low.swap(is_low, Ordering::Relaxed) != is_low).then_some(is_low)
    }

    /// Bytes that the file system had free at the last look.
    #[must_use]
    pub fn usable_bytes(&self) -> u64 {
        self.usable.load(Ordering::Relaxed)
    }

    /// Buffered records have no disk space yet, and replay would need it after a crash.
    pub(crate) fn has_room_for_write_buffers(&self) -> bool {
        self.usable_bytes() >= BUFFERING_MIN && !self.is_low()
    }

    /// A log's checkpoint writes small files, and fails the log directory if they do not fit.
    pub(crate) fn has_room_for_small_files(&self) -> bool {
        self.usable_bytes() >= SMALL_FILES_BYTES
    }

    /// Reserves space for a roll by retention, which may use all that is left because it frees more.
    pub(crate) fn take_roll(&self) -> bool {
        let limit = self.usable_bytes() / SMALL_FILES_BYTES;
        let add = |rolls: u64| (rolls < limit).then(|| rolls + 1);
        self.rolls.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    /// Whether producers are refused.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn disk(total: u64, usable: u64) -> DiskSpace {
        DiskSpace { total, usable }
    }

    #[test]
    fn appends_stop_at_the_mark_and_go_on_when_there_is_room() {
        let space = Space::default();
        assert!(space.take(1 << 40), "nobody has looked yet");
        assert_eq!(space.refresh(disk(100 * GIB, 10_100), Some(10_000)), None);
        assert!(space.take(60));
        assert!(!space.take(60), "40 are left");
        assert!(space.take(40));
        assert!(!space.take(1));
        assert_eq!(space.refresh(disk(100 * GIB, 10_050), Some(10_000)), Some(true), "refused");
        assert!(space.take(50), "a small one fits");
        assert_eq!(space.refresh(disk(100 * GIB, 20_000), Some(10_000)), Some(false));
        assert_eq!(space.refresh(disk(100 * GIB, 9_999), Some(10_000)), Some(true));
        assert_eq!(space.refresh(disk(100 * GIB, 9_000), Some(10_000)), None);
        assert!(space.is_low() && !space.take(1));
        assert_eq!(space.refresh(disk(100 * GIB, 20_000), Some(10_000)), Some(false));
        assert!(!space.is_low() && space.take(10_000));
    }

    #[test]
    fn background_work_leaves_room_for_producers_and_never_fills_the_disk() {
        let space = Space::default();
        space.refresh(disk(GIB, 3_000), Some(1_000));
        assert!(!space.take_spare(1_001) && space.take_spare(1_000) && !space.has_spare(1));
        assert!(space.take(1_000) && !space.take(1));
        assert!(space.take_reserve(500) && !space.take_reserve(1));
        space.refresh(disk(GIB, 3_000), Some(0));
        assert!(!space.take_spare(3_001) && space.take_spare(3_000), "without a mark");
    }

    #[test]
    fn the_rolls_of_a_retention_pass_share_the_free_space() {
        let space = Space::default();
        let rolls = |usable| {
            space.refresh(disk(GIB, usable), None);
            (0..1000).filter(|_| space.take_roll()).count()
        };
        assert_eq!([0, 1 << 20, 1 << 20, GIB].map(rolls), [0, 10, 5, 1000]);
    }

    #[test]
    fn a_promise_outlasts_a_refresh() {
        let space = Arc::new(Space::default());
        space.refresh(disk(GIB, 3_000), Some(1_000));
        let promise = space.promise(600).expect("room");
        space.refresh(disk(GIB, 3_000), Some(1_000));
        assert!(space.promise(600).is_none() && space.has_spare(400));
        drop(promise);
        assert!(space.promise(600).is_some());
    }

    #[test]
    fn the_files_of_a_new_log_count_until_they_are_written() {
        let (space, room) = (Arc::new(Space::default()), disk(GIB, 31_000));
        space.refresh(room, Some(1_000));
        let files = space.take_with_files(100).expect("room for one log");
        space.refresh(room, Some(1_000));
        assert!(space.take_with_files(100).is_none() && space.take(100));
        drop(files);
        space.refresh(room, Some(1_000));
        assert!(space.take_with_files(100).is_some());
    }

    #[test]
    fn the_mark_follows_the_disk_where_none_is_set() {
        let space = Space::default();
        assert_eq!(space.refresh(disk(100 * GIB, GIB), None), Some(true));
        assert_eq!(space.refresh(disk(100 * GIB, GIB + 1), None), Some(false));
        // A twentieth of a gibibyte is 51 MiB.
        assert_eq!(space.refresh(disk(GIB, GIB / 20), None), Some(true));
        assert_eq!(space.refresh(disk(GIB, GIB / 10), None), Some(false));
        assert_eq!(space.refresh(disk(GIB, 0), Some(0)), None, "0 is no mark");
        assert!(space.take(1));
    }

    #[test]
    fn appends_into_preallocated_space_count_once() {
        let space = Space::default();
        space.refresh(DiskSpace { total: 2000, usable: 1800 }, Some(100));
        assert!(!space.preallocate(101) && space.preallocate(100) && space.take(100));
        space.refund(100);
        assert!(space.take(1600) && !space.take(1));
    }
}
