//! Proves that a partition's leader can serve the records of a local copy before it is deleted.
//!
//! Equal leader epochs show only that the leader once had the records. Its copy may be damaged, or
//! an offline repair may have given some up, so the proof reads them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kelda_config::TopicConfig;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{self, BatchHeader, BatchIter};
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};
use storage::format::loss_record;

use crate::core::Core;
use crate::net::link::PeerError;
use crate::net::nodes;
use crate::net::peer::CONSUMER;
use crate::net::peer::requests::EARLIEST;

/// The leader's response to [`fetch`].
pub(crate) enum Fetched {
    Records(Bytes),
    OutOfRange,
    Denied,
}

/// `None` after a retriable error.
pub(crate) async fn fetch(core: &Rc<Core>, (topic, index): Key, offset: Offset) -> Option<Fetched> {
    let (leader, partition) = nodes::leader_of(core.image().topics().by_id(topic), index).ok()?;
    match nodes::peer(core, leader).fetch(&partition, offset, None).await.map_err(ErrorCode::from) {
        Ok(found) => Some(Fetched::Records(found.records)),
        Err(ErrorCode::OffsetOutOfRange) => Some(Fetched::OutOfRange),
        Err(ErrorCode::TopicAuthorizationFailed) => Some(Fetched::Denied),
        Err(_) => None,
    }
}

/// What a series of confirmations may still spend.
pub(crate) struct Budget {
    bytes: usize,
    /// Leaders that did not respond are not asked again.
    silent: BTreeSet<BrokerId>,
}

impl Budget {
    pub(crate) fn of(bytes: usize) -> Self {
        Self { bytes, silent: BTreeSet::new() }
    }
}

/// The progress of one proof. It can be continued after a retriable error or a spent budget.
#[derive(Debug, Default)]
pub(crate) struct Confirmation {
    /// The leader that has served the records, and the offset up to which it has.
    served: Option<(BrokerId, Offset)>,
}

impl Confirmation {
    /// Whether the leader serves the records from `start` to the end of a copy, whose last batch
    /// has this leader epoch. Records that retention or compaction removed count as served.
    /// `None` if that is not known yet.
    pub(crate) async fn advance(
        &mut self,
        core: &Rc<Core>,
        key: Key,
        (start, (epoch, end)): (Offset, (LeaderEpoch, Offset)),
        budget: &mut Budget,
    ) -> Option<bool> {
        let image = core.image();
        let Some(topic) = image.topics().by_id(key.0) else {
            return Some(image.topics().deleted().any(|id| id == key.0));
        };
        let leader_now = || core.image().topics().partition(key.0, key.1)?.leader;
        let (leader, partition) = nodes::leader_of(Some(topic), key.1)
            .ok()
            .filter(|it| !budget.silent.contains(&it.0))?;
        let peer = nodes::peer(core, leader);
        let epoch_end = peer.end_of_epoch(core.shared.node_id(), &partition, epoch).await;
        let is_silent = epoch_end.is_err_and(|it| !matches!(it, PeerError::Rejected(_)));
        budget.silent.extend(is_silent.then_some(leader));
        // The request names the topic, and another topic may have taken the name meanwhile.
        core.image().topics().by_id(key.0)?;
        if epoch_end.ok()? < Some(end) {
            return Some(false);
        }
        let config = TopicConfig::effective(core.config(), image.configs(), topic.name());
        let mut next = self.served.filter(|it| it.0 == leader).map_or(start, |it| it.1);
        while next < end {
            if budget.bytes == 0 || core.shared.is_stopping() {
                return None;
            }
            let fetched = fetch(core, key, next).await?;
            let after = match fetched {
                Fetched::Denied => return Some(false),
                Fetched::OutOfRange => {
                    peer.list_offset(CONSUMER, &partition, EARLIEST).await.ok()?
                }
                Fetched::Records(records) => {
                    budget.bytes = budget.bytes.saturating_sub(records.len());
                    match intact_end(&records, next..end, config.log.cleanup_policy.compact) {
                        Some(after) => after,
                        None => return Some(false),
                    }
                }
            };
            // Without progress, the leader's high watermark is still below the end.
            if after <= next || leader_now() != Some(leader) {
                return None;
            }
            next = after;
            self.served = Some((leader, next));
        }
        Some(true)
    }
}

/// The offset after the batches, or `None` if they lack records of `wanted`.
fn intact_end(records: &[u8], wanted: Range<Offset>, is_compacted: bool) -> Option<Offset> {
    let mut next = wanted.start;
    for batch in BatchIter::new(records) {
        let batch = batch.ok().filter(|it| it.header.crc_matches(it.bytes))?;
        let has_gap = batch.header.base_offset > next && !is_compacted;
        let is_wanted = batch.header.base_offset < wanted.end;
        if has_gap || is_wanted && covers_loss(&batch.header, batch.bytes) {
            return None;
        }
        next = batch.header.next_offset();
        if next >= wanted.end {
            break;
        }
    }
    Some(next)
}

/// Whether an offline repair wrote this batch in the place of lost records.
fn covers_loss(header: &BatchHeader, bytes: &[u8]) -> bool {
    header.producer().is_none()
        && header.max_timestamp.0 < 0
        && (header.records_count <= header.last_offset_delta
            || header.records_count == 1 && holds_loss_record(bytes))
}

/// A loss record that replaces one offset has the header of an ordinary batch, so its key decides.
fn holds_loss_record(bytes: &[u8]) -> bool {
    let records = batch::records(&Bytes::copy_from_slice(bytes), bytes.len());
    let first = records.ok().and_then(|mut records| records.next()?.ok());
    first.is_some_and(|record| record.key.as_deref() == Some(loss_record::KEY))
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    use protocol_compat::ids::Timestamp;

    use super::*;

    fn batch(base: i64, last: i64, timestamp: i64) -> Vec<u8> {
        let mut builder =
            BatchBuilder::new(BatchOptions { base_offset: Offset(base), ..Default::default() });
        let record = NewRecord { timestamp: Timestamp(timestamp), ..NewRecord::default() };
        builder.push(record).expect("a small record");
        builder.set_last_offset(Offset(last));
        builder.build().expect("a batch").to_vec()
    }

    #[test]
    fn damage_gaps_and_repaired_offsets_are_no_records() {
        let mut damaged = batch(1, 1, 5);
        *damaged.last_mut().expect("a record") ^= 1;
        for (second, is_compacted, expected) in [
            (batch(1, 1, -1), false, Some(2)),
            (batch(1, 3, 5), false, Some(4)),
            (batch(2, 2, 5), true, Some(3)),
            (batch(2, 2, 5), false, None),
            (batch(1, 3, -1), true, None),
            (damaged, true, None),
        ] {
            let records = [batch(0, 0, 5), second].concat();
            let end = intact_end(&records, Offset(0)..Offset(9), is_compacted);
            assert_eq!(end, expected.map(Offset), "{records:?}");
            assert_eq!(intact_end(&records, Offset(0)..Offset(1), is_compacted), Some(Offset(1)));
        }
    }

    #[test]
    fn a_loss_record_that_replaces_one_offset_is_no_record() {
        for (key, expected) in [(loss_record::KEY, None), (b"id".as_slice(), Some(Offset(1)))] {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            let record =
                NewRecord { timestamp: Timestamp(-1), key: Some(key), ..NewRecord::default() };
            builder.push(record).expect("a small record");
            let records = builder.build().expect("a batch");
            assert_eq!(intact_end(&records, Offset(0)..Offset(9), true), expected);
        }
    }
}
