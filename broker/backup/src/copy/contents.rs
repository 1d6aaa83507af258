//! What a restore must know of a chunk's batches, so that it can plan without downloading them.

use std::collections::BTreeMap;
use std::ops::Range;

use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{Offset, ProducerEpoch, ProducerId};
use protocol_compat::wire::structures;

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
    }
}

impl Contents {
    /// Applies the batches of the chunk with these offsets to `open`.
    pub(crate) fn scan(
        batches: &[u8],
        offsets: Range<Offset>,
        open: &mut Transactions,
    ) -> Result<Self, Error> {
        let (mut first, mut next) = (offsets.start, Offset(0));
        for batch in BatchIter::new(batches) {
            let header = batch.map_err(Error::failed)?.header;
            if header.attributes.is_control() {
                open.remove(&header.producer_id);
            } else if header.attributes.is_transactional() {
                let transaction = (header.producer_epoch, header.base_offset);
                open.entry(header.producer_id).or_insert(transaction);
            }
            (first, next) = (first.min(header.base_offset), next.max(header.next_offset()));
        }
        let stable = open.values().map(|it| it.1).fold(offsets.end, Offset::min);
        Ok(Self { first, next, stable })
    }
}
