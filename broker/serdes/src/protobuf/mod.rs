//! Protobuf schemas: `.proto` text or a base64 `FileDescriptorProto`, in proto2 or proto3.
//!
//! protox parses text, and prost-reflect resolves names and reads the wire format. Both trust their
//! input, so `text`, `check` and `budget` bound the input first.

mod budget;
mod builtin;
mod check;
mod compatibility;
mod decode;
mod descriptor;
mod encode;
mod indexes;
mod link;
mod options;
mod print;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
mod text;
mod tree;

use prost_reflect::prost_types::FileDescriptorProto;

use self::link::Types;
use self::print::Form;
use crate::{Error, SCHEMA_BYTES_MAX};

#[derive(Debug)]
pub(crate) struct Schema {
    /// The declarations, with fully qualified type names and uninterpreted options.
    file: FileDescriptorProto,
    types: Types,
    canonical: String,
    normalized: String,
    is_blank: bool,
}

impl Schema {
    pub(crate) fn parse(text: &str, imports: &[(&str, &str)]) -> Result<Self, Error> {
        let (file, types) = link::link(text, imports)?;
        let canonical = print::print(&file, &types, Form::Canonical)?;
        if descriptor::is_base64(text) {
            // The registry stores text, so a descriptor is valid only if its text is.
            return Self::parse(&canonical, imports)
                .map_err(|error| Error::new(format!("in the descriptor as text: {error}")));
        }
        let normalized = print::print(&file, &types, Form::Normalized)?;
        Ok(Self { file, types, canonical, normalized, is_blank: text.trim().is_empty() })
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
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
        text::prepare(&self.normalized)?;
        check::language_rules(&self.file, &self.types.pool)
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
        descriptor::write(&self.file, &self.types).ok()
    }

    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<String> {
        compatibility::incompatibilities(self, writer)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Error> {
        match indexes::read(self, payload) {
            Ok((message, bytes)) => decode::to_json(&self.types, &message, bytes),
            // KafkaJS's serializer omits the indexes and writes the first message.
            Err(error) => indexes::write(self, None)
                .ok()
                .filter(|(first, _)| decode::has_only_known_fields(first, payload))
                .and_then(|(first, _)| decode::to_json(&self.types, &first, payload).ok())
                .ok_or(error),
        }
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
