//! Adds a version to a subject, and issues its id.

use std::sync::Arc;

use kelda_serdes::Format;
use serde_json::json;

use super::lookup::Match;
use super::settings::IMPORT;
use super::submitted::{Submitted, Wanted};
use super::{Call, Environment, Operation, Response, contract};
use crate::content::Content;
use crate::error::{Result, failure};
use crate::record::{
    ID_COUNTER, IdCounter, Key, KeyType, Packed, Record, Reference, SchemaValue, to_json,
};
use crate::state::Version;
use crate::{resolve, subject};

pub(crate) fn counter_record(context: &str, counter: IdCounter) -> Record {
    (Key::bytes(KeyType::Noop, &format!("{context}{ID_COUNTER}"), None), Some(to_json(&counter)))
}

/// Confluent's registry lists the contexts from these records.
pub(crate) fn context_record(context: &str) -> Record {
    let fields = format!(r#""tenant":"default","context":{}"#, json!(context.trim_matches(':')));
    let key = format!(r#"{{"keytype":"CONTEXT",{fields},"magic":0}}"#);
    (key.into_bytes(), Some(format!("{{{fields}}}").into_bytes()))
}

impl Call<'_> {
    /// A repeated decision must give the same body, so it has no timestamp.
    fn registered(&self, version: &Version) -> Result<Response> {
        Ok(Response::json(&SchemaValue { ts: None, ..self.formatted(version)? }))
    }

    pub(super) fn register(&self, subject: &str) -> Result<Response> {
        let is_import = self.mode(subject) == IMPORT;
        let new = self.submitted(subject, is_import)?;
        let latest = self.state.live(subject).next_back().map(|it| it.number);
        let candidates = self.state.versions(subject).rev().filter(|it| {
            new.id.is_none_or(|id| id == it.id)
                && match new.version {
                    Wanted::Any => true,
                    Wanted::Latest => Some(it.number) == latest,
                    Wanted::Number(number) => it.number == number,
                }
        });
        // Whoever names an id, or may not add a version, has no use for a new one.
        let is_final = new.id.is_some() || self.require_writable(subject).is_err();
        let least = if is_final { Match::Equivalent } else { Match::Ambiguous };
        let found = self.find(&new, candidates, least)?;
        let is_ambiguous = !is_final && found.is_some_and(|it| it.1 == Match::Ambiguous);
        let found = found.map(|it| it.0);
        // Only the latest version can get a successor that readers tell apart, and that changes nothing else.
        let is_renewed = is_ambiguous && found.map(|it| it.number) == latest;
        let is_renewed = is_renewed && new.check_contract().is_ok();
        // A number asks for a new version, which an earlier decision of this request may have added.
        let is_taken = matches!(new.version, Wanted::Number(_))
            && !is_final
            && !is_import
            && self.request.adds_version.get().is_none();
        if let Some(version) = found.filter(|it| !it.is_deleted && !is_renewed && !is_taken) {
            return self.registered(version);
        }
        new.check_contract()?;
        subject::check(subject)?;
        self.require_writable(subject)?;
        self.require_room()?;
        let (next, context) = (self.next_number(subject)?, subject::context(subject));
        let number = if let Wanted::Number(number) = new.version { number } else { next };
        let mut records = Vec::new();
        let (id, content) = if is_import {
            if found.is_none() && self.state.version(subject, number).is_some() {
                return Err(failure!(
                    NOT_PERMITTED,
                    "Version {number} of subject '{subject}' exists with another schema or id"
                ));
            }
            self.import(subject, new)?
        } else {
            if new.id.is_some() {
                return Err(failure!(
                    NOT_PERMITTED,
                    "Subject '{subject}' is not in IMPORT mode, so the registry chooses the id"
                ));
            }
            // The stored text differs from the submitted one, and readers depend on it.
            self.parse(context, &new.content)?;
            if !is_renewed {
                self.check(subject, &new)?;
            }
            if number != next {
                return Err(failure!(
                    INVALID_SCHEMA,
                    "The next version of subject '{subject}' is {next}"
                ));
            }
            let former = new.former_text.as_ref().map(|it| new.content.with_former_text(it));
            let contents = former.iter().filter(|it| it.is_misprinted()).chain([&new.content]);
            let equal = contents.flat_map(|it| self.state.with_content(it));
            let mut equal = Vec::from_iter(equal.filter(|it| it.context() == context));
            equal.sort_by_key(|it| it.id);
            equal.dedup_by_key(|it| it.id);
            let equal = equal.into_iter().find(|it| !self.is_ambiguous(it));
            let known = found.filter(|it| {
                !is_ambiguous
                    && it.content.is_inherited
                    && new.has_references_of(&it.content)
                    && it.content.contract == new.content.contract
            });
            let known = known.or(equal);
            match known.map(|it| (it.id, Arc::clone(&it.content))) {
                Some(known) => known,
                None => {
                    let content = self.with_own_guid(new.content)?;
                    (self.issue_id(context, &mut records)?, content)
                }
            }
        };
        if !context.is_empty() && self.state.within(context).next().is_none() {
            records.push(context_record(context));
        }
        let change = json!({"action": "register", "subject": subject, "version": number, "id": id});
        let (subject, unknown) = (subject.into(), Packed::default());
        let version =
            Version { subject, number, id, is_deleted: false, content, timestamp: None, unknown };
        records.push(version.record());
        // The new version keeps the id, and replaces the soft-deleted ones that had it.
        for old in self.state.versions(&version.subject) {
            let is_replaced = old.is_deleted && old.id == id && old.number < number;
            if is_replaced && self.state.referrers(old).next().is_none() {
                records.extend(self.state.tombstones(old.key()));
            }
        }
        self.request.adds_version.get_or_init(|| ());
        Ok(self.registered(&version)?.after(records, change))
    }

    fn check(&self, subject: &str, new: &Submitted) -> Result<()> {
        self.validate(subject, new)?;
        let reasons = self.incompatibilities(subject, new)?.reasons;
        if reasons.is_empty() {
            return Ok(());
        }
        Err(failure!(
            INCOMPATIBLE,
            "The schema is incompatible with an earlier schema of subject '{subject}' at level {}: {}",
            new.level(),
            reasons.join("; ")
        ))
    }

    /// Whether a live version of the subject has the schema, with any contract.
    fn has_text(&self, subject: &str, new: &Submitted) -> bool {
        self.state.live(subject).any(|Version { content: old, .. }| {
            let has_text =
                old.text == new.content.text || new.former_text.as_ref() == Some(&old.text);
            has_text && old.format == new.content.format && new.has_references_of(old)
        })
    }

    /// A schema that the subject already has is not checked again, because its producers must keep
    /// working when a config gives it another contract.
    pub(super) fn validate(&self, subject: &str, new: &Submitted) -> Result<()> {
        let context = subject::context(subject);
        resolve::check_names(self.state, context, &new.content)?;
        if new.config.get("validateNewSchemas") == Some(&false.into()) {
            return Ok(());
        }
        let format = new.content.format;
        let is_strict = format != Format::Protobuf || new.validates_fields();
        let validated =
            if is_strict { new.schema.validate() } else { new.schema.validate_leniently() };
        if let Err(fault) = validated
            && !self.has_text(subject, new)
        {
            return Err(failure!(INVALID_SCHEMA, "Invalid {} schema: {fault}", format.name()));
        }
        for Reference { name, subject, version } in &new.content.references {
            let target = self.state.version(&subject::qualify(context, subject), *version);
            if target.is_none_or(|it| it.is_deleted) {
                return Err(failure!(
                    INVALID_SCHEMA,
                    "Invalid schema: reference '{name}' names the deleted version {version} of subject '{subject}'"
                ));
            }
        }
        Ok(())
    }

    /// The digest covers neither the format nor the borders of its parts, so two schemas can share it.
    fn with_own_guid(&self, new: Content) -> Result<Arc<Content>> {
        let is_same = |old: &Content| {
            (old.format, &old.text, &old.references) == (new.format, &new.text, &new.references)
                && contract::digested(&old.contract) == contract::digested(&new.contract)
        };
        let holders = || self.state.with_guid(new.guid);
        if holders().next().is_some() && !holders().any(|it| is_same(&it.content)) {
            return Err(failure!(
                NOT_PERMITTED,
                "Another schema has the GUID {}: change the text, for example by a description",
                new.guid
            ));
        }
        Ok(Arc::new(new))
    }

    fn issue_id(&self, context: &str, records: &mut Vec<Record>) -> Result<i32> {
        let Environment { losses, seconds_since_loss, .. } = *self.environment;
        let (counter, has_moved) = self.state.id_counter(context, losses);
        records.extend(has_moved.then(|| counter_record(context, counter)));
        let id = i32::try_from(counter.highest.saturating_add(1))
            .map_err(|_| failure!(NOT_PERMITTED, "The context has no schema ids left"))?;
        match losses.wait_seconds(id.into(), seconds_since_loss) {
            None => Ok(id),
            Some(wait) => Err(failure!(
                EARLY,
                "After a restore or a loss of records, the registry issues one new id for each \
                 second that has passed: retry in {wait} s"
            )),
        }
    }

    fn import(&self, subject: &str, new: Submitted) -> Result<(i32, Arc<Content>)> {
        let context = subject::context(subject);
        let id = new.id.ok_or_else(|| {
            failure!(
                NOT_PERMITTED,
                "Subject '{subject}' is in IMPORT mode, so a schema needs an id"
            )
        })?;
        // The choice of an id affects every subject of the context.
        self.require(Operation::Configure, context)?;
        match self.state.with_id(id).find(|it| it.context() == context) {
            None => Ok((id, self.with_own_guid(new.content)?)),
            Some(used) if self.find(&new, [used].into_iter(), Match::Equivalent)?.is_some() => {
                Ok((id, Arc::clone(&used.content)))
            }
            Some(_) => Err(failure!(NOT_PERMITTED, "Id {id} belongs to another schema")),
        }
    }
}
