//! Walks the batches of a segment file: headers only, or whole batches with their checksums.

use std::io;
use std::ops::Range;

use crc_fast::{CrcAlgorithm, Digest};
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader, CRC_START, MAGIC_OFFSET};
use protocol_compat::ids::Offset;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::write::staging::WRITE_BYTES_MAX;
use crate::disk::File;
use crate::unreadable;

/// Bytes read at a time when whole batches are wanted.
const WHOLE_WINDOW_BYTES: usize = 512 * 1024;
/// Bytes read at a time when headers are wanted and batches are small.
const HEADER_WINDOW_BYTES: usize = 32 * 1024;
/// Bytes read at a time when headers are wanted and batches are larger than what a call costs.
const SPARSE_WINDOW_BYTES: usize = 256;

/// A larger batch is buffered only after its checksum matched, because its length may be damaged.
const UNCHECKED_BYTES_MAX: usize = 16 << 20;
/// Batches from this size on are found one by one.
const SPARSE_FROM_BYTES: usize = 8 * 1024;
/// A file that ends in this many zeros has space for direct writes.
const SPARE_BYTES: u64 = 512;

/// What stands at a position.
#[derive(Debug)]
pub(crate) enum Step {
    /// A batch; in whole mode its checksum is right.
    Batch(BatchHeader),
    /// The end of the data: of the file, or nothing but zeros are left of it.
    End,
    /// Bytes that are no batch; why.
    Bad(String),
    /// A batch of magic 0 or 1 whose checksum is right.
    OldMagic(i8),
}

/// Cursor over the batches of one file.
#[derive(Debug)]
pub(crate) struct Scanner<'a> {
    file: &'a dyn File,
    /// Where the next batch begins.
    position: u64,
    /// Where the bytes end.
    end: u64,
    /// From here on checksums are verified.
    whole_from: u64,
    /// Bytes read at a time when whole batches are wanted.
    whole_window: usize,
    /// Nothing is read ahead beyond this position.
    ahead_end: u64,
    /// The file is known to have only zeros from here on.
    zeros_from: u64,
    window: Vec<u8>,
    window_start: u64,
    /// Size of the last batch: tells how far to read ahead.
    last_size: usize,
    /// Where the last batch given begins.
    last_position: u64,
}

impl<'a> Scanner<'a> {
    /// Walks headers from `position` to `end`.
    pub(super) fn headers(file: &'a dyn File, position: u64, end: u64) -> Self {
        Self::new(file, position, end, u64::MAX)
    }

    /// Reads the one header at `position`, without reading ahead.
    pub(crate) fn header_at(file: &'a dyn File, position: u64, end: u64) -> io::Result<Step> {
        Self { ahead_end: position, ..Self::headers(file, position, end) }.step()
    }

    /// Walks whole batches, verifying checksums.
    pub(crate) fn whole(file: &'a dyn File, position: u64, end: u64) -> Self {
        Self::new(file, position, end, 0)
    }

    /// As [`Scanner::whole`], reading so many bytes at a time.
    pub(crate) fn whole_in(file: &'a dyn File, position: u64, end: u64, window: usize) -> Self {
        Self { whole_window: window, ..Self::whole(file, position, end) }
    }

    /// Checks only the batches where the last write may have ended. A larger batch that was
    /// cut short is longer than its file, unless the file had spare space.
    pub(super) fn verify_only_last_write(&mut self) -> io::Result<()> {
        let spare = self.end.saturating_sub(SPARE_BYTES);
        let has_spare =
            self.zeros_from <= spare || Self::headers(self.file, spare, self.end).is_blank()?;
        self.whole_from =
            if has_spare { 0 } else { self.end.saturating_sub(WRITE_BYTES_MAX as u64) };
        Ok(())
    }

    fn new(file: &'a dyn File, position: u64, end: u64, whole_from: u64) -> Self {
        Self {
            file,
            position,
            end,
            whole_from,
            whole_window: WHOLE_WINDOW_BYTES,
            ahead_end: end,
            zeros_from: end,
            window: Vec::new(),
            window_start: position,
            last_size: 0,
            last_position: position,
        }
    }

