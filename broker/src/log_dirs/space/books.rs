//! [`Books`]: what is known of a file system, and how much of it each kind of work must leave free.
//! It does no IO.

use kelda_client::admin::{low_inode_mark, low_space_mark};
use storage::ballast::PIECES;

use crate::runtime::disks::{DiskSpace, Reading};

/// The ballast holds this much,
const BALLAST_BYTES: u64 = 4 << 20;
/// one block more for each log,
const BALLAST_BYTES_PER_LOG: u64 = 4096;
/// and at most this fraction of the file system.
const BALLAST_DIVISOR: u64 = 64;
/// Only metadata and deletions release the last pieces of the ballast.
pub(super) const LAST_PIECES: usize = PIECES / 2;

/// The kinds of work that need space, in the order in which they stop. Metadata and deletions never
/// ask.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Need {
    /// Preallocation, replicas that move here, and mirrors.
    Spare,
    /// Producers, new partitions, and followers outside the ISR.
    Data,
    /// Followers in the ISR, which take what a leader with an equal disk has accepted.
    Replication,
    /// Offset commits, share acknowledgements, and new transactions.
    Commit,
    /// Repairs, and followers of system topics that the ISR can do without.
    Recovery,
    /// The output of compaction.
    Compaction,
    /// Transaction markers, group membership, and the metadata of uploads.
    Essential,
}

impl Need {
    pub(super) const ALL: [Self; 7] = [
        Self::Spare,
        Self::Data,
        Self::Replication,
        Self::Commit,
        Self::Recovery,
        Self::Compaction,
        Self::Essential,
    ];
}

/// What has run out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shortage {
    Bytes,
    Inodes,
    /// Writes fail although the file system reports free space.
    Quota,
}

/// Bytes or inodes.
#[derive(Clone, Copy, Debug)]
struct Resource {
    mark: u64,
    /// The space below the default mark, which the later kinds of work share.
    reserve: u64,
    piece: u64,
}

impl Resource {
    /// What work of this kind must leave free, while `missing` pieces of the ballast are released.
    fn floor(self, need: Need, missing: usize) -> u64 {
        let Self { mark, reserve, piece } = self;
        let (released, last) =
            (missing as u64, missing.saturating_sub(PIECES - LAST_PIECES) as u64);
        let essential = last * piece + piece / 4;
        let own = match need {
            Need::Spare => mark.saturating_mul(2),
            Need::Data => mark,
            Need::Replication => mark - reserve / 8,
            Need::Commit => reserve - reserve / 4,
            Need::Recovery => reserve / 2,
            Need::Compaction => return essential + piece / 4,
            Need::Essential => return essential,
        };
        own.saturating_add(released * piece)
    }
}

#[derive(Debug, Default)]
pub(super) struct Books {
    /// `None` until the file system has been measured.
    pub(super) reading: Option<Reading>,
    /// `kelda.low.space.bytes`, if it is set.
    pub(super) mark: Option<u64>,
    /// The inodes that were taken since the reading.
    pub(super) taken_files: u64,
    /// The size of a piece of the ballast; 0 without a ballast.
    pub(super) piece_bytes: u64,
    pub(super) missing_pieces: usize,
    /// A write has failed for lack of space, and no allocation has succeeded since.
    pub(super) is_exhausted: bool,
}

impl Books {
    fn bytes(&self, space: DiskSpace) -> Resource {
        let default = low_space_mark(space.total);
        let mark = self.mark.unwrap_or(default);
        Resource { mark, reserve: mark.min(default), piece: self.piece_bytes }
    }

    fn files(&self, files: DiskSpace) -> Resource {
        let mark = if self.mark == Some(0) { 0 } else { low_inode_mark(files.total) };
        Resource { mark, reserve: mark, piece: self.piece_bytes.min(1) }
    }

    pub(super) fn mark_bytes(&self) -> u64 {
        self.reading.map_or(0, |reading| self.bytes(reading.bytes).mark)
    }

    pub(super) fn reserve_bytes(&self) -> u64 {
        self.reading.map_or(0, |reading| self.bytes(reading.bytes).reserve)
    }

    /// The inodes that work of this kind may still take. `None` if it must stop for lack of them.
    pub(super) fn files_left(&self, need: Need) -> Option<u64> {
        let Some(files) = self.reading.and_then(|reading| reading.files) else {
            return Some(u64::MAX);
        };
        let floor = self.files(files).floor(need, self.missing_pieces);
        match files.usable.saturating_sub(self.taken_files).checked_sub(floor) {
            // Such appends seldom need a new file.
            None if need == Need::Essential || self.is_unlimited(need) => Some(0),
            left => left,
        }
    }

    /// Without a mark, only a failed write stops appends.
    fn is_unlimited(&self, need: Need) -> bool {
        self.mark == Some(0) && (Need::Data..=Need::Commit).contains(&need)
    }

    /// The bytes that work of this kind must leave free.
    pub(super) fn floor(&self, need: Need) -> i64 {
        let Some(Reading { bytes, .. }) = self.reading else { return i64::MIN };
        let is_at_last_pieces = self.missing_pieces > PIECES - LAST_PIECES;
        // A quota hides how much is left, so only failed writes tell.
        let is_blind = self.is_exhausted && self.shortage() == Shortage::Quota;
        let is_stopped = match need {
            Need::Compaction | Need::Essential => is_blind && is_at_last_pieces,
            _ => self.is_exhausted,
        };
        if is_stopped || self.files_left(need).is_none() {
            i64::MAX
        } else if self.is_unlimited(need) {
            i64::MIN
        } else {
            i64::try_from(self.bytes(bytes).floor(need, self.missing_pieces)).unwrap_or(i64::MAX)
        }
    }

