//! Converts Avro's binary encoding to readable JSON, from which `encode` restores the same value.

use prost_reflect::prost::encoding::encode_varint;
use serde::Serialize;

use super::logical::format_uuid;
use super::{Fault, Id, Kind, Logical, Node, OUTPUT_BYTES_MAX, Schema, Shape, Union, deeper};
use crate::{Datum, Error, Root};

/// Nulls and records take no bytes, so a short payload can stand for any amount of JSON. Every
/// value adds to the output, so these limits also bound the time.
const OUTPUT_BYTES_BASE: usize = 1 << 20;
const EXPANSION_MAX: usize = 256;

impl Schema {
    #[cfg(test)]
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Error> {
        self.decode_within(payload, usize::MAX).map(|it| it.json)
    }

    pub(crate) fn decode_within(&self, payload: &[u8], bytes_max: usize) -> Result<Datum, Error> {
        let own = self.decode_own(payload, bytes_max);
        let root = Root { is_fallback: own.is_err(), ..Root::default() };
        let json = own.or_else(|error| {
            self.fallback
                .as_ref()
                .and_then(|it| it.decode_own(payload, bytes_max).ok())
                .ok_or(error)
        })?;
        Ok(Datum { json, root, ..Datum::default() })
    }

    fn decode_own(&self, payload: &[u8], bytes_max: usize) -> Result<String, Error> {
        // Serializers omit the length of a value that is nothing but bytes.
        let mut framed = Vec::new();
        let mut payload = payload;
        if matches!(self[self.root].kind, Kind::Bytes) {
            encode_varint(2 * payload.len() as u64, &mut framed);
            framed.extend_from_slice(payload);
            payload = &framed;
        }
        self.decode_node(self.root, payload, bytes_max)
    }

    pub(super) fn decode_node(
        &self,
        id: Id,
        payload: &[u8],
        bytes_max: usize,
    ) -> Result<String, Error> {
        let limit = payload
            .len()
            .saturating_mul(EXPANSION_MAX)
            .clamp(OUTPUT_BYTES_BASE, OUTPUT_BYTES_MAX)
            .min(bytes_max);
        let mut decoder =
            Decoder { schema: self, input: Input(payload), output: Vec::new(), limit };
        decoder.value(id, 0)?;
        if !decoder.input.0.is_empty() {
            let (size, used) = (payload.len(), payload.len() - decoder.input.0.len());
            return Err(Error::new(format!("the value ends after {used} of {size} bytes")));
        }
        Ok(String::from_utf8(decoder.output).expect("JSON is UTF-8"))
    }
}

#[derive(Clone, Copy)]
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, size: usize) -> Result<&'a [u8], Fault> {
        Ok(self.0.split_off(..size).ok_or("the data is truncated")?)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        Ok(self.take(N)?.try_into().expect("the slice has N bytes"))
    }

    fn long(&mut self) -> Result<i64, Fault> {
        let mut zigzag = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 && (shift < 63 || byte <= 1) {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err("an integer has more than 64 bits".into())
    }

    fn index(&mut self, count: usize, of: &str) -> Result<usize, Fault> {
        let index = self.long()?;
        let valid = usize::try_from(index).ok().filter(|&index| index < count);
        valid.ok_or_else(|| format!("the {of} index {index} is out of range").into())
    }

    fn bytes(&mut self) -> Result<&'a [u8], Fault> {
        let size = usize::try_from(self.long()?).map_err(|_| "a length is negative")?;
        self.take(size)
    }

    fn string(&mut self) -> Result<&'a str, Fault> {
        Ok(str::from_utf8(self.bytes()?).map_err(|_| "a string is not valid UTF-8")?)
    }

    /// Reads the item count of a block. A negative count is followed by the block's size.
    fn block(&mut self) -> Result<u64, Fault> {
        let count = self.long()?;
        if count < 0 {
            self.long()?;
        }
        Ok(count.unsigned_abs())
    }

    fn peek_map_key(mut self) -> Option<&'a str> {
        if self.block().ok()? == 0 { None } else { self.string().ok() }
    }
}

struct Decoder<'a> {
    schema: &'a Schema,
    input: Input<'a>,
    output: Vec<u8>,
    limit: usize,
}

