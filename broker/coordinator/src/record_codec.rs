//! The framing of coordinator records: a key starts with its type, and a value with its version.
//!
//! Unknown tagged fields and trailing bytes are ignored on replay, as in Kafka.

use bytes::Bytes;
use protocol_compat::wire::{self, Field, Reader, WireError};

use crate::shard::{CoordinatorRecord, ReplayError};

pub(crate) type Read<T> = Result<T, ReplayError>;

impl From<WireError> for ReplayError {
    fn from(error: WireError) -> Self {
        Self { what: error.to_string() }
    }
}

/// The record type, and a reader of the key's fields. Keys are never flexible.
pub(crate) fn read_key(bytes: &[u8]) -> Read<(i16, Reader<'_>)> {
    let mut reader = Reader::new(bytes, 0, false);
    Ok((reader.get("record type")?, reader))
}

/// A reader of a value's fields. In every coordinator record, only the newest version is flexible.
pub(crate) fn value_reader(bytes: &[u8], newest: i16) -> Read<Reader<'_>> {
    let mut reader = Reader::new(bytes, 0, false);
    reader.version = reader.get("record version")?;
    if !(0..=newest).contains(&reader.version) {
        return Err(ReplayError { what: format!("unknown record version {}", reader.version) });
    }
    reader.flexible = reader.version == newest;
    Ok(reader)
}

/// Decodes a value that has only version 0; `None` is a tombstone.
pub(crate) fn decode<T: Field>(value: Option<&[u8]>) -> Read<Option<T>> {
    value.map(|bytes| Ok(value_reader(bytes, 0)?.get("value")?)).transpose()
}

/// Encodes a value that has only version 0.
pub(crate) fn encode(value: &impl Field) -> Bytes {
    encode_version(0, true, value)
}

pub(crate) fn encode_version(version: i16, flexible: bool, value: &impl Field) -> Bytes {
    wire::encode(version, flexible, |writer| {
        writer.put(&version)?;
        writer.put(value)
    })
}

/// A record keyed by a group or transactional id, and optionally by a member id or regex.
pub(crate) fn record(
    kind: i16,
    id: &str,
    part: Option<&str>,
    value: Option<Bytes>,
) -> CoordinatorRecord {
    let key = wire::encode(0, false, |writer| {
        writer.put(&kind)?;
        writer.stored_string(Some(id))?;
        part.map_or(Ok(()), |part| writer.stored_string(Some(part)))
    });
    CoordinatorRecord { key, value }
}

#[cfg(test)]
#[path = "record_codec_tests.rs"]
mod tests;