    /// The likeliest cause, for a file system that refuses producers.
    pub(super) fn shortage(&self) -> Shortage {
        let Some(Reading { bytes, files }) = self.reading else { return Shortage::Quota };
        let is_short = |resource: Resource, free: u64, least: u64| {
            free < resource.floor(Need::Data, self.missing_pieces).max(least)
        };
        let free_files =
            files.map(|it| (self.files(it), it.usable.saturating_sub(self.taken_files)));
        if is_short(self.bytes(bytes), bytes.usable, self.restoring_margin()) {
            Shortage::Bytes
        } else if free_files.is_some_and(|(files, free)| is_short(files, free, PIECES as u64)) {
            Shortage::Inodes
        } else if self.is_exhausted {
            Shortage::Quota
        } else {
            Shortage::Bytes
        }
    }

    /// What must stay free beside a restored ballast, so that it is not released again at once.
    pub(super) fn restoring_margin(&self) -> u64 {
        2 * self.piece_bytes
    }

    /// Whether the missing pieces fit without taking the space of any work that still runs.
    pub(super) fn can_restore_ballast(&self) -> bool {
        let Some(Reading { bytes, files }) = self.reading else { return false };
        let fits = |resource: Resource, free: u64| {
            let margin = (self.missing_pieces as u64 + 2) * resource.piece;
            free >= resource.floor(Need::Commit, self.missing_pieces).max(margin)
        };
        fits(self.bytes(bytes), bytes.usable)
            && files.is_none_or(|it| fits(self.files(it), it.usable))
    }
}

/// The size of a piece of the ballast, for a file system with so many logs.
pub(super) fn piece_bytes(total_bytes: u64, logs: usize) -> u64 {
    // The ballast grows in steps, and not with each new log.
    let wanted = BALLAST_BYTES + BALLAST_BYTES_PER_LOG * (logs / 256 * 256) as u64;
    wanted.min(total_bytes / BALLAST_DIVISOR) / PIECES as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn books(total: u64, usable: u64, files: Option<(u64, u64)>) -> Books {
        let files = files.map(|(total, usable)| DiskSpace { total, usable });
        let reading = Some(Reading { bytes: DiskSpace { total, usable }, files });
        Books { reading, piece_bytes: piece_bytes(total, 0), ..Books::default() }
    }

    fn stopped(books: &Books) -> Vec<Need> {
        Need::ALL.into_iter().filter(|need| books.floor(*need) == i64::MAX).collect()
    }

    #[test]
    fn the_kinds_of_work_stop_in_their_order_on_any_disk() {
        for total in [16 << 20, 300 << 20, 100 * GIB, 50_000 * GIB] {
            for missing_pieces in 0..=PIECES {
                let books = Books { missing_pieces, ..books(total, total, None) };
                let floors = Need::ALL.map(|need| books.floor(need));
                assert!(floors.is_sorted_by(|a, b| a > b), "{total}, {missing_pieces}: {floors:?}");
                assert!(floors[Need::Essential as usize] > 0);
            }
        }
    }

    #[test]
    fn a_large_mark_does_not_stop_commits_early() {
        let books = Books { mark: Some(u64::MAX), ..books(100 * GIB, 50 * GIB, None) };
        assert_eq!(books.floor(Need::Data), i64::MAX);
        assert_eq!(books.floor(Need::Commit), (GIB / 4 * 3).cast_signed());
    }

    #[test]
    fn a_lack_of_inodes_stops_the_same_work_in_the_same_order() {
        let with = |free| books(GIB, GIB, Some((2000, free)));
        assert_eq!(stopped(&with(200)), []);
        assert_eq!(stopped(&with(99)), [Need::Spare, Need::Data]);
        assert_eq!(stopped(&with(74)), Need::ALL[..4]);
        assert_eq!(stopped(&with(0)), Need::ALL[..5]);
        assert_eq!(with(99).shortage(), Shortage::Inodes);
    }

    #[test]
    fn a_quota_stops_markers_only_at_the_last_pieces_of_the_ballast() {
        let with =
            |missing_pieces| Books { is_exhausted: true, missing_pieces, ..books(GIB, GIB, None) };
        assert_eq!(with(0).shortage(), Shortage::Quota);
        assert_eq!(stopped(&with(PIECES - LAST_PIECES)), Need::ALL[..5]);
        assert_eq!(stopped(&with(PIECES - LAST_PIECES + 1)), Need::ALL);
    }

    #[test]
    fn the_ballast_is_small_and_returns_before_producers_do() {
        assert_eq!(piece_bytes(100 * GIB, 50) * PIECES as u64, 4 << 20);
        assert_eq!(piece_bytes(64 << 20, 10_000) * PIECES as u64, 1 << 20);
        let released = |usable| Books { missing_pieces: PIECES, ..books(GIB, usable, None) };
        assert!(!released(4 << 20).can_restore_ballast());
        assert!(released(released(0).floor(Need::Data).cast_unsigned()).can_restore_ballast());
    }
}
