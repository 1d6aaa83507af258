//! Memory that `O_DIRECT` accepts.

use bytes::Bytes;

use crate::format::journal::{BLOCK, aligned_start};

/// Copies `chunks` into aligned memory, and pads them with zeros to whole blocks.
pub(crate) fn copy<'a>(chunks: impl Iterator<Item = &'a [u8]> + Clone) -> Bytes {
    let len = chunks.clone().map(<[u8]>::len).sum::<usize>().next_multiple_of(BLOCK);
    let (mut memory, start) = allocate(len);
    chunks.for_each(|chunk| memory.extend_from_slice(chunk));
    memory.resize(start + len, 0);
    Bytes::from(memory).slice(start..)
}

/// A vector that ends at an aligned address and has room for `len` more bytes, and its length.
pub(super) fn allocate(len: usize) -> (Vec<u8>, usize) {
    let mut memory = Vec::with_capacity(len + BLOCK);
    let start = aligned_start(&memory);
    memory.resize(start, 0);
    (memory, start)
}

/// Reads up to `len` bytes into aligned memory with `read`, which returns their number.
pub(super) fn read<E>(
    len: usize,
    read: impl FnOnce(&mut [u8]) -> Result<usize, E>,
) -> Result<Bytes, E> {
    let mut memory = vec![0; len + BLOCK];
    let start = aligned_start(&memory);
    let count = read(&mut memory[start..start + len])?;
    Ok(Bytes::from(memory).slice(start..start + count))
}
