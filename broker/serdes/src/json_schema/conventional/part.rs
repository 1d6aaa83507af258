//! Splits a subschema into the parts that are compared one by one.

use std::ptr;

use crate::json::Json;
use crate::json_schema::draft::Draft;
use crate::json_schema::resolve::{Located, Resolver};

const REFERENCES_MAX: usize = 64;
/// The keywords from which a subschema without `type` gets one.
const IMPLIED: [(&str, &[&str]); 4] = [
    (
        "array",
        &[
            "items",
            "prefixItems",
            "additionalItems",
            "minItems",
            "maxItems",
            "uniqueItems",
            "contains",
        ],
    ),
    (
        "object",
        &[
            "properties",
            "required",
            "minProperties",
            "maxProperties",
            "dependencies",
            "dependentRequired",
            "dependentSchemas",
            "patternProperties",
            "additionalProperties",
            "propertyNames",
        ],
    ),
    ("number", &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"]),
    ("string", &["minLength", "maxLength", "pattern", "format"]),
];

/// Which keywords of a subschema a part stands for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Kind<'a> {
    Anything,
    Nothing,
    /// The keywords of one type.
    Type(&'a str),
    /// `enum`, `const`, `not` or `if`.
    Keyword(&'static str),
    /// The branches of `allOf`, `anyOf` or `oneOf`.
    Branches(&'static str),
    /// Any one of the listed types.
    Types,
    /// All of the subschema's parts.
    Whole,
    /// The target of `$ref`, beside other keywords.
    Reference,
}

#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    resolver: &'a Resolver<'a>,
    at: Located<'a>,
    pub(super) kind: Kind<'a>,
}

impl<'a> Part<'a> {
    pub(super) fn root(resolver: &'a Resolver<'a>) -> Self {
        Self { resolver, at: resolver.root(), kind: Kind::Whole }.simplified()
    }

    pub(super) fn identity(self) -> (*const Json, Kind<'a>) {
        (ptr::from_ref(self.at.json), self.kind)
    }

    pub(super) fn get(self, keyword: &str) -> Option<&'a Json> {
        self.at.json.get(keyword)
    }

    /// The subschema `json`, which lies within this one.
    pub(super) fn enter(self, json: &'a Json) -> Self {
        Self { at: self.resolver.enter(self.at, json), kind: Kind::Whole, ..self }.simplified()
    }

    pub(super) fn child(self, keyword: &str) -> Option<Self> {
        self.get(keyword).filter(|it| it.as_array().is_none()).map(|it| self.enter(it))
    }

    pub(super) fn list(self, keyword: &str) -> Vec<Self> {
        let items = self.get(keyword).and_then(Json::as_array).unwrap_or_default();
        items.iter().map(|it| self.enter(it)).collect()
    }

    pub(super) fn is_recent_draft(self) -> bool {
        self.resolver.draft(self.at) >= Draft::V2019
    }

    /// Follows references, and replaces a subschema by its only part.
    fn simplified(mut self) -> Self {
        for _ in 0..REFERENCES_MAX {
            match (self.kind, &self.kinds()[..]) {
                (Kind::Reference, _) | (Kind::Whole, [Kind::Reference]) => {
                    let reference = self.get("$ref").and_then(Json::as_str).unwrap_or_default();
                    let Ok(at) = self.resolver.resolve(self.at, reference) else { break };
                    (self.at, self.kind) = (at, Kind::Whole);
                }
                (Kind::Whole, [only]) => return Self { kind: *only, ..self },
                _ => break,
            }
        }
        self
    }

    fn kinds(self) -> Vec<Kind<'a>> {
        let has = |keyword: &&str| self.get(keyword).is_some();
        let mut kinds = Vec::from_iter(has(&"$ref").then_some(Kind::Reference));
        if !kinds.is_empty() && !self.is_recent_draft() {
            return kinds;
        }
        kinds.extend(["enum", "const", "not", "if"].into_iter().filter(has).map(Kind::Keyword));
        kinds.extend(["allOf", "anyOf", "oneOf"].into_iter().filter(has).map(Kind::Branches));
        let types = self.types();
        kinds.extend(self.get("type").map(|it| it.as_str().map_or(Kind::Types, Kind::Type)));
        let is_declared =
            |name| types.contains(&name) || name == "number" && types.contains(&"integer");
        let implied = IMPLIED.iter().filter(|it| !is_declared(it.0) && it.1.iter().any(has));
        kinds.extend(implied.map(|it| Kind::Type(it.0)));
        if kinds.is_empty() {
            kinds.push(if *self.at.json == Json::Bool(false) {
                Kind::Nothing
            } else {
                Kind::Anything
            });
        }
        kinds
    }

    fn types(self) -> Vec<&'a str> {
        let names =
            self.get("type").map(|it| it.as_array().unwrap_or_else(|| std::slice::from_ref(it)));
        names.into_iter().flatten().filter_map(Json::as_str).collect()
    }

    /// The keyword that combines the branches, and those, if the part has any.
    pub(super) fn branches(self) -> Option<(&'static str, Vec<Self>)> {
        let of = |kind| Self { kind, ..self }.simplified();
        Some(match self.kind {
            Kind::Branches(keyword) => (keyword, self.list(keyword)),
            Kind::Types => ("anyOf", self.types().into_iter().map(Kind::Type).map(of).collect()),
            Kind::Whole => ("allOf", self.kinds().into_iter().map(of).collect()),
            _ => return None,
        })
    }
}
