//! Finds the types of a field, and reads the messages that stand for a date, a time or a decimal.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use num_bigint::BigInt;
use prost_reflect::{Kind, MessageDescriptor};

use super::Schema;
use super::builtin::{JsonForm, json_form};
use super::link::enum_name;
use crate::json::Json;
use crate::{Field, FieldType};

/// Conversion from binary to decimal takes quadratic time.
const DECIMAL_BYTES_MAX: usize = 416;

/// A message whose JSON may be an object, although it stands for one value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WellKnown {
    /// An object only outside the years 1 to 9999.
    Timestamp,
    Date,
    TimeOfDay,
    GoogleDecimal,
    ConfluentDecimal,
}

impl WellKnown {
    fn of(message: &MessageDescriptor) -> Option<(Self, FieldType)> {
        Some(match message.full_name() {
            "google.protobuf.Timestamp" => (Self::Timestamp, FieldType::Timestamp),
            "google.type.Date" => (Self::Date, FieldType::Date),
            "google.type.TimeOfDay" => (Self::TimeOfDay, FieldType::LocalTime),
            "google.type.Decimal" => (Self::GoogleDecimal, FieldType::Number),
            "confluent.type.Decimal" => (Self::ConfluentDecimal, FieldType::Number),
            _ => return None,
        })
    }

    pub(crate) fn scalar(self, object: &str) -> Option<String> {
        let object = Json::parse(object).ok()?;
        let number = |name| object.get(name)?.as_number()?.as_i64();
        Some(match self {
            Self::Timestamp => object.get("seconds")?.as_str()?.to_owned(),
            Self::Date => {
                format!("\"{:04}-{:02}-{:02}\"", number("year")?, number("month")?, number("day")?)
            }
            Self::TimeOfDay => format!(
                "\"{:02}:{:02}:{:02}.{:09}\"",
                number("hours")?,
                number("minutes")?,
                number("seconds")?,
                number("nanos")?
            ),
            Self::GoogleDecimal => match object.get("value")? {
                Json::String(text) if text.is_empty() => "0".to_owned(),
                value => value.to_string(),
            },
            Self::ConfluentDecimal => {
                let bytes = STANDARD.decode(object.get("value")?.as_str()?).ok();
                let bytes = bytes.filter(|it| it.len() <= DECIMAL_BYTES_MAX)?;
                format!("{}e{}", BigInt::from_signed_bytes_be(&bytes), -number("scale")?)
            }
        })
    }
}

impl Schema {
    pub(crate) fn field(&self, root: &MessageDescriptor, path: &[&str]) -> Field {
        let (mut kind, mut field) = (Kind::Message(root.clone()), Field::default());
        for name in path {
            let next = match (self.types.map_fields(&kind), &kind) {
                (Some((_, value)), _) => Some(value),
                (_, Kind::Message(message)) => match json_form(message) {
                    JsonForm::Fields => message.get_field_by_name(name),
                    JsonForm::Any | JsonForm::Dynamic => {
                        field.types.insert(FieldType::Any);
                        None
                    }
                    JsonForm::Wrapper | JsonForm::Text => None,
                },
                _ => None,
            };
            let Some(next) = next else { return field };
            kind = next.kind();
        }
        let found = field_type(&kind, &mut field);
        field.types.insert(found);
        field
    }
}

fn field_type(kind: &Kind, field: &mut Field) -> FieldType {
    match kind {
        Kind::Bool => FieldType::Boolean,
        Kind::String | Kind::Bytes => FieldType::Text,
        Kind::Enum(item) => {
            field.symbols.extend(item.values().filter_map(|it| enum_name(item, it.number())));
            FieldType::Enum
        }
        Kind::Message(message) => {
            if let Some((well_known, found)) = WellKnown::of(message) {
                field.well_known = Some(well_known);
                field.overflows_to_number = found == FieldType::Timestamp;
                return found;
            }
            match (json_form(message), message.get_field(1)) {
                (JsonForm::Wrapper, Some(value)) => field_type(&value.kind(), field),
                (JsonForm::Text, _) if message.name() == "Duration" => FieldType::Duration,
                (JsonForm::Text, _) => FieldType::Text,
                (JsonForm::Dynamic, _) => FieldType::Any,
                _ => FieldType::Object,
            }
        }
        _ => FieldType::Number,
    }
}
