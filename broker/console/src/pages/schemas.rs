//! The schema registry: subjects, their versions, schemas by id, and differences.
//!
//! A subject can be any text, so it is a parameter and not a part of the path.

use std::fmt::Write;
use std::time::{Duration, Instant};

use kelda_client::escape;
use kelda_client::registry::{Definition, Error, Registry, Use, Version, segment};
use maud::{Markup, html};
use serde_json::Value;

use super::{Rendered, Visit, page};
use crate::decoder::Side;
use crate::format::{UNKNOWN, count, plural, schema_type};
use crate::html::{self, badge, schema_path, stat};
use crate::problem::Problem;
use crate::query::{Query, link};
use crate::{listing, registry};

/// A table requests the details of its rows for this long. Each row's own page always has them.
const DETAILS_TIME_MAX: Duration = Duration::from_millis(600);
/// How long a topic's page waits for the registry.
const TOPIC_WAIT_MAX: Duration = Duration::from_secs(1);

/// Renders the page at `path` under `/console/schemas`.
pub(super) fn render(visit: &mut Visit, query: &Query, path: &[&str]) -> Rendered {
    let Some(source) = &visit.registry else {
        let hint = "Set `kelda.schema.registry.listener=localhost:8081` to start the built-in \
            registry, or `kelda.console.schema.registry.url` to use an external one. The console \
            then lists its schemas, and decodes Avro, Protobuf and JSON Schema records.";
        let body =
            html! { div.title { h1 { "Schemas" } } (html::empty("No schema registry", hint)) };
        return page("Schemas", body);
    };
    let registry = registry::open(source, registry::WAIT_MAX);
    let mut pages = Pages { visit, query, registry, subject: query.get("subject") };
    match path {
        [] => pages.subjects(),
        ["ids", id] => pages.schema(number(id, "The schema id")?),
        ["subject" | "version" | "diff"] if pages.subject.is_empty() => {
            Err(Problem::invalid("The link names no `subject`."))
        }
        ["subject"] => pages.versions(),
        ["version"] => pages.version(),
        ["diff"] => pages.difference(),
        _ => Err(Problem::not_found("The console has no such page.")),
    }
}

/// Links to the subjects of a topic's keys and values, as figures.
pub(super) fn of_topic(visit: &mut Visit, topic: &str) -> Markup {
    let Some(source) = &visit.registry else { return html! {} };
    let registry = registry::open(source, TOPIC_WAIT_MAX);
    let found = Side::BOTH.into_iter().filter_map(|side| {
        let latest = registry.version(&side.subject(topic), None, false);
        Some((side, optional(visit, latest)?))
    });
    html! {
        @for (side, latest) in found {
            div.card.stat {
                dt { @if side == Side::Key { "Key schema" } @else { "Value schema" } }
                dd {
                    a href=(subject_path(&latest.subject)) title=(escape::line(&latest.subject)) {
                        (format_of(&latest.definition)) " v" (latest.version)
                    }
                }
            }
        }
    }
}

/// A part that a page can do without. A failure of the registry leaves a notice.
fn optional<T>(visit: &mut Visit, result: Result<T, Error>) -> Option<T> {
    if let Err(error) = &result
        && !matches!(error.status(), Some(403 | 404))
    {
        visit.note(format!("Some data of the schema registry is missing: {error}"));
    }
    result.ok()
}

fn number(text: &str, name: &str) -> Result<i32, Problem> {
    let number = text.trim().parse().ok().filter(|number| *number >= 0);
    number.ok_or_else(|| Problem::invalid(format!("{name} must be a number such as `1`.")))
}

fn format_of(definition: &Definition) -> String {
    escape::line(schema_type(definition.type_name())).into_owned()
}

pub(super) fn subject_path(subject: &str) -> String {
    link("/console/schemas/subject", &[("subject", subject)])
}

fn subject_link(subject: &str) -> Markup {
    html! { a href=(subject_path(subject)) { (escape::line(subject)) } }
}

fn version_link(subject: &str, version: impl ToString) -> Markup {
    let version = version.to_string();
    let path = link("/console/schemas/version", &[("subject", subject), ("version", &version)]);
    html! { a.nowrap href=(path) { "Version " (version) } }
}

