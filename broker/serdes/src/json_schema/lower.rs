//! Builds the graph of the subschemas that the root reaches. All differences between the drafts'
//! applicators end here.

use std::collections::HashMap;
use std::ptr;

use super::draft::Draft;
use super::facets::{Facets, read_names};
use super::field::format_of;
use super::graph::{Edge, Graph, Keyword, Node};
use super::resolve::{Located, Resolver};
use super::text::quoted;
use crate::Error;
use crate::json::Json;

const SUBSCHEMAS_MAX: usize = 100_000;
/// Bounds the sum of the nodes' weights. References into `const` values could otherwise copy the
/// text once for each level of nesting.
const WEIGHT_MAX: usize = 500_000;

pub(super) fn lower(resolver: &Resolver<'_>) -> Result<Graph, Error> {
    let never = Facets { forbidden: [true; 7], ..Facets::default() };
    let nodes = [Facets::default(), never].map(|facets| Node::new(facets, Vec::new())).into();
    let graph = Graph { nodes, root: Graph::ANY, unsupported: None };
    let mut lowering = Lowering { resolver, graph, ids: HashMap::new(), pending: Vec::new() };
    lowering.graph.root = lowering.id(resolver.root())?;
    let mut weight = 0;
    while let Some((id, at)) = lowering.pending.pop() {
        let node = lowering.node(at)?;
        weight += node.weight;
        if weight > WEIGHT_MAX {
            return Err(Error::new(format!("the schema has more than {WEIGHT_MAX} constraints")));
        }
        lowering.graph.nodes[id] = node;
    }
    lowering.graph.nodes.shrink_to_fit();
    Ok(lowering.graph)
}

struct Lowering<'a, 'r> {
    resolver: &'r Resolver<'a>,
    graph: Graph,
    ids: HashMap<*const Json, usize>,
    pending: Vec<(usize, Located<'a>)>,
}

impl<'a> Lowering<'a, '_> {
    fn add(&mut self, node: Node) -> Result<usize, Error> {
        if self.graph.nodes.len() > Graph::NEVER + SUBSCHEMAS_MAX {
            return Err(Error::new(format!(
                "the schema has more than {SUBSCHEMAS_MAX} subschemas"
            )));
        }
        self.graph.nodes.push(node);
        Ok(self.graph.nodes.len() - 1)
    }

    /// Returns the node of a subschema, which is filled in later if it is new.
    fn id(&mut self, at: Located<'a>) -> Result<usize, Error> {
        match (at.json, self.ids.get(&ptr::from_ref(at.json))) {
            (_, Some(&id)) => Ok(id),
            (Json::Bool(false), _) => Ok(Graph::NEVER),
            (Json::Object(members), _) if !members.is_empty() => {
                let id = self.add(Node::default())?;
                self.ids.insert(at.json, id);
                self.pending.push((id, at));
                Ok(id)
            }
            _ => Ok(Graph::ANY),
        }
    }

