//! Prints a schema as Java's `Schema.toString` does. Types from references appear by name.

use std::collections::HashSet;
use std::io;

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

use super::{DEPTH_MAX, Field, Id, Kind, Properties, Schema, split_name};
use crate::json::{Json, Object};

impl Schema {
    pub(crate) fn canonical(&self) -> String {
        compact(&self.to_json(false))
    }

    /// Also sorts aliases, properties and the members of defaults.
    pub(crate) fn normalized(&self) -> String {
        compact(&self.to_json(true))
    }

    /// The canonical text with the definitions of the referenced types, unless that is too deep.
    pub(crate) fn resolved(&self) -> Option<String> {
        self.with_definitions(false)
    }

    /// The normalized form of [`Self::resolved`].
    pub(crate) fn inlined(&self) -> Option<String> {
        self.with_definitions(true)
    }

    fn with_definitions(&self, sorted: bool) -> Option<String> {
        let mut printer = Printer { schema: self, defined: HashSet::new(), sorted, is_cut: false };
        let json = printer.node(self.root, "", 0);
        (!printer.is_cut).then(|| compact(&json))
    }

    pub(crate) fn pretty(&self) -> String {
        crate::json_schema::text::pretty(&self.canonical())
    }

    fn to_json(&self, sorted: bool) -> Json {
        let imported = self.nodes[..self.first_own].iter().filter_map(|node| node.named.as_ref());
        let defined = imported.map(|named| split_name(&named.name)).collect();
        Printer { schema: self, defined, sorted, is_cut: false }.node(self.root, "", 0)
    }
}

struct Printer<'a> {
    schema: &'a Schema,
    /// Namespaces and simple names.
    defined: HashSet<(&'a str, &'a str)>,
    sorted: bool,
    is_cut: bool,
}

impl<'a> Printer<'a> {
    fn node(&mut self, id: Id, enclosing: &'a str, depth: usize) -> Json {
        // The text is then too deep to parse, for which `Schema::parse` rejects the schema.
        if depth > DEPTH_MAX {
            self.is_cut = true;
            return Json::Null;
        }
        let node = &self.schema[id];
        let mut object = Object::new();
        let mut put = |name: &str, value: Json| drop(object.insert(name.to_owned(), value));
        let is_error = matches!(node.kind, Kind::Record { is_error: true, .. });
        put("type", if is_error { "error" } else { node.kind.name() }.into());
        let mut namespace = enclosing;
        if let Some(named) = &node.named {
            let simple;
            (namespace, simple) = split_name(&named.name);
            if !self.defined.insert((namespace, simple)) {
                let is_shadowed = self.defined.contains(&(enclosing, simple));
                return relative(&named.name, enclosing, is_shadowed);
            }
            put("name", simple.into());
            if namespace != enclosing {
                put("namespace", namespace.into());
            }
            if let Some(doc) = &named.doc {
                put("doc", doc.as_str().into());
            }
        }
        match &node.kind {
            Kind::Union(union) => {
                return Json::Array(
                    union
                        .branches
                        .values()
                        .map(|&id| self.node(id, namespace, depth + 1))
                        .collect(),
                );
            }
            Kind::Array(items) => put("items", self.node(*items, namespace, depth + 1)),
            Kind::Map(values) => put("values", self.node(*values, namespace, depth + 1)),
            Kind::Record { fields, .. } => {
                let fields = fields
                    .iter()
                    .map(|(name, field)| self.field(name, field, namespace, depth + 3));
                put("fields", Json::Array(fields.collect()));
            }
            Kind::Enum { symbols, default } => {
                put(
                    "symbols",
                    Json::Array(symbols.iter().map(|symbol| symbol.as_str().into()).collect()),
                );
                if let Some(default) = *default {
                    put("default", symbols[default].as_str().into());
                }
            }
            Kind::Fixed(size) => put("size", Json::Number((*size).into())),
            kind if node.properties.is_none() => return kind.name().into(),
            _ => {}
        }
        self.properties(&mut object, &node.properties);
        let aliases = node.named.iter().flat_map(|named| &named.aliases);
        self.aliases(&mut object, aliases, |alias| relative(alias, namespace, true));
        object.into()
    }

    fn field(&mut self, name: &str, field: &Field, namespace: &'a str, depth: usize) -> Json {
        let attributes = [
            ("name", Some(name.into())),
            ("type", Some(self.node(field.node, namespace, depth))),
            ("doc", field.doc.as_deref().map(Json::from)),
            ("default", field.default.as_ref().map(|default| self.value(default))),
            ("order", field.order.map(Json::from)),
        ];
        let mut object: Object = attributes
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect();
        self.aliases(&mut object, field.aliases.iter(), |alias| alias.into());
        self.properties(&mut object, &field.properties);
        object.into()
    }

    fn aliases<'b>(
        &self,
        object: &mut Object,
        aliases: impl Iterator<Item = &'b String>,
        print: impl Fn(&str) -> Json,
    ) {
        let mut aliases: Vec<&str> = aliases.map(String::as_str).collect();
        if self.sorted {
            aliases.sort_unstable();
        }
        if !aliases.is_empty() {
            object.insert(
                "aliases".to_owned(),
                Json::Array(aliases.into_iter().map(print).collect()),
            );
        }
    }

    fn properties(&self, object: &mut Object, properties: &Properties) {
        let mut members: Vec<_> = properties.iter().flat_map(|members| members.iter()).collect();
        if self.sorted {
            members.sort_unstable_by_key(|&(name, _)| name);
        }
        object.extend(members.into_iter().map(|(name, value)| (name.clone(), self.value(value))));
    }

    fn value(&self, value: &Json) -> Json {
        let mut value = value.clone();
        if self.sorted {
            value.sort_keys();
        }
        value
    }
}

/// Spells a full name inside a namespace. `is_shadowed` means that the simple name would resolve in
/// that namespace.
fn relative(name: &str, enclosing: &str, is_shadowed: bool) -> Json {
    let (namespace, simple) = split_name(name);
    let is_keyword = Kind::primitive(simple).is_some()
        || ["record", "enum", "fixed", "array", "map", "union"].contains(&simple);
    if namespace == enclosing && !is_keyword {
        simple.into()
    } else if namespace.is_empty() && !enclosing.is_empty() && is_shadowed {
        // Java omits the dot, and so changes the meaning.
        Json::String(format!(".{simple}"))
    } else {
        name.into()
    }
}

fn compact(json: &Json) -> String {
    let mut text = Vec::new();
    json.serialize(&mut Serializer::with_formatter(&mut text, JavaNumbers))
        .expect("member names are strings");
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// Prints floating-point numbers as `Double.toString` does.
struct JavaNumbers;

impl Formatter for JavaNumbers {
    fn write_f64<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
            return write!(writer, "{value:?}");
        }
        let text = format!("{value:E}");
        if text.contains('.') { write!(writer, "{text}") } else { write!(writer, "{value:.1E}") }
    }
}
