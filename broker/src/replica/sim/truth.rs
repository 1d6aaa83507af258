//! What is true of a partition whatever goes wrong: who led it, and what was committed.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol_compat::batch::{BatchHeader, ProducerStamp};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use storage::log::Log;

use super::serve::bytes;

/// A batch as it stands in a log.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) header: BatchHeader,
    bytes: Bytes,
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let BatchHeader { base_offset, partition_leader_epoch: epoch, .. } = self.header;
        let (id, sequence) = (self.header.producer_id, self.header.base_sequence);
        write!(f, "{base_offset} (epoch {epoch}, producer {id}, {sequence})")
    }
}

impl Batch {
    pub(super) fn is(&self, stamp: ProducerStamp) -> bool {
        let header = &self.header;
        (header.producer_id, header.producer_epoch, header.base_sequence)
            == (stamp.id, stamp.epoch, stamp.base_sequence)
    }
}

/// The batches of a log from one offset to another. A follower whose log begins within a batch, as its leader's did, lets the high
/// watermark end there: that batch is not among them.
pub(super) fn batches(log: &mut Log, mut from: Offset, end: Offset) -> Vec<Batch> {
    let mut batches = Vec::new();
    while from < end {
        let mut part = bytes(log, from, end, 1 << 20).expect("what the log has can be read");
        if part.is_empty() {
            let all = log.written();
            let next = bytes(log, from, all, 1 << 20).expect("what the log has can be read");
            let next = BatchHeader::parse(&next).expect("a batch").next_offset();
            assert!(next > end, "nothing at {from} before {end}");
            break;
        }
        while !part.is_empty() {
            let header = BatchHeader::parse(&part).expect("a batch");
            from = header.next_offset();
            batches.push(Batch { bytes: part.split_to(header.batch_size()), header });
        }
    }
    batches
}

/// One partition's truth.
#[derive(Default)]
pub(super) struct Truth {
    committed: Vec<Batch>,
    /// Who led each epoch, in which life.
    leaders: BTreeMap<LeaderEpoch, (BrokerId, u64)>,
    /// The high watermark that clients could see in each epoch.
    told: BTreeMap<LeaderEpoch, Offset>,
    /// The last batch of each: its epoch, its last sequence, and where it is.
    producers: BTreeMap<ProducerId, (ProducerEpoch, i32, Offset)>,
}

impl Truth {
    /// All before was committed.
    pub(super) fn end(&self) -> Offset {
        self.committed.last().map_or(Offset(0), |last| last.header.next_offset())
    }

    /// All before can go without a producer being forgotten.
    pub(super) fn producers_end(&self) -> Offset {
        let lasts = self.producers.values().map(|(_, _, offset)| *offset);
        lasts.min().unwrap_or_else(|| self.end())
    }

    /// A broker leads.
    pub(super) fn leads(&mut self, epoch: LeaderEpoch, who: (BrokerId, u64)) {
        let first = *self.leaders.entry(epoch).or_insert(who);
        assert_eq!(first, who, "two lead epoch {epoch}");
    }

    /// The high watermark that a leader tells (KIP-207).
    pub(super) fn told(&mut self, epoch: LeaderEpoch, high_watermark: Offset) {
        let before = self.told.range(..epoch).map(|(_, told)| *told).max();
        let before = before.max(self.told.get(&epoch).copied()).unwrap_or_default();
        assert!(high_watermark >= before, "{high_watermark} was {before} before epoch {epoch}");
        self.told.insert(epoch, high_watermark);
    }

    /// Compares what a log has with what was committed; gives what is new.
    pub(super) fn compare<'a>(&self, batches: &'a [Batch]) -> &'a [Batch] {
        let Some(first) = batches.first() else { return batches };
        let base = first.header.base_offset;
        let at = self.committed.partition_point(|batch| batch.header.base_offset < base);
        let known = &self.committed[at..];
        let common = known.len().min(batches.len());
        assert_eq!(
            batches[..common],
            known[..common],
            "another log has others below its high watermark"
        );
        &batches[common..]
    }

    /// A leader commits.
    pub(super) fn commit(&mut self, batches: &[Batch]) {
        for batch in batches {
            let BatchHeader { base_offset, partition_leader_epoch: epoch, .. } = batch.header;
            assert_eq!(base_offset, self.end(), "a hole");
            let last = self.committed.last().map(|last| last.header.partition_leader_epoch);
            assert!(Some(epoch) >= last, "epoch {epoch} comes after {last:?}");
            if batch.header.producer_id.0 >= 0 {
                let (epoch, first) = (batch.header.producer_epoch, batch.header.base_sequence);
                let last = batch.header.last_sequence().expect("a sequence");
                let before =
                    self.producers.insert(batch.header.producer_id, (epoch, last, base_offset));
                let next = match before {
                    Some((before, last, _)) if before == epoch => last + 1,
                    Some((before, ..)) if before > epoch => panic!("an old epoch: {batch:?}"),
                    _ => 0,
                };
                assert_eq!(first, next, "a producer's batch twice, or not: {batch:?}");
            }
            self.committed.push(batch.clone());
        }
    }

    /// A producer is told that its batch is committed.
    pub(super) fn acknowledged(&self, stamp: ProducerStamp, at: Offset) {
        let found = self.committed.partition_point(|batch| batch.header.base_offset < at);
        let batch = self.committed.get(found);
        let is_committed = batch.is_some_and(|it| it.header.base_offset == at && it.is(stamp));
        assert!(is_committed, "{stamp:?} is acknowledged at {at}, where {batch:?} is committed");
    }

    /// Whether a batch is committed.
    pub(super) fn has(&self, stamp: ProducerStamp) -> bool {
        self.committed.iter().any(|batch| batch.is(stamp))
    }
}
