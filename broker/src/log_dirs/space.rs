//! The ledger of a file system: how many bytes and inodes are left, and who may take them.
//!
//! Each kind of work ([`Need`]) must leave its own floor free, so that a filling disk stops producers
//! first, then offset commits, and markers and group membership last. The ledger is an estimate.
//! A write that finds the disk full anyway waits, and reports that with [`Space::note_full`].

mod books;
mod forecast;
pub(crate) mod usage;
pub(crate) mod volume;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use storage::ballast::PIECES;
use tokio::sync::Notify;

use self::books::{Books, LAST_PIECES};
pub(crate) use self::books::{Need, Shortage};
use crate::runtime::device::Device;
use crate::runtime::disks::Reading;
use crate::runtime::lock;

/// With less free space, logs do not buffer their writes.
const BUFFERING_MIN: u64 = 256 << 20;
/// One preallocation takes at most this fraction of the spare space.
const PREALLOCATION_DIVISOR: u64 = 16;
const BLOCK_BYTES: u64 = 4096;

/// What a piece of work takes of a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Cost {
    bytes: u64,
    files: u64,
}

impl Cost {
    /// A partition directory and the empty files of its first segment.
    pub(crate) const NEW_LOG: Self = Self { bytes: BLOCK_BYTES, files: 4 };
    /// The small files that come with a log's first record.
    const FIRST_APPEND: Self = Self { bytes: 6 * BLOCK_BYTES, files: 4 };
    /// The empty files of a new segment.
    pub(crate) const ROLL: Self = Self { bytes: 0, files: 3 };
    /// The last blocks of a segment's indexes, its producer snapshot and its manifest entry.
    pub(crate) const SAVE: Self = Self { bytes: 4 * BLOCK_BYTES, files: 1 };
    /// A roll and its save.
    const SEAL: Self = Self { bytes: Self::SAVE.bytes, files: Self::ROLL.files + Self::SAVE.files };
}

/// How much of the ballast the work that lacks space may release.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Urgency {
    /// The work is periodic, and loses nothing by waiting.
    Background = 1,
    /// Records that were accepted wait, or markers, or compaction.
    Append,
    /// The work changes metadata or deletes data.
    Freeing,
}

impl Urgency {
    /// The pieces of the ballast that must stay.
    fn kept_pieces(self) -> usize {
        match self {
            Self::Background => PIECES,
            Self::Append => LAST_PIECES,
            Self::Freeing => 0,
        }
    }
}

/// What is left in one file system. All cores share it, and an append takes no lock.
#[derive(Debug)]
pub(crate) struct Space {
    /// The free bytes at the last reading, less those that were taken since.
    free: AtomicI64,
    /// What each [`Need`] must leave of them, as the books have it.
    floors: [AtomicI64; Need::ALL.len()],
    usable: AtomicU64,
    is_low: AtomicBool,
    /// A follower in the ISR has been refused since the space became low.
    refuses_followers: AtomicBool,
    /// The largest append that was refused since the last reading; smaller ones may still fit.
    refused: AtomicI64,
    /// Bytes that repaired replicas are still going to fetch.
    promised: AtomicU64,
    /// The number of [`NewFiles`].
    new_logs: AtomicU64,
    books: Mutex<Books>,
    /// The highest [`Urgency`] of the work that has lacked space since the monitor last looked.
    wanted: AtomicU8,
    /// The number of writes that have found the disk full.
    failures: AtomicU64,
    changed: Notify,
    pub(crate) writes: DirectoryWrites,
    pub(crate) device: Box<Device>,
}

/// The writes of one file system, by which its logs pace their large ones.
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
            free: AtomicI64::new(i64::MAX),
            floors: Need::ALL.map(|_| AtomicI64::new(i64::MIN)),
            usable: AtomicU64::new(u64::MAX),
            is_low: AtomicBool::new(false),
            refuses_followers: AtomicBool::new(false),
            refused: AtomicI64::new(0),
            promised: AtomicU64::new(0),
            new_logs: AtomicU64::new(0),
            books: Mutex::default(),
            wanted: AtomicU8::new(0),
            failures: AtomicU64::new(0),
            changed: Notify::new(),
            writes: DirectoryWrites::default(),
            device: Box::default(),
        }
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Taking space.
impl Space {
    /// Takes room for a producer's append; false when the mark would be passed.
    #[must_use]
    pub(crate) fn take(&self, bytes: usize) -> bool {
        self.take_for(Need::Data, bytes as u64)
    }

    /// Takes bytes unless that passes the floor of `need`.
    #[inline]
    pub(crate) fn take_for(&self, need: Need, bytes: u64) -> bool {
        let has_room = self.has_room(need, bytes);
        if has_room {
            self.free.fetch_sub(signed(bytes), Ordering::Relaxed);
        } else {
            self.note_refusal(need, bytes);
        }
        has_room
    }

