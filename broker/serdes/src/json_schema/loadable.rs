//! Rejects the keywords that stop Java's clients from loading a schema, although a meta-schema
//! check lets them pass. Like those clients, it skips what the root does not reach.

use std::collections::HashSet;
use std::ptr;

use super::draft::{Draft, subschemas};
use super::lower::applicator;
use super::pattern;
use super::resolve::Resolver;
use super::text::quoted;
use crate::Error;
use crate::json::Json;

pub(super) fn check(resolver: &Resolver<'_>) -> Result<(), Error> {
    // Java takes the meta-schema without a version for draft 4.
    let named = resolver.root().json.get("$schema").and_then(Json::as_str).unwrap_or_default();
    let is_unversioned = named.trim_end_matches('#').ends_with("://json-schema.org/schema");
    let (mut seen, mut pending) = (HashSet::new(), vec![(resolver.root(), Draft::DEFAULT)]);
    while let Some((at, inherited)) = pending.pop() {
        if !seen.insert(ptr::from_ref(at.json)) {
            continue;
        }
        let draft = Draft::of(at.json).unwrap_or(inherited);
        if let Some(reference) = at.json.get("$ref").and_then(Json::as_str) {
            pending.extend(resolver.resolve(at, reference).map(|it| (it, resolver.draft(it))));
            if draft <= Draft::V7 {
                continue;
            }
        }
        check_patterns(at.json)?;
        check_bounds(at.json, if is_unversioned { Draft::V4 } else { draft })?;
        for (path, json) in subschemas(at.json) {
            let keyword = path.split('/').nth(1).unwrap_or_default();
            let is_definition = draft > Draft::V7 && matches!(keyword, "$defs" | "definitions");
            if is_definition || applicator(at.json, keyword, draft).is_some() {
                pending.push((resolver.enter(at, json), draft));
            }
        }
    }
    Ok(())
}

fn check_patterns(schema: &Json) -> Result<(), Error> {
    let names = schema.get("patternProperties").and_then(Json::as_object).into_iter().flatten();
    let patterns =
        names.map(|it| it.0.as_str()).chain(schema.get("pattern").and_then(Json::as_str));
    for text in patterns {
        pattern::check(text).map_err(|fault| {
            Error::new(format!(
                "Java cannot compile the pattern {}: {}",
                quoted(text),
                fault.reason()
            ))
        })?;
    }
    Ok(())
}

fn check_bounds(schema: &Json, draft: Draft) -> Result<(), Error> {
    for keyword in ["exclusiveMinimum", "exclusiveMaximum"] {
        let expected = match schema.get(keyword) {
            Some(Json::Number(_)) if draft == Draft::V4 => "a boolean",
            Some(Json::Bool(_)) if draft > Draft::V4 => "a number",
            _ => continue,
        };
        return Err(Error::new(format!("{keyword} must be {expected} (see {})", draft.uri())));
    }
    Ok(())
}
