//! The routes that show schemas and subjects.

use std::collections::BTreeSet;

use kelda_serdes::Format;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Call, Operation, Response};
use crate::error::{Error, Result, failure};
use crate::record::{SchemaValue, to_json};
use crate::state::Version;
use crate::{acl_resource, subject};

const LIST_BYTES_MAX: usize = 64 << 20;
/// The prefix that stands for all contexts.
const ANY_CONTEXT: &str = ":*:";

pub(super) fn no_subject(subject: &str) -> Error {
    failure!(NO_SUBJECT, "Subject '{subject}' not found.")
}

/// `None` stands for the latest version.
pub(super) fn version_number(text: &str) -> Result<Option<i32>> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Some(number)),
        _ if text == "-1" || text.eq_ignore_ascii_case("latest") => Ok(None),
        _ => Err(failure!(
            INVALID_VERSION,
            "'{text}' is not a valid version: use a number from 1 to 2^31-1, or \"latest\""
        )),
    }
}

/// The subjects of versions that are ordered by subject.
fn distinct<'a>(versions: impl Iterator<Item = &'a Version>) -> impl Iterator<Item = &'a str> {
    let mut last = None;
    versions.map(|it| &*it.subject).filter(move |subject| last.replace(*subject) != Some(*subject))
}

impl<'a> Call<'a> {
    pub(super) fn version(
        &self,
        subject: &str,
        number: &str,
        deleted: bool,
    ) -> Result<&'a Version> {
        let (number, is_visible) =
            (version_number(number)?, |it: &&Version| deleted || !it.is_deleted);
        let latest = self.state.versions(subject).rfind(is_visible);
        let latest = latest.ok_or_else(|| no_subject(subject))?;
        let Some(number) = number else { return Ok(latest) };
        let found = self.state.version(subject, number).filter(is_visible);
        found.ok_or_else(|| failure!(NO_VERSION, "Version {number} not found."))
    }

    /// A version with this id that the caller may read. The parameter `subject` selects the context.
    pub(super) fn by_id(&self, id: &str) -> Result<&'a Version> {
        let not_found = || failure!(NO_SCHEMA, "Schema {id} not found");
        let (state, id) = (self.state, id.parse().map_err(|_| not_found())?);
        let given = self.request.parameter("subject").unwrap_or_default();
        let hint = subject::qualify(&self.request.context, given);
        let hint = self.alias(&hint).unwrap_or(hint);
        let mut exact = state.with_id_in(&hint, id);
        let in_context = |context| state.with_id(id).filter(move |it| it.context() == context);
        // A deserializer names the topic's subject without its context.
        if exact.is_none()
            && !hint.is_empty()
            && hint == given
            && subject::context(&hint).is_empty()
            && (state.versions(&hint).next().is_none() || in_context("").next().is_none())
        {
            exact = state.contexts().find_map(|it| state.with_id_in(&format!("{it}{hint}"), id));
        }
        let first = exact.or_else(|| in_context(subject::context(&hint)).next());
        let first = first.ok_or_else(not_found)?;
        let equal = in_context(first.context()).filter(|it| it.content == first.content);
        if let Some(found) = [first].into_iter().chain(equal).find(|it| self.is_listed(&it.subject))
        {
            return Ok(found);
        }
        // This logs the denial. The response must not name the subject.
        (self.environment.allows)(Operation::Read, Some(acl_resource(&first.subject)));
        Err(failure!(
            DENIED,
            "Not authorized: schema {id} needs DESCRIBE on the topic of one of its subjects"
        ))
    }

    pub(super) fn formatted<'v>(&self, version: &'v Version) -> Result<SchemaValue<'v>> {
        let mut value = version.value();
        if self.request.wants_descriptor() && version.content.format == Format::Protobuf {
            let schema = self.parse(version.context(), &version.content)?;
            value.schema = schema.serialized().map_or(value.schema, Into::into);
        }
        Ok(value)
    }

    pub(super) fn show(&self, version: &Version) -> Result<Response> {
        Ok(Response::json(&self.formatted(version)?))
    }

    pub(super) fn text(&self, version: &Version) -> Result<Response> {
        Ok(Response::bytes(self.formatted(version)?.schema.into_owned().into_bytes()))
    }

    pub(super) fn schema(&self, version: &Version) -> Result<Response> {
        let mut value = self.formatted(version)?;
        (value.subject, value.version, value.id, value.deleted) = (None, None, None, None);
        if self.request.flag("fetchMaxId") {
            let highest = self.state.id_counter(version.context(), 0).0.highest;
            value.rest.insert("maxId".to_owned(), highest.into());
        }
        Ok(Response::json(&value))
    }

    fn list(&self, items: impl Iterator<Item: Serialize>) -> Result<Response> {
        let mut body = vec![b'['];
        for (index, item) in self.request.page(items)?.enumerate() {
            body.extend((index > 0).then_some(b','));
            body.extend(to_json(&item));
            if body.len() > LIST_BYTES_MAX {
                return Err(failure!(BAD_REQUEST, "The list exceeds 64 MiB: use offset and limit"));
            }
        }
        body.push(b']');
        Ok(Response::bytes(body))
    }

    /// Applies `deleted` and `deletedOnly`.
    fn selection(&self) -> impl Fn(&&Version) -> bool + Copy + use<> {
        let (deleted, only) = (self.request.flag("deleted"), self.request.flag("deletedOnly"));
        move |it| if it.is_deleted { deleted || only } else { !only }
    }

    /// The selected versions under `subjectPrefix`.
    fn prefixed(&self, default: &'static str) -> impl Iterator<Item = &'a Version> {
        let prefix = self.request.parameter("subjectPrefix").unwrap_or(default);
        let anywhere = prefix.strip_prefix(ANY_CONTEXT);
        let mut prefixes =
            vec![subject::qualify(&self.request.context, anywhere.unwrap_or(prefix))];
        if let Some(name) = anywhere.filter(|_| self.request.context.is_empty()) {
            prefixes.extend(self.state.contexts().map(|context| format!("{context}{name}")));
        }
        let versions = prefixes.into_iter().flat_map(|prefix| {
            let all = self.state.with_prefix(&prefix);
            all.filter(move |it| it.context() == subject::context(&prefix))
        });
        versions.filter(self.selection())
    }

    pub(super) fn subjects(&self) -> Result<Response> {
        let only_deleted = self.request.flag("deletedOnly");
        let subjects = distinct(self.prefixed(ANY_CONTEXT)).filter(|it| self.is_listed(it));
        self.list(subjects.filter(|it| !only_deleted || self.state.live(it).next().is_none()))
    }

    pub(super) fn schemas(&self) -> Result<Response> {
        let only_latest = self.request.flag("latestOnly");
        let mut versions = self.prefixed("").peekable();
        let wanted = std::iter::from_fn(|| {
            let mut version = versions.next()?;
            while let Some(next) =
                versions.next_if(|it| only_latest && it.subject == version.subject)
            {
                version = next;
            }
            Some(version)
        });
        self.list(wanted.filter(|it| self.is_listed(&it.subject)).map(Version::value))
    }

    pub(super) fn contexts(&self) -> Result<Response> {
        let is_used =
            |context: &&str| self.state.within(context).any(|it| self.is_listed(&it.subject));
        let named = self.state.contexts().filter(is_used).map(|it| it.trim_matches(':'));
        self.list(["."].into_iter().chain(named))
    }

    pub(super) fn version_numbers(&self, subject: &str) -> Result<Response> {
        let deleted = self.request.flag("deleted") || self.request.flag("deletedOnly");
        self.version(subject, "latest", deleted)?;
        self.list(self.state.versions(subject).filter(self.selection()).map(|it| it.number))
    }

    fn uses(&self, version: &Version) -> impl Iterator<Item = &'a Version> {
        let all = self.state.with_id(version.id).filter(self.selection());
        all.filter(|it| it.context() == version.context() && self.is_listed(&it.subject))
    }

    pub(super) fn subjects_of(&self, version: &Version) -> Result<Response> {
        self.list(distinct(self.uses(version)))
    }

    pub(super) fn versions_of(&self, version: &Version) -> Result<Response> {
        self.list(self.uses(version).map(|it| json!({"subject": it.subject, "version": it.number})))
    }

    pub(super) fn referenced_by(&self, version: &Version) -> Result<Response> {
        let referrers = self.state.referrers(version).filter(self.selection());
        let ids = referrers.filter(|it| self.is_listed(&it.subject)).map(|it| it.id);
        self.list(BTreeSet::from_iter(ids).into_iter())
    }

    /// The latest version whose metadata has the given properties.
    pub(super) fn by_metadata(&self, subject: &str) -> Result<Response> {
        self.version(subject, "latest", self.request.flag("deleted"))?;
        let found = self.state.versions(subject).filter(self.selection()).rfind(|version| {
            let contract = Value::Object(version.content.contract.unpack());
            let mut wanted = self.request.parameters("key").zip(self.request.parameters("value"));
            wanted.all(|(key, value)| contract["metadata"]["properties"][key] == value)
        });
        self.show(found.ok_or_else(|| failure!(NO_SCHEMA, "Schema not found"))?)
    }
}
