//! Finds the records of a read_uncommitted Fetch response that are aborted or not yet committed.

use std::collections::BTreeMap;

use kafka_protocol::messages::fetch_response::PartitionData;
use protocol_compat::batch::{BatchIter, records};

/// The key of an abort marker: version 0, type 0.
const ABORT_KEY: [u8; 4] = [0; 4];
const MARKER_BYTES_MAX: usize = 1 << 10;

/// Why a record does not count as committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mark {
    Aborted,
    Open,
    /// The record is after the last stable offset, and the response ends before its marker.
    Unstable,
}

impl Mark {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Aborted => "aborted",
            Self::Open => "open",
            Self::Unstable => "unstable",
        }
    }
}

struct Batch {
    end: i64,
    producer_id: i64,
    mark: Mark,
}

/// The marked batches, by partition and base offset.
#[derive(Default)]
pub(crate) struct Marks(BTreeMap<(i32, i64), Batch>);

impl Marks {
    /// Marks batches by the transaction markers in the response. Returns whether some batch is
    /// [`Mark::Unstable`], which [`Self::settle`] may resolve.
    pub(crate) fn add(&mut self, data: &PartitionData) -> bool {
        let bytes = data.records.clone().unwrap_or_default();
        let batches = Vec::from_iter(BatchIter::new(&bytes).map_while(Result::ok));
        let is_at_end =
            batches.last().is_some_and(|it| it.header.next_offset().0 >= data.high_watermark);
        let undecided = Some(if is_at_end { Mark::Open } else { Mark::Unstable });
        let (mut next_markers, mut has_unstable) = (BTreeMap::new(), false);
        for batch in batches.iter().rev().filter(|it| it.header.attributes.is_transactional()) {
            let (header, producer_id) = (&batch.header, batch.header.producer_id.0);
            if header.attributes.is_control() {
                let marker = records(&bytes.slice_ref(batch.bytes), MARKER_BYTES_MAX).ok();
                let key = marker.and_then(|mut all| all.next()?.ok()?.key);
                let is_abort = key.is_some_and(|key| key[..] == ABORT_KEY);
                next_markers.insert(producer_id, is_abort.then_some(Mark::Aborted));
                continue;
            }
            let (place, end) =
                ((data.partition_index, header.base_offset.0), header.next_offset().0);
            let mark = next_markers.get(&producer_id).copied().unwrap_or(undecided);
            has_unstable |= mark == Some(Mark::Unstable);
            match mark {
                Some(mark) => self.0.insert(place, Batch { end, producer_id, mark }),
                None => self.0.remove(&place),
            };
        }
        has_unstable
    }

    /// Resolves unstable batches with the read_committed response for the same offset.
    pub(crate) fn settle(&mut self, stable: &PartitionData) {
        let aborted = stable.aborted_transactions.as_deref().unwrap_or_default();
        let mut last_markers = BTreeMap::new();
        let batches = BatchIter::new(stable.records.as_deref().unwrap_or_default());
        for header in batches.map_while(Result::ok).map(|it| it.header) {
            let place = (stable.partition_index, header.base_offset.0);
            if header.attributes.is_control() {
                last_markers.insert(header.producer_id.0, place.1);
            }
            let Some(batch) = self.0.get_mut(&place).filter(|it| it.mark == Mark::Unstable) else {
                continue;
            };
            // The batch's transaction began after its producer's previous marker.
            let starts = last_markers.get(&batch.producer_id).map_or(0, |it| it + 1)..=place.1;
            let mut own = aborted.iter().filter(|it| it.producer_id.0 == batch.producer_id);
            if own.any(|it| starts.contains(&it.first_offset)) {
                batch.mark = Mark::Aborted;
            } else {
                self.0.remove(&place);
            }
        }
    }

    pub(crate) fn of(&self, partition: i32, offset: i64) -> Option<Mark> {
        let (_, batch) = self.0.range((partition, i64::MIN)..=(partition, offset)).next_back()?;
        (offset < batch.end).then_some(batch.mark)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_response::AbortedTransaction;
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
    use protocol_compat::ids::{Offset, ProducerEpoch, ProducerId};

    use super::*;

    /// One batch per word: a producer id, followed by `a` or `c` for its abort or commit marker.
    fn response(log: &str, high_watermark: i64) -> PartitionData {
        let batch = |(word, offset): (&str, i64)| {
            let id = ProducerId(word[..1].parse().unwrap());
            let mut builder = BatchBuilder::new(BatchOptions {
                base_offset: Offset(offset),
                producer: Some(ProducerStamp { id, epoch: ProducerEpoch(0), base_sequence: 0 }),
                transactional: true,
                control: word.len() > 1,
                ..BatchOptions::default()
            });
            let key = [0, 0, 0, u8::from(word.ends_with('c'))];
            builder.push(NewRecord { key: Some(&key), ..NewRecord::default() }).unwrap();
            builder.build().unwrap().to_vec()
        };
        let bytes = Vec::from_iter(log.split(' ').zip(0..).flat_map(batch));
        PartitionData::default()
            .with_records(Some(bytes.into()))
            .with_high_watermark(high_watermark)
    }

    fn names(marks: &Marks) -> String {
        Vec::from_iter((0..6).map(|it| marks.of(0, it).map_or("-", Mark::name))).join(" ")
    }

    #[test]
    fn the_next_marker_of_its_producer_decides_a_batch() {
        let mut marks = Marks::default();
        assert!(!marks.add(&response("1 2 1a 1 1c", 5)));
        assert_eq!(names(&marks), "aborted open - - - -");
        marks.add(&response("1 2 1a 1 1c 2c", 6));
        assert_eq!(names(&marks), "aborted - - - - -");
    }

    #[test]
    fn the_aborted_transactions_decide_a_stable_batch_whose_marker_was_not_fetched() {
        let mut marks = Marks::default();
        assert!(marks.add(&response("1 1a 1 2 3", 99)));
        let aborted = [(1, 0), (2, 3)].map(|(id, offset): (i64, i64)| {
            AbortedTransaction::default().with_producer_id(id.into()).with_first_offset(offset)
        });
        marks.settle(&response("1 1a 1 2", 99).with_aborted_transactions(Some(aborted.into())));
        assert_eq!(names(&marks), "aborted - - aborted unstable -");
    }
}