    /// Reads only the batches that are asked for from `position` on.
    pub(super) fn stop_reading_ahead_at(&mut self, position: u64) {
        self.ahead_end = position;
    }

    /// Reads nothing of a hole at the end of the file, such as the spare space of direct writes.
    /// Call this before the first step, because the kernel takes zeros that it has read ahead for data.
    pub(super) fn skipping_final_hole(self) -> Self {
        let zeros_from = data_end(self.file, self.position..self.end);
        Self { zeros_from, ahead_end: self.ahead_end.min(zeros_from), ..self }
    }

    /// Where the next batch begins.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Where the batch given last begins.
    pub(super) fn last_position(&self) -> u64 {
        self.last_position
    }

    /// The next batch. After `Bad` the same is answered again.
    pub(crate) fn step(&mut self) -> io::Result<Step> {
        let left = self.end.saturating_sub(self.position);
        if left == 0 {
            return Ok(Step::End);
        }
        if left < BATCH_OVERHEAD_BYTES as u64 {
            if self.is_blank()? {
                return Ok(Step::End);
            }
            return Ok(Step::Bad(format!("incomplete batch of {left} bytes")));
        }
        let whole = self.position >= self.whole_from;
        let ahead = match (whole, self.last_size > SPARSE_FROM_BYTES) {
            (true, _) => self.whole_window,
            (false, false) => HEADER_WINDOW_BYTES,
            (false, true) => SPARSE_WINDOW_BYTES,
        };
        let bytes = self.bytes(BATCH_OVERHEAD_BYTES, ahead)?;
        if bytes.len() < BATCH_OVERHEAD_BYTES {
            return Ok(Step::Bad(format!("the file ends after {} bytes of a header", bytes.len())));
        }
        let header = match BatchHeader::parse(bytes) {
            Ok(header) => header,
            Err(error) => {
                let magic = i8::from_be_bytes([bytes[MAGIC_OFFSET]]);
                let bad = error.to_string();
                if bytes.iter().all(|byte| *byte == 0) && self.is_blank()? {
                    return Ok(Step::End);
                }
                if (magic == 0 || magic == 1) && self.is_old_message()? {
                    return Ok(Step::OldMagic(magic));
                }
                return Ok(Step::Bad(bad));
            }
        };
        let size = header.batch_size();
        if size as u64 > left {
            return Ok(Step::Bad(format!("batch declares {size} bytes, but only {left} remain")));
        }
        if header.last_offset_delta < 0
            || header.base_offset.0 < 0
            || header.base_offset.checked_add(i64::from(header.last_offset_delta) + 1).is_none()
        {
            return Ok(Step::Bad(format!(
                "invalid offset range at base offset {}",
                header.base_offset
            )));
        }
        if whole {
            let covered = self.position + CRC_START as u64..self.position + size as u64;
            let may_buffer = size <= UNCHECKED_BYTES_MAX
                || has_crc(self.file, covered, CrcAlgorithm::Crc32Iscsi, header.crc)?;
            if !may_buffer || !header.crc_matches(self.bytes(size, ahead)?) {
                return Ok(Step::Bad(format!(
                    "the checksum of the batch at offset {} does not match",
                    header.base_offset
                )));
            }
        }
        self.last_size = size;
        self.last_position = self.position;
        self.position += size as u64;
        Ok(Step::Batch(header))
    }

    /// The batch given last, where whole batches are wanted.
    pub(super) fn last(&self) -> &[u8] {
        let start = usize::try_from(self.last_position - self.window_start).unwrap_or(usize::MAX);
        self.window.get(start..).and_then(|rest| rest.get(..self.last_size)).unwrap_or(&[])
    }

