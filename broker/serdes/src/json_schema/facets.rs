//! The constraints of a subschema that involve no further subschema.

use std::cmp::Ordering;
use std::sync::Arc;

use serde_json::Number;

use super::draft::Draft;
use super::number::{self, Bound};
use crate::json::Json;

/// JSON Schema's types made disjoint: `number` is `Integer` or `Fraction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Null,
    Boolean,
    Integer,
    Fraction,
    String,
    Array,
    Object,
}

impl Kind {
    pub(super) const ALL: [Self; 7] = [
        Self::Null,
        Self::Boolean,
        Self::Integer,
        Self::Fraction,
        Self::String,
        Self::Array,
        Self::Object,
    ];

    pub(super) fn of(json: &Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(_) => Self::Boolean,
            Json::Number(value) if number::is_integer(value) => Self::Integer,
            Json::Number(_) => Self::Fraction,
            Json::String(_) => Self::String,
            Json::Array(_) => Self::Array,
            Json::Object(_) => Self::Object,
        }
    }

    pub(super) fn name(self) -> &'static str {
        ["null", "boolean", "integer", "number", "string", "array", "object"][self as usize]
    }
}

/// A value of `enum` or `const`. Values that JSON Schema considers equal have the same text.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Literal {
    pub(super) text: String,
    pub(super) json: Json,
}

impl Literal {
    /// The members of `json` must be sorted.
    pub(super) fn new(mut json: Json) -> Arc<Self> {
        fn simplify(json: &mut Json) {
            match json {
                Json::Number(value) => *value = number::simplified(value),
                Json::Array(items) => items.iter_mut().for_each(simplify),
                Json::Object(members) => members.values_mut().for_each(simplify),
                _ => {}
            }
        }
        simplify(&mut json);
        Arc::new(Self { text: json.to_string(), json })
    }
}

/// An inclusive range of lengths or counts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Count {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Default for Count {
    fn default() -> Self {
        Self { min: 0, max: u64::MAX }
    }
}

impl Count {
    fn read(schema: &Json, min: &str, max: &str, default_min: u64) -> Self {
        let get = |keyword| read_number(schema, keyword)?.as_u64();
        Self { min: get(min).unwrap_or(default_min), max: get(max).unwrap_or(u64::MAX) }
    }

    pub(super) fn intersect(self, other: Self) -> Self {
        Self { min: self.min.max(other.min), max: self.max.min(other.max) }
    }
}

/// The default allows every value.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Facets {
    /// Indexed by [`Kind`].
    pub(super) forbidden: [bool; 7],
    /// Sorted by text.
    pub(super) values: Option<Vec<Arc<Literal>>>,
    pub(super) bounds: Vec<Bound>,
    pub(super) multiple_of: Option<Number>,
    pub(super) length: Count,
    pub(super) pattern: Option<String>,
    pub(super) items: Count,
    pub(super) unique: bool,
    pub(super) contains: Count,
    /// In draft 2019-09, `unevaluatedItems` still applies to the items that match `contains`.
    pub(super) contains_is_hidden: bool,
    pub(super) properties: Count,
    /// Sorted.
    pub(super) required: Vec<String>,
}

impl Facets {
    /// Ignores malformed keywords, which only schemas from another registry can have.
    pub(super) fn read(schema: &Json, draft: Draft) -> Self {
        Self {
            forbidden: read_type(schema),
            values: read_values(schema, draft),
            bounds: read_bounds(schema),
            multiple_of: read_number(schema, "multipleOf").filter(|step| step.as_f64() > Some(0.0)),
            length: Count::read(schema, "minLength", "maxLength", 0),
            pattern: schema.get("pattern").and_then(Json::as_str).map(str::to_owned),
            items: Count::read(schema, "minItems", "maxItems", 0),
            unique: schema.get("uniqueItems") == Some(&Json::Bool(true)),
            contains: match schema.get("contains") {
                Some(_) if draft >= Draft::V2019 => {
                    Count::read(schema, "minContains", "maxContains", 1)
                }
                Some(_) if draft >= Draft::V6 => Count { min: 1, max: u64::MAX },
                _ => Count::default(),
            },
            contains_is_hidden: draft == Draft::V2019 && schema.get("contains").is_some(),
            properties: Count::read(schema, "minProperties", "maxProperties", 0),
            required: schema.get("required").map(read_names).unwrap_or_default(),
        }
    }

    pub(super) fn allows(&self, kind: Kind) -> bool {
        !self.forbidden[kind as usize]
    }

    /// Whether `enum` and `const` allow the value.
    pub(super) fn lists(&self, value: &Literal) -> bool {
        let values = self.values.as_ref();
        values.is_none_or(|all| all.binary_search_by(|own| own.text.cmp(&value.text)).is_ok())
    }

    /// The value of `type` that allows the same kinds.
    pub(super) fn type_names(&self) -> Vec<&'static str> {
        let implied = |kind| kind == Kind::Integer && self.allows(Kind::Fraction);
        Kind::ALL
            .into_iter()
            .filter(|&kind| self.allows(kind) && !implied(kind))
            .map(Kind::name)
            .collect()
    }

    /// The limits on the size of a value of this kind.
    pub(super) fn size(&self, kind: Kind) -> Count {
        match kind {
            Kind::String => self.length,
            Kind::Array => self.items,
            Kind::Object => self.properties,
            _ => Count::default(),
        }
    }
}

pub(super) fn read_names(list: &Json) -> Vec<String> {
    let names = list.as_array().unwrap_or_default().iter().filter_map(Json::as_str);
    let mut names: Vec<_> = names.map(str::to_owned).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn read_number(schema: &Json, keyword: &str) -> Option<Number> {
    schema.get(keyword)?.as_number().map(number::simplified)
}

fn read_type(schema: &Json) -> [bool; 7] {
    let Some(value) = schema.get("type") else { return [false; 7] };
    let names = value.as_array().unwrap_or_else(|| std::slice::from_ref(value));
    let has = |kind: Kind| names.iter().any(|name| name.as_str() == Some(kind.name()));
    if !Kind::ALL.into_iter().any(has) {
        return [false; 7];
    }
    Kind::ALL.map(|kind| !(has(kind) || (kind == Kind::Integer && has(Kind::Fraction))))
}

fn read_values(schema: &Json, draft: Draft) -> Option<Vec<Arc<Literal>>> {
    let constant = schema.get("const").filter(|_| draft >= Draft::V6).cloned().map(Literal::new);
    let Some(listed) = schema.get("enum").and_then(Json::as_array) else {
        return constant.map(|value| vec![value]);
    };
    let mut values: Vec<_> = listed.iter().cloned().map(Literal::new).collect();
    values.retain(|value| constant.as_ref().is_none_or(|constant| constant == value));
    values.sort_unstable_by(|a, b| a.text.cmp(&b.text));
    values.dedup();
    Some(values)
}

/// Reads both forms of exclusive bounds in every draft, because generators mix them up.
fn read_bounds(schema: &Json) -> Vec<Bound> {
    let mut bounds = Vec::new();
    for (side, plain, strict) in [
        (Ordering::Greater, "minimum", "exclusiveMinimum"),
        (Ordering::Less, "maximum", "exclusiveMaximum"),
    ] {
        let flag = schema.get(strict) == Some(&Json::Bool(true));
        for (keyword, exclusive) in [(plain, flag), (strict, true)] {
            bounds.extend(read_number(schema, keyword).map(|limit| Bound {
                limit,
                side,
                exclusive,
            }));
        }
    }
    bounds
}
