//! Checks a batch of another cluster's log, whose records may have gaps from compaction.

use bytes::Bytes;

use super::produce::in_place_max;
use super::record::{RawRecord, corrupt};
use super::skim::skim;
use super::{BATCH_OVERHEAD_BYTES, BatchError, BatchHeader};
use crate::compression::{Codec, CompressionError, Unpacker, decompress};

/// Walks the records of a whole batch. Returns false if they take too long for a core, and need [`check`].
///
/// # Errors
/// The records are not what the header says.
pub fn check_in_place(
    header: &BatchHeader,
    batch: &[u8],
    unpacker: &mut Unpacker,
) -> Result<bool, BatchError> {
    let body = batch.get(BATCH_OVERHEAD_BYTES..).unwrap_or_default();
    let codec = codec_of(header, body)?;
    if codec != Codec::None && body.len() > in_place_max(codec) {
        return Ok(false);
    }
    match unpacker.unpack(codec, body, in_place_max(codec)) {
        Ok(body) => check_records(header, body).map(|()| true),
        Err(CompressionError::TooLarge { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// As [`check_in_place`], for records of up to `limit_bytes`. It must not run on a core.
///
/// # Errors
/// The records exceed the limit, or are not what the header says.
pub fn check(header: &BatchHeader, batch: &Bytes, limit_bytes: usize) -> Result<(), BatchError> {
    let body = batch.slice(BATCH_OVERHEAD_BYTES.min(batch.len())..);
    check_records(header, &decompress(codec_of(header, &body)?, &body, limit_bytes)?)
}

/// A cleaner leaves no compressed data in an empty batch.
fn codec_of(header: &BatchHeader, body: &[u8]) -> Result<Codec, BatchError> {
    let unknown = || corrupt(format!("unknown codec in attributes {:#x}", header.attributes.0));
    let codec = header.attributes.codec().ok_or_else(unknown)?;
    Ok(if body.is_empty() { Codec::None } else { codec })
}

fn check_records(header: &BatchHeader, body: &[u8]) -> Result<(), BatchError> {
    let (count, last) = (header.records_count, header.last_offset_delta);
    if count < 0 || count - 1 > last {
        return Err(corrupt(format!("{count} records cannot end at the offset delta {last}")));
    }
    if header.attributes.is_transactional() && header.producer_id.0 < 0 {
        return Err(corrupt("a transactional batch has no producer id".to_owned()));
    }
    if skim(body, count, false, |_, _| true).is_some() {
        return Ok(());
    }
    let (mut at, mut previous) = (0, -1);
    for _ in 0..count {
        let (record, next) = RawRecord::parse(body, at)?;
        if record.offset_delta <= previous || record.offset_delta > last {
            return Err(corrupt(format!(
                "the offset delta {} is out of order",
                record.offset_delta
            )));
        }
        (at, previous) = (next, record.offset_delta);
    }
    if at == body.len() { Ok(()) } else { Err(corrupt("bytes follow the last record".to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions, NewRecord};
    use crate::ids::Offset;

    fn batch(codec: Codec, offsets: &[i64], value: &[u8]) -> (BatchHeader, Bytes) {
        let options = BatchOptions { compression: codec.into(), ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        for offset in offsets {
            let record = NewRecord { value: Some(value), ..NewRecord::default() };
            builder.push_at(Offset(*offset), record).expect("in order");
        }
        let bytes = builder.build().expect("a batch");
        (BatchHeader::parse(&bytes).expect("a header"), bytes)
    }

    #[test]
    fn gaps_pass_and_false_counts_do_not() {
        for codec in [Codec::None, Codec::Zstd] {
            for offsets in [&[0, 1, 2][..], &[1, 4, 9]] {
                let (header, bytes) = batch(codec, offsets, b"value");
                let passes = |it| check_in_place(&it, &bytes, &mut Unpacker::default()).is_ok();
                assert!(passes(header));
                for records_count in [i32::MIN, -1, 0, 2, 4, i32::MAX] {
                    assert!(!passes(BatchHeader { records_count, ..header }), "{records_count}");
                }
                let last_offset_delta = header.last_offset_delta - 1;
                assert!(!passes(BatchHeader { last_offset_delta, ..header }));
            }
        }
    }

    #[test]
    fn decompression_has_a_limit() {
        let (header, bytes) = batch(Codec::Zstd, &[0], &vec![0; 1 << 20]);
        assert!(!check_in_place(&header, &bytes, &mut Unpacker::default()).expect("no error"));
        assert!(
            check(&header, &bytes, 1 << 20).is_err() && check(&header, &bytes, 2 << 20).is_ok()
        );
    }
}
