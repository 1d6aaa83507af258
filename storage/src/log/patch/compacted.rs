//! Finds the leader's batches that replace a damaged range of a compacted segment.
//!
//! Replicas compact independently. A version of the range from another compaction could bring back
//! a record whose tombstone is gone, or lack a tombstone that is still needed. The leader's batches
//! are therefore used only in these cases:
//!
//! - One has the base offset and the CRC of the damaged batch, or all the bytes that the CRC covers.
//! - Several fill the damaged range exactly, and the batch after them is the same on both replicas.

use std::io;
use std::ops::Range;

use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader, BatchIter, CRC_START};

use super::Patch;
use crate::disk::FileRef;
use crate::small_files::if_present;

/// The longest range that is held in memory until it is known to fit.
const RANGE_BYTES_MAX: usize = 16 << 20;
/// The bytes of a header that hold its base offset, and its CRC.
const BASE_OFFSET: Range<usize> = 0..8;
const CRC: Range<usize> = CRC_START - 4..CRC_START;

/// The damaged segment from the position of the damage on.
struct Local {
    file: Option<FileRef>,
    position: u64,
}

impl Local {
    /// `None` if the bytes are missing or unreadable.
    fn read(&self, range: Range<usize>) -> Option<Vec<u8>> {
        let mut bytes = vec![0; range.len()];
        let count = self.file.as_ref()?.read_at(&mut bytes, self.position + range.start as u64);
        (count.ok()? == bytes.len()).then_some(bytes)
    }

    fn has(&self, at: usize, bytes: &[u8]) -> bool {
        self.read(at..at + bytes.len()).is_some_and(|found| found == bytes)
    }

    /// Whether `batch` is the first batch, whose header is `head`.
    fn starts_with(&self, head: &[u8], batch: &[u8]) -> bool {
        let agrees = |field: Range<usize>| head[field.clone()] == batch[field];
        (agrees(BASE_OFFSET) && agrees(CRC))
            || (agrees(CRC_START..BATCH_OVERHEAD_BYTES) && self.has(CRC_START, &batch[CRC_START..]))
    }
}

impl Patch {
    /// Takes a response. Returns true if `fetched` then holds exactly what replaces the damage, and
    /// false if more batches are needed.
    pub(super) fn take_compacted(&mut self, records: &[u8]) -> io::Result<bool> {
        let differs = || io::Error::other("the leader has compacted the damaged range differently");
        let file = if_present(self.fs.open_uncached(&self.path))?;
        let local = Local { file, position: self.position };
        let head = local.read(0..BATCH_OVERHEAD_BYTES);
        let (room, before) = (self.size_max - self.position, self.fetched_end);
        // A response may end in a partial batch.
        for batch in BatchIter::new(records).map_while(Result::ok) {
            let (header, bytes) = (batch.header, batch.bytes);
            if !header.crc_matches(bytes) || header.base_offset < self.fetched_end {
                return Err(differs());
            }
            if header.base_offset >= self.end {
                self.fetched_end = self.end;
                break;
            }
            if !self.is_intact(&header) {
                return Err(differs());
            }
            // An unreadable block can only be written whole, with all the batches in it.
            if head.as_ref().is_some_and(|head| local.starts_with(head, bytes))
                && local.read(0..bytes.len()).is_some()
            {
                self.fetched = bytes.to_vec();
                return if bytes.len() as u64 <= room { Ok(true) } else { Err(differs()) };
            }
            if self.may_be_own(head.as_deref()) && local.has(self.fetched.len(), bytes) {
                return Ok(true);
            }
            self.fetched.extend_from_slice(bytes);
            self.fetched_end = header.next_offset();
        }
        let fills_segment = self.fetched.len() as u64 == room && self.may_be_own(head.as_deref());
        match self.fetched_end >= self.end {
            true if fills_segment => Ok(true),
            false if self.fetched_end > before && self.fetched.len() < RANGE_BYTES_MAX => Ok(false),
            _ => Err(differs()),
        }
    }

    /// Whether there are fetched batches, and the damaged header does not show another version of
    /// the first: one with its offsets, but with another CRC.
    fn may_be_own(&self, head: Option<&[u8]>) -> bool {
        let Ok(first) = BatchHeader::parse(&self.fetched) else { return false };
        let local = head.and_then(|head| BatchHeader::parse(head).ok());
        local.is_none_or(|it| {
            let offsets = |it: &BatchHeader| (it.base_offset, it.last_offset_delta);
            offsets(&it) != offsets(&first) || it.crc == first.crc
        })
    }
}
