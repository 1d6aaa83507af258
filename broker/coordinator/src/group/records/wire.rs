//! Fields of coordinator records as Kafka's message format has them: plain ones, and from a record's flexible version on
//! compact ones with tags behind each structure.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use protocol_compat::ids::{TopicId, Uuid};

use crate::shard::ReplayError;

/// What cannot be read.
pub(crate) fn bad(what: &str) -> ReplayError {
    ReplayError { what: what.to_owned() }
}

type Read<T> = Result<T, ReplayError>;

/// Reads a key or a value from its start. Allocates only for bytes that are there.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    /// Whether lengths are compact and tags follow.
    pub(crate) flexible: bool,
}

impl<'a> Reader<'a> {
    /// A key: never flexible.
    pub(crate) fn key(bytes: &'a [u8]) -> Self {
        Self { bytes, flexible: false }
    }

    /// A value of one of the versions up to `newest`, flexible from `flexible_since` on; gives its version, too.
    pub(crate) fn value(
        bytes: &'a [u8],
        what: &str,
        newest: i16,
        flexible_since: i16,
    ) -> Read<(Self, i16)> {
        let mut reader = Self { bytes, flexible: false };
        let version = reader.i16()?;
        if !(0..=newest).contains(&version) {
            return Err(bad(&format!("{what} of version {version}")));
        }
        reader.flexible = version >= flexible_since;
        Ok((reader, version))
    }

    fn take(&mut self, size: usize) -> Read<&'a [u8]> {
        let (head, rest) =
            self.bytes.split_at_checked(size).ok_or_else(|| bad("a record that is cut off"))?;
        self.bytes = rest;
        Ok(head)
    }

    /// The bytes of a tagged field that is a structure.
    pub(crate) fn structure(bytes: &'a [u8]) -> Self {
        Self { bytes, flexible: true }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        let mut out = [0; N];
        out.copy_from_slice(self.take(N)?);
        Ok(out)
    }

    pub(crate) fn i8(&mut self) -> Read<i8> {
        self.array().map(i8::from_be_bytes)
    }

    pub(crate) fn i16(&mut self) -> Read<i16> {
        self.array().map(i16::from_be_bytes)
    }

    pub(crate) fn i32(&mut self) -> Read<i32> {
        self.array().map(i32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Read<i64> {
        self.array().map(i64::from_be_bytes)
    }

    fn uvarint(&mut self) -> Read<u32> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            value |= u32::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(bad("a varint without an end"))
    }

    fn size(&mut self, wide: bool) -> Read<Option<usize>> {
        let size = match (self.flexible, wide) {
            (true, _) => i64::from(self.uvarint()?) - 1,
            (false, true) => i64::from(self.i32()?),
            (false, false) => i64::from(self.i16()?),
        };
        if size == -1 {
            return Ok(None);
        }
        usize::try_from(size).map(Some).map_err(|_| bad("a negative length"))
    }

    fn nullable_str(&mut self) -> Read<Option<&'a str>> {
        let Some(size) = self.size(false)? else { return Ok(None) };
        let text = std::str::from_utf8(self.take(size)?).map_err(|_| bad("text is not UTF-8"))?;
        Ok(Some(text))
    }

    /// A text where it stands.
    pub(crate) fn str(&mut self) -> Read<&'a str> {
        self.nullable_str()?.ok_or_else(|| bad("null where text must be"))
    }

    pub(crate) fn nullable_string(&mut self) -> Read<Option<Arc<str>>> {
        Ok(self.nullable_str()?.map(Arc::from))
    }

    pub(crate) fn string(&mut self) -> Read<Arc<str>> {
        self.str().map(Arc::from)
    }

    pub(crate) fn bytes(&mut self) -> Read<Bytes> {
        let size = self.size(true)?.unwrap_or(0);
        self.take(size).map(Bytes::copy_from_slice)
    }

    /// A list; null is empty.
    pub(crate) fn list<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Read<T>,
    ) -> Read<Vec<T>> {
        let count = self.size(true)?.unwrap_or(0);
        let mut list = Vec::new();
        for _ in 0..count {
            list.push(element(self)?);
        }
        Ok(list)
    }

    /// The tagged fields behind a structure.
    pub(crate) fn tags(&mut self, mut known: impl FnMut(u32, &[u8]) -> Read<()>) -> Read<()> {
        if !self.flexible {
            return Ok(());
        }
        for _ in 0..self.uvarint()? {
            let tag = self.uvarint()?;
            let size = usize::try_from(self.uvarint()?).unwrap_or(usize::MAX);
            known(tag, self.take(size)?)?;
        }
        Ok(())
    }
}

