//! Verifies the batches of a segment: checksums, and the header fields that checksums omit.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader, CRC_START};
use protocol_compat::ids::{LeaderEpoch, Offset};
use rustix::fs::Advice;

use super::Damage;
use super::files::SegmentFiles;
use super::scan::{Scanner, Step, read_pieces};
use crate::disk::File;
use crate::format::epoch_checkpoint::EpochEntry;
use crate::format::manifest::{Checksum, HeaderRules};
use crate::format::names::LOG_SUFFIX;

/// A reader's batches are checksummed in pieces that stay in the CPU cache.
const WINDOW_BYTES: usize = 256 << 10;
/// A reader that asks for less is one of many, and the kernel must not read ahead for it.
const SEQUENTIAL_BYTES_MIN: u64 = 256 << 10;
/// The unit in which a failed sync loses data.
const SECTOR_BYTES: usize = 512;

impl HeaderRules {
    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.epochs.partition_point(|entry| entry.start_offset <= offset);
        after.checked_sub(1).map(|at| self.epochs[at].epoch)
    }

    /// Whether data that ends at `end` may be followed by data that starts at `next`.
    pub(crate) fn may_follow(&self, end: Offset, next: Offset) -> bool {
        next == end || (end < next && next <= self.contiguous_from)
    }

    /// Checks a batch that follows offset `previous` in a segment that spans `segment`.
    pub(crate) fn check(
        &self,
        header: &BatchHeader,
        previous: Offset,
        segment: &Range<Offset>,
    ) -> Result<(), String> {
        let (offset, epoch) = (header.base_offset, header.partition_leader_epoch);
        if !self.may_follow(previous, offset) {
            return Err(format!("a batch has base offset {offset}, expected {previous}"));
        }
        if offset < segment.start
            || header.next_offset() > segment.end
            || header.last_offset().0 - segment.start.0 > i64::from(i32::MAX)
        {
            return Err(format!("the batch at offset {offset} is outside its segment"));
        }
        match self.epoch_at(offset) {
            Some(expected) if expected != epoch && offset >= self.epochs_from => Err(format!(
                "the batch at offset {offset} has leader epoch {epoch}, expected {expected}"
            )),
            _ => Ok(()),
        }
    }
}

/// The completely written part of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Extent {
    pub(super) base: Offset,
    pub(super) end: Offset,
    pub(super) size: u32,
}

/// A cursor over batches that must all be intact. Its errors carry a [`Damage`] otherwise.
pub(super) struct Verifier<'a> {
    file: &'a dyn File,
    scanner: Scanner<'a>,
    path: PathBuf,
    rules: Arc<HeaderRules>,
    extent: Extent,
    /// The offset after the previous batch; unknown at a start within the segment.
    previous: Option<Offset>,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(file: &'a dyn File, files: &SegmentFiles, extent: Extent, from: u64) -> Self {
        Self {
            file,
            scanner: Scanner::whole(file, from, u64::from(extent.size)),
            path: files.path(LOG_SUFFIX),
            rules: files.tracker.as_ref().map(|tracker| tracker.rules()).unwrap_or_default(),
            extent,
            previous: (from == 0).then_some(extent.base),
        }
    }

    /// Adds the leader epochs that the manifest does not have yet.
    pub(super) fn with_epochs(mut self, epochs: Option<&[EpochEntry]>) -> Self {
        for entry in epochs.into_iter().flatten() {
            entry.add_to(&mut Arc::make_mut(&mut self.rules).epochs);
        }
        self
    }

    /// Reads `bytes` at a time.
    pub(super) fn with_window(self, bytes: usize) -> Self {
        let size = u64::from(self.extent.size);
        Self { scanner: Scanner::whole_in(self.file, self.position(), size, bytes), ..self }
    }

    /// Reads only the batches that are asked for from `position` on.
    pub(super) fn reading_ahead_to(mut self, position: u64) -> Self {
        self.scanner.stop_reading_ahead_at(position);
        self
    }

    /// Where the next batch starts.
    pub(super) fn position(&self) -> u64 {
        self.scanner.position()
    }

    /// The bytes of the last batch.
    pub(super) fn bytes(&self) -> &[u8] {
        self.scanner.last()
    }

    pub(super) fn next_batch(&mut self) -> io::Result<Option<BatchHeader>> {
        let position = self.position();
        let step = self.scanner.step()?;
        let header = self.judge(step, position)?;
        self.previous = header.map(|header| header.next_offset()).or(self.previous);
        Ok(header)
    }

    /// Confirms the base offset of the last batch by what follows it, for a reader that stops early.
    pub(super) fn finish(&self) -> io::Result<u64> {
        let position = self.position();
        let step = Scanner::header_at(self.file, position, u64::from(self.extent.size))?;
        self.judge(step, position).map(|_| position)
    }

    /// Verifies every batch that starts before `upto`. Returns the position after the last one.
    pub(super) fn run_to(mut self, upto: u64) -> io::Result<u64> {
        self.scanner.stop_reading_ahead_at(upto);
        while self.position() < upto {
            if self.next_batch()?.is_none() {
                return Ok(u64::from(self.extent.size));
            }
        }
        self.finish()
    }

    fn judge(&self, step: Step, position: u64) -> io::Result<Option<BatchHeader>> {
        let Extent { base, end, size } = self.extent;
        let verdict = match step {
            Step::Batch(header) => {
                let previous = self.previous.unwrap_or(header.base_offset);
                self.rules.check(&header, previous, &(base..end)).map(|()| Some(header))
            }
            Step::End if self.previous == Some(end) => Ok(None),
            Step::End if position < u64::from(size) => Err("only zeros follow".to_owned()),
            Step::End => match self.previous {
                Some(previous) if !self.rules.may_follow(previous, end) => {
                    Err(format!("the segment ends at offset {previous}, expected {end}"))
                }
                _ => Ok(None),
            },
            Step::Bad(reason) => Err(reason),
            Step::OldMagic(magic) => Err(format!("a batch has magic {magic}")),
        };
        verdict.map_err(|reason| Damage::new(self.path.clone(), position, reason).into())
    }
}

