//! Remembered positions of batches, which spare a read the search in the index.

use protocol_compat::ids::Offset;

/// Ends of slices that are remembered: so many readers may follow one log.
pub(super) const HINTS: usize = 8;

/// Where a batch begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct Boundary {
    pub(super) offset: Offset,
    /// Base of its segment.
    pub(super) segment: Offset,
    pub(super) position: u32,
}

/// The ends of the last slices given.
#[derive(Debug, Default)]
pub(super) struct Hints {
    pub(super) list: [Option<Boundary>; HINTS],
    next: usize,
    /// Base of the segment of the last slice.
    pub(super) last_segment: Offset,
}

impl Hints {
    pub(super) fn get(&self, offset: Offset) -> Option<Boundary> {
        self.list.iter().flatten().find(|hint| hint.offset == offset).copied()
    }

    /// Puts `new` in the place of the hint that was used, if any.
    pub(super) fn put(&mut self, used: Offset, new: Boundary) {
        let place = self
            .list
            .iter()
            .position(|hint| hint.is_some_and(|h| h.offset == used || h.offset == new.offset));
        let place = place.unwrap_or_else(|| {
            self.next = (self.next + 1) % HINTS;
            self.next
        });
        self.list[place] = Some(new);
    }
}
