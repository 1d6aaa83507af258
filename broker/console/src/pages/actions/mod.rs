//! The actions under `/console/actions`: their forms, previews and results.
//!
//! ```text
//! GET > form > POST > done
//!                   > preview > POST, with the name > done
//! ```
//!
//! Only a POST has connections that can change anything. A link can choose an action's subject and
//! nothing else. A preview returns what it showed as `planned`, and the action then does only that.

mod access;
mod configs;
mod groups;
mod produce;
mod replicas;
mod schemas;
mod topics;

use std::collections::BTreeMap;
use std::str::FromStr;

use axum::http::StatusCode;
use kelda_client::admin::Place;
use kelda_client::escape;
use maud::{Markup, html};

pub(super) use self::configs::owner_parameters;
use super::{Rendered, View, Visit};
use crate::problem::Problem;
use crate::query::{DONE, Query, link};
use crate::{form, html};

pub(crate) const PREFIX: &str = "/console/actions/";
const CONFIRM: &str = "confirm";
const PLANNED: &str = "planned";
/// The brokers respond before the console's connection times out.
const TIMEOUT_MS: i32 = 15_000;

type Form = fn(&mut Visit, &Query) -> Result<Markup, Problem>;
type Outcome = Result<Step, Problem>;

struct Action {
    path: &'static str,
    /// The heading, and the text of the button.
    title: &'static str,
    /// The parameters that a link may set. The first names the subject.
    subjects: &'static [&'static str],
    /// Without a form, the link leads to the preview.
    form: Option<Form>,
    run: fn(&mut Visit, &Query) -> Outcome,
    done: &'static str,
}

enum Step {
    /// The effect, which the user confirms by entering `name`.
    Preview { name: String, planned: String, effect: Markup },
    /// The page to show next.
    Done(String),
    /// As `Done`, with a broker's warning, which a link cannot carry.
    Warned(String, String),
}

fn all() -> impl Iterator<Item = &'static Action> {
    let lists = [
        topics::ALL,
        produce::ALL,
        replicas::ALL,
        configs::ALL,
        groups::ALL,
        schemas::ALL,
        access::ALL,
    ];
    lists.into_iter().flatten()
}

/// The message for the parameter `done`. A link cannot put its own words on a page.
pub(crate) fn result_of(path: &str) -> Option<&'static str> {
    all().find(|action| action.path == path).map(|action| action.done)
}

/// Shows the form of an action. `input` is the link's query, or the body of a POST.
pub(crate) fn render(visit: &mut Visit, input: &Query, is_post: bool) -> Rendered {
    let action = all().find(|it| input.path.strip_prefix(PREFIX) == Some(it.path));
    let action = action.ok_or_else(|| Problem::not_found("The console has no such action."))?;
    let subjects = input.only(action.subjects);
    let input = if is_post { input } else { &subjects };
    let step = (is_post || action.form.is_none()).then(|| {
        (action.run)(visit, input).map_err(|mut problem| {
            if is_post
                && ["timed out", "TIMED_OUT", "in time"]
                    .iter()
                    .any(|it| problem.detail.contains(it))
            {
                problem.detail += ". The change may still take effect.";
            }
            problem
        })
    });
    let (status, content) = match (step.transpose(), action.form) {
        (Ok(Some(Step::Done(page))), _) => {
            let separator = if page.contains('?') { '&' } else { '?' };
            return Ok(View::Redirect(format!("{page}{separator}{DONE}={}", action.path)));
        }
        (Ok(Some(Step::Warned(page, warning))), _) => {
            let content = html! {
                p.notice.good role="status" { (action.done) }
                p.notice.warn { (escape::line(&warning)) }
                div.toolbar { a.button href=(page) { "Continue" } }
            };
            (StatusCode::OK, content)
        }
        (Ok(Some(Step::Preview { name, planned, effect })), _) => {
            preview(action, input, (&name, &planned), &effect)
        }
        (Err(problem), None) => return Err(problem),
        (result, fields) => {
            let fields = fields.map(|fields| fields(visit, input)).transpose();
            let problem = result.err();
            let fields = fields.map_err(|other| problem.clone().unwrap_or(other))?;
            let content = html! {
                @if let Some(it) = &problem {
                    p.notice.bad role="alert" { b { (it.title) ". " } (html::prose(&it.detail)) }
                }
                @for (name, value) in subjects.pairs() { (form::hidden(name, value)) }
                @if let Some(fields) = fields { (fields) }
                div.toolbar { button.primary { (action.title) } }
            };
            (problem.map_or(StatusCode::OK, |it| it.status), content)
        }
    };
    let subject = action.subjects.iter().map(|name| input.get(name)).find(|it| !it.is_empty());
    let body = html! {
        div.title { h1 { (action.title) } span.muted.mono { (escape::line(subject.unwrap_or_default())) } }
        (visit.notices())
        form.card.action method="post" action=(input.path) { (content) }
    };
    Ok(View::Page { status, title: action.title.to_owned(), body })
}

fn preview(
    action: &Action,
    input: &Query,
    (name, planned): (&str, &str),
    effect: &Markup,
) -> (StatusCode, Markup) {
    let is_repeated = !input.get(CONFIRM).is_empty();
    let content = html! {
        @if is_repeated {
            p.notice.bad role="alert" {
                "Nothing was changed: "
                @if is_named(input, name) { "the effect is no longer the one that you saw." }
                @else { "the name differs." }
            }
        }
        (effect)
        @for (name, value) in input.pairs().filter(|(name, _)| ![CONFIRM, PLANNED].contains(name)) {
            (form::hidden(name, value))
        }
        (form::hidden(PLANNED, planned))
        (name_field(name))
        div.toolbar { button.danger { (action.title) } }
    };
    (if is_repeated { StatusCode::CONFLICT } else { StatusCode::OK }, content)
}

