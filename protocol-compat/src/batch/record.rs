//! The records inside a batch.

use std::ops::Range;

use bytes::Bytes;

use crate::batch::{BATCH_OVERHEAD_BYTES, BatchError, BatchHeader, TimestampType};
use crate::compression::decompress;
use crate::error_code::ErrorCode;
use crate::ids::{Offset, Timestamp};

/// A header of a record. Keys may repeat and need not be UTF-8.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// The name.
    pub key: Bytes,
    /// The value; null is not the same as empty.
    pub value: Option<Bytes>,
}

/// A record, its fields sliced from the batch without a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// Its offset in the partition.
    pub offset: Offset,
    /// Its timestamp: the batch's where that is LogAppendTime. -1 when there is none.
    pub timestamp: Timestamp,
    /// Its sequence, where the batch has one.
    pub sequence: Option<i32>,
    /// The key.
    pub key: Option<Bytes>,
    /// The value; a null is a tombstone.
    pub value: Option<Bytes>,
    /// The headers in order.
    pub headers: Vec<RecordHeader>,
}

/// Iterator over the records of one batch; ends after the first error.
#[derive(Debug)]
pub struct Records {
    body: Bytes,
    header: BatchHeader,
    position: usize,
    left: usize,
}

/// The records of one whole batch. A compressed one is decompressed at once, to at most `limit_bytes`.
///
/// The checksum is not looked at.
///
/// # Errors
/// A bad header, fewer bytes than the header says, an unknown codec, or records that do not decompress.
pub fn records(batch: &Bytes, limit_bytes: usize) -> Result<Records, BatchError> {
    let header = BatchHeader::parse(batch)?;
    if batch.len() < header.batch_size() {
        return Err(corrupt(format!(
            "batch of {} bytes is truncated after {}",
            header.batch_size(),
            batch.len()
        )));
    }
    let codec = header.attributes.codec().ok_or_else(|| {
        corrupt(format!("unknown codec in attributes {:#x}", header.attributes.0))
    })?;
    let body = batch.slice(BATCH_OVERHEAD_BYTES..header.batch_size());
    let body = decompress(codec, &body, limit_bytes)?;
    let left = usize::try_from(header.records_count)
        .map_err(|_| corrupt(format!("invalid record count {}", header.records_count)))?;
    Ok(Records { body, header, position: 0, left })
}

impl Records {
    /// Bytes after the records: none in a batch that is right.
    #[must_use]
    pub fn trailing_bytes(&self) -> usize {
        self.body.len() - self.position
    }

    fn read(&mut self) -> Result<Record, BatchError> {
        let (raw, next) = RawRecord::parse(&self.body, self.position)?;
        let headers = raw.headers(&self.body)?;
        self.position = next;
        let slice = |range: &Option<Range<usize>>| {
            range.as_ref().map(|range| self.body.slice(range.clone()))
        };
        let timestamp = match self.header.attributes.timestamp_type() {
            TimestampType::LogAppendTime => self.header.max_timestamp,
            TimestampType::CreateTime => {
                Timestamp(self.header.base_timestamp.0.wrapping_add(raw.timestamp_delta))
            }
        };
        let sequence = (self.header.base_sequence >= 0)
            .then(|| self.header.base_sequence.wrapping_add(raw.offset_delta) & i32::MAX);
        Ok(Record {
            offset: Offset(self.header.base_offset.0.wrapping_add(i64::from(raw.offset_delta))),
            timestamp,
            sequence,
            key: slice(&raw.key),
            value: slice(&raw.value),
            headers,
        })
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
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

/// A record without its headers, borrowed from an uncompressed batch.
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'a> {
    /// The offset relative to the batch's base offset.
    pub offset_delta: i32,
    /// The timestamp relative to the batch's base timestamp.
    pub timestamp_delta: i64,
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The value.
    pub value: Option<&'a [u8]>,
}

impl<'a> RecordRef<'a> {
    /// Parses the first record of `body` and advances `body` past it.
    ///
    /// # Errors
    /// The record is truncated or malformed.
    pub fn take(body: &mut &'a [u8]) -> Result<Self, BatchError> {
        let bytes = *body;
        let (raw, end) = RawRecord::parse(bytes, 0)?;
        *body = &bytes[end..];
        Ok(Self {
            offset_delta: raw.offset_delta,
            timestamp_delta: raw.timestamp_delta,
            key: raw.key.map(|range| &bytes[range]),
            value: raw.value.map(|range| &bytes[range]),
        })
    }
}

/// Where the fields of a record are in the body of its batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RawRecord {
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i32,
    pub(super) key: Option<Range<usize>>,
    value: Option<Range<usize>>,
    header_count: usize,
    headers: Range<usize>,
}

