//! Registers and deletes schemas in the built-in registry.

use std::time::Duration;

use controller::acl::AclOperation;
use kelda_client::admin::preview;
use kelda_client::registry::{Definition, Reference, Registry};
use kelda_serdes::Format;
use maud::{Markup, html};

use super::{Action, Plan, Planned, number, pairs, required, required_as};
use crate::pages::{Visit, schemas};
use crate::problem::Problem;
use crate::query::{Query, link};
use crate::tickets::Done;
use crate::{Permission, form, format, registry};

const WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) const ALL: &[Action] = &[
    Action {
        path: "schema/register",
        title: "Register schema",
        subjects: &["subject"],
        origin,
        permit: |visit, input| match entered_subject(input) {
            Ok(subject) => visit.require(Permission::Subject(AclOperation::Write, subject)),
            // The form has yet to name the subject.
            Err(_) => Ok(()),
        },
        form: Some(fields),
        plan: register,
        done: "The schema is registered.",
    },
    Action {
        path: "schema/delete",
        title: "Delete schema",
        subjects: &["subject", "version"],
        origin,
        permit: |visit, input| {
            visit.require(Permission::Subject(AclOperation::Delete, required(input, "subject")?))
        },
        form: None,
        plan: delete,
        done: "The deletion is complete.",
    },
];

fn origin(input: &Query) -> String {
    match input.get("subject") {
        "" => "/console/schemas".to_owned(),
        subject => schemas::subject_path(subject),
    }
}

fn open(visit: &Visit) -> Result<Registry<'static>, Problem> {
    let source = visit
        .registry
        .as_ref()
        .ok_or_else(|| Problem::not_found("There is no schema registry."))?;
    Ok(registry::open(source, WAIT_MAX))
}

/// The form for a subject starts with its latest version.
fn fields(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    let (registry, subject, mut input) = (open(visit)?, input.get("subject"), input.clone());
    let is_fresh = !subject.is_empty() && !input.has("schema");
    if let Some(Ok(latest)) = is_fresh.then(|| registry.version(subject, None, false)) {
        let definition = &latest.definition;
        let text = registry
            .parse(definition, Some(subject))
            .map_or_else(|_| definition.text().to_owned(), |it| it.pretty());
        let references = definition
            .references()
            .iter()
            .map(|it| format!("{}={}:{}\n", it.name, it.subject, it.version));
        input = input
            .or("schema", &text)
            .or("type", definition.type_name())
            .or("references", &references.collect::<String>());
    }
    let types = ["AVRO", "PROTOBUF", "JSON"].map(|name| (name, format::schema_type(name)));
    Ok(html! {
        (form::row(&html! {
            @if subject.is_empty() { (form::text(&input, "new_subject", "Subject", "`orders-value` for the values of the topic `orders`")) }
            (form::choice(&input, "type", "Format", &types))
        }))
        (form::area(&input, "schema", "Schema", "", 16))
        (form::area(&input, "references", "References", "One on each line, as `NAME=SUBJECT:VERSION`", 2))
    })
}

fn entered_subject(input: &Query) -> Result<&str, Problem> {
    match input.get("subject") {
        "" => required_as(input, "new_subject", "subject").map(str::trim),
        subject => Ok(subject),
    }
}

fn register<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let subject = entered_subject(input)?;
    let format =
        Format::from_name(input.get("type")).ok_or_else(|| Problem::invalid("Choose a format."))?;
    let references = pairs(input, "references")?.into_iter().map(|(name, target)| {
        let (subject, version) = target.rsplit_once(':')?;
        Some(Reference::new(name, subject, version.parse().ok()?))
    });
    let references: Option<_> = references.collect();
    let references = references
        .ok_or_else(|| Problem::invalid("A reference needs the form NAME=SUBJECT:VERSION."))?;
    let definition = Definition::new(format, input.get("schema").replace("\r\n", "\n"), references);
    let registry = open(visit)?;
    let preview = preview::schema_registration(&registry, subject, &definition, false);
    Plan::if_dangerous(input, preview, move |_| {
        let before = match registry.versions(subject, false) {
            Err(error) if matches!(error.status(), Some(403 | 404)) => Vec::new(),
            versions => versions?,
        };
        let version = registry.register(subject, &definition, false)?.version;
        let parameters = [("subject", subject), ("version", &version.to_string())];
        Done::unless(before.contains(&version), link("/console/schemas/version", &parameters))
    })
}

/// Deletes softly, or permanently what is deleted softly.
fn delete<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (subject, version, registry) =
        (required(input, "subject")?, number(input, "version")?, open(visit)?);
    let history = schemas::History::of(&registry, subject)?;
    let is_permanent = !history.live.iter().any(|it| version.is_none_or(|wanted| *it == wanted));
    let preview = preview::schema_deletion(&registry, subject, version, is_permanent)?;
    Plan::confirmed(preview, move |_| {
        registry.delete(subject, version, is_permanent)?;
        let is_gone = is_permanent && registry.versions(subject, true).is_err();
        Done::at(if is_gone {
            "/console/schemas".to_owned()
        } else {
            schemas::subject_path(subject)
        })
    })
}