fn name_field(name: &str) -> Markup {
    html! {
        label {
            span { "To confirm, enter " code { (escape::line(name)) } }
            input name=(CONFIRM) required autocomplete="off" spellcheck="false";
        }
    }
}

fn is_named(input: &Query, name: &str) -> bool {
    input.has(CONFIRM) && input.get(CONFIRM).trim() == escape::line(name).trim()
}

/// What the preview showed, if the user has entered the name.
fn confirmed<'a>(input: &'a Query, name: &str) -> Option<&'a str> {
    (is_named(input, name) && input.has(PLANNED)).then(|| input.get(PLANNED))
}

fn ask(name: &str, planned: impl Into<String>, effect: Markup) -> Outcome {
    Ok(Step::Preview { name: name.to_owned(), planned: planned.into(), effect })
}

/// The value of a field that must not be empty.
fn required<'a>(input: &'a Query, name: &str) -> Result<&'a str, Problem> {
    // A string on the wire has at most this length.
    const BYTES_MAX: usize = 32_767;
    match input.get(name) {
        "" => Err(Problem::invalid(format!("The field `{name}` is empty."))),
        text if text.len() > BYTES_MAX => {
            Err(Problem::invalid(format!("The field `{name}` is too long.")))
        }
        text => Ok(text),
    }
}

/// The number in a field, unless the field is empty.
fn number<T: FromStr + Default + PartialOrd>(
    input: &Query,
    name: &str,
) -> Result<Option<T>, Problem> {
    let text = input.get(name).trim();
    let number = text.parse().ok().filter(|it| *it >= T::default());
    let invalid = || Problem::invalid(format!("The field `{name}` needs a number such as `3`."));
    (!text.is_empty()).then(|| number.ok_or_else(invalid)).transpose()
}

/// The lines of a field as `NAME=VALUE` pairs.
fn pairs<'a>(input: &'a Query, name: &str) -> Result<Vec<(&'a str, &'a str)>, Problem> {
    let pair = |line: &'a str| {
        let invalid = || Problem::invalid(format!("`{line:.40}` needs the form NAME=VALUE."));
        line.split_once('=').map(|(name, value)| (name.trim(), value.trim())).ok_or_else(invalid)
    };
    input.get(name).lines().filter(|line| !line.trim().is_empty()).map(pair).collect()
}

/// Writes offsets as `orders=0:17,1:4;payments=0:9`. No topic name has these separators.
fn write_offsets(offsets: &BTreeMap<Place, i64>) -> String {
    let offsets = Vec::from_iter(offsets);
    let topics = offsets.chunk_by(|a, b| a.0.0 == b.0.0).map(|all| {
        let pairs = all.iter().map(|((_, partition), offset)| format!("{partition}:{offset}"));
        format!("{}={}", all[0].0.0, Vec::from_iter(pairs).join(","))
    });
    Vec::from_iter(topics).join(";")
}

fn read_offsets(text: &str) -> Result<BTreeMap<Place, i64>, Problem> {
    let mut offsets = BTreeMap::new();
    let mut read = |part: &str| {
        let (topic, pairs) = part.split_once('=').filter(|(topic, _)| topic.len() < 256)?;
        for pair in pairs.split(',') {
            let (partition, offset) = pair.split_once(':')?;
            let offset = offset.parse().ok().filter(|offset| *offset >= 0)?;
            offsets.insert((topic.to_owned(), partition.parse().ok()?), offset);
        }
        Some(())
    };
    text.split_terminator(';')
        .try_for_each(&mut read)
        .ok_or_else(|| Problem::invalid("The plan is damaged."))?;
    Ok(offsets)
}

/// A preview's table, with its first rows.
fn excerpt(headings: &[&str], mut rows: impl ExactSizeIterator<Item = Markup>) -> Markup {
    const ROWS_MAX: usize = 20;
    let shown = html! { @for row in rows.by_ref().take(ROWS_MAX) { tr { (row) } } };
    html! {
        (html::table(headings, &shown))
        @if rows.len() > 0 { p.muted { "and " (crate::format::count(rows.len())) " more" } }
    }
}

impl Visit {
    /// The link to an action, unless actions are off.
    pub(super) fn action(&self, path: &str, subjects: &[(&str, &str)], label: &str) -> Markup {
        html! { @if self.may_act { a.button href=(link(&format!("{PREFIX}{path}"), subjects)) { (label) } } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planned_offsets_come_back_and_a_negative_one_is_refused() {
        let place = |topic: &str, partition| (topic.to_owned(), partition);
        let offsets = BTreeMap::from([(place("a", 0), 17), (place("a", 1), 4), (place("b", 0), 9)]);
        assert_eq!(write_offsets(&offsets), "a=0:17,1:4;b=0:9");
        assert_eq!(read_offsets(&write_offsets(&offsets)).unwrap(), offsets);
        // DeleteRecords would take -1 for the high watermark.
        assert!(read_offsets("a=0:-1").is_err());
    }

    #[test]
    fn a_confirmation_needs_the_name_and_a_plan() {
        let confirms =
            |body: &str, name| confirmed(&Query::new("", body.as_bytes()), name).is_some();
        assert!(confirms("confirm=+a+&planned=", "a") && confirms("confirm=a%5Cn&planned=", "a\n"));
        assert!(!confirms("confirm=a", "a") && !confirms("confirm=A&planned=", "a"));
        assert!(!confirms("planned=", " "));
    }
}
