//! What stays of a batch: the rules of Kafka's `Cleaner`.
//!
//! - A record stays while no newer one of its key is known.
//! - A tombstone stays until the delete horizon of its batch, which the first cleaning that meets it sets (KIP-534).
//! - Records of aborted transactions go, and so do records without a key.
//! - Markers stay until all batches of their transactions are gone, and then as long as tombstones.
//! - The last batch of each producer stays, if need be without records: it has the producer's sequence and epoch. So does the
//!   last batch of all, so that the log does not seem to end earlier.
//! - Unlike in Kafka, the batches at changes of the leader epoch stay too, possibly empty. A
//!   replica that copies the compacted log derives its epochs from them, and as leader would
//!   otherwise make followers truncate at the wrong offsets. Consumers do not get them.

use std::borrow::Cow;

use bytes::Bytes;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchHeader, KeyedRecords, RecordPlace, retain, retain_nothing,
};
use protocol_compat::compression::{Codec, decompress};
use protocol_compat::ids::{Offset, Timestamp};

use super::keys::{KeyHash, KeyMap};
use super::transactions::Transactions;
use super::{CleaningReport, trim};
use crate::format::txn_index::AbortedTxn;
use crate::log::producers::LastBatches;

/// Most bytes that a batch may decompress to.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// What becomes of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// It stays as it is.
    Same,
    /// Another stands at the end of the output.
    New,
    Gone,
}

/// Where a record is, and what is to be asked about it.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    place: RecordPlace,
    offset: Offset,
    /// `None` when it stays whatever its key.
    hash: Option<KeyHash>,
    is_tombstone: bool,
}

/// The state of a cleaning on its way through a log.
#[derive(Debug)]
pub(in crate::log) struct Filter {
    pub(super) keys: KeyMap,
    /// Offset after the last record that the map knows of.
    pub(super) mapped_to: Offset,
    /// Where the dirty part begins.
    pub(super) from: Offset,
    /// The part before `from` has a tombstone that no cleaning has met.
    pub(super) is_prefix_dirty: bool,
    /// Why a segment stayed as it was. It still has records that later tombstones and markers
    /// delete, so none of those may expire or start to.
    pub(super) skipped: Option<Skipped>,
    /// The first offset that cannot be cleaned.
    pub(super) upto: Offset,
    /// The start offsets of all leader epochs but the first, in order.
    pub(super) epoch_changes: Vec<Offset>,
    pub(super) transactions: Transactions,
    pub(super) now: Timestamp,
    pub(super) delete_retention_ms: i64,
    /// Tombstones and markers with a delete horizon up to this time are removed.
    pub(super) expiry_time: Option<Timestamp>,
    /// The offset after the last one that was removed from this group.
    pub(super) removed_deletes_end: Option<Offset>,
    /// The earliest delete horizon of the tombstones that stay.
    pub(super) first_horizon: Option<Timestamp>,
    /// With this, only the records below that offset go.
    pub(super) trims_below: Option<Offset>,
    pub(super) report: CleaningReport,
    pub(super) scratch: Scratch,
}

/// Lists that are used again.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    /// Transactions whose markers stayed in this group.
    pub(super) aborted: Vec<AbortedTxn>,
    candidates: Vec<Candidate>,
    kept: Vec<RecordPlace>,
}

/// The records of a batch without their compression.
pub(super) fn plain_records<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
) -> Result<Cow<'a, [u8]>, String> {
    let body = batch.get(BATCH_OVERHEAD_BYTES..).unwrap_or(&[]);
    match header.attributes.codec() {
        Some(Codec::None) => Ok(Cow::Borrowed(body)),
        Some(codec) => decompress(codec, &Bytes::copy_from_slice(body), DECOMPRESSED_BYTES_MAX)
            .map(|body| Cow::Owned(body.into()))
            .map_err(|error| error.to_string()),
        None => Err(format!("unknown codec in attributes {:#x}", header.attributes.0)),
    }
}

/// The segments whose output does not fit on the disk.
#[derive(Debug, Default)]
pub(in crate::log) struct Skipped {
    pub(super) why: String,
    /// The bytes that each would keep, by its base offset.
    pub(super) needed_bytes: Vec<(Offset, u64)>,
}

