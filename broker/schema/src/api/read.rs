//! The routes that show schemas and subjects.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use kelda_serdes::{Format, Guid};
use serde::Serialize;
use serde_json::{Value, json};

use super::{Call, Operation, Response};
use crate::error::{Error, Result, failure};
use crate::ids::Losses;
use crate::record::{KeyType, SchemaValue, append_json};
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
        let no_number = |_| failure!(NO_ROUTE, "Schema {id} not found: an id is a 32-bit number");
        let (state, id) = (self.state, id.parse().map_err(no_number)?);
        let given = self.request.parameter("subject").unwrap_or_default();
        let hint = subject::qualify(&self.request.context, given);
        let hint = self.state.alias(&hint).unwrap_or(hint);
        let mut exact = if hint.is_empty() { None } else { state.with_id_in(&hint, id) };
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
        if self.is_listed(&first.subject) {
            return Ok(first);
        }
        let mut equal = in_context(first.context()).filter(|it| it.content == first.content);
        equal.find(|it| self.is_listed(&it.subject)).ok_or_else(|| self.denial(first, id))
    }

    /// The first version with this GUID in each context, among those that the caller may read.
    fn by_guid(&self, guid: &str) -> Result<BTreeMap<&'a str, &'a Version>> {
        let state = self.state;
        let all = Guid::parse(guid).into_iter().flat_map(|it| state.with_guid(it));
        let (mut found, mut hidden) = (BTreeMap::<_, &Version>::new(), None);
        for version in all {
            if found.contains_key(version.context()) || self.is_listed(&version.subject) {
                let first = found.entry(version.context()).or_insert(version);
                // A text may have a second id, whose message indexes are not ambiguous.
                let is_clearer = first.content.is_inherited && !version.content.is_inherited;
                // Kelda 0.3.0 has stored different schemas with one GUID.
                let is_better = if first.content == version.content {
                    is_clearer
                } else {
                    version.id < first.id
                };
                if is_better && self.is_listed(&version.subject) {
                    *first = version;
                }
            } else {
                hidden = Some(version);
            }
        }
        match hidden {
            _ if !found.is_empty() => Ok(found),
            Some(version) => Err(self.denial(version, guid)),
            None => Err(failure!(NO_SCHEMA, "Schema {guid} not found")),
        }
    }

    fn denial(&self, version: &Version, id: impl Display) -> Error {
        // This logs the denial. The response must not name the subject.
        (self.environment.allows)(Operation::Read, Some(acl_resource(&version.subject)));
        failure!(
            DENIED,
            "Not authorized: schema {id} needs DESCRIBE on the topic of one of its subjects"
        )
    }

    pub(super) fn guid(&self, guid: &str, lists_ids: bool) -> Result<Response> {
        let mut found = Vec::from_iter(self.by_guid(guid)?);
        // References may stand for other schemas in another context.
        found.sort_by_key(|(context, _)| *context != self.request.context);
        if let Some((_, version)) = found.first().filter(|_| !lists_ids) {
            return self.schema(version);
        }
        self.list(found.into_iter().map(|(context, version)| {
            json!({"context": if context.is_empty() { "." } else { context.trim_matches(':') }, "id": version.id})
        }))
    }

    /// A subject, and then those of the same name in other contexts that the caller may read.
    pub(super) fn in_contexts(&self, subject: &str) -> impl Iterator<Item = String> {
        let others = self.state.contexts().take_while(|_| subject::context(subject).is_empty());
        let others = others.map(move |context| format!("{context}{subject}"));
        let others =
            others.filter(|it| self.state.versions(it).next().is_some() && self.is_listed(it));
        [subject.to_owned()].into_iter().chain(others)
    }

    pub(super) fn formatted<'v>(&self, version: &'v Version) -> Result<SchemaValue<'v>> {
        let (mut value, content) = (version.value(), &version.content);
        let format = self.request.parameter("format").unwrap_or_default().to_ascii_lowercase();
        let text = match (content.format, format.as_str()) {
            (Format::Protobuf, "serialized") => {
                let mut schema = self.parse(version.context(), content)?;
                if self.may_count_entries(content) {
                    schema.count_entries_in_place();
                }
                schema.serialized()
            }
            (Format::Avro, "resolved") if !content.references.is_empty() => {
                self.require_references(version.context(), content)?;
                let text = self.parse(version.context(), content)?.resolved();
                Some(text.ok_or_else(|| {
                    failure!(NOT_PERMITTED, "With its references, the schema is nested too deeply")
                })?)
            }
            (Format::Protobuf, "ignore_extensions") => {
                return Err(failure!(
                    NOT_PERMITTED,
                    "This registry does not serve format={format}"
                ));
            }
            // A client may ask for the form of another format, or for one of a later release.
            _ => None,
        };
        value.schema = text.map_or(value.schema, Into::into);
        if self.request.parameter("referenceFormat") == Some("qualified") {
            for reference in value.references.iter_mut().flat_map(Cow::to_mut) {
                reference.subject = subject::qualify(version.context(), &reference.subject);
            }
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
        value.id = None;
        if self.request.path.iter().flatten().nth(1).is_some_and(|it| it == "guids") {
            (value.subject, value.version) = (None, None);
        }
        if self.request.flag("fetchMaxId") {
            let highest = self.state.id_counter(version.context(), Losses::default()).0.highest;
            value.rest.insert("maxId".to_owned(), highest.into());
        }
        Ok(Response::json(&value))
    }

    fn list(&self, items: impl Iterator<Item: Serialize>) -> Result<Response> {
        let mut body = vec![b'['];
        for (index, item) in self.request.page(items)?.enumerate() {
            body.extend((index > 0).then_some(b','));
            body = append_json(body, &item);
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
        let aliases = self.aliases();
        let rule_type = self.request.parameter("ruleType").filter(|it| !it.is_empty());
        let has_rule = |version: &&Version| {
            rule_type.is_none_or(|wanted| {
                let contract = Value::Object(version.content.contract.unpack());
                let lists = contract["ruleSet"].as_object().into_iter().flat_map(|it| it.values());
                lists.filter_map(Value::as_array).flatten().any(|rule| rule["type"] == wanted)
            })
        };
        // An alias with the prefix also selects its target.
        let prefix = self.request.parameter("subjectPrefix").unwrap_or_default();
        let prefix = subject::qualify(&self.request.context, prefix);
        let is_outside = |it: &&String| {
            let has_prefix =
                it.starts_with(&prefix) && subject::context(it) == subject::context(&prefix);
            !has_prefix && !prefix.starts_with(ANY_CONTEXT)
        };
        let targets = aliases.keys().filter(is_outside).flat_map(|it| self.state.versions(it));
        let mut versions = self.prefixed("").chain(targets.filter(self.selection())).peekable();
        let wanted = std::iter::from_fn(|| {
            let mut version = versions.next()?;
            while let Some(next) =
                versions.next_if(|it| only_latest && it.subject == version.subject)
            {
                version = next;
            }
            Some(version)
        });
        self.list(wanted.filter(|it| self.is_listed(&it.subject)).filter(has_rule).map(|it| {
            let mut value = it.value();
            value
                .rest
                .extend(aliases.get(&*it.subject).map(|it| ("aliases".to_owned(), json!(it))));
            value
        }))
    }

    /// With `aliases=true`, the aliases under `subjectPrefix` by their target.
    fn aliases(&self) -> BTreeMap<String, Vec<String>> {
        let prefix = self.request.parameter("subjectPrefix").unwrap_or_default();
        let prefix = subject::qualify(
            &self.request.context,
            prefix.strip_prefix(ANY_CONTEXT).unwrap_or(prefix),
        );
        let scopes = self
            .state
            .scopes(KeyType::Config, &prefix)
            .take_while(|_| self.request.flag("aliases"));
        let mut aliases = BTreeMap::<_, Vec<_>>::new();
        for (scope, target) in scopes.filter_map(|it| Some((it, self.state.alias(it)?))) {
            if self.is_listed(scope) {
                aliases.entry(target).or_default().push(scope.to_owned());
            }
        }
        aliases
    }

    pub(super) fn contexts(&self) -> Result<Response> {
        let is_used =
            |context: &&str| self.state.within(context).any(|it| self.is_listed(&it.subject));
        let named = self.state.contexts().filter(is_used).map(|it| it.trim_matches(':'));
        // The name `.a` precedes `.a-b`, unlike its prefix.
        let named = BTreeSet::from_iter(named);
        let prefix = self.request.parameter("contextPrefix").unwrap_or_default();
        self.list(["."].into_iter().chain(named).filter(|it| it.starts_with(prefix)))
    }

    pub(super) fn version_numbers(&self, subject: &str) -> Result<Response> {
        let deleted = self.request.flag("deleted") || self.request.flag("deletedOnly");
        self.version(subject, "latest", deleted)?;
        let (versions, selection) = (self.state.versions(subject), self.selection());
        let is_signed = self.request.flag("deletedAsNegative");
        let sign = |it: &Version| if is_signed && it.is_deleted { -1 } else { 1 };
        self.list(
            versions
                .filter(|it| is_signed || selection(it))
                .map(|it| it.number.saturating_mul(sign(it))),
        )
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
        if self.request.parameters("key").count() != self.request.parameters("value").count() {
            return Err(failure!(NO_SCHEMA, "Schema not found: each key needs a value"));
        }
        let found = self.state.versions(subject).filter(self.selection()).rfind(|version| {
            let contract = Value::Object(version.content.contract.unpack());
            let mut wanted = self.request.parameters("key").zip(self.request.parameters("value"));
            wanted.all(|(key, value)| contract["metadata"]["properties"][key] == value)
        });
        self.show(found.ok_or_else(|| failure!(NO_SCHEMA, "Schema not found"))?)
    }
}
