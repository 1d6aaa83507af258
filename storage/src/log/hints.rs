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
    /// At most [`HINTS`]. They are on the heap, because an append prefetches all of its `Log`.
    pub(super) list: Vec<Boundary>,
    next: usize,
    /// Base of the segment of the last slice.
    pub(super) last_segment: Offset,
}

impl Hints {
    pub(super) fn get(&self, offset: Offset) -> Option<Boundary> {
        self.list.iter().find(|hint| hint.offset == offset).copied()
    }

    /// Puts `new` in the place of the hint that was used, if any.
    pub(super) fn put(&mut self, used: Offset, new: Boundary) {
        let is_replaced = |hint: &Boundary| hint.offset == used || hint.offset == new.offset;
        match self.list.iter().position(is_replaced) {
            Some(place) => self.list[place] = new,
            None if self.list.len() < HINTS => self.list.push(new),
            None => {
                self.list[self.next] = new;
                self.next = (self.next + 1) % HINTS;
            }
        }
    }
}
