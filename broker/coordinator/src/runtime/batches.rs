//! Records of a step, and the batches that they become.

use bytes::Bytes;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchBuilder, BatchError, BatchOptions, NewRecord, ProducerStamp,
};
use protocol_compat::compression::Compression;
use protocol_compat::ids::Timestamp;

use super::RuntimeConfig;
use crate::shard::{CoordinatorRecord, InTransaction};

/// Lengths, deltas and counts of the record format take less.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 32;

/// The records of one batch after another. One that is too large goes alone.
pub(super) fn divide(
    records: Vec<CoordinatorRecord>,
    batch_bytes_max: usize,
) -> Vec<Vec<CoordinatorRecord>> {
    let mut parts: Vec<Vec<_>> = Vec::new();
    let mut size_bytes = usize::MAX;
    for record in records {
        let size = record_size(&record);
        size_bytes = size_bytes.saturating_add(size);
        match parts.last_mut().filter(|_| size_bytes <= batch_bytes_max) {
            Some(part) => part.push(record),
            None => {
                size_bytes = size;
                parts.push(vec![record]);
            }
        }
    }
    parts
}

/// What a record takes of a batch, at most.
pub(super) fn record_size(record: &CoordinatorRecord) -> usize {
    record.key.len() + record.value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD_BYTES
}

/// Whether the log takes a record in a batch of its own, if necessary thanks to compression.
pub(super) fn fits(record: &CoordinatorRecord, now: Timestamp, config: &RuntimeConfig) -> bool {
    let compressed = || build(std::slice::from_ref(record), None, now, config.compression);
    let size = BATCH_OVERHEAD_BYTES + record_size(record);
    size <= config.batch_bytes_max
        || size <= config.load_batch_bytes_max
            && compressed().is_ok_and(|batch| batch.len() <= config.batch_bytes_max)
}

/// The batch of a step.
pub(super) fn build(
    records: &[CoordinatorRecord],
    transaction: Option<InTransaction>,
    now: Timestamp,
    compression: Compression,
) -> Result<Bytes, BatchError> {
    let producer = match transaction {
        None => None,
        // In each batch 0, as Kafka's coordinators have it: nobody looks at it.
        Some(InTransaction::Records(id, epoch)) => {
            Some(ProducerStamp { id, epoch, base_sequence: 0 })
        }
        Some(InTransaction::End(marker)) => return Ok(marker.batch(now)),
    };
    let transactional = producer.is_some();
    let options = BatchOptions { compression, producer, transactional, ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    for record in records {
        builder.push(NewRecord {
            timestamp: now,
            key: Some(&record.key),
            value: record.value.as_deref(),
            headers: &[],
        })?;
    }
    builder.build()
}

#[cfg(test)]
mod tests {
    use protocol_compat::compression::Codec;

    use super::*;

    #[test]
    fn a_large_record_fits_if_it_compresses_and_can_be_loaded() {
        let record =
            CoordinatorRecord { key: "group".into(), value: Some(vec![0; 2 << 20].into()) };
        let plain = RuntimeConfig::default();
        let compressed = RuntimeConfig { compression: Codec::Lz4.into(), ..plain };
        let unloadable = RuntimeConfig { load_batch_bytes_max: 1 << 20, ..compressed };
        let results = [plain, compressed, unloadable].map(|it| fits(&record, Timestamp(1), &it));
        assert_eq!(results, [false, true, false]);
    }
}
