//! Tests across the crate's modules.

mod golden;
mod model;
mod rules;

use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

use crate::{EpochEntry, Segment, SegmentId, State, TopicIdPartition};

fn partition() -> TopicIdPartition {
    TopicIdPartition::new("a-b", TopicId(Uuid::from_u128(u128::MAX / 66)), PartitionIndex(3))
}

fn epochs(entries: &[(i32, i64)]) -> Vec<EpochEntry> {
    let entry =
        |&(epoch, start)| EpochEntry { epoch: LeaderEpoch(epoch), start_offset: Offset(start) };
    entries.iter().map(entry).collect()
}

/// A finished segment with ten bytes for each offset, whose largest timestamp is its end offset.
fn segment(id: usize, start: i64, end: i64, epochs: Vec<EpochEntry>) -> Segment {
    let (id, size) = (SegmentId(Uuid::from_u128(id as u128)), 10 * (end - start + 1) as u32);
    Segment {
        state: State::CopyFinished,
        ..Segment::new(id, Offset(start), Offset(end), size, end, epochs)
    }
}
