//! The journal's file name, frames and entries. docs/journal.md describes the layout.

use bytes::{Buf, BufMut, Bytes};
use crc_fast::{CrcAlgorithm, Digest};
use protocol_compat::ids::{Offset, PartitionIndex, TopicId, Uuid};

/// The start of the name of every journal, whatever its version.
pub(crate) const PREFIX: &str = ".kelda_journal";
const VERSION: u32 = 1;
/// Frames start and end at multiples of this size, as O_DIRECT requires.
pub(crate) const BLOCK: usize = 4096;
/// The file starts with this many blocks for marks. The regions follow.
pub(crate) const MARKS: usize = 2;
pub(crate) const REGION_BYTES_MAX: usize = 4 << 20;
pub(crate) const FRAME_HEADER_BYTES: usize = 36;
pub(crate) const ENTRY_HEADER_BYTES: usize = 52;

/// What the name of a journal states.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Layout {
    pub(crate) region_bytes: usize,
    /// Clients do not know this value, so a record in a reused region cannot pass for a frame.
    pub(crate) salt: u64,
}

impl Layout {
    pub(crate) fn file_name(self) -> String {
        format!("{PREFIX}-{VERSION}-{}-{:016x}", self.region_bytes, self.salt)
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (size, salt) = name.strip_prefix(&format!("{PREFIX}-{VERSION}-"))?.split_once('-')?;
        let region_bytes = size.parse().ok().filter(|size: &usize| {
            (BLOCK..=REGION_BYTES_MAX).contains(size) && size.is_multiple_of(BLOCK)
        })?;
        Some(Self { region_bytes, salt: u64::from_str_radix(salt, 16).ok()? })
    }

    pub(crate) fn region_position(self, index: usize) -> u64 {
        (MARKS * BLOCK) as u64 + index as u64 * self.region_bytes as u64
    }
}

/// The header of a frame. A mark is a frame without entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameHeader {
    pub(crate) sequence: u64,
    /// All frames before this one were durable.
    pub(crate) durable: u64,
    /// The segments had been synced with the entries of all frames before this one.
    pub(crate) needed: u64,
}

fn checksum(salt: u64, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, salt >> 32);
    digest.update(bytes);
    u32::try_from(digest.finalize()).unwrap_or_default()
}

impl FrameHeader {
    /// Returns the header, and the size and checksum of the body.
    pub(crate) fn parse(salt: u64, bytes: &[u8]) -> Option<(Self, usize, u32)> {
        let mut bytes = bytes.get(..FRAME_HEADER_BYTES)?;
        if bytes.get_u32() != checksum(salt, bytes) {
            return None;
        }
        let (sequence, durable, needed) = (bytes.get_u64(), bytes.get_u64(), bytes.get_u64());
        let header = Self { sequence, durable, needed };
        // Sequences start at 1, so zeros are never a frame.
        (sequence > 0).then(|| (header, bytes.get_u32() as usize, bytes.get_u32()))
    }
}

/// The header and the body of each intact frame in `blocks`.
pub(crate) fn frames(salt: u64, blocks: &[u8]) -> impl Iterator<Item = (FrameHeader, &[u8])> {
    (0..blocks.len()).step_by(BLOCK).filter_map(move |at| {
        let (header, size, crc) = FrameHeader::parse(salt, &blocks[at..])?;
        let body = blocks[at + FRAME_HEADER_BYTES..].get(..size)?;
        (checksum(salt.rotate_left(32), body) == crc).then_some((header, body))
    })
}

/// Describes one write to the active segment of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) topic_id: TopicId,
    pub(crate) partition: PartitionIndex,
    /// The generation of the log's manifest. A truncation starts a new one.
    pub(crate) generation: u64,
    /// The log was durable up to this offset.
    pub(crate) durable: Offset,
    /// The base offset of the segment, and the position of the batches in it.
    pub(crate) segment: Offset,
    pub(crate) position: u32,
}

/// The entries in the body of a frame, with their batches.
pub(crate) fn entries(mut body: &[u8]) -> impl Iterator<Item = (Entry, &[u8])> {
    std::iter::from_fn(move || {
        let mut header = body.split_off(..ENTRY_HEADER_BYTES)?;
        let entry = Entry {
            topic_id: TopicId(Uuid::from_u128(header.get_u128())),
            partition: PartitionIndex(header.get_i32()),
            generation: header.get_u64(),
            durable: Offset(header.get_i64()),
            segment: Offset(header.get_i64()),
            position: header.get_u32(),
        };
        Some((entry, body.split_off(..header.get_u32() as usize)?))
    })
}

/// The index of the first byte that is aligned for O_DIRECT.
pub(crate) fn aligned_start(memory: &[u8]) -> usize {
    memory.as_ptr().addr().wrapping_neg() % BLOCK
}

