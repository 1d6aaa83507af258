//! Apache Avro. Printing and compatibility follow the Java library.
//!
//! A schema is a graph of [`Node`]s in one vector, so recursive types need no special case.

mod compatibility;
mod decode;
mod encode;
mod field;
mod logical;
mod parse;
mod print;
#[cfg(test)]
mod tests;
mod validate;

use std::ops::Index;

use indexmap::{IndexMap, IndexSet};

use self::logical::Logical;
use crate::Error;
use crate::json::{Json, Object};

/// The deepest nesting that [`Json::parse`] accepts, and so the limit for schemas and records.
const DEPTH_MAX: usize = 127;
/// The maximum size of a converted record.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

/// An index into [`Schema::nodes`].
type Id = usize;

#[derive(Debug)]
pub(crate) struct Schema {
    nodes: Vec<Node>,
    root: Id,
    /// The nodes before this one belong to references.
    first_own: Id,
    /// Decodes the records that do not fit.
    pub(crate) fallback: Option<Box<Self>>,
}

impl Schema {
    pub(crate) fn has_field(&self, name: &str) -> bool {
        matches!(&self[self.root].kind, Kind::Record { fields, .. } if fields.contains_key(name))
    }
}

impl Index<Id> for Schema {
    type Output = Node;

    fn index(&self, id: Id) -> &Node {
        &self.nodes[id]
    }
}

/// A type. All uses of a named type share one node.
#[derive(Debug)]
pub(crate) struct Node {
    kind: Kind,
    named: Option<Box<Named>>,
    logical: Option<Logical>,
    properties: Properties,
}

/// The attributes that Avro does not reserve.
type Properties = Option<Box<Object>>;

#[derive(Debug)]
enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(Id),
    Map(Id),
    Union(Box<Union>),
    Record {
        fields: Box<Fields>,
        is_error: bool,
    },
    Enum {
        symbols: Box<IndexSet<String>>,
        default: Option<usize>,
    },
    Fixed(usize),
    /// A name whose definition the parser has not finished. No parsed schema has one.
    Undefined,
}

#[derive(Debug, Default)]
struct Named {
    /// The full name.
    name: String,
    doc: Option<String>,
    /// Full names.
    aliases: IndexSet<String>,
}

type Fields = IndexMap<String, Field>;

#[derive(Debug)]
struct Field {
    node: Id,
    doc: Option<String>,
    default: Option<Json>,
    /// `None` is ascending.
    order: Option<&'static str>,
    aliases: Vec<String>,
    properties: Properties,
}

#[derive(Debug, Default)]
struct Union {
    /// By [`Node::label`].
    branches: IndexMap<String, Id>,
    /// The number of branches of each [`Shape`].
    shapes: [usize; 6],
}

/// A JSON type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Kind {
    fn primitive(name: &str) -> Option<Self> {
        use Kind::{Boolean, Bytes, Double, Float, Int, Long, Null, String};
        [Null, Boolean, Int, Long, Float, Double, Bytes, String]
            .into_iter()
            .find(|kind| kind.name() == name)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record { .. } => "record",
            Self::Enum { .. } => "enum",
            Self::Fixed(_) => "fixed",
            Self::Undefined => "undefined",
        }
    }
}

impl Node {
    fn new(kind: Kind) -> Self {
        Self { kind, named: None, logical: None, properties: None }
    }

    /// The name that identifies this type among the branches of a union.
    fn label(&self) -> &str {
        self.named.as_ref().map_or_else(|| self.kind.name(), |named| &named.name)
    }

    /// The type as messages show it.
    fn describe(&self) -> String {
        match (&self.kind, &self.named) {
            (Kind::Union(union), _) => format!("union [{}]", list(union.branches.keys())),
            (kind, Some(named)) => format!("{} {}", kind.name(), named.name),
            (kind, None) => kind.name().to_owned(),
        }
    }

    /// The JSON type of decoded values, except for NaN, infinities and times out of range.
    fn shape(&self) -> Shape {
        match self.kind {
            _ if self.logical.is_some() => Shape::String,
            Kind::Null | Kind::Undefined => Shape::Null,
            Kind::Boolean => Shape::Boolean,
            Kind::Int | Kind::Long | Kind::Float | Kind::Double => Shape::Number,
            Kind::Bytes | Kind::String | Kind::Enum { .. } | Kind::Fixed(_) => Shape::String,
            Kind::Array(_) => Shape::Array,
            Kind::Map(_) | Kind::Record { .. } | Kind::Union(_) => Shape::Object,
        }
    }
}

/// Splits a full name into its namespace, which may be empty, and its simple name.
fn split_name(name: &str) -> (&str, &str) {
    name.rsplit_once('.').unwrap_or(("", name))
}

/// Lists the first few names for a message.
fn list<'a>(mut names: impl Iterator<Item = &'a String>) -> String {
    let mut shown: Vec<&str> = names.by_ref().take(10).map(String::as_str).collect();
    shown.extend(names.next().map(|_| "..."));
    shown.join(", ")
}

/// An error that collects its path while it propagates.
struct Fault {
    reason: String,
    /// Innermost first.
    path: Vec<String>,
}

impl Fault {
    fn in_field(mut self, name: &str) -> Self {
        self.path.push(format!(".{name:.100}"));
        self
    }

    fn in_item(mut self, index: usize) -> Self {
        self.path.push(format!("[{index}]"));
        self
    }
}

impl<T: Into<String>> From<T> for Fault {
    fn from(reason: T) -> Self {
        Self { reason: reason.into(), path: Vec::new() }
    }
}

impl From<Fault> for Error {
    fn from(Fault { reason, path }: Fault) -> Self {
        if path.is_empty() {
            return Self::new(reason);
        }
        let path: String = path.into_iter().rev().collect();
        Self::new(format!("field {}: {reason}", path.strip_prefix('.').unwrap_or(&path)))
    }
}

/// Returns the depth inside one more array or object.
fn deeper(depth: usize) -> Result<usize, Fault> {
    if depth >= DEPTH_MAX {
        return Err(format!("the nesting exceeds the limit of {DEPTH_MAX} levels").into());
    }
    Ok(depth + 1)
}

/// The remaining work of an operation whose cost is not linear in its input.
struct Budget(usize);

impl Budget {
    /// Charges one step, and more if the step hashes or copies many `bytes`.
    fn spend(&mut self, bytes: usize) -> Result<(), Fault> {
        self.0 = self.0.saturating_sub(1 + bytes / 32);
        if self.0 == 0 { Err("the complexity limit is exceeded".into()) } else { Ok(()) }
    }
}
