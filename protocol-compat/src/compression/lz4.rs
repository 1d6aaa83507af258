//! The LZ4 frame format 1.6, of which Kafka's clients write and read one frame whose blocks do not depend on each other.
//!
//! ```text
//! 04 22 4D 18 | flags | block size | content size u64, if flagged | checksum of these | { size u32 | block | checksum }* | 0 u32
//! ```

use xxhash_rust::xxh32::xxh32;

use super::unpack::Output;
use super::{Codec, CompressionError};

/// A block stands as it is, because compression would not have made it smaller.
const STORED: u32 = 1 << 31;
/// The format shrinks data to a 255th at best.
const SHRINKS_AT_MOST: usize = 255;
const CUT_OFF: &str = "truncated stream";

/// What is left of the stream.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], CompressionError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or_else(|| corrupt(CUT_OFF))?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<u32, CompressionError> {
        let bytes = self.0.first_chunk::<4>().ok_or_else(|| corrupt(CUT_OFF))?;
        self.0 = &self.0[4..];
        Ok(u32::from_le_bytes(*bytes))
    }

    /// A checksum of `data`, where the frame has any.
    fn checksum(&mut self, is_there: bool, data: &[u8]) -> Result<(), CompressionError> {
        if is_there && self.number()? != xxh32(data, 0) {
            return Err(corrupt("checksum mismatch"));
        }
        Ok(())
    }
}

/// Decompresses a frame; what stands after it is not looked at.
pub(super) fn decompress(data: &[u8], out: &mut Output) -> Result<(), CompressionError> {
    let mut input = Input(data);
    if input.number()? != 0x184d_2204 {
        return Err(corrupt("invalid frame magic"));
    }
    let descriptor = input.0;
    let (flags, sizes) = match input.take(2)? {
        [flags, sizes] => (*flags, *sizes),
        _ => return Err(corrupt(CUT_OFF)),
    };
    let largest = match (flags & 0xc3, sizes & 0x8f, sizes >> 4) {
        // Java's clients cannot read these.
        (0x40, ..) if flags & 0x20 == 0 => {
            return Err(corrupt("dependent blocks are not supported"));
        }
        (0x40, 0, exponent @ 4..=7) => 1_usize << (8 + 2 * exponent),
        _ => return Err(corrupt("unsupported frame descriptor")),
    };
    input.take(usize::from(flags & 8))?;
    let described = &descriptor[..descriptor.len() - input.0.len()];
    if input.take(1)? != [header_checksum(described)] {
        return Err(corrupt("frame descriptor checksum mismatch"));
    }
    loop {
        let size = input.number()?;
        if size == 0 {
            return input.checksum(flags & 4 != 0, out.bytes());
        }
        let block = input.take((size & !STORED) as usize)?;
        if block.len() > largest {
            return Err(corrupt("block exceeds the frame's maximum block size"));
        }
        input.checksum(flags & 16 != 0, block)?;
        unpack_block(block, size & STORED != 0, largest, out)?;
    }
}

fn unpack_block(
    block: &[u8],
    is_stored: bool,
    largest: usize,
    out: &mut Output,
) -> Result<(), CompressionError> {
    let most = if is_stored { block.len() } else { largest.min(block.len() * SHRINKS_AT_MOST) };
    let room = out.room(most);
    let room_bytes = room.len().min(most);
    let room = &mut room[..room_bytes];
    let count = if !is_stored {
        let size = i32::try_from(room_bytes).ok();
        lz4::block::decompress_to_buffer(block, size, room).ok()
    } else if room_bytes == most {
        room.copy_from_slice(block);
        Some(most)
    } else {
        None
    };
    match count {
        Some(count) => out.add(count),
        None if room_bytes < most => return Err(out.too_large()),
        None => return Err(corrupt("invalid block")),
    }
    Ok(())
}

/// A frame with another header checksum: the right one, or that of messages of magic 0, which is also over the frame's magic
/// number (KIP-57). What is no frame stays as it is.
#[must_use]
pub(crate) fn with_checksum(frame: &[u8], is_over_magic: bool) -> Vec<u8> {
    let mut frame = frame.to_vec();
    let has_size = frame.get(4).is_some_and(|flags| flags & 8 != 0);
    let end = if has_size { 14 } else { 6 };
    if frame.len() > end {
        frame[end] = header_checksum(&frame[if is_over_magic { 0 } else { 4 }..end]);
    }
    frame
}

fn header_checksum(header: &[u8]) -> u8 {
    (xxh32(header, 0) >> 8) as u8
}

fn corrupt(what: &str) -> CompressionError {
    CompressionError::Corrupt { codec: Codec::Lz4, what: what.to_owned() }
}
