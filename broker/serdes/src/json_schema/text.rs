//! Reformats JSON text token by token, so that numbers of any precision keep their digits.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Number, Value};

use crate::Error;

/// Characters of users' text in one part of a message.
const EXCERPT_CHARS_MAX: usize = 120;
/// Deeper levels get no further indentation, which bounds the growth of the text.
const INDENT_LEVELS_MAX: usize = 24;

/// Splits valid JSON into strings, other scalars and punctuation.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        let bytes = rest.as_bytes();
        let length = match bytes.first()? {
            b'"' => {
                let mut end = 1;
                while *bytes.get(end)? != b'"' {
                    end += if bytes[end] == b'\\' { 2 } else { 1 };
                }
                end + 1
            }
            b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
            _ => rest.find([',', '}', ']', ' ', '\t', '\r', '\n']).unwrap_or(rest.len()),
        };
        let token;
        (token, rest) = rest.split_at(length);
        Some(token)
    })
}

/// Checks the syntax, and removes white space and needless escapes.
pub(super) fn compact(text: &str) -> Result<String, Error> {
    serde_json::from_str::<IgnoredAny>(text)
        .map_err(|error| Error::new(format!("invalid JSON: {error}")))?;
    let mut out = String::with_capacity(text.len());
    for token in tokens(text) {
        if token.contains('\\')
            && let Ok(string) = serde_json::from_str::<Value>(token)
        {
            out.push_str(&string.to_string());
        } else {
            out.push_str(token);
        }
    }
    Ok(out)
}

/// Escapes DEL and the C1 controls in compact JSON, which allows them, for the sake of terminals.
pub(super) fn escape_controls(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            out.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            out.push(character);
        }
    }
    out
}

/// Indents valid JSON.
pub(crate) fn pretty(text: &str) -> String {
    let (mut out, mut level, mut previous) = (String::new(), 0, "");
    for token in tokens(text) {
        let (opened, closes) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        level = level + usize::from(opened) - usize::from(closes);
        if opened != closes || previous == "," {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", level.min(INDENT_LEVELS_MAX)));
        } else if previous == ":" {
            out.push(' ');
        }
        out.push_str(token);
        previous = token;
        if out.len() > crate::PARSED_BYTES_MAX {
            return text.to_owned();
        }
    }
    out
}

/// Sorts the members of compact JSON of bounded depth, and prints fractions in their shortest form.
pub(super) fn normalized(text: &str) -> serde_json::Result<String> {
    let mut parts = Vec::new();
    match text.as_bytes().first() {
        Some(b'{') => {
            for (name, value) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                parts.push(format!("{}:{}", Value::String(name), normalized(value.get())?));
            }
            Ok(format!("{{{}}}", parts.join(",")))
        }
        Some(b'[') => {
            for item in serde_json::from_str::<Vec<&RawValue>>(text)? {
                parts.push(normalized(item.get())?);
            }
            Ok(format!("[{}]", parts.join(",")))
        }
        // A double holds 15 decimal digits exactly.
        Some(b'-' | b'0'..=b'9') if text.len() <= 15 => Ok(text.parse::<Number>()?.to_string()),
        _ => Ok(text.to_owned()),
    }
}

/// Shortens users' text for a message, and escapes its control characters.
pub(super) fn excerpt(text: &str) -> String {
    let mut out = String::new();
    for (index, character) in text.chars().enumerate() {
        if index == EXCERPT_CHARS_MAX {
            return out + "...";
        } else if character.is_control() {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", excerpt(text))
}
