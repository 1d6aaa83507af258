//! The JSON keys and values of `_schemas`, in the format of Confluent's registry.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

/// Other registries ignore NOOP records. One with this subject in a context holds an [`IdCounter`].
pub(crate) const ID_COUNTER: &str = "__kelda_ids";

/// A key, and a value or `None` for a tombstone.
pub(crate) type Record = (Vec<u8>, Option<Vec<u8>>);
pub(crate) type Object = Map<String, Value>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum KeyType {
    Schema,
    Config,
    Mode,
    DeleteSubject,
    ClearSubject,
    Noop,
    #[serde(other)]
    Other,
}

/// Compaction compares bytes, so the order of these fields is part of the format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) keytype: KeyType,
    pub(crate) subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<i32>,
    #[serde(skip_deserializing)]
    magic: u8,
    /// Redpanda ignores a value unless this is its offset.
    #[serde(skip_serializing)]
    pub(crate) seq: Option<i64>,
}

impl Key {
    /// The empty subject stands for the global config or mode.
    pub(crate) fn bytes(keytype: KeyType, subject: &str, version: Option<i32>) -> Vec<u8> {
        let subject = (!subject.is_empty()).then(|| subject.to_owned());
        let magic = u8::from(keytype == KeyType::Schema);
        to_json(&Self { keytype, subject, version, magic, seq: None })
    }

    /// The bytes that this registry writes for the same key.
    pub(crate) fn canonical(&self) -> Vec<u8> {
        Self::bytes(self.keytype, self.subject.as_deref().unwrap_or_default(), self.version)
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    pub(crate) subject: String,
    #[serde(deserialize_with = "number")]
    pub(crate) version: i32,
}

/// A number that may be quoted.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Number(#[serde(deserialize_with = "number")] pub(crate) i32);

fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
    struct Digits;
    impl Visitor<'_> for Digits {
        type Value = i32;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a 32-bit integer")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<i32, E> {
            text.parse().map_err(|_| E::custom("expected a 32-bit integer"))
        }

        fn visit_i64<E: de::Error>(self, number: i64) -> Result<i32, E> {
            number.try_into().map_err(E::custom)
        }

        fn visit_u64<E: de::Error>(self, number: u64) -> Result<i32, E> {
            number.try_into().map_err(E::custom)
        }
    }
    deserializer.deserialize_any(Digits)
}

/// The value of a SCHEMA record. Responses have the same fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaValue<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) guid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schema_type: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) references: Option<Cow<'a, [Reference]>>,
    pub(crate) schema: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ts: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) deleted: Option<bool>,
    #[serde(flatten)]
    pub(crate) rest: Object,
}

/// Keeps a context's ids from going back.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub(crate) struct IdCounter {
    /// No id up to this one may be issued.
    pub(crate) highest: i64,
    /// How many of the ids to skip after losses `highest` already includes.
    pub(crate) skipped: i64,
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    append_json(Vec::with_capacity(128), value)
}

pub(crate) fn append_json(mut buffer: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    // Only a map with other keys than strings can fail.
    let _ = serde_json::to_writer(&mut buffer, value);
    buffer
}

/// An object as text, which takes a fraction of the memory.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Packed(Box<[u8]>);

impl Packed {
    /// Drops the fields that are null.
    pub(crate) fn new(mut object: Object) -> Self {
        object.retain(|_, value| !value.is_null());
        if object.is_empty() { Self::default() } else { Self(to_json(&object).into()) }
    }

    pub(crate) fn unpack(&self) -> Object {
        if self.0.is_empty() {
            return Object::new();
        }
        serde_json::from_slice(&self.0).unwrap_or_default()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.0.len()
    }
}
