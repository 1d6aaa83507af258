//! Validates records with the jsonschema crate.
//!
//! The crate gets the graph as one flat document, so it never resolves a user's reference, and the
//! limits that were checked on the graph hold for what it runs.

use std::collections::BTreeSet;

use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, ValidationError, Validator};
use serde_json::{Value, json};

use super::draft::Draft;
use super::graph::{Graph, Keyword, Node, Subschema};
use super::text::excerpt;
use crate::Error;
use crate::json::Json;

/// The record's depth times the schema's chain length, which bounds the validator's stack.
const NESTING_MAX: usize = 512;
/// Compiling a long chain of types takes more than linear time.
const SUBSCHEMAS_MAX: usize = 20_000;
const PATTERNS_MAX: usize = 1000;
const PATTERN_BYTES_MAX: usize = 4096;
/// Shared equally by the compiled patterns of a schema.
const REGEX_MEMORY_BYTES: usize = 64 << 20;
const BACKTRACK_STEPS_MAX: usize = 100_000;
/// Visits of a value that finding the reason for a rejection may take.
const EXPLANATION_STEPS_MAX: usize = 500_000;

#[derive(Debug)]
pub(super) struct RecordValidator {
    validator: Validator,
    depth_max: usize,
}

impl RecordValidator {
    pub(super) fn new(graph: &Graph) -> Result<Self, Error> {
        let depth_max = NESTING_MAX / graph.chain_length()?;
        if graph.nodes.len() > SUBSCHEMAS_MAX {
            return Err(Error::new(format!(
                "cannot validate records: the limit is {SUBSCHEMAS_MAX} subschemas"
            )));
        }
        let mut patterns = BTreeSet::new();
        for schema in (0..graph.nodes.len()).map(|id| graph.at(id)) {
            patterns.extend(schema.facets().pattern.as_deref());
            patterns.extend(schema.edges(Keyword::Pattern).iter().map(|edge| &*edge.name));
        }
        if patterns.len() > PATTERNS_MAX || patterns.iter().any(|p| p.len() > PATTERN_BYTES_MAX) {
            return Err(Error::new(format!(
                "cannot validate records: the limit is {PATTERNS_MAX} patterns of \
                 {PATTERN_BYTES_MAX} bytes each"
            )));
        }
        let share = REGEX_MEMORY_BYTES / patterns.len().max(8);
        let limits = PatternOptions::fancy_regex()
            .backtrack_limit(BACKTRACK_STEPS_MAX)
            .size_limit(share)
            .dfa_size_limit(share);
        let definitions: Value = graph
            .nodes
            .iter()
            .enumerate()
            .map(|(id, node)| (id.to_string(), print(node)))
            .collect();
        let mut document = json!({"$schema": Draft::V2020.uri(), "allOf": [link(graph.root)]});
        document["$defs"] = definitions;
        match jsonschema::options().offline().with_pattern_options(limits).build(&document) {
            Ok(validator) => Ok(Self { validator, depth_max }),
            Err(error) => Err(Error::new(format!("cannot validate records: {error}"))),
        }
    }

    pub(super) fn validate(&self, graph: &Graph, record: &Json) -> Result<(), Error> {
        let depth_max = self.depth_max;
        if depth(record) > depth_max {
            return Err(Error::new(format!(
                "the record has more than {depth_max} levels, the limit for this schema"
            )));
        }
        let value = record.to_value();
        if self.validator.is_valid(&value) {
            return Ok(());
        }
        let mut message = "the record does not match the schema".to_owned();
        // An error holds the errors of every branch, which can be exponentially many.
        let mut steps = EXPLANATION_STEPS_MAX;
        if visit(graph.at(graph.root), record, &mut steps).is_some()
            && let Err(error) = self.validator.validate(&value)
        {
            let error = cause(&error);
            let why = error.masked_with(excerpt(&error.instance().to_string()));
            message += &format!(" at #{}: {why}", excerpt(&error.instance_path().to_string()));
        }
        Err(Error::new(message))
    }
}

