//! Bytes that were given offsets and wait to be written, gathered so that one write takes many batches.
//!
//! Of each batch the first 16 bytes are new (base offset, length, leader epoch) and the rest is a slice of what the
//! network read, not copied. Small batches are copied behind one another: a piece costs more than 4 KiB of copying.

use std::collections::VecDeque;
use std::num::NonZeroU32;

use bytes::Bytes;
use protocol_compat::ids::Offset;

/// Batches below this are copied together.
const COPY_BELOW_BYTES: usize = 4096;
/// Pieces of one write: Linux takes 1024 in one call.
const PIECES_MAX: usize = 1024;
/// Bytes of one write, unless one batch is larger.
pub(in crate::log) const WRITE_BYTES_MAX: usize = 4 << 20;

/// One write to come.
#[derive(Debug)]
pub(in crate::log) struct Unit {
    /// Base of the segment it goes to.
    pub(in crate::log) segment: Offset,
    /// Where in the segment.
    pub(in crate::log) position: u32,
    pub(in crate::log) chunks: Vec<Bytes>,
    pub(in crate::log) bytes: usize,
    /// Offset after its last record.
    pub(in crate::log) end: Offset,
}

impl Unit {
    pub(super) fn size(&self) -> u32 {
        u32::try_from(self.bytes).unwrap_or(u32::MAX)
    }
}

/// Writes to come, in order.
#[derive(Debug, Default)]
pub(in crate::log) struct Staging {
    units: VecDeque<Unit>,
    /// The end of the last unit: copied bytes not yet a piece of it. The write takes the buffer, so an
    /// idle log holds none and the next log reuses memory that is in the CPU cache.
    copied: Vec<u8>,
    /// The size of the last copied piece. The next one is likely as large.
    last_copied_bytes: usize,
    bytes: usize,
    /// Replaces [`WRITE_BYTES_MAX`] on a disk with known limits, if it is lower.
    pub(super) write_bytes_max: Option<NonZeroU32>,
}

impl Staging {
    #[inline]
    pub(super) fn prefetch(&self) {
        crate::prefetch::ends(&self.units);
    }

    /// Bytes that wait.
    pub(in crate::log) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::log) fn is_empty(&self) -> bool {
        self.units.is_empty()
    }

    /// Whether all that waits is one copied piece, which keeps no network buffer alive.
    pub(in crate::log) fn is_one_copy(&self) -> bool {
        self.is_one_write() && self.copied.len() == self.bytes
    }

    pub(super) fn is_one_write(&self) -> bool {
        self.units.len() == 1
    }

    /// The next write, whose chunks may be incomplete.
    pub(super) fn next(&self) -> Option<&Unit> {
        self.units.front()
    }

    pub(super) fn next_bytes(&self) -> usize {
        self.next().map_or(0, |unit| unit.bytes)
    }

    /// Segment of the next write.
    pub(in crate::log) fn next_segment(&self) -> Option<Offset> {
        self.units.front().map(|unit| unit.segment)
    }

    /// Adds a batch, whose first bytes `head` replaces.
    pub(in crate::log) fn push(
        &mut self,
        segment: Offset,
        position: u32,
        head: &[u8],
        batch: &Bytes,
        end: Offset,
    ) {
        let size = batch.len();
        let joins = self.units.back().is_some_and(|unit| {
            unit.segment == segment
                && unit.bytes + size <= WRITE_BYTES_MAX
                && self.write_bytes_max.is_none_or(|max| unit.bytes + size <= max.get() as usize)
                // The copied bytes and the rest of this batch, and the copied bytes of the batches to come.
                && unit.chunks.len() + 3 <= PIECES_MAX
        });
        if !joins {
            self.seal();
            self.units.push_back(Unit { segment, position, chunks: Vec::new(), bytes: 0, end });
        }
        let Some(unit) = self.units.back_mut() else { return };
        unit.bytes += size;
        unit.end = end;
        self.bytes += size;
        let copy = size < COPY_BELOW_BYTES;
        let expected = self.last_copied_bytes.saturating_sub(self.copied.len()).min(8 * size);
        self.copied.reserve(if copy { size.max(expected) } else { head.len() });
        self.copied.extend_from_slice(head);
        if copy {
            self.copied.extend_from_slice(&batch[head.len()..]);
        } else {
            unit.chunks.push(take_piece(&mut self.copied));
            unit.chunks.push(batch.slice(head.len()..));
        }
    }

    /// The next write.
    pub(in crate::log) fn pop(&mut self) -> Option<Unit> {
        if self.units.len() <= 1 {
            self.seal();
        }
        let unit = self.units.pop_front()?;
        self.bytes -= unit.bytes;
        Some(unit)
    }

    /// Undoes [`Self::pop`].
    pub(super) fn push_front(&mut self, unit: Unit) {
        self.bytes += unit.bytes;
        self.units.push_front(unit);
    }

    /// Drops all that waits.
    pub(in crate::log) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Makes the copied bytes a piece of the last unit.
    fn seal(&mut self) {
        if !self.copied.is_empty()
            && let Some(unit) = self.units.back_mut()
        {
            self.last_copied_bytes = self.copied.len().min(COPY_BELOW_BYTES);
            unit.chunks.push(take_piece(&mut self.copied));
        }
    }
}

/// Limits the spare capacity, because the holder of a piece charges only its length.
fn take_piece(copied: &mut Vec<u8>) -> Bytes {
    if copied.capacity() > 2 * copied.len() {
        copied.shrink_to_fit();
    }
    std::mem::take(copied).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(staging: &mut Staging, segment: i64, at: &mut u32, size: usize) {
        let batch = Bytes::from(vec![u8::try_from(*at % 251).expect("a byte"); size]);
        staging.push(Offset(segment), *at, &batch[..16], &batch, Offset(1));
        *at += u32::try_from(size).expect("small");
    }

    #[test]
    fn small_batches_share_a_piece_and_large_ones_are_not_copied() {
        let mut staging = Staging::default();
        let mut at = 0;
        for size in [100, 200, 5000, 100, 100] {
            push(&mut staging, 0, &mut at, size);
        }
        assert_eq!(staging.bytes(), 5500);
        let unit = staging.pop().expect("a write");
        assert_eq!((unit.position, unit.bytes), (0, 5500));
        let sizes: Vec<usize> = unit.chunks.iter().map(Bytes::len).collect();
        assert_eq!(sizes, [316, 4984, 200]);
        assert_eq!((staging.bytes(), staging.pop().is_none()), (0, true));
    }

    #[test]
    fn writes_are_bounded_in_bytes_and_pieces_and_stay_in_a_segment() {
        let mut staging = Staging::default();
        let mut at = 0;
        for _ in 0..2000 {
            push(&mut staging, 0, &mut at, 5000);
        }
        push(&mut staging, 0, &mut at, 6 << 20);
        at = 0;
        push(&mut staging, 9, &mut at, 70);
        let (mut next, mut total) = (0, 0);
        while let Some(unit) = staging.pop() {
            if unit.segment == Offset(9) {
                assert_eq!((unit.position, unit.bytes), (0, 70));
                next = 9;
                continue;
            }
            assert_eq!(next, 0, "segments stay in order");
            assert_eq!(unit.position as usize, total);
            assert!(unit.chunks.len() <= PIECES_MAX);
            assert!(unit.bytes <= WRITE_BYTES_MAX || unit.chunks.len() == 2);
            assert_eq!(unit.chunks.iter().map(Bytes::len).sum::<usize>(), unit.bytes);
            total += unit.bytes;
        }
        assert_eq!((next, total), (9, 2000 * 5000 + (6 << 20)));
    }
}
