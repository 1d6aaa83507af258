//! From batches to messages, as Kafka's `RecordsUtil.downConvert` made them.

use bytes::Bytes;

use super::{LOG_APPEND_TIME, Message, corrupt, invalid};
use crate::batch::{BatchError, BatchIter, BatchRef, TimestampType, records};
use crate::compression::{Codec, compress, lz4};
use crate::error_code::ErrorCode;
use crate::ids::Offset;

/// What an old consumer asks for.
#[derive(Clone, Copy, Debug)]
pub struct DowngradeRules {
    /// 0 or 1.
    pub magic: u8,
    /// The first offset wanted: uncompressed messages before it are left out, as they stand alone.
    pub from: Offset,
    /// Most bytes that should come out.
    pub max_bytes: usize,
    /// Most bytes that a batch may hold.
    pub max_decompressed_bytes: usize,
}

/// Messages of a piece of the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MessageSet {
    /// Their bytes: more than was asked for only where the first alone is larger.
    pub bytes: Bytes,
    /// How many there are.
    pub count: u64,
    /// The offset after the last batch that was looked at, whether it had anything to read or not.
    pub next_offset: Option<Offset>,
}

/// Makes messages of the batches that stand in `batches`, whose last may be cut off.
///
/// Left out is what the format has no place for: headers, control batches, and in magic 0 timestamps. Records of aborted
/// transactions are there, as these consumers read uncommitted ones. Compressed batches stay compressed: not on a core.
///
/// # Errors
/// The first batch with records is corrupt, too large inside, or of a codec that these formats do not have.
pub fn downgrade(batches: &Bytes, rules: &DowngradeRules) -> Result<MessageSet, BatchError> {
    let mut writer = Writer { rules, out: Vec::new(), count: 0 };
    let mut next_offset = None;
    for batch in BatchIter::new(batches) {
        match batch.and_then(|batch| writer.batch(batches, &batch).map(|room| (room, batch))) {
            Ok((Room::Left, batch)) => next_offset = Some(batch.header.next_offset()),
            Ok((Room::None, _)) => break,
            Err(error) if writer.out.is_empty() => return Err(error),
            // What is before it is read first.
            Err(_) => break,
        }
    }
    Ok(MessageSet { bytes: writer.out.into(), count: writer.count, next_offset })
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Room {
    Left,
    None,
}

struct Writer<'a> {
    rules: &'a DowngradeRules,
    out: Vec<u8>,
    count: u64,
}

impl Writer<'_> {
    /// Writes what one batch has to read.
    fn batch(&mut self, batches: &Bytes, batch: &BatchRef<'_>) -> Result<Room, BatchError> {
        let header = &batch.header;
        if header.attributes.is_control() {
            return Ok(Room::Left);
        }
        // The messages get checksums of their own: damage must not hide behind them.
        if !header.crc_matches(batch.bytes) {
            return Err(corrupt(format!("the batch at offset {} is damaged", header.base_offset)));
        }
        let codec = header
            .attributes
            .codec()
            .ok_or_else(|| invalid("unknown compression codec".to_owned()))?;
        if codec == Codec::Zstd {
            return Err(BatchError::new(
                ErrorCode::UnsupportedCompressionType,
                "message formats v0 and v1 do not support Zstandard",
            ));
        }
        let magic = self.rules.magic;
        let is_stamped = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
        let blank = Message {
            offset: 0,
            magic,
            attributes: if is_stamped && magic > 0 { LOG_APPEND_TIME } else { 0 },
            timestamp: -1,
            key: None,
            value: None,
            size_bytes: 0,
        };
        let mut inner = Vec::new();
        let (mut count, mut first, mut last, mut max_timestamp) = (0, 0, 0, -1);
        for record in records(&batches.slice_ref(batch.bytes), self.rules.max_decompressed_bytes)? {
            let record = record?;
            let mut message = Message {
                offset: record.offset.0,
                timestamp: record.timestamp.0,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                ..blank
            };
            if codec == Codec::None {
                if record.offset >= self.rules.from && self.add(&message, 1) == Room::None {
                    return Ok(Room::None);
                }
                continue;
            }
            last = message.offset;
            if count == 0 {
                first = last;
            }
            if magic > 0 {
                message.offset -= first;
            }
            message.write(&mut inner);
            max_timestamp = max_timestamp.max(message.timestamp);
            count += 1;
        }
        if count == 0 {
            return Ok(Room::Left);
        }
        let mut value = compress(codec.into(), &inner)?;
        if codec == Codec::Lz4 && magic == 0 {
            value = lz4::with_checksum(&value, true);
        }
        let wrapper = Message {
            offset: last,
            attributes: blank.attributes | codec.id(),
            timestamp: max_timestamp,
            value: Some(&value),
            ..blank
        };
        Ok(self.add(&wrapper, count))
    }

    /// Adds a message that holds so many, if there is room: for the first there always is.
    fn add(&mut self, message: &Message<'_>, count: u64) -> Room {
        let before = self.out.len();
        message.write(&mut self.out);
        if before > 0 && self.out.len() > self.rules.max_bytes {
            self.out.truncate(before);
            return Room::None;
        }
        self.count += count;
        Room::Left
    }
}
