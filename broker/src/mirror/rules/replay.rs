//! How a return writes a log's batches to the source, so that each gets its offset there.
//!
//! Each open transaction takes one of the return's producers, and producer 0 writes all other
//! batches. The choice and the sequences follow from the log alone, so any leader can continue.

use bytes::Bytes;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchHeader, CRC_OFFSET, CRC_START, TimestampType, crc32c,
};
use protocol_compat::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::batches::has_gap;

#[derive(Clone, Copy, Default, Debug)]
struct Slot {
    /// The local producer whose transaction is open in it.
    owner: Option<ProducerId>,
    sequence: i32,
}

/// How to write one batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    /// The index of the return's producer.
    pub(crate) producer: usize,
    pub(crate) sequence: i32,
    /// The partition must be added to the producer's transaction first.
    pub(crate) begins_transaction: bool,
}

#[derive(Debug)]
pub(crate) struct Replay {
    position: Offset,
    slots: Vec<Slot>,
}

impl Replay {
    pub(crate) fn new(cut: Offset) -> Self {
        Self { position: cut, slots: vec![Slot::default()] }
    }

    /// The source has all batches below it.
    pub(crate) fn position(&self) -> Offset {
        self.position
    }

    /// Whether no transaction is open at the position.
    pub(crate) fn is_between_transactions(&self) -> bool {
        self.slots[1..].iter().all(|slot| slot.owner.is_none())
    }

    /// `None` if compaction has left a gap, which no producer can write.
    pub(crate) fn plan(&self, header: &BatchHeader) -> Option<Step> {
        if header.base_offset != self.position || has_gap(self.position, header) {
            return None;
        }
        let is_transactional = header.attributes.is_transactional();
        let find = |owner| (1..self.slots.len()).find(|at| self.slots[*at].owner == owner);
        let open = if is_transactional { find(Some(header.producer_id)) } else { Some(0) };
        let producer = open.or_else(|| find(None)).unwrap_or(self.slots.len());
        let sequence = self.slots.get(producer).map_or(0, |slot| slot.sequence);
        Some(Step { producer, sequence, begins_transaction: open.is_none() })
    }

    /// The source has the batch for which `step` was planned.
    pub(crate) fn advance(&mut self, header: &BatchHeader, step: Step) {
        self.position = header.next_offset();
        self.slots.resize(self.slots.len().max(step.producer + 1), Slot::default());
        self.slots[step.producer] = match header.attributes.is_control() {
            true => Slot { owner: None, sequence: step.sequence },
            false => Slot {
                owner: Some(header.producer_id),
                sequence: step.sequence.wrapping_add(header.records_count) & i32::MAX,
            },
        };
    }
}

/// A stored batch as this producer would have sent it.
pub(crate) fn as_produced(
    batch: &CheckedBatch,
    (id, epoch): (i64, i16),
    (sequence, is_transactional): (i32, bool),
) -> Bytes {
    let attributes = batch.header.attributes.with_transactional(is_transactional);
    let header = BatchHeader {
        base_offset: Offset(0),
        partition_leader_epoch: LeaderEpoch(-1),
        attributes: attributes.with_timestamp_type(TimestampType::CreateTime),
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
        ..batch.header
    };
    let mut bytes = [&header.to_bytes(), &batch.bytes[BATCH_OVERHEAD_BYTES..]].concat();
    let crc = crc32c(&bytes[CRC_START..]);
    bytes[CRC_OFFSET..CRC_START].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::super::batches::filler;
    use super::*;

    #[test]
    fn interleaved_transactions_get_producers_of_their_own() {
        let (mut replay, empty) =
            (Replay::new(Offset(10)), filler(Offset(11)).expect("a batch").header);
        assert_eq!(replay.plan(&empty), None);
        for (id, kind, expected) in [
            (7, "records", (1, 0, true)),
            (8, "records", (2, 0, true)),
            (-1, "plain", (0, 0, false)),
            (7, "records", (1, 1, false)),
            (7, "marker", (1, 2, false)),
            (9, "marker", (1, 2, true)),
            (9, "records", (1, 2, true)),
            (5, "plain", (0, 1, false)),
        ] {
            let attributes =
                empty.attributes.with_transactional(kind != "plain").with_control(kind == "marker");
            let (base_offset, producer_id) = (replay.position(), ProducerId(id));
            let header =
                BatchHeader { base_offset, producer_id, attributes, records_count: 1, ..empty };
            let step = replay.plan(&header).expect("no gap");
            assert_eq!((step.producer, step.sequence, step.begins_transaction), expected);
            replay.advance(&header, step);
        }
    }
}
