//! From the messages of a log to a batch with the same offsets.

use bytes::Bytes;

use super::{Message, Messages, invalid};
use crate::batch::{BatchBuilder, BatchError, BatchOptions, MAGIC_OFFSET, MAGIC_V2, NewRecord};
use crate::compression::{Codec, decompress, lz4};
use crate::ids::{Offset, Timestamp};

/// Uncompressed messages join a batch until it has this size.
const BATCH_BYTES: usize = 256 << 10;

/// Converts the messages at the front of a Fetch response: one compressed message, or a run of
/// uncompressed ones. Returns the batch and the bytes that it replaces, or `None` if the first
/// message is incomplete. A timestamp that a leader has set becomes a create time.
///
/// # Errors
/// A message is corrupt, or decompresses to more than `limit_bytes`.
pub fn convert_stored(
    records: &Bytes,
    limit_bytes: usize,
) -> Result<Option<(Bytes, usize)>, BatchError> {
    let mut messages = Messages(records);
    let Some(first) = messages.next().transpose()? else { return Ok(None) };
    if first.codec()? != Codec::None {
        return Ok(Some((unwrap(&first, records, limit_bytes)?, first.size_bytes)));
    }
    let (mut builder, mut taken) = (builder_at(first.offset, Codec::None), first.size_bytes);
    push(&mut builder, &first, first.offset, first.timestamp)?;
    let is_message =
        |rest: &[u8]| rest.get(MAGIC_OFFSET).is_some_and(|it| *it < MAGIC_V2.cast_unsigned());
    while taken < BATCH_BYTES && is_message(messages.0) {
        let Some(message) = messages.next().transpose()? else { break };
        let is_near = message.offset.saturating_sub(first.offset) < i32::MAX.into();
        if message.codec()? != Codec::None || !is_near {
            break;
        }
        push(&mut builder, &message, message.offset, message.timestamp)?;
        taken += message.size_bytes;
    }
    Ok(Some((builder.build()?, taken)))
}

fn unwrap(wrapper: &Message<'_>, records: &Bytes, limit_bytes: usize) -> Result<Bytes, BatchError> {
    let (codec, empty) = (wrapper.codec()?, || invalid("empty compressed message".to_owned()));
    let value = wrapper.value.ok_or_else(empty)?;
    let value = match (codec, wrapper.magic) {
        (Codec::Lz4, 0) => Bytes::from(lz4::with_checksum(value, false)),
        _ => records.slice_ref(value),
    };
    let inner = decompress(codec, &value, limit_bytes)?;
    let (first, last) = Messages(&inner).next().zip(Messages(&inner).last()).ok_or_else(empty)?;
    // In magic 1, the inner offsets are relative and the wrapper has the offset of the last.
    let base = if wrapper.magic > 0 { wrapper.offset.saturating_sub(last?.offset) } else { 0 };
    let mut builder = builder_at(base.saturating_add(first?.offset), codec);
    for message in Messages(&inner) {
        let message = message?;
        let stamped = if wrapper.is_stamped_by_a_leader() { wrapper } else { &message };
        push(&mut builder, &message, base.saturating_add(message.offset), stamped.timestamp)?;
    }
    builder.build()
}

fn builder_at(offset: i64, codec: Codec) -> BatchBuilder {
    let (base_offset, compression) = (Offset(offset), codec.into());
    BatchBuilder::new(BatchOptions { base_offset, compression, ..BatchOptions::default() })
}

fn push(
    builder: &mut BatchBuilder,
    Message { key, value, .. }: &Message<'_>,
    offset: i64,
    timestamp: i64,
) -> Result<(), BatchError> {
    let record =
        NewRecord { timestamp: Timestamp(timestamp), key: *key, value: *value, headers: &[] };
    builder.push_at(Offset(offset), record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::records;
    use crate::compression::compress;

    fn message(offset: i64, magic: u8, codec: Codec, value: &[u8]) -> Vec<u8> {
        let (mut out, attributes, value) = (Vec::new(), codec.id(), Some(value));
        Message { offset, magic, attributes, timestamp: 9, key: None, value, size_bytes: 0 }
            .write(&mut out);
        out
    }

    fn offsets(log: Vec<u8>) -> Vec<Vec<i64>> {
        let (mut rest, mut batches) = (Bytes::from(log), Vec::new());
        while let Some((batch, taken)) = convert_stored(&rest, 1 << 20).expect("valid") {
            let records = records(&batch, 1 << 20).expect("a batch");
            batches.push(records.map(|it| it.expect("a record").offset.0).collect());
            rest = rest.slice(taken..);
        }
        batches
    }

    #[test]
    fn offsets_and_their_gaps_stay() {
        for (magic, inner_offsets) in [(0, [20, 23]), (1, [1, 4])] {
            let inner = inner_offsets.map(|it| message(it, magic, Codec::None, b"inner")).concat();
            let packed = compress(Codec::Gzip.into(), &inner).expect("compressed");
            let log = [
                message(5, magic, Codec::None, b"a"),
                message(9, magic, Codec::None, b"b"),
                message(23, magic, Codec::Gzip, &packed),
                message(24, magic, Codec::None, b"incomplete")[..20].to_vec(),
            ];
            assert_eq!(offsets(log.concat()), [[5, 9], [20, 23]]);
        }
    }
}