fn diff_path(subject: &str, from: i32, to: i32) -> String {
    let (from, to) = (from.to_string(), to.to_string());
    link("/console/schemas/diff", &[("subject", subject), ("from", &from), ("to", &to)])
}

/// The cells with the format and the id of a version.
fn details(version: Option<&Version>) -> Markup {
    html! {
        @if let Some(it) = version {
            td.nowrap { (format_of(&it.definition)) }
            td.number { a href=(schema_path(it.id, &it.subject)) { (it.id) } }
        } @else { td.muted { (UNKNOWN) } td.number.muted { (UNKNOWN) } }
    }
}

/// The rows for a response of `/schemas/ids/N/versions`.
fn uses(versions: &[Value]) -> Markup {
    html! {
        @for it in versions {
            @let subject = it["subject"].as_str().unwrap_or_default();
            tr {
                td.wrap { (subject_link(subject)) }
                td { (version_link(subject, it["version"].as_i64().unwrap_or_default())) }
            }
        }
    }
}

/// The version numbers of a subject, in order.
pub(super) struct History {
    pub(super) all: Vec<i32>,
    /// Those that are not soft-deleted.
    pub(super) live: Vec<i32>,
}

impl History {
    pub(super) fn of(registry: &Registry<'_>, subject: &str) -> Result<Self, Error> {
        let mut all = registry.versions(subject, true)?;
        let mut live = match registry.versions(subject, false) {
            Err(error) if error.status() == Some(404) => Vec::new(),
            live => live?,
        };
        all.sort_unstable();
        live.sort_unstable();
        Ok(Self { all, live })
    }

    fn before(&self, version: i32) -> Option<i32> {
        self.all[..self.all.partition_point(|it| *it < version)].last().copied()
    }

    fn badge(&self, version: i32) -> Markup {
        html! {
            @if self.live.last() == Some(&version) { (badge("good", "Latest")) }
            @else if self.live.binary_search(&version).is_err() { (badge("warn", "Deleted")) }
        }
    }
}

struct Pages<'a> {
    visit: &'a mut Visit,
    query: &'a Query,
    registry: Registry<'static>,
    subject: &'a str,
}

