//! Messages in the formats before batches, magic 0 and 1: what clients from before Kafka 0.11 send and read.
//!
//! ```text
//! 0 offset i64 | 8 size i32 (bytes after this field) | 12 crc u32 (CRC-32 of all that follows) | 16 magic i8 | 17 attributes i8
//! timestamp i64 (magic 1 alone) | key: size i32, bytes | value: size i32, bytes; a size of -1 is null
//! ```
//!
//! Messages stand back to back. Compressed ones are the value of one message that wraps them and has the offset of the last.
//! Their own offsets are those of the log in magic 0, and count from the first in magic 1. The log has batches alone:
//! [`upgrade`] makes one of what a producer sends, [`downgrade`] makes messages of what a consumer reads.

mod downgrade;
mod stored;
#[cfg(test)]
mod tests;
mod upgrade;

pub use downgrade::{DowngradeRules, MessageSet, downgrade};
pub use stored::convert_stored;
pub use upgrade::{is_message_set, upgrade};

use super::record::corrupt;
use super::{BatchError, MAGIC_OFFSET, MAGIC_V2};
use crate::compression::Codec;
use crate::error_code::ErrorCode;

/// Offset and size: what stands before the counted bytes.
const PREFIX_BYTES: usize = 12;
/// Where the bytes under the checksum begin.
const CRC_END: usize = 16;
/// The least size of a message of magic 0.
const SMALLEST: i32 = 14;
/// Bit of the attributes in magic 1: the timestamp is the leader's.
const LOG_APPEND_TIME: u8 = 8;

/// CRC-32 as in gzip.
fn crc32(bytes: &[u8]) -> u32 {
    u32::try_from(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, bytes) & 0xffff_ffff)
        .expect("32 bits")
}

/// A message.
#[derive(Clone, Copy, Debug)]
struct Message<'a> {
    offset: i64,
    magic: u8,
    attributes: u8,
    /// -1 for none, as in all of magic 0.
    timestamp: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    /// With offset and size.
    size_bytes: usize,
}

impl Message<'_> {
    fn codec(&self) -> Result<Codec, BatchError> {
        let id = self.attributes & 7;
        Codec::from_id(id).ok_or_else(|| invalid(format!("unknown compression type id: {id}")))
    }

    fn is_stamped_by_a_leader(&self) -> bool {
        self.magic > 0 && self.attributes & LOG_APPEND_TIME != 0
    }

    /// Appends the message. `size_bytes` is not looked at.
    fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.offset.to_be_bytes());
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(&[self.magic, self.attributes]);
        if self.magic > 0 {
            out.extend_from_slice(&self.timestamp.to_be_bytes());
        }
        for field in [self.key, self.value] {
            let size = field.map_or(-1, |bytes| i32::try_from(bytes.len()).unwrap_or(i32::MAX));
            out.extend_from_slice(&size.to_be_bytes());
            out.extend_from_slice(field.unwrap_or_default());
        }
        let size = i32::try_from(out.len() - start - PREFIX_BYTES).unwrap_or(i32::MAX);
        let crc = crc32(&out[start + CRC_END..]);
        out[start + 8..start + PREFIX_BYTES].copy_from_slice(&size.to_be_bytes());
        out[start + PREFIX_BYTES..start + CRC_END].copy_from_slice(&crc.to_be_bytes());
    }
}

/// Walks messages, checksums and all. It ends at one that is cut off, as Kafka does, or after an error.
#[derive(Clone, Debug)]
struct Messages<'a>(&'a [u8]);

impl<'a> Messages<'a> {
    fn read(&mut self) -> Result<Option<Message<'a>>, BatchError> {
        let Some(size) = self.0.get(8..PREFIX_BYTES).and_then(|size| size.first_chunk()) else {
            return Ok(None);
        };
        let size = i32::from_be_bytes(*size);
        if size < SMALLEST {
            return Err(corrupt(format!(
                "Record size {size} is less than the minimum record overhead ({SMALLEST})"
            )));
        }
        let size_bytes = usize::try_from(size).unwrap_or(usize::MAX / 2) + PREFIX_BYTES;
        let Some((bytes, rest)) = self.0.split_at_checked(size_bytes) else { return Ok(None) };
        self.0 = rest;
        let magic = bytes[MAGIC_OFFSET];
        if magic > MAGIC_V2.cast_unsigned() {
            return Err(corrupt(format!("Invalid magic found in record: {}", magic.cast_signed())));
        }
        if magic > 1 {
            return Err(invalid("record batch inside a legacy message set".to_owned()));
        }
        let mut fields = Fields(&bytes[PREFIX_BYTES..]);
        let stored = fields.take().map(u32::from_be_bytes)?;
        let computed = crc32(&bytes[CRC_END..]);
        if stored != computed {
            return Err(corrupt(format!(
                "Record is corrupt (stored crc = {stored}, computed crc = {computed})"
            )));
        }
        let [_, attributes] = fields.take()?;
        Ok(Some(Message {
            offset: i64::from_be_bytes(*bytes.first_chunk().expect("12 bytes")),
            magic,
            attributes,
            timestamp: if magic > 0 { i64::from_be_bytes(fields.take()?) } else { -1 },
            key: fields.bytes()?,
            value: fields.bytes()?,
            size_bytes,
        }))
    }
}

impl<'a> Iterator for Messages<'a> {
    type Item = Result<Message<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let read = self.read();
        if read.is_err() {
            self.0 = &[];
        }
        read.transpose()
    }
}

/// The fields of one message.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], BatchError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or_else(too_short)?;
        self.0 = rest;
        Ok(*taken)
    }

    fn bytes(&mut self) -> Result<Option<&'a [u8]>, BatchError> {
        let size = i32::from_be_bytes(self.take()?);
        if size == -1 {
            return Ok(None);
        }
        let size = usize::try_from(size).map_err(|_| invalid(format!("invalid size {size}")))?;
        let (taken, rest) = self.0.split_at_checked(size).ok_or_else(too_short)?;
        self.0 = rest;
        Ok(Some(taken))
    }
}

fn too_short() -> BatchError {
    invalid("truncated message".to_owned())
}

fn invalid(message: String) -> BatchError {
    BatchError::new(ErrorCode::InvalidRecord, message)
}
