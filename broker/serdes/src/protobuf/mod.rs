//! Protobuf schemas: `.proto` text or a base64 `FileDescriptorProto`, in proto2 or proto3.
//!
//! protox parses text, and prost-reflect resolves names and reads the wire format. Both trust their
//! input, so `text`, `check` and `budget` bound the input first.

mod aggregate;
mod budget;
mod builtin;
mod check;
mod compatibility;
mod conventional;
mod decode;
mod descriptor;
mod encode;
mod field;
mod indexes;
mod link;
mod options;
mod print;
#[cfg(test)]
mod properties;
mod repair;
#[cfg(test)]
mod spelling_tests;
#[cfg(test)]
mod tests;
mod text;
mod tree;

use std::collections::HashSet;
use std::sync::OnceLock;

use prost_reflect::prost_types::FileDescriptorProto;

pub(crate) use self::field::WellKnown;
use self::indexes::{Counting, Table};
use self::link::{Types, WrittenNames};
use self::options::{Notes, Spelling};
use self::print::Form;
pub(crate) use self::repair::repaired;
use crate::{Datum, Error, SCHEMA_BYTES_MAX};

#[derive(Debug)]
pub(crate) struct Schema {
    /// The declarations, with fully qualified type names and uninterpreted options.
    file: FileDescriptorProto,
    types: Types,
    written: WrittenNames,
    counting: Counting,
    table: OnceLock<Table>,
    canonical: String,
    normalized: String,
    /// The canonical and the normalized text of earlier releases, if those may be different.
    former: Option<[String; 2]>,
    notes: Notes,
    is_blank: bool,
}

impl Schema {
    pub(crate) fn parse(text: &str, imports: &[(&str, &str)]) -> Result<Self, Error> {
        let (file, types, written) = link::link(text, imports)?;
        let is_descriptor = descriptor::is_base64(text);
        let print = |form, spelling| {
            print::print((&file, &written), &types, (form, spelling), is_descriptor)
        };
        let (canonical, notes) = print(Form::Canonical, Spelling::Current)?;
        let (normalized, _) = print(Form::Normalized, Spelling::Current)?;
        let former = |form| Some(print(form, Spelling::Former).ok()?.0);
        let former = notes
            .is_respelled
            .then(|| Some([former(Form::Canonical)?, former(Form::Normalized)?]))
            .flatten();
        if is_descriptor {
            // The registry stores text, so a descriptor is valid only if its text is.
            let parsed = Self::parse(&canonical, imports)
                .map_err(|error| Error::new(format!("in the descriptor as text: {error}")))?;
            return Ok(Self { normalized, former, ..parsed });
        }
        let (counting, table, is_blank) = (Counting::Text, OnceLock::new(), text.trim().is_empty());
        Ok(Self {
            file,
            types,
            written,
            counting,
            table,
            canonical,
            normalized,
            former,
            notes,
            is_blank,
        })
    }

    /// Only a text with qualified names can be one that was printed from a descriptor.
    pub(crate) fn count_entries_in_place(&mut self) {
        // protox itself names the messages that maps and groups declare.
        let all = tree::messages(&self.file).into_iter();
        let implicit = all.flat_map(|(_, it)| {
            let is_implicit =
                tree::implicit_messages(&it.nested_type, it.field.iter().chain(&it.extension));
            it.nested_type.iter().zip(is_implicit).filter(|it| it.1).map(|it| it.0.name())
        });
        let implicit: HashSet<_> = implicit.collect();
        let is_qualified = |it: &String| it.starts_with('.') || implicit.contains(&**it);
        if self.types.exported.is_none() && self.written.iter().flatten().all(is_qualified) {
            (self.counting, self.table) = (Counting::InPlace, OnceLock::new());
        }
    }

    /// The file whose messages records name. Java's serializers look through a wrapper.
    fn indexed_file(&self) -> &FileDescriptorProto {
        self.types.exported.as_ref().unwrap_or(&self.file)
    }

    fn table(&self) -> &Table {
        self.table.get_or_init(|| self.counting.messages(self.indexed_file()))
    }

    pub(crate) fn message_indexes(&self) -> &[(String, Vec<usize>)] {
        self.table()
    }

    pub(crate) fn identity(&self) -> String {
        let form = (Form::Identity, Spelling::Current);
        let printed = print::print((&self.file, &self.written), &self.types, form, false);
        printed.map_or_else(|_| self.normalized(), |it| it.0)
    }

    pub(crate) fn former_text(&self, is_normalized: bool) -> Option<&str> {
        Some(&self.former.as_ref()?[usize::from(is_normalized)])
    }

    pub(crate) fn check_readable(&self) -> Result<(), Error> {
        let Notes { unreadable, miswritten, .. } = &self.notes;
        unreadable.as_ref().or(miswritten.as_ref()).cloned().map_or(Ok(()), Err)
    }

    pub(crate) fn has_field(&self, name: &str) -> bool {
        self.indexed_file().message_type.iter().flat_map(|it| &it.field).any(|it| it.name() == name)
    }

    pub(crate) fn tolerates(&self, writer: &Self) -> bool {
        conventional::tolerates(self, writer)
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.validate_leniently()?;
        check::language_rules(&self.file, &self.types.pool)
    }

    pub(crate) fn validate_leniently(&self) -> Result<(), Error> {
        self.validate_size()?;
        self.notes.unreadable.clone().map_or(Ok(()), Err)
    }

    fn validate_size(&self) -> Result<(), Error> {
        if self.is_blank {
            return Err(Error::new("the schema is empty"));
        }
        let bytes = self.canonical.len().max(self.normalized.len());
        if bytes > SCHEMA_BYTES_MAX {
            return Err(Error::new(format!(
                "the formatted schema has {bytes} bytes; the limit is {SCHEMA_BYTES_MAX}"
            )));
        }
        // Formatting can take a text that was close to a limit beyond that limit.
        text::prepare(&self.canonical)?;
        text::prepare(&self.normalized).map(drop)
    }

    pub(crate) fn canonical(&self) -> String {
        self.canonical.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        self.normalized.clone()
    }

    pub(crate) fn pretty(&self) -> String {
        self.canonical()
    }

    pub(crate) fn serialized(&self) -> Option<String> {
        descriptor::write(&self.file, &self.types, self.counting).ok()
    }

    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<String> {
        compatibility::incompatibilities(self, writer)
    }

    #[cfg(test)]
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Error> {
        self.decode_within(payload, usize::MAX).map(|it| it.json)
    }

    pub(crate) fn decode_within(&self, payload: &[u8], bytes_max: usize) -> Result<Datum, Error> {
        match indexes::read(self, payload) {
            Ok(named) => decode::to_json(&self.types, &named.message, named.bytes, bytes_max),
            // KafkaJS's serializer omits the indexes and writes the first message.
            Err(error) => indexes::write(self, None)
                .ok()
                .filter(|(first, _)| decode::has_only_known_fields(first, payload))
                .and_then(|(first, _)| {
                    decode::to_json(&self.types, &first, payload, bytes_max).ok()
                })
                .ok_or(error),
        }
    }

    pub(crate) fn is_ambiguous(&self, payload: &[u8]) -> bool {
        indexes::read(self, payload).is_ok_and(|it| it.is_ambiguous)
    }

    pub(crate) fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, Error> {
        let (message, mut payload) = indexes::write(self, message)?;
        payload.extend(encode::from_json(&self.types, &message, json)?);
        Ok(payload)
    }
}

fn error_at(place: &str, reason: impl std::fmt::Display) -> Error {
    Error::new(format!("{place}: {reason}"))
}
