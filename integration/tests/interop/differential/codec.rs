//! Converts between JSON values and message bodies. Bytes are hex strings and UUIDs are base64.

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut};
use protocol_compat::ids::{Uuid, from_base64, to_base64};
use protocol_compat::private_tags::{HIDDEN_TOPICS, LINEAGE, PrivateTag};
use serde_json::{Map, Value};

use super::records;
use super::schema::{Field, Type};

/// The fields that Kelda sends without being asked, and that Kafka and its clients ignore.
const PRIVATE_TAGS: [PrivateTag; 2] = [LINEAGE, HIDDEN_TOPICS];

/// The encoding of one API version.
#[derive(Clone, Copy)]
pub(crate) struct Format {
    pub(crate) version: i16,
    pub(crate) flexible: bool,
}

impl Format {
    /// Omitted fields take their defaults, and fields of other versions are dropped.
    pub(crate) fn encode(self, fields: &[Field], value: &Value, out: &mut Vec<u8>) -> Result<()> {
        for name in value.as_object().context("expected an object")?.keys() {
            ensure!(fields.iter().any(|field| field.name == *name), "unknown field {name}");
        }
        let mut tagged = Vec::new();
        for field in fields.iter().filter(|field| field.versions.contains(&self.version)) {
            let value = value.get(&field.name).unwrap_or(&field.default);
            let mut bytes = Vec::new();
            self.put(&field.kind, field.nullable.contains(&self.version), value, &mut bytes)
                .with_context(|| format!("{} = {value}", field.name))?;
            match field.tag {
                Some(_) if *value == field.default => {}
                Some(tag) => tagged.push((tag, bytes)),
                None => out.extend(bytes),
            }
        }
        if self.flexible {
            tagged.sort();
            put_uvarint(out, tagged.len() as u64);
            for (tag, bytes) in tagged {
                put_uvarint(out, tag);
                put_uvarint(out, bytes.len() as u64);
                out.extend(bytes);
            }
        }
        Ok(())
    }

    fn put(self, kind: &Type, nullable: bool, value: &Value, out: &mut Vec<u8>) -> Result<()> {
        let text = || value.as_str().context("expected a string");
        let mut sized = |bytes: &[u8]| {
            self.put_length(kind, bytes.len() as i64, out);
            out.extend_from_slice(bytes);
        };
        match kind {
            Type::Bool => out.push(value.as_bool().context("expected a boolean")?.into()),
            Type::Int(size) => out.put_int(value.as_i64().context("expected an integer")?, *size),
            Type::Uint16 => out.put_uint(value.as_u64().context("expected an integer")?, 2),
            Type::Float => out.put_f64(value.as_f64().context("expected a number")?),
            Type::Uuid => out.extend(from_base64(text()?)?.as_bytes()),
            Type::Struct(_) if nullable && value.is_null() => out.put_i8(-1),
            Type::Struct(fields) => {
                out.extend(nullable.then_some(1));
                self.encode(fields, value, out)?;
            }
            _ if value.is_null() => self.put_length(kind, if nullable { -1 } else { 0 }, out),
            Type::String => sized(text()?.as_bytes()),
            Type::Bytes => sized(&from_hex(text()?)?),
            Type::Records => sized(&records::encode(value)?),
            Type::Array(element) => {
                let items = value.as_array().context("expected an array")?;
                self.put_length(kind, items.len() as i64, out);
                for item in items {
                    self.put(element, false, item, out)?;
                }
            }
        }
        Ok(())
    }

    fn put_length(self, kind: &Type, length: i64, out: &mut Vec<u8>) {
        match kind {
            _ if self.flexible => put_uvarint(out, (length + 1).cast_unsigned()),
            Type::String => out.put_int(length, 2),
            _ => out.put_int(length, 4),
        }
    }

    /// Tagged fields that have their default value are omitted.
    pub(crate) fn decode(self, fields: &[Field], input: &mut &[u8]) -> Result<Value> {
        let present = || fields.iter().filter(|field| field.versions.contains(&self.version));
        let get = |field: &Field, input: &mut &[u8]| {
            self.get(&field.kind, field.nullable.contains(&self.version), input)
                .with_context(|| field.name.clone())
        };
        let mut object = Map::new();
        for field in present().filter(|field| field.tag.is_none()) {
            object.insert(field.name.clone(), get(field, input)?);
        }
        for _ in 0..if self.flexible { get_uvarint(input)? } else { 0 } {
            let (tag, size) = (get_uvarint(input)?, get_uvarint(input)?);
            if PRIVATE_TAGS.iter().any(|it| u64::try_from(it.number) == Ok(tag)) {
                take(input, size.try_into()?)?;
                continue;
            }
            let field = present().find(|field| field.tag == Some(tag)).context("unknown tag")?;
            let value = get(field, &mut take(input, size.try_into()?)?)?;
            if value != field.default {
                object.insert(field.name.clone(), value);
            }
        }
        Ok(object.into())
    }

    fn get(self, kind: &Type, nullable: bool, input: &mut &[u8]) -> Result<Value> {
        Ok(match kind {
            Type::Bool => (input.try_get_u8()? != 0).into(),
            Type::Int(size) => take(input, *size)?.get_int(*size).into(),
            Type::Uint16 => input.try_get_u16()?.into(),
            Type::Float => input.try_get_f64()?.into(),
            Type::Uuid => to_base64(Uuid::from_u128(input.try_get_u128()?)).into(),
            Type::Struct(_) if nullable && input.try_get_i8()? < 0 => Value::Null,
            Type::Struct(fields) => self.decode(fields, input)?,
            _ => {
                let Ok(length) = usize::try_from(self.get_length(kind, input)?) else {
                    ensure!(nullable, "null in a field that is not nullable");
                    return Ok(Value::Null);
                };
                match kind {
                    Type::Array(element) => (0..length)
                        .map(|_| self.get(element, false, input))
                        .collect::<Result<_>>()?,
                    Type::Records => records::decode(take(input, length)?)?,
                    Type::Bytes => to_hex(take(input, length)?).into(),
                    _ => str::from_utf8(take(input, length)?)?.into(),
                }
            }
        })
    }

    fn get_length(self, kind: &Type, input: &mut &[u8]) -> Result<i64> {
        Ok(match kind {
            _ if self.flexible => get_uvarint(input)?.cast_signed() - 1,
            Type::String => input.try_get_i16()?.into(),
            _ => input.try_get_i32()?.into(),
        })
    }
}

pub(crate) fn take<'a>(input: &mut &'a [u8], size: usize) -> Result<&'a [u8]> {
    input.split_off(..size).context("truncated input")
}

pub(crate) fn put_uvarint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(crate) fn get_uvarint(input: &mut &[u8]) -> Result<u64> {
    let size = input.iter().position(|byte| *byte < 0x80).context("truncated varint")? + 1;
    Ok(take(input, size)?.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn from_hex(text: &str) -> Result<Vec<u8>> {
    let byte = |digits| Ok(u8::from_str_radix(str::from_utf8(digits)?, 16)?);
    text.as_bytes().chunks(2).map(byte).collect()
}
