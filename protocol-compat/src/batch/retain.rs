//! What compaction needs of a batch: its records by their keys, and the batch made anew with some of them.
//!
//! A batch that has lost records keeps its offsets, timestamps, codec, leader epoch and the producer's stamp. With a delete
//! horizon (KIP-534) the base timestamp says when its tombstones and markers may go, and the records count from there.

use std::ops::Range;

use super::builder::assemble;
use super::record::{corrupt, read_bytes, read_varint, read_varlong, varlong_size, write_varlong};
use crate::batch::{
    Attributes, BATCH_OVERHEAD_BYTES, BatchError, BatchHeader, CRC_OFFSET, CRC_START,
    LENGTH_PREFIX_BYTES, TimestampType,
};
use crate::compression::Codec;
use crate::ids::Timestamp;

/// A record as compaction sees it.
#[derive(Clone, Copy, Debug)]
pub struct KeyedRecord<'a> {
    /// Its offset, counted from the batch's base offset.
    pub offset_delta: i32,
    /// The key.
    pub key: Option<&'a [u8]>,
    /// Whether it has no value, and so deletes its key.
    pub is_tombstone: bool,
    /// Where it stands, for [`retain`].
    pub place: RecordPlace,
}

/// Where a record stands in the body of its batch.
#[derive(Clone, Copy, Debug)]
pub struct RecordPlace {
    start: usize,
    /// Where the offset delta and all that follows it begins.
    rest: usize,
    end: usize,
    timestamp_delta: i64,
}

impl RecordPlace {
    fn whole(self) -> Range<usize> {
        self.start..self.end
    }
}

/// Walks the records of a body that is not compressed. It ends after the first error.
///
/// Values and headers are stepped over: the checksum of the batch has to be right.
#[derive(Clone, Debug)]
pub struct KeyedRecords<'a> {
    body: &'a [u8],
    position: usize,
    left: i32,
}

impl<'a> KeyedRecords<'a> {
    /// The records behind `header`, whose body was decompressed.
    #[must_use]
    pub fn new(header: &BatchHeader, body: &'a [u8]) -> Self {
        Self { body, position: 0, left: header.records_count }
    }

    fn read(&mut self) -> Result<KeyedRecord<'a>, BatchError> {
        let start = self.position;
        let mut at = start;
        let size = read_varint(self.body, &mut at)?;
        let end = usize::try_from(size)
            .ok()
            .and_then(|size| at.checked_add(size))
            .filter(|end| *end <= self.body.len() && *end > at)
            .ok_or_else(|| corrupt(format!("invalid record size {size} at {start}")))?;
        let body = &self.body[..end];
        // Attributes: unused in this format.
        at += 1;
        let timestamp_delta = read_varlong(body, &mut at)?;
        let rest = at;
        let offset_delta = read_varint(body, &mut at)?;
        let key = read_bytes(body, &mut at)?;
        let is_tombstone = read_varint(body, &mut at)? < 0;
        self.position = end;
        let place = RecordPlace { start, rest, end, timestamp_delta };
        Ok(KeyedRecord { offset_delta, key: key.map(|key| &body[key]), is_tombstone, place })
    }
}

impl<'a> Iterator for KeyedRecords<'a> {
    type Item = Result<KeyedRecord<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left <= 0 {
            return None;
        }
        self.left -= 1;
        let record = self.read();
        if record.is_err() {
            self.left = 0;
        }
        Some(record)
    }
}

