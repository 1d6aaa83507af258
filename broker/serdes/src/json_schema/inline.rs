//! Prints a schema with the target of each `$ref` to another document in its place.

use std::collections::HashSet;
use std::ptr;

use super::draft::subschemas;
use super::resolve::{Located, Resolver};
use crate::SCHEMA_BYTES_MAX;
use crate::json::Json;

const DEPTH_MAX: usize = 200;
const REFERENCES_MAX: usize = 10_000;
const REFERENCE_KEYWORDS: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];

/// `None` if a `$ref` has siblings, is recursive or leads to another draft, if a reference cannot be
/// replaced, or if the text would be too large.
pub(super) fn inlined(resolver: &Resolver<'_>) -> Option<String> {
    let mut printer = Printer { resolver, text: String::new(), references: 0, reference_bytes: 0 };
    printer.schema(resolver.root(), false, 0)?;
    Some(printer.text)
}

struct Printer<'a, 'r> {
    resolver: &'r Resolver<'a>,
    text: String,
    references: usize,
    reference_bytes: usize,
}

/// A subschema that is being printed.
struct Parent<'a> {
    at: Located<'a>,
    is_imported: bool,
    subschemas: HashSet<*const Json>,
}

impl<'a> Printer<'a, '_> {
    fn schema(&mut self, at: Located<'a>, is_imported: bool, depth: usize) -> Option<()> {
        let resolver = self.resolver;
        let reference = at.json.get("$ref").and_then(Json::as_str);
        // A pointer into the root document means the same with and without references.
        if let Some(reference) = reference.filter(|it| is_imported || !it.starts_with('#')) {
            self.reference_bytes += reference.len();
            if self.reference_bytes > 2 * SCHEMA_BYTES_MAX {
                return None;
            }
            let target = resolver.resolve(at, reference).ok()?;
            self.references += 1;
            let is_plain =
                at.json.as_object()?.len() == 1 && resolver.draft(target) == resolver.draft(at);
            let is_bounded = depth < DEPTH_MAX && self.references <= REFERENCES_MAX;
            return (is_plain && is_bounded).then(|| self.schema(target, true, depth + 1))?;
        }
        let subschemas = subschemas(at.json).into_iter().map(|it| ptr::from_ref(it.1)).collect();
        self.value(&Parent { at, is_imported, subschemas }, at.json, depth)
    }

    fn value(&mut self, parent: &Parent<'a>, json: &'a Json, depth: usize) -> Option<()> {
        match json {
            Json::Array(items) => {
                self.text.push('[');
                items.iter().try_for_each(|it| self.part(parent, it, depth + 1))?;
                self.text.push(']');
            }
            Json::Object(members) => {
                self.text.push('{');
                for (name, member) in members.iter() {
                    // The text would not depend on the target of such a reference.
                    if REFERENCE_KEYWORDS.contains(&&**name)
                        && member
                            .as_str()
                            .is_some_and(|it| parent.is_imported || !it.starts_with('#'))
                    {
                        return None;
                    }
                    self.text += &format!("{name:?}:");
                    self.part(parent, member, depth + 1)?;
                }
                self.text.push('}');
            }
            scalar => self.text += &scalar.to_string(),
        }
        Some(())
    }

    fn part(&mut self, parent: &Parent<'a>, json: &'a Json, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX || self.text.len() > 2 * SCHEMA_BYTES_MAX {
            return None;
        }
        if parent.subschemas.contains(&ptr::from_ref(json)) {
            self.schema(self.resolver.enter(parent.at, json), parent.is_imported, depth)?;
        } else {
            self.value(parent, json, depth)?;
        }
        self.text.push(',');
        Some(())
    }
}