/// Looks into a union of which only one branch has the value's type, as in a nullable property.
fn cause<'e, 'i>(error: &'e ValidationError<'i>) -> &'e ValidationError<'i> {
    let (ValidationErrorKind::AnyOf { context } | ValidationErrorKind::OneOfNotValid { context }) =
        error.kind()
    else {
        return error;
    };
    let mut causes = context.iter().filter_map(|branch| branch.first()).filter(|inner| {
        !matches!(inner.kind(), ValidationErrorKind::Type { .. })
            || inner.instance_path() != error.instance_path()
    });
    match (causes.next(), causes.next()) {
        (Some(only), None) => cause(only),
        _ => error,
    }
}

fn parts(json: &Json) -> impl Iterator<Item = &Json> {
    let members = json.as_object().into_iter().flat_map(|members| members.values());
    json.as_array().into_iter().flatten().chain(members)
}

fn depth(json: &Json) -> usize {
    1 + parts(json).map(depth).max().unwrap_or(0)
}

/// Visits each value with every subschema that may apply to it, until the steps run out.
fn visit(schema: Subschema<'_>, json: &Json, steps: &mut usize) -> Option<()> {
    *steps = steps.checked_sub(schema.node.weight)?;
    for edge in &schema.node.edges {
        let child = schema.follow(edge);
        if edge.keyword.is_in_place() {
            visit(child, json, steps)?;
        } else if edge.keyword != Keyword::Property {
            for part in parts(json) {
                visit(child, part, steps)?;
            }
        } else if let Some(member) = json.get(&edge.name) {
            visit(child, member, steps)?;
        }
    }
    Some(())
}

fn link(id: usize) -> Value {
    match id {
        Graph::ANY => true.into(),
        Graph::NEVER => false.into(),
        _ => json!({"$ref": format!("#/$defs/{id}")}),
    }
}

fn print(node: &Node) -> Value {
    let facets = &node.facets;
    let mut out = json!({});
    if !facets.forbidden.contains(&false) {
        return false.into();
    } else if facets.forbidden.contains(&true) {
        out["type"] = facets.type_names().into();
    }
    if let Some(values) = &facets.values {
        out["enum"] = values.iter().map(|value| value.json.to_value()).collect();
    }
    for bound in &facets.bounds {
        out[bound.keyword()] = bound.limit.clone().into();
    }
    if let Some(step) = &facets.multiple_of {
        out["multipleOf"] = step.clone().into();
    }
    if let Some(pattern) = &facets.pattern {
        out["pattern"] = pattern.as_str().into();
    }
    if facets.unique {
        out["uniqueItems"] = true.into();
    }
    if !facets.required.is_empty() {
        out["required"] = facets.required.clone().into();
    }
    let has_contains = node.edges.iter().any(|edge| edge.keyword == Keyword::Contains);
    for (noun, count, default_min) in [
        ("Length", facets.length, 0),
        ("Items", facets.items, 0),
        ("Properties", facets.properties, 0),
        ("Contains", facets.contains, u64::from(has_contains)),
    ] {
        if count.min != default_min {
            out[format!("min{noun}")] = count.min.into();
        }
        if count.max != u64::MAX {
            out[format!("max{noun}")] = count.max.into();
        }
    }
    for edges in node.edges.chunk_by(|a, b| a.keyword == b.keyword) {
        out[edges[0].keyword.name()] = match edges[0].keyword {
            Keyword::AllOf | Keyword::AnyOf | Keyword::OneOf | Keyword::Prefix => {
                edges.iter().map(|edge| link(edge.to)).collect()
            }
            Keyword::Property | Keyword::Pattern | Keyword::Dependent => {
                edges.iter().map(|edge| (&*edge.name, link(edge.to))).collect()
            }
            _ => link(edges[0].to),
        };
    }
    if facets.contains_is_hidden
        && let Some(members) = out.as_object_mut()
    {
        // A double negation keeps the result, but marks no item as evaluated.
        let keywords = ["contains", "minContains", "maxContains"].into_iter();
        let contains: Value = keywords.filter_map(|name| members.remove_entry(name)).collect();
        let mut all = out["allOf"].as_array().cloned().unwrap_or_default();
        all.push(json!({"not": {"not": contains}}));
        out["allOf"] = all.into();
    }
    out
}
