//! Parses a schema and its references. The checks that only new schemas get are in `validate`.

use std::collections::HashMap;

use indexmap::IndexSet;
use serde_json::Number;

use super::{
    Budget, DEPTH_MAX, Fault, Field, Fields, Id, Kind, Logical, Named, Node, Properties, Schema,
    Union, split_name,
};
use crate::Error;
use crate::json::{Json, Object};

const NAME_BYTES_MAX: usize = 1024;
/// Bounds the memory of full names, each of which repeats its namespace.
const NAME_STEPS_MAX: usize = 500_000;

/// Attributes that are never properties. The last is reserved in enums only.
const TYPE_ATTRIBUTES: [&str; 11] = [
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
    "default",
];
const FIELD_ATTRIBUTES: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

impl Schema {
    pub(crate) fn parse(text: &str, imports: &[(&str, &str)]) -> Result<Self, Error> {
        let mut parser = Parser {
            nodes: Vec::new(),
            names: HashMap::new(),
            budget: Budget(NAME_STEPS_MAX),
            has_forward_reference: false,
        };
        for (name, text) in imports {
            parser
                .document(text)
                .map_err(|error| Error::new(format!("reference {name}: {error}")))?;
        }
        let first_own = parser.nodes.len();
        let root = parser.document(text)?;
        parser.count_shapes();
        parser.nodes.shrink_to_fit();
        let schema = Self { nodes: parser.nodes, root, first_own, fallback: None };
        // Printing moves each definition to its first use, which can nest it deeper.
        if parser.has_forward_reference && Json::parse(&schema.canonical()).is_err() {
            return Err(Error::new(format!(
                "with each type defined at its first use, the nesting exceeds the limit of {DEPTH_MAX} levels"
            )));
        }
        Ok(schema)
    }
}

struct Parser {
    nodes: Vec<Node>,
    names: HashMap<String, Id>,
    budget: Budget,
    has_forward_reference: bool,
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<Id, Error> {
        let json = Json::parse(text).or_else(|_| Json::parse(&without_comments(text)))?;
        let first = self.nodes.len();
        let root = self.node(&json, "")?;
        match self.nodes[first..].iter().find(|node| matches!(node.kind, Kind::Undefined)) {
            Some(node) => Err(Error::new(format!(
                "the type {:?} is not defined in the schema or its references",
                node.label()
            ))),
            None => Ok(root),
        }
    }

