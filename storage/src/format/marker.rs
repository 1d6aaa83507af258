//! The transaction marker inside a control batch: one record that says how a producer's transaction ended.

use bytes::Bytes;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchBuilder, BatchHeader, BatchOptions, NewRecord, ProducerStamp,
    RecordRef,
};
use protocol_compat::ids::{ProducerEpoch, ProducerId, Timestamp};

use super::{FormatError, array};

/// How a transaction ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndTxnMarker {
    /// Whether it was aborted.
    pub aborted: bool,
    /// Epoch of the coordinator that decided.
    pub coordinator_epoch: i32,
    /// The record's timestamp.
    pub timestamp: Timestamp,
}

const ABORT: i16 = 0;
const COMMIT: i16 = 1;
/// Of key and value: both begin with it.
const VERSION: i16 = 0;

/// The whole control batch that ends a producer's transaction, at offset 0: 78 bytes.
#[must_use]
pub fn build(producer: ProducerId, epoch: ProducerEpoch, marker: &EndTxnMarker) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: Some(ProducerStamp { id: producer, epoch, base_sequence: -1 }),
        transactional: true,
        control: true,
        ..BatchOptions::default()
    });
    let kind = if marker.aborted { ABORT } else { COMMIT };
    let key = [VERSION.to_be_bytes(), kind.to_be_bytes()].concat();
    let value = [&VERSION.to_be_bytes()[..], &marker.coordinator_epoch.to_be_bytes()].concat();
    let timestamp = marker.timestamp;
    let record = NewRecord { timestamp, key: Some(&key), value: Some(&value), headers: &[] };
    builder
        .push(record)
        .and_then(|()| builder.build())
        .expect("one small record is a batch in any case")
}

/// The marker in a whole control batch; `None` when the cleaner left the batch empty, or when it is a control record of
/// another kind.
///
/// # Errors
/// A batch that holds no well-formed control record.
pub fn parse(header: &BatchHeader, batch: &[u8]) -> Result<Option<EndTxnMarker>, FormatError> {
    if header.records_count == 0 {
        return Ok(None);
    }
    parse_body(header, batch.get(BATCH_OVERHEAD_BYTES..).unwrap_or(&[]))
        .ok_or_else(|| FormatError::new("malformed control record"))
}

fn parse_body(header: &BatchHeader, mut body: &[u8]) -> Option<Option<EndTxnMarker>> {
    let record = RecordRef::take(&mut body).ok()?;
    let kind = i16::from_be_bytes(array(record.key?, 2)?);
    if kind != ABORT && kind != COMMIT {
        return Some(None);
    }
    Some(Some(EndTxnMarker {
        aborted: kind == ABORT,
        coordinator_epoch: i32::from_be_bytes(array(record.value?, 2)?),
        timestamp: Timestamp(header.base_timestamp.0.checked_add(record.timestamp_delta)?),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol_compat::batch::PREFIX_BYTES;

    /// What Apache Kafka 4.4.0 had in a log, behind the prefix, once its Java client had committed a transaction: from the
    /// magic on, with checksum, times (0x1a2849d76cc), producer 0 in epoch 1, and a record of key and value.
    const COMMITTED: [u8; 62] = [
        2, 0x20, 0x57, 0xa9, 0x26, 0, 0x30, 0, 0, 0, 0, 0, 0, 1, 0xa2, 0x84, 0x9d, 0x76, 0xcc, 0,
        0, 1, 0xa2, 0x84, 0x9d, 0x76, 0xcc, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff,
        0, 0, 0, 1, 0x20, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 0, 0,
    ];

    fn marker(aborted: bool) -> EndTxnMarker {
        EndTxnMarker { aborted, coordinator_epoch: 9, timestamp: Timestamp(1000) }
    }

    fn batch(aborted: bool) -> (BatchHeader, Vec<u8>) {
        let bytes = build(ProducerId(1), ProducerEpoch(0), &marker(aborted));
        (BatchHeader::parse(&bytes).expect("a batch"), bytes.into())
    }

    #[test]
    fn markers_are_those_of_apache_kafka() {
        let marker = EndTxnMarker {
            aborted: false,
            coordinator_epoch: 0,
            timestamp: Timestamp(0x1a2_849d_76cc),
        };
        let built = build(ProducerId(0), ProducerEpoch(1), &marker);
        assert_eq!(built[PREFIX_BYTES..], COMMITTED);
        let header = BatchHeader::parse(&built).expect("a batch");
        assert_eq!((header.base_offset.0, header.batch_size()), (0, 78));
        assert_eq!(parse(&header, &built), Ok(Some(marker)));
    }

    #[test]
    fn what_is_built_is_read() {
        for aborted in [false, true] {
            let (header, bytes) = batch(aborted);
            assert_eq!(parse(&header, &bytes), Ok(Some(marker(aborted))));
        }
    }

    #[test]
    fn other_control_records_are_none_and_cut_ones_errors() {
        let (header, mut bytes) = batch(true);
        for end in 61..bytes.len() - 1 {
            assert!(parse(&header, &bytes[..end]).is_err(), "{end}");
        }
        // The kind is the end of the key.
        bytes[69] = 2;
        assert_eq!(parse(&header, &bytes), Ok(None));
    }
}
