//! The drafts, where a document has subschemas, and validation against the meta-schemas.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use jsonschema::Validator;
use serde_json::{Map, Value, json};

use super::text::excerpt;
use crate::Error;
use crate::json::Json;

const REPRESENTATIVES_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

impl Draft {
    pub(super) const DEFAULT: Self = Self::V7;

    /// Returns the draft that `$schema` names, if it is a known one.
    pub(super) fn of(schema: &Json) -> Option<Self> {
        let uri = schema.get("$schema")?.as_str()?.trim_end_matches('#');
        let location = uri.split_once("://")?.1;
        [Self::V4, Self::V6, Self::V7, Self::V2019, Self::V2020]
            .into_iter()
            .find(|draft| draft.uri().split_once("://").is_some_and(|(_, own)| own == location))
    }

    pub(super) fn uri(self) -> &'static str {
        match self {
            Self::V4 => "http://json-schema.org/draft-04/schema",
            Self::V6 => "http://json-schema.org/draft-06/schema",
            Self::V7 => "http://json-schema.org/draft-07/schema",
            Self::V2019 => "https://json-schema.org/draft/2019-09/schema",
            Self::V2020 => "https://json-schema.org/draft/2020-12/schema",
        }
    }

    /// Formats are not checked: generators write Java's regexes, and `$ref`s that are not URIs.
    fn meta_validator(self) -> &'static Validator {
        static VALIDATORS: [OnceLock<Validator>; 5] = [const { OnceLock::new() }; 5];
        VALIDATORS[self as usize].get_or_init(|| {
            let options = jsonschema::options().offline().should_validate_formats(false);
            let schema = json!({"$schema": self.uri(), "$ref": self.uri()});
            options.build(&schema).expect("the meta-schemas are built in")
        })
    }
}

fn has_named_schemas(keyword: &str) -> bool {
    matches!(
        keyword,
        "properties"
            | "patternProperties"
            | "definitions"
            | "$defs"
            | "dependencies"
            | "dependentSchemas"
    )
}

/// Whether the keyword's value is a schema or an array of schemas.
fn has_schemas(keyword: &str) -> bool {
    matches!(
        keyword,
        "allOf"
            | "anyOf"
            | "oneOf"
            | "not"
            | "if"
            | "then"
            | "else"
            | "items"
            | "prefixItems"
            | "additionalItems"
            | "unevaluatedItems"
            | "contains"
            | "additionalProperties"
            | "unevaluatedProperties"
            | "propertyNames"
            | "contentSchema"
    )
}

/// Lists the direct subschemas, each with its relative path for messages.
pub(super) fn subschemas(schema: &Json) -> Vec<(String, &Json)> {
    let mut found = Vec::new();
    for (keyword, value) in schema.as_object().into_iter().flatten() {
        match value {
            Json::Object(members) if has_named_schemas(keyword) => found.extend(
                members.iter().map(|(name, json)| (format!("/{keyword}/{}", excerpt(name)), json)),
            ),
            Json::Array(items) if has_schemas(keyword) => found.extend(
                items.iter().enumerate().map(|(index, json)| (format!("/{keyword}/{index}"), json)),
            ),
            _ if has_schemas(keyword) => found.push((format!("/{keyword}"), value)),
            _ => {}
        }
    }
    found
}

/// Validates one subschema at a time. A meta-schema's `anyOf` would otherwise hide the location of
/// an error, and copy the subschema into the error at each level.
pub(super) fn validate(schema: &Json, draft: Draft, path: &mut Vec<String>) -> Result<(), Error> {
    let Some(members) = schema.as_object() else { return Ok(()) };
    let draft = Draft::of(schema).unwrap_or(draft);
    let checked = members.iter().filter(|(keyword, value)| !is_tolerated(keyword, value, draft));
    let shallow =
        checked.map(|(keyword, value)| (keyword.clone(), without_subschemas(keyword, value)));
    if let Err(error) = draft.meta_validator().validate(&Value::Object(shallow.collect())) {
        let place = error.instance_path().to_string();
        let why = if place == "/type" {
            let found = excerpt(&error.instance().to_string());
            format!(
                "expected null, boolean, integer, number, string, array or object, found {found}"
            )
        } else {
            excerpt(&error.to_string())
        };
        let (path, place, uri) = (path.concat(), excerpt(&place), draft.uri());
        return Err(Error::new(format!("invalid keyword at #{path}{place}: {why} (see {uri})")));
    }
    for (step, subschema) in subschemas(schema) {
        path.push(step);
        validate(subschema, draft, path)?;
        path.pop();
    }
    Ok(())
}

/// Whether a value has a clear meaning even where a meta-schema forbids it, as `"required": []`.
fn is_tolerated(keyword: &str, value: &Json, draft: Draft) -> bool {
    match (keyword, value) {
        ("allOf" | "anyOf" | "oneOf" | "prefixItems", Json::Array(items)) => items.is_empty(),
        ("items", Json::Array(items)) => items.is_empty() && draft < Draft::V2020,
        ("required", Json::Array(names)) => names.iter().all(|name| name.as_str().is_some()),
        ("enum", Json::Array(_))
        | ("$id", Json::String(_))
        | ("exclusiveMinimum" | "exclusiveMaximum", Json::Bool(_) | Json::Number(_))
        | ("examples" | "default" | "const" | "deprecated", _) => true,
        _ => false,
    }
}

/// Keeps a bounded number of items of each kind. The meta-schemas judge the items of a long array
/// by their kind alone, and the validator would build an error for each.
fn representatives(items: &[Json]) -> impl Iterator<Item = &Json> {
    let mut seen = BTreeMap::new();
    items.iter().filter(move |item| {
        let count = seen.entry(item.kind()).or_insert(0);
        *count += 1;
        *count <= REPRESENTATIVES_MAX
    })
}

fn sample(json: &Json) -> Value {
    match json {
        Json::Array(items) => representatives(items).map(Json::to_value).collect(),
        _ => json.to_value(),
    }
}

fn without_subschemas(keyword: &str, value: &Json) -> Value {
    let emptied = |json: &Json| match json {
        Json::Object(_) | Json::Bool(_) => Value::Object(Map::new()),
        _ => sample(json),
    };
    match value {
        Json::Object(members) if has_named_schemas(keyword) => {
            members.iter().map(|(name, json)| (name.clone(), emptied(json))).collect()
        }
        Json::Array(items) if has_schemas(keyword) => representatives(items).map(emptied).collect(),
        _ if has_schemas(keyword) => emptied(value),
        _ => sample(value),
    }
}