/// An id in a tagged field.
pub(crate) fn tagged_topic_id(bytes: &[u8]) -> Read<Option<TopicId>> {
    let id = <[u8; 16]>::try_from(bytes).map_err(|_| bad("an id of another length"))?;
    let id = Uuid::from_bytes(id);
    Ok((!id.is_nil()).then_some(TopicId(id)))
}

/// Writes a key or a value.
#[derive(Debug)]
pub(crate) struct Writer {
    out: Vec<u8>,
    flexible: bool,
}

impl Writer {
    /// A key of this type.
    pub(crate) fn key(kind: i16) -> Self {
        let mut writer = Self { out: Vec::with_capacity(64), flexible: false };
        writer.i16(kind);
        writer
    }

    /// A value of this version.
    pub(crate) fn value(version: i16, flexible: bool) -> Self {
        let mut writer = Self { out: Vec::with_capacity(64), flexible };
        writer.i16(version);
        writer
    }

    /// The bytes of a tagged field that is a structure.
    pub(crate) fn structure() -> Self {
        Self { out: Vec::new(), flexible: true }
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.out.put_slice(bytes);
    }

    pub(crate) fn i8(&mut self, value: i8) {
        self.out.put_i8(value);
    }

    pub(crate) fn finish(self) -> Bytes {
        self.out.into()
    }

    pub(crate) fn i16(&mut self, value: i16) {
        self.out.put_i16(value);
    }

    pub(crate) fn i32(&mut self, value: i32) {
        self.out.put_i32(value);
    }

    pub(crate) fn i64(&mut self, value: i64) {
        self.out.put_i64(value);
    }

    fn uvarint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.out.push(value.to_be_bytes()[3] | 0x80);
            value >>= 7;
        }
        self.out.push(value.to_be_bytes()[3]);
    }

    fn size(&mut self, size: Option<usize>, wide: bool) {
        // What is written came in frames, whose lengths fit.
        let size = size.map_or(-1, |size| i32::try_from(size).unwrap_or(i32::MAX));
        match (self.flexible, wide) {
            (true, _) => self.uvarint(size.wrapping_add(1).cast_unsigned()),
            (false, true) => self.i32(size),
            (false, false) => self.i16(i16::try_from(size).unwrap_or(i16::MAX)),
        }
    }

    pub(crate) fn string(&mut self, text: Option<&str>) {
        // A length of 15 bits: a longer text is cut rather than written wrongly.
        let max = if self.flexible { usize::MAX } else { 0x7fff };
        let text = text.map(|text| &text[..text.floor_char_boundary(max)]);
        self.size(text.map(str::len), false);
        self.out.put_slice(text.unwrap_or_default().as_bytes());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.size(Some(bytes.len()), true);
        self.out.put_slice(bytes);
    }

    /// A list that is null.
    pub(crate) fn null_list(&mut self) {
        self.size(None, true);
    }

    pub(crate) fn list<T>(
        &mut self,
        list: impl ExactSizeIterator<Item = T>,
        mut element: impl FnMut(&mut Self, T),
    ) {
        self.size(Some(list.len()), true);
        for item in list {
            element(self, item);
        }
    }

    /// The end of a structure: its tagged fields, in the order of their tags.
    pub(crate) fn tags(&mut self, fields: &[(u32, &[u8])]) {
        if !self.flexible {
            return;
        }
        self.uvarint(u32::try_from(fields.len()).unwrap_or(0));
        for (tag, bytes) in fields {
            self.uvarint(*tag);
            self.uvarint(u32::try_from(bytes.len()).unwrap_or(0));
            self.out.put_slice(bytes);
        }
    }
}