    fn push(&mut self, node: Node) -> Id {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn node(&mut self, json: &Json, namespace: &str) -> Result<Id, Fault> {
        let object = match json {
            Json::String(name) => return self.reference(name, namespace),
            Json::Array(branches) => return self.union(branches, namespace),
            Json::Object(object) => object,
            _ => {
                return Err(format!(
                    "a type must be a string, an object or an array, not {}",
                    json.kind()
                )
                .into());
            }
        };
        let kind = match string(object, "type")? {
            "array" => Kind::Array(self.node(required(object, "items")?, namespace)?),
            "map" => Kind::Map(self.node(required(object, "values")?, namespace)?),
            keyword @ ("record" | "error" | "enum" | "fixed") => {
                return self.definition(keyword, object, namespace);
            }
            name => match Kind::primitive(name) {
                Some(kind) => kind,
                None => return self.reference(name, namespace),
            },
        };
        Ok(self.push(annotated(kind, object)))
    }

    fn full_name(&mut self, name: &str, namespace: &str) -> Result<String, Fault> {
        let full = match name.rsplit_once('.').unwrap_or((namespace, name)) {
            ("", simple) => simple.to_owned(),
            (namespace, simple) => format!("{namespace}.{simple}"),
        };
        self.budget.spend(full.len())?;
        bounded(&full)
    }

    fn reference(&mut self, name: &str, namespace: &str) -> Result<Id, Fault> {
        if let Some(kind) = Kind::primitive(name) {
            return Ok(self.push(Node::new(kind)));
        }
        let full = self.full_name(name, namespace)?;
        if let Some(&id) = self.names.get(&full).or_else(|| self.names.get(name)) {
            return Ok(id);
        }
        self.has_forward_reference = true;
        Ok(self.declare(&full))
    }

    fn declare(&mut self, name: &str) -> Id {
        if let Some(&id) = self.names.get(name) {
            return id;
        }
        let named = Some(Box::new(Named { name: name.to_owned(), ..Named::default() }));
        let id = self.push(Node { named, ..Node::new(Kind::Undefined) });
        self.names.insert(name.to_owned(), id);
        id
    }

    fn union(&mut self, branches: &[Json], namespace: &str) -> Result<Id, Fault> {
        let mut union = Box::<Union>::default();
        union.branches.reserve_exact(branches.len());
        for branch in branches {
            if branch.as_array().is_some() {
                return Err("a union cannot directly contain a union".into());
            }
            let id = self.node(branch, namespace)?;
            let label = self.nodes[id].label();
            if union.branches.insert(label.to_owned(), id).is_some() {
                return Err(format!("the union contains {label} twice").into());
            }
        }
        Ok(self.push(Node::new(Kind::Union(union))))
    }

    fn definition(&mut self, keyword: &str, object: &Object, enclosing: &str) -> Result<Id, Fault> {
        let namespace = object.get("namespace").and_then(Json::as_str).unwrap_or(enclosing);
        let name = self.full_name(string(object, "name")?, namespace)?;
        if Kind::primitive(&name).is_some() {
            return Err(format!("the primitive type {name} cannot be redefined").into());
        }
        let id = self.declare(&name);
        let (namespace, _) = split_name(&name);
        let kind = match keyword {
            "enum" => enumeration(object)?,
            "fixed" => fixed(object)?,
            _ => Kind::Record {
                fields: self.fields(object, namespace)?,
                is_error: keyword == "error",
            },
        };
        let aliases = aliases(object)?
            .iter()
            .map(|alias| self.full_name(alias, namespace))
            .collect::<Result<_, _>>()?;
        let named = Some(Box::new(Named { name, doc: doc(object), aliases }));
        let node = Node { named, ..annotated(kind, object) };
        if matches!(self.nodes[id].kind, Kind::Undefined) {
            self.nodes[id] = node;
        } else if !self.equivalent(&self.nodes[id], &node) {
            return Err(format!("the type {} has two different definitions", node.label()).into());
        }
        Ok(id)
    }

    fn fields(&mut self, record: &Object, namespace: &str) -> Result<Box<Fields>, Fault> {
        let items = required(record, "fields")?.as_array().ok_or("\"fields\" must be an array")?;
        let mut fields = Box::<Fields>::default();
        for item in items {
            let object = item.as_object().ok_or("each of \"fields\" must be an object")?;
            let name = string(object, "name")?;
            let field = self.field(object, namespace).map_err(|fault| fault.in_field(name))?;
            if fields.insert(bounded(name)?, field).is_some() {
                return Err(Fault::from("the record has two fields of this name").in_field(name));
            }
        }
        fields.shrink_to_fit();
        Ok(fields)
    }

    fn field(&mut self, object: &Object, namespace: &str) -> Result<Field, Fault> {
        let node = self.node(required(object, "type")?, namespace)?;
        let mut default = object.get("default").cloned();
        if let (Kind::Float | Kind::Double, Some(Json::String(text))) =
            (&self.nodes[node].kind, &default)
            && let Some(number) = text.parse().ok().and_then(Number::from_f64)
        {
            default = Some(Json::Number(number));
        }
        let order =
            object.get("order").map(|order| order.as_str().unwrap_or("").to_ascii_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            Some(_) => return Err("\"order\" must be ascending, descending or ignore".into()),
        };
        let aliases = aliases(object)?.into_iter().collect();
        let properties = properties(object, &FIELD_ATTRIBUTES);
        Ok(Field { node, doc: doc(object), default, order, aliases, properties })
    }

    /// Whether a repeated definition differs at most in docs and aliases. Two references often
    /// embed the same type.
    fn equivalent(&self, a: &Node, b: &Node) -> bool {
        let same = |&a: &Id, &b: &Id| {
            let (x, y) = (&self.nodes[a], &self.nodes[b]);
            a == b || x.named.is_none() && y.named.is_none() && self.equivalent(x, y)
        };
        let same_field = |(a, b): (&Field, &Field)| {
            (&a.default, a.order, &a.properties) == (&b.default, b.order, &b.properties)
                && same(&a.node, &b.node)
        };
        let same_kind = match (&a.kind, &b.kind) {
            (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => same(a, b),
            (Kind::Union(a), Kind::Union(b)) => {
                let (a, b) = (a.branches.values(), b.branches.values());
                a.len() == b.len() && a.zip(b).all(|(a, b)| same(a, b))
            }
            (Kind::Record { fields: a, .. }, Kind::Record { fields: b, .. }) => {
                a.keys().eq(b.keys()) && a.values().zip(b.values()).all(same_field)
            }
            (Kind::Enum { symbols: a, default: x }, Kind::Enum { symbols: b, default: y }) => {
                a.iter().eq(b.iter()) && x == y
            }
            (Kind::Fixed(a), Kind::Fixed(b)) => a == b,
            (a, b) => a.name() == b.name(),
        };
        same_kind && a.properties == b.properties
    }

    /// Runs last, because a branch may be defined after its union.
    fn count_shapes(&mut self) {
        let shapes: Vec<_> = self.nodes.iter().map(Node::shape).collect();
        for node in &mut self.nodes {
            if let Kind::Union(union) = &mut node.kind {
                for &branch in union.branches.values() {
                    union.shapes[shapes[branch] as usize] += 1;
                }
            }
        }
    }
}

fn enumeration(object: &Object) -> Result<Kind, Fault> {
    let mut symbols = Box::<IndexSet<_>>::default();
    for symbol in strings(object, "symbols")? {
        if !symbols.insert(bounded(symbol)?) {
            return Err(format!("the enum contains the symbol {symbol} twice").into());
        }
    }
    let default = object.get("default").and_then(Json::as_str).map(|symbol| {
        symbols
            .get_index_of(symbol)
            .ok_or_else(|| format!("the enum's default {symbol:?} is not one of its symbols"))
    });
    Ok(Kind::Enum { symbols, default: default.transpose()? })
}

fn fixed(object: &Object) -> Result<Kind, Fault> {
    let size = required(object, "size")?.as_number().and_then(Number::as_u64);
    let size = size.filter(|&size| i32::try_from(size).is_ok());
    Ok(Kind::Fixed(size.ok_or("\"size\" must be an integer from 0 to 2147483647")? as usize))
}

fn annotated(kind: Kind, object: &Object) -> Node {
    let [common @ .., _] = &TYPE_ATTRIBUTES;
    let reserved: &[&str] =
        if matches!(kind, Kind::Enum { .. }) { &TYPE_ATTRIBUTES } else { common };
    Node {
        logical: Logical::of(&kind, object),
        properties: properties(object, reserved),
        named: None,
        kind,
    }
}

fn properties(object: &Object, reserved: &[&str]) -> Properties {
    let members = object.iter().filter(|(name, _)| !reserved.contains(&name.as_str()));
    let members: Object = members.map(|(name, value)| (name.clone(), value.clone())).collect();
    (!members.is_empty()).then(|| Box::new(members))
}

fn required<'a>(object: &'a Object, attribute: &str) -> Result<&'a Json, Fault> {
    object.get(attribute).ok_or_else(|| format!("the attribute {attribute:?} is missing").into())
}

