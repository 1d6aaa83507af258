//! Space on disk for what will be appended, taken before it is needed, under durability `page-cache`.
//!
//! Without it the file system chooses blocks when it writes pages back, under a lock that appends to the same file wait for:
//! 150 records a batch had a p99.9 of 3.7 ms and more, and 2.4 ms with space taken ahead, at a fifth less CPU a record.
//! Under `fsync` it would cost more than it gives: each sync had to turn a piece of reserved space into a written one
//! (one file, 4 KiB a sync: 444 us against 294); [`super::zeros`] is for that. The file's size never shows it, and what is left over is given back when
//! the segment is complete.

use std::ops::Range;

use super::Durability;
use super::io::Slot;
use super::jobs::Outcome;
use super::log::Log;
use super::{LogIo, LogJob};
use crate::disk::File;

/// A segment gets space ahead when it has grown to this.
const FROM: u64 = 4 << 20;
/// The most that is taken at a time.
pub(super) const STEP_MAX: u64 = 64 << 20;

/// Space ahead of one log.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// A job is out.
    pub(super) busy: bool,
    /// The file system cannot, or has no room: not asked again while the log is open.
    pub(super) refused: bool,
}

/// The range to take next for a segment of `limit` bytes of which `written` are used and `reserved` taken.
fn next_range(written: u64, reserved: u64, limit: u64) -> Option<Range<u64>> {
    let step = written.min(STEP_MAX);
    if written < FROM || reserved > written + step / 2 {
        return None;
    }
    let start = reserved.max(written);
    let end = (start + step).min(limit);
    (start < end).then_some(start..end)
}

impl Log {
    /// Takes space when the active segment comes near the end of what it has.
    pub(super) fn next_ahead(&mut self) -> Option<LogIo> {
        let wanted = self.config.durability == Durability::PageCache;
        if !wanted || self.ahead.busy || self.ahead.refused {
            return None;
        }
        let base = self.writing.0;
        let limit = u64::from(self.config.segment_bytes);
        let segment = self.segment_mut(base)?;
        let range = next_range(u64::from(segment.written), segment.reserved, limit)?;
        let file = segment.files.log()?;
        segment.reserved = range.end;
        segment.overallocated = true;
        self.ahead.busy = true;
        Some(LogIo::Job(LogJob::new("reserve", Slot::Ahead, move || {
            let reserved = File::reserve(&*file, range.start, range.end - range.start);
            if let Err(error) = &reserved {
                tracing::debug!(%error, "failed to preallocate segment space");
            }
            Ok(Outcome::Reserved(reserved.is_ok()))
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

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
