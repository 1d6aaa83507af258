//! Parses a line that `kelda consume --json` printed.

use std::collections::BTreeMap;

use kelda_client::producer::{Header, Line};
use kelda_serdes::{ID_HEADERS, split_prefix};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::encode::Encoder;
use crate::encoding::{Encoding, message_indexes};

/// Fields that only describe the source of a record. kcat prints `broker`.
const IGNORED: &str = "topic offset tstype broker key_error payload_error";

pub(super) struct Exported {
    pub(super) line: Line,
    pub(super) partition: Option<i32>,
    pub(super) timestamp: Option<i64>,
}

/// The fields that have not been used yet.
struct Fields<'a>(BTreeMap<String, &'a RawValue>);

pub(super) fn parse(text: &[u8], [key, value]: &[Encoder; 2]) -> Result<Exported, String> {
    let fields = serde_json::from_slice(text).map_err(|error| {
        let reason = error.to_string().replace("line 1 column", "column");
        format!("expected one JSON object on each line: {reason:.200}")
    })?;
    let mut fields = Fields(fields);
    // A misspelled field must not turn into a tombstone.
    if !fields.0.contains_key("payload") && !fields.0.contains_key("payload_base64") {
        return Err("the field payload is missing; a tombstone has \"payload\":null".to_owned());
    }
    let mut headers = fields.headers()?;
    // Data that is encoded again starts with its id, which a deserializer skips only without the header.
    for (name, header) in ["key", "payload"].into_iter().zip(ID_HEADERS) {
        if fields.0.contains_key(&format!("{name}_schema_id")) {
            headers.retain(|it| it.0 != header.as_bytes());
        }
    }
    let (key, value) = (fields.part("key", key)?, fields.part("payload", value)?);
    let exported = Exported {
        line: Line { key, value, headers },
        partition: fields.take("partition", "a partition number")?,
        timestamp: fields.take("ts", "milliseconds since 1970")?,
    };
    match fields.0.keys().find(|name| IGNORED.split(' ').all(|it| it != *name)) {
        Some(name) => Err(format!(
            "unknown field {name:.40}; expected key, payload, headers, partition and ts"
        )),
        None => Ok(exported),
    }
}

impl Fields<'_> {
    fn take<T: DeserializeOwned>(&mut self, name: &str, kind: &str) -> Result<Option<T>, String> {
        let json = self.0.remove(name).map_or("null", RawValue::get);
        serde_json::from_str(json).map_err(|_| format!("{name} must be {kind}"))
    }

    fn part(&mut self, name: &str, encoder: &Encoder) -> Result<Option<Vec<u8>>, String> {
        if let Some(exact) = self.take::<String>(&format!("{name}_base64"), "a string")? {
            let bytes = Some(Encoding::Base64.parse(&exact)?);
            let is_edited =
                self.0.contains_key(name) && self.take(name, "a string")? != lossy(&bytes);
            return if is_edited { Err(contradiction(name)) } else { Ok(bytes) };
        }
        let format: Option<String> = self.take(&format!("{name}_format"), "a string")?;
        if let Some(format) = format.as_ref().filter(|it| **it != encoder.encoding.name()) {
            return Err(format!(
                "{name} was decoded; pass --{}-format {format:.40} to encode it again, or export \
                 without decoding for an exact copy",
                encoder.part
            ));
        }
        let text = match self.0.get(name).map(|it| it.get()) {
            None => None,
            // With a format, null is the value of a schema and no tombstone.
            Some("null") if format.is_none() => None,
            Some(json) if encoder.encoding.is_json() || !json.starts_with('"') => {
                Some(json.to_owned())
            }
            Some(_) => self.take(name, "valid Unicode")?,
        };
        self.0.remove(name);
        let data = encoder.encode(text.map(String::into_bytes))?;
        self.check_schema(name, encoder, data.as_deref().unwrap_or_default())?;
        Ok(data)
    }

    /// Decoded JSON may also fit another schema or message, which must not replace its own unasked.
    fn check_schema(&mut self, name: &str, encoder: &Encoder, data: &[u8]) -> Result<(), String> {
        let (part, used) = (encoder.part, split_prefix(data).map(|(id, _)| id));
        let id: Option<i32> = self.take(&format!("{name}_schema_id"), "a number")?;
        if let Some(id) = id.filter(|id| !encoder.is_explicit && Some(*id) != used) {
            return Err(format!(
                "{name} has schema {id}, which is not the subject's latest; choose a schema with \
                 --{part}-schema-id or --{part}-subject"
            ));
        }
        let indexes: Option<Vec<i32>> =
            self.take(&format!("{name}_message_indexes"), "an array")?;
        if indexes.is_some() && indexes != message_indexes(data) {
            return Err(format!(
                "{name} is another Protobuf message; name it with --{part}-message, or remove \
                 {name}_message_indexes"
            ));
        }
        Ok(())
    }

    fn headers(&mut self) -> Result<Vec<Header>, String> {
        const KIND: &str = "an array that alternates names and values";
        let texts: Option<Vec<Option<String>>> = self.take("headers", KIND)?;
        let parts: Vec<_> = match self.take::<Vec<Option<String>>>("headers_base64", KIND)? {
            Some(exact) => {
                let decode =
                    |it: Option<String>| it.map(|it| Encoding::Base64.parse(&it)).transpose();
                let parts: Vec<_> = exact.into_iter().map(decode).collect::<Result<_, _>>()?;
                if texts.is_some_and(|texts| parts.iter().map(lossy).ne(texts)) {
                    return Err(contradiction("headers"));
                }
                parts
            }
            None => texts.into_iter().flatten().map(|it| it.map(String::into_bytes)).collect(),
        };
        let header = |pair: &[Option<Vec<u8>>]| match pair {
            [Some(name), value] => Ok((name.clone(), value.clone())),
            _ => Err(format!("headers must be {KIND}")),
        };
        parts.chunks(2).map(header).collect()
    }
}

fn lossy(bytes: &Option<Vec<u8>>) -> Option<String> {
    bytes.as_deref().map(|it| String::from_utf8_lossy(it).into_owned())
}

fn contradiction(name: &str) -> String {
    format!("{name} and {name}_base64 differ; remove the one that should not be sent")
}
