//! Repairs a damaged segment in place with the leader's batches for the damaged range.
//!
//! Batches with the same offset and leader epoch are the same bytes on every replica, unless
//! compaction has rewritten them: see [`compacted`]. The damage marker stays until the next open has verified the
//! segment, so a crash during a patch leaves a log that is still known to be damaged.

mod compacted;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use protocol_compat::batch::{BatchHeader, BatchIter};
use protocol_compat::ids::Offset;

use super::evidence::{self, Evidence};
use super::provenance::{self, Reads};
use super::scan::{Scanner, Step};
use super::{Damage, DirectoryFailed};
use crate::disk::{FileSystem, OpenMode};
use crate::format::manifest::HeaderRules;
use crate::format::names::{self, LOG_SUFFIX, SWAP_SUFFIX};
use crate::{small_files, unreadable};

/// Writes end at multiples of this. A write of part of an unreadable block would have to read it.
const ALIGN_BYTES: u64 = 64 << 10;

/// What a [`Patch`] needs next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PatchStep {
    /// The leader's batches from this offset on.
    Fetch(Offset),
    /// The segment is intact again.
    Done,
    /// The leader's batches do not fit, or cannot be written. The log must be truncated instead.
    Impossible,
}

/// The repair of one segment of a log that is not open. Every call blocks.
#[derive(Debug)]
pub struct Patch {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    rules: HeaderRules,
    log_start: Offset,
    base: Offset,
    /// The offset after the segment's last batch.
    end: Offset,
    size_max: u64,
    /// Where the intact start of the segment ends.
    position: u64,
    offset: Offset,
    /// The leader's batches from `offset` on, and the offset after them.
    fetched: Vec<u8>,
    fetched_end: Offset,
    /// Where the last write began.
    written_at: Option<u64>,
    /// Compaction may have rewritten the segment, so the leader's batches must be shown to be its own.
    is_compacted: bool,
}

impl Patch {
    /// `None` if the damage is not confined to a segment whose contents the manifest describes.
    pub(crate) fn new(
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        evidence: &Evidence,
        is_compacted: bool,
    ) -> Result<Option<Self>, DirectoryFailed> {
        let Some(manifest) = evidence.manifest.as_ref().filter(|_| evidence.doubt.is_none()) else {
            return Ok(None);
        };
        let entries = evidence::list(&*fs, dir)?;
        let segments = evidence::segment_sizes(&entries);
        let short = evidence.check_files(dir, &segments).err().and_then(|damage| {
            names::parse_file_name(damage.path.file_name()?.to_str()?, LOG_SUFFIX)
        });
        let suspect = evidence.suspect.map(|(base, _)| base);
        let Some(base) = short.or(suspect) else { return Ok(None) };
        let is_compacted = (is_compacted || evidence.offsets.first_dirty > Offset(0))
            && base < manifest.rules.contiguous_from;
        let outdated = || provenance::outdated(&*fs, dir, evidence, &segments, Reads::Suspect);
        if (is_compacted && evidence.entry(base).is_none())
            || entries.iter().any(|entry| entry.name.ends_with(SWAP_SUFFIX))
            || !outdated().is_ok_and(|it| it.is_empty())
        {
            return Ok(None);
        }
        let bases = segments.iter().map(|(base, _)| base).chain(manifest.segments.keys());
        let end = bases.filter(|other| **other > base).min().copied();
        let found = segments.iter().find(|(other, _)| *other == base).map(|(_, size)| *size);
        let recorded = evidence.entry(base).map(|entry| u64::from(entry.size));
        Ok(found.max(recorded).map(|size_max| Self {
            fs,
            path: dir.join(names::file_name(base, LOG_SUFFIX)),
            rules: manifest.rules.clone(),
            log_start: evidence.offsets.log_start,
            base,
            end: end.unwrap_or(evidence.expected_end),
            size_max,
            position: 0,
            offset: base,
            fetched: Vec::new(),
            fetched_end: base,
            written_at: None,
            is_compacted,
        }))
    }

    /// The segment file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Takes the response to the last [`PatchStep::Fetch`], or nothing at first, and goes on to the
    /// next damaged range.
    pub fn advance(&mut self, records: &[u8], stop: &AtomicBool) -> PatchStep {
        self.try_advance(records, stop).unwrap_or_else(|error| {
            tracing::info!(path = %self.path.display(), %error, "failed to repair the segment in place");
            PatchStep::Impossible
        })
    }

