//! Reads Protobuf's JSON mapping and writes a binary message. Equal JSON gives equal bytes, so that
//! equal keys reach the same partition.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use prost_reflect::prost::Message;
use prost_reflect::{Cardinality, DynamicMessage, Kind, MessageDescriptor, Value};
use serde_json::{Map, Value as Json};

use super::budget::{Budget, DEPTH_MAX, MESSAGE_COST, STEPS_PER_VALUE, descend, search_cost};
use super::builtin::{JsonForm, json_form};
use super::error_at;
use super::link::Types;
use crate::Error;

pub(super) fn from_json(
    types: &Types,
    message: &MessageDescriptor,
    json: &str,
) -> Result<Vec<u8>, Error> {
    let json: Json = serde_json::from_str(json).map_err(|error| error_at("invalid JSON", error))?;
    let mut reader = Reader { types, budget: Budget::default() };
    Ok(reader.message(message.full_name(), message, &json, DEPTH_MAX)?.encode_to_vec())
}

/// RFC 3339 for a time with a space before its hour, or with an offset such as `+0100`.
fn standard_timestamp(text: &str) -> Option<Json> {
    let (date, time) = text.split_at_checked(10)?;
    let time = time.strip_prefix([' ', 'T'])?;
    let colon = time.rfind(['+', '-']).filter(|sign| time.len() - sign == 5).map(|sign| sign + 3);
    Some(Json::String(match colon.and_then(|at| time.split_at_checked(at)) {
        Some((hours, minutes)) => format!("{date}T{hours}:{minutes}"),
        None => format!("{date}T{time}"),
    }))
}

struct Reader<'a> {
    types: &'a Types,
    budget: Budget,
}