    #[inline]
    pub(crate) fn has_room(&self, need: Need, bytes: u64) -> bool {
        self.left(need) >= signed(bytes)
    }

    /// The bytes that work of this kind may still take; negative if it has stopped.
    #[inline]
    fn left(&self, need: Need) -> i64 {
        let floor = self.floors[need as usize].load(Ordering::Relaxed);
        if floor == i64::MAX { -1 } else { self.free.load(Ordering::Relaxed).saturating_sub(floor) }
    }

    /// The most that [`Self::take_for`] would grant now.
    pub(crate) fn room(&self, need: Need) -> u64 {
        u64::try_from(self.left(need)).unwrap_or(0)
    }

    #[cold]
    fn note_refusal(&self, need: Need, bytes: u64) {
        match need {
            Need::Data => _ = self.refused.fetch_max(signed(bytes), Ordering::Relaxed),
            Need::Compaction | Need::Essential => self.want(Urgency::Append),
            Need::Replication => self.refuses_followers.store(true, Ordering::Relaxed),
            Need::Spare | Need::Commit | Need::Recovery => {}
        }
    }

    /// As [`Self::has_room`], for work that creates files.
    pub(crate) fn can_afford(&self, need: Need, cost: Cost) -> bool {
        self.has_room(need, cost.bytes) && lock(&self.books).files_left(need) >= Some(cost.files)
    }

    /// Records work that runs whatever is left.
    pub(crate) fn charge(&self, cost: Cost) {
        self.free.fetch_sub(signed(cost.bytes), Ordering::Relaxed);
        self.edit(|books| books.taken_files += cost.files);
    }

    /// As [`Self::take_for`], for the first append to a log.
    pub(crate) fn take_with_files(self: &Arc<Self>, need: Need, bytes: u64) -> Option<NewFiles> {
        self.take_for(need, bytes.saturating_add(Cost::FIRST_APPEND.bytes)).then(|| {
            self.charge(Cost { bytes: 0, ..Cost::FIRST_APPEND });
            self.new_logs.fetch_add(1, Ordering::Relaxed);
            NewFiles(Arc::clone(self))
        })
    }

    /// Whether background work can add these bytes and still leave producers as much as the mark.
    pub(crate) fn has_spare(&self, bytes: u64) -> bool {
        self.has_room(Need::Spare, bytes.saturating_add(self.promised.load(Ordering::Relaxed)))
    }

    /// Reserves space for background work that adds data, if [`Self::has_spare`].
    pub(crate) fn take_spare(&self, bytes: u64) -> bool {
        self.has_spare(bytes) && self.take_for(Need::Spare, bytes)
    }

    /// As [`Self::take_spare`], for space that appends will use. Producers keep most of what is left.
    pub(crate) fn preallocate(&self, bytes: u64) -> bool {
        self.has_spare(bytes.saturating_mul(PREALLOCATION_DIVISOR)) && self.take_spare(bytes)
    }

    /// As [`Self::take_spare`], for bytes that are written much later.
    pub(crate) fn promise(self: &Arc<Self>, bytes: u64) -> Option<Promise> {
        self.promised.fetch_add(bytes, Ordering::SeqCst);
        Some(Promise { space: Arc::clone(self), bytes }).filter(|_| self.has_spare(0))
    }

    /// Returns bytes that were taken, but are free.
    pub(crate) fn refund(&self, bytes: u64) {
        let add = |free: i64| Some(free.saturating_add_unsigned(bytes));
        let _ = self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    /// Whether retention can roll a segment in order to delete it. That may use all that is left.
    pub(crate) fn may_roll_to_delete(&self) -> bool {
        let books = lock(&self.books);
        let files = books.reading.and_then(|it| it.files).map_or(u64::MAX, |it| it.usable);
        // The segment is deleted without its seal if that lacks space.
        let has_files = files.saturating_sub(books.taken_files) >= Cost::ROLL.files;
        drop(books);
        if !has_files {
            self.want(Urgency::Freeing);
        }
        has_files
    }

    /// Whether an active segment of this size should roll early, so that compaction can take it.
    pub(crate) fn is_worth_compacting(&self, segment_bytes: u64) -> bool {
        let bytes_min = (lock(&self.books).reserve_bytes() / 64).max(4 * Cost::SEAL.bytes);
        segment_bytes >= bytes_min && self.can_afford(Need::Compaction, Cost::SEAL)
    }
}

/// The state of the file system.
impl Space {
    /// Takes a reading that may lack `unwritten_bytes` of what was taken.
    fn update(&self, reading: Reading, mark: Option<u64>, unwritten_bytes: u64) {
        let new_logs = self.new_logs.load(Ordering::Relaxed);
        let unwritten_bytes = unwritten_bytes + new_logs * Cost::FIRST_APPEND.bytes;
        self.edit(|books| {
            (books.reading, books.mark) = (Some(reading), mark);
            books.taken_files = new_logs * Cost::FIRST_APPEND.files;
            let free = signed(reading.bytes.usable).saturating_sub_unsigned(unwritten_bytes);
            self.free.store(free, Ordering::Relaxed);
        });
        self.usable.store(reading.bytes.usable, Ordering::Relaxed);
        let refused = self.refused.swap(0, Ordering::Relaxed);
        self.is_low.store(self.left(Need::Data) < refused.max(1), Ordering::Relaxed);
        self.refuses_followers.fetch_and(self.is_low(), Ordering::Relaxed);
    }

