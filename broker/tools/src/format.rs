//! How `kelda consume` prints a record: kcat's format texts, or JSON.

use std::collections::BTreeSet;
use std::io::{self, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kelda_client::consumer::Found;
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_client::registry::{RecordType, Side};
use protocol_compat::batch::{Record, TimestampType};
use serde_json::{Value, json};

use crate::encoding::{Encoding, message_indexes};
use crate::output::payload;

/// What is printed for a key or a value.
pub(super) enum Shown {
    /// The bytes themselves.
    Raw,
    Decoded {
        encoding: Encoding,
        text: String,
        schema: Option<Origin>,
    },
    /// The bytes in base64, for this reason.
    Undecodable(String),
}

/// The schema of a decoded key or value.
pub(super) struct Origin {
    pub(super) id: i32,
    pub(super) record_type: RecordType,
    /// The fields that the schema does not declare, and that the text therefore lacks.
    pub(super) dropped: BTreeSet<String>,
}

impl Shown {
    fn write(&self, out: &mut impl Write, bytes: Option<&[u8]>) -> io::Result<()> {
        let bytes = bytes.unwrap_or_default();
        match self {
            Self::Raw => out.write_all(&payload(bytes)),
            Self::Decoded { text, .. } => out.write_all(escape::line(text).as_bytes()),
            Self::Undecodable(_) => write!(out, "base64:{}", BASE64_STANDARD.encode(bytes)),
        }
    }
}

/// A part of a format text.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Piece {
    Text(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    KeySize,
    Value,
    ValueSize,
    Headers,
}

/// How records are printed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Format {
    /// One object a line, as `kcat -J` has it.
    Json,
    /// A format text.
    Text(FormatText),
}

/// A format text that was understood.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FormatText(Vec<Piece>);

impl Format {
    /// Reads a text with `%t` topic, `%p` partition, `%o` offset, `%T` timestamp, `%k` key, `%K` its size, `%s` value, `%S` its
    /// size (-1 for null), `%h` headers, `%%`, and `\n`, `\t`, `\r`, `\\`.
    pub(super) fn parse(text: &str) -> Result<Self, CliError> {
        let mut pieces = Vec::new();
        let mut plain = Vec::new();
        let mut chars = text.chars();
        while let Some(char) = chars.next() {
            let piece = match (char, chars.clone().next()) {
                ('\\', Some(escaped @ ('n' | 't' | 'r' | '\\'))) => {
                    chars.next();
                    plain.push(match escaped {
                        'n' => b'\n',
                        't' => b'\t',
                        'r' => b'\r',
                        _ => b'\\',
                    });
                    continue;
                }
                ('%', Some('%')) => {
                    chars.next();
                    plain.push(b'%');
                    continue;
                }
                ('%', Some(name)) => {
                    chars.next();
                    piece(name).ok_or_else(|| unknown(text, &format!("%{name}")))?
                }
                ('%', None) => return Err(unknown(text, "%")),
                (char, _) => {
                    plain.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes());
                    continue;
                }
            };
            if !plain.is_empty() {
                pieces.push(Piece::Text(std::mem::take(&mut plain)));
            }
            pieces.push(piece);
        }
        if !plain.is_empty() {
            pieces.push(Piece::Text(plain));
        }
        Ok(Self::Text(FormatText(pieces)))
    }

    /// Whether the output has the content of keys, or of values.
    pub(super) fn prints(&self, side: Side) -> bool {
        let piece = if side == Side::Key { Piece::Key } else { Piece::Value };
        match self {
            Self::Json => true,
            Self::Text(FormatText(pieces)) => pieces.contains(&piece),
        }
    }

    /// Prints a record.
    pub(super) fn write(
        &self,
        out: &mut impl Write,
        topic: &str,
        found: &Found<'_>,
        shown: &[Shown; 2],
    ) -> io::Result<()> {
        match self {
            Self::Json => {
                out.write_all(&payload(object(topic, found, shown).as_bytes()))?;
                out.write_all(b"\n")
            }
            Self::Text(FormatText(pieces)) => pieces.iter().try_for_each(|piece| {
                piece.write(out, topic, found.partition, found.record, shown)
            }),
        }
    }
}

fn piece(name: char) -> Option<Piece> {
    Some(match name {
        't' => Piece::Topic,
        'p' => Piece::Partition,
        'o' => Piece::Offset,
        'T' => Piece::Timestamp,
        'k' => Piece::Key,
        'K' => Piece::KeySize,
        's' => Piece::Value,
        'S' => Piece::ValueSize,
        'h' => Piece::Headers,
        _ => return None,
    })
}

fn unknown(format: &str, what: &str) -> CliError {
    CliError::Usage(format!(
        "--format {format}: {what} is not one of %t %p %o %T %k %K %s %S %h %%"
    ))
}

