//! Writes a binary message in Protobuf's JSON mapping, with declared field names and zero values.
//!
//! prost-reflect's own writer recurses without a limit through `Any`, and fails on an unknown one.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use indexmap::IndexMap;
use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};
use serde::Serialize;

use super::budget::{Budget, DEPTH_MAX, STEPS_PER_VALUE, descend};
use super::builtin::{JsonForm, json_form};
use super::error_at;
use super::link::{Types, enum_name};
use crate::{Datum, Error, Root};

const JSON_BYTES_MAX: usize = 32 << 20;
/// The unknown fields that are named for one record.
const DROPPED_MAX: usize = 16;

pub(super) fn to_json(
    types: &Types,
    message: &MessageDescriptor,
    bytes: &[u8],
    bytes_max: usize,
) -> Result<Datum, Error> {
    let limit = bytes_max.min(JSON_BYTES_MAX);
    let (budget, dropped) = (Budget::for_bytes(bytes_max), BTreeSet::new());
    let mut writer = Writer { types, limit, budget, out: String::new(), dropped };
    let content = writer.budget.decode(message, bytes, DEPTH_MAX)?;
    writer.message(&content, DEPTH_MAX)?;
    let root = Root { message: Some(message.clone()), ..Root::default() };
    Ok(Datum { json: writer.out, root, dropped: writer.dropped })
}

pub(super) fn has_only_known_fields(message: &MessageDescriptor, bytes: &[u8]) -> bool {
    Budget::default()
        .decode(message, bytes, DEPTH_MAX)
        .is_ok_and(|message| message.unknown_fields().next().is_none())
}

/// False for a timestamp, a duration or a field mask whose string would show other values.
fn has_string_form(message: &DynamicMessage) -> bool {
    if let Some(Value::List(paths)) = message.get_field_by_name("paths").as_deref() {
        return paths
            .iter()
            .filter_map(Value::as_str)
            .all(|path| !path.is_empty() && !path.contains(','));
    }
    let seconds = message.get_field_by_number(1).and_then(|value| value.as_i64()).unwrap_or(0);
    let nanos = message.get_field_by_number(2).and_then(|value| value.as_i32()).unwrap_or(0);
    let sign = if message.descriptor().name() == "Duration" { seconds.signum() } else { 1 };
    nanos.unsigned_abs() < 1_000_000_000 && sign * i64::from(nanos) >= 0
}

struct Writer<'a> {
    types: &'a Types,
    budget: Budget,
    out: String,
    limit: usize,
    dropped: BTreeSet<String>,
}