impl Decoder<'_> {
    fn write(&mut self, value: impl Serialize) {
        serde_json::to_writer(&mut self.output, &value).expect("scalars serialize");
    }

    fn key(&mut self, name: &str) {
        self.write(name);
        self.output.push(b':');
    }

    fn value(&mut self, id: Id, depth: usize) -> Result<(), Fault> {
        let node = &self.schema[id];
        match &node.kind {
            Kind::Union(union) => self.union(union, depth)?,
            Kind::Array(items) => {
                let depth = deeper(depth)?;
                self.blocks(*b"[]", |this, index| {
                    this.value(*items, depth).map_err(|fault| fault.in_item(index))
                })?;
            }
            Kind::Map(values) => {
                let depth = deeper(depth)?;
                self.blocks(*b"{}", |this, _| {
                    let key = this.input.string()?;
                    this.key(key);
                    this.value(*values, depth).map_err(|fault| fault.in_field(key))
                })?;
            }
            Kind::Record { fields, .. } => {
                let depth = deeper(depth)?;
                self.output.push(b'{');
                for (index, (name, field)) in fields.iter().enumerate() {
                    self.output.extend((index > 0).then_some(b','));
                    self.key(name);
                    self.value(field.node, depth).map_err(|fault| fault.in_field(name))?;
                }
                self.output.push(b'}');
            }
            _ => self.scalar(node)?,
        }
        if self.output.len() > self.limit {
            return Err(
                format!("the decoded record exceeds the limit of {} bytes", self.limit).into()
            );
        }
        Ok(())
    }

    fn blocks(
        &mut self,
        [open, close]: [u8; 2],
        item: impl Fn(&mut Self, usize) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.output.push(open);
        let mut index = 0;
        while let count @ 1.. = self.input.block()? {
            for _ in 0..count {
                self.output.extend((index > 0).then_some(b','));
                item(self, index)?;
                index += 1;
            }
        }
        self.output.push(close);
        Ok(())
    }

    /// Writes the plain value if it identifies its branch, and `{"BRANCH": value}` otherwise.
    fn union(&mut self, union: &Union, depth: usize) -> Result<(), Fault> {
        let id = union.branches[self.input.index(union.branches.len(), "union")?];
        let node = &self.schema[id];
        let first_key = match &node.kind {
            Kind::Record { fields, .. } if fields.len() == 1 => {
                fields.keys().next().map(String::as_str)
            }
            Kind::Map(_) => self.input.peek_map_key(),
            _ => None,
        };
        let resembles_wrapper = first_key.is_some_and(|key| union.branches.contains_key(key));
        if union.shapes[node.shape() as usize] == 1 && !resembles_wrapper {
            let (input, start) = (self.input, self.output.len());
            self.value(id, depth)?;
            // Only scalars have an unusual shape, so the second attempt below is cheap.
            let has_usual_shape = (self.output[start] == b'"') == (node.shape() == Shape::String);
            if has_usual_shape || union.branches.len() - union.shapes[Shape::Null as usize] == 1 {
                return Ok(());
            }
            self.input = input;
            self.output.truncate(start);
        }
        self.output.push(b'{');
        self.key(node.label());
        self.value(id, deeper(depth)?)?;
        self.output.push(b'}');
        Ok(())
    }

    fn scalar(&mut self, node: &Node) -> Result<(), Fault> {
        match &node.kind {
            Kind::Boolean => match self.input.array()? {
                [byte @ (0 | 1)] => self.write(byte == 1),
                [byte] => return Err(format!("the byte {byte} is not a boolean").into()),
            },
            Kind::Int | Kind::Long => {
                let number = self.input.long()?;
                if matches!(node.kind, Kind::Int) && i32::try_from(number).is_err() {
                    return Err(format!("{number} is not a valid int").into());
                }
                if let Some(Logical::Temporal(temporal)) = node.logical
                    && let Some(text) = temporal.format(number)
                {
                    self.write(text);
                } else {
                    self.write(number);
                }
            }
            Kind::Float => self.input.array().map(|bytes| self.float(f32::from_le_bytes(bytes)))?,
            Kind::Double => {
                self.input.array().map(|bytes| self.float(f64::from_le_bytes(bytes)))?
            }
            Kind::String => self.input.string().map(|text| self.write(text))?,
            Kind::Bytes => self.input.bytes().and_then(|bytes| self.binary(node, bytes))?,
            Kind::Fixed(size) => {
                self.input.take(*size).and_then(|bytes| self.binary(node, bytes))?
            }
            Kind::Enum { symbols, .. } => {
                let index = self.input.index(symbols.len(), "enum")?;
                self.write(&symbols[index]);
            }
            _ => self.write(()),
        }
        Ok(())
    }

    fn float(&mut self, number: impl Serialize + Into<f64> + Copy) {
        match number.into() {
            f64::INFINITY => self.write("Infinity"),
            f64::NEG_INFINITY => self.write("-Infinity"),
            double if double.is_nan() => self.write("NaN"),
            _ => self.write(number),
        }
    }

    fn binary(&mut self, node: &Node, bytes: &[u8]) -> Result<(), Fault> {
        self.write(match node.logical {
            Some(Logical::Decimal(decimal)) => decimal.format(bytes)?,
            Some(Logical::Uuid) => format_uuid(bytes),
            _ => bytes.iter().copied().map(char::from).collect(),
        });
        Ok(())
    }
}
