//! Disk space that the active segment takes in growing steps before its records need it.
//!
//! Under `page-cache` durability, this keeps the file system from choosing blocks during writeback,
//! under a lock that appends wait for. The size of the file does not show that space. For direct
//! writes it does, as zeros, because a write that extends its file cannot run beside another.

use std::ops::Range;

use crate::format::journal::BLOCK;

/// A segment in the page cache gets space ahead when it has grown to this.
const FROM: u64 = 4 << 20;
/// The most that is taken at a time.
pub(in crate::log) const STEP_MAX: u64 = 64 << 20;
/// Recovery reads the zeros of a segment that was written directly, unless they are reported as a hole.
const DIRECT_STEP_MAX: u64 = 32 << 20;
/// The first step has room for this many of the smallest direct writes.
const DIRECT_WRITES_MIN: u64 = 16;

#[derive(Debug, Default)]
pub(in crate::log) struct Reservation {
    /// A job is out.
    pub(in crate::log) is_busy: bool,
    /// The file system cannot, or has no room: not asked again while the log is open.
    pub(in crate::log) is_refused: bool,
    /// The disk is short of space, so that the segment should give back what it has not used.
    pub(in crate::log) is_unwanted: bool,
}

impl Reservation {
    /// The range to take next for a segment of `limit` bytes of which `written` are used and `reserved` taken.
    pub(in crate::log) fn next_range(
        &self,
        written: u64,
        reserved: u64,
        limit: u64,
    ) -> Option<Range<u64>> {
        let step = written.min(STEP_MAX);
        if self.is_refused || written < FROM || reserved > written + step / 2 {
            return None;
        }
        let start = reserved.max(written);
        let end = (start + step).min(limit);
        (start < end).then_some(start..end)
    }
}

/// Whether a file of `size` bytes has room for direct writes up to `end`. One block of zeros stays
/// after them, which tells recovery that writes may have completed out of order.
pub(super) fn has_room(end: u64, size: u64) -> bool {
    with_spare_block(end) <= size
}

fn with_spare_block(end: u64) -> u64 {
    end.next_multiple_of(BLOCK as u64) + BLOCK as u64
}

/// The next size of a file of `size` bytes that direct writes will fill up to `needed`, in a segment
/// of at most `limit` bytes. `None` while it has half a step left.
pub(super) fn direct_end(needed: u64, size: u64, limit: u64, write_bytes: u64) -> Option<u64> {
    let step = needed.max(write_bytes.saturating_mul(DIRECT_WRITES_MIN)).min(DIRECT_STEP_MAX);
    let upto = |ahead: u64| (needed + ahead).min(limit).max(needed);
    (!has_room(upto(step / 2), size)).then(|| with_spare_block(upto(step)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn next_range(written: u64, reserved: u64, limit: u64) -> Option<Range<u64>> {
        Reservation::default().next_range(written, reserved, limit)
    }

    #[test]
    fn direct_writes_double_their_file_up_to_the_largest_step_and_the_segment_size() {
        let end = |needed, size| direct_end(needed, size, 1024 * MIB, MIB / 16).map(|it| it - 4096);
        assert_eq!(end(0, 0), Some(MIB));
        assert_eq!(end(2 * MIB, 4 * MIB), None);
        assert_eq!(end(3 * MIB, 4 * MIB), Some(6 * MIB));
        assert_eq!(end(100 * MIB, 110 * MIB), Some(132 * MIB));
        assert_eq!(end(1020 * MIB, 1021 * MIB), Some(1024 * MIB));
        assert_eq!(end(1024 * MIB, 1024 * MIB + 4096), None);
        assert_eq!(end(1030 * MIB, 1024 * MIB + 4096), Some(1030 * MIB));
    }

    #[test]
    fn small_segments_take_nothing() {
        assert_eq!(next_range(FROM - 1, 0, 1 << 30), None);
    }

    #[test]
    fn space_grows_with_the_segment_up_to_its_limit() {
        assert_eq!(next_range(4 * MIB, 0, 1 << 30), Some(4 * MIB..8 * MIB));
        assert_eq!(next_range(5 * MIB, 8 * MIB, 1 << 30), None);
        assert_eq!(next_range(6 * MIB, 8 * MIB, 1 << 30), Some(8 * MIB..14 * MIB));
        assert_eq!(next_range(500 * MIB, 510 * MIB, 1 << 30), Some(510 * MIB..574 * MIB));
        assert_eq!(next_range(500 * MIB, 540 * MIB, 1 << 30), None);
        assert_eq!(next_range(1000 * MIB, 1010 * MIB, 1 << 30), Some(1010 * MIB..1024 * MIB));
        assert_eq!(next_range(1020 * MIB, 1024 * MIB, 1 << 30), None);
    }

    #[test]
    fn a_segment_that_outran_its_space_takes_it_from_where_it_is() {
        assert_eq!(next_range(100 * MIB, 20 * MIB, 1 << 30), Some(100 * MIB..164 * MIB));
    }
}