impl Reader<'_> {
    /// `place` is the field that holds the message, for errors.
    fn message(
        &mut self,
        place: &str,
        descriptor: &MessageDescriptor,
        json: &Json,
        levels: usize,
    ) -> Result<DynamicMessage, Error> {
        let mut member =
            |name, json| self.fields(descriptor, &mut [(name, json)].into_iter(), levels);
        match (json_form(descriptor), json) {
            (JsonForm::Wrapper, _) => member("value", json).map_err(|error| error_at(place, error)),
            (JsonForm::Dynamic, _) => member(dynamic_field(descriptor, json), json),
            (JsonForm::Text, Json::String(text))
                if text.is_ascii() || descriptor.name() == "FieldMask" =>
            {
                self.budget.spend(MESSAGE_COST + text.matches(',').count())?;
                descend(descriptor, levels)?;
                let standard =
                    standard_timestamp(text).filter(|_| descriptor.name() == "Timestamp");
                DynamicMessage::deserialize(descriptor.clone(), standard.as_ref().unwrap_or(json))
                    .map_err(|error| error_at(place, error))
            }
            (JsonForm::Any, Json::Object(object)) if !object.is_empty() => {
                self.any(place, descriptor, object, levels)
            }
            (_, Json::Object(object)) => self.fields(descriptor, &mut members(object), levels),
            _ => Err(mismatch(place, descriptor.full_name(), json)),
        }
    }

    fn fields(
        &mut self,
        descriptor: &MessageDescriptor,
        members: &mut dyn Iterator<Item = (&str, &Json)>,
        levels: usize,
    ) -> Result<DynamicMessage, Error> {
        let levels = descend(descriptor, levels)?;
        self.budget.spend(MESSAGE_COST + descriptor.fields().len() * 4 / STEPS_PER_VALUE)?;
        let mut message = DynamicMessage::new(descriptor.clone());
        let mut taken = HashSet::new();
        for (name, json) in members {
            let Some(field) = descriptor
                .get_field_by_name(name)
                .or_else(|| descriptor.get_field_by_json_name(name))
            else {
                self.budget.spend(descriptor.extensions().len() / STEPS_PER_VALUE)?;
                // prost-reflect panics on the second of two extensions with one number.
                let extension = (descriptor.get_extension_by_json_name(name))
                    .filter(|found| {
                        descriptor.get_extension(found.number()).as_ref() == Some(found)
                    })
                    .ok_or_else(|| {
                        error_at(descriptor.full_name(), format_args!("unknown field {name:?}"))
                    })?;
                if let Some(value) =
                    self.field(name, &extension.kind(), extension.is_list(), json, levels)?
                {
                    message.set_extension(&extension, value);
                }
                continue;
            };
            self.budget.spend(search_cost(&field))?;
            let Some(value) =
                self.field(field.full_name(), &field.kind(), field.is_list(), json, levels)?
            else {
                continue;
            };
            let slot = field
                .containing_oneof()
                .map_or_else(|| field.name().to_owned(), |o| format!("oneof {}", o.name()));
            if let Some(slot) = taken.replace(slot) {
                return Err(error_at(field.full_name(), format_args!("{slot} is already set")));
            }
            if !self.types.is_implicit(&field, &value) {
                message.set_field(&field, value);
            }
        }
        match descriptor
            .fields()
            .find(|f| f.cardinality() == Cardinality::Required && !message.has_field(f))
        {
            Some(field) => Err(error_at(field.full_name(), "the required field is missing")),
            None => Ok(message),
        }
    }

    /// Returns `None` for a `null` that means an absent field.
    fn field(
        &mut self,
        place: &str,
        kind: &Kind,
        is_list: bool,
        json: &Json,
        levels: usize,
    ) -> Result<Option<Value>, Error> {
        if json.is_null() && (is_list || !holds_null(kind)) {
            return Ok(None);
        }
        if !is_list {
            return self.value(place, kind, json, levels).map(Some);
        }
        let mut list = Vec::new();
        match (self.types.map_fields(kind), json) {
            (Some((key, value)), Json::Object(object)) => {
                for (name, json) in object {
                    let levels = descend(key.parent_message(), levels)?;
                    self.budget.spend(MESSAGE_COST)?;
                    let flag = name.parse().ok().filter(|_| key.kind() == Kind::Bool);
                    let name = flag.map_or_else(|| Json::String(name.clone()), Json::Bool);
                    let mut entry = DynamicMessage::new(key.parent_message().clone());
                    entry.set_field(&key, self.value(place, &key.kind(), &name, levels)?);
                    entry.set_field(&value, self.value(place, &value.kind(), json, levels)?);
                    list.push(Value::Message(entry));
                }
            }
            (None, Json::Array(items)) => {
                for item in items {
                    list.push(self.value(place, kind, item, levels)?);
                }
            }
            (Some(_), _) => return Err(mismatch(place, "an object", json)),
            (None, _) => return Err(mismatch(place, "an array", json)),
        }
        Ok(Some(Value::List(list)))
    }

    fn value(
        &mut self,
        place: &str,
        kind: &Kind,
        json: &Json,
        levels: usize,
    ) -> Result<Value, Error> {
        self.budget.spend(1)?;
        match kind {
            Kind::Message(message) => {
                self.message(place, message, json, levels).map(Value::Message)
            }
            _ => scalar(kind, json).ok_or_else(|| mismatch(place, &format!("{kind:?}"), json)),
        }
    }

    fn any(
        &mut self,
        place: &str,
        any: &MessageDescriptor,
        object: &Map<String, Json>,
        levels: usize,
    ) -> Result<DynamicMessage, Error> {
        let levels = descend(any, levels)?;
        let url = object
            .get("@type")
            .and_then(Json::as_str)
            .ok_or_else(|| error_at(place, "@type is missing"))?;
        let only = |name| {
            let json = object.get(name).filter(|_| object.len() == 2);
            json.ok_or_else(|| {
                error_at(place, format_args!("an Any of {url:?} has only @type and {name}"))
            })
        };
        let content = match self.types.message_by_url(url) {
            Some(descriptor) => {
                let content = match json_form(&descriptor) {
                    JsonForm::Fields => self.fields(
                        &descriptor,
                        &mut members(object).filter(|m| m.0 != "@type"),
                        levels,
                    )?,
                    _ => self.message(place, &descriptor, only("value")?, levels)?,
                };
                Value::Bytes(content.encode_to_vec().into())
            }
            None => self.value(place, &Kind::Bytes, only("@bytes")?, levels)?,
        };
        let mut message = DynamicMessage::new(any.clone());
        for (field, value) in any.fields().zip([Value::String(url.to_owned()), content]) {
            if !self.types.is_implicit(&field, &value) {
                message.set_field(&field, value);
            }
        }
        Ok(message)
    }
}

