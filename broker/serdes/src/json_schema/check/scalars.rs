//! Rules for types, enums, numbers, patterns and sizes.

use jsonschema::{PatternOptions, Validator};
use serde_json::json;

use super::{Case, Checked, Checker, Issues};
use crate::json::Json;
use crate::json_schema::facets::{Count, Facets, Kind, Literal};
use crate::json_schema::number::{Bound, is_multiple};
use crate::json_schema::text::{excerpt, quoted};

const PATTERN_BYTES_MAX: usize = 1024;
const REGEX_MEMORY_BYTES: usize = 128 << 10;
const REGEX_COMPILE_STEPS: usize = 25_000;

/// The name of a rule, and the keyword that it is about.
type Rule = (&'static str, &'static str);

const ENUM: Rule = ("ENUM_NARROWED", "enum or const");
const MULTIPLE_OF: Rule = ("MULTIPLE_OF_CHANGED", "multipleOf");
const PATTERN: Rule = ("PATTERN_CHANGED", "pattern");

/// A constraint that a listed value fails, or may fail.
pub(super) struct Violation {
    rule: Rule,
    pub(super) is_certain: bool,
}

pub(super) fn type_narrowed(kind: Kind, reader: &Facets) -> Issues {
    let names = reader.type_names().join(" or ");
    if names.is_empty() {
        return Issues::one(
            "TYPE_NARROWED",
            "the writer allows a value, but the reader allows none",
        );
    }
    let kind = kind.name();
    Issues::one(
        "TYPE_NARROWED",
        format!("the writer allows type {kind}, but the reader only {names}"),
    )
}

fn bound_rule(bound: &Bound) -> Rule {
    (if bound.side.is_gt() { "MINIMUM_INCREASED" } else { "MAXIMUM_DECREASED" }, bound.keyword())
}

/// The rules for the smallest and the largest size.
fn size_rules(kind: Kind) -> [Rule; 2] {
    match kind {
        Kind::Array => [("MIN_ITEMS_INCREASED", "minItems"), ("MAX_ITEMS_DECREASED", "maxItems")],
        Kind::Object => [
            ("MIN_PROPERTIES_INCREASED", "minProperties"),
            ("MAX_PROPERTIES_DECREASED", "maxProperties"),
        ],
        _ => [("MIN_LENGTH_INCREASED", "minLength"), ("MAX_LENGTH_DECREASED", "maxLength")],
    }
}

fn tightened(
    (rule, keyword): Rule,
    reader: impl ToString,
    writer: Option<impl ToString>,
) -> Issues {
    let (reader, writer) = (reader.to_string(), writer.map(|value| value.to_string()));
    let writer = writer.as_deref().unwrap_or("none");
    Issues::one(rule, format!("the reader has {keyword} {reader}, but the writer has {writer}"))
}

/// Compiles a pattern for the linear-time engine. Flags are refused with look-around, because case
/// folding of large classes is slow.
fn compile(pattern: &str) -> Option<Validator> {
    if pattern.split("(?").skip(1).any(|group| !group.starts_with(':')) {
        return None;
    }
    let limits =
        PatternOptions::regex().size_limit(REGEX_MEMORY_BYTES).dfa_size_limit(REGEX_MEMORY_BYTES);
    jsonschema::options()
        .offline()
        .with_pattern_options(limits)
        .build(&json!({"pattern": pattern}))
        .ok()
}

