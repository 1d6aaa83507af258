//! Finds the leader's batches that replace a damaged range of a compacted segment.
//!
//! Replicas compact independently. A version of the range from another compaction could bring back
//! a record whose tombstone is gone, or lack a tombstone that is still needed. The leader's batches
//! are therefore used only in these cases:
//!
//! - One has the base offset and the CRC of the damaged batch, or all the bytes that the CRC covers.
//! - Several fill the damaged range exactly, and the batch after them is the same on both replicas.
//!   They have no tombstone or marker, and the range does not start with a batch whose CRC is valid.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use protocol_compat::batch::{self, BATCH_OVERHEAD_BYTES, BatchHeader, BatchIter, CRC_START};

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
    /// The bytes of the first header.
    head: Option<Vec<u8>>,
    /// That header, if it is one, and whether its batch has a valid CRC.
    first: Option<(BatchHeader, bool)>,
}

impl Local {
    fn at(file: Option<FileRef>, position: u64) -> Self {
        let mut local = Self { file, position, head: None, first: None };
        local.head = local.read(0..BATCH_OVERHEAD_BYTES);
        let header = local.head.as_ref().and_then(|head| BatchHeader::parse(head).ok());
        local.first = header.map(|header| {
            let size = Some(header.batch_size()).filter(|size| *size <= RANGE_BYTES_MAX);
            let batch = size.and_then(|size| local.read(0..size));
            (header, batch.is_some_and(|batch| header.crc_matches(&batch)))
        });
        local
    }

    /// `None` if the bytes are missing or unreadable.
    fn read(&self, range: Range<usize>) -> Option<Vec<u8>> {
        let mut bytes = vec![0; range.len()];
        let count = self.file.as_ref()?.read_at(&mut bytes, self.position + range.start as u64);
        (count.ok()? == bytes.len()).then_some(bytes)
    }

    fn has(&self, at: usize, bytes: &[u8]) -> bool {
        self.read(at..at + bytes.len()).is_some_and(|found| found == bytes)
    }

    /// Whether `batch` is the first batch, and can be written alone. An unreadable block can only be
    /// written whole, with all the batches in it.
    fn starts_with(&self, batch: &[u8]) -> bool {
        let Some(head) = &self.head else { return false };
        let agrees = |field: Range<usize>| head[field.clone()] == batch[field];
        (agrees(BASE_OFFSET) && agrees(CRC) && self.read(0..batch.len()).is_some())
            || (agrees(CRC_START..BATCH_OVERHEAD_BYTES) && self.has(CRC_START, &batch[CRC_START..]))
    }

    /// Whether `batches` may replace the range. They may not if the first local batch is valid, or
    /// if its header shows another version of theirs: one with its offsets, but with another CRC.
    fn may_take(&self, batches: &[u8]) -> bool {
        let Ok(first) = BatchHeader::parse(batches) else { return false };
        let offsets = |it: &BatchHeader| (it.base_offset, it.last_offset_delta);
        let is_same = |own: BatchHeader| offsets(&own) != offsets(&first) || own.crc == first.crc;
        self.first.is_none_or(|(own, is_valid)| !is_valid && is_same(own))
    }
}

impl Patch {
    /// `None` if the fetched batches have a tombstone, a marker or a delete horizon. Each replica's
    /// cleaner sets its own horizons, and removes those records at its own time.
    fn without_deletes(&self) -> Option<bool> {
        for batch in BatchIter::new(&self.fetched).map_while(Result::ok) {
            let is_plain =
                !batch.header.attributes.is_control() && batch.header.delete_horizon().is_none();
            let mut records =
                batch::records(&Bytes::copy_from_slice(batch.bytes), RANGE_BYTES_MAX).ok()?;
            (is_plain && records.all(|record| record.is_ok_and(|it| it.value.is_some())))
                .then_some(())?;
        }
        Some(true)
    }

    /// Takes a response. Returns true if `fetched` then holds exactly what replaces the damage, and
    /// false if more batches are needed.
    pub(super) fn take_compacted(&mut self, records: &[u8]) -> io::Result<bool> {
        let differs = || io::Error::other("the leader has compacted the damaged range differently");
        let mut local = Local::at(if_present(self.fs.open_uncached(&self.path))?, self.position);
        let before = self.fetched_end;
        // A response may end in a partial batch.
        for batch in BatchIter::new(records).map_while(Result::ok) {
            let (header, bytes) = (batch.header, batch.bytes);
            if header.base_offset >= self.end {
                self.fetched_end = self.end;
                break;
            }
            let is_next = header.base_offset >= self.fetched_end && self.is_intact(&header);
            if !is_next || !header.crc_matches(bytes) {
                return Err(differs());
            }
            self.fetched_end = header.next_offset();
            if local.starts_with(bytes) {
                self.fetched.clear();
                let end = self.position + bytes.len() as u64;
                if end > self.size_max {
                    return Err(differs());
                }
                if !local.has(0, bytes) {
                    self.fetched.extend_from_slice(bytes);
                    return Ok(true);
                }
                // The batch after a gap is right, so the next one is the damaged one.
                (self.position, self.offset) = (end, self.fetched_end);
                local = Local::at(local.file, end);
            } else if local.may_take(&self.fetched) && local.has(self.fetched.len(), bytes) {
                return self.without_deletes().ok_or_else(differs);
            } else {
                self.fetched.extend_from_slice(bytes);
            }
        }
        let fills_segment = self.position + self.fetched.len() as u64 == self.size_max;
        match self.fetched_end >= self.end {
            true if fills_segment && local.may_take(&self.fetched) => {
                self.without_deletes().ok_or_else(differs)
            }
            false if self.fetched_end > before && self.fetched.len() < RANGE_BYTES_MAX => Ok(false),
            _ => Err(differs()),
        }
    }
}
