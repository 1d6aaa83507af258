//! Removes the records below the log start from a segment that stays because of its later ones.
//!
//! Their batches remain without records, so the segment keeps its offsets, leader epochs, producers
//! and transactions.

use protocol_compat::batch::{BatchHeader, BatchIter, KeyedRecords, retain, retain_nothing};
use protocol_compat::ids::{Offset, Timestamp};

use super::filter::{Verdict, plain_records};
use crate::format::FormatError;

/// A segment is rewritten once this many retention passes have found deleted records in it. Further
/// deletions often take it whole before, and a series of them causes only one rewrite.
pub const TRIM_PASSES: u32 = 12;

/// What a log knows of the deleted records in its first segment.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::log) struct Trims {
    /// The records below this offset need no rewrite.
    done: Offset,
    /// The base offset of a segment with further deleted records, and the passes that found it so.
    waiting: Option<(Offset, u32)>,
}

impl Trims {
    /// Notes a retention pass, at which the segment at `base` holds the log start.
    pub(in crate::log) fn note_pass(&mut self, base: Offset, start: Offset) {
        let passes = self.waiting.filter(|it| it.0 == base).map_or(0, |it| it.1);
        self.waiting = (base.max(self.done) < start).then_some((base, passes.saturating_add(1)));
    }

    pub(in crate::log) fn is_due(&self, base: Offset) -> bool {
        self.waiting.is_some_and(|(waiting, passes)| waiting == base && passes >= TRIM_PASSES)
    }

    pub(super) fn note_done(&mut self, start: Offset) {
        *self = Self { done: start, waiting: None };
    }
}

/// A cleaning that only removes the records below `start`.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct Trim {
    pub(super) start: Offset,
    /// Records before this time have expired, so retention is about to delete their segment. A
    /// follower usually has some below its log start, because its leader rolls at other offsets.
    pub(super) expired_before: Option<Timestamp>,
}

/// Decides about a batch. What it becomes is appended to `out`.
pub(super) fn judge(
    header: &BatchHeader,
    batch: &[u8],
    start: Offset,
    out: &mut Vec<u8>,
) -> Result<Verdict, String> {
    if header.base_offset >= start || header.records_count == 0 || header.attributes.is_control() {
        return Ok(Verdict::Same);
    }
    if header.next_offset() <= start {
        retain_nothing(header, out);
        return Ok(Verdict::New);
    }
    let (body, mut kept) = (plain_records(header, batch)?, Vec::new());
    for record in KeyedRecords::new(header, &body) {
        let record = record.map_err(|error| error.to_string())?;
        let offset = Offset(header.base_offset.0 + i64::from(record.offset_delta));
        kept.extend((offset >= start).then_some(record.place));
    }
    if usize::try_from(header.records_count) == Ok(kept.len()) {
        return Ok(Verdict::Same);
    }
    // Kafka stores uncompressed batches whose offset deltas are all 0. Their header has the offsets.
    let is_dense = i64::from(header.records_count) == i64::from(header.last_offset_delta) + 1;
    if is_dense && i64::try_from(kept.len()) != Ok(header.next_offset().0 - start.0) {
        return Ok(Verdict::Same);
    }
    match &kept[..] {
        [] => retain_nothing(header, out),
        kept => retain(header, &body, kept, header.delete_horizon(), out)
            .map_err(|error| error.to_string())?,
    }
    Ok(Verdict::New)
}

/// The batches from the one that holds `start` on, without the records below that offset.
///
/// # Errors
/// A batch cannot be read.
pub fn records_from(batches: &[u8], start: Offset) -> Result<Vec<u8>, FormatError> {
    let mut out = Vec::new();
    for batch in BatchIter::new(batches) {
        let batch = batch.map_err(|error| FormatError(error.to_string()))?;
        if batch.header.next_offset() > start
            && judge(&batch.header, batch.bytes, start, &mut out).map_err(FormatError)?
                == Verdict::Same
        {
            out.extend_from_slice(batch.bytes);
        }
    }
    Ok(out)
}
