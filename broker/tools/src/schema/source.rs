//! Reads a schema file, and works out its format and references.

use std::path::PathBuf;

use clap::Args;
use kelda_client::CliError;
use kelda_client::registry::{Definition, Reference, Registry};
use kelda_serdes::Format;
use serde_json::Value;

use super::find;
use crate::encoding::read_text_with;

#[derive(Debug, Args)]
pub(super) struct Source {
    /// The subject, such as orders-value for the values of the topic orders.
    pub(super) subject: String,
    /// The schema file, or - for standard input.
    file: PathBuf,
    /// avro, protobuf or json. Default: by the file's extension or content.
    #[arg(long = "type", short = 't', value_name = "TYPE", value_parser = format)]
    format: Option<Format>,
    /// An imported schema: its Avro name, Protobuf path or JSON $ref, and where it is registered.
    /// The version defaults to the latest. Repeatable.
    #[arg(long, short, value_name = "NAME=SUBJECT[:VERSION]")]
    reference: Vec<String>,
}

fn format(name: &str) -> Result<Format, &'static str> {
    Format::from_name(name).ok_or("expected avro, protobuf or json")
}

impl Source {
    pub(super) fn read(&self, registry: &Registry<'_>) -> Result<Definition, CliError> {
        let text = read_text_with(&self.file, with_latin1_comments)?;
        let failed = |reason| CliError::Failed(format!("{}: {reason}", self.file.display()));
        let extension = self.file.extension().unwrap_or_default().to_ascii_lowercase();
        let format = match (self.format, extension.to_str()) {
            _ if text.trim().is_empty() => return Err(failed("the schema is empty".to_owned())),
            (Some(format), _) => format,
            (None, Some("avsc")) => Format::Avro,
            (None, Some("proto")) => Format::Protobuf,
            (None, extension) => infer(&text, extension == Some("json")).map_err(failed)?,
        };
        let references = self.reference.iter().map(|given| reference(registry, given));
        Ok(Definition::new(format, text, references.collect::<Result<_, _>>()?))
    }
}

/// Converts a text whose only bytes beyond ASCII are in comments, where a wrong guess is harmless.
fn with_latin1_comments(bytes: &[u8]) -> Option<String> {
    let mut rest = bytes;
    while let [first, others @ ..] = rest {
        let after = |end: &[u8]| {
            others.windows(end.len()).skip(1).position(|it| it == end).map(|at| at + 1 + end.len())
        };
        let length = match (first, others.first()) {
            (b'/', Some(b'/')) => after(b"\n")?,
            (b'/', Some(b'*')) => after(b"*/")?,
            (b'"' | b'\'', _) => {
                let mut is_escaped = false;
                let is_end = |byte: &u8| {
                    let is_end = byte == first && !is_escaped;
                    is_escaped = *byte == b'\\' && !is_escaped;
                    is_end
                };
                others.iter().position(is_end).filter(|end| others[..*end].is_ascii())? + 1
            }
            _ => first.is_ascii().then_some(0)?,
        };
        rest = &others[length..];
    }
    Some(bytes.iter().copied().map(char::from).collect())
}

/// The format of a text. `{"type":"string"}` is both Avro and JSON Schema, so it is an error.
fn infer(text: &str, is_json: bool) -> Result<Format, String> {
    if !is_json && !text.trim_start().starts_with(['{', '[', '"']) {
        return Ok(Format::Protobuf);
    }
    let json: Value = serde_json::from_str(text).map_err(|it| format!("invalid JSON: {it}"))?;
    let keywords = ["$schema", "$id", "$ref", "properties", "oneOf", "anyOf", "allOf"];
    match json["type"].as_str() {
        Some(
            "record" | "enum" | "fixed" | "map" | "int" | "long" | "float" | "double" | "bytes",
        ) => Ok(Format::Avro),
        Some("object" | "integer" | "number") => Ok(Format::Json),
        _ if json.is_string() || json.is_array() => Ok(Format::Avro),
        _ if keywords.iter().any(|it| json.get(it).is_some()) => Ok(Format::Json),
        None if json["schema"].is_string() => {
            Err("this is a body of the REST API; extract the schema with `jq -r .schema`"
                .to_owned())
        }
        _ => Err("the schema's type is ambiguous; pass --type avro or --type json".to_owned()),
    }
}

fn reference(registry: &Registry<'_>, given: &str) -> Result<Reference, CliError> {
    let pair =
        given.split_once('=').filter(|(name, target)| !name.is_empty() && !target.is_empty());
    let (name, target) = pair.ok_or_else(|| {
        CliError::Usage(format!("--reference {given}: expected NAME=SUBJECT[:VERSION]"))
    })?;
    let numbered =
        target.rsplit_once(':').and_then(|(subject, it)| Some((subject, it.parse().ok()?)));
    let subject = target.strip_suffix(":latest").unwrap_or(target);
    Ok(match numbered {
        Some((subject, version)) => Reference::new(name, subject, version),
        None => Reference::new(name, subject, find(registry, subject, None, false)?.version),
    })
}

#[cfg(test)]
mod tests {
    use super::with_latin1_comments;

    #[test]
    fn only_comments_may_have_another_encoding() {
        let converted = with_latin1_comments(b"a = \"\\\"\"; // Gr\xf6\xdfe\n/* \xe9\n*/ b\n");
        assert_eq!(converted.as_deref(), Some("a = \"\\\"\"; // Größe\n/* é\n*/ b\n"));
        for text in [&b"a = \"http://\xe9\";\n"[..], b"/**/ \xe9\n", b"// a\n\xe9\n"] {
            assert_eq!(with_latin1_comments(text), None);
        }
    }
}
