//! Bounds-checked reading of fields.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::{Decoded, Field, STRING_BYTES_MAX, WireError};
use crate::guard::ELEMENTS_MAX;
use crate::ids::Uuid;

/// A cursor over an encoded message. Each method takes the field's name for its error.
#[derive(Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    /// The buffer behind `bytes`, if decoded values may be slices of it instead of copies.
    shared: Option<&'a Bytes>,
    at: usize,
    /// The version that selects the fields of declared structures.
    pub version: i16,
    /// Whether lengths are varints and structures end with tagged fields (KIP-482).
    pub flexible: bool,
    is_untrusted: bool,
    /// Array elements read so far.
    elements: usize,
    replaced_bytes: usize,
    unknown_tag: Option<u32>,
}

/// The memory of all strings with replaced characters in one message, which no budget covers.
const REPLACED_BYTES_MAX: usize = 1 << 20;

pub(super) fn non_null<T>(field: &'static str, value: Option<T>) -> Decoded<T> {
    value.ok_or(WireError::Invalid { field, what: "null in a non-nullable field" })
}

fn not_utf8(field: &'static str) -> WireError {
    WireError::Invalid { field, what: "string is not UTF-8" }
}

impl<'a> Reader<'a> {
    /// A reader that copies strings and bytes out of its input.
    #[must_use]
    pub fn new(bytes: &'a [u8], version: i16, flexible: bool) -> Self {
        Self {
            bytes,
            shared: None,
            at: 0,
            version,
            flexible,
            is_untrusted: false,
            elements: 0,
            replaced_bytes: 0,
            unknown_tag: None,
        }
    }

    /// A reader that returns [`StrBytes`] and [`Bytes`] as slices of its input.
    pub(crate) fn shared(bytes: &'a Bytes, version: i16, flexible: bool) -> Self {
        Self { shared: Some(bytes), ..Self::new(bytes, version, flexible) }
    }

    /// Applies the limits for network input: total array elements, string length and ascending
    /// tags. Stored records are exempt, because every record that was written must load.
    #[must_use]
    pub fn untrusted(self) -> Self {
        Self { is_untrusted: true, ..self }
    }

    /// Reads a value.
    pub fn get<T: Field>(&mut self, field: &'static str) -> Decoded<T> {
        T::read(self, field)
    }

    pub(crate) fn position(&self) -> usize {
        self.at
    }

    #[inline]
    fn require(&self, field: &'static str, needed: usize) -> Decoded<()> {
        let left = self.bytes.len() - self.at;
        if needed > left { Err(WireError::Short { field, needed, left }) } else { Ok(()) }
    }

