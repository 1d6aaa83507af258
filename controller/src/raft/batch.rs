//! Batches of the metadata log and of snapshots: what is in them, and their bytes.
//!
//! They are never compressed and never from a producer, so that both directions fit on a page.

use bytes::Bytes;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchBuilder, BatchHeader, BatchIter, BatchOptions, NewRecord, RecordRef,
};
use protocol_compat::compression::Codec;
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};

use crate::error::ControllerError;
use crate::records::MetadataRecord;
use crate::records::control::ControlRecord;

/// Largest batch that is read: Kafka writes at most 8 MiB.
pub(crate) const BATCH_BYTES_MAX: usize = 64 << 20;

/// What one batch says.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Batch {
    pub(crate) base_offset: Offset,
    pub(crate) last_offset: Offset,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) timestamp_ms: i64,
    pub(crate) content: Content,
}

/// The records of a batch.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Content {
    Control(Vec<ControlRecord>),
    /// Offset and record.
    Data(Vec<(Offset, MetadataRecord)>),
}

/// Bytes of a control batch.
pub(crate) fn control(
    base_offset: Offset,
    epoch: LeaderEpoch,
    timestamp_ms: i64,
    records: &[ControlRecord],
) -> Bytes {
    let records: Vec<_> = records
        .iter()
        .map(|record| {
            let (key, value) = record.encode();
            (Some(key), value)
        })
        .collect();
    build(base_offset, epoch, timestamp_ms, true, &records)
}

/// Bytes of a batch of metadata records, in the versions of this `metadata.version`.
pub(crate) fn data(
    base_offset: Offset,
    epoch: LeaderEpoch,
    timestamp_ms: i64,
    metadata_version: i16,
    records: &[MetadataRecord],
) -> Bytes {
    let records: Vec<_> =
        records.iter().map(|record| (None, record.encode(metadata_version))).collect();
    build(base_offset, epoch, timestamp_ms, false, &records)
}

fn build(
    base_offset: Offset,
    epoch: LeaderEpoch,
    timestamp_ms: i64,
    control: bool,
    records: &[(Option<Vec<u8>>, Vec<u8>)],
) -> Bytes {
    let options = BatchOptions { base_offset, leader_epoch: epoch, control, ..Default::default() };
    let mut builder = BatchBuilder::new(options);
    let timestamp = Timestamp(timestamp_ms);
    let pushed = records.iter().try_for_each(|(key, value)| {
        builder.push(NewRecord { timestamp, key: key.as_deref(), value: Some(value), headers: &[] })
    });
    pushed.and_then(|()| builder.build()).expect("a metadata batch is far smaller than 2 GiB")
}

/// All whole batches of a buffer, checksums verified. Bytes behind the last whole batch are an error.
pub(crate) fn decode_all(bytes: &[u8]) -> Result<Vec<Batch>, ControllerError> {
    let mut iter = BatchIter::new(bytes);
    let (mut batches, mut position) = (Vec::new(), 0);
    for batch in iter.by_ref() {
        let batch = batch.map_err(|error| ControllerError::Corrupt(error.to_string()));
        let decoded = batch.and_then(|it| Ok((decode(&it.header, it.bytes)?, it.bytes.len())));
        let (batch, size) = decoded.map_err(|error| match error {
            ControllerError::Corrupt(why) => {
                ControllerError::Corrupt(format!("position {position}: {why}"))
            }
            error => error,
        })?;
        batches.push(batch);
        position += size;
    }
    if iter.position() != bytes.len() {
        return Err(ControllerError::Corrupt(format!(
            "{} bytes at {} are no whole batch",
            bytes.len() - iter.position(),
            iter.position()
        )));
    }
    Ok(batches)
}

/// One whole batch.
pub(crate) fn decode(header: &BatchHeader, bytes: &[u8]) -> Result<Batch, ControllerError> {
    let base = header.base_offset;
    let corrupt = |what: &str| ControllerError::Corrupt(format!("batch at offset {base}: {what}"));
    if !header.crc_matches(bytes) {
        return Err(corrupt("the checksum does not match"));
    }
    if header.attributes.codec() != Some(Codec::None) {
        return Err(corrupt("it is compressed"));
    }
    let mut body = &bytes[BATCH_OVERHEAD_BYTES..];
    let is_control = header.attributes.is_control();
    let mut control = Vec::new();
    let mut data = Vec::new();
    for _ in 0..header.records_count {
        let RecordRef { offset_delta, key, value, .. } =
            RecordRef::take(&mut body).map_err(|error| corrupt(&error.message))?;
        let offset = base
            .checked_add(offset_delta.into())
            .ok_or_else(|| corrupt("an offset is too large"))?;
        let value = value.unwrap_or_default();
        let unknown = |error: crate::records::RecordError| match error {
            crate::records::RecordError::Short | crate::records::RecordError::Malformed(_) => {
                ControllerError::Corrupt(format!("record at offset {offset}: {error}"))
            }
            error => ControllerError::UnknownRecord { offset: offset.0, reason: error.to_string() },
        };
        if is_control {
            let key = key.ok_or_else(|| corrupt("a control record has no key"))?;
            control.push(ControlRecord::decode(key, value).map_err(unknown)?);
        } else {
            data.push((offset, MetadataRecord::decode(value).map_err(unknown)?));
        }
    }
    if !body.is_empty() {
        return Err(corrupt("bytes are left behind its records"));
    }
    Ok(Batch {
        base_offset: base,
        last_offset: header.last_offset(),
        epoch: header.partition_leader_epoch,
        timestamp_ms: header.max_timestamp.0,
        content: if is_control { Content::Control(control) } else { Content::Data(data) },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::metadata::FeatureLevelRecord;
    use protocol_compat::ids::BrokerId;

    #[test]
    fn batches_round_trip() {
        let records = [ControlRecord::LeaderChange {
            leader: BrokerId(1),
            voters: vec![BrokerId(1)],
            granted: Vec::new(),
        }];
        let mut bytes = control(Offset(5), LeaderEpoch(2), 77, &records).to_vec();
        let feature = MetadataRecord::FeatureLevel(FeatureLevelRecord {
            name: "metadata.version".to_owned(),
            feature_level: 33,
        });
        bytes.extend(data(Offset(6), LeaderEpoch(2), 78, 33, &[feature.clone(), feature.clone()]));
        let batches = decode_all(&bytes).expect("our own");
        assert_eq!(batches[0].content, Content::Control(records.to_vec()));
        assert_eq!(
            batches[1].content,
            Content::Data(vec![(Offset(6), feature.clone()), (Offset(7), feature)])
        );
        assert_eq!((batches[1].last_offset, batches[1].timestamp_ms), (Offset(7), 78));
        for cut in [1, 40, 80] {
            assert!(decode_all(&bytes[..bytes.len() - cut]).is_err());
        }
        let at = bytes.len() - 3;
        bytes[at] ^= 1;
        assert!(decode_all(&bytes).is_err());
    }
}