impl Filter {
    /// Decides about the next batch of the log, whose checksum is right; what it becomes is appended to `out`.
    ///
    /// # Errors
    /// Why the batch cannot be read.
    pub(super) fn judge(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        producers: &LastBatches,
        out: &mut Vec<u8>,
    ) -> Result<Verdict, String> {
        let horizon = header.delete_horizon();
        let is_control = header.attributes.is_control();
        let mut ends_nothing = false;
        let all_go = if is_control {
            let marker = self.transactions.marker(header, batch).map_err(|e| e.to_string())?;
            self.scratch.aborted.extend(marker.aborted);
            ends_nothing = marker.is_needless;
            let expires = marker.is_needless && self.has_expired(horizon);
            if expires && header.records_count > 0 {
                self.removed_deletes_end = Some(header.next_offset());
            }
            expires
        } else {
            self.transactions.data(header)
        };
        if let Some(start) = self.trims_below {
            return trim::judge(header, batch, start, out);
        }
        let stays_empty = header.next_offset() == self.upto
            || is_last(header, producers)
            || self.epoch_changes.first() == Some(&header.next_offset())
            || self.epoch_changes.binary_search(&header.base_offset).is_ok();
        self.report.records_read += u64::from(header.records_count.unsigned_abs());
        if all_go && !stays_empty {
            return Ok(Verdict::Gone);
        }
        self.scratch.kept.clear();
        let (mut body, mut total, mut has_tombstones) = (Cow::Borrowed(&[][..]), 0, false);
        if !all_go {
            body = plain_records(header, batch)?;
            total = self.read(header, &body, is_control)?;
            has_tombstones = self.choose(horizon);
        }
        let kept = &self.scratch.kept;
        self.report.records_kept += kept.len() as u64;
        let start = out.len();
        if kept.is_empty() {
            if !stays_empty {
                return Ok(Verdict::Gone);
            }
            retain_nothing(header, out);
        } else {
            // The files may be older than the first dirty offset, as after a restore. The records
            // that such a tombstone deletes are still there, so it must not start to expire.
            let is_unmapped =
                has_tombstones && horizon.is_none() && header.last_offset() < self.from;
            self.is_prefix_dirty |= is_unmapped;
            let sets_horizon = horizon.is_none()
                && !is_unmapped
                && self.skipped.is_none()
                && (has_tombstones || ends_nothing);
            let new = Timestamp(self.now.0.saturating_add(self.delete_retention_ms));
            let horizon = if sets_horizon { Some(new) } else { horizon };
            let own = horizon.filter(|_| has_tombstones);
            self.first_horizon = self.first_horizon.into_iter().chain(own).min();
            if kept.len() == total && !sets_horizon {
                return Ok(Verdict::Same);
            }
            retain(header, &body, kept, horizon, out).map_err(|error| error.to_string())?;
        }
        if out[start..] == *batch {
            out.truncate(start);
            return Ok(Verdict::Same);
        }
        Ok(Verdict::New)
    }

    fn has_expired(&self, horizon: Option<Timestamp>) -> bool {
        let time = self.expiry_time.filter(|_| self.skipped.is_none());
        horizon.zip(time).is_some_and(|(horizon, time)| horizon <= time)
    }

    /// Lists the records with their hashes; how many there are.
    fn read(
        &mut self,
        header: &BatchHeader,
        body: &[u8],
        is_control: bool,
    ) -> Result<usize, String> {
        self.scratch.candidates.clear();
        let mut count = 0;
        for record in KeyedRecords::new(header, body) {
            let record = record.map_err(|error| error.to_string())?;
            count += 1;
            let offset = Offset(header.base_offset.0 + i64::from(record.offset_delta));
            let hash = if is_control || offset >= self.mapped_to {
                None
            } else if let Some(key) = record.key {
                Some(self.keys.hash(key))
            } else {
                self.report.keyless += 1;
                continue;
            };
            let (place, is_tombstone) = (record.place, record.is_tombstone);
            self.scratch.candidates.push(Candidate { place, offset, hash, is_tombstone });
        }
        Ok(count)
    }

    /// Keeps those that stay; whether there are tombstones among them.
    ///
    /// After all hashes are known, as the map is larger than any cache: so its answers are waited for together.
    fn choose(&mut self, horizon: Option<Timestamp>) -> bool {
        let tombstones_stay = !self.has_expired(horizon);
        let mut has_tombstones = false;
        for candidate in &self.scratch.candidates {
            let stays = match candidate.hash {
                None => true,
                Some(hash) => {
                    let is_newest = self.keys.get(hash).is_none_or(|it| candidate.offset >= it);
                    let expires = is_newest && candidate.is_tombstone && !tombstones_stay;
                    if expires {
                        self.removed_deletes_end = Some(Offset(candidate.offset.0 + 1));
                    }
                    is_newest && !expires
                }
            };
            if stays {
                has_tombstones |= candidate.is_tombstone;
                self.scratch.kept.push(candidate.place);
            }
        }
        has_tombstones
    }
}

/// Whether a producer would be forgotten, or known with another sequence or epoch, without this batch.
fn is_last(header: &BatchHeader, producers: &LastBatches) -> bool {
    header.producer_id.0 >= 0
        && producers.get(&header.producer_id).is_some_and(|last| match last.data {
            Some(offset) => header.last_offset() == offset,
            None => header.attributes.is_control() && header.producer_epoch == last.epoch,
        })
}
