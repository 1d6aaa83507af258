//! Gives metadata and rule sets the types that clients parse, and finds what cannot get them.
//!
//! The conversions are those of Confluent's registry: a number is a text too, for example.

use std::fmt;

use serde_json::Value;

use crate::error::{BAD_REQUEST, Error, INVALID_CONTRACT};

const KINDS: &[&str] = &["TRANSFORM", "CONDITION"];
const MODES: &[&str] = &["UPGRADE", "DOWNGRADE", "UPDOWN", "WRITE", "READ", "WRITEREAD"];
const ENVIRONMENTS: &[&str] = &["ALL", "CLIENT", "GATEWAY", "SERVER", "NONE"];

#[derive(Clone, Copy, Debug)]
enum Shape {
    Text,
    Flag,
    /// One of these names, or its position.
    Choice(&'static [&'static str]),
    List(&'static Shape),
    Map(&'static Shape),
    /// Each member may be absent or null. Clients ignore unknown ones.
    Members(&'static [(&'static str, Shape)]),
    Rule,
}

const TEXTS: Shape = Shape::List(&Shape::Text);
const METADATA: Shape = Shape::Members(&[
    ("tags", Shape::Map(&TEXTS)),
    ("properties", Shape::Map(&Shape::Text)),
    ("sensitive", TEXTS),
]);
const RULE_SET: Shape = Shape::Members(&[
    ("migrationRules", Shape::List(&Shape::Rule)),
    ("domainRules", Shape::List(&Shape::Rule)),
    ("encodingRules", Shape::List(&Shape::Rule)),
    ("enableAt", Shape::Choice(ENVIRONMENTS)),
]);
const RULE: Shape = Shape::Members(&[
    ("name", Shape::Text),
    ("doc", Shape::Text),
    ("kind", Shape::Choice(KINDS)),
    ("mode", Shape::Choice(MODES)),
    ("type", Shape::Text),
    ("tags", TEXTS),
    ("params", Shape::Map(&Shape::Text)),
    ("expr", Shape::Text),
    ("onSuccess", Shape::Text),
    ("onFailure", Shape::Text),
    ("disabled", Shape::Flag),
]);

/// A value that stops clients. It quotes no value, because those may be secrets.
#[derive(Debug)]
pub(super) struct Fault {
    path: String,
    expected: Shape,
}

impl Fault {
    fn within(self, step: impl fmt::Display) -> Self {
        Self { path: format!("{step:.100}{}", self.path), ..self }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} must be ", self.path)?;
        match self.expected {
            Shape::Text => f.write_str("a string"),
            Shape::Flag => f.write_str("true or false"),
            Shape::Choice(names) => write!(f, "one of {}", names.join(", ")),
            Shape::List(_) => f.write_str("an array"),
            Shape::Map(_) | Shape::Members(_) => f.write_str("an object"),
            Shape::Rule => f.write_str("a rule with a type, such as CEL"),
        }
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        let is_parsed = matches!(fault.expected, Shape::Rule);
        let code = if is_parsed { INVALID_CONTRACT } else { BAD_REQUEST };
        Self { code, message: format!("Clients could not use this contract: {fault}") }
    }
}

/// Converts the contract field or the config `name` as far as possible, and returns the first fault.
pub(super) fn convert(name: &str, value: &mut Value) -> Result<(), Fault> {
    let shape = if name.ends_with("Set") { RULE_SET } else { METADATA };
    shape.convert(value).map_err(|it| it.within(name))
}

/// The first fault. Unlike `collect`, it converts all values.
fn all(results: impl Iterator<Item = Result<(), Fault>>) -> Result<(), Fault> {
    results.reduce(Result::and).unwrap_or(Ok(()))
}

impl Shape {
    fn convert(self, value: &mut Value) -> Result<(), Fault> {
        let fault = || Fault { path: String::new(), expected: self };
        let converted = match (self, &mut *value) {
            (Self::Text, Value::String(_)) | (Self::Flag, Value::Bool(_)) => return Ok(()),
            (Self::Text, it @ (Value::Number(_) | Value::Bool(_))) => Some(it.to_string().into()),
            (Self::Flag, Value::String(text)) => {
                text.trim().to_ascii_lowercase().parse().ok().map(Value::Bool)
            }
            (Self::Flag, Value::Number(number)) => number.as_i64().map(|it| (it != 0).into()),
            (Self::Choice(names), Value::String(text)) => {
                names.iter().find(|it| **it == text.trim()).map(|it| (*it).into())
            }
            (Self::Choice(names), Value::Number(number)) => {
                let position = number.as_u64().and_then(|it| usize::try_from(it).ok());
                position.and_then(|it| names.get(it)).map(|it| (*it).into())
            }
            (Self::List(shape), Value::Array(items)) => {
                return all(items.iter_mut().enumerate().map(|(index, item)| {
                    shape.convert(item).map_err(|it| it.within(format!("[{index}]")))
                }));
            }
            (Self::Map(shape), Value::Object(members)) => {
                members.retain(|_, it| !it.is_null() || !matches!(shape, Self::Text));
                return all(members.iter_mut().map(|(name, member)| {
                    shape.convert(member).map_err(|it| it.within(format!(".{name}")))
                }));
            }
            (Self::Members(shapes), Value::Object(members)) => {
                return all(shapes.iter().filter_map(|(name, shape)| {
                    let member = members.get_mut(*name).filter(|it| !it.is_null())?;
                    Some(shape.convert(member).map_err(|it| it.within(format!(".{name}"))))
                }));
            }
            (Self::Rule, Value::Null) => None,
            (Self::Rule, rule) => {
                RULE.convert(rule)?;
                // Clients choose the executor by the type.
                return if rule["type"].is_null() { Err(fault()) } else { Ok(()) };
            }
            _ => None,
        };
        *value = converted.ok_or_else(fault)?;
        Ok(())
    }
}
