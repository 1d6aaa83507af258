//! The properties of objects and the items of arrays.

use std::collections::BTreeSet;

use jsonschema::PatternOptions;

use super::part::{Kind, Part};
use super::{Check, keeps_range};
use crate::json::Json;

/// What compiling a pattern costs, in steps.
const PATTERN_STEPS: usize = 1_000;
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// What a subschema allows for the members that it does not declare.
#[derive(Clone, Copy)]
enum Rest<'a> {
    Open,
    Closed,
    Limited(Part<'a>),
}

impl<'a> Rest<'a> {
    fn of(part: Part<'a>, keyword: &str) -> Self {
        match part.get(keyword) {
            Some(Json::Bool(false)) => Self::Closed,
            Some(json @ Json::Object(_)) => Self::Limited(part.enter(json)),
            _ => Self::Open,
        }
    }

    fn unevaluated(part: Part<'a>, keyword: &str) -> Self {
        match Self::of(part, keyword) {
            Self::Limited(it) if it.kind == Kind::Anything => Self::Open,
            rest => {
                if part.is_recent_draft() {
                    rest
                } else {
                    Self::Open
                }
            }
        }
    }

    fn or(self, other: Self) -> Self {
        if matches!(self, Self::Open) { other } else { self }
    }
}

fn members<'a>(
    part: Part<'a>,
    keyword: &str,
) -> impl Iterator<Item = (&'a String, &'a Json)> + use<'a> {
    part.get(keyword).and_then(Json::as_object).into_iter().flatten()
}

fn names(list: Option<&Json>) -> BTreeSet<&str> {
    list.and_then(Json::as_array).into_iter().flatten().filter_map(Json::as_str).collect()
}

fn is_match(pattern: &str, name: &str) -> bool {
    let options = jsonschema::options()
        .offline()
        .with_pattern_options(PatternOptions::regex().size_limit(PATTERN_BYTES_MAX));
    options
        .build(&serde_json::json!({"pattern": pattern}))
        .is_ok_and(|it| it.is_valid(&name.into()))
}

impl<'a> Check<'a> {
    fn reads_rest(&mut self, rests: [Rest<'a>; 2], may_narrow: bool) -> bool {
        match rests {
            [Rest::Limited(read), Rest::Limited(written)] => self.reads(read, written),
            [Rest::Open, _] | [_, Rest::Closed] => true,
            _ => may_narrow,
        }
    }

    /// What an object allows for an undeclared property of this name.
    fn rest_for(&mut self, object: Part<'a>, name: &str) -> Rest<'a> {
        let mut patterns = members(object, "patternProperties").peekable();
        let fallback = if patterns.peek().is_some() { Rest::Closed } else { Rest::Open };
        match patterns.find(|it| self.spend(PATTERN_STEPS) && is_match(it.0, name)) {
            Some((_, json)) => Rest::Limited(object.enter(json)),
            None => Rest::of(object, "additionalProperties")
                .or(Rest::unevaluated(object, "unevaluatedProperties"))
                .or(fallback),
        }
    }

    pub(super) fn reads_object(&mut self, reader: Part<'a>, writer: Part<'a>) -> bool {
        let (both, is_lenient) = ([reader, writer], self.is_lenient);
        let [required, supplied] = both.map(|it| names(it.get("required")));
        let declared =
            |object: Part<'a>, name| Some(object.enter(object.get("properties")?.get(name)?));
        let reads_own = self.spend(required.len() + supplied.len())
            && members(reader, "properties").all(|(name, json)| {
                let (read, written) = (reader.enter(json), declared(writer, name));
                let has_value = !required.contains(&**name)
                    || json.get("default").is_some()
                    || written.is_some() && supplied.contains(&**name);
                match written.map_or_else(|| self.rest_for(writer, name), Rest::Limited) {
                    Rest::Limited(written) => has_value && self.reads(read, written),
                    Rest::Open => {
                        self.spend(1) && (read.kind == Kind::Anything || has_value && is_lenient)
                    }
                    Rest::Closed => self.spend(1) && has_value,
                }
            });
        let mut removed =
            members(writer, "properties").filter(|it| declared(reader, it.0).is_none());
        reads_own
            && removed.all(|(name, json)| match self.rest_for(reader, name) {
                Rest::Limited(read) => self.reads(read, writer.enter(json)),
                Rest::Open => self.spend(1),
                Rest::Closed => self.spend(1) && (is_lenient || *json == Json::Bool(false)),
            })
            && self.reads_dependencies(reader, writer)
            && self.reads_rest(both.map(|it| Rest::of(it, "additionalProperties")), is_lenient)
            && self.reads_rest(
                both.map(|it| Rest::unevaluated(it, "unevaluatedProperties")),
                is_lenient,
            )
            && keeps_range(reader, writer, ["minProperties", "maxProperties"])
    }

    fn reads_dependencies(&mut self, reader: Part<'a>, writer: Part<'a>) -> bool {
        let count = if reader.is_recent_draft() { 3 } else { 1 };
        let keywords = &["dependencies", "dependentRequired", "dependentSchemas"][..count];
        keywords.iter().flat_map(|it| members(reader, it)).all(|(name, read)| {
            let is_list = read.as_array().is_some();
            let mut written = keywords.iter().filter_map(|it| writer.get(it)?.get(name));
            match written.find(|it| it.as_array().is_some() == is_list) {
                Some(written) if is_list => {
                    let written = names(Some(written));
                    self.spend(1 + written.len()) && names(Some(read)).is_subset(&written)
                }
                written => {
                    written.is_some_and(|it| self.reads(reader.enter(read), writer.enter(it)))
                }
            }
        })
    }

    pub(super) fn reads_array(&mut self, reader: Part<'a>, writer: Part<'a>) -> bool {
        let both = [reader, writer];
        // The schema of all items, those of the first ones, and what may follow those.
        let [(all, read, rest), (all_written, written, rest_written)] =
            both.map(|it| match it.get("prefixItems").filter(|_| it.is_recent_draft()) {
                Some(_) => (None, it.list("prefixItems"), Rest::of(it, "items")),
                None => (it.child("items"), it.list("items"), Rest::of(it, "additionalItems")),
            });
        let unevaluated = both.map(|it| Rest::unevaluated(it, "unevaluatedItems"));
        let item = |items: &[Part<'a>], at: usize, rest| {
            items.get(at).copied().map_or(rest, Rest::Limited)
        };
        let is_unique = both.map(|it| it.get("uniqueItems") == Some(&Json::Bool(true)));
        all.is_none_or(|all| all_written.is_some_and(|it| self.reads(all, it)))
            && self.spend(read.len() + written.len())
            && (0..read.len().max(written.len())).all(|at| {
                match [
                    item(&read, at, rest.or(unevaluated[0])),
                    item(&written, at, rest_written.or(unevaluated[1])),
                ] {
                    [Rest::Limited(it), Rest::Open] => it.kind == Kind::Anything,
                    [Rest::Closed, Rest::Limited(it)] => it.kind == Kind::Nothing,
                    rests => self.reads_rest(rests, false),
                }
            })
            && self.reads_rest([rest, rest_written], false)
            && self.reads_rest(unevaluated, false)
            && keeps_range(reader, writer, ["minItems", "maxItems"])
            && (!reader.is_recent_draft()
                || keeps_range(reader, writer, ["minContains", "maxContains"]))
            && (!is_unique[0] || is_unique[1])
    }
}
