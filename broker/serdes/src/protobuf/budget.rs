//! Bounds the memory, time and stack that prost-reflect spends on a binary message.

use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};

use super::error_at;
use crate::Error;

/// Levels of nested messages in a record.
pub(super) const DEPTH_MAX: usize = 100;
/// A value takes about 64 bytes in memory.
const VALUES_MAX: usize = 2_000_000;
/// A message's table of fields takes as much memory as this many values.
pub(super) const MESSAGE_COST: usize = 10;
/// prost-reflect searches oneofs and extensions linearly. This many steps count as one value.
pub(super) const STEPS_PER_VALUE: usize = 32;

/// The number of values that one operation has handled.
pub(super) struct Budget {
    used: usize,
    limit: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::for_bytes(usize::MAX)
    }
}

pub(super) fn search_cost(field: &FieldDescriptor) -> usize {
    field.containing_oneof().map_or(0, |oneof| oneof.fields().len() / STEPS_PER_VALUE)
}

/// The levels that remain inside `message`.
pub(super) fn descend(message: &MessageDescriptor, levels: usize) -> Result<usize, Error> {
    levels.checked_sub(1).ok_or_else(|| error_at(message.full_name(), "nesting exceeds the limit"))
}

impl Budget {
    /// For a record of at most `bytes_max`. A decoded value can take hundreds of bytes.
    pub(super) fn for_bytes(bytes_max: usize) -> Self {
        Self { used: 0, limit: (bytes_max / 32).min(VALUES_MAX) }
    }

    pub(super) fn spend(&mut self, values: usize) -> Result<(), Error> {
        self.used = self.used.saturating_add(values);
        if self.used > self.limit {
            return Err(Error::new(format!(
                "the input exceeds the limit of {} values",
                self.limit
            )));
        }
        Ok(())
    }

    pub(super) fn decode(
        &mut self,
        message: &MessageDescriptor,
        bytes: &[u8],
        levels: usize,
    ) -> Result<DynamicMessage, Error> {
        self.scan(message, true, &mut &*bytes, levels)?;
        DynamicMessage::decode(message.clone(), bytes)
            .map_err(|error| error_at(message.full_name(), error))
    }

    /// Counts the values up to the end of `bytes` or of a group. `is_known` is false inside a group
    /// that `message` does not declare.
    fn scan(
        &mut self,
        message: &MessageDescriptor,
        is_known: bool,
        bytes: &mut &[u8],
        levels: usize,
    ) -> Result<(), Error> {
        let levels = descend(message, levels)?;
        self.spend(MESSAGE_COST)?;
        while !bytes.is_empty() {
            let (number, wire_type) = decode_key(bytes)
                .map_err(|_| error_at(message.full_name(), "invalid field tag"))?;
            let field = message.get_field(number);
            let (kind, cost) = match &field {
                _ if !is_known => (None, 0),
                Some(field) => (Some(field.kind()), search_cost(field)),
                None => (
                    message.get_extension(number).map(|e| e.kind()),
                    message.extensions().len() / STEPS_PER_VALUE,
                ),
            };
            self.spend(1 + cost)?;
            let place =
                field.as_ref().map_or_else(|| message.full_name(), |field| field.full_name());
            let truncated = || error_at(place, "the data is truncated");
            let length = match wire_type {
                WireType::Varint => decode_varint(bytes).map(|_| 0).map_err(|_| truncated())?,
                WireType::ThirtyTwoBit => 4,
                WireType::SixtyFourBit => 8,
                WireType::LengthDelimited => decode_varint(bytes).map_err(|_| truncated())?,
                WireType::StartGroup => {
                    let group = kind.as_ref().and_then(Kind::as_message);
                    self.scan(group.unwrap_or(message), group.is_some(), bytes, levels)?;
                    continue;
                }
                WireType::EndGroup => break,
            };
            let mut content = usize::try_from(length)
                .ok()
                .and_then(|n| bytes.split_off(..n))
                .ok_or_else(truncated)?;
            match kind.filter(|_| wire_type == WireType::LengthDelimited) {
                Some(Kind::Message(nested)) => self.scan(&nested, true, &mut content, levels)?,
                None | Some(Kind::String | Kind::Bytes) => self.spend(content.len() / 64)?,
                Some(packed) if packed.wire_type() == WireType::Varint => {
                    self.spend(content.iter().filter(|&&byte| byte < 0x80).count())?;
                }
                Some(_) => self.spend(content.len() / 4)?,
            }
        }
        Ok(())
    }
}