impl<'a> Checker<'a> {
    pub(super) fn scalars(&mut self, case: &Case<'a>, reader: &'a Facets) -> Checked {
        let mut issues = Issues::default();
        let keeps_pattern = match &reader.pattern {
            Some(pattern) if case.kind == Kind::String => {
                self.spend(case.schemas.len() * (pattern.len() / 256))?;
                case.facets().any(|writer| writer.pattern == reader.pattern)
            }
            _ => true,
        };
        if let Some(values) = &case.values {
            for value in values {
                let Some(Violation { rule, is_certain }) = self.violation(value, reader)? else {
                    continue;
                };
                if (is_certain || !keeps_pattern) && !issues.is_full() {
                    let ((rule, keyword), value) = (rule, excerpt(&value.text));
                    let verb = if is_certain { "rejects" } else { "may reject" };
                    issues.add(
                        rule,
                        format!("the writer allows {value}, which the reader's {keyword} {verb}"),
                    );
                }
            }
            return Ok(issues);
        }
        if reader.values.is_some() {
            issues.add(ENUM.0, "the reader has an enum or const, but the writer has none");
        }
        if let Some(pattern) = reader.pattern.as_ref().filter(|_| !keeps_pattern) {
            let own = case.facets().find_map(|writer| writer.pattern.as_deref());
            issues.extend(tightened(PATTERN, quoted(pattern), own.map(quoted)));
        }
        if matches!(case.kind, Kind::Integer | Kind::Fraction) {
            issues.extend(numbers(case, reader));
        }
        let (own, allowed, [min, max]) =
            (case.size(), reader.size(case.kind), size_rules(case.kind));
        if own.min < allowed.min {
            issues.extend(tightened(min, allowed.min, (own.min > 0).then_some(own.min)));
        }
        if own.max > allowed.max {
            issues.extend(tightened(max, allowed.max, (own.max < u64::MAX).then_some(own.max)));
        }
        Ok(issues)
    }

    /// Tests a listed value against the constraints that `scalars` covers.
    pub(super) fn violation(
        &mut self,
        value: &Literal,
        facets: &'a Facets,
    ) -> Checked<Option<Violation>> {
        self.spend(1 + value.text.len() / 32 + 8 * usize::from(facets.multiple_of.is_some()))?;
        let kind = Kind::of(&value.json);
        let sized = |size: usize| {
            let (Count { min, max }, size) = (facets.size(kind), size as u64);
            (size < min || size > max).then(|| size_rules(kind)[usize::from(size > max)])
        };
        let failed = match &value.json {
            _ if !facets.lists(value) => Some(ENUM),
            Json::Number(number) => match &facets.multiple_of {
                Some(step) if !is_multiple(number, step) => Some(MULTIPLE_OF),
                _ => facets.bounds.iter().find(|bound| !bound.allows(number)).map(bound_rule),
            },
            Json::String(text) => sized(text.chars().count()),
            Json::Array(items) => sized(items.len()),
            Json::Object(members) => sized(members.len()),
            Json::Null | Json::Bool(_) => None,
        };
        if let (None, Json::String(text), Some(pattern)) = (failed, &value.json, &facets.pattern) {
            let found = self.matches(pattern, text)?;
            let violation = Violation { rule: PATTERN, is_certain: found.is_some() };
            return Ok((found != Some(true)).then_some(violation));
        }
        Ok(failed.map(|rule| Violation { rule, is_certain: true }))
    }

    /// Whether a pattern matches; `None` if the pattern is invalid or too expensive.
    pub(super) fn matches(&mut self, pattern: &'a str, text: &str) -> Checked<Option<bool>> {
        self.spend(2 + pattern.len() / 32)?;
        if pattern.len() > PATTERN_BYTES_MAX {
            return Ok(None);
        }
        if !self.patterns.contains_key(pattern) {
            // The translation from ECMA 262 syntax can take quadratic time.
            self.spend(REGEX_COMPILE_STEPS + pattern.len().pow(2))?;
            self.patterns.insert(pattern, compile(pattern));
        }
        // Counted repetitions multiply the states that each byte may visit.
        self.spend(text.len() * if pattern.contains('{') { 128 } else { 1 + pattern.len() / 16 })?;
        Ok(self.patterns[pattern].as_ref().map(|regex| regex.is_valid(&text.into())))
    }
}

fn numbers(case: &Case<'_>, reader: &Facets) -> Issues {
    let mut issues = Issues::default();
    for bound in &reader.bounds {
        if !case.bound(bound.side).is_some_and(|own| own.implies(bound)) {
            let mut declared = case.facets().flat_map(|writer| &writer.bounds);
            issues.extend(tightened(
                bound_rule(bound),
                &bound.limit,
                declared.find(|own| own.side == bound.side),
            ));
        }
    }
    if let Some(step) = &reader.multiple_of {
        let own = || case.facets().filter_map(|writer| writer.multiple_of.as_ref());
        let is_implied = case.kind == Kind::Integer && is_multiple(&1.into(), step);
        if !is_implied && !own().any(|own| is_multiple(own, step)) {
            issues.extend(tightened(MULTIPLE_OF, step, own().next()));
        }
    }
    issues
}
