//! The schema in a request's body, and the search for a version that is equivalent to it.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use kelda_serdes::{Format, SCHEMA_BYTES_MAX, Schema};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use super::{Call, Operation, Response, contract};
use crate::error::{Result, failure};
use crate::record::{KeyType, Object, Packed, Reference};
use crate::resolve::REFERENCES_MAX;
use crate::state::{CONTRACT_FIELDS, Content, Version};
use crate::subject;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", expecting = "an object such as {\"schema\": \"...\"}")]
struct Body {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    id: Option<i32>,
    version: Option<i32>,
    metadata: Option<Box<RawValue>>,
    rule_set: Option<Box<RawValue>>,
}

pub(super) struct Submitted {
    pub(super) schema: Schema,
    /// What a new version would store.
    pub(super) content: Content,
    pub(super) id: Option<i32>,
    pub(super) version: Option<i32>,
    /// The subject's config.
    pub(super) config: Object,
    pub(super) is_normalized: bool,
    normalized: String,
    /// The contract fields of the request.
    given: Object,
}

fn contract_field(name: &str, raw: &RawValue) -> Result<(String, Value)> {
    let small = Some(raw.get()).filter(|it| it.len() <= contract::BYTES_MAX);
    // The stored record nests the value one level deeper, and must still parse.
    match small.and_then(|it| serde_json::from_str::<[Value; 1]>(&format!("[{it}]")).ok()) {
        Some([value @ Value::Object(_)]) => Ok((name.to_owned(), value)),
        _ => Err(failure!(INVALID_SCHEMA, "{name} must be an object of at most 64 KiB")),
    }
}

fn check_size(text: &str) -> Result<()> {
    match text.len() {
        size if size <= SCHEMA_BYTES_MAX => Ok(()),
        size => Err(failure!(
            TOO_LARGE,
            "The schema has {size} bytes, and the limit is {SCHEMA_BYTES_MAX}"
        )),
    }
}

impl<'a> Call<'a> {
    /// Parses the body. An import keeps the text and the contract as they are given.
    pub(super) fn submitted(&self, subject: &str, is_import: bool) -> Result<Submitted> {
        let mut body: Body = self.request.json()?;
        if body.schema.is_none() && (body.metadata.is_some() || body.rule_set.is_some()) {
            // The request changes only the contract.
            let latest = &self.version(subject, "latest", false)?.content;
            body.schema = Some(latest.text.to_string());
            body.schema_type = Some(latest.format.name().to_owned());
            body.references = Some(latest.references.to_vec());
        }
        let text = body.schema.filter(|text| !text.trim().is_empty());
        let text = text.ok_or_else(|| {
            failure!(
                INVALID_SCHEMA,
                "Empty schema: the body needs the field \"schema\", with the schema as a string"
            )
        })?;
        check_size(&text)?;
        let name = body.schema_type.filter(|name| !name.is_empty());
        let format = name.map_or(Some(Format::Avro), |name| Format::from_name(&name));
        let format = format
            .ok_or_else(|| failure!(INVALID_SCHEMA, "schemaType must be AVRO, PROTOBUF or JSON"))?;
        let given = CONTRACT_FIELDS.into_iter().zip([body.metadata, body.rule_set]);
        let given: Object = given
            .filter_map(|(name, raw)| Some(contract_field(name, &raw?)))
            .collect::<Result<_>>()?;
        let context = subject::context(subject);
        let mut content = Content {
            format,
            text: text.into(),
            references: self.references(context, body.references.unwrap_or_default())?,
            contract: Packed::new(given.clone()),
            normalized_hash: OnceLock::new(),
        };
        let schema = self.parse(context, &content)?;
        let config = self.state.inherited(KeyType::Config, subject);
        let normalized = schema.normalized();
        let is_normalized =
            self.request.flag("normalize") || config.get("normalize") == Some(&Value::Bool(true));
        if !is_import {
            let previous =
                self.state.live(subject).next_back().map(|it| it.content.contract.clone());
            content.contract = contract::complete(&given, &previous.unwrap_or_default(), &config);
            if is_normalized {
                content.references.sort();
                content.text = normalized.as_str().into();
            } else {
                content.text = schema.canonical().into();
            }
            check_size(&content.text)?;
        }
        let (id, version) = (body.id.filter(|id| *id > 0), body.version.filter(|it| *it > 0));
        Ok(Submitted { schema, content, id, version, config, is_normalized, normalized, given })
    }

    /// Authorizes references, and replaces the version -1 with the latest.
    fn references(
        &self,
        context: &str,
        mut references: Vec<Reference>,
    ) -> Result<Box<[Reference]>> {
        let names = BTreeSet::from_iter(references.iter().map(|it| &it.name));
        if references.len() > REFERENCES_MAX || names.len() < BTreeSet::from_iter(&references).len()
        {
            return Err(failure!(
                INVALID_SCHEMA,
                "Invalid schema: a schema may have {REFERENCES_MAX} references, and one for each name"
            ));
        }
        for reference in &mut references {
            let target = subject::qualify(context, &reference.subject);
            self.require(Operation::Read, &target)?;
            if reference.version == -1 {
                reference.version = self.state.live(&target).next_back().map_or(-1, |it| it.number);
            }
        }
        Ok(references.into())
    }

    /// Whether a version has the same normalized form and references.
    pub(super) fn is_equivalent(&self, submitted: &Submitted, version: &Version) -> bool {
        self.equivalence(submitted)(version)
    }

    fn equivalence(&self, submitted: &Submitted) -> impl Fn(&Version) -> bool {
        let (new, hash) = (&submitted.content, xxh3_64(submitted.normalized.as_bytes()));
        let references = BTreeSet::from_iter(&new.references);
        move |version| {
            let old = &*version.content;
            let normalized = || {
                let schema = self.parse(version.context(), old);
                let text = schema.ok()?.normalized();
                old.normalized_hash.get_or_init(|| xxh3_64(text.as_bytes()));
                Some(text)
            };
            let given = &submitted.given;
            old.format == new.format
                && old.normalized_hash.get().is_none_or(|known| *known == hash)
                && BTreeSet::from_iter(&old.references) == references
                && (given.is_empty()
                    || old.contract == new.contract
                    || old.contract == contract::complete(given, &old.contract, &submitted.config))
                && (old.text == new.text
                    || normalized().is_some_and(|it| it == submitted.normalized))
        }
    }

    /// The latest equivalent version of a subject. A live one, and then equal text, come first.
    pub(super) fn find(
        &self,
        subject: &str,
        submitted: &Submitted,
        deleted: bool,
    ) -> Result<Option<&'a Version>> {
        let is_equivalent = self.equivalence(submitted);
        let mut versions = Vec::from_iter(self.state.versions(subject).rev());
        versions.retain(|it| deleted || !it.is_deleted);
        versions
            .sort_by_cached_key(|it| (it.is_deleted, it.content.text != submitted.content.text));
        for version in versions {
            self.require_time()?;
            if is_equivalent(version) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    pub(super) fn look_up(&self, subject: &str) -> Result<Response> {
        let deleted = self.request.flag("deleted");
        self.version(subject, "latest", deleted)?;
        let found = self.find(subject, &self.submitted(subject, false)?, deleted)?;
        self.show(found.ok_or_else(|| failure!(NO_SCHEMA, "Schema not found"))?)
    }
}
