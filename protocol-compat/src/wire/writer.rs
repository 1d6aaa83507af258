//! Writing of fields.

use bytes::{BufMut, Bytes, BytesMut};

use super::{EncodeError, Encoded, Field, STRING_BYTES_MAX};

/// Appends fields to a buffer.
#[derive(Debug)]
pub struct Writer<'a> {
    pub(crate) out: &'a mut BytesMut,
    /// The version that selects the fields of declared structures.
    pub version: i16,
    /// Whether lengths are varints and structures end with tagged fields (KIP-482).
    pub flexible: bool,
}

/// Encodes a record or message whose lengths are known to fit their length fields.
///
/// # Panics
/// If a single field exceeds 2 GiB, which no request frame can carry.
pub fn encode(
    version: i16,
    flexible: bool,
    write: impl FnOnce(&mut Writer<'_>) -> Encoded,
) -> Bytes {
    let mut out = BytesMut::with_capacity(64);
    write(&mut Writer { out: &mut out, version, flexible }).expect("no field exceeds 2 GiB");
    out.freeze()
}

/// Appends a 32-bit length followed by the output of `write`. An error leaves `out` unchanged.
pub(crate) fn length_prefixed<E>(
    out: &mut BytesMut,
    too_large: impl FnOnce(usize) -> E,
    write: impl FnOnce(&mut BytesMut) -> Result<(), E>,
) -> Result<(), E> {
    let start = out.len();
    out.put_i32(0);
    let length = write(out).and_then(|()| {
        let size = out.len() - start - 4;
        i32::try_from(size).map_err(|_| too_large(size))
    });
    let length = length.inspect_err(|_| out.truncate(start))?;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

impl<'a> Writer<'a> {
    /// A writer for hand-written codecs, which select the fields of a version themselves.
    pub(crate) fn new(out: &'a mut BytesMut, flexible: bool) -> Self {
        Self { out, version: 0, flexible }
    }

    /// Writes a value.
    pub fn put<T: Field>(&mut self, value: &T) -> Encoded {
        value.write(self)
    }

    /// Writes an unsigned varint.
    #[inline]
    pub fn uvarint(&mut self, value: u32) {
        if value < 0x80 {
            self.out.extend_from_slice(&[value as u8])
        } else {
            self.long_uvarint(value)
        }
    }

    #[inline(never)]
    fn long_uvarint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.out.put_u8((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        self.out.put_u8(value as u8);
    }

    /// The count of an array; `None` is null.
    pub(crate) fn count(&mut self, count: Option<usize>) -> Encoded {
        let Some(count) = count else {
            if self.flexible {
                self.out.put_u8(0);
            } else {
                self.out.put_i32(-1);
            }
            return Ok(());
        };
        let count = i32::try_from(count).map_err(|_| EncodeError::TooLarge(count))?;
        if self.flexible {
            self.uvarint(count.cast_unsigned() + 1);
        } else {
            self.out.put_i32(count);
        }
        Ok(())
    }

    pub(crate) fn string(&mut self, text: Option<&str>) -> Encoded {
        let Some(text) = text else {
            if self.flexible {
                self.out.put_u8(0);
            } else {
                self.out.put_i16(-1);
            }
            return Ok(());
        };
        let size = i16::try_from(text.len()).map_err(|_| EncodeError::TextTooLong(text.len()))?;
        if self.flexible {
            self.uvarint(u32::from(size.cast_unsigned()) + 1);
        } else {
            self.out.put_i16(size);
        }
        self.out.put_slice(text.as_bytes());
        Ok(())
    }

    /// The number of tagged fields that follow.
    #[inline]
    pub fn tag_count(&mut self, count: u32) {
        if self.flexible {
            self.uvarint(count);
        }
    }

    /// A tagged field whose value is a struct of fixed size, its own empty tags included.
    pub(crate) fn tag(&mut self, tag: u32, size: u32) {
        self.uvarint(tag);
        self.uvarint(size);
    }

    /// Writes a tagged field whose size is not known in advance.
    pub fn tagged(&mut self, tag: u32, write: impl FnOnce(&mut Self) -> Encoded) -> Encoded {
        self.uvarint(tag);
        let start = self.out.len();
        write(self)?;
        let size = self.out.len() - start;
        self.uvarint(u32::try_from(size).map_err(|_| EncodeError::TooLarge(size))?);
        // Moves the size in front of the value.
        self.out[start..].rotate_left(size);
        Ok(())
    }

    pub(super) fn bytes(&mut self, bytes: Option<&[u8]>) -> Encoded {
        self.count(bytes.map(<[u8]>::len))?;
        self.out.put_slice(bytes.unwrap_or_default());
        Ok(())
    }

    /// Writes a string of a stored record, where encoding must not fail: flexible versions take any
    /// length, and other versions truncate the string to 32767 bytes.
    pub fn stored_string(&mut self, text: Option<&str>) -> Encoded {
        if self.flexible {
            return self.bytes(text.map(str::as_bytes));
        }
        self.string(text.map(|text| &text[..text.floor_char_boundary(STRING_BYTES_MAX)]))
    }
}
