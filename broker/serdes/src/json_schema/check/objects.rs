//! Rules for objects: open and closed content models, required properties and dependencies.

use std::collections::BTreeSet;

use indexmap::IndexSet;

use super::{Case, Checked, Checker, Issues};
use crate::json_schema::facets::{Kind, Literal};
use crate::json_schema::graph::{Keyword, Subschema};
use crate::json_schema::text::quoted;

/// The content model of one subschema.
pub(super) struct Content<'a> {
    owner: Subschema<'a>,
    /// The subschemas whose properties and patterns exempt a name from `rest`: the owner, and with
    /// `unevaluatedProperties` also the subschemas of its combinators.
    declaring: Vec<Subschema<'a>>,
    rest: Subschema<'a>,
}

impl<'a> Content<'a> {
    fn declared(&self, keyword: Keyword) -> impl Iterator<Item = (&'a str, Subschema<'a>)> {
        self.declaring.iter().flat_map(move |&schema| {
            schema.edges(keyword).iter().map(move |edge| (&*edge.name, schema.follow(edge)))
        })
    }

    fn declares(&self, keyword: Keyword, name: &str) -> bool {
        self.declaring.iter().any(|schema| schema.named(keyword, name).is_some())
    }
}

/// Where it is unknown whether a subschema applies, it applies to the reader but not to the writer.
#[derive(Clone, Copy, PartialEq)]
enum Side {
    Reader,
    Writer,
}

impl<'a> Checker<'a> {
    pub(super) fn object(&mut self, case: &Case<'a>, reader: Subschema<'a>) -> Checked {
        self.spend(reader.node.weight + case.weight())?;
        let mut issues = missing_required(case, reader);
        let writers = self.writer_contents(case)?;
        let content = self.content(reader, Side::Reader)?;
        let declared =
            writers.iter().chain([&content]).flat_map(|one| one.declared(Keyword::Property));
        for name in declared.map(|(name, _)| name).collect::<BTreeSet<_>>() {
            for expected in self.property(&content, name, Side::Reader)? {
                let known = self.writer_property(&writers, name)?;
                let is_open = known.is_empty();
                let found = self.part(known, expected)?;
                if found.is_empty() {
                    continue;
                }
                let is_new = !writers.iter().any(|writer| writer.declares(Keyword::Property, name));
                issues.extend(explain(found, name, expected, is_new && is_open));
            }
        }
        issues.extend(self.undeclared(&writers, &content)?.under("*"));
        issues.extend(self.names(&writers, reader)?);
        issues.extend(self.dependencies(case, reader)?);
        Ok(issues)
    }