    #[inline]
    pub(crate) fn take(&mut self, field: &'static str, size: usize) -> Decoded<&'a [u8]> {
        self.require(field, size)?;
        let start = self.at;
        self.at += size;
        Ok(&self.bytes[start..self.at])
    }

    #[inline]
    fn take_bytes(&mut self, field: &'static str, size: usize) -> Decoded<Bytes> {
        let start = self.at;
        let bytes = self.take(field, size)?;
        Ok(match self.shared {
            Some(shared) => shared.slice(start..self.at),
            None => Bytes::copy_from_slice(bytes),
        })
    }

    #[inline]
    pub(crate) fn take_string(&mut self, field: &'static str, size: usize) -> Decoded<StrBytes> {
        StrBytes::from_utf8(self.take_bytes(field, size)?)
            .or_else(|_| self.replaced_string(field, size))
    }

    /// The string of the last `size` bytes, which are not UTF-8. Like Kafka, a reader of requests
    /// replaces the invalid sequences, which makes the string up to three times as long.
    #[cold]
    pub(crate) fn replaced_string(
        &mut self,
        field: &'static str,
        size: usize,
    ) -> Decoded<StrBytes> {
        let text = String::from_utf8_lossy(&self.bytes[self.at - size..self.at]);
        self.replaced_bytes += text.len();
        if !self.is_untrusted
            || text.len() > STRING_BYTES_MAX
            || self.replaced_bytes > REPLACED_BYTES_MAX
        {
            return Err(not_utf8(field));
        }
        Ok(StrBytes::from_string(text.into_owned()))
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self, field: &'static str) -> Decoded<[u8; N]> {
        let mut out = [0; N];
        out.copy_from_slice(self.take(field, N)?);
        Ok(out)
    }

    pub(crate) fn i8(&mut self, field: &'static str) -> Decoded<i8> {
        self.array(field).map(i8::from_be_bytes)
    }

    pub(crate) fn i16(&mut self, field: &'static str) -> Decoded<i16> {
        self.array(field).map(i16::from_be_bytes)
    }

    pub(crate) fn i32(&mut self, field: &'static str) -> Decoded<i32> {
        self.array(field).map(i32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self, field: &'static str) -> Decoded<i64> {
        self.array(field).map(i64::from_be_bytes)
    }

    pub(crate) fn uuid(&mut self, field: &'static str) -> Decoded<Uuid> {
        self.array(field).map(Uuid::from_bytes)
    }

    /// Reads an unsigned varint of at most 32 bits.
    #[inline]
    pub fn uvarint(&mut self, field: &'static str) -> Decoded<u32> {
        match self.bytes.get(self.at) {
            Some(&byte @ ..0x80) => {
                self.at += 1;
                Ok(byte.into())
            }
            _ => self.long_uvarint(field),
        }
    }

    #[inline(never)]
    fn long_uvarint(&mut self, field: &'static str) -> Decoded<u32> {
        let mut value = 0_u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array(field)?;
            if shift == 28 && byte > 0x0f {
                break;
            }
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(WireError::Invalid { field, what: "varint exceeds 32 bits" })
    }

    /// A length or count; `None` is null. Non-flexible versions use 32 bits if `wide`, else 16.
    #[inline(always)]
    pub(crate) fn size(&mut self, field: &'static str, wide: bool) -> Decoded<Option<usize>> {
        let size = if self.flexible {
            i64::from(self.uvarint(field)?) - 1
        } else if wide {
            i64::from(self.i32(field)?)
        } else {
            i64::from(self.i16(field)?)
        };
        // Kafka reads any negative length as null.
        if size == -1 || size < 0 && self.is_untrusted {
            return Ok(None);
        }
        usize::try_from(size)
            .map(Some)
            .map_err(|_| WireError::Invalid { field, what: "negative length" })
    }

    #[inline]
    pub(crate) fn string_size(&mut self, field: &'static str) -> Decoded<Option<usize>> {
        let size = self.size(field, false)?;
        if self.is_untrusted && size > Some(STRING_BYTES_MAX) {
            return Err(WireError::Invalid { field, what: "string exceeds 32767 bytes" });
        }
        Ok(size)
    }

    /// The bytes that were read since the position `start`.
    pub(crate) fn since(&self, start: usize) -> &'a [u8] {
        &self.bytes[start..self.at]
    }

    pub(crate) fn skip_string(&mut self, field: &'static str) -> Decoded<()> {
        let size = self.string_size(field)?;
        self.take(field, size.unwrap_or(0)).map(drop)
    }

    pub(crate) fn nullable_str(&mut self, field: &'static str) -> Decoded<Option<&'a str>> {
        let Some(size) = self.string_size(field)? else { return Ok(None) };
        std::str::from_utf8(self.take(field, size)?).map(Some).map_err(|_| not_utf8(field))
    }

    /// Reads a string without copying it.
    pub fn str(&mut self, field: &'static str) -> Decoded<&'a str> {
        non_null(field, self.nullable_str(field)?)
    }

    #[inline]
    pub(crate) fn nullable_string(&mut self, field: &'static str) -> Decoded<Option<StrBytes>> {
        let Some(size) = self.string_size(field)? else { return Ok(None) };
        self.take_string(field, size).map(Some)
    }

    pub(crate) fn string(&mut self, field: &'static str) -> Decoded<StrBytes> {
        non_null(field, self.nullable_string(field)?)
    }

    #[inline]
    pub(crate) fn nullable_bytes(&mut self, field: &'static str) -> Decoded<Option<Bytes>> {
        let Some(size) = self.size(field, true)? else { return Ok(None) };
        self.take_bytes(field, size).map(Some)
    }

    /// The length of an array whose elements take at least `element_bytes` each.
    #[inline]
    pub(crate) fn count(&mut self, field: &'static str, element_bytes: usize) -> Decoded<usize> {
        non_null(field, self.nullable_count(field, element_bytes)?)
    }

    #[inline]
    pub(crate) fn nullable_count(
        &mut self,
        field: &'static str,
        element_bytes: usize,
    ) -> Decoded<Option<usize>> {
        let Some(count) = self.size(field, true)? else { return Ok(None) };
        self.require(field, count.saturating_mul(element_bytes))?;
        self.charge(field, count)?;
        Ok(Some(count))
    }

    pub(crate) fn elements(&self) -> usize {
        self.elements
    }

    /// Counts elements against the limit for untrusted input.
    #[inline]
    pub(crate) fn charge(&mut self, field: &'static str, count: usize) -> Decoded<()> {
        self.elements = self.elements.saturating_add(count);
        if self.is_untrusted && self.elements > ELEMENTS_MAX {
            return Err(WireError::Invalid { field, what: "too many elements in one message" });
        }
        Ok(())
    }

    /// Reads the tagged fields that end a structure in a flexible version. `known` either reads a
    /// tag's value and returns true, or returns false to skip the value.
    pub fn tags(
        &mut self,
        field: &'static str,
        mut known: impl FnMut(&mut Self, u32) -> Decoded<bool>,
    ) -> Decoded<()> {
        match if self.flexible { self.uvarint(field)? } else { 0 } {
            0 => Ok(()),
            count => self.tagged_values(field, count, &mut known),
        }
    }

    /// Not generic, so that the loop is compiled once and not for every structure.
    fn tagged_values(
        &mut self,
        field: &'static str,
        count: u32,
        known: &mut dyn FnMut(&mut Self, u32) -> Decoded<bool>,
    ) -> Decoded<()> {
        for _ in 0..count {
            let tag = self.uvarint(field)?;

            let size = usize::try_from(self.uvarint(field)?).unwrap_or(usize::MAX);
            self.require(field, size)?;
            let end = self.at + size;
            if !known(self, tag)? {
                self.unknown_tag.get_or_insert(tag);
                self.at = end;
            }
            if self.at != end {
                return Err(WireError::Invalid { field, what: "tagged field has the wrong size" });
            }
        }
        Ok(())
    }

    /// Skips the tagged fields that end a structure in a flexible version.
    #[inline]
    pub fn no_tags(&mut self, field: &'static str) -> Decoded<()> {
        self.tags(field, |_, _| Ok(false))
    }

    /// The first tag that was skipped.
    #[must_use]
    pub fn unknown_tag(&self) -> Option<u32> {
        self.unknown_tag
    }

    /// Checks that the whole input was read.
    pub fn end(&self) -> Decoded<()> {
        match self.bytes.len() - self.at {
            0 => Ok(()),
            left => Err(WireError::Trailing(left)),
        }
    }
}
