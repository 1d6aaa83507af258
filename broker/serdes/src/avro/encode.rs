//! Converts JSON to Avro's binary encoding. A union's value may be plain or wrapped as `{"BRANCH":
//! value}`.

use super::logical::parse_uuid;
use super::{
    Budget, Fault, Field, Fields, Id, Kind, Logical, Node, OUTPUT_BYTES_MAX, Schema, Shape, Union,
    deeper, list,
};
use crate::Error;
use crate::json::{Json, Object};

/// Trying union branches and expanding defaults can both take exponential time.
pub(super) const STEPS_BASE: usize = 500_000;
const STEPS_PER_BYTE: usize = 32;
/// The charge for building the error of a branch that does not match.
const MISMATCH_COST: usize = 256;

impl Schema {
    pub(crate) fn encode(&self, json: &str, _message: Option<&str>) -> Result<Vec<u8>, Error> {
        let budget = Budget(STEPS_BASE + STEPS_PER_BYTE * json.len());
        let mut encoder = Encoder { schema: self, output: Vec::new(), budget, in_default: false };
        encoder.value(self.root, &Json::parse(json)?, 0)?;
        if matches!(self[self.root].kind, Kind::Bytes) {
            // Serializers omit the length.
            let length = encoder.output.iter().position(|byte| *byte < 0x80);
            encoder.output.drain(..length.map_or(0, |last| last + 1));
        }
        Ok(encoder.output)
    }

    /// The default of a field as the JSON of decoded records, if it is valid and within the budget.
    pub(super) fn default_json(&self, field: &Field, budget: &mut Budget) -> Option<String> {
        let mut encoder = Encoder {
            schema: self,
            output: Vec::new(),
            budget: Budget(budget.0),
            in_default: true,
        };
        let written = encoder.value(field.node, field.default.as_ref()?, 0);
        *budget = encoder.budget;
        written.ok().and_then(|()| self.decode_node(field.node, &encoder.output, usize::MAX).ok())
    }
}

struct Encoder<'a> {
    schema: &'a Schema,
    output: Vec<u8>,
    budget: Budget,
    /// A default has no wrappers and no text forms of logical types.
    in_default: bool,
}