impl Pages<'_> {
    fn subjects(&mut self) -> Rendered {
        let query = self.query;
        let mut subjects = self.registry.subjects(!query.get("deleted").is_empty())?;
        subjects.retain(|subject| query.matches(&[subject]));
        let (shown, pager) = html::paginate(query, "page", &subjects);
        let began = Instant::now();
        let rows = html! {
            @for subject in shown {
                @let has_time = began.elapsed() < DETAILS_TIME_MAX;
                @let latest = has_time.then(|| self.registry.version(subject, None, false));
                @let is_deleted = matches!(&latest, Some(Err(it)) if it.status() == Some(404));
                @let latest = latest.and_then(|it| optional(self.visit, it));
                tr {
                    td.wrap { (subject_link(subject)) }
                    td {
                        @if let Some(it) = &latest { (version_link(subject, it.version)) }
                        @else if is_deleted { (badge("warn", "Deleted")) }
                        @else { (version_link(subject, "latest")) }
                    }
                    (details(latest.as_ref()))
                }
            }
        };
        let body = html! {
            div.title {
                h1 { "Schemas" } span.muted { (plural(subjects.len(), "subject")) }
                div.actions { (self.visit.action("schema/register", &[], "Register schema")) }
            }
            (self.visit.notices())
            (self.visit.scope("subjects"))
            (html::filter(query, "Subject or schema id", &html::checkbox(query, "deleted", "Deleted subjects")))
            @if let Ok(id @ 0..) = query.get("q").trim().parse::<i32>() {
                p.notice { a href=(schema_path(id, "")) { "Open the schema with id " (id) } }
            }
            @if shown.is_empty() {
                (html::no_rows(query, "No subjects", "Register a schema with a serializer or with `kelda schema register`."))
            } @else {
                (html::table(&["Subject", "Latest", "Format", ">Schema id"], &rows))
                (pager)
            }
        };
        page("Schemas", body)
    }

    /// The subject's own setting, or else the registry's.
    fn setting(&mut self, route: &str, field: &str) -> String {
        let path = format!("/{route}/{}?defaultToGlobal=true", segment(self.subject));
        let response: Value = optional(self.visit, self.registry.get(&path)).unwrap_or_default();
        response[field].as_str().unwrap_or(UNKNOWN).to_owned()
    }

    fn versions(&mut self) -> Rendered {
        let (subject, history) = (self.subject, History::of(&self.registry, self.subject)?);
        let level = self.setting("config", "compatibilityLevel");
        let mode = self.setting("mode", "mode");
        let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
        let topic = topic.filter(|it| self.visit.topic(it).is_ok_and(|it| !it.is_empty()));
        let newest_first = Vec::from_iter(history.all.iter().rev().copied());
        let (shown, pager) = html::paginate(self.query, "page", &newest_first);
        let began = Instant::now();
        let rows = html! {
            @for &number in shown {
                @let has_time = began.elapsed() < DETAILS_TIME_MAX;
                @let version = has_time.then(|| self.registry.version(subject, Some(number), true));
                tr {
                    td.nowrap { (version_link(subject, number)) " " (history.badge(number)) }
                    td.nowrap {
                        @if let Some(before) = history.before(number) {
                            a href=(diff_path(subject, before, number)) { "Compare with " (before) }
                        }
                    }
                    (details(version.and_then(|it| optional(self.visit, it)).as_ref()))
                }
            }
        };
        let body = html! {
            div.title {
                h1 { a href="/console/schemas" { "Schemas" } " / " (escape::line(subject)) }
                @if history.live.is_empty() { (badge("warn", "Deleted")) }
                div.actions {
                    (self.visit.action("schema/register", &[("subject", subject)], "Register version"))
                    (self.visit.action("schema/delete", &[("subject", subject)], "Delete subject"))
                }
            }
            (self.visit.notices())
            dl.stats.words {
                (stat("Versions", &count(history.live.len()), ""))
                (stat("Compatibility", &level, ""))
                (stat("Mode", &mode, ""))
                @if let Some(topic) = topic {
                    div.card.stat { dt { "Topic" } dd { (html::topic_link(topic)) } }
                }
            }
            (html::table(&["Version", "Changes", "Format", ">Schema id"], &rows))
            (pager)
        };
        page(subject, body)
    }

    /// The version that a parameter names, by default the latest.
    fn load(&self, parameter: &str) -> Result<Version, Problem> {
        let version = match self.query.get(parameter) {
            "" | "latest" => None,
            text => Some(number(text, "The version")?),
        };
        Ok(self.registry.version(self.subject, version, version.is_some())?)
    }

    fn heading(&self, title: &str) -> Markup {
        html! {
            h1 { a href="/console/schemas" { "Schemas" } " / " (subject_link(self.subject)) " / " (title) }
        }
    }

    fn version(&mut self) -> Rendered {
        let Version { version, id, definition, .. } = self.load("version")?;
        let (subject, history) = (self.subject, History::of(&self.registry, self.subject)?);
        let content = self.content(&definition);
        let referrers = self.referrers(version);
        let body = html! {
            div.title {
                (self.heading(&format!("Version {version}"))) (history.badge(version))
                div.actions {
                    (self.visit.action("schema/delete", &[("subject", subject), ("version", &version.to_string())], "Delete version"))
                }
            }
            (self.visit.notices())
            div.toolbar {
                (badge("", &format_of(&definition)))
                a.button href=(schema_path(id, subject)) { "Schema " (id) }
                @if let Some(before) = history.before(version) {
                    a.button href=(diff_path(subject, before, version)) { "Compare with version " (before) }
                }
            }
            (content)
            (referrers)
            (self.visit.scope("referring subjects"))
        };
        page(subject, body)
    }

    /// The subjects and versions that have this id.
    fn versions_of(&mut self, id: i32) -> Vec<Value> {
        let mut path = format!("/schemas/ids/{id}/versions");
        if !self.context().is_empty() {
            let _ = write!(path, "?subject={}", segment(self.context()));
        }
        let uses = optional(self.visit, self.registry.list::<Use>(&path)).unwrap_or_default();
        uses.into_iter().map(|it| serde_json::json!(it)).collect()
    }

    /// The prefix `:.CONTEXT:` of the subject, or nothing.
    fn context(&self) -> &str {
        let end = self.subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
        end.map_or("", |end| &self.subject[..end + 3])
    }

    fn referrers(&mut self, version: i32) -> Markup {
        const VERSIONS_PER_ID: usize = 5;
        let path = format!("/subjects/{}/versions/{version}/referencedby", segment(self.subject));
        let ids: Vec<i32> = optional(self.visit, self.registry.list(&path)).unwrap_or_default();
        let (shown, pager) = html::paginate(self.query, "referrers", &ids);
        let began = Instant::now();
        let rows = html! {
            @for &id in shown {
                @let has_time = began.elapsed() < DETAILS_TIME_MAX;
                @let versions = if has_time { self.versions_of(id) } else { Vec::new() };
                (uses(&versions[..versions.len().min(VERSIONS_PER_ID)]))
                @if !(1..=VERSIONS_PER_ID).contains(&versions.len()) {
                    tr { td colspan="2" {
                        a href=(schema_path(id, self.context())) { "The subjects of schema " (id) }
                    } }
                }
            }
        };
        html! {
            @if !shown.is_empty() {
                h2 { "Referenced by" } (html::table(&["Subject", "Version"], &rows)) (pager)
            }
        }
    }

    /// A schema's text for people. It stays as it is stored if it cannot be parsed.
    fn text(&mut self, definition: &Definition) -> String {
        match self.registry.parse(definition, Some(self.subject)) {
            Ok(schema) => schema.pretty(),
            Err(error) => {
                self.visit.note(format!("The schema is shown as it is stored: {error}"));
                definition.text().to_owned()
            }
        }
    }

    /// The text and the references of a schema.
    fn content(&mut self, definition: &Definition) -> Markup {
        let (shown, pager) = html::paginate(self.query, "references", definition.references());
        let rows = html! {
            @for it in shown {
                @let context = if it.subject.starts_with(":.") { "" } else { self.context() };
                @let subject = format!("{context}{}", it.subject);
                tr {
                    td.wrap.mono { (escape::line(&it.name)) }
                    td.wrap { (subject_link(&subject)) }
                    td { (version_link(&subject, it.version)) }
                }
            }
        };
        html! {
            (listing::numbered(self.query, &self.text(definition)))
            @if !shown.is_empty() {
                h2 { "References" } (html::table(&["Name", "Subject", "Version"], &rows)) (pager)
            }
        }
    }

    fn schema(&mut self, id: i32) -> Rendered {
        let definition =
            self.registry.definition(id, Some(self.subject).filter(|it| !it.is_empty()))?;
        let (content, versions) = (self.content(&definition), self.versions_of(id));
        let (shown, pager) = html::paginate(self.query, "page", &versions);
        let body = html! {
            div.title {
                h1 { a href="/console/schemas" { "Schemas" } " / Schema " (id) }
                (badge("", &format_of(&definition)))
            }
            (self.visit.notices())
            (content)
            @if !shown.is_empty() {
                h2 { "Registered as" } (html::table(&["Subject", "Version"], &uses(shown))) (pager)
            }
            (self.visit.scope("subjects"))
        };
        page(format!("Schema {id}"), body)
    }

    fn difference(&mut self) -> Rendered {
        let (from, to) = (self.load("from")?, self.load("to")?);
        let [old, new] = [&from, &to].map(|version| {
            let mut text = self.text(&version.definition).trim_end().to_owned();
            for it in version.definition.references() {
                let line = format!("{} is {}, version {}", it.name, it.subject, it.version);
                let _ = write!(text, "\n// Reference {}", escape::line(&line));
            }
            text
        });
        let body = html! {
            div.title { (self.heading(&format!("Version {} to {}", from.version, to.version))) }
            (self.visit.notices())
            form.toolbar action=(self.query.path) autocomplete="off" {
                input type="hidden" name="subject" value=(self.subject);
                @for (label, name, it) in [("From version", "from", &from), ("to version", "to", &to)] {
                    label.check { (label) input type="number" min="1" name=(name) value=(it.version); }
                }
                button { "Compare" }
            }
            (listing::difference(self.query, &old, &new))
        };
        page(self.subject, body)
    }
}
