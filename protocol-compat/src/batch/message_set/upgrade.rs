//! From messages to a batch, by the rules of Kafka's `LogValidator`.

use std::borrow::Cow;

use bytes::Bytes;

use super::{Message, Messages, invalid};
use crate::batch::produce::{CheckedBatch, ProduceRules, too_large};
use crate::batch::{
    BatchBuilder, BatchError, BatchHeader, BatchOptions, MAGIC_OFFSET, MAGIC_V2, NewRecord,
    TimestampType,
};
use crate::compression::{Codec, decompress, lz4};
use crate::error_code::ErrorCode;

/// The first version of Produce whose producers send nothing but batches.
const BATCHES_SINCE: i16 = 3;

/// Whether what a producer sent by this version of Produce are messages, or nothing whole.
#[must_use]
pub fn is_message_set(records: &[u8], api_version: i16) -> bool {
    api_version < BATCHES_SINCE
        && records.get(MAGIC_OFFSET).is_none_or(|magic| *magic < MAGIC_V2.cast_unsigned())
}

/// Makes a batch that a leader may append of the messages of one partition. `None` where there is no whole message: nothing is
/// appended then, and that is no error.
///
/// Decompresses, and compresses again: not on a core.
///
/// # Errors
/// The code that Kafka answers; old answers have nothing else.
pub fn upgrade(records: &Bytes, rules: &ProduceRules) -> Result<Option<CheckedBatch>, BatchError> {
    let messages = Messages(records);
    let Some(first) = messages.clone().next().transpose()? else { return Ok(None) };
    let codec = first.codec()?;
    let mut builder = BatchBuilder::new(BatchOptions {
        compression: rules.target_compression.unwrap_or_else(|| codec.into()),
        ..BatchOptions::default()
    });
    for (at, message) in messages.enumerate() {
        let message = message?;
        if message.size_bytes > rules.max_message_bytes {
            return Err(too_large(message.size_bytes, rules));
        }
        if at > 0 && (codec != Codec::None || message.codec()? != Codec::None) {
            return Err(invalid("Compressed outer record has more than one batch".to_owned()));
        }
        if message.magic != first.magic {
            return Err(invalid(format!(
                "Batch magic {} is not the same as the first batch's magic byte {}",
                message.magic, first.magic
            )));
        }
        if codec == Codec::None {
            push(&mut builder, &message, &message, rules)?;
        } else {
            push_wrapped(&mut builder, &message, codec, records, rules)?;
        }
    }
    builder.check(rules)?;
    let bytes = builder.build()?;
    if bytes.len() > rules.max_message_bytes {
        return Err(too_large(bytes.len(), rules));
    }
    let header = BatchHeader::parse(&bytes)?;
    Ok(Some(CheckedBatch { bytes, header, unfinished: None }))
}

/// Adds the messages that are the value of another.
fn push_wrapped(
    builder: &mut BatchBuilder,
    wrapper: &Message<'_>,
    codec: Codec,
    records: &Bytes,
    rules: &ProduceRules,
) -> Result<(), BatchError> {
    if codec == Codec::Zstd {
        return Err(invalid("this message format does not support Zstandard".to_owned()));
    }
    let value = wrapper
        .value
        .ok_or_else(|| invalid("Found invalid compressed record set with null value".to_owned()))?;
    let value = match (codec, wrapper.magic) {
        // Its frames have a header checksum that is wrong by the format, from some clients; Kafka does not look at it.
        (Codec::Lz4, 0) => Bytes::from(lz4::with_checksum(value, false)),
        _ => records.slice_ref(value),
    };
    let inner = decompress(codec, &value, rules.max_decompressed_bytes)?;
    let mut last_offset = None;
    for message in Messages(&inner) {
        let message = message?;
        if message.magic != wrapper.magic {
            return Err(invalid(format!(
                "inner message magic {} does not match wrapper magic {}",
                message.magic, wrapper.magic
            )));
        }
        if message.codec()? != Codec::None {
            return Err(invalid("Inner messages must not be compressed".to_owned()));
        }
        last_offset = Some(message.offset);
        push(builder, &message, wrapper, rules)?;
    }
    let Some(last_offset) = last_offset else {
        return Err(invalid(
            "Found invalid compressed record set with no inner records".to_owned(),
        ));
    };
    // Offsets are given anew: what some clients write here does not matter, but this Kafka refuses.
    if wrapper.magic > 0 && wrapper.offset != 0 && wrapper.offset < last_offset {
        return Err(invalid(format!(
            "wrapper offset '{}' is less than the last inner message offset '{last_offset}' and it is not zero",
            wrapper.offset
        )));
    }
    Ok(())
}

/// Adds a message; `outer` is the one that wraps it, or itself.
fn push(
    builder: &mut BatchBuilder,
    message: &Message<'_>,
    outer: &Message<'_>,
    rules: &ProduceRules,
) -> Result<(), BatchError> {
    let bad_time =
        |what: Cow<'static, str>| Err(BatchError::new(ErrorCode::InvalidTimestamp, what));
    let is_stamped = outer.is_stamped_by_a_leader();
    let timestamp = if is_stamped { outer.timestamp } else { message.timestamp };
    if timestamp < -1 {
        return bad_time(format!("Invalid negative timestamp {timestamp}").into());
    }
    if is_stamped && (rules.timestamp_type == TimestampType::LogAppendTime || timestamp == -1) {
        return bad_time("Producer should not set timestamp type to LogAppendTime.".into());
    }
    builder.push(NewRecord {
        timestamp: crate::ids::Timestamp(timestamp),
        key: message.key,
        value: message.value,
        headers: &[],
    })
}
