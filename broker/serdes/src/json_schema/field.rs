//! Finds the types of a field, from `type` and `format`.

use std::collections::HashSet;

use super::Schema;
use super::facets::Kind;
use super::graph::{Keyword, Subschema};
use crate::json::Json;
use crate::{Field, FieldType};

/// The type that a subschema's `format` gives to its strings.
pub(super) fn format_of(schema: &Json) -> Option<FieldType> {
    Some(match schema.get("format")?.as_str()? {
        "date-time" => FieldType::Timestamp,
        "date" => FieldType::Date,
        "time" => FieldType::Time,
        "duration" => FieldType::Duration,
        "uuid" => FieldType::Uuid,
        _ => return None,
    })
}

/// Adds the subschemas that may describe the same value, or its items.
fn with_alternatives(mut pending: Vec<Subschema<'_>>) -> HashSet<Subschema<'_>> {
    use Keyword::{AllOf, AnyOf, Dependent, Else, Items, OneOf, Prefix, Then};
    let mut all = HashSet::new();
    while let Some(next) = pending.pop() {
        if !next.is_never() && all.insert(next) {
            let keywords = [AllOf, AnyOf, OneOf, Then, Else, Dependent, Prefix, Items];
            pending.extend(keywords.into_iter().flat_map(|it| next.children(it)));
        }
    }
    all
}

impl Schema {
    pub(crate) fn field(&self, path: &[&str]) -> Field {
        let mut field = Field::default();
        let mut all = with_alternatives(vec![self.graph.at(self.graph.root)]);
        for name in path {
            let has = |keyword| all.iter().any(|it| !it.edges(keyword).is_empty());
            let mut next =
                Vec::from_iter(all.iter().filter_map(|it| it.named(Keyword::Property, name)));
            if next.is_empty() {
                // A name that no list of properties has is probably a slip, also in an open object.
                let others = all.iter().filter_map(|it| it.child(Keyword::Additional));
                next.extend(others.filter(|it| !it.is_any() && !it.is_never()));
                if has(Keyword::Pattern) || (next.is_empty() && !has(Keyword::Property)) {
                    field.types.insert(FieldType::Any);
                    return field;
                } else if next.is_empty() {
                    return field;
                }
            }
            all = with_alternatives(next);
        }
        field.types.extend(all.iter().filter_map(|it| it.node.format));
        let has_format = !field.types.is_empty();
        for facets in all.iter().map(|it| it.facets()).filter(|it| it.forbidden != [false; 7]) {
            let kinds = Kind::ALL.into_iter().filter(|kind| facets.allows(*kind));
            field.types.extend(kinds.filter_map(|kind| match kind {
                Kind::Boolean => Some(FieldType::Boolean),
                Kind::Integer | Kind::Fraction => Some(FieldType::Number),
                Kind::String if !has_format => Some(FieldType::Text),
                Kind::Object => Some(FieldType::Object),
                Kind::String | Kind::Null | Kind::Array => None,
            }));
        }
        // The values of `enum` and `const` need no `type`.
        let is_untyped = |it: &Subschema<'_>| {
            it.facets().values.is_some() && it.facets().forbidden == [false; 7]
        };
        if field.types.is_empty() || all.iter().any(is_untyped) {
            field.types.insert(FieldType::Any);
        }
        field
    }
}