    fn edit(&self, edit: impl FnOnce(&mut Books)) {
        let mut books = lock(&self.books);
        edit(&mut books);
        for (floor, need) in self.floors.iter().zip(Need::ALL) {
            floor.store(books.floor(need), Ordering::Relaxed);
        }
    }

    /// Notes that a write has failed for lack of space. Producers and commits stop at once.
    pub(crate) fn note_full(&self, urgency: Urgency) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.edit(|books| books.is_exhausted = true);
        self.is_low.store(true, Ordering::Relaxed);
        self.want(urgency);
    }

    fn want(&self, urgency: Urgency) {
        if self.wanted.fetch_max(urgency as u8, Ordering::Relaxed) < urgency as u8 {
            self.changed.notify_one();
        }
    }

    fn take_wanted(&self) -> Option<Urgency> {
        let wanted = self.wanted.swap(0, Ordering::Relaxed);
        let all = [Urgency::Background, Urgency::Append, Urgency::Freeing];
        all.into_iter().find(|urgency| *urgency as u8 == wanted)
    }

    /// Bytes that the file system had free at the last look.
    #[must_use]
    pub(crate) fn usable_bytes(&self) -> u64 {
        self.usable.load(Ordering::Relaxed)
    }

    /// The inodes that the file system had free at the last reading, if it has a limit.
    pub(crate) fn usable_files(&self) -> Option<u64> {
        Some(lock(&self.books).reading?.files?.usable)
    }

