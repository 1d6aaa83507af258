//! Checks what a producer sends for one partition, by the rules of Kafka's `LogValidator`.

use bytes::Bytes;

use super::builder::assemble;
use super::record::{RawRecord, corrupt};
use super::restamp::with_times;
use super::skim::skim;
use crate::batch::{
    Attributes, BATCH_OVERHEAD_BYTES, BatchError, BatchHeader, CRC_START, LENGTH_PREFIX_BYTES,
    MAGIC_OFFSET, MAGIC_V2, RecordError, TimestampType,
};
use crate::compression::{Codec, Compression, CompressionError, Unpacker, decompress};
use crate::error_code::ErrorCode;
use crate::ids::Timestamp;

/// The first version of Produce whose clients know Zstandard (KIP-110).
const ZSTD_SINCE: i16 = 7;
/// The least length field of a record in the format of magic 0.
const SMALLEST_OLD_RECORD: i32 = 14;
/// The invalid records that a response lists, as in Kafka 4.4.1. A list of all could be many times
/// larger than a compressed request.
const RECORD_ERRORS_MAX: usize = 3;

/// Bytes of records up to which a compressed batch is looked into on a core, which takes 100 µs or so. A few hundred kilobytes
/// can hold gigabytes.
pub(super) fn in_place_max(codec: Codec) -> usize {
    match codec {
        Codec::None | Codec::Snappy | Codec::Lz4 => 256 << 10,
        Codec::Zstd => 128 << 10,
        Codec::Gzip => 64 << 10,
    }
}

