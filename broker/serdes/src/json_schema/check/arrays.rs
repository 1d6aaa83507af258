//! Rules for arrays and tuples.

use super::{Case, Checked, Checker, Issues};
use crate::json_schema::graph::{Keyword, Subschema};

/// The subschema that `prefixItems` or `items` gives an item.
fn declared(schema: Subschema<'_>, index: usize) -> Option<Subschema<'_>> {
    let positional = schema.edges(Keyword::Prefix).get(index).map(|edge| schema.follow(edge));
    positional.or_else(|| schema.child(Keyword::Items))
}

impl<'a> Case<'a> {
    /// The subschemas that an item certainly matches.
    pub(super) fn item(&self, index: usize) -> Vec<Subschema<'a>> {
        let unevaluated = |schema: Subschema<'a>| {
            let rest = schema.child(Keyword::UnevaluatedItems)?;
            let has_combinator = schema.node.edges.first()?.keyword.is_in_place();
            (!has_combinator && schema.child(Keyword::Contains).is_none()).then_some(rest)
        };
        let item = |&schema| declared(schema, index).or_else(|| unevaluated(schema));
        self.schemas.iter().filter_map(item).collect()
    }
}

impl<'a> Checker<'a> {
    pub(super) fn array(&mut self, case: &Case<'a>, reader: Subschema<'a>) -> Checked {
        let mut issues = Issues::default();
        let length_max = case.size().max;
        if reader.facets().unique && length_max > 1 && !case.facets().any(|writer| writer.unique) {
            issues.add("UNIQUE_ITEMS_ADDED", "the reader has uniqueItems, but the writer does not");
        }
        // The index after the longest tuple stands for all further items.
        let positions = |schema: &Subschema<'_>| schema.edges(Keyword::Prefix).len();
        let rest = case.schemas.iter().map(positions).fold(positions(&reader), usize::max);
        for index in (0..=rest).take_while(|&index| (index as u64) < length_max) {
            let expected =
                declared(reader, index).or_else(|| reader.child(Keyword::UnevaluatedItems));
            let Some(expected) = expected else { break };
            self.spend(case.schemas.len())?;
            let writers = case.item(index);
            let is_open = writers.iter().all(|writer| writer.is_any());
            let mut found = self.part(writers, expected)?;
            if found.is_empty() {
                continue;
            } else if expected.is_never() {
                let why = "the writer allows this item, but the reader's array ends before it";
                found = Issues::one("ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", why);
            } else if is_open {
                let why = "the reader constrains this item, but the writer allows any value";
                found = Issues::one("ITEM_ADDED_TO_OPEN_CONTENT_MODEL", why);
            }
            issues.extend(found.under(&if index == rest { "*".into() } else { index.to_string() }));
        }
        if !self.keeps_contains(case, reader)? {
            let why = "the writer does not guarantee the items that the reader's contains requires";
            issues.add("CONTAINS_NARROWED", why);
        }
        Ok(issues)
    }

    fn keeps_contains(&mut self, case: &Case<'a>, reader: Subschema<'a>) -> Checked<bool> {
        let Some(wanted) = reader.child(Keyword::Contains) else { return Ok(true) };
        let count = reader.facets().contains;
        let (mut has_min, mut has_max) = (count.min == 0, case.size().max <= count.max);
        for writer in &case.schemas {
            let Some(own) = writer.child(Keyword::Contains) else { continue };
            let known = writer.facets().contains;
            has_min =
                has_min || (known.min >= count.min && self.part(vec![own], wanted)?.is_empty());
            has_max =
                has_max || (known.max <= count.max && self.part(vec![wanted], own)?.is_empty());
        }
        Ok(has_min && has_max)
    }
}
