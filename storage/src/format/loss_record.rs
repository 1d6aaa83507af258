//! The record that an offline repair puts in the place of lost records of `__transaction_state`
//! and `_schemas`.
//!
//! It tells the transaction coordinator that earlier records may be outdated, and the schema
//! registry that it may have issued more ids.
//! Kafka and earlier releases skip it, because they do not know its record type.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use protocol_compat::system_topics;

use super::names::PartitionDirName;

/// The transaction coordinator's topic.
pub const TOPIC: &str = system_topics::TRANSACTIONS.name;
/// The record's key: a record type far above those that Kafka assigns in sequence.
pub const KEY: &[u8] = &19_269_i16.to_be_bytes();
/// Version 0, without fields.
const VALUE: &[u8] = &[0, 0];

/// Whether a partition directory's reader must learn of lost records.
pub(crate) fn is_needed(dir: &Path) -> bool {
    let name = dir.file_name().and_then(|name| PartitionDirName::parse(name.to_str()?));
    name.is_some_and(|name| system_topics::rules(&name.topic).has_loss_record)
}

/// A batch that covers `offsets` and holds only this record.
pub(crate) fn batch(offsets: Range<Offset>, leader_epoch: LeaderEpoch) -> Bytes {
    let options =
        BatchOptions { base_offset: offsets.start, leader_epoch, ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    let record =
        NewRecord { timestamp: Timestamp(-1), key: Some(KEY), value: Some(VALUE), headers: &[] };
    builder.push(record).expect("a small record");
    builder.set_last_offset(Offset(offsets.end.0 - 1));
    builder.build().expect("a batch of one record")
}
