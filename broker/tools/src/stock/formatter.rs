//! How `kafka-console-consumer` prints a record.

use std::io::{self, Write};

use kelda_client::consumer::Found;
use kelda_client::error::CliError;
use protocol_compat::batch::TimestampType;

use super::properties::Properties;
use crate::output::payload;

/// What bytes are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Text,
    /// A number of so many bytes.
    Number,
}

fn kind(class: Option<&str>) -> Result<Kind, CliError> {
    let name = class.unwrap_or("StringDeserializer");
    match name.trim_start_matches("org.apache.kafka.common.serialization.") {
        "StringDeserializer" | "ByteArrayDeserializer" => Ok(Kind::Text),
        "LongDeserializer" | "IntegerDeserializer" | "ShortDeserializer" => Ok(Kind::Number),
        _ => {
            Err(CliError::Failed(format!("the deserializer {name} is not supported by this tool")))
        }
    }
}

/// What is printed of a record, in this order.
#[derive(Debug)]
pub(super) struct Formatter {
    timestamp: bool,
    partition: bool,
    offset: bool,
    epoch: bool,
    headers: bool,
    key: Option<Kind>,
    value: Option<Kind>,
    separator: Vec<u8>,
    line_separator: Vec<u8>,
    headers_separator: Vec<u8>,
    null: Vec<u8>,
}

impl Formatter {
    /// Reads the properties; classes that come by options of their own count more.
    pub(super) fn new(
        properties: &Properties,
        key: Option<&str>,
        value: Option<&str>,
    ) -> Result<Self, CliError> {
        let bytes = |name, default| properties.or(name, default).as_bytes().to_vec();
        let key = kind(key.or_else(|| properties.get("key.deserializer")))?;
        let value = kind(value.or_else(|| properties.get("value.deserializer")))?;
        kind(properties.get("headers.deserializer"))?;
        let has_value = properties.get("print.value").is_none() || properties.is("print.value");
        Ok(Self {
            timestamp: properties.is("print.timestamp"),
            partition: properties.is("print.partition"),
            offset: properties.is("print.offset"),
            epoch: properties.is("print.epoch"),
            headers: properties.is("print.headers"),
            key: properties.is("print.key").then_some(key),
            value: has_value.then_some(value),
            separator: bytes("key.separator", "\t"),
            line_separator: bytes("line.separator", "\n"),
            headers_separator: bytes("headers.separator", ","),
            null: bytes("null.literal", "null"),
        })
    }

    pub(super) fn write(&self, out: &mut impl Write, found: &Found<'_>) -> io::Result<()> {
        let record = found.record;
        let mut parts: Vec<Vec<u8>> = Vec::new();
        if self.timestamp {
            let kind = match found.batch.attributes.timestamp_type() {
                TimestampType::CreateTime => "CreateTime",
                TimestampType::LogAppendTime => "LogAppendTime",
            };
            parts.push(format!("{kind}:{}", record.timestamp.0).into());
        }
        if self.partition {
            parts.push(format!("Partition:{}", found.partition).into());
        }
        if self.offset {
            parts.push(format!("Offset:{}", record.offset).into());
        }
        if self.epoch {
            // Kafka's tool has none, whatever the record has.
            parts.push("Epoch:NOT_PRESENT".into());
        }
        if self.headers {
            let header = |key: &[u8], value: Option<&[u8]>| {
                [&*payload(key), b":", &self.text(Kind::Text, value)].concat()
            };
            let all = record.headers.iter().map(|one| header(&one.key, one.value.as_deref()));
            let all = all.collect::<Vec<_>>().join(&*self.headers_separator);
            parts.push(if record.headers.is_empty() { "NO_HEADERS".into() } else { all });
        }
        parts.extend(self.key.map(|kind| self.text(kind, record.key.as_deref())));
        parts.extend(self.value.map(|kind| self.text(kind, record.value.as_deref())));
        out.write_all(&parts.join(&*self.separator))?;
        out.write_all(&self.line_separator)
    }

    fn text(&self, kind: Kind, bytes: Option<&[u8]>) -> Vec<u8> {
        match (kind, bytes) {
            (_, None) => self.null.clone(),
            (Kind::Text, Some(bytes)) => payload(bytes).into_owned(),
            (Kind::Number, Some(bytes)) => {
                let sign = bytes.first().map_or(0, |first| -i64::from(first >> 7));
                let number = bytes.iter().fold(sign, |sum, byte| sum << 8 | i64::from(*byte));
                number.to_string().into()
            }
        }
    }
}