/// Whether the invalid batch at `position` was written completely, so that it was damaged later.
///
/// This holds only if the page cache survived. A killed process then leaves a prefix of its last
/// write, followed by zeros or the end of the file, and a failed sync leaves sectors of zeros.
pub(crate) fn was_written_completely(file: &dyn File, position: u64) -> io::Result<bool> {
    let Step::Batch(header) = Scanner::header_at(file, position, file.size()?)? else {
        return Ok(false);
    };
    let end = position + header.batch_size() as u64;
    let is_blank = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let boundary = position.next_multiple_of(SECTOR_BYTES as u64).min(end);
    let mut has_blank_sector = false;
    for range in [position..boundary, boundary..end] {
        read_pieces(file, range, |piece| {
            has_blank_sector |= piece.chunks(SECTOR_BYTES).any(is_blank)
        })?;
    }
    if has_blank_sector {
        return Ok(false);
    }
    let mut but_last = Checksum::of(&[]);
    read_pieces(file, position + CRC_START as u64..end - 1, |piece| {
        but_last = but_last.extended(piece)
    })?;
    let matches_with = |last| but_last.extended(&[last]).crc == Some(header.crc);
    let mut around_end = [0; 2 + BATCH_OVERHEAD_BYTES];
    file.read_at(&mut around_end, end - 2)?;
    let [second_last, last, after @ ..] = around_end;
    Ok(match (second_last, last) {
        _ if !is_blank(&after) || matches_with(last) => true,
        (0, 0) => false,
        // Most batches end in one zero. Only that byte could be unwritten, so try every value.
        (_, 0) => !(1..=u8::MAX).any(matches_with),
        _ => true,
    })
}

impl SegmentFiles {
    /// Verifies a range for a reader, which also brings it into the page cache. Blocks.
    pub(super) fn verify(&self, extent: Extent, range: Range<u64>) -> io::Result<()> {
        let file = self.open_log()?;
        if let Some(fd) = file.fd() {
            // For a large read, the kernel reads further ahead while the records are sent.
            let is_large = range.end.saturating_sub(range.start) >= SEQUENTIAL_BYTES_MIN;
            let advice = if is_large { Advice::Sequential } else { Advice::Random };
            let _ = rustix::fs::fadvise(fd, 0, None, advice);
        }
        let verifier = Verifier::new(&*file, self, extent, range.start).with_window(WINDOW_BYTES);
        let verified = match verifier.run_to(range.end) {
            // The start may come from an index without a checksum. Only a full scan is conclusive.
            Err(error) if Damage::of(&error).is_some() && self.has_unchecked_index() => {
                self.rebuild_indexes()?;
                return Ok(());
            }
            verified => verified?,
        };
        self.edit_unverified(|ranges| ranges.remove(&(range.start..verified)));
        Ok(())
    }
}