fn string<'a>(object: &'a Object, attribute: &str) -> Result<&'a str, Fault> {
    let value = required(object, attribute)?;
    value
        .as_str()
        .ok_or_else(|| format!("{attribute:?} must be a string, not {}", value.kind()).into())
}

fn strings<'a>(object: &'a Object, attribute: &str) -> Result<Vec<&'a str>, Fault> {
    let items = required(object, attribute)?.as_array();
    let items = items.and_then(|items| items.iter().map(Json::as_str).collect());
    items.ok_or_else(|| format!("{attribute:?} must be an array of strings").into())
}

fn doc(object: &Object) -> Option<String> {
    object.get("doc")?.as_str().map(str::to_owned)
}

fn aliases(object: &Object) -> Result<IndexSet<String>, Fault> {
    if !object.contains_key("aliases") {
        return Ok(IndexSet::new());
    }
    strings(object, "aliases")?.into_iter().map(bounded).collect()
}

fn bounded(name: &str) -> Result<String, Fault> {
    if name.len() > NAME_BYTES_MAX {
        return Err(
            format!("the name {name:.40}... exceeds the limit of {NAME_BYTES_MAX} bytes").into()
        );
    }
    Ok(name.to_owned())
}

/// Blanks the comments that Java's parser allows, such as licence headers. Positions in errors stay
/// correct.
fn without_comments(mut rest: &str) -> String {
    let mut text = String::with_capacity(rest.len());
    let (mut quoted, mut escaped) = (false, false);
    while let Some(next) = rest.chars().next() {
        let length = match rest.get(..2) {
            Some("//") if !quoted => rest.find('\n').unwrap_or(rest.len()),
            Some("/*") if !quoted => match rest[2..].find("*/") {
                Some(end) => end + 4,
                None => break,
            },
            _ => {
                quoted ^= next == '"' && !escaped;
                escaped = next == '\\' && !escaped;
                text.push(next);
                rest = &rest[next.len_utf8()..];
                continue;
            }
        };
        text.extend(rest[..length].bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
        rest = &rest[length..];
    }
    text + rest
}
