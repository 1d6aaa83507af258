//! Committed offsets: types 0 (read only, from Kafka before 0.9) and 1.

use std::sync::Arc;

use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use protocol_compat::wire::{self, structures};

use crate::record_codec::{Read, encode_version, value_reader};
use crate::shard::CoordinatorRecord;

structures! {
    /// A committed offset.
    pub struct OffsetValue {
        /// The next offset to read.
        offset: Offset,
        /// Epoch of the last record that was read.
        [(3..)] leader_epoch: Option<LeaderEpoch>,
        /// Free text of the client.
        metadata: Arc<str>,
        /// When it was committed.
        commit_timestamp: Timestamp,
        /// When it expires, for clients that say so.
        [(1..=1)] expire_timestamp: Option<Timestamp>,
        /// Id of the topic.
        @0 topic_id: Option<TopicId>,
    }
}

/// Reads the value of a committed offset, versions 0 to 4.
///
/// # Errors
/// Another version, or a value that is cut off.
pub(super) fn read_offset(bytes: &[u8]) -> Read<OffsetValue> {
    Ok(value_reader(bytes, 4)?.get("value")?)
}

/// The record of a committed offset; `None` takes it away.
#[must_use]
pub fn offset_record(
    group: &str,
    topic: &str,
    partition: PartitionIndex,
    value: Option<&OffsetValue>,
) -> CoordinatorRecord {
    let key = wire::encode(0, false, |writer| {
        writer.put(&1_i16)?;
        writer.stored_string(Some(group))?;
        writer.stored_string(Some(topic))?;
        writer.put(&partition)
    });
    // Only version 1 has an expiry time.
    let value = value.map(|value| match value.expire_timestamp {
        Some(_) => encode_version(1, false, value),
        None => encode_version(4, true, value),
    });
    CoordinatorRecord { key, value }
}

#[cfg(test)]
mod tests {
    use super::super::{Record, read};
    use super::*;
    use protocol_compat::ids::Uuid;

    fn value(expire: Option<i64>, id: Option<u128>) -> OffsetValue {
        OffsetValue {
            offset: Offset(42),
            leader_epoch: if expire.is_some() { None } else { Some(LeaderEpoch(3)) },
            metadata: "meta".into(),
            commit_timestamp: Timestamp(1000),
            expire_timestamp: expire.map(Timestamp),
            topic_id: id.map(|id| TopicId(Uuid::from_u128(id))),
        }
    }

    #[test]
    fn offsets_come_back() {
        for value in [value(None, None), value(None, Some(7)), value(Some(9), None)] {
            let record = offset_record("g", "t", PartitionIndex(5), Some(&value));
            let due = Record::Offset {
                group: "g",
                topic: "t",
                partition: PartitionIndex(5),
                value: Some(value),
            };
            assert_eq!(read(&record.key, record.value.as_deref()).expect("a record"), due);
        }
    }
}
