//! Splits a segment file into intact batches and damaged stretches. Read-only.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchHeader, LENGTH_PREFIX_BYTES, MAGIC_OFFSET, MAGIC_V2,
};
use protocol_compat::ids::Offset;

use super::scan::{Scanner, Step};
use crate::disk::File;
use crate::format::manifest::HeaderRules;

/// Bytes read at a time in the search for the next intact batch.
const SEARCH_BYTES: usize = 256 << 10;
/// The largest batch whose header is restored.
const RESTORED_BYTES_MAX: u64 = 128 << 20;

/// What follows in a segment.
pub(crate) enum Found {
    Intact(BatchHeader),
    /// Only fields outside the CRC were damaged, and their values are known.
    Restored {
        header: BatchHeader,
        bytes: Bytes,
        reason: String,
    },
    Lost {
        reason: String,
        /// The base offset of the next intact batch in the segment.
        resumes_at: Option<Offset>,
        /// The unverified header, if the stretch is a single batch.
        only: Option<BatchHeader>,
    },
}

/// A cursor that continues after damage.
pub(crate) struct Salvager<'a> {
    file: &'a dyn File,
    size: u64,
    rules: &'a HeaderRules,
    span: Range<Offset>,
    scanner: Scanner<'a>,
    /// The offset after the last batch.
    next: Offset,
}

impl<'a> Salvager<'a> {
    pub(crate) fn new(
        file: &'a dyn File,
        size: u64,
        rules: &'a HeaderRules,
        span: Range<Offset>,
    ) -> Self {
        Self { file, size, rules, next: span.start, span, scanner: Scanner::whole(file, 0, size) }
    }

    pub(crate) fn position(&self) -> u64 {
        self.scanner.position()
    }

    pub(crate) fn step(&mut self) -> io::Result<Option<Found>> {
        let position = self.position();
        let reason = match self.scanner.step()? {
            Step::End => return Ok(None),
            Step::Batch(header) => match self.check(&header)? {
                Ok(()) => {
                    self.next = header.next_offset();
                    return Ok(Some(Found::Intact(header)));
                }
                Err(reason) => reason,
            },
            Step::Bad(reason) => reason,
            Step::OldMagic(magic) => {
                let text = format!("batches of magic {magic} are not supported");
                return Err(io::Error::new(io::ErrorKind::Unsupported, text));
            }
        };
        let (resume, resumes_at, only) = self.resynchronize(position)?;
        let length = only.map_or(resume - position, |header| header.batch_size() as u64);
        self.scanner = Scanner::whole(self.file, resume, self.size);
        if let Some((header, bytes)) = self.restore(position, length, resumes_at)? {
            self.next = header.next_offset();
            return Ok(Some(Found::Restored { header, bytes, reason }));
        }
        self.next = resumes_at.unwrap_or(self.next);
        Ok(Some(Found::Lost { reason, resumes_at, only }))
    }

    /// Checks the batch just read. After a gap, the next batch must confirm its base offset.
    fn check(&self, header: &BatchHeader) -> io::Result<Result<(), String>> {
        let gapless_end = self.next.0.saturating_add(i64::from(header.last_offset_delta) + 1);
        if header.base_offset > self.next
            && let Step::Batch(after) = Scanner::header_at(self.file, self.position(), self.size)?
            && (Offset(gapless_end)..header.next_offset()).contains(&after.base_offset)
        {
            return Ok(Err(format!("base offset {} overlaps the next batch", header.base_offset)));
        }
        Ok(self.rules.check(header, self.next, &self.span))
    }

    /// Whether a batch may be the first one after damage.
    fn is_plausible(&self, header: &BatchHeader) -> bool {
        header.base_offset >= self.next
            && header.last_offset_delta >= 0
            && self.rules.check(header, header.base_offset, &self.span).is_ok()
    }

    fn verified_at(&self, position: u64) -> io::Result<Step> {
        Scanner::whole_in(self.file, position, self.size, 0).step()
    }

    /// The position and offset of the next intact batch, and the header if one batch is skipped.
    fn resynchronize(
        &self,
        position: u64,
    ) -> io::Result<(u64, Option<Offset>, Option<BatchHeader>)> {
        let mut claimed = None;
        if let Step::Batch(header) = Scanner::header_at(self.file, position, self.size)? {
            let end = position + header.batch_size() as u64;
            let gapless_end = self.next.0.saturating_add(i64::from(header.last_offset_delta) + 1);
            // The length is preferred to a search, which could find a batch inside a record value.
            match self.verified_at(end)? {
                Step::Batch(after) if self.is_plausible(&after) => {
                    let found = (end, Some(after.base_offset), Some(header));
                    if after.base_offset.0 == gapless_end {
                        return Ok(found);
                    }
                    claimed = Some(found);
                }
                Step::End => claimed = Some((self.size, None, Some(header))),
                _ => {}
            }
        }
        let fallback = claimed.unwrap_or((self.size, None, None));
        let mut window = vec![0; SEARCH_BYTES + BATCH_OVERHEAD_BYTES - 1];
        for start in (position + 1..fallback.0).step_by(SEARCH_BYTES) {
            let count = self.file.read_at(&mut window, start)?;
            for (bytes, at) in window[..count].windows(BATCH_OVERHEAD_BYTES).zip(start..fallback.0)
            {
                if bytes[MAGIC_OFFSET] == MAGIC_V2.cast_unsigned()
                    && BatchHeader::parse(bytes).is_ok_and(|header| self.is_plausible(&header))
                    && let Step::Batch(header) = self.verified_at(at)?
                {
                    return Ok((at, Some(header.base_offset), None));
                }
            }
        }
        Ok(fallback)
    }

    /// Rewrites the base offset, length, leader epoch and magic of a batch whose CRC still matches.
    fn restore(
        &self,
        position: u64,
        length: u64,
        resumes_at: Option<Offset>,
    ) -> io::Result<Option<(BatchHeader, Bytes)>> {
        if !(BATCH_OVERHEAD_BYTES as u64..=RESTORED_BYTES_MAX).contains(&length) {
            return Ok(None);
        }
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(BATCH_OVERHEAD_BYTES)];
        self.file.read_at(&mut bytes, position)?;
        let batch_length = i32::try_from(bytes.len() - LENGTH_PREFIX_BYTES).unwrap_or(0);
        bytes[size_of::<i64>()..LENGTH_PREFIX_BYTES].copy_from_slice(&batch_length.to_be_bytes());
        bytes[MAGIC_OFFSET] = MAGIC_V2.cast_unsigned();
        let header = BatchHeader::parse(&bytes).ok().filter(|header| header.crc_matches(&bytes));
        let Some(mut header) = header else { return Ok(None) };
        let limit = resumes_at.unwrap_or(self.span.end);
        let gapless = BatchHeader { base_offset: self.next, ..header };
        let is_last = resumes_at.is_none() && self.next >= self.rules.contiguous_from;
        if is_last || gapless.next_offset() == limit {
            header = gapless;
        }
        if header.base_offset >= self.rules.epochs_from
            && let Some(epoch) = self.rules.epoch_at(header.base_offset)
        {
            header.partition_leader_epoch = epoch;
        }
        bytes[..BATCH_OVERHEAD_BYTES].copy_from_slice(&header.to_bytes());
        let fits = self.rules.check(&header, self.next, &(self.span.start..limit)).is_ok()
            && resumes_at.is_none_or(|next| self.rules.may_follow(header.next_offset(), next));
        Ok(fits.then(|| (header, bytes.into())))
    }
}
