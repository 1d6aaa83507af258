//! Describes the objects that an interrupted upload or deletion of a remote segment has left.

use kelda_objects::Store;
use kelda_tiered::layout::{self, Kind};
use kelda_tiered::{EpochEntry, Segment, SegmentId, State};
use protocol_compat::batch::{BatchHeader, LENGTH_PREFIX_BYTES};
use protocol_compat::ids::{LeaderEpoch, Offset};

use super::plan::Draft;
use crate::{Error, intact};

/// Twice the default of `message.max.bytes`.
const TAIL_BYTES: u64 = 2 << 20;

/// A segment without a manifest, in DELETE_SEGMENT_STARTED. `size` is that of its records, if they
/// exist. Returns `None` if their last offset is unknown, because they may then be an only copy.
pub(super) async fn describe(
    store: &Store,
    draft: &Draft,
    (start, id): (Offset, SegmentId),
    size: Option<u64>,
) -> Result<Option<Segment>, Error> {
    // Kafka rejects a segment without an epoch, and every leader may delete one of epoch 0.
    let epochs = vec![EpochEntry { epoch: LeaderEpoch(0), start_offset: start }];
    let mut segment = Segment::new(id, start, start, 0, -1, epochs);
    (segment.state, segment.event_timestamp) = (State::DeleteStarted, draft.now.0);
    // The catalog rejects a rewrite that ends before its first record.
    let first = segment.first_offset();
    segment.end_offset = first;
    let Some(size) = size else { return Ok(Some(segment)) };
    // Replicas roll at different offsets, so the next segment's start does not bound this one.
    let key = layout::key(store.prefix(), &draft.name, &segment, Kind::Log);
    let tail = store.get(&key, Some(size.saturating_sub(TAIL_BYTES)..size)).await;
    let tail = intact(tail.map_err(Error::from), &mut Vec::new())?;
    Ok(tail.and_then(|it| last_offset(&it)).filter(|last| *last >= first).map(|last| {
        segment.end_offset = last;
        segment
    }))
}

/// The last offset of the batch that ends with `tail`, if the whole batch is in it and intact.
fn last_offset(tail: &[u8]) -> Option<Offset> {
    let batch = (0..tail.len()).map(|at| &tail[at..]).find(|rest| {
        rest.split_first_chunk::<LENGTH_PREFIX_BYTES>().is_some_and(|(prefix, body)| {
            u32::try_from(body.len()).is_ok_and(|length| prefix.ends_with(&length.to_be_bytes()))
        })
    })?;
    let header = BatchHeader::parse(batch).ok()?;
    header.crc_matches(batch).then(|| header.last_offset())
}