/// Appends to `out` the batch of `header` with only these records of its body, which is not compressed; `horizon` is the
/// delete horizon that it gets or has.
///
/// # Errors
/// The records do not compress, or the batch would be larger than its length field can say.
pub fn retain(
    header: &BatchHeader,
    body: &[u8],
    records: &[RecordPlace],
    horizon: Option<Timestamp>,
    out: &mut Vec<u8>,
) -> Result<(), BatchError> {
    let log_append = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
    let timestamp = |place: &RecordPlace| match log_append {
        true => header.max_timestamp.0,
        false => header.base_timestamp.0.wrapping_add(place.timestamp_delta),
    };
    let first = records.first().map_or(-1, timestamp);
    let newest = records.iter().map(timestamp).max().unwrap_or(-1);
    let mut new = *header;
    new.attributes = header.attributes.with_delete_horizon(horizon.is_some());
    new.base_timestamp = horizon.unwrap_or(Timestamp(first));
    new.max_timestamp = if log_append { header.max_timestamp } else { Timestamp(newest) };
    new.records_count = i32::try_from(records.len()).unwrap_or(i32::MAX);
    let write = |out: &mut Vec<u8>| {
        for place in records {
            let delta = timestamp(place).wrapping_sub(new.base_timestamp.0);
            if delta == place.timestamp_delta {
                out.extend_from_slice(&body[place.whole()]);
                continue;
            }
            let rest = &body[place.rest..place.end];
            let size = 1 + varlong_size(delta) + rest.len();
            write_varlong(out, i64::try_from(size).unwrap_or(i64::MAX));
            out.push(0);
            write_varlong(out, delta);
            out.extend_from_slice(rest);
        }
    };
    let codec = header.attributes.codec().unwrap_or(Codec::None);
    if codec != Codec::None {
        let mut plain = Vec::with_capacity(body.len());
        write(&mut plain);
        out.extend_from_slice(&assemble(new, codec.into(), &plain)?);
        return Ok(());
    }
    let start = out.len();
    out.extend_from_slice(&[0; BATCH_OVERHEAD_BYTES]);
    write(out);
    new.batch_length = i32::try_from(out.len() - start - LENGTH_PREFIX_BYTES)
        .map_err(|_| corrupt("batch exceeds 2 GiB".to_owned()))?;
    finish(&new, &mut out[start..]);
    Ok(())
}

/// Appends to `out` the batch of `header` without any record: it keeps offsets and the producer's last sequence.
pub fn retain_nothing(header: &BatchHeader, out: &mut Vec<u8>) {
    let mut new = *header;
    new.attributes =
        Attributes(header.attributes.0).with_codec(Codec::None).with_delete_horizon(false);
    new.base_timestamp = Timestamp(-1);
    new.records_count = 0;
    new.batch_length =
        i32::try_from(BATCH_OVERHEAD_BYTES - LENGTH_PREFIX_BYTES).expect("a small constant");
    let start = out.len();
    out.extend_from_slice(&[0; BATCH_OVERHEAD_BYTES]);
    finish(&new, &mut out[start..]);
}

