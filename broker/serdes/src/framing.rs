//! How a serialized key or value names its schema.

use std::fmt;

use uuid::Uuid;
use uuid::fmt::Hyphenated;

/// The record headers with the schema id of the key and of the value. Such a header holds what
/// would otherwise precede the data, so the two can be joined.
pub const ID_HEADERS: [&str; 2] = ["__key_schema_id", "__value_schema_id"];

/// Identifies a schema in every registry: the MD5 digest of its content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Guid([u8; 16]);

impl Guid {
    /// The GUID with these bytes.
    pub fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Reads the form of a UUID.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse::<Hyphenated>().ok().map(|it| Self(it.into_uuid().into_bytes()))
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Uuid::from_bytes(self.0).hyphenated().fmt(f)
    }
}

/// What follows the magic byte.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum SchemaId {
    /// An id within one context.
    Number(i32),
    /// A GUID.
    Guid(Guid),
}

/// As [`split_prefix`], but also for the magic byte 1 with a GUID.
pub fn split_id(data: &[u8]) -> Option<(SchemaId, &[u8])> {
    match data.strip_prefix(&[1]).and_then(<[u8]>::split_first_chunk) {
        Some((guid, payload)) => Some((SchemaId::Guid(Guid(*guid)), payload)),
        None => split_prefix(data).map(|(id, payload)| (SchemaId::Number(id), payload)),
    }
}

/// Splits a serialized key or value into its schema id and its payload, if it starts with a
/// [`prefix`].
pub fn split_prefix(data: &[u8]) -> Option<(i32, &[u8])> {
    let (id, payload) = data.strip_prefix(&[0])?.split_first_chunk()?;
    Some((i32::from_be_bytes(*id), payload))
}

/// The start of a serialized key or value: the magic byte 0 and the schema id.
pub fn prefix(id: i32) -> [u8; 5] {
    let mut prefix = [0; 5];
    prefix[1..].copy_from_slice(&id.to_be_bytes());
    prefix
}
