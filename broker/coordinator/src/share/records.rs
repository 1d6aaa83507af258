//! The records of `__share_group_state`, as Apache Kafka 4.4 writes and reads them.

use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};

use super::{DeliveryState, ShareKey, ShareState, StateBatch};
use crate::group::records::wire::{Reader, Writer, bad};
use crate::shard::{CoordinatorRecord, ReplayError};

type Read<T> = Result<T, ReplayError>;

/// A record; `None` where it takes away.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShareRecord {
    /// Type 0: all of a share partition.
    Snapshot(ShareKey, Option<ShareState>),
    /// Type 1: what has changed in it.
    Update(ShareKey, Option<ShareState>),
}

impl ShareRecord {
    /// Reads a record; `None` for a type that is not known.
    ///
    /// # Errors
    /// Another version, or a key or value that is cut off.
    pub fn read(key: &[u8], value: Option<&[u8]>) -> Read<Option<Self>> {
        let mut key = Reader::key(key);
        let kind = key.i16()?;
        if !matches!(kind, 0 | 1) {
            return Ok(None);
        }
        let group: Arc<str> = key.string()?;
        let topic = TopicId(Uuid::from_bytes(key.array()?));
        let key = ShareKey { group, topic, partition: PartitionIndex(key.i32()?) };
        let is_snapshot = kind == 0;
        let state = value.map(|value| read_state(value, is_snapshot)).transpose()?;
        Ok(Some(if is_snapshot { Self::Snapshot(key, state) } else { Self::Update(key, state) }))
    }

    /// The record in the log.
    #[must_use]
    pub fn write(&self) -> CoordinatorRecord {
        let (kind, key, state) = match self {
            Self::Snapshot(key, state) => (0, key, state),
            Self::Update(key, state) => (1, key, state),
        };
        let mut out = Writer::key(kind);
        out.string(Some(&key.group));
        out.raw(key.topic.0.as_bytes());
        out.i32(key.partition.0);
        let value = state.as_ref().map(|state| write_state(state, kind == 0).finish());
        CoordinatorRecord { key: out.finish(), value }
    }
}

fn read_state(bytes: &[u8], is_snapshot: bool) -> Read<ShareState> {
    let (mut reader, _) = Reader::value(bytes, "the state of a share partition", 0, 0)?;
    let mut state = ShareState { snapshot_epoch: reader.i32()?, ..ShareState::default() };
    if is_snapshot {
        state.state_epoch = reader.i32()?;
    }
    state.leader_epoch = reader.i32()?;
    state.start_offset = reader.i64()?;
    if is_snapshot {
        state.created = reader.i64()?;
        state.written = reader.i64()?;
    }
    state.batches = reader.list(|reader| {
        let batch = StateBatch {
            first: reader.i64()?,
            last: reader.i64()?,
            state: {
                let number = reader.i8()?;
                DeliveryState::from_number(number)
                    .ok_or_else(|| bad(&format!("records in state {number}")))?
            },
            delivery_count: reader.i16()?,
        };
        reader.tags(|_, _| Ok(()))?;
        Ok(batch)
    })?;
    state
        .batches
        .retain(|batch| 0 <= batch.first && batch.first <= batch.last && batch.last < i64::MAX);
    state.batches.sort_unstable_by_key(|batch| batch.first);
    state.done_count = -1;
    reader.tags(|tag, bytes| {
        if tag == 0 {
            let bytes = <[u8; 4]>::try_from(bytes).map_err(|_| bad("a number of another size"))?;
            state.done_count = i32::from_be_bytes(bytes);
        }
        Ok(())
    })?;
    Ok(state)
}

fn write_state(state: &ShareState, is_snapshot: bool) -> Writer {
    let mut out = Writer::value(0, true);
    out.i32(state.snapshot_epoch);
    if is_snapshot {
        out.i32(state.state_epoch);
    }
    out.i32(state.leader_epoch);
    out.i64(state.start_offset);
    if is_snapshot {
        out.i64(state.created);
        out.i64(state.written);
    }
    out.list(state.batches.iter(), |out, batch| {
        out.i64(batch.first);
        out.i64(batch.last);
        out.i8(batch.state.number());
        out.i16(batch.delivery_count);
        out.tags(&[]);
    });
    match state.done_count {
        -1 => out.tags(&[]),
        count => out.tags(&[(0, &count.to_be_bytes())]),
    }
    out
}
