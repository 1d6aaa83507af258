//! The journal's file name, frames and entries. docs/journal.md describes the layout.

use bytes::{Buf, BufMut};
use protocol_compat::batch::crc32c_append;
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
    crc32c_append(!u32::try_from(salt >> 32).unwrap_or_default(), bytes)
}

impl FrameHeader {
    /// Writes the header at the start of a frame whose body is complete.
    pub(crate) fn seal(self, salt: u64, frame: &mut [u8]) {
        let (head, body) = frame.split_at_mut(FRAME_HEADER_BYTES);
        let (mut crc, fields) = head.split_at_mut(4);
        let mut out = &mut *fields;
        out.put_u64(self.sequence);
        out.put_u64(self.durable);
        out.put_u64(self.needed);
        out.put_u32(u32::try_from(body.len()).unwrap_or(u32::MAX));
        out.put_u32(checksum(salt.rotate_left(32), body));
        crc.put_u32(checksum(salt, fields));
    }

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

impl Entry {
    /// Writes the header that precedes the entry's batches.
    pub(crate) fn encode(&self, batch_bytes: u32, out: &mut impl BufMut) {
        out.put_u128(self.topic_id.0.as_u128());
        out.put_i32(self.partition.0);
        out.put_u64(self.generation);
        out.put_i64(self.durable.0);
        out.put_i64(self.segment.0);
        out.put_u32(self.position);
        out.put_u32(batch_bytes);
    }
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
