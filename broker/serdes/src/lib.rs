//! Avro, Protobuf and JSON Schema, without I/O: parsing, printing, compatibility, and conversion of
//! records to and from JSON. `docs/schema-formats.md` states the rules and the limits.
//!
//! Every function is bounded in time, memory and stack for any input. No schema causes a URL or a
//! file to be read.

mod avro;
mod field;
mod framing;
mod json;
mod json_schema;
mod protobuf;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use self::field::{AddedField, Field, FieldType};
pub use self::framing::{Guid, ID_HEADERS, SchemaId, prefix, split_id, split_prefix};

/// The maximum size of a new schema's text.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a schema together with its imports.
const PARSED_BYTES_MAX: usize = 8 << 20;
/// The maximum number of incompatibilities reported for one pair of schemas.
const INCOMPATIBILITIES_MAX: usize = 20;
/// A longer message loses its middle.
const MESSAGE_BYTES_MAX: usize = 1000;

/// A schema language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

impl Format {
    /// The registry's `schemaType` for this format.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// The format with this `schemaType`, in any case.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Avro, Self::Protobuf, Self::Json]
            .into_iter()
            .find(|format| format.name().eq_ignore_ascii_case(name))
    }

    /// A text with the same meaning that stock clients can read, if an earlier release has printed
    /// `stored` wrongly. Takes one pass over the text, and needs no references.
    pub fn repaired(self, stored: &str) -> Option<String> {
        if self == Self::Protobuf { protobuf::repaired(stored) } else { None }
    }
}

/// Where and why a schema or a record is invalid, as one line of bounded length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