impl Encoder<'_> {
    fn long(&mut self, number: i64) {
        let mut zigzag = ((number << 1) ^ (number >> 63)).cast_unsigned();
        while zigzag >= 0x80 {
            self.output.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.output.push(zigzag as u8);
    }

    fn count(&mut self, count: usize) {
        self.long(count as i64);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.output.extend(bytes);
    }

    fn value(&mut self, id: Id, value: &Json, depth: usize) -> Result<(), Fault> {
        self.budget.spend(value.as_str().map_or(0, str::len))?;
        let node = &self.schema[id];
        match (&node.kind, value) {
            (Kind::Union(union), _) => self.union(node, union, value, depth)?,
            (Kind::Record { fields, .. }, Json::Object(members)) => {
                self.record(node, fields, members, deeper(depth)?)?
            }
            (Kind::Array(id), Json::Array(items)) => {
                self.count(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.value(*id, item, deeper(depth)?).map_err(|fault| fault.in_item(index))?;
                }
                self.output.extend((!items.is_empty()).then_some(0));
            }
            (Kind::Map(id), Json::Object(members)) => {
                self.count(members.len());
                for (key, member) in members.iter() {
                    self.budget.spend(key.len())?;
                    self.bytes(key.as_bytes());
                    self.value(*id, member, deeper(depth)?).map_err(|fault| fault.in_field(key))?;
                }
                self.output.extend((!members.is_empty()).then_some(0));
            }
            _ => self.scalar(node, value)?,
        }
        if self.output.len() > OUTPUT_BYTES_MAX {
            return Err(format!(
                "the encoded record exceeds the limit of {OUTPUT_BYTES_MAX} bytes"
            )
            .into());
        }
        Ok(())
    }

    fn record(
        &mut self,
        node: &Node,
        fields: &Fields,
        members: &Object,
        depth: usize,
    ) -> Result<(), Fault> {
        for name in members.keys() {
            self.budget.spend(name.len())?;
            if !self.in_default && !fields.contains_key(name) {
                return Err(
                    Fault::from(format!("{} has no such field", node.describe())).in_field(name)
                );
            }
        }
        for (name, field) in fields {
            self.budget.spend(name.len())?;
            let written = match (members.get(name), &field.default) {
                (Some(member), _) => self.value(field.node, member, depth),
                (None, Some(default)) => self.default(field.node, default, depth),
                (None, None) => Err("the field is missing and has no default".into()),
            };
            written.map_err(|fault| fault.in_field(name))?;
        }
        Ok(())
    }

    fn default(&mut self, id: Id, default: &Json, depth: usize) -> Result<(), Fault> {
        if self.in_default {
            return self.value(id, default, depth);
        }
        self.in_default = true;
        let written = self.value(id, default, depth);
        self.in_default = false;
        written.map_err(|fault| Fault {
            reason: format!("in the schema's default: {}", fault.reason),
            ..fault
        })
    }

    /// Writes the first candidate that matches. Otherwise reports the one that matched to the
    /// greatest depth.
    fn union(
        &mut self,
        node: &Node,
        union: &Union,
        value: &Json,
        depth: usize,
    ) -> Result<(), Fault> {
        let mut closest = None;
        if let Json::Object(members) = value
            && let (Some((label, inner)), 1, false) =
                (members.first(), members.len(), self.in_default)
        {
            self.budget.spend(label.len())?;
            if let Some(index) = union.branches.get_index_of(label) {
                let Err(fault) = self.branch(union, index, inner, depth) else { return Ok(()) };
                closest = Some(fault.in_field(label));
            }
        }
        let mut candidates = Vec::new();
        for (index, &id) in union.branches.values().enumerate() {
            self.budget.spend(0)?;
            let rank = rank(&self.schema[id], value);
            candidates.extend(rank.map(|rank| (if self.in_default { 0 } else { rank }, index)));
        }
        candidates.sort_unstable();
        let mut is_tied = false;
        for (_, index) in candidates {
            let Err(fault) = self.branch(union, index, value, depth) else { return Ok(()) };
            self.budget.spend(MISMATCH_COST + fault.reason.len())?;
            match &closest {
                Some(other) if other.path.len() >= fault.path.len() => {
                    is_tied |= other.path.len() == fault.path.len()
                        && union.shapes[Shape::Object as usize] > 1
                }
                _ => (closest, is_tied) = (Some(fault), false),
            }
        }
        let mut fault = closest.unwrap_or_else(|| mismatch(node, value));
        if is_tied && !fault.reason.ends_with(HINT) {
            fault.reason += HINT;
        }
        Err(fault)
    }

    fn branch(
        &mut self,
        union: &Union,
        index: usize,
        value: &Json,
        depth: usize,
    ) -> Result<(), Fault> {
        let start = self.output.len();
        self.count(index);
        self.value(union.branches[index], value, depth).inspect_err(|_| self.output.truncate(start))
    }

    fn scalar(&mut self, node: &Node, value: &Json) -> Result<(), Fault> {
        let invalid = || Fault::from(format!("{value} is not a valid {}", node.describe()));
        match (&node.kind, node.logical.filter(|_| !self.in_default), value) {
            (_, Some(Logical::Temporal(temporal)), Json::String(text)) => {
                self.long(temporal.parse(text)?)
            }
            (_, Some(Logical::Uuid), Json::String(text)) => self.output.extend(parse_uuid(text)?),
            (Kind::Fixed(size), Some(Logical::Decimal(decimal)), _) => {
                self.fixed(*size, &decimal.parse(value, *size)?)?
            }
            (_, Some(Logical::Decimal(decimal)), _) => self.bytes(&decimal.parse(value, 0)?),
            (Kind::Null, _, Json::Null) => {}
            (Kind::Boolean, _, Json::Bool(flag)) => self.output.push(u8::from(*flag)),
            (Kind::Int, _, Json::Number(number)) => {
                let number = self.integer(number).filter(|it| i32::try_from(*it).is_ok());
                self.long(number.ok_or_else(invalid)?);
            }
            (Kind::Long, _, Json::Number(number)) => {
                self.long(self.integer(number).ok_or_else(invalid)?)
            }
            (Kind::Float, _, Json::Number(number)) => {
                // Through text, because a cast from the double would round twice.
                let float =
                    number.to_string().parse::<f32>().ok().filter(|float| float.is_finite());
                self.output.extend(float.ok_or_else(invalid)?.to_le_bytes());
            }
            (Kind::Double, _, Json::Number(number)) => {
                self.output.extend(number.as_f64().ok_or_else(invalid)?.to_le_bytes())
            }
            (Kind::Float, _, Json::String(text)) => {
                self.output.extend(non_finite(text).ok_or_else(invalid)?.to_le_bytes())
            }
            (Kind::Double, _, Json::String(text)) => {
                self.output.extend(f64::from(non_finite(text).ok_or_else(invalid)?).to_le_bytes())
            }
            (Kind::String, _, Json::String(text)) => self.bytes(text.as_bytes()),
            (Kind::Bytes, _, Json::String(text)) => self.bytes(&latin1(text)?),
            (Kind::Fixed(size), _, Json::String(text)) => self.fixed(*size, &latin1(text)?)?,
            (Kind::Enum { symbols, .. }, _, Json::String(text)) => {
                let unknown = || {
                    format!("\"{text:.100}\" is not one of the symbols {}", list(symbols.iter()))
                };
                self.count(symbols.get_index_of(text).ok_or_else(unknown)?);
            }
            _ => return Err(mismatch(node, value)),
        }
        Ok(())
    }

    /// Data frames and spreadsheets write 1 as `1.0`. Beyond 15 digits, a double may be rounded.
    fn integer(&self, number: &serde_json::Number) -> Option<i64> {
        let is_whole = |it: &f64| !self.in_default && it.fract() == 0.0 && it.abs() < 1e15;
        number.as_i64().or_else(|| number.as_f64().filter(is_whole).map(|it| it as i64))
    }

    fn fixed(&mut self, size: usize, bytes: &[u8]) -> Result<(), Fault> {
        if bytes.len() != size {
            return Err(format!("expected {size} bytes, found {}", bytes.len()).into());
        }
        self.output.extend(bytes);
        Ok(())
    }
}