impl Piece {
    fn write(
        &self,
        out: &mut impl Write,
        topic: &str,
        partition: i32,
        record: &Record,
        [key, value]: &[Shown; 2],
    ) -> io::Result<()> {
        let size = |bytes: Option<&Bytes>| {
            bytes.map_or(-1, |bytes| i64::try_from(bytes.len()).unwrap_or(i64::MAX))
        };
        match self {
            Self::Text(text) => out.write_all(text),
            Self::Topic => out.write_all(topic.as_bytes()),
            Self::Partition => write!(out, "{partition}"),
            Self::Offset => write!(out, "{}", record.offset),
            Self::Timestamp => write!(out, "{}", record.timestamp.0),
            Self::Key => key.write(out, record.key.as_deref()),
            Self::KeySize => write!(out, "{}", size(record.key.as_ref())),
            Self::Value => value.write(out, record.value.as_deref()),
            Self::ValueSize => write!(out, "{}", size(record.value.as_ref())),
            Self::Headers => {
                for (at, header) in record.headers.iter().enumerate() {
                    if at > 0 {
                        out.write_all(b",")?;
                    }
                    out.write_all(&payload(&header.key))?;
                    out.write_all(b"=")?;
                    out.write_all(&payload(header.value.as_deref().unwrap_or(b"NULL")))?;
                }
                Ok(())
            }
        }
    }
}

fn is_binary(bytes: Option<&Bytes>) -> bool {
    bytes.is_some_and(|bytes| std::str::from_utf8(bytes).is_err())
}

fn header_parts(record: &Record) -> impl Iterator<Item = Option<&Bytes>> {
    record.headers.iter().flat_map(|header| [Some(&header.key), header.value.as_ref()])
}

/// kcat's fields. A field that is not UTF-8 has its exact bytes in a second one, `NAME_base64`.
fn object(topic: &str, found: &Found<'_>, [key, value]: &[Shown; 2]) -> String {
    let text = |bytes: Option<&Bytes>| Value::from(bytes.map(|it| String::from_utf8_lossy(it)));
    let base64 = |bytes: Option<&Bytes>| Value::from(bytes.map(|it| BASE64_STANDARD.encode(it)));
    let record = found.record;
    let mut object = json!({
        "topic": topic,
        "partition": found.partition,
        "offset": record.offset.0,
        "tstype": match found.batch.attributes.timestamp_type() {
            TimestampType::CreateTime => "create",
            TimestampType::LogAppendTime => "logappend",
        },
        "ts": record.timestamp.0,
    });
    if !record.headers.is_empty() {
        object["headers"] = header_parts(record).map(text).collect();
    }
    // A `Value` would sort the fields of decoded JSON and round its numbers.
    let mut embedded = String::new();
    for (side, name, bytes, shown) in
        [(Side::Key, "key", &record.key, key), (Side::Value, "payload", &record.value, value)]
    {
        let mut set = |suffix: &str, value: Value| object[format!("{name}{suffix}")] = value;
        if let Shown::Decoded { encoding, text, schema } = shown {
            set("_format", encoding.name().into());
            if let Some(Origin { id, record_type, .. }) = schema {
                set("_schema_id", json!(id));
                if record_type.schema.format() == kelda_serdes::Format::Protobuf {
                    let joined = side.with_header_id(record);
                    let data = joined.as_deref().or(bytes.as_deref());
                    set("_message_indexes", json!(data.and_then(message_indexes)));
                }
            }
            if encoding.is_json() {
                embedded += &format!(",\"{name}\":{}", escape::line(text));
            } else {
                set("", json!(text));
            }
            continue;
        }
        set("", text(bytes.as_ref()));
        if let Shown::Undecodable(reason) = shown {
            set("_error", json!(reason));
        }
        if is_binary(bytes.as_ref()) || matches!(shown, Shown::Undecodable(_)) {
            set("_base64", base64(bytes.as_ref()));
        }
    }
    if header_parts(record).any(is_binary) {
        object["headers_base64"] = header_parts(record).map(base64).collect();
    }
    let mut line = object.to_string();
    line.insert_str(line.len() - 1, &embedded);
    line
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchIter, BatchOptions, NewRecord, RecordHeader};
    use protocol_compat::ids::{Offset, Timestamp};

    use super::*;

    fn printed(format: &Format) -> String {
        let header = |key: &'static str, value: Option<&'static str>| RecordHeader {
            key: Bytes::from_static(key.as_bytes()),
            value: value.map(|value| Bytes::from_static(value.as_bytes())),
        };
        let record = Record {
            offset: Offset(7),
            timestamp: Timestamp(1_000),
            sequence: None,
            key: None,
            value: Some(Bytes::from_static("wörld".as_bytes())),
            headers: vec![header("a", Some("1")), header("b", None)],
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(NewRecord::default()).expect("a record");
        let bytes = builder.build().expect("a batch");
        let batch = &BatchIter::new(&bytes).flatten().next().expect("a batch").header;
        let mut out = Vec::new();
        format
            .write(
                &mut out,
                "t",
                &Found { partition: 3, batch, record: &record },
                &[Shown::Raw, Shown::Raw],
            )
            .expect("memory");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn format_texts_are_kcats() {
        let format = Format::parse(r"%t/%p@%o %T [%k:%K] %s(%S) %h 100%% é\t.\n").expect("known");
        assert_eq!(printed(&format), "t/3@7 1000 [:-1] wörld(6) a=1,b=NULL 100% é\t.\n");
        for bad in ["%x", "50%"] {
            assert!(Format::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn json_is_kcats() {
        let object: Value = serde_json::from_str(&printed(&Format::Json)).expect("an object");
        assert_eq!(
            object,
            json!({"topic": "t", "partition": 3, "offset": 7, "tstype": "create", "ts": 1000,
                   "key": null, "payload": "wörld", "headers": ["a", "1", "b", null]})
        );
    }
}