    /// The bytes of the batch given last, at most `limit` of them.
    pub(super) fn last_batch(&mut self, limit: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.last_size.min(limit)];
        let count = unreadable::read(self.file, &mut bytes, self.last_position)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    /// `need` bytes at the position (fewer at the end), reading `ahead` when they are not in the window.
    fn bytes(&mut self, need: usize, ahead: usize) -> io::Result<&[u8]> {
        let at = self.position - self.window_start;
        let have = (self.window.len() as u64).saturating_sub(at);
        if have < need as u64 {
            // Bounded by what the file holds: a wild length has been refused before.
            let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
            let useful = usize::try_from(self.ahead_end.saturating_sub(self.position));
            let ahead = ahead.min(useful.unwrap_or(usize::MAX));
            // The start of the batch is not read twice.
            let kept = usize::try_from(have).unwrap_or(0);
            self.window.drain(..self.window.len() - kept);
            self.window.resize(need.max(ahead).min(left).max(kept), 0);
            self.window_start = self.position;
            let rest = self.file.read_at(&mut self.window[kept..], self.position + have);
            let mut read = rest.map(|count| kept + count);
            if read.as_ref().is_err_and(unreadable::is_media_error) {
                // The unreadable block may lie beyond this batch.
                self.window.truncate(need);
                read = unreadable::read(self.file, &mut self.window, self.position);
            }
            let count = read.inspect_err(|_| self.window.clear())?;
            self.window.truncate(count);
        }
        let at = usize::try_from(self.position - self.window_start).unwrap_or(usize::MAX);
        let bytes = self.window.get(at..).unwrap_or(&[]);
        Ok(&bytes[..need.min(bytes.len())])
    }

    /// Whether nothing but zeros stands from the position on.
    fn is_blank(&self) -> io::Result<bool> {
        let mut window = vec![0; HEADER_WINDOW_BYTES];
        let mut position = self.position;
        let end = data_end(self.file, position..self.zeros_from);
        while position < end {
            let left = usize::try_from(end - position).unwrap_or(usize::MAX);
            let count = unreadable::read(
                self.file,
                &mut window[..left.min(HEADER_WINDOW_BYTES)],
                position,
            )?;
            if window[..count].iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            if count == 0 {
                break;
            }
            position += count as u64;
        }
        Ok(true)
    }

    /// Whether a message of magic 0 or 1 with a right checksum stands at the position: offset 8, size 4, crc 4, magic.
    fn is_old_message(&self) -> io::Result<bool> {
        let mut head = [0; 16];
        if self.file.read_at(&mut head, self.position)? < head.len() {
            return Ok(false);
        }
        let size = u32::from_be_bytes([head[8], head[9], head[10], head[11]]);
        let crc = u32::from_be_bytes([head[12], head[13], head[14], head[15]]);
        if size < 14 || u64::from(size) + 12 > self.end - self.position {
            return Ok(false);
        }
        let covered = self.position + 16..self.position + 12 + u64::from(size);
        has_crc(self.file, covered, CrcAlgorithm::Crc32IsoHdlc, crc)
    }
}

/// Where the hole begins in which `range` ends. Without one, that is the end of the range.
fn data_end(file: &dyn File, range: Range<u64>) -> u64 {
    let is_large = range.end.saturating_sub(range.start) > HEADER_WINDOW_BYTES as u64;
    let Some(fd) = file.fd().filter(|_| is_large) else { return range.end };
    let mut end = range.start;
    loop {
        match seek(fd, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return end,
            Ok(data) if data >= range.end => return end,
            data => match data.and_then(|data| seek(fd, SeekFrom::Hole(data))) {
                Ok(hole) if (end + 1..range.end).contains(&hole) => end = hole,
                _ => return range.end,
            },
        }
    }
}

/// The first batch of a run of headers that holds or follows `target`, as position and header.
pub(super) fn find_batch(
    file: &dyn File,
    position: u64,
    end: u64,
    target: Offset,
) -> io::Result<Option<(u64, BatchHeader)>> {
    let mut scanner = Scanner::headers(file, position, end);
    loop {
        match scanner.step()? {
            Step::Batch(header) if header.last_offset() >= target => {
                return Ok(Some((scanner.last_position(), header)));
            }
            Step::Batch(_) => {}
            Step::End | Step::Bad(_) | Step::OldMagic(_) => return Ok(None),
        }
    }
}