/// The topic's and the request's rules for a batch.
#[derive(Clone, Copy, Debug)]
pub struct ProduceRules {
    /// Version of the Produce request: zstd is only understood from 7 on.
    pub api_version: i16,
    /// `max.message.bytes`: size of the batch as sent, and as stored after recompression.
    pub max_message_bytes: usize,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`.
    pub timestamp_after_max_ms: i64,
    /// Whether `cleanup.policy` has `compact`: records need keys.
    pub compacted: bool,
    /// `compression.type` and its level; `None` is `producer`, keep what was sent.
    pub target_compression: Option<Compression>,
    /// Most bytes that a compressed batch may hold when it must be looked into.
    pub max_decompressed_bytes: usize,
    /// The wall clock now.
    pub now: Timestamp,
}

impl Default for ProduceRules {
    /// Those of a topic that nobody has configured, at the beginning of time.
    fn default() -> Self {
        Self {
            api_version: 13,
            max_message_bytes: 1_048_588,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            compacted: false,
            target_compression: None,
            max_decompressed_bytes: 100 << 20,
            now: Timestamp(0),
        }
    }
}

/// A batch that a leader may append, once nothing of it is unfinished: one batch of magic 2 whose checksum, counts, sizes and
/// timestamps were checked.
#[derive(Clone, Debug)]
pub struct CheckedBatch {
    /// The bytes of exactly this batch.
    pub bytes: Bytes,
    /// Their header.
    pub header: BatchHeader,
    /// [`finish`] has work before it may be appended, by these rules: a look into its records, or another codec.
    pub unfinished: Option<ProduceRules>,
}

/// Checks the `records` of one partition of a Produce request.
///
/// Every batch is walked record by record, as Kafka does: consumers would stand still at one whose records are not what its
/// header says. Compressed ones are unpacked into the memory of `unpacker`; those that take long are left to [`finish`].
///
/// # Errors
/// The code, message and record errors that Kafka answers.
pub fn check(
    records: Bytes,
    rules: &ProduceRules,
    unpacker: &mut Unpacker,
) -> Result<CheckedBatch, BatchError> {
    check_batch(records, rules, unpacker, |header, body| check_records(header, body, rules))
}

/// As [`check`], but the batch stays unfinished unless `accepts` has seen and accepted the key and
/// value of every record. [`finish_inspecting`] then shows the records again.
///
/// # Errors
/// As [`check`].
pub fn check_accepting(
    records: Bytes,
    rules: &ProduceRules,
    unpacker: &mut Unpacker,
    accepts: impl Fn(Option<&[u8]>, Option<&[u8]>) -> bool,
) -> Result<CheckedBatch, BatchError> {
    let mut is_accepted = false;
    let batch = check_batch(records, rules, unpacker, |header, body| {
        let skimmed = skim_records(header, body, rules, accepts);
        is_accepted = skimmed.is_some();
        skimmed.map_or_else(|| parse_records(header, body, rules), Ok)
    })?;
    Ok(if is_accepted { batch } else { CheckedBatch { unfinished: Some(*rules), ..batch } })
}

fn check_batch(
    records: Bytes,
    rules: &ProduceRules,
    unpacker: &mut Unpacker,
    check_records: impl FnOnce(&BatchHeader, &[u8]) -> Result<Timestamp, BatchError>,
) -> Result<CheckedBatch, BatchError> {
    let (header, codec) = check_framing(&records, rules.api_version)?;
    if header.base_offset.0 != 0 {
        return Err(invalid(format!(
            "The baseOffset of the record batch in the append should be 0, but it is {}",
            header.base_offset
        )));
    }
    if records.len() > rules.max_message_bytes {
        return Err(too_large(records.len(), rules));
    }
    if !header.crc_matches(&records) {
        return Err(corrupt(format!(
            "Record is corrupt (stored crc = {}, computed crc = {})",
            header.crc,
            super::crc32c(&records[CRC_START..])
        )));
    }
    check_header(&header)?;
    let mut bytes = records;
    let mut header = header;
    let mut is_unfinished = rules.target_compression.is_some_and(|target| target.codec != codec);
    if codec == Codec::None || !is_unfinished {
        match unpacker.unpack(codec, &bytes[BATCH_OVERHEAD_BYTES..], in_place_max(codec)) {
            Ok(body) => {
                let max_timestamp = check_records(&header, body)?;
                correct_max_timestamp(&mut header, &mut bytes, max_timestamp)?;
            }
            Err(CompressionError::TooLarge { .. }) => is_unfinished = true,
            Err(error) => return Err(error.into()),
        }
    }
    if rules.timestamp_type == TimestampType::CreateTime
        && header.attributes.timestamp_type() == TimestampType::LogAppendTime
    {
        // Only a broker may say that it stamped the records: Kafka clears the bit.
        let attributes = header.attributes.with_timestamp_type(TimestampType::CreateTime);
        bytes = restamped(&header, &bytes, header.max_timestamp, attributes);
        header = BatchHeader::parse(&bytes)?;
    }
    Ok(CheckedBatch { bytes, header, unfinished: is_unfinished.then_some(*rules) })
}

/// The first step of [`check`], which does not depend on the topic: `records` must be exactly one
/// batch, in a format and codec that this Produce version allows.
///
/// # Errors
/// Kafka reports these before it checks `acks` or the transaction.
#[inline]
pub fn check_framing(records: &[u8], version: i16) -> Result<(BatchHeader, Codec), BatchError> {
    let size = first_batch_size(records, version)?;
    let header = BatchHeader::parse(records)?;
    let codec = header.attributes.codec().ok_or_else(|| {
        invalid(format!("unknown compression type id: {}", header.attributes.0 & 7))
    })?;
    if codec == Codec::Zstd && version < ZSTD_SINCE {
        return Err(BatchError::new(
            ErrorCode::UnsupportedCompressionType,
            format!(
                "Produce requests with version {version} are not allowed to use ZStandard compression"
            ),
        ));
    }
    if records.len() > size {
        return Err(invalid(format!(
            "Produce requests with version {version} are only allowed to contain exactly one record batch per partition"
        )));
    }
    Ok((header, codec))
}

/// Does what [`check`] has left: looks into the records, and gives them the topic's codec. Offsets, timestamps, headers and the
/// producer's stamp stay. Costs CPU: not on a core.
///
/// # Errors
/// Records that are not as the header says, or that do not decompress within the rules' bound.
pub fn finish(batch: CheckedBatch) -> Result<CheckedBatch, BatchError> {
    finish_inspecting(batch, |_| Ok(()))
}

/// As [`finish`]. If the batch is unfinished, `inspect` gets its valid, decompressed records.
///
/// # Errors
/// As [`finish`], or the error of `inspect`.
pub fn finish_inspecting(
    batch: CheckedBatch,
    inspect: impl FnOnce(&[u8]) -> Result<(), BatchError>,
) -> Result<CheckedBatch, BatchError> {
    let Some(rules) = batch.unfinished else { return Ok(batch) };
    let CheckedBatch { mut bytes, mut header, .. } = batch;
    let codec = header.attributes.codec().unwrap_or(Codec::None);
    let body =
        decompress(codec, &bytes.slice(BATCH_OVERHEAD_BYTES..), rules.max_decompressed_bytes)?;
    if codec != Codec::None {
        let max_timestamp = check_records(&header, &body, &rules)?;
        correct_max_timestamp(&mut header, &mut bytes, max_timestamp)?;
    }
    inspect(&body)?;
    if let Some(target) = rules.target_compression.filter(|target| target.codec != codec) {
        bytes = assemble(header, target, &body)?;
        if bytes.len() > rules.max_message_bytes {
            return Err(too_large(bytes.len(), &rules));
        }
        header = BatchHeader::parse(&bytes)?;
    }
    Ok(CheckedBatch { bytes, header, unfinished: None })
}

/// Replaces a wrong largest timestamp in the producer's header, because lookups by time rely on it.
#[inline]
fn correct_max_timestamp(
    header: &mut BatchHeader,
    batch: &mut Bytes,
    max_timestamp: Timestamp,
) -> Result<(), BatchError> {
    let is_stamped = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
    if !is_stamped && max_timestamp != header.max_timestamp {
        *batch = restamped(header, batch, max_timestamp, header.attributes);
        *header = BatchHeader::parse(batch)?;
    }
    Ok(())
}

pub(super) fn too_large(size_bytes: usize, rules: &ProduceRules) -> BatchError {
    BatchError::new(
        ErrorCode::MessageTooLarge,
        format!(
            "The record batch size in the append is {size_bytes} bytes which exceeds the maximum configured value of {}.",
            rules.max_message_bytes
        ),
    )
}

/// The batch with another largest timestamp and other attributes, checksum and all.
fn restamped(
    header: &BatchHeader,
    batch: &Bytes,
    max_timestamp: Timestamp,
    attributes: Attributes,
) -> Bytes {
    let mut rewritten = Vec::with_capacity(batch.len());
    rewritten.extend_from_slice(&with_times(header, batch, max_timestamp, attributes));
    rewritten.extend_from_slice(&batch[BATCH_OVERHEAD_BYTES..]);
    rewritten.into()
}

/// The size of the first batch, which must be complete and have magic 2.
fn first_batch_size(records: &[u8], version: i16) -> Result<usize, BatchError> {
    let none = || {
        invalid(format!(
            "Produce requests with version {version} must have at least one record batch per partition"
        ))
    };
    let Some(prefix) = records.get(8..LENGTH_PREFIX_BYTES) else { return Err(none()) };
    let length = i32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]);
    if length < SMALLEST_OLD_RECORD {
        return Err(corrupt(format!(
            "Record size {length} is less than the minimum record overhead ({SMALLEST_OLD_RECORD})"
        )));
    }
    let size = LENGTH_PREFIX_BYTES + usize::try_from(length).unwrap_or(usize::MAX / 2);
    let (Some(&magic), true) = (records.get(MAGIC_OFFSET), size <= records.len()) else {
        return Err(none());
    };
    if magic > MAGIC_V2.cast_unsigned() {
        return Err(corrupt(format!("Invalid magic found in record: {}", magic.cast_signed())));
    }
    if magic != MAGIC_V2.cast_unsigned() {
        return Err(invalid(format!(
            "Produce requests with version {version} are only allowed to contain record batches with magic version 2"
        )));
    }
    if size < BATCH_OVERHEAD_BYTES {
        return Err(corrupt(format!(
            "Found invalid record size {size}: a batch has at least {BATCH_OVERHEAD_BYTES} bytes"
        )));
    }
    Ok(size)
}

fn check_header(header: &BatchHeader) -> Result<(), BatchError> {
    let (first, last) = (header.base_offset, header.last_offset());
    if header.last_offset_delta < 0 {
        return Err(invalid(format!("Batch has an invalid offset range: [{first}, {last}]")));
    }
    if header.records_count <= 0 {
        return Err(invalid(format!(
            "Invalid reported count for record batch: {}",
            header.records_count
        )));
    }
    if i64::from(header.last_offset_delta) + 1 != i64::from(header.records_count) {
        return Err(invalid(format!(
            "Inconsistent batch offset range [{first}, {last}] and count of records {}",
            header.records_count
        )));
    }
    if header.attributes.is_control() {
        return Err(invalid("Clients are not allowed to write control records".to_owned()));
    }
    if header.producer_id.0 >= 0 && header.base_sequence < 0 {
        return Err(invalid(format!(
            "Invalid sequence number {} in record batch with producerId {}",
            header.base_sequence, header.producer_id
        )));
    }
    Ok(())
}

/// The timestamps that records may have.
fn time_range(rules: &ProduceRules) -> (i64, i64) {
    let now = rules.now.0;
    (
        now.saturating_sub(rules.timestamp_before_max_ms),
        now.saturating_add(rules.timestamp_after_max_ms),
    )
}

/// Validates the records, and returns their largest timestamp.
pub(super) fn check_records(
    header: &BatchHeader,
    body: &[u8],
    rules: &ProduceRules,
) -> Result<Timestamp, BatchError> {
    skim_records(header, body, rules, |_, _| true)
        .map_or_else(|| parse_records(header, body, rules), Ok)
}

/// The result of [`parse_records`] for an ordinary, valid batch.
fn skim_records(
    header: &BatchHeader,
    body: &[u8],
    rules: &ProduceRules,
    accepts: impl Fn(Option<&[u8]>, Option<&[u8]>) -> bool,
) -> Option<Timestamp> {
    let deltas = skim(body, header.records_count, rules.compacted, accepts)?;
    let timestamp = |delta: &i32| header.base_timestamp.0.checked_add((*delta).into());
    let (lowest, highest) = (timestamp(deltas.start())?, timestamp(deltas.end())?);
    let (earliest, latest) = time_range(rules);
    (earliest <= lowest && highest <= latest).then_some(Timestamp(highest.max(-1)))
}

/// Parses every record, and reports the first invalid ones.
fn parse_records(
    header: &BatchHeader,
    body: &[u8],
    rules: &ProduceRules,
) -> Result<Timestamp, BatchError> {
    let (earliest, latest) = time_range(rules);
    let check_times = rules.timestamp_type == TimestampType::CreateTime;
    let mut at = 0;
    let mut max_timestamp = -1;
    let mut errors = Vec::new();
    let mut errors_count = 0;
    let mut code = ErrorCode::InvalidRecord;
    let mut refuse = |batch_index, message: std::fmt::Arguments<'_>| {
        errors_count += 1;
        if errors.len() < RECORD_ERRORS_MAX {
            errors.push(RecordError { batch_index, message: Some(message.to_string()) });
        }
    };
    for index in 0..header.records_count {
        let (record, next) = RawRecord::parse(body, at)
            .map_err(|error| BatchError::new(ErrorCode::InvalidRecord, error.message))?;
        at = next;
        let timestamp = header.base_timestamp.0.wrapping_add(record.timestamp_delta);
        max_timestamp = max_timestamp.max(timestamp);
        if record.offset_delta != index {
            return Err(invalid(format!(
                "Inner record at index {index} does not have incremental offsets, expected offset is {index}, found {}",
                record.offset_delta
            )));
        }
        if rules.compacted && record.key.is_none() {
            refuse(index, format_args!("Compacted topic cannot accept message without key"));
        } else if check_times && timestamp != -1 && (timestamp < earliest || timestamp > latest) {
            code = ErrorCode::InvalidTimestamp;
            refuse(
                index,
                format_args!(
                    "Timestamp {timestamp} of message with offset {index} is out of range. The timestamp should be within [{earliest}, {latest}]"
                ),
            );
        }
    }
    if at != body.len() {
        return Err(invalid(
            "Incorrect declared batch size, records still remaining in file".into(),
        ));
    }
    if errors.is_empty() {
        return Ok(Timestamp(max_timestamp));
    }
    let message = if code == ErrorCode::InvalidTimestamp {
        "One or more records have been rejected due to invalid timestamp".to_owned()
    } else {
        format!(
            "One or more records have been rejected due to {} record errors in total, and only showing the first three errors at most: {:?}",
            errors_count,
            errors.iter().filter_map(|error| error.message.as_deref()).collect::<Vec<_>>()
        )
    };
    Err(BatchError { code, message, record_errors: errors })
}

fn invalid(message: String) -> BatchError {
    BatchError::new(ErrorCode::InvalidRecord, message)
}

#[cfg(test)]
mod tests;