    /// The number of writes that have found the disk full.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(crate) fn ballast_bytes(&self) -> u64 {
        let books = lock(&self.books);
        books.piece_bytes * (PIECES - books.missing_pieces) as u64
    }

    /// Buffered records have no disk space yet, and a log that cannot write them stops.
    pub(crate) fn has_room_for_write_buffers(&self) -> bool {
        self.usable_bytes() >= BUFFERING_MIN && !self.is_low()
    }

    /// Whether producers are refused.
    #[must_use]
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Whether followers in the ISR are refused too.
    pub(crate) fn refuses_followers(&self) -> bool {
        self.refuses_followers.load(Ordering::Relaxed)
    }

    /// Waits for a second, and then while producers are refused, up to `seconds` in all.
    pub(crate) async fn wait_while_low(&self, seconds: u8) {
        for _ in 0..seconds.max(1) {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            if !self.is_low() {
                break;
            }
        }
    }

    /// Whether producers are refused, or soon will be. Space is then freed without delay.
    pub(crate) fn is_tight(&self) -> bool {
        self.is_low() || self.left(Need::Spare) < 0
    }

    /// The bytes to free so that the file system is not tight again at once.
    pub(crate) fn shortfall_bytes(&self) -> u64 {
        let books = lock(&self.books);
        let goal = books.mark_bytes().saturating_mul(3).max(2 * PIECES as u64 * books.piece_bytes);
        // The free bytes say nothing about a lack of inodes or a quota.
        let free = if books.shortage() == Shortage::Bytes { self.usable_bytes() } else { 0 };
        goal.saturating_sub(free)
    }

    /// Whether only metadata and deletions may take what is left.
    pub(crate) fn is_at_last_reserve(&self) -> bool {
        self.is_low() && {
            let books = lock(&self.books);
            books.missing_pieces > PIECES - LAST_PIECES
                && self.room(Need::Essential) < books.piece_bytes
        }
    }

    /// What has run out, while producers are refused.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        self.is_low().then(|| lock(&self.books).shortage())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::disks::DiskSpace;

    const GIB: u64 = 1 << 30;

    /// Applies a reading, and returns whether the directory is low if that has changed.
    fn refresh(space: &Space, bytes: DiskSpace, mark: Option<u64>) -> Option<bool> {
        let was_low = space.is_low();
        space.update(Reading { bytes, files: None }, mark, 0);
        Some(space.is_low()).filter(|is_low| *is_low != was_low)
    }

    fn disk(total: u64, usable: u64) -> DiskSpace {
        DiskSpace { total, usable }
    }

    #[test]
    fn appends_stop_at_the_mark_and_go_on_when_there_is_room() {
        let space = Space::default();
        assert!(space.take(1 << 40), "nobody has looked yet");
        assert_eq!(refresh(&space, disk(100 * GIB, 10_100), Some(10_000)), None);
        assert!(space.take(60));
        assert!(!space.take(60), "40 are left");
        assert!(space.take(40));
        assert!(!space.take(1));
        assert_eq!(refresh(&space, disk(100 * GIB, 10_050), Some(10_000)), Some(true), "refused");
        assert!(space.take(50), "a small one fits");
        assert_eq!(refresh(&space, disk(100 * GIB, 20_000), Some(10_000)), Some(false));
        assert_eq!(refresh(&space, disk(100 * GIB, 9_999), Some(10_000)), Some(true));
        assert_eq!(refresh(&space, disk(100 * GIB, 9_000), Some(10_000)), None);
        assert!(space.is_low() && !space.take(1));
        assert_eq!(refresh(&space, disk(100 * GIB, 20_000), Some(10_000)), Some(false));
        assert!(!space.is_low() && space.take(10_000));
    }

    #[test]
    fn background_work_leaves_room_for_producers_and_never_fills_the_disk() {
        let space = Space::default();
        refresh(&space, disk(GIB, 3_000), Some(1_000));
        assert!(!space.take_spare(1_001) && space.take_spare(1_000) && !space.has_spare(1));
        assert!(space.take(1_000) && !space.take(1));
        assert!(space.take_for(Need::Commit, 250) && !space.take_for(Need::Commit, 1));
        assert!(space.take_for(Need::Recovery, 250) && !space.take_for(Need::Recovery, 1));
        assert!(space.take_for(Need::Essential, 500) && !space.take_for(Need::Essential, 1));
        refresh(&space, disk(GIB, 3_000), Some(0));
        assert!(!space.take_spare(3_001) && space.take_spare(3_000), "without a mark");
    }

    #[test]
    fn a_failed_write_stops_producers_and_commits_whatever_the_disk_reports() {
        let space = Space::default();
        refresh(&space, disk(GIB, GIB), Some(0));
        space.note_full(Urgency::Append);
        assert_eq!(refresh(&space, disk(GIB, GIB), Some(0)), None);
        assert!(!space.take(1) && !space.has_room(Need::Commit, 0));
        assert!(space.take_for(Need::Essential, 1));
        assert_eq!(space.shortage(), Some(Shortage::Quota));
        assert_eq!((space.take_wanted(), space.take_wanted()), (Some(Urgency::Append), None));
    }

    #[test]
    fn a_promise_outlasts_a_refresh() {
        let space = Arc::new(Space::default());
        refresh(&space, disk(GIB, 3_000), Some(1_000));
        let promise = space.promise(600).expect("room");
        refresh(&space, disk(GIB, 3_000), Some(1_000));
        assert!(space.promise(600).is_none() && space.has_spare(400));
        drop(promise);
        assert!(space.promise(600).is_some());
    }

    #[test]
    fn the_files_of_a_new_log_count_until_they_are_written() {
        let (space, room) = (Arc::new(Space::default()), disk(GIB, 31_000));
        refresh(&space, room, Some(1_000));
        let files = space.take_with_files(Need::Data, 100).expect("room for one log");
        refresh(&space, room, Some(1_000));
        assert!(space.take_with_files(Need::Data, 100).is_none() && space.take(100));
        drop(files);
        refresh(&space, room, Some(1_000));
        assert!(space.take_with_files(Need::Data, 100).is_some());
    }

    #[test]
    fn the_mark_follows_the_disk_where_none_is_set() {
        let space = Space::default();
        assert_eq!(refresh(&space, disk(100 * GIB, GIB), None), Some(true));
        assert_eq!(refresh(&space, disk(100 * GIB, GIB + 1), None), Some(false));
        // A twentieth of a gibibyte is 51 MiB.
        assert_eq!(refresh(&space, disk(GIB, GIB / 20), None), Some(true));
        assert_eq!(refresh(&space, disk(GIB, GIB / 10), None), Some(false));
        assert_eq!(refresh(&space, disk(GIB, 0), Some(0)), None, "0 is no mark");
        assert!(space.take(1));
    }

    #[test]
    fn appends_into_preallocated_space_count_once() {
        let space = Space::default();
        refresh(&space, DiskSpace { total: 2000, usable: 1800 }, Some(100));
        assert!(!space.preallocate(101) && space.preallocate(100) && space.take(100));
        space.refund(100);
        assert!(space.take(1600) && !space.take(1));
    }
}
