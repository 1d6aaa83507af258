//! The records of `__transaction_state`, as Apache Kafka 4.4 writes and reads them.

use std::sync::Arc;

use protocol_compat::ids::{ProducerEpoch, ProducerId, Timestamp};
use protocol_compat::wire::structures;

use super::transaction::{Partitions, Producer, State, Transaction};
use crate::record_codec::{Read, encode_version, read_key, record, value_reader};
use crate::shard::{CoordinatorRecord, ReplayError};

/// The newest version of values, and the first with tagged fields.
const NEWEST: i16 = 1;

structures! {
    struct TransactionValue {
        id: ProducerId,
        epoch: ProducerEpoch,
        timeout_ms: i32,
        state: i8,
        partitions: Option<Partitions>,
        updated: Timestamp,
        started: Option<Timestamp>,
        @0 previous_id: Option<ProducerId>,
        @1 next_id: Option<ProducerId>,
        @2 client_version: i16,
        /// Kafka writes it since KAFKA-20357. Readers that do not know the tag skip it.
        @4 last_epoch: i16 = -1,
    }
}

/// Reads a record: a transactional id and what is known of it, nothing where it takes the id away. `None` for a key that is not
/// known.
///
/// # Errors
/// Another version of the value, or a key or value that is cut off.
pub(crate) fn read(
    key: &[u8],
    value: Option<&[u8]>,
) -> Read<Option<(Arc<str>, Option<Transaction>)>> {
    let (kind, mut key) = read_key(key)?;
    if kind != 0 {
        return Ok(None);
    }
    let id = key.get("transactional id")?;
    Ok(Some((id, value.map(read_value).transpose()?)))
}

fn read_value(bytes: &[u8]) -> Read<Transaction> {
    let value: TransactionValue = value_reader(bytes, NEWEST)?.get("value")?;
    let unknown = || ReplayError { what: format!("unknown transaction state {}", value.state) };
    Ok(Transaction {
        producer: Producer { id: value.id, epoch: value.epoch },
        state: State::from_id(value.state).ok_or_else(unknown)?,
        partitions: value.partitions.unwrap_or_default(),
        timeout_ms: value.timeout_ms,
        updated: value.updated,
        started: value.started,
        previous_id: value.previous_id,
        last_epoch: (value.last_epoch >= 0).then_some(ProducerEpoch(value.last_epoch)),
        next_id: value.next_id,
        client_version: value.client_version,
    })
}

/// The record of a transactional id; a tombstone without a transaction.
pub(crate) fn write(id: &str, transaction: Option<&Transaction>) -> CoordinatorRecord {
    write_version(NEWEST, id, transaction)
}

/// A record that changes nothing: the tombstone of the empty transactional id, which is invalid.
pub(crate) fn barrier() -> CoordinatorRecord {
    write("", None)
}

/// As [`write`], for a cluster without `transaction.version`. Only a change of the producer id
/// needs the tagged fields of version 1, which Kafka 3.9 skips.
pub(crate) fn write_untagged(id: &str, transaction: &Transaction) -> CoordinatorRecord {
    let changes_id = transaction.next_id.is_some()
        || transaction.previous_id.is_some_and(|previous| previous != transaction.producer.id);
    write_version(if changes_id { NEWEST } else { 0 }, id, Some(transaction))
}

fn write_version(version: i16, id: &str, transaction: Option<&Transaction>) -> CoordinatorRecord {
    let value = transaction.map(|transaction| TransactionValue {
        id: transaction.producer.id,
        epoch: transaction.producer.epoch,
        state: transaction.state.id(),
        partitions: (transaction.state != State::Empty).then(|| transaction.partitions.clone()),
        timeout_ms: transaction.timeout_ms,
        updated: transaction.updated,
        started: transaction.started,
        previous_id: transaction.previous_id,
        last_epoch: transaction.last_epoch.map_or(-1, |epoch| epoch.0),
        next_id: transaction.next_id,
        client_version: transaction.client_version,
    });
    record(0, id, None, value.map(|value| encode_version(version, version == NEWEST, &value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_transaction_version_only_a_new_producer_id_needs_version_1() {
        let begun = Transaction::new(ProducerId(7), 60_000, Timestamp(1));
        let record = write_untagged("t", &begun);
        assert_eq!(record.value.as_deref().map(|value| value[1]), Some(0));
        let stored = Transaction { previous_id: None, ..begun.clone() };
        assert_eq!(
            read(&record.key, record.value.as_deref()),
            Ok(Some(("t".into(), Some(stored))))
        );

        let renamed = Transaction { previous_id: Some(ProducerId(6)), ..begun };
        assert_eq!(write_untagged("t", &renamed), write("t", Some(&renamed)));
    }
}
