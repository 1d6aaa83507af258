//! What is known about some of the writer's values.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use indexmap::IndexSet;

use super::{Checked, Checker};
use crate::json::Json;
use crate::json_schema::facets::{Count, Facets, Kind, Literal};
use crate::json_schema::graph::{Keyword, Subschema};
use crate::json_schema::number::Bound;

/// A range of at most this many integers is treated as an enum.
const ENUMERATED_INTEGERS_MAX: u64 = 16;

/// The values of one kind that match all of `schemas` and none of `excluded`.
#[derive(Clone)]
pub(super) struct Case<'a> {
    pub(super) kind: Kind,
    /// Includes the subschemas of their `allOf`.
    pub(super) schemas: IndexSet<Subschema<'a>>,
    pub(super) excluded: Vec<Subschema<'a>>,
    /// Each `anyOf` and `oneOf` of `schemas` whose branch is not chosen yet.
    pub(super) unions: Vec<(Subschema<'a>, Keyword)>,
    /// If present, the case has no value that is not listed.
    pub(super) values: Option<Vec<Arc<Literal>>>,
    pub(super) required: BTreeSet<&'a str>,
}

impl<'a> Case<'a> {
    pub(super) fn new(kind: Kind) -> Self {
        let values = match kind {
            Kind::Null => Some(vec![Literal::new(Json::Null)]),
            Kind::Boolean => Some([false, true].map(Json::Bool).map(Literal::new).into()),
            _ => None,
        };
        Self {
            kind,
            schemas: IndexSet::new(),
            excluded: Vec::new(),
            unions: Vec::new(),
            values,
            required: BTreeSet::new(),
        }
    }

    pub(super) fn facets(&self) -> impl Iterator<Item = &'a Facets> {
        self.schemas.iter().map(|schema| schema.facets())
    }

    /// The cost of reading all the subschemas.
    pub(super) fn weight(&self) -> usize {
        self.schemas.iter().map(|schema| schema.node.weight).sum()
    }

    /// The tightest minimum or maximum of a number.
    pub(super) fn bound(&self, side: Ordering) -> Option<Bound> {
        let bounds =
            self.facets().flat_map(|facets| &facets.bounds).filter(|bound| bound.side == side);
        let tightest = bounds.reduce(|a, b| if a.implies(b) { a } else { b })?;
        match self.kind {
            Kind::Integer => Some(tightest.for_integers()),
            Kind::Fraction => Some(tightest.clone()),
            _ => None,
        }
    }

    /// The possible numbers of characters, items or properties.
    pub(super) fn size(&self) -> Count {
        let mut size = Count { min: self.required.len() as u64, max: u64::MAX };
        for schema in &self.schemas {
            size = size.intersect(schema.facets().size(self.kind));
            let (listed, rest) = match self.kind {
                Kind::Array => (Keyword::Prefix, Keyword::Items),
                Kind::Object if schema.child(Keyword::Pattern).is_none() => {
                    (Keyword::Property, Keyword::Additional)
                }
                _ => continue,
            };
            if schema.child(rest).is_some_and(Subschema::is_never) {
                size.max = size.max.min(schema.edges(listed).len() as u64);
            }
        }
        size
    }
}

impl<'a> Checker<'a> {
    /// Adds subschemas to a case. Returns `None` if plainly no value is left.
    pub(super) fn narrow(
        &mut self,
        case: &Case<'a>,
        extra: &[Subschema<'a>],
    ) -> Checked<Option<Case<'a>>> {
        let listed = case.values.as_ref().map_or(0, Vec::len);
        self.spend(
            4 + case.schemas.len() + case.excluded.len() / 32 + case.required.len() + listed,
        )?;
        let (mut case, mut pending) = (case.clone(), extra.to_vec());
        let kind = case.kind;
        while let Some(schema) = pending.pop() {
            let facets = schema.facets();
            if !facets.allows(kind) {
                return Ok(None);
            }
            if !case.schemas.insert(schema) {
                continue;
            }
            self.spend(1 + schema.edges(Keyword::AllOf).len())?;
            pending.extend(schema.children(Keyword::AllOf));
            case.excluded.extend(schema.child(Keyword::Not));
            for keyword in [Keyword::AnyOf, Keyword::OneOf] {
                case.unions.extend(schema.child(keyword).map(|_| (schema, keyword)));
            }
            if kind == Kind::Object {
                self.spend(schema.node.weight)?;
                case.required.extend(facets.required.iter().map(String::as_str));
            }
            if let Some(values) = &facets.values
                && case.values.is_none()
            {
                self.spend(values.len())?;
                case.values = Some(
                    values.iter().filter(|value| Kind::of(&value.json) == kind).cloned().collect(),
                );
            }
        }
        if let (Some(min), Some(max)) = (case.bound(Ordering::Greater), case.bound(Ordering::Less))
        {
            if !min.allows(&max.limit) || !max.allows(&min.limit) {
                return Ok(None);
            }
            if kind == Kind::Integer
                && case.values.is_none()
                && let (Some(min), Some(max)) = (min.limit.as_i64(), max.limit.as_i64())
                && max.abs_diff(min) < ENUMERATED_INTEGERS_MAX
            {
                case.values =
                    Some((min..=max).map(|n| Literal::new(Json::Number(n.into()))).collect());
            }
        }
        if let Some(values) = case.values.take() {
            let mut kept = Vec::new();
            'values: for value in values {
                for facets in case.facets() {
                    if self.violation(&value, facets)?.is_some_and(|found| found.is_certain) {
                        continue 'values;
                    }
                }
                kept.push(value);
            }
            if kept.is_empty() {
                return Ok(None);
            }
            case.values = Some(kept);
        }
        let size = case.size();
        Ok((size.min <= size.max).then_some(case))
    }

    /// Whether the case needs a property or an item for which no value exists.
    pub(super) fn is_impossible(&mut self, case: &Case<'a>) -> Checked<bool> {
        let mut parts = Vec::new();
        if case.kind == Kind::Array && case.size().min > 0 {
            parts.push(case.item(0));
        }
        if !case.required.is_empty() {
            let contents = self.writer_contents(case)?;
            for name in &case.required {
                parts.push(self.writer_property(&contents, name)?);
            }
        }
        // A discriminator is the likeliest contradiction.
        parts.sort_by_cached_key(|part| {
            part.iter().all(|schema| schema.target().facets().values.is_none())
        });
        for part in parts {
            let may_conflict = part.len() > 1 || part.iter().any(|schema| schema.is_never());
            if may_conflict && self.part(part, self.never)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
