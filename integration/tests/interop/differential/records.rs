//! Converts between JSON values and record batches.
//!
//! A batch to send needs only `Records`, each with `Timestamp`, `Key` and `Value`. Any header field
//! may be given as well, and is written even if it contradicts the records.

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes};
use integration::wire::batch::Batch;
use protocol_compat::batch::crc32c;
use protocol_compat::compression::{Codec, Compression, compress, decompress};
use serde_json::{Value, json};

use super::codec::{get_uvarint, put_uvarint, take};
use super::{int, items};

const CODEC_MASK: i16 = 7;

pub(super) fn encode(batches: &Value) -> Result<Vec<u8>> {
    Ok(items(batches).iter().map(encode_batch).collect::<Result<Vec<_>>>()?.concat())
}

fn encode_batch(batch: &Value) -> Result<Vec<u8>> {
    let records = items(&batch["Records"]);
    let mut payload = Vec::new();
    for (index, record) in (0..).zip(records) {
        let mut body = vec![0];
        put_varint(&mut body, int(&record["Timestamp"]) - int(&records[0]["Timestamp"]));
        put_varint(&mut body, index);
        put_text(&mut body, &record["Key"]);
        put_text(&mut body, &record["Value"]);
        let headers = items(&record["Headers"]);
        put_varint(&mut body, headers.len() as i64);
        headers.iter().flat_map(items).for_each(|text| put_text(&mut body, text));
        put_varint(&mut payload, body.len() as i64);
        payload.put_slice(&body);
    }
    let field = |name: &str| batch[name].as_i64();
    let attributes = field("Attributes").unwrap_or(0) as i16;
    let compression = Compression { codec: codec(attributes)?, level: None };
    let timestamps = records
        .iter()
        .map(|record| integration::wire::batch::Record::default().at(int(&record["Timestamp"])));
    let batch = Batch {
        base_offset: field("BaseOffset").unwrap_or(0),
        attributes,
        last_offset_delta: field("LastOffsetDelta").map(|delta| delta as i32),
        max_timestamp: field("MaxTimestamp"),
        producer_id: int(&batch["ProducerId"]),
        producer_epoch: int(&batch["ProducerEpoch"]) as i16,
        base_sequence: int(&batch["BaseSequence"]) as i32,
        crc_error: field("CrcError").unwrap_or(0) as u32,
        payload: Some(compress(compression, &payload)?),
        ..Batch::of(timestamps.collect())
    };
    Ok(batch.bytes())
}

/// Decodes the complete batches. A partial batch at the end is dropped, as consumers drop it.
pub(super) fn decode(mut input: &[u8]) -> Result<Value> {
    let mut batches = Vec::new();
    while input.len() >= 12 {
        let (base_offset, length) = (input.get_i64(), input.get_u32() as usize);
        let Ok(batch) = take(&mut input, length) else { break };
        batches.push(decode_batch(base_offset, batch)?);
    }
    Ok(batches.into())
}

fn decode_batch(base_offset: i64, mut input: &[u8]) -> Result<Value> {
    ensure!(input.len() >= 49, "truncated batch header");
    let (leader_epoch, magic, crc) = (input.get_i32(), input.get_i8(), input.get_u32());
    ensure!(magic == 2 && crc == crc32c(input), "corrupt batch at offset {base_offset}");
    let (attributes, last_offset_delta) = (input.get_i16(), input.get_i32());
    let base_timestamp = input.get_i64();
    let mut batch = json!({
        "BaseOffset": base_offset, "PartitionLeaderEpoch": leader_epoch, "Attributes": attributes,
        "LastOffsetDelta": last_offset_delta, "BaseTimestamp": base_timestamp,
        "MaxTimestamp": input.get_i64(), "ProducerId": input.get_i64(),
        "ProducerEpoch": input.get_i16(), "BaseSequence": input.get_i32(),
    });
    let count = input.get_i32();
    let payload = decompress(codec(attributes)?, &Bytes::copy_from_slice(input), 1 << 24)?;
    let input = &mut &payload[..];
    let record = |_| {
        get_varint(input)?;
        take(input, 1)?;
        let mut record = json!({
            "Timestamp": base_timestamp + get_varint(input)?,
            "Offset": base_offset + get_varint(input)?,
            "Key": get_text(input)?, "Value": get_text(input)?,
        });
        let count = get_varint(input)?;
        if count > 0 {
            let headers = (0..count).map(|_| Ok(json!([get_text(input)?, get_text(input)?])));
            record["Headers"] = headers.collect::<Result<_>>()?;
        }
        Ok(record)
    };
    batch["Records"] = (0..count).map(record).collect::<Result<_>>()?;
    Ok(batch)
}

fn codec(attributes: i16) -> Result<Codec> {
    Codec::from_id((attributes & CODEC_MASK) as u8).context("unknown codec")
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    put_uvarint(out, ((value << 1) ^ (value >> 63)).cast_unsigned());
}

fn get_varint(input: &mut &[u8]) -> Result<i64> {
    let value = get_uvarint(input)?;
    Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
}

fn put_text(out: &mut Vec<u8>, text: &Value) {
    put_varint(out, text.as_str().map_or(-1, |text| text.len() as i64));
    out.put_slice(text.as_str().unwrap_or_default().as_bytes());
}

fn get_text(input: &mut &[u8]) -> Result<Value> {
    let Ok(size) = usize::try_from(get_varint(input)?) else { return Ok(Value::Null) };
    Ok(String::from_utf8_lossy(take(input, size)?).into())
}
