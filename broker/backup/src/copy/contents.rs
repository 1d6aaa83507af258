//! What a restore must know of a chunk's batches, so that it can plan without downloading them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use protocol_compat::batch::{BatchHeader, BatchIter};
use protocol_compat::ids::{Offset, ProducerEpoch, ProducerId};
use protocol_compat::wire::structures;
use storage::format::marker;

use crate::Error;

/// The producer epoch and the first offset of each open transaction.
pub(crate) type Transactions = BTreeMap<ProducerId, (ProducerEpoch, Offset)>;

structures! {
    pub(crate) struct Contents {
        /// The start of the chunk, or the base offset of its first batch if that is lower.
        first: Offset,
        /// The offset after the last batch; 0 without any.
        next: Offset,
        /// The last stable offset at the end of the chunk.
        stable: Offset,
        /// The offset after the last commit marker; 0 without any.
        @0 committed: Offset,
    }
}

impl Contents {
    /// Applies the batches of the chunk with these offsets to `open`.
    pub(crate) fn scan(
        batches: &[u8],
        offsets: Range<Offset>,
        open: &mut Transactions,
    ) -> Result<Self, Error> {
        let (mut first, mut next, mut committed) = (offsets.start, Offset(0), Offset(0));
        for batch in BatchIter::new(batches) {
            let batch = batch.map_err(Error::failed)?;
            let header = batch.header;
            if header.attributes.is_control() {
                open.remove(&header.producer_id);
                if !matches!(marker::parse(&header, batch.bytes), Ok(Some(it)) if it.aborted) {
                    committed = header.next_offset();
                }
            } else if header.attributes.is_transactional() {
                let transaction = (header.producer_epoch, header.base_offset);
                open.entry(header.producer_id).or_insert(transaction);
            }
            (first, next) = (first.min(header.base_offset), next.max(header.next_offset()));
        }
        let stable = open.values().map(|it| it.1).fold(offsets.end, Offset::min);
        Ok(Self { first, next, stable, committed })
    }
}

/// Whether compaction has removed any record of these offsets.
pub(super) fn has_gaps(batches: &[u8], offsets: &Range<Offset>) -> bool {
    let batches = BatchIter::new(batches).map_while(Result::ok);
    batches.map(|it| i64::from(it.header.records_count)).sum::<i64>()
        < offsets.end.0 - offsets.start.0
}

/// The batches that have any of these offsets, and the header of the last.
pub(crate) fn within(
    batches: &Bytes,
    offsets: Range<Offset>,
) -> Result<(Bytes, Option<BatchHeader>), Error> {
    let (mut start, mut end, mut last) = (0, 0, None);
    for batch in BatchIter::new(batches) {
        let batch = batch.map_err(Error::failed)?;
        if batch.header.base_offset >= offsets.end {
            break;
        }
        end += batch.bytes.len();
        if batch.header.next_offset() <= offsets.start {
            start = end;
        } else {
            last = Some(batch.header);
        }
    }
    Ok((batches.slice(start..end), last))
}