    fn content(&mut self, owner: Subschema<'a>, side: Side) -> Checked<Content<'a>> {
        let additional = owner.child(Keyword::Additional);
        let plain = Content { owner, declaring: vec![owner], rest: additional.unwrap_or(self.any) };
        let (None, Some(rest)) = (additional, owner.child(Keyword::UnevaluatedProperties)) else {
            return Ok(plain);
        };
        let mut declaring = IndexSet::from([owner]);
        let mut next = 0;
        while let Some(&schema) = declaring.get_index(next) {
            self.spend(schema.node.weight)?;
            for edge in &schema.node.edges {
                match edge.keyword {
                    // Such a subschema evaluates every property.
                    Keyword::Additional | Keyword::UnevaluatedProperties if next > 0 => {
                        return Ok(plain);
                    }
                    Keyword::AllOf => {}
                    other if other.is_in_place() && side == Side::Writer => {}
                    _ => continue,
                }
                declaring.insert(schema.follow(edge));
            }
            next += 1;
        }
        Ok(Content { owner, declaring: declaring.into_iter().collect(), rest })
    }

    /// Returns at least one content model.
    pub(super) fn writer_contents(&mut self, case: &Case<'a>) -> Checked<Vec<Content<'a>>> {
        let schemas =
            case.schemas.iter().copied().chain(case.schemas.is_empty().then_some(self.any));
        schemas.map(|schema| self.content(schema, Side::Writer)).collect()
    }

    /// The subschemas that a property of the writer certainly matches.
    pub(super) fn writer_property(
        &mut self,
        writers: &[Content<'a>],
        name: &str,
    ) -> Checked<Vec<Subschema<'a>>> {
        let mut found = Vec::new();
        for writer in writers {
            found.extend(self.property(writer, name, Side::Writer)?);
        }
        Ok(found)
    }

    /// The subschemas with which a content model constrains a property.
    fn property(
        &mut self,
        content: &Content<'a>,
        name: &str,
        side: Side,
    ) -> Checked<Vec<Subschema<'a>>> {
        self.spend(content.declaring.len() * (1 + name.len() / 32))?;
        let mut found = Vec::from_iter(content.owner.named(Keyword::Property, name));
        let mut is_exempt = content.declares(Keyword::Property, name);
        for &schema in &content.declaring {
            for edge in schema.edges(Keyword::Pattern) {
                let matches = self.matches(&edge.name, name)?;
                is_exempt |= matches.unwrap_or(side == Side::Writer);
                if schema == content.owner && matches.unwrap_or(side == Side::Reader) {
                    found.push(schema.follow(edge));
                }
            }
        }
        found.extend((!is_exempt).then_some(content.rest));
        found.retain(|schema| !schema.is_any());
        Ok(found)
    }

    /// Checks the properties that neither side declares by name.
    fn undeclared(&mut self, writers: &[Content<'a>], reader: &Content<'a>) -> Checked {
        let mut issues = Issues::default();
        for edge in reader.owner.edges(Keyword::Pattern) {
            self.spend(writers.len())?;
            let expected = reader.owner.follow(edge);
            let same = writers
                .iter()
                .filter_map(|writer| writer.owner.named(Keyword::Pattern, &edge.name));
            let found = self.part(same.collect(), expected)?;
            if !found.is_empty() && !self.rest(writers, None, expected)?.is_empty() {
                let context = format!("for properties that match {}", quoted(&edge.name));
                issues.extend(found.within("PATTERN_PROPERTIES_NARROWED", &context));
            }
        }
        let found = self.rest(writers, Some(reader), reader.rest)?;
        if !found.is_empty() && reader.rest.is_never() {
            let why = "the writer allows undeclared properties that the reader forbids";
            issues.add("ADDITIONAL_PROPERTIES_REMOVED", why);
        } else if writers.iter().all(|writer| writer.rest.is_any()) {
            issues.extend(
                found.within("ADDITIONAL_PROPERTIES_NARROWED", "for undeclared properties"),
            );
        } else {
            issues.extend(found);
        }
        Ok(issues)
    }

    /// Looks for a content model whose undeclared properties all match `expected`, apart from those
    /// that match a pattern of `exempt`.
    fn rest(
        &mut self,
        writers: &[Content<'a>],
        exempt: Option<&Content<'a>>,
        expected: Subschema<'a>,
    ) -> Checked {
        let mut reported = Issues::default();
        for writer in writers {
            self.spend(writer.declaring.len())?;
            let mut issues = self.part(vec![writer.rest], expected)?;
            for (pattern, schema) in writer.declared(Keyword::Pattern) {
                self.spend(exempt.map_or(0, |reader| reader.declaring.len()))?;
                if !exempt.is_some_and(|reader| reader.declares(Keyword::Pattern, pattern)) {
                    issues.extend(self.part(vec![schema], expected)?);
                }
            }
            if issues.is_empty() {
                return Ok(issues);
            } else if reported.is_empty() || !writer.rest.is_any() {
                reported = issues;
            }
        }
        Ok(reported)
    }

    fn names(&mut self, writers: &[Content<'a>], reader: Subschema<'a>) -> Checked {
        let Some(expected) = reader.child(Keyword::Names) else { return Ok(Issues::default()) };
        let mut names = Case::new(Kind::String);
        let is_closed = |writer: &&Content<'a>| {
            writer.rest.is_never() && writer.declared(Keyword::Pattern).next().is_none()
        };
        names.values = writers.iter().find(is_closed).map(|closed| {
            closed.declared(Keyword::Property).map(|(name, _)| Literal::new(name.into())).collect()
        });
        let known: Vec<_> =
            writers.iter().filter_map(|writer| writer.owner.child(Keyword::Names)).collect();
        Ok(self
            .prove_with(&names, &known, expected)?
            .within("PROPERTY_NAMES_NARROWED", "for property names"))
    }

    fn dependencies(&mut self, case: &Case<'a>, reader: Subschema<'a>) -> Checked {
        let mut issues = Issues::default();
        for edge in reader.edges(Keyword::Dependent) {
            let mut present = case.clone();
            present.required.insert(&edge.name);
            let known = case
                .schemas
                .iter()
                .filter_map(|writer| writer.named(Keyword::Dependent, &edge.name));
            let found =
                self.prove_with(&present, &known.collect::<Vec<_>>(), reader.follow(edge))?;
            let context = format!("when property {} is present", quoted(&edge.name));
            issues.extend(found.within("DEPENDENCY_NARROWED", &context));
        }
        Ok(issues)
    }
}

fn missing_required(case: &Case<'_>, reader: Subschema<'_>) -> Issues {
    let mut issues = Issues::default();
    for name in &reader.facets().required {
        if !issues.is_full() && !case.required.contains(name.as_str()) {
            let why = format!(
                "the reader requires property {}, but the writer may omit it",
                quoted(name)
            );
            issues.extend(Issues::one("REQUIRED_PROPERTY_ADDED", why).under(name));
        }
    }
    issues
}

/// Replaces the issues of an added or removed property with advice.
fn explain(found: Issues, name: &str, expected: Subschema<'_>, is_added: bool) -> Issues {
    let property = quoted(name);
    let issues = if expected.is_never() {
        let why = format!(
            "the writer allows property {property}, but the reader forbids it; declare it in the \
             reader as an optional property"
        );
        Issues::one("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", why)
    } else if is_added {
        let why = format!(
            "the reader constrains property {property}, but the writer's object is open and allows \
             any value under that name; to add optional properties, use FORWARD compatibility, or \
             set \"additionalProperties\": false in every version and use BACKWARD (register the \
             first closed version with NONE)"
        );
        Issues::one("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", why)
    } else {
        found
    };
    issues.under(name)
}