/// Puts the header in front of the body, with its checksum.
fn finish(header: &BatchHeader, batch: &mut [u8]) {
    batch[..BATCH_OVERHEAD_BYTES].copy_from_slice(&header.to_bytes());
    let crc = super::crc32c(&batch[CRC_START..]);
    batch[CRC_OFFSET..CRC_START].copy_from_slice(&crc.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp, records};
    use crate::compression::decompress;
    use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
    use bytes::Bytes;

    const LIMIT: usize = 1 << 20;

    /// Ten records at offsets 100 to 109, each a second older than the one before; every third is a tombstone.
    fn batch(codec: Codec, timestamp_type: TimestampType) -> Bytes {
        let options = BatchOptions {
            base_offset: Offset(100),
            leader_epoch: LeaderEpoch(3),
            compression: codec.into(),
            timestamp_type,
            producer: Some(ProducerStamp {
                id: ProducerId(7),
                epoch: ProducerEpoch(1),
                base_sequence: 40,
            }),
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        for n in 0..10_u8 {
            let value = [n; 30];
            let record = NewRecord {
                timestamp: Timestamp(900_000 - 1000 * i64::from(n)),
                key: Some(&[b'k', n]),
                value: (n % 3 != 0).then_some(&value[..]),
                headers: &[(b"h", None), (b"", Some(b"v"))],
            };
            builder.push(record).expect("fits");
        }
        builder.build().expect("a batch")
    }

    fn kept(
        batch: &Bytes,
        keep: impl Fn(&KeyedRecord<'_>) -> bool,
        horizon: Option<i64>,
    ) -> (BatchHeader, Bytes) {
        let header = BatchHeader::parse(batch).expect("a header");
        let codec = header.attributes.codec().expect("a codec");
        let body =
            decompress(codec, &batch.slice(BATCH_OVERHEAD_BYTES..), LIMIT).expect("inflates");
        let places: Vec<RecordPlace> = KeyedRecords::new(&header, &body)
            .map(|record| record.expect("a record"))
            .filter(keep)
            .map(|record| record.place)
            .collect();
        let mut out = vec![9];
        retain(&header, &body, &places, horizon.map(Timestamp), &mut out).expect("retained");
        let new = Bytes::from(out).slice(1..);
        let header = BatchHeader::parse(&new).expect("a header");
        assert!(header.crc_matches(&new));
        (header, new)
    }

    #[test]
    fn what_stays_is_as_it_was() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            for kind in [TimestampType::CreateTime, TimestampType::LogAppendTime] {
                for horizon in [None, Some(1_234_567)] {
                    let before = batch(codec, kind);
                    let old = BatchHeader::parse(&before).expect("a header");
                    let (new, after) =
                        kept(&before, |record| record.offset_delta % 2 == 1, horizon);
                    let expected: Vec<_> = records(&before, LIMIT)
                        .expect("records")
                        .map(|record| record.expect("a record"))
                        .filter(|record| record.offset.0 % 2 == 1)
                        .collect();
                    let found: Vec<_> = records(&after, LIMIT)
                        .expect("records")
                        .map(|record| record.expect("a record"))
                        .collect();
                    assert_eq!(found, expected, "{codec:?} {kind:?}");
                    assert_eq!(new.delete_horizon(), horizon.map(Timestamp));
                    assert_eq!(
                        (
                            new.base_offset,
                            new.last_offset(),
                            new.producer(),
                            new.attributes.codec()
                        ),
                        (old.base_offset, old.last_offset(), old.producer(), Some(codec))
                    );
                    assert_eq!(new.partition_leader_epoch, old.partition_leader_epoch);
                    let newest = match kind {
                        TimestampType::CreateTime => Timestamp(899_000),
                        TimestampType::LogAppendTime => old.max_timestamp,
                    };
                    assert_eq!(new.max_timestamp, newest);
                }
            }
        }
    }

    #[test]
    fn a_batch_that_keeps_all_is_the_same_bytes() {
        let before = batch(Codec::None, TimestampType::CreateTime);
        assert_eq!(kept(&before, |_| true, None).1, before);
    }

    #[test]
    fn a_batch_without_records_keeps_offsets_and_sequence() {
        let old = BatchHeader::parse(&batch(Codec::Zstd, TimestampType::CreateTime));
        let old = old.expect("a header");
        let mut out = Vec::new();
        retain_nothing(&old, &mut out);
        let new = BatchHeader::parse(&out).expect("a header");
        assert!(out.len() == BATCH_OVERHEAD_BYTES && new.crc_matches(&out));
        assert_eq!((new.last_offset(), new.last_sequence()), (Offset(109), Some(49)));
        assert_eq!((new.base_timestamp, new.max_timestamp), (Timestamp(-1), old.max_timestamp));
        assert_eq!((new.records_count, new.attributes), (0, Attributes(0)));
    }

    #[test]
    fn damage_ends_the_walk() {
        let batch = batch(Codec::None, TimestampType::CreateTime);
        let header = BatchHeader::parse(&batch).expect("a header");
        for end in 0..batch.len() - BATCH_OVERHEAD_BYTES {
            let body = &batch[BATCH_OVERHEAD_BYTES..][..end];
            let walked: Vec<_> = KeyedRecords::new(&header, body).collect();
            assert!(walked.len() <= 10 && walked.last().is_some_and(Result::is_err), "{end}");
        }
    }
}
