//! The schema in a request's body.

use std::collections::BTreeSet;

use kelda_serdes::{Format, SCHEMA_BYTES_MAX, Schema};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Call, Operation, contract, readable};
use crate::content::{CONTRACT_FIELDS, Content};
use crate::error::{Result, failure};
use crate::record::{KeyType, Number, Object, Packed, Reference};
use crate::resolve::{self, REFERENCES_MAX};
use crate::subject;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", expecting = "an object such as {\"schema\": \"...\"}")]
struct Body<'a> {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    id: Option<Number>,
    version: Option<Number>,
    metadata: Option<Box<RawValue>>,
    rule_set: Option<Box<RawValue>>,
    #[serde(borrow)]
    schema_tags_to_add: Option<Vec<&'a RawValue>>,
    #[serde(borrow)]
    schema_tags_to_remove: Option<Vec<&'a RawValue>>,
    propagate_schema_tags: Option<bool>,
}

/// The version that a request asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    Any,
    /// A new one, unless the latest has the schema.
    Latest,
    Number(i32),
}

pub(super) struct Submitted {
    /// The parsed form of what a new version would store.
    pub(super) schema: Schema,
    pub(super) content: Content,
    /// The text that earlier releases would have stored, if that may be another one.
    pub(super) former_text: Option<Box<str>>,
    pub(super) id: Option<i32>,
    pub(super) version: Wanted,
    /// The subject's config.
    pub(super) config: Object,
    pub(super) is_normalized: bool,
    /// The contract fields of the request.
    pub(super) given: Object,
}

impl Submitted {
    /// Rejects a contract that a new version must not get.
    pub(super) fn check_contract(&self) -> Result<()> {
        contract::check_completed(&self.given, &self.content.contract, &self.config)
    }
}

pub(crate) fn contract_field(name: &str, raw: &RawValue) -> Result<(String, Value)> {
    let small = Some(raw.get()).filter(|it| it.len() <= contract::BYTES_MAX);
    // The stored record nests the value one level deeper, and must still parse.
    match small.and_then(|it| serde_json::from_str::<[Value; 1]>(&format!("[{it}]")).ok()) {
        Some([value]) if contract::is_well_formed(&value) => Ok((name.to_owned(), value)),
        Some([mut value]) => {
            readable::convert(name, &mut value)?;
            Err(failure!(BAD_REQUEST, "A member of {name} has the wrong type"))
        }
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

impl Call<'_> {
    /// Parses the body. An import keeps its text, and inherits no contract.
    pub(super) fn submitted(&self, subject: &str, is_import: bool) -> Result<Submitted> {
        let mut body: Body<'_> = self.request.json()?;
        let mut tags =
            [&body.schema_tags_to_add, &body.schema_tags_to_remove].into_iter().flatten();
        if tags.any(|it| !it.is_empty()) || body.propagate_schema_tags == Some(true) {
            return Err(failure!(
                NOT_PERMITTED,
                "This registry does not edit tags: put them into the schema"
            ));
        }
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
        let references = self.references(context, body.references.unwrap_or_default())?;
        let mut content = Content::new(format, text.into(), references, Packed::new(given.clone()));
        self.require_references(context, &content)?;
        let mut schema = self.parse(context, &content)?;
        let config = self.state.inherited(KeyType::Config, subject);
        let is_normalized =
            self.request.flag("normalize") || config.get("normalize") == Some(&Value::Bool(true));
        let version = match body.version {
            Some(Number(-1)) => Wanted::Latest,
            Some(Number(number @ 1..)) => Wanted::Number(number),
            _ => Wanted::Any,
        };
        let former_text = schema.former_text(is_normalized).map(Into::into);
        if is_import {
            let contract = contract::complete(&given, &Packed::default(), &Object::new());
            content = Content::new(format, content.text, content.references, contract);
        } else {
            let previous =
                self.state.live(subject).next_back().map(|it| it.content.contract.clone());
            let mut contract = contract::complete(&given, &previous.unwrap_or_default(), &config);
            if version != Wanted::Any || contract::property(&contract, contract::VERSION).is_some()
            {
                contract = contract::with_version(&contract, self.next_number(subject)?);
            }
            let mut references = content.references.into_vec();
            if is_normalized {
                references.sort();
                references.dedup();
            }
            let text = if is_normalized { schema.normalized() } else { schema.canonical() };
            check_size(&text)?;
            content = Content::new(format, text.into(), references.into(), contract);
            if is_normalized && format == Format::Protobuf {
                // Normalization changes message indexes.
                drop(schema);
                schema = self.parse(context, &content)?;
            }
        }
        let id = body.id.map(|it| it.0).filter(|id| *id > 0);
        Ok(Submitted { schema, content, former_text, id, version, config, is_normalized, given })
    }

    /// A subject that the references reach, and that the caller may not read.
    pub(super) fn hidden_reference(
        &self,
        context: &str,
        content: &Content,
    ) -> Result<Option<String>> {
        let reached = resolve::subjects(self.state, context, content)?;
        Ok(reached.into_iter().find(|it| !self.is_listed(it)).map(str::to_owned))
    }

    /// A response may show parts of every schema that the references reach.
    pub(super) fn require_references(&self, context: &str, content: &Content) -> Result<()> {
        let Some(hidden) = self.hidden_reference(context, content)? else { return Ok(()) };
        // This logs the denial. The response must not name the subject.
        (self.environment.allows)(Operation::Read, Some(subject::acl_resource(&hidden)));
        Err(failure!(
            DENIED,
            "Not authorized: this request needs DESCRIBE on all subjects that the references reach"
        ))
    }

    pub(super) fn next_number(&self, subject: &str) -> Result<i32> {
        let last = self.state.versions(subject).next_back().map_or(0, |it| it.number.max(0));
        last.checked_add(1).ok_or_else(|| {
            failure!(NOT_PERMITTED, "Subject '{subject}' has no version numbers left")
        })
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
}