/// The position and the offset after the intact batches that follow `end`.
pub(crate) fn intact_end(file: &dyn File, mut end: (u64, Offset)) -> io::Result<(u64, Offset)> {
    let mut scanner = Scanner::whole_in(file, end.0, file.size()?, HEADER_WINDOW_BYTES);
    while let Step::Batch(header) = scanner.step()? {
        end = (scanner.position(), header.next_offset());
    }
    Ok(end)
}

/// Visits a range of a file in pieces of bounded size. Returns false if the file ends early.
pub(super) fn read_pieces(
    file: &dyn File,
    range: Range<u64>,
    mut visit: impl FnMut(&[u8]),
) -> io::Result<bool> {
    let mut piece = Vec::new();
    for position in range.clone().step_by(WHOLE_WINDOW_BYTES) {
        let left = usize::try_from(range.end - position).unwrap_or(usize::MAX);
        piece.resize(left.min(WHOLE_WINDOW_BYTES), 0);
        if unreadable::read(file, &mut piece, position)? < piece.len() {
            return Ok(false);
        }
        visit(&piece);
    }
    Ok(true)
}

fn has_crc(
    file: &dyn File,
    range: Range<u64>,
    algorithm: CrcAlgorithm,
    crc: u32,
) -> io::Result<bool> {
    let mut digest = Digest::new(algorithm);
    Ok(read_pieces(file, range, |piece| digest.update(piece))?
        && digest.finalize() == u64::from(crc))
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;
    use crate::disk::plain::PlainFs;
    use crate::disk::sim::SimDisk;
    use crate::disk::{FileRef, FileSystem, OpenMode};

    fn file_of(bytes: bytes::Bytes) -> FileRef {
        let file = SimDisk::new(1).open("/f".as_ref(), OpenMode::Create).expect("created");
        file.write_all_at(&[bytes], 0).expect("written");
        file
    }

    #[test]
    fn crc32_is_that_of_zip() {
        let file = file_of("123456789".into());
        assert!(has_crc(&*file, 0..9, CrcAlgorithm::Crc32IsoHdlc, 0xcbf4_3926).expect("read"));
    }

    #[test]
    fn a_final_hole_is_not_read_but_a_byte_after_a_hole_is() {
        const SIZE: u64 = 1 << 40;
        let dir = tempfile::tempdir().expect("a directory");
        let file = PlainFs.open(&dir.path().join("f"), OpenMode::Create).expect("created");
        let step = || Scanner::whole(&*file, 0, file.size()?).skipping_final_hole().step();
        file.set_len(SIZE).expect("extended");
        assert!(matches!(step(), Ok(Step::End)), "reading a TiB of zeros would take minutes");
        file.write_all_at(&["x".into()], 3 << 20).expect("written");
        assert!(matches!(step(), Ok(Step::Bad(_))));
    }

    #[test]
    fn a_large_batch_is_buffered_only_if_it_is_intact() {
        let (mut batch, value) =
            (BatchBuilder::new(BatchOptions::default()), vec![7; UNCHECKED_BYTES_MAX]);
        batch.push(NewRecord { value: Some(&value), ..NewRecord::default() }).expect("added");
        let file = file_of(batch.build().expect("built"));
        let size = file.size().expect("a size");
        assert!(matches!(Scanner::whole(&*file, 0, size).step(), Ok(Step::Batch(_))));

        file.write_all_at(&["x".into()], size / 2).expect("damaged");
        let mut scanner = Scanner::whole(&*file, 0, size);
        assert!(matches!(scanner.step(), Ok(Step::Bad(_))));
        assert!(scanner.window.capacity() <= WHOLE_WINDOW_BYTES);
        assert!(crate::log::verify::was_written_completely(&*file, 0).expect("read"));
    }
}
