//! Tells which writes to a journal file depend on no transaction of the file system.

use std::ops::Range;

/// The blocks of a synchronous file whose allocation is known to be durable.
///
/// Nearly all frames of the journal overwrite such blocks. They skip the [check](super::ext4) for
/// an aborted file system, which would add a hop to another thread to each small append.
#[derive(Default, Debug)]
pub(super) struct Allocation {
    /// Sorted, and neither overlapping nor adjacent. There are about as many as regions.
    durable: Vec<Range<u64>>,
    /// Changes of the file's metadata that have begun and have not passed the check. Meanwhile
    /// ext4 leaves the flush of even an overwrite to the transaction.
    unchecked: usize,
    /// Those among them that the next sync covers.
    resizes: usize,
}

impl Allocation {
    /// Returns whether the write changes metadata, which [`Self::checked_write`] must be told.
    pub(super) fn begin_write(&mut self, range: &Range<u64>) -> bool {
        let index = self.durable.partition_point(|it| it.end < range.end);
        let allocates = self.durable.get(index).is_none_or(|it| it.start > range.start);
        self.unchecked += usize::from(allocates);
        allocates
    }

    /// Whether a write that has just completed needs the check.
    pub(super) fn needs_check(&self) -> bool {
        self.unchecked > 0
    }

    /// A write that changed metadata has passed the check.
    pub(super) fn checked_write(&mut self, range: Range<u64>) {
        self.unchecked -= 1;
        let first = self.durable.partition_point(|it| it.end < range.start);
        let end = self.durable.partition_point(|it| it.start <= range.end);
        let touched = self.durable.drain(first..end);
        let merged = touched.fold(range, |all, it| all.start.min(it.start)..all.end.max(it.end));
        self.durable.insert(first, merged);
    }

    /// The file is about to get space, or a new size. It keeps its bytes before `kept`.
    pub(super) fn begin_resize(&mut self, kept: u64) {
        self.durable.retain(|it| it.end <= kept);
        self.unchecked += 1;
    }

    pub(super) fn end_resize(&mut self) {
        self.resizes += 1;
    }

    /// Returns the argument for [`Self::checked_sync`].
    pub(super) fn begin_sync(&mut self) -> usize {
        std::mem::take(&mut self.resizes)
    }

    pub(super) fn checked_sync(&mut self, resizes: usize) {
        self.unchecked -= resizes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Completes a write, and returns whether it needed the check.
    fn write(allocation: &mut Allocation, range: Range<u64>) -> bool {
        let allocates = allocation.begin_write(&range);
        let needs_check = allocation.needs_check();
        if allocates {
            allocation.checked_write(range);
        }
        needs_check
    }

    #[test]
    fn only_a_write_that_touches_new_blocks_needs_the_check() {
        let mut allocation = Allocation::default();
        let writes = [0..4, 8..12, 1..4, 8..9, 3..9, 0..12, 11..13, 20..24, 13..20, 0..24];
        let checked = writes.map(|range| write(&mut allocation, range));
        assert_eq!(checked, [true, true, false, false, true, false, true, true, true, false]);
        assert_eq!(allocation.durable.len(), 1);
    }

    #[test]
    fn an_overwrite_needs_the_check_while_the_file_grows() {
        let mut allocation = Allocation::default();
        write(&mut allocation, 0..4);
        assert!(allocation.begin_write(&(4..8)));
        assert!(write(&mut allocation, 0..4));
        allocation.checked_write(4..8);
        assert!(!write(&mut allocation, 0..4));

        allocation.begin_resize(16);
        let too_early = allocation.begin_sync();
        allocation.end_resize();
        allocation.checked_sync(too_early);
        assert!(write(&mut allocation, 0..4));
        let resizes = allocation.begin_sync();
        allocation.checked_sync(resizes);
        assert!(!write(&mut allocation, 0..4));
    }

    #[test]
    fn truncated_blocks_are_new_again() {
        let mut allocation = Allocation::default();
        write(&mut allocation, 0..8);
        allocation.begin_resize(4);
        assert!(allocation.begin_write(&(4..8)));
    }
}