impl RawRecord {
    /// The record at `position`, and where the next one begins. All lengths are checked, those of the headers too.
    #[inline(always)]
    pub(super) fn parse(body: &[u8], position: usize) -> Result<(Self, usize), BatchError> {
        let mut at = position;
        let size = read_varint(body, &mut at)?;
        let end = usize::try_from(size)
            .ok()
            .and_then(|size| at.checked_add(size))
            .filter(|end| *end <= body.len())
            .ok_or_else(|| corrupt(format!("invalid record size {size} at {position}")))?;
        let body = &body[..end];
        if at >= end {
            return Err(corrupt(format!("an empty record at {position}")));
        }
        // Attributes: unused in this format.
        at += 1;
        let timestamp_delta = read_varlong(body, &mut at)?;
        let offset_delta = read_varint(body, &mut at)?;
        let key = read_bytes(body, &mut at)?;
        let value = read_bytes(body, &mut at)?;
        let count = read_varint(body, &mut at)?;
        let header_count = usize::try_from(count)
            .map_err(|_| corrupt(format!("invalid header count {count} at {position}")))?;
        let headers = at..end;
        for _ in 0..header_count {
            if read_bytes(body, &mut at)?.is_none() {
                return Err(corrupt(format!("null header key at {position}")));
            }
            read_bytes(body, &mut at)?;
        }
        if at != end {
            return Err(corrupt(format!(
                "{} trailing bytes after the record at {position}",
                end - at
            )));
        }
        Ok((Self { timestamp_delta, offset_delta, key, value, header_count, headers }, end))
    }

    fn headers(&self, body: &Bytes) -> Result<Vec<RecordHeader>, BatchError> {
        let mut at = self.headers.start;
        // Each takes two bytes at least, so the count is bounded by what was parsed.
        let mut headers = Vec::with_capacity(self.header_count.min(self.headers.len()));
        for _ in 0..self.header_count {
            let key = read_bytes(body, &mut at)?.unwrap_or_default();
            let value = read_bytes(body, &mut at)?;
            headers.push(RecordHeader {
                key: body.slice(key),
                value: value.map(|range| body.slice(range)),
            });
        }
        Ok(headers)
    }
}

#[cold]
pub(super) fn corrupt(message: String) -> BatchError {
    BatchError::new(ErrorCode::CorruptMessage, message)
}

#[inline(always)]
pub(super) fn read_bytes(body: &[u8], at: &mut usize) -> Result<Option<Range<usize>>, BatchError> {
    let length = read_varint(body, at)?;
    if length < 0 {
        return if length == -1 {
            Ok(None)
        } else {
            Err(corrupt(format!("invalid length {length}")))
        };
    }
    let start = *at;
    let end = usize::try_from(length)
        .ok()
        .and_then(|length| start.checked_add(length))
        .filter(|end| *end <= body.len())
        .ok_or_else(|| corrupt(format!("invalid field length {length} at {start}")))?;
    *at = end;
    Ok(Some(start..end))
}

#[inline(always)]
pub(super) fn read_varint(body: &[u8], at: &mut usize) -> Result<i32, BatchError> {
    if let Some(value) = read_short_varint(body, at) {
        return Ok(value);
    }
    let raw;
    (raw, *at) = read_unsigned(body, *at, 5)?;
    let raw = u32::try_from(raw).map_err(|_| corrupt("varint exceeds 32 bits".to_owned()))?;
    Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
}

#[inline(always)]
pub(super) fn read_varlong(body: &[u8], at: &mut usize) -> Result<i64, BatchError> {
    if let Some(value) = read_short_varint(body, at) {
        return Ok(value.into());
    }
    let raw;
    (raw, *at) = read_unsigned(body, *at, 10)?;
    Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
}

/// Reads a varint of one or two bytes, as nearly all varints of a record are.
#[inline(always)]
fn read_short_varint(body: &[u8], at: &mut usize) -> Option<i32> {
    let (raw, size) = match *body.get(*at..)? {
        [low @ ..0x80, ..] => (i32::from(low), 1),
        [low, high @ ..0x80, ..] => (i32::from(low & 0x7f) | (i32::from(high) << 7), 2),
        _ => return None,
    };
    *at += size;
    Some((raw >> 1) ^ -(raw & 1))
}

/// Returns the value and the position after it.
#[cold]
fn read_unsigned(body: &[u8], at: usize, bytes_max: usize) -> Result<(u64, usize), BatchError> {
    let mut value = 0_u64;
    for (index, &byte) in body.get(at..).unwrap_or_default().iter().take(bytes_max).enumerate() {
        let shift = 7 * index;
        if shift == 63 && byte > 1 {
            break;
        }
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((value, at + index + 1));
        }
    }
    Err(corrupt(format!("unterminated varint at {at}")))
}

/// Appends a zigzag varint.
pub(super) fn write_varlong(out: &mut Vec<u8>, value: i64) {
    let mut raw = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while raw >= 0x80 {
        out.push((raw & 0x7f) as u8 | 0x80);
        raw >>= 7;
    }
    out.push(raw as u8);
}

/// Bytes that [`write_varlong`] takes.
pub(super) fn varlong_size(value: i64) -> usize {
    let raw = ((value << 1) ^ (value >> 63)).cast_unsigned();
    let bits = usize::try_from(64 - raw.leading_zeros()).unwrap_or(64).max(1);
    bits.div_ceil(7)
}
