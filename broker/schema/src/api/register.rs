//! Adds a version to a subject, and issues its id.

use std::sync::Arc;

use serde_json::json;

use super::settings::IMPORT;
use super::submitted::Submitted;
use super::{Call, Operation, Response};
use crate::error::{Result, failure};
use crate::record::{ID_COUNTER, IdCounter, Key, KeyType, Packed, Record, Reference, to_json};
use crate::state::{Content, Version};
use crate::{resolve, subject};

pub(super) fn counter_record(context: &str, counter: IdCounter) -> Record {
    (Key::bytes(KeyType::Noop, &format!("{context}{ID_COUNTER}"), None), Some(to_json(&counter)))
}

/// Confluent's registry lists the contexts from these records.
fn context_record(context: &str) -> Record {
    let fields = format!(r#""tenant":"default","context":{}"#, json!(context.trim_matches(':')));
    let key = format!(r#"{{"keytype":"CONTEXT",{fields},"magic":0}}"#);
    (key.into_bytes(), Some(format!("{{{fields}}}").into_bytes()))
}

/// Serializers take the rules to apply from the response, if it has a schema.
fn registered(version: &Version) -> Response {
    if version.content.contract == Packed::default() {
        return Response::json(&json!({"id": version.id}));
    }
    Response::json(&version.value())
}

impl Call<'_> {
    pub(super) fn register(&self, subject: &str) -> Result<Response> {
        let is_import = self.mode(subject) == IMPORT;
        let new = self.submitted(subject, is_import)?;
        let found = match new.version {
            Some(number) => {
                self.state.version(subject, number).filter(|it| self.is_equivalent(&new, it))
            }
            None => self.find(subject, &new, true)?,
        };
        let found = found.filter(|it| new.id.is_none_or(|id| id == it.id));
        if let Some(version) = found.filter(|it| !it.is_deleted) {
            return Ok(registered(version));
        }
        subject::check(subject)?;
        self.require_writable(subject)?;
        self.require_room()?;
        let last = self.state.versions(subject).next_back().map_or(0, |it| it.number.max(0));
        let next = last.checked_add(1).ok_or_else(|| {
            failure!(NOT_PERMITTED, "Subject '{subject}' has no version numbers left")
        })?;
        let (number, context) = (new.version.unwrap_or(next), subject::context(subject));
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
            if new.id.is_some() || number != next {
                return Err(failure!(
                    NOT_PERMITTED,
                    "Subject '{subject}' is not in IMPORT mode, so the registry chooses the id and the version"
                ));
            }
            self.check(subject, &new)?;
            let equal = self.state.with_content(&new.content).find(|it| it.context() == context);
            let known = found.filter(|it| it.content.contract == new.content.contract).or(equal);
            match known.map(|it| (it.id, Arc::clone(&it.content))) {
                Some(known) => known,
                None => (self.issue_id(context, &mut records)?, Arc::new(new.content)),
            }
        };
        if !context.is_empty() && self.state.within(context).next().is_none() {
            records.push(context_record(context));
        }
        let change = json!({"action": "register", "subject": subject, "version": number, "id": id});
        let (subject, unknown) = (subject.into(), Packed::default());
        let version = Version { subject, number, id, is_deleted: false, content, unknown };
        records.push(version.record());
        Ok(registered(&version).after(records, change))
    }

    fn check(&self, subject: &str, new: &Submitted) -> Result<()> {
        let context = subject::context(subject);
        new.validate()?;
        resolve::check_names(self.state, context, &new.content)?;
        // The stored text differs from the submitted one, and readers depend on it.
        self.parse(context, &new.content)?;
        for Reference { name, subject, version } in &new.content.references {
            let target = self.state.version(&subject::qualify(context, subject), *version);
            if target.is_none_or(|it| it.is_deleted) {
                return Err(failure!(
                    INVALID_SCHEMA,
                    "Invalid schema: reference '{name}' names the deleted version {version} of subject '{subject}'"
                ));
            }
        }
        let reasons = self.incompatibilities(subject, new)?;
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

    fn issue_id(&self, context: &str, records: &mut Vec<Record>) -> Result<i32> {
        let (counter, has_moved) = self.state.id_counter(context, self.environment.skipped_ids);
        records.extend(has_moved.then(|| counter_record(context, counter)));
        i32::try_from(counter.highest.saturating_add(1))
            .map_err(|_| failure!(NOT_PERMITTED, "The context has no schema ids left"))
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
            None => Ok((id, Arc::new(new.content))),
            Some(used) if self.is_equivalent(&new, used) => Ok((id, Arc::clone(&used.content))),
            Some(_) => Err(failure!(NOT_PERMITTED, "Id {id} belongs to another schema")),
        }
    }
}
