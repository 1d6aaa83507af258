//! The records of `__share_group_state`, as Apache Kafka 4.4 writes and reads them.

use protocol_compat::wire::{self, Decoded, Encoded, Field, Reader, WireError, Writer, layout};

use super::{DeliveryState, ShareKey, ShareState, StateBatch};
use crate::record_codec::{Read, read_key, value_reader};
use crate::shard::CoordinatorRecord;

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;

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
        let (kind, mut key) = read_key(key)?;
        if !matches!(kind, SNAPSHOT | UPDATE) {
            return Ok(None);
        }
        let (group, topic, partition) = key.get("key")?;
        let key = ShareKey { group, topic, partition };
        let is_snapshot = kind == SNAPSHOT;
        let state = value.map(|value| read_state(value, kind)).transpose()?;
        Ok(Some(if is_snapshot { Self::Snapshot(key, state) } else { Self::Update(key, state) }))
    }

    /// The record in the log.
    #[must_use]
    pub fn write(&self) -> CoordinatorRecord {
        let (kind, key, state) = match self {
            Self::Snapshot(key, state) => (SNAPSHOT, key, state),
            Self::Update(key, state) => (UPDATE, key, state),
        };
        let key = wire::encode(0, false, |writer| {
            writer.put(&kind)?;
            writer.put(&(key.group.clone(), key.topic, key.partition))
        });
        let value = state.as_ref().map(|state| {
            wire::encode(kind, true, |writer| {
                writer.put(&0_i16)?;
                writer.put(state)
            })
        });
        CoordinatorRecord { key, value }
    }
}

// Both record types have only version 0, so the type takes the version's place in selecting fields.
layout! {
    ShareState {
        snapshot_epoch: i32,
        [[SNAPSHOT]] state_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        [[SNAPSHOT]] created: i64,
        [[SNAPSHOT]] written: i64,
        batches: Vec<StateBatch>,
        @0 done_count: i32 = -1,
    }
    StateBatch {
        first: i64,
        last: i64,
        state: DeliveryState,
        delivery_count: i16,
    }
}

impl Field for DeliveryState {
    fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
        Self::from_number(reader.get(field)?)
            .ok_or(WireError::Invalid { field, what: "unknown state" })
    }

    fn write(&self, writer: &mut Writer<'_>) -> Encoded {
        writer.put(&self.number())
    }
}

fn read_state(bytes: &[u8], kind: i16) -> Read<ShareState> {
    let mut reader = value_reader(bytes, 0)?;
    reader.version = kind;
    let mut state: ShareState = reader.get("value")?;
    state
        .batches
        .retain(|batch| 0 <= batch.first && batch.first <= batch.last && batch.last < i64::MAX);
    state.batches.sort_unstable_by_key(|batch| batch.first);
    Ok(state)
}
