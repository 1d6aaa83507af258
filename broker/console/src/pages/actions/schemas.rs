//! Registers and deletes schemas in the built-in registry.

use std::time::Duration;

use kelda_client::escape;
use kelda_client::registry::{Definition, Reference, Registry};
use kelda_serdes::Format;
use maud::{Markup, html};

use super::{Action, Outcome, Step, ask, confirmed, number, pairs, required};
use crate::pages::{Visit, schemas};
use crate::problem::Problem;
use crate::query::{Query, link};
use crate::{form, format, registry};

const WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) const ALL: &[Action] = &[
    Action {
        path: "schema/register",
        title: "Register schema",
        subjects: &["subject"],
        form: Some(fields),
        run: register,
        done: "The schema is registered.",
    },
    Action {
        path: "schema/delete",
        title: "Delete schema",
        subjects: &["subject", "version"],
        form: None,
        run: delete,
        done: "The deletion is complete.",
    },
];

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

fn register(visit: &mut Visit, input: &Query) -> Outcome {
    let subject = match input.get("subject") {
        "" => required(input, "new_subject")?.trim(),
        subject => subject,
    };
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
    // The registration reports the errors that this check would.
    let verdict = registry.check(subject, None, &definition, false).unwrap_or_default();
    if verdict.reasons.is_empty()
        && !verdict.warnings.is_empty()
        && confirmed(input, subject).is_none()
    {
        let effect = html! {
            p { "The subject's compatibility level accepts the schema, but it may break readers:" }
            @for warning in &verdict.warnings { p.notice.warn { (escape::line(warning)) } }
        };
        return ask(subject, "", effect);
    }
    let version = registry.register(subject, &definition, false)?.version.to_string();
    Ok(Step::Done(link("/console/schemas/version", &[("subject", subject), ("version", &version)])))
}

/// Deletes softly, or permanently what is deleted softly.
fn delete(visit: &mut Visit, input: &Query) -> Outcome {
    let (subject, version, registry) =
        (required(input, "subject")?, number(input, "version")?, open(visit)?);
    let mut history = schemas::History::of(&registry, subject)?;
    for versions in [&mut history.all, &mut history.live] {
        versions.retain(|it| version.is_none_or(|wanted| *it == wanted));
    }
    let is_permanent = history.live.is_empty();
    let versions = if is_permanent { history.all } else { history.live };
    if versions.is_empty() {
        return Err(Problem::not_found("The subject has no such version."));
    }
    let planned = format!("{is_permanent} {}", format::list(&versions));
    if confirmed(input, subject) == Some(&planned) {
        registry.delete(subject, version, is_permanent)?;
        let is_gone = is_permanent && registry.versions(subject, true).is_err();
        return Ok(Step::Done(if is_gone {
            "/console/schemas".to_owned()
        } else {
            schemas::subject_path(subject)
        }));
    }
    let names = kelda_client::admin::examples(versions.iter().map(i32::to_string));
    let effect = html! {
        @if is_permanent {
            p.notice.bad {
                "This deletes version " (names) " permanently. Records that were written with it can \
                 no longer be decoded, unless another subject has the same schema."
            }
        } @else {
            p.notice.warn {
                "This deletes version " (names) " softly. Serializers no longer find it under this \
                 subject, and compatibility checks ignore it. Existing records can still be decoded."
            }
        }
    };
    ask(subject, planned, effect)
}
