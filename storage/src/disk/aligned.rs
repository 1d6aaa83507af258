//! Memory that `O_DIRECT` accepts.

use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::huge::{Slot, slot_bytes};
use crate::format::journal::{BLOCK, aligned_start};

/// The memory that a buffer of `len` bytes takes.
pub(crate) fn memory_for(len: usize) -> usize {
    slot_bytes(len).unwrap_or(len + BLOCK)
}

#[derive(Debug)]
enum Memory {
    Huge(Slot),
    Heap(Vec<u8>),
}

/// An aligned buffer whose bytes are arbitrary until they are stored.
#[derive(Debug)]
pub struct Buffer {
    memory: Memory,
    len: usize,
}

impl Buffer {
    /// A buffer of `len` bytes, in a huge page if its size suits one.
    #[must_use]
    pub fn new(len: usize) -> Self {
        let slot = Slot::take(len);
        let heap = || Memory::Heap(Vec::with_capacity(len + BLOCK));
        Self { memory: slot.map_or_else(heap, Memory::Huge), len }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// All of its bytes.
    pub fn bytes(&mut self) -> &mut [u8] {
        self.prefix(self.len)
    }

    /// Its first `count` bytes. Memory on the heap is initialised only as far as it is used.
    pub(crate) fn prefix(&mut self, count: usize) -> &mut [u8] {
        assert!(count <= self.len, "growing the memory could change its alignment");
        match &mut self.memory {
            Memory::Huge(slot) => &mut slot.as_mut()[..count],
            Memory::Heap(memory) => {
                let start = aligned_start(memory);
                memory.resize(memory.len().max(start + count), 0);
                &mut memory[start..start + count]
            }
        }
    }

    /// Zeroes a range, beyond whose start nothing may be stored yet.
    pub(crate) fn zero(&mut self, range: Range<usize>) {
        let is_reused = matches!(self.memory, Memory::Huge(_));
        let bytes = self.prefix(range.end);
        if is_reused {
            bytes[range].fill(0);
        }
    }

    /// The first `count` bytes.
    #[must_use]
    pub fn freeze(mut self, count: usize) -> Bytes {
        self.prefix(count);
        let all = match self.memory {
            Memory::Huge(slot) => Bytes::from_owner(slot),
            Memory::Heap(memory) => memory.into(),
        };
        let start = aligned_start(&all);
        all.slice(start..start + count)
    }

    /// As [`Self::freeze`], if nothing is stored beyond `used`. Memory on the heap can be reclaimed.
    pub(crate) fn lend(mut self, count: usize, used: usize) -> (Bytes, Option<Lent>) {
        self.prefix(count);
        let Memory::Heap(memory) = self.memory else { return (self.freeze(count), None) };
        let (start, all) = (aligned_start(&memory), Bytes::from(memory));
        (all.slice(start..start + count), Some(Lent { all, len: self.len, used }))
    }
}

/// The memory of a [`Buffer`] whose bytes a write may still use.
#[derive(Debug)]
pub(crate) struct Lent {
    all: Bytes,
    len: usize,
    used: usize,
}

impl Lent {
    /// An empty buffer in the same memory, unless that is still in use.
    pub(crate) fn reclaim(self) -> Option<Buffer> {
        let memory = self.all.try_into_mut().ok()?.into();
        let mut buffer = Buffer { memory: Memory::Heap(memory), len: self.len };
        buffer.prefix(self.used).fill(0);
        Some(buffer)
    }
}

/// Copies `chunks` into aligned memory, and pads them with zeros to whole blocks.
pub(crate) fn copy<'a>(chunks: impl Iterator<Item = &'a [u8]> + Clone) -> Bytes {
    let len = chunks.clone().map(<[u8]>::len).sum::<usize>().next_multiple_of(BLOCK);
    if slot_bytes(len).is_some() {
        let mut buffer = Buffer::new(len);
        let mut rest = buffer.bytes();
        chunks.for_each(|chunk| put(&mut rest, chunk));
        rest.fill(0);
        return buffer.freeze(len);
    }
    // Unlike a buffer on the heap, this is not zeroed first.
    let mut memory = Vec::with_capacity(len + BLOCK);
    let start = aligned_start(&memory);
    memory.resize(start, 0);
    chunks.for_each(|chunk| memory.extend_from_slice(chunk));
    memory.resize(start + len, 0);
    Bytes::from(memory).slice(start..)
}

/// Copies `bytes` to the start of `out`, and advances `out`.
pub(crate) fn put(out: &mut &mut [u8], bytes: &[u8]) {
    // glibc uses `rep movsb` for larger pieces. AMD's Zen 3 runs that 16 times more slowly if the
    // destination's offset in its page is a few bytes above the source's.
    bytes.chunks(2048).for_each(|piece| out.put_slice(piece));
}

/// Reads up to `len` bytes into aligned memory with `read`, which returns their number.
pub(crate) fn read<E>(
    len: usize,
    read: impl FnOnce(&mut [u8]) -> Result<usize, E>,
) -> Result<Bytes, E> {
    let mut buffer = Buffer::new(len);
    read(buffer.bytes()).map(|count| buffer.freeze(count))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::huge::SLOT_BYTES_MAX;

    #[test]
    fn copies_are_aligned_padded_and_independent_although_their_memory_is_reused() {
        let copy_of = |fill: u8, len| copy([&vec![fill; len][..], &[fill]].into_iter());
        for len in [0, 5000, 20_000, SLOT_BYTES_MAX / 2, SLOT_BYTES_MAX - 1, SLOT_BYTES_MAX] {
            drop(copy_of(9, len + 99));
            for (fill, bytes) in [1, 2, 3].map(|fill| (fill, copy_of(fill, len))) {
                let mut expected = vec![fill; len + 1];
                expected.resize((len + 1).next_multiple_of(BLOCK), 0);
                assert!(aligned_start(&bytes) == 0 && bytes == expected, "{len}");
            }
        }
    }
}