impl Error {
    fn new(message: impl Into<String>) -> Self {
        Self(one_line(message.into()))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// Shortens a message that quotes user input, and replaces its control characters.
fn one_line(mut message: String) -> String {
    if message.len() > MESSAGE_BYTES_MAX {
        let boundary =
            |at: usize| (0..=at).rev().find(|&at| message.is_char_boundary(at)).unwrap_or(0);
        let kept = MESSAGE_BYTES_MAX / 2 - 4;
        let middle = boundary(kept)..boundary(message.len() - kept);
        message.replace_range(middle, "...");
    }
    message.replace(char::is_control, " ")
}

/// Escapes DEL and the C1 controls, which JSON allows in strings but terminals interpret.
fn escape_controls(json: String) -> String {
    let is_unsafe = |c: char| ('\x7f'..='\u{9f}').contains(&c);
    if !json.contains(is_unsafe) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unsafe(c) {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// A decoded key or value.
#[derive(Debug, Default)]
pub struct Datum {
    /// One line of JSON, in field order.
    pub json: String,
    /// Its type within the schema.
    pub root: Root,
    /// The first fields that the data has and the JSON lacks, because the schema does not declare
    /// them.
    pub dropped: BTreeSet<String>,
}

/// Which of a schema's types a record has.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Root {
    message: Option<prost_reflect::MessageDescriptor>,
    /// Whether it fits only the Avro schema of [`Schema::or_else`].
    is_fallback: bool,
}

/// A parsed schema with its references resolved.
#[derive(Debug)]
pub struct Schema {
    parsed: Parsed,
    text_bytes: usize,
}

#[derive(Debug)]
enum Parsed {
    Avro(Box<avro::Schema>),
    Protobuf(Box<protobuf::Schema>),
    Json(Box<json_schema::Schema>),
}

macro_rules! dispatch {
    ($schema:ident . $($call:tt)+) => {
        match &$schema.parsed {
            Parsed::Avro(schema) => schema.$($call)+,
            Parsed::Protobuf(schema) => schema.$($call)+,
            Parsed::Json(schema) => schema.$($call)+,
        }
    };
}

impl Schema {
    /// Parses `text`. `imports` holds the name and text of each transitive reference once,
    /// dependencies first.
    ///
    /// Parsing is lenient, because it also reads what other registries stored. See
    /// [`Self::validate`].
    pub fn parse(format: Format, text: &str, imports: &[(&str, &str)]) -> Result<Self, Error> {
        let bytes =
            text.len() + imports.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
        if bytes > PARSED_BYTES_MAX {
            return Err(Error::new(format!(
                "the schema and its references have {bytes} bytes; the limit is {PARSED_BYTES_MAX}"
            )));
        }
        let parsed = match format {
            Format::Avro => Parsed::Avro(Box::new(avro::Schema::parse(text, imports)?)),
            Format::Protobuf => Parsed::Protobuf(Box::new(protobuf::Schema::parse(text, imports)?)),
            Format::Json => Parsed::Json(Box::new(json_schema::Schema::parse(text, imports)?)),
        };
        Ok(Self { parsed, text_bytes: text.len() })
    }

    /// Applies the further checks that a new schema must pass.
    pub fn validate(&self) -> Result<(), Error> {
        if self.text_bytes > SCHEMA_BYTES_MAX {
            return Err(Error::new(format!(
                "the schema has {} bytes; the limit is {SCHEMA_BYTES_MAX}",
                self.text_bytes
            )));
        }
        dispatch!(self.validate())
    }

    /// As [`Self::validate`], but Avro may have wrong defaults, any namespaces and aliases, and any
    /// letters, and a Protobuf file may break rules of protoc that do not affect reading.
    pub fn validate_leniently(&self) -> Result<(), Error> {
        match &self.parsed {
            Parsed::Avro(avro) if self.text_bytes <= SCHEMA_BYTES_MAX => avro.validate_with(false),
            Parsed::Protobuf(it) if self.text_bytes <= SCHEMA_BYTES_MAX => it.validate_leniently(),
            _ => self.validate(),
        }
    }

    /// The schema's language.
    pub fn format(&self) -> Format {
        match self.parsed {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Protobuf(_) => Format::Protobuf,
            Parsed::Json(_) => Format::Json,
        }
    }

    /// The text to store and to compare. Parsing it with the same imports gives the same text
    /// again.
    pub fn canonical(&self) -> String {
        dispatch!(self.canonical())
    }

    /// The text for `normalize=true`, on which equivalent schemas agree.
    pub fn normalized(&self) -> String {
        dispatch!(self.normalized())
    }

    /// A text that is equal for all schemas with the same meaning, apart from their
    /// [message indexes](Self::has_indexes_of).
    pub fn identity(&self) -> String {
        self.protobuf().map_or_else(|| self.normalized(), protobuf::Schema::identity)
    }

    /// As [`Self::identity`], but equal whether a type is referenced, under any name, or defined in
    /// place. `None` for Protobuf, and if the references cannot be replaced within the limits.
    pub fn inlined_identity(&self) -> Option<String> {
        match &self.parsed {
            Parsed::Avro(avro) => avro.inlined(),
            Parsed::Json(json) => json.inlined(),
            Parsed::Protobuf(_) => None,
        }
    }

    /// The canonical or normalized text of a Protobuf schema as earlier releases printed it, if that
    /// may be another one.
    pub fn former_text(&self, is_normalized: bool) -> Option<&str> {
        self.protobuf()?.former_text(is_normalized)
    }

    /// Fails if a stock client cannot parse an option or a group in the Protobuf text that this schema
    /// was parsed from. Its canonical text may still be readable.
    pub fn check_readable(&self) -> Result<(), Error> {
        self.protobuf().map_or(Ok(()), protobuf::Schema::check_readable)
    }

    /// An Avro schema's canonical text with the definitions of its referenced types, unless that is
    /// nested too deeply.
    pub fn resolved(&self) -> Option<String> {
        if let Parsed::Avro(avro) = &self.parsed { avro.resolved() } else { None }
    }

    fn protobuf(&self) -> Option<&protobuf::Schema> {
        if let Parsed::Protobuf(schema) = &self.parsed { Some(schema) } else { None }
    }

    /// Whether the message indexes of a Protobuf payload can mean two messages that it fits, because
    /// serializers count the entries of maps in different ways.
    pub fn is_ambiguous(&self, payload: &[u8]) -> bool {
        self.protobuf().is_some_and(|it| it.is_ambiguous(payload))
    }

    /// Whether records name each Protobuf message by the same indexes under both schemas.
    pub fn has_indexes_of(&self, other: &Self) -> bool {
        let own = self.protobuf().map(protobuf::Schema::message_indexes);
        let other = other.protobuf().map(protobuf::Schema::message_indexes);
        let by_name = BTreeMap::from_iter(other.into_iter().flatten().map(|it| (&it.0, &it.1)));
        own.into_iter().flatten().all(|it| by_name.get(&it.0) == Some(&&it.1))
    }

    /// Makes message indexes count the entry of a `map<K, V>` where the map is declared, as they do
    /// for the texts that Kelda 0.3.0 has stored. Returns whether that changes an index.
    pub fn count_entries_in_place(&mut self) -> bool {
        let Parsed::Protobuf(schema) = &mut self.parsed else { return false };
        let before = schema.message_indexes().to_vec();
        schema.count_entries_in_place();
        before != schema.message_indexes()
    }

    /// Lets `other` decode the Avro records that do not fit this schema. It has the same text, with
    /// the references that other writers resolve it to.
    #[must_use]
    pub fn or_else(mut self, other: Self) -> Self {
        if let (Parsed::Avro(own), Parsed::Avro(other)) = (&mut self.parsed, other.parsed) {
            own.fallback = Some(other);
        }
        self
    }

    /// Whether the top-level record, object or one of the top-level messages has this field.
    pub fn has_field(&self, name: &str) -> bool {
        dispatch!(self.has_field(name))
    }

    /// The text on several lines, for people and diffs.
    pub fn pretty(&self) -> String {
        dispatch!(self.pretty())
    }

    /// A Protobuf schema's `FileDescriptorProto` in base64.
    pub fn serialized(&self) -> Option<String> {
        match &self.parsed {
            Parsed::Protobuf(schema) => schema.serialized(),
            Parsed::Avro(_) | Parsed::Json(_) => None,
        }
    }

    /// Why this schema cannot read data written with `writer`, as `RULE at PATH: explanation`.
    /// Empty if it can.
    pub fn incompatibilities(&self, writer: &Self) -> Vec<String> {
        let found = match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.incompatibilities(writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => {
                reader.incompatibilities(writer)
            }
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.incompatibilities(writer),
            _ => vec![format!(
                "SCHEMA_TYPE_CHANGED at /: the reader is {} and the writer is {}",
                self.format().name(),
                writer.format().name()
            )],
        };
        found.into_iter().take(INCOMPATIBILITIES_MAX).map(one_line).collect()
    }

    /// Whether Confluent's registry accepts this reader for `writer` despite
    /// [`Self::incompatibilities`]. `is_lenient` stands for its `compatibilityPolicy=LENIENT`.
    pub fn tolerates(&self, writer: &Self, is_lenient: bool) -> bool {
        match (&self.parsed, &writer.parsed) {
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => reader.tolerates(writer),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.tolerates(writer, is_lenient),
            _ => false,
        }
    }

    /// Converts the bytes after the [`prefix`] to one line of JSON, in field order.
    pub fn decode(&self, payload: &[u8]) -> Result<String, Error> {
        self.decode_within(payload, usize::MAX).map(|it| it.json)
    }

    /// As [`Self::decode`], but fails early for a record of more than `bytes_max`, encoded or as JSON.
    pub fn decode_within(&self, payload: &[u8], bytes_max: usize) -> Result<Datum, Error> {
        let too_large = || Error::new(format!("the record exceeds the limit of {bytes_max} bytes"));
        if payload.len() > bytes_max {
            return Err(too_large());
        }
        let datum = match &self.parsed {
            Parsed::Avro(avro) => avro.decode_within(payload, bytes_max)?,
            Parsed::Protobuf(it) => it.decode_within(payload, bytes_max)?,
            Parsed::Json(json) => Datum { json: json.decode(payload)?, ..Datum::default() },
        };
        Ok(Datum { json: escape_controls(datum.json), ..datum })
    }

    /// The field at a path of names, in the JSON of the records that have this root. An Avro
    /// `reader` supplies the defaults of the fields that this schema lacks.
    pub fn field(&self, root: &Root, path: &[&str], reader: Option<&Self>) -> Field {
        match (&self.parsed, &root.message) {
            (Parsed::Avro(avro), _) => {
                let writer = avro.fallback.as_ref().filter(|_| root.is_fallback).unwrap_or(avro);
                match reader.map(|it| &it.parsed) {
                    Some(Parsed::Avro(reader)) => writer.field_for(reader, path),
                    _ => writer.field(path),
                }
            }
            (Parsed::Json(json), _) => json.field(path),
            (Parsed::Protobuf(it), Some(message)) => it.field(message, path),
            (Parsed::Protobuf(_), None) => Field::default(),
        }
    }

    /// Converts JSON to the bytes after the [`prefix`]. `message` names a Protobuf message, by
    /// default the first.
    pub fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, Error> {
        dispatch!(self.encode(json, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_holds_the_magic_byte_and_the_id() {
        assert_eq!(prefix(258), [0, 0, 0, 1, 2]);
        assert_eq!(split_prefix(&[0, 0, 0, 1, 2, 9]), Some((258, &[9][..])));
        assert_eq!(split_prefix(&[1, 0, 0, 1, 2, 9]), None);
        assert_eq!(split_prefix(&[0, 0, 0, 1]), None);
    }

    #[test]
    fn an_error_is_one_short_line_that_keeps_both_ends() {
        let message = Error::new(format!("where\n{}\x1bwhy", "€".repeat(5000))).to_string();
        assert!(
            message.len() <= MESSAGE_BYTES_MAX
                && message.starts_with("where €")
                && message.ends_with("€ why")
        );
    }

    #[test]
    fn decoded_json_has_no_control_characters() {
        let schema = Schema::parse(Format::Avro, "\"bytes\"", &[]).unwrap();
        assert_eq!(schema.decode(b"\x1b\x9b\xe9").unwrap(), r#""\u001b\u009bé""#);
    }

    #[test]
    fn unknown_fields_are_named_at_every_level() {
        let text = "syntax = 'proto3'; package p; import 'google/protobuf/any.proto';
            message M { M m = 1; map<int32, int32> e = 2; google.protobuf.Any a = 3; int32 n = 4; }";
        let schema = Schema::parse(Format::Protobuf, text, &[]).unwrap();
        for (payload, expected) in [
            (&b"\0\x20\x01"[..], None),
            (b"\0\x48\x01", Some("field 9 of p.M")),
            (b"\0\x0a\x02\x40\x01", Some("field 8 of p.M")),
            (b"\0\x12\x02\x18\x01", Some("field 3 of p.M.EEntry")),
            (b"\0\x1a\x0a\x0a\x04/p.M\x12\x02\x38\x01", Some("field 7 of p.M")),
        ] {
            let dropped = schema.decode_within(payload, usize::MAX).unwrap().dropped;
            assert!(dropped.iter().eq(expected), "{dropped:?}");
        }
    }

    #[test]
    fn size_limits_apply_to_new_schemas_and_to_imports() {
        let text = format!("\"int\"{}", " ".repeat(SCHEMA_BYTES_MAX));
        assert!(Schema::parse(Format::Avro, &text, &[]).unwrap().validate().is_err());
        assert!(Schema::parse(Format::Avro, &text, &[("a", text.as_str()); 7]).is_err());
    }

    #[test]
    fn different_formats_are_incompatible() {
        let [avro, json] = [Format::Avro, Format::Json]
            .map(|f| Schema::parse(f, r#"{"type":"string"}"#, &[]).unwrap());
        let found = std::thread::scope(|scope| {
            scope.spawn(|| avro.incompatibilities(&json)).join().unwrap()
        });
        assert_eq!(found, ["SCHEMA_TYPE_CHANGED at /: the reader is AVRO and the writer is JSON"]);
    }

    #[test]
    fn a_record_that_expands_fails_at_the_given_limit() {
        let proto = r#"syntax = "proto3"; message M { repeated M m = 1; }"#;
        for (format, text, payload) in [
            (Format::Avro, r#"{"type":"array","items":"null"}"#, vec![0xd0, 0x0f, 0]),
            (Format::Protobuf, proto, [vec![0], [10, 0].repeat(1_000)].concat()),
        ] {
            let schema = Schema::parse(format, text, &[]).unwrap();
            assert_eq!(
                schema.decode_within(&payload, 1 << 20).unwrap().json,
                schema.decode(&payload).unwrap()
            );
            assert!(
                schema.decode_within(&payload, 2_500).unwrap_err().to_string().contains("exceeds")
            );
        }
    }
}