/// Builds a frame in aligned memory.
#[derive(Debug)]
pub(crate) struct FrameBuilder {
    memory: Vec<u8>,
    limit: usize,
}

impl FrameBuilder {
    /// A frame of at most `limit` bytes, which is a multiple of [`BLOCK`].
    pub(crate) fn new(mut memory: Vec<u8>, limit: usize) -> Self {
        memory.clear();
        memory.reserve_exact(limit + BLOCK);
        memory.resize(aligned_start(&memory) + FRAME_HEADER_BYTES, 0);
        Self { memory, limit }
    }

    fn len(&self) -> usize {
        self.memory.len() - aligned_start(&self.memory)
    }

    pub(crate) fn padded_len(&self) -> usize {
        self.len().next_multiple_of(BLOCK)
    }

    pub(crate) fn has_room(&self, batch_bytes: u32) -> bool {
        self.len() + ENTRY_HEADER_BYTES + batch_bytes as usize <= self.limit
    }

    /// Adds an entry for which [`Self::has_room`] is true.
    pub(crate) fn push(&mut self, entry: &Entry, batches: &[Bytes], batch_bytes: u32) {
        let out = &mut self.memory;
        out.put_u128(entry.topic_id.0.as_u128());
        out.put_i32(entry.partition.0);
        out.put_u64(entry.generation);
        out.put_i64(entry.durable.0);
        out.put_i64(entry.segment.0);
        out.put_u32(entry.position);
        out.put_u32(batch_bytes);
        // glibc uses `rep movsb` for larger pieces. AMD's Zen 3 runs that 16 times more slowly if
        // the destination's offset in its page is a few bytes above the source's, as it often is here.
        let pieces = batches.iter().flat_map(|chunk| chunk.chunks(2048));
        pieces.for_each(|piece| out.extend_from_slice(piece));
    }

    /// Returns the padded frame.
    pub(crate) fn finish(mut self, salt: u64, header: FrameHeader) -> Bytes {
        let (start, padded_len) = (aligned_start(&self.memory), self.padded_len());
        let (head, body) = self.memory[start..].split_at_mut(FRAME_HEADER_BYTES);
        let (mut crc, fields) = head.split_at_mut(4);
        let mut out = &mut *fields;
        out.put_u64(header.sequence);
        out.put_u64(header.durable);
        out.put_u64(header.needed);
        out.put_u32(u32::try_from(body.len()).unwrap_or(u32::MAX));
        out.put_u32(checksum(salt.rotate_left(32), body));
        crc.put_u32(checksum(salt, fields));
        self.memory.resize(start + padded_len, 0);
        Bytes::from(self.memory).slice(start..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: u64 = 0x0123_4567_89ab_cdef;
    const HEADER: FrameHeader = FrameHeader { sequence: 9, durable: 8, needed: 3 };
    const ENTRY: Entry = Entry {
        topic_id: TopicId(Uuid::from_u128(5)),
        partition: PartitionIndex(2),
        generation: 77,
        durable: Offset(40),
        segment: Offset(30),
        position: 1000,
    };

    fn frame() -> Bytes {
        let mut frame = FrameBuilder::new(Vec::new(), 2 * BLOCK);
        frame.push(&ENTRY, &["ab".into(), "c".into()], 3);
        frame.finish(SALT, HEADER)
    }

    #[test]
    fn version_1_keeps_its_bytes() {
        let frame = frame();
        assert_eq!((aligned_start(&frame), frame.len()), (0, BLOCK));
        assert_eq!(protocol_compat::batch::crc32c(&frame), 3_584_504_061);
        let (header, body) = frames(SALT, &frame).next().expect("a frame");
        assert_eq!((header, entries(body).collect()), (HEADER, vec![(ENTRY, &b"abc"[..])]));
        let layout = Layout { region_bytes: 8192, salt: SALT };
        assert_eq!(layout.file_name(), ".kelda_journal-1-8192-0123456789abcdef");
        assert_eq!(Layout::parse(&layout.file_name()), Some(layout));
    }

    #[test]
    fn a_changed_byte_or_another_salt_invalidates_a_frame() {
        for at in 0..FRAME_HEADER_BYTES + ENTRY_HEADER_BYTES + 3 {
            let mut damaged = frame().to_vec();
            assert_eq!(frames(SALT, &damaged[..at]).count(), 0, "truncated at {at}");
            damaged[at] ^= 1;
            assert_eq!(frames(SALT, &damaged).count(), 0, "byte {at}");
        }
        assert!((0..64).all(|bit| frames(SALT ^ (1 << bit), &frame()).count() == 0));
    }
}
