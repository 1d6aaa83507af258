//! Memory that `O_DIRECT` accepts.

use bytes::Bytes;

use super::huge::{SLOT_BYTES, Slot};
use crate::format::journal::{BLOCK, aligned_start};

fn fits_slot(len: usize) -> bool {
    (SLOT_BYTES / 4..=SLOT_BYTES).contains(&len)
}

/// The memory that a buffer of `len` bytes takes.
pub(crate) fn memory_for(len: usize) -> usize {
    if fits_slot(len) { SLOT_BYTES } else { len + BLOCK }
}

#[derive(Debug)]
enum Memory {
    Huge(Slot),
    Heap(Vec<u8>),
}

/// An aligned buffer whose bytes are arbitrary until they are stored.
#[derive(Debug)]
pub(super) struct Buffer {
    memory: Memory,
    len: usize,
}

impl Buffer {
    pub(super) fn new(len: usize) -> Self {
        let slot = fits_slot(len).then(Slot::take).flatten();
        Self { memory: slot.map_or_else(|| Memory::Heap(vec![0; len + BLOCK]), Memory::Huge), len }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        let all = match &mut self.memory {
            Memory::Huge(slot) => slot.as_mut(),
            Memory::Heap(memory) => memory,
        };
        let start = aligned_start(all);
        &mut all[start..start + self.len]
    }

    /// The first `count` bytes.
    pub(super) fn freeze(self, count: usize) -> Bytes {
        let all = match self.memory {
            Memory::Huge(slot) => Bytes::from_owner(slot),
            Memory::Heap(memory) => memory.into(),
        };
        let start = aligned_start(&all);
        all.slice(start..start + count)
    }
}

/// Copies `chunks` into aligned memory, and pads them with zeros to whole blocks.
pub(crate) fn copy<'a>(chunks: impl Iterator<Item = &'a [u8]> + Clone) -> Bytes {
    let len = chunks.clone().map(<[u8]>::len).sum::<usize>().next_multiple_of(BLOCK);
    if fits_slot(len) {
        let (mut buffer, mut filled) = (Buffer::new(len), 0);
        for chunk in chunks {
            buffer.bytes()[filled..][..chunk.len()].copy_from_slice(chunk);
            filled += chunk.len();
        }
        buffer.bytes()[filled..].fill(0);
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

    #[test]
    fn copies_are_aligned_padded_and_independent_although_their_memory_is_reused() {
        let copy_of = |fill: u8, len| copy([&vec![fill; len][..], &[fill]].into_iter());
        for len in [0, 5000, SLOT_BYTES / 2, SLOT_BYTES - 1, SLOT_BYTES] {
            drop(copy_of(9, SLOT_BYTES - 1));
            for (fill, bytes) in [1, 2, 3].map(|fill| (fill, copy_of(fill, len))) {
                let mut expected = vec![fill; len + 1];
                expected.resize((len + 1).next_multiple_of(BLOCK), 0);
                assert!(aligned_start(&bytes) == 0 && bytes == expected, "{len}");
            }
        }
    }
}
