//! Builds the batches that take the place of lost offsets.
//!
//! Empty batches, like those that compaction leaves, let consumers and followers pass the range
//! and keep its offsets from being reused. Lost transaction markers are written again, because a
//! transaction without one would get the outcome of its producer's next transaction.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use protocol_compat::batch::{Attributes, BATCH_OVERHEAD_BYTES, BatchHeader, CRC_START, crc32c};
use protocol_compat::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::format::loss_record;
use crate::format::manifest::HeaderRules;
use crate::format::marker::{self, EndTxnMarker};
use crate::format::producer_snapshot::ProducerEntry;
use crate::format::txn_index::AbortedTxn;

/// The size of a transaction marker's batch.
const MARKER_BYTES: usize = 78;
/// The length field of a batch without records.
const EMPTY_BATCH_LENGTH: i32 = 49;

/// Follows the intact batches of a log.
#[derive(Default)]
pub(super) struct Filler {
    /// The entries of all intact transaction indexes.
    pub(super) aborted: Vec<AbortedTxn>,
    /// The newest producer snapshot, if every abort before it is in `aborted`.
    pub(super) snapshot: Option<(Offset, Vec<ProducerEntry>)>,
    /// The first batch of each open transaction.
    open: BTreeMap<ProducerId, BatchHeader>,
    epoch: LeaderEpoch,
    /// Lost offsets get a [`loss_record`].
    pub(super) reports_loss: bool,
}

impl Filler {
    pub(super) fn of(dir: &Path) -> Self {
        Self { reports_loss: loss_record::is_needed(dir), ..Self::default() }
    }

    pub(super) fn observe(&mut self, header: &BatchHeader) {
        self.epoch = header.partition_leader_epoch;
        if header.attributes.is_control() {
            self.open.remove(&header.producer_id);
        } else if header.attributes.is_transactional() {
            self.open.entry(header.producer_id).or_insert(*header);
        }
    }

    /// The batches for `lost`, which spans at most `i32::MAX` offsets. `only` is the unverified
    /// header if a single batch was lost. Decisions about transactions are added to `notes`.
    pub(super) fn fill(
        &mut self,
        lost: &Range<Offset>,
        only: Option<BatchHeader>,
        rules: &HeaderRules,
        notes: &mut Vec<String>,
    ) -> Vec<u8> {
        let markers = self.markers(lost, only, notes);
        let epoch_at = |offset| rules.epoch_at(offset).unwrap_or(self.epoch);
        let (mut bytes, mut next) = (Vec::new(), lost.start);
        while next < lost.end {
            if let Some((first, aborted)) = markers.get(&next) {
                let marker = EndTxnMarker {
                    aborted: *aborted,
                    coordinator_epoch: 0,
                    timestamp: first.max_timestamp,
                };
                let batch = marker::build(first.producer_id, first.producer_epoch, &marker);
                let header = BatchHeader::parse(&batch).expect("a marker is a batch");
                let prefix = header.prefix(next, epoch_at(next));
                bytes.extend(prefix.iter().chain(&batch[prefix.len()..]));
                self.open.remove(&first.producer_id);
                next.0 += 1;
                continue;
            }
            let stops =
                rules.epochs.iter().map(|it| it.start_offset).chain(markers.keys().copied());
            let end = stops.filter(|stop| *stop > next).fold(lost.end, Offset::min);
            if self.reports_loss {
                bytes.extend(loss_record::batch(next..end, epoch_at(next)));
            } else {
                bytes.extend(empty_batch(next..end, epoch_at(next)));
            }
            next = end;
        }
        bytes
    }

    /// The markers to write, by offset: the transaction's first batch, and whether it aborts.
    fn markers(
        &self,
        lost: &Range<Offset>,
        only: Option<BatchHeader>,
        notes: &mut Vec<String>,
    ) -> BTreeMap<Offset, (BatchHeader, bool)> {
        let mut markers = BTreeMap::new();
        if only.is_some_and(|header| header.batch_size() != MARKER_BYTES) {
            return markers;
        }
        let mut others = Vec::new();
        for (id, first) in &self.open {
            let covers = |it: &&AbortedTxn| {
                it.producer_id == *id
                    && (it.first_offset..it.last_offset).contains(&first.base_offset)
            };
            match self.aborted.iter().find(covers).map(|aborted| aborted.last_offset) {
                Some(offset) if lost.contains(&offset) => {
                    markers.insert(offset, (*first, true));
                }
                Some(_) => {}
                None => others.push(*first),
            }
        }
        others.sort_by_key(|first| only.is_none_or(|only| only.producer_id != first.producer_id));
        let snapshot = self.snapshot.as_ref().filter(|(offset, _)| *offset >= lost.end);
        for first in others {
            let (id, start) = (first.producer_id, first.base_offset);
            let stays_open = |it: &ProducerEntry| {
                it.producer_id == id && (Offset(0)..=start).contains(&it.txn_first_offset)
            };
            if snapshot.is_some_and(|(_, producers)| producers.iter().any(stays_open)) {
                continue;
            }
            let mut offsets = (lost.start.0..lost.end.0).map(Offset);
            let Some(free) = offsets.find(|offset| !markers.contains_key(offset)) else { break };
            // A transaction that ended before the snapshot and is in no index was committed.
            markers.insert(free, (first, snapshot.is_none()));
            if snapshot.is_none() {
                notes.push(format!(
                    "the outcome of producer {id}'s transaction from offset {start} is unknown: a repair aborts it at offset {free}"
                ));
            }
        }
        markers
    }
}

fn empty_batch(offsets: Range<Offset>, epoch: LeaderEpoch) -> [u8; BATCH_OVERHEAD_BYTES] {
    let mut header = BatchHeader {
        base_offset: offsets.start,
        batch_length: EMPTY_BATCH_LENGTH,
        partition_leader_epoch: epoch,
        crc: 0,
        attributes: Attributes(0),
        last_offset_delta: i32::try_from(offsets.end.0 - offsets.start.0 - 1).unwrap_or(i32::MAX),
        base_timestamp: Timestamp(-1),
        max_timestamp: Timestamp(-1),
        producer_id: ProducerId(-1),
        producer_epoch: ProducerEpoch(-1),
        base_sequence: -1,
        records_count: 0,
    };
    header.crc = crc32c(&header.to_bytes()[CRC_START..]);
    header.to_bytes()
}
