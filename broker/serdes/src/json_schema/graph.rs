//! A schema as a graph of subschemas, in the terms of draft 2020-12.

use std::hash::{Hash, Hasher};
use std::ptr;

use super::facets::Facets;
use crate::{Error, FieldType};

/// Subschemas in a chain of references and combinators that all apply to one value.
const CHAIN_LENGTH_MAX: usize = 64;
/// Subschemas that apply to one value, counted once for each path that reaches them.
const EXPANSION_MAX: usize = 100_000;

/// How a subschema applies. Those up to `Dependent` apply to the same value as their parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Keyword {
    /// Also `$ref`.
    AllOf,
    AnyOf,
    OneOf,
    Not,
    If,
    Then,
    Else,
    Dependent,
    Property,
    Pattern,
    Additional,
    UnevaluatedProperties,
    Names,
    Prefix,
    Items,
    UnevaluatedItems,
    Contains,
}

impl Keyword {
    pub(super) fn is_in_place(self) -> bool {
        self <= Self::Dependent
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::AllOf => "allOf",
            Self::AnyOf => "anyOf",
            Self::OneOf => "oneOf",
            Self::Not => "not",
            Self::If => "if",
            Self::Then => "then",
            Self::Else => "else",
            Self::Dependent => "dependentSchemas",
            Self::Property => "properties",
            Self::Pattern => "patternProperties",
            Self::Additional => "additionalProperties",
            Self::UnevaluatedProperties => "unevaluatedProperties",
            Self::Names => "propertyNames",
            Self::Prefix => "prefixItems",
            Self::Items => "items",
            Self::UnevaluatedItems => "unevaluatedItems",
            Self::Contains => "contains",
        }
    }
}

#[derive(Debug)]
pub(super) struct Edge {
    pub(super) keyword: Keyword,
    /// The property name or pattern; empty for other keywords.
    pub(super) name: Box<str>,
    pub(super) to: usize,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) facets: Facets,
    /// Sorted by keyword and name, and otherwise in the order of the text.
    pub(super) edges: Vec<Edge>,
    /// The cost of reading the node once, in units of the compatibility check's budget.
    pub(super) weight: usize,
    /// The only annotation that is kept. It constrains nothing.
    pub(super) format: Option<FieldType>,
}

impl Node {
    pub(super) fn new(facets: Facets, mut edges: Vec<Edge>) -> Self {
        edges.sort_by(|a, b| (a.keyword, &a.name).cmp(&(b.keyword, &b.name)));
        let values = facets.values.iter().flatten().map(|value| value.text.len());
        let texts = facets.required.iter().chain(&facets.pattern).map(String::len);
        let lengths = edges.iter().map(|edge| edge.name.len()).chain(values).chain(texts);
        let weight = 1 + lengths.map(|bytes| 1 + bytes / 32).sum::<usize>();
        Self { facets, edges, weight, format: None }
    }
}

#[derive(Debug)]
pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    pub(super) root: usize,
    /// Why the graph does not capture the schema. Such a schema can only be served and decoded.
    pub(super) unsupported: Option<Error>,
}

impl Graph {
    /// The node of the schema `true`.
    pub(super) const ANY: usize = 0;
    /// The node of the schema `false`.
    pub(super) const NEVER: usize = 1;

    pub(super) fn at(&self, id: usize) -> Subschema<'_> {
        Subschema { graph: self, node: &self.nodes[id] }
    }

    /// Returns the longest chain of subschemas that apply to one value, or an error if a validator
    /// could not finish.
    pub(super) fn chain_length(&self) -> Result<usize, Error> {
        if let Some(error) = &self.unsupported {
            return Err(error.clone());
        }
        let mut known = vec![None; self.nodes.len()];
        (0..self.nodes.len())
            .try_fold(0, |longest, id| Ok(self.measure(id, 0, &mut known)?.0.max(longest)))
    }

    /// Returns the chain length and the expansion of a node.
    fn measure(
        &self,
        id: usize,
        depth: usize,
        known: &mut [Option<(usize, usize)>],
    ) -> Result<(usize, usize), Error> {
        if depth + known[id].map_or(1, |(length, _)| length) > CHAIN_LENGTH_MAX {
            return Err(Error::new(format!(
                "$ref and combinators form a cycle, or a chain of more than {CHAIN_LENGTH_MAX} \
                 subschemas, that enters no property or item"
            )));
        }
        if let Some(measures) = known[id] {
            return Ok(measures);
        }
        let (mut length, mut expansion) = (1, 1);
        for edge in &self.nodes[id].edges {
            if edge.keyword.is_in_place() {
                let inner = self.measure(edge.to, depth + 1, known)?;
                (length, expansion) = (length.max(inner.0 + 1), expansion + inner.1);
            } else if matches!(
                edge.keyword,
                Keyword::UnevaluatedProperties | Keyword::UnevaluatedItems
            ) {
                // These keywords evaluate the preceding subschemas again.
                expansion *= 2;
            }
            if expansion > EXPANSION_MAX {
                return Err(Error::new(format!(
                    "$ref and combinators apply more than {EXPANSION_MAX} subschemas to one value"
                )));
            }
        }
        Ok(*known[id].insert((length, expansion)))
    }
}

/// A node with its graph. Compared by identity.
#[derive(Clone, Copy)]
pub(super) struct Subschema<'a> {
    graph: &'a Graph,
    pub(super) node: &'a Node,
}

impl<'a> Subschema<'a> {
    pub(super) fn facets(self) -> &'a Facets {
        &self.node.facets
    }

    pub(super) fn is_any(self) -> bool {
        self.node.edges.is_empty() && self.node.facets == Facets::default()
    }

    pub(super) fn is_never(self) -> bool {
        self.node.facets.forbidden == [true; 7]
    }

    pub(super) fn follow(self, edge: &Edge) -> Self {
        self.graph.at(edge.to)
    }

    pub(super) fn edges(self, keyword: Keyword) -> &'a [Edge] {
        let edges = &self.node.edges;
        let rest = &edges[edges.partition_point(|edge| edge.keyword < keyword)..];
        &rest[..rest.partition_point(|edge| edge.keyword == keyword)]
    }

    pub(super) fn children(self, keyword: Keyword) -> impl ExactSizeIterator<Item = Self> {
        self.edges(keyword).iter().map(move |edge| self.follow(edge))
    }

    pub(super) fn child(self, keyword: Keyword) -> Option<Self> {
        self.children(keyword).next()
    }

    pub(super) fn named(self, keyword: Keyword, name: &str) -> Option<Self> {
        let edges = self.edges(keyword);
        let index = edges.binary_search_by(|edge| (*edge.name).cmp(name)).ok()?;
        Some(self.follow(&edges[index]))
    }

    /// Skips subschemas that are nothing but a reference.
    pub(super) fn target(mut self) -> Self {
        for _ in 0..CHAIN_LENGTH_MAX {
            match self.node.edges.as_slice() {
                [edge]
                    if edge.keyword == Keyword::AllOf && self.node.facets == Facets::default() =>
                {
                    self = self.follow(edge)
                }
                _ => break,
            }
        }
        self
    }
}

impl PartialEq for Subschema<'_> {
    fn eq(&self, other: &Self) -> bool {
        ptr::eq(self.node, other.node)
    }
}

impl Eq for Subschema<'_> {}

impl Hash for Subschema<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        ptr::hash(self.node, state);
    }
}