const HINT: &str = "; no other branch of the union matches (select one with {\"BRANCH\": value})";

/// The order in which a plain value tries a branch: exact types first. `None` if the branch cannot
/// match.
fn rank(branch: &Node, value: &Json) -> Option<u8> {
    let shape = match value {
        Json::Null => Shape::Null,
        Json::Bool(_) => Shape::Boolean,
        Json::Number(_) => Shape::Number,
        Json::String(_) => Shape::String,
        Json::Array(_) => Shape::Array,
        Json::Object(_) => Shape::Object,
    };
    match (&branch.kind, shape) {
        (Kind::Float | Kind::Double, Shape::String) => Some(3),
        (_, Shape::Number) if branch.logical.is_some() => Some(3),
        _ if branch.shape() != shape => None,
        (Kind::Float, _) => Some(2),
        (Kind::Int | Kind::Long, _) if value.as_number().is_some_and(|it| it.is_f64()) => Some(3),
        (Kind::Double | Kind::Bytes | Kind::Map(_), _) if branch.logical.is_none() => Some(1),
        _ => Some(0),
    }
}

fn mismatch(node: &Node, value: &Json) -> Fault {
    format!("expected {}, found {}", node.describe(), value.kind()).into()
}

fn non_finite(text: &str) -> Option<f32> {
    match text {
        "NaN" => Some(f32::NAN),
        "Infinity" => Some(f32::INFINITY),
        "-Infinity" => Some(f32::NEG_INFINITY),
        _ => None,
    }
}

fn latin1(text: &str) -> Result<Vec<u8>, Fault> {
    let bytes: Result<_, _> = text.chars().map(u8::try_from).collect();
    Ok(bytes.map_err(|_| "bytes are written as characters from \\u0000 to \\u00ff")?)
}
