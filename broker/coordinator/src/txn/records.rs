//! The records of `__transaction_state`, as Apache Kafka 4.4 writes and reads them.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, ProducerEpoch, ProducerId, Timestamp};

use super::transaction::{Producer, State, Transaction};
use crate::group::records::wire::{Reader, Writer, bad};
use crate::shard::{CoordinatorRecord, ReplayError};

type Read<T> = Result<T, ReplayError>;

/// The newest version of values, and the first with tagged fields.
const NEWEST: i16 = 1;

/// Reads a record: a transactional id and what is known of it, nothing where it takes the id away. `None` for a key that is not
/// known.
///
/// # Errors
/// Another version of the value, or a key or value that is cut off.
pub(super) fn read(
    key: &[u8],
    value: Option<&[u8]>,
) -> Read<Option<(Arc<str>, Option<Transaction>)>> {
    let mut key = Reader::key(key);
    if key.i16()? != 0 {
        return Ok(None);
    }
    let id = key.string()?;
    Ok(Some((id, value.map(read_value).transpose()?)))
}

fn read_value(bytes: &[u8]) -> Read<Transaction> {
    let (mut reader, _) = Reader::value(bytes, "a transaction", NEWEST, NEWEST)?;
    let id = ProducerId(reader.i64()?);
    let epoch = ProducerEpoch(reader.i16()?);
    let timeout_ms = reader.i32()?;
    let state = reader.i8()?;
    let state = State::from_id(state).ok_or_else(|| bad(&format!("state {state}")))?;
    let mut partitions = BTreeMap::new();
    for (topic, indexes) in reader.list(|reader| {
        let topic = reader.string()?;
        let indexes = reader.list(Reader::i32)?;
        reader.tags(|_, _| Ok(()))?;
        Ok((topic, indexes.into_iter().map(PartitionIndex).collect()))
    })? {
        partitions.insert(topic, indexes);
    }
    let updated = Timestamp(reader.i64()?);
    let started = Some(Timestamp(reader.i64()?)).filter(|time| time.0 >= 0);
    let mut transaction = Transaction {
        producer: Producer { id, epoch },
        previous_id: None,
        next_id: None,
        timeout_ms,
        state,
        partitions,
        updated,
        started,
        client_version: 0,
    };
    reader.tags(|tag, bytes| {
        let id = |bytes: &[u8]| {
            let bytes = bytes.try_into().map_err(|_| bad("an id of another size"))?;
            Ok(Some(ProducerId(i64::from_be_bytes(bytes))).filter(|id| id.0 >= 0))
        };
        match tag {
            0 => transaction.previous_id = id(bytes)?,
            1 => transaction.next_id = id(bytes)?,
            2 => {
                let bytes = bytes.try_into().map_err(|_| bad("a version of another size"))?;
                transaction.client_version = i16::from_be_bytes(bytes);
            }
            _ => {}
        }
        Ok(())
    })?;
    Ok(transaction)
}

/// The record of a transactional id; a tombstone without a transaction.
pub(super) fn write(id: &str, transaction: Option<&Transaction>) -> CoordinatorRecord {
    let mut key = Writer::key(0);
    key.string(Some(id));
    CoordinatorRecord { key: key.finish(), value: transaction.map(|t| write_value(t).finish()) }
}

fn write_value(transaction: &Transaction) -> Writer {
    let mut out = Writer::value(NEWEST, true);
    out.i64(transaction.producer.id.0);
    out.i16(transaction.producer.epoch.0);
    out.i32(transaction.timeout_ms);
    out.i8(transaction.state.id());
    if transaction.state == State::Empty {
        out.null_list();
    } else {
        out.list(transaction.partitions.iter(), |out, (topic, indexes)| {
            out.string(Some(topic));
            out.list(indexes.iter(), |out, index| out.i32(index.0));
            out.tags(&[]);
        });
    }
    out.i64(transaction.updated.0);
    out.i64(transaction.started.map_or(-1, |time| time.0));
    let previous = transaction.previous_id.map(|id| id.0.to_be_bytes());
    let next = transaction.next_id.map(|id| id.0.to_be_bytes());
    let version = transaction.client_version.to_be_bytes();
    let mut tags: Vec<(u32, &[u8])> = Vec::with_capacity(3);
    tags.extend(previous.as_ref().map(|id| (0, id.as_slice())));
    tags.extend(next.as_ref().map(|id| (1, id.as_slice())));
    if transaction.client_version != 0 {
        tags.push((2, &version));
    }
    out.tags(&tags);
    out
}