    fn try_advance(&mut self, records: &[u8], stop: &AtomicBool) -> io::Result<PatchStep> {
        if !records.is_empty() && self.is_compacted {
            if !self.take_compacted(records)? {
                return Ok(PatchStep::Fetch(self.fetched_end));
            }
            self.write()?;
        } else if !records.is_empty() {
            self.take(records)?;
            let first = BatchHeader::parse(&self.fetched).map_err(io::Error::other)?.batch_size();
            let covers_first = self.fetched.len() as u64 >= first as u64 + ALIGN_BYTES;
            if !covers_first && self.fetched_end < self.end {
                return Ok(PatchStep::Fetch(self.fetched_end));
            }
            self.write()?;
        }
        self.skip_intact(stop)?;
        self.fetched_end = self.offset;
        Ok(match self.written_at {
            // Whatever is wrong with the log, it is not this segment's batches.
            None if self.offset >= self.end => PatchStep::Impossible,
            Some(_) if self.offset >= self.end => PatchStep::Done,
            Some(position) if position == self.position => PatchStep::Impossible,
            None | Some(_) => PatchStep::Fetch(self.offset),
        })
    }

    /// Whether a batch is the one that the log had at `offset`, as its producer sent it.
    fn is_original(&self, header: &BatchHeader, offset: Offset) -> bool {
        header.base_offset == offset
            && header.next_offset() <= self.end
            // The epochs of deleted records are forgotten.
            && (header.next_offset() <= self.log_start
                || self.rules.epoch_at(header.last_offset()) == Some(header.partition_leader_epoch))
            && i64::from(header.records_count) == i64::from(header.last_offset_delta) + 1
            && header.delete_horizon().is_none()
    }

    /// Whether a batch with a valid checksum continues the intact start of the segment.
    fn is_intact(&self, header: &BatchHeader) -> bool {
        match self.is_compacted {
            true => self.rules.check(header, self.offset, &(self.base..self.end)).is_ok(),
            false => self.is_original(header, self.offset),
        }
    }

    fn take(&mut self, records: &[u8]) -> io::Result<()> {
        let before = self.fetched_end;
        // A response may end in a partial batch.
        for batch in BatchIter::new(records).map_while(Result::ok) {
            if self.fetched_end >= self.end {
                break;
            }
            let size = self.position + (self.fetched.len() + batch.bytes.len()) as u64;
            if !self.is_original(&batch.header, self.fetched_end)
                || !batch.header.crc_matches(batch.bytes)
                || size > self.size_max
            {
                let offset = self.fetched_end;
                return Err(io::Error::other(format!("the leader's batch at {offset} differs")));
            }
            self.fetched.extend_from_slice(batch.bytes);
            self.fetched_end = batch.header.next_offset();
        }
        if self.fetched_end == before {
            return Err(io::Error::other("the leader sent no complete batch"));
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let mut rest = Bytes::from(std::mem::take(&mut self.fetched));
        let file = self.fs.open(&self.path, OpenMode::Create)?;
        let mut position = self.position;
        while !rest.is_empty() {
            let step = usize::try_from(ALIGN_BYTES - position % ALIGN_BYTES).unwrap_or(usize::MAX);
            if rest.len() < step && self.fetched_end < self.end && !self.is_compacted {
                break;
            }
            let piece = rest.split_to(step.min(rest.len()));
            let end = position + piece.len() as u64;
            file.write_all_at(&[piece], position)?;
            position = end;
        }
        file.sync_data()?;
        self.written_at = Some(self.position);
        small_files::sync_parent(&*self.fs, &self.path)
    }

    fn skip_intact(&mut self, stop: &AtomicBool) -> io::Result<()> {
        let file = match self.fs.open_uncached(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        let mut scanner = Scanner::whole(&*file, self.position, file.size()?);
        let mut after_gap = None;
        while self.offset < self.end {
            if stop.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            match scanner.step().map_err(|it| unreadable::classify(&*self.fs, &self.path, it)) {
                Ok(Step::Batch(header)) if self.is_intact(&header) => {
                    after_gap =
                        (header.base_offset > self.offset).then_some((self.position, self.offset));
                    (self.position, self.offset) = (scanner.position(), header.next_offset());
                }
                // No checksum covers a base offset, so the gap before the last batch may be the damage.
                Ok(Step::Batch(_)) => {
                    (self.position, self.offset) =
                        after_gap.unwrap_or((self.position, self.offset));
                    break;
                }
                Ok(Step::End) if self.is_compacted && self.position == self.size_max => {
                    self.offset = self.end;
                }
                Err(error) if Damage::of(&error).is_none() => return Err(error),
                Ok(_) | Err(_) => break,
            }
        }
        Ok(())
    }
}