fn members(object: &Map<String, Json>) -> impl Iterator<Item = (&str, &Json)> {
    object.iter().map(|(name, json)| (name.as_str(), json))
}

/// The field of a `Struct`, `ListValue` or `Value` that holds `json`.
fn dynamic_field(descriptor: &MessageDescriptor, json: &Json) -> &'static str {
    match (descriptor.name(), json) {
        ("Struct", _) => "fields",
        ("ListValue", _) => "values",
        (_, Json::Null) => "null_value",
        (_, Json::Bool(_)) => "bool_value",
        (_, Json::Number(_)) => "number_value",
        (_, Json::String(_)) => "string_value",
        (_, Json::Array(_)) => "list_value",
        (_, Json::Object(_)) => "struct_value",
    }
}

fn holds_null(kind: &Kind) -> bool {
    kind.as_message().is_some_and(|message| message.full_name() == "google.protobuf.Value")
        || kind.as_enum().is_some_and(|item| item.full_name() == "google.protobuf.NullValue")
}

fn mismatch(place: &str, expected: &str, json: &Json) -> Error {
    let found = match json {
        Json::Array(_) => "an array".to_owned(),
        Json::Object(_) => "an object".to_owned(),
        scalar => scalar.to_string(),
    };
    error_at(place, format_args!("expected {expected}, found {found}"))
}

fn scalar(kind: &Kind, json: &Json) -> Option<Value> {
    let is_special = matches!(json.as_str(), Some("NaN" | "Infinity" | "-Infinity"));
    Some(match kind {
        Kind::Bool => Value::Bool(json.as_bool()?),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(integer(json)?),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(integer(json)?),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(integer(json)?),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(integer(json)?),
        Kind::Float => Value::F32(number(json).filter(|n: &f32| n.is_finite() || is_special)?),
        Kind::Double => Value::F64(number(json).filter(|n: &f64| n.is_finite() || is_special)?),
        Kind::String => Value::String(json.as_str()?.to_owned()),
        Kind::Bytes => {
            let text = json.as_str()?.trim_end_matches('=');
            Value::Bytes(
                STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text)).ok()?.into(),
            )
        }
        Kind::Enum(item) => Value::EnumNumber(match json {
            Json::Null if holds_null(kind) => 0,
            Json::String(name) => item.get_value_by_name(name)?.number(),
            _ => integer(json)?,
        }),
        Kind::Message(_) => return None,
    })
}

/// A number, with or without quotes.
fn number<T: std::str::FromStr>(json: &Json) -> Option<T> {
    match json {
        Json::String(text) => text.parse().ok(),
        _ => json.as_number()?.to_string().parse().ok(),
    }
}

/// Also accepts `1.0` and `1e3`, as far as a double holds them exactly.
fn integer<T: TryFrom<i128>>(json: &Json) -> Option<T> {
    let whole = || {
        number::<f64>(json)
            .filter(|n| n.fract() == 0.0 && n.abs() < 2f64.powi(53))
            .map(|n| n as i128)
    };
    number::<i128>(json).or_else(whole)?.try_into().ok()
}