    fn node(&mut self, at: Located<'a>) -> Result<Node, Error> {
        let draft = self.resolver.draft(at);
        let mut edges = self.references(at, draft)?;
        if draft <= Draft::V7 && !edges.is_empty() {
            // These drafts ignore the siblings of `$ref`.
            return Ok(Node::new(Facets::default(), edges));
        }
        for (name, value) in at.json.as_object().into_iter().flatten() {
            let Some(keyword) = applicator(at.json, name, draft) else { continue };
            let parts: Vec<(&str, &Json)> = match keyword {
                Keyword::AllOf | Keyword::AnyOf | Keyword::OneOf | Keyword::Prefix => {
                    value.as_array().into_iter().flatten().map(|json| ("", json)).collect()
                }
                Keyword::Property | Keyword::Pattern | Keyword::Dependent => value
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(name, json)| (&**name, json))
                    .collect(),
                _ => vec![("", value)],
            };
            if parts.is_empty()
                && matches!((keyword, value), (Keyword::AnyOf | Keyword::OneOf, Json::Array(_)))
            {
                // No value matches one of no branches.
                edges.push(all_of(Graph::NEVER));
            }
            let mut group = Vec::new();
            for (name, json) in parts {
                let to = if keyword == Keyword::Dependent && json.as_array().is_some() {
                    let facets = Facets { required: read_names(json), ..Facets::default() };
                    self.add(Node::new(facets, Vec::new()))?
                } else {
                    self.id(self.resolver.enter(at, json))?
                };
                group.push(Edge { keyword, name: name.into(), to });
            }
            if keyword == Keyword::Dependent {
                // Three keywords can name one property, and a node has one edge for each name.
                edges.push(all_of(self.add(Node::new(Facets::default(), group))?));
            } else {
                edges.append(&mut group);
            }
        }
        Ok(Node { format: format_of(at.json), ..Node::new(Facets::read(at.json, draft), edges) })
    }

    fn references(&mut self, at: Located<'a>, draft: Draft) -> Result<Vec<Edge>, Error> {
        let mut edges = Vec::new();
        if let Some(reference) = at.json.get("$ref").and_then(Json::as_str) {
            edges.push(all_of(self.id(self.resolver.resolve(at, reference)?)?));
        }
        let keyword = match draft {
            Draft::V2019 => "$recursiveRef",
            Draft::V2020 => "$dynamicRef",
            _ => return Ok(edges),
        };
        if let Some(reference) = at.json.get(keyword).and_then(Json::as_str) {
            match self.resolver.rebind(self.resolver.resolve(at, reference)?, reference) {
                Some(target) => edges.push(all_of(self.id(target)?)),
                None => {
                    self.graph.unsupported = Some(Error::new(format!(
                        "{keyword} {} has several possible targets; declare its anchor only once, \
                         or in the root schema",
                        quoted(reference)
                    )));
                }
            }
        }
        Ok(edges)
    }
}

fn all_of(to: usize) -> Edge {
    Edge { keyword: Keyword::AllOf, name: "".into(), to }
}

/// Returns how the member `name` of `schema` applies subschemas, if it does.
pub(super) fn applicator(schema: &Json, name: &str, draft: Draft) -> Option<Keyword> {
    let is_tuple = || schema.get("items").and_then(Json::as_array).is_some();
    let (keyword, since) = match name {
        "allOf" => (Keyword::AllOf, Draft::V4),
        "anyOf" => (Keyword::AnyOf, Draft::V4),
        "oneOf" => (Keyword::OneOf, Draft::V4),
        "not" => (Keyword::Not, Draft::V4),
        "if" => (Keyword::If, Draft::V7),
        "then" if schema.get("if").is_some() => (Keyword::Then, Draft::V7),
        "else" if schema.get("if").is_some() => (Keyword::Else, Draft::V7),
        "dependencies" => (Keyword::Dependent, Draft::V4),
        "dependentRequired" | "dependentSchemas" => (Keyword::Dependent, Draft::V2019),
        "properties" => (Keyword::Property, Draft::V4),
        "patternProperties" => (Keyword::Pattern, Draft::V4),
        "additionalProperties" => (Keyword::Additional, Draft::V4),
        "unevaluatedProperties" => (Keyword::UnevaluatedProperties, Draft::V2019),
        "propertyNames" => (Keyword::Names, Draft::V6),
        "items" if is_tuple() => (Keyword::Prefix, Draft::V4),
        "items" => (Keyword::Items, Draft::V4),
        "additionalItems" if is_tuple() => (Keyword::Items, Draft::V4),
        "prefixItems" if !is_tuple() => (Keyword::Prefix, Draft::V2020),
        "unevaluatedItems" => (Keyword::UnevaluatedItems, Draft::V2019),
        "contains" => (Keyword::Contains, Draft::V6),
        _ => return None,
    };
    (draft >= since).then_some(keyword)
}
