//! Committed offsets: types 0 (read only, from Kafka before 0.9) and 1.

use std::sync::Arc;

use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::wire::{Reader, Writer, tagged_topic_id};
use crate::shard::{CoordinatorRecord, ReplayError};

/// A committed offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OffsetValue {
    /// The next offset to read.
    pub offset: Offset,
    /// Epoch of the last record that was read.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Free text of the client.
    pub metadata: Arc<str>,
    /// When it was committed.
    pub commit_timestamp: Timestamp,
    /// When it expires, for clients that say so.
    pub expire_timestamp: Option<Timestamp>,
    /// Id of the topic.
    pub topic_id: Option<TopicId>,
}

/// Reads the value of a committed offset, versions 0 to 4.
///
/// # Errors
/// Another version, or a value that is cut off.
pub(super) fn read_offset(bytes: &[u8]) -> Result<OffsetValue, ReplayError> {
    let (mut reader, version) = Reader::value(bytes, "a committed offset", 4, 4)?;
    let offset = Offset(reader.i64()?);
    let leader_epoch = if version >= 3 { reader.i32()? } else { -1 };
    let metadata = match reader.str()? {
        // As a rule, and then it takes no memory.
        "" => Arc::default(),
        text => text.into(),
    };
    let commit_timestamp = Timestamp(reader.i64()?);
    let expire = if version == 1 { reader.i64()? } else { -1 };
    let mut topic_id = None;
    reader.tags(|tag, value| {
        if tag == 0 {
            topic_id = tagged_topic_id(value)?;
        }
        Ok(())
    })?;
    Ok(OffsetValue {
        offset,
        leader_epoch: (leader_epoch >= 0).then_some(LeaderEpoch(leader_epoch)),
        metadata,
        commit_timestamp,
        expire_timestamp: (expire >= 0).then_some(Timestamp(expire)),
        topic_id,
    })
}

/// The record of a committed offset; `None` takes it away.
#[must_use]
pub fn offset_record(
    group: &str,
    topic: &str,
    partition: PartitionIndex,
    value: Option<&OffsetValue>,
) -> CoordinatorRecord {
    let mut key = Writer::key(1);
    key.string(Some(group));
    key.string(Some(topic));
    key.i32(partition.0);
    CoordinatorRecord { key: key.finish(), value: value.map(|value| write(value).finish()) }
}

fn write(value: &OffsetValue) -> Writer {
    // The only version with an expiry of its own.
    if let Some(expire) = value.expire_timestamp {
        let mut out = Writer::value(1, false);
        out.i64(value.offset.0);
        out.string(Some(&value.metadata));
        out.i64(value.commit_timestamp.0);
        out.i64(expire.0);
        return out;
    }
    let mut out = Writer::value(4, true);
    out.i64(value.offset.0);
    out.i32(value.leader_epoch.map_or(-1, |epoch| epoch.0));
    out.string(Some(&value.metadata));
    out.i64(value.commit_timestamp.0);
    match &value.topic_id {
        Some(id) => out.tags(&[(0, id.0.as_bytes())]),
        None => out.tags(&[]),
    }
    out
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