impl Writer<'_> {
    fn note_unknown_fields(&mut self, message: &DynamicMessage) {
        for field in message.unknown_fields().take(DROPPED_MAX - self.dropped.len()) {
            let name = message.descriptor();
            self.dropped.insert(format!("field {} of {:.200}", field.number(), name.full_name()));
        }
    }

    fn put(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        self.out += &serde_json::to_string(value).map_err(|error| Error::new(error.to_string()))?;
        if self.out.len() > self.limit {
            return Err(Error::new(format!(
                "the record exceeds the limit of {} bytes as JSON",
                self.limit
            )));
        }
        Ok(())
    }

    fn separate(&mut self) {
        if !self.out.ends_with(['{', '[']) {
            self.out.push(',');
        }
    }

    fn key(&mut self, key: &str) -> Result<(), Error> {
        self.separate();
        self.put(key)?;
        self.out.push(':');
        Ok(())
    }

    fn message(&mut self, message: &DynamicMessage, levels: usize) -> Result<(), Error> {
        self.note_unknown_fields(message);
        let descriptor = message.descriptor();
        let (form, levels) = (json_form(&descriptor), descend(&descriptor, levels)?);
        match (form, descriptor.get_field(1)) {
            (JsonForm::Wrapper, Some(field)) => {
                return self.value(&field.kind(), &message.get_field(&field), levels);
            }
            (JsonForm::Dynamic, _) => return self.put(message),
            // A value that has no string form, such as a year above 9999, is shown as its fields.
            (JsonForm::Text, _) if has_string_form(message) && self.put(message).is_ok() => {
                return Ok(());
            }
            _ => {}
        }
        self.out.push('{');
        if form == JsonForm::Any {
            self.any(message, levels)
        } else {
            self.fields(message, levels)
        }?;
        self.out.push('}');
        Ok(())
    }

    fn fields(&mut self, message: &DynamicMessage, levels: usize) -> Result<(), Error> {
        let descriptor = message.descriptor();
        self.budget.spend(descriptor.fields().len() * 4 / STEPS_PER_VALUE)?;
        for field in descriptor.fields() {
            if message.has_field(&field) {
                self.key(field.name())?;
                self.value(&field.kind(), &message.get_field(&field), levels)?;
            } else if let Some(value) = self.types.implicit_value(&field) {
                self.key(field.name())?;
                self.value(&field.kind(), &value, levels)?;
            } else if field.cardinality() == Cardinality::Required {
                return Err(error_at(field.full_name(), "the required field is missing"));
            }
        }
        message.extensions().try_for_each(|(extension, value)| {
            self.key(extension.json_name())?;
            self.value(&extension.kind(), value, levels)
        })
    }

    fn any(&mut self, any: &DynamicMessage, levels: usize) -> Result<(), Error> {
        let (url, bytes) = (any.get_field_by_number(1), any.get_field_by_number(2));
        let url = url.as_deref().and_then(Value::as_str).unwrap_or_default();
        let bytes = bytes.as_deref().and_then(Value::as_bytes).map_or(&[][..], |bytes| bytes);
        if url.is_empty() && bytes.is_empty() {
            return Ok(());
        }
        self.key("@type")?;
        self.put(url)?;
        let Some(descriptor) = self.types.message_by_url(url) else {
            self.key("@bytes")?;
            return self.put(&STANDARD.encode(bytes));
        };
        let content = self.budget.decode(&descriptor, bytes, levels)?;
        if json_form(&descriptor) == JsonForm::Fields {
            self.note_unknown_fields(&content);
            return self.fields(&content, descend(&descriptor, levels)?);
        }
        self.key("value")?;
        self.message(&content, levels)
    }

    fn value(&mut self, kind: &Kind, value: &Value, levels: usize) -> Result<(), Error> {
        match value {
            Value::Message(message) => self.message(message, levels),
            Value::List(items) => {
                if let Some((key, value)) = self.types.map_fields(kind) {
                    return self.map(&key, &value, items, levels.saturating_sub(1));
                }
                self.out.push('[');
                for item in items {
                    self.separate();
                    self.value(kind, item, levels)?;
                }
                self.out.push(']');
                Ok(())
            }
            _ => self.scalar(kind, value),
        }
    }

    fn map(
        &mut self,
        key: &FieldDescriptor,
        value: &FieldDescriptor,
        entries: &[Value],
        levels: usize,
    ) -> Result<(), Error> {
        let name = |key: &Value| key.as_str().map_or_else(|| key.to_string(), str::to_owned);
        // The last entry of a key wins.
        let entries: IndexMap<_, _> = entries
            .iter()
            .filter_map(Value::as_message)
            .map(|e| (name(&e.get_field(key)), e))
            .collect();
        self.out.push('{');
        for (name, entry) in entries {
            self.note_unknown_fields(entry);
            self.key(&name)?;
            let implicit = self.types.implicit_value(value).filter(|_| !entry.has_field(value));
            let content = entry.get_field(value);
            self.value(&value.kind(), implicit.as_ref().unwrap_or(&content), levels)?;
        }
        self.out.push('}');
        Ok(())
    }

    fn scalar(&mut self, kind: &Kind, value: &Value) -> Result<(), Error> {
        match (value, kind) {
            (Value::Bool(value), _) => self.put(value),
            (Value::I32(number), _) => self.put(number),
            (Value::U32(number), _) => self.put(number),
            (Value::F32(number), _) if number.is_finite() => self.put(number),
            (Value::F64(number), _) if number.is_finite() => self.put(number),
            (Value::F32(_) | Value::F64(_), _) => {
                self.put(&value.to_string().replace("inf", "Infinity"))
            }
            (Value::String(text), _) => self.put(text),
            (Value::Bytes(bytes), _) => self.put(&STANDARD.encode(bytes)),
            (Value::EnumNumber(0), Kind::Enum(item))
                if item.full_name() == "google.protobuf.NullValue" =>
            {
                self.put(&())
            }
            (Value::EnumNumber(number), Kind::Enum(item)) => match enum_name(item, *number) {
                Some(name) => self.put(&name),
                None => self.put(number),
            },
            // 64-bit integers are strings.
            _ => self.put(&value.to_string()),
        }
    }
}
