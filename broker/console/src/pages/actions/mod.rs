//! The actions under `/console/actions`: their forms, previews and results.
//!
//! ```text
//! GET > form > POST > done
//!                   > preview > POST, with the name > done
//! ```
//!
//! Only a POST has connections that can change anything. A link can choose an action's subject and
//! nothing else. An action only makes a [`Plan`]. This module checks the permission, the ticket and
//! the confirmation, and only then runs the plan's change.

mod access;
mod configs;
mod groups;
mod plan;
mod produce;
mod replicas;
mod schemas;
mod topics;

use std::str::FromStr;

use axum::http::StatusCode;
use kelda_client::escape;
use maud::{Markup, html};

pub(super) use self::configs::owner_parameters;
use self::plan::{CONFIRM, PLANNED, Plan, Planned, Question};
use super::{Page, Rendered, View, Visit};
use crate::problem::Problem;
use crate::query::{AGAIN, DONE, Query, UNCHANGED, link};
use crate::steps::STEP;
use crate::tickets::{Claim, Done, Outcome, Tickets};
use crate::{form, html};

pub(crate) const PREFIX: &str = "/console/actions/";
const TICKET: &str = "ticket";
/// The field with the value that an edit form showed.
const SEEN: &str = "seen";
/// The fields that carry a form from one step to the next.
const STEP_FIELDS: [&str; 3] = [TICKET, CONFIRM, PLANNED];
/// The brokers respond before the console's connection times out.
const TIMEOUT_MS: i32 = 15_000;

type Form = fn(&mut Visit, &Query) -> Result<Markup, Problem>;

struct Action {
    path: &'static str,
    /// The heading, and the text of the button.
    title: &'static str,
    /// The parameters that a link may set. The first names the subject.
    subjects: &'static [&'static str],
    /// The page of the subject, to which Cancel leads.
    origin: fn(&Query) -> String,
    /// Fails if the ACLs will deny the action, so that nobody fills in a form in vain.
    permit: fn(&Visit, &Query) -> Result<(), Problem>,
    /// Without a form, the link leads to the preview.
    form: Option<Form>,
    /// Checks the input, and changes nothing.
    plan: for<'a> fn(&mut Visit, &'a Query) -> Planned<'a>,
    done: &'static str,
}

/// How far a request got.
enum Step {
    Form,
    Preview(Question),
    Done(Done),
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

/// What an action says if the cluster already had the requested state.
fn unchanged(action: &Action) -> &'static str {
    match action.path {
        "schema/register" => {
            "Nothing was added: this version already has the schema. The subject's latest version stays the same."
        }
        "acl/create" => "Nothing was added: the cluster already has these ACLs.",
        "reassignment/start" => "Nothing was changed: the partition already has these replicas.",
        _ => "Nothing was changed: the value was the same before.",
    }
}

fn message(action: &Action, is_unchanged: bool, is_repeated: bool) -> Markup {
    html! {
        p.notice.good[!is_unchanged].warn[is_unchanged] id="done" role="status" {
            (if is_unchanged { unchanged(action) } else { action.done })
            @if is_repeated { " The form was sent more than once, and acted only the first time." }
        }
    }
}

/// The result of the action that led to a page. A link cannot put its own words there.
pub(crate) fn outcome(query: &Query) -> Option<Markup> {
    let action = all().find(|action| action.path == query.get(DONE))?;
    Some(message(action, query.has(UNCHANGED), query.has(AGAIN)))
}

/// The address of a kept page of an action, or with an empty `step` of its start.
pub(crate) fn address(input: &Query, step: &str) -> Result<String, Problem> {
    Ok(input.only(action_of(input)?.subjects).with(&[(STEP, step)]))
}

/// Stands in for a page that is no longer kept. A new form in its place could act a second time.
pub(crate) fn expired(query: &Query) -> Result<Page, Problem> {
    let action = action_of(query)?;
    let body = html! {
        (heading(action, query))
        div.card.action {
            p.notice.warn role="alert" {
                "This form has expired. If you have sent it, check its effect before you start again."
            }
            div.toolbar { a.button href=(address(query, "")?) { "Start again" } (cancel(action, query)) }
        }
    };
    Ok(Page { status: StatusCode::GONE, title: action.title.to_owned(), body })
}

fn cancel(action: &Action, input: &Query) -> Markup {
    let label = if action.title.starts_with("Cancel") { "Go back" } else { "Cancel" };
    html! { a.button id="cancel" href=((action.origin)(input)) { (label) } }
}

fn action_of(input: &Query) -> Result<&'static Action, Problem> {
    let action = all().find(|it| input.path.strip_prefix(PREFIX) == Some(it.path));
    action.ok_or_else(|| Problem::not_found("The console has no such action."))
}

/// Claims the ticket of a POST. A form and its confirmation count as the same input.
pub(crate) async fn claim(tickets: &Tickets, user: &str, input: &Query) -> Claim {
    if !input.has(TICKET) {
        return Claim::Absent;
    }
    let mut fields = Vec::from_iter(input.pairs().filter(|it| !STEP_FIELDS.contains(&it.0)));
    fields.sort_unstable();
    tickets.claim(input.get(TICKET), tickets.digest((user, &input.path, fields))).await
}

/// The response to a change that was made. `is_repeated` says that an earlier request made it.
pub(crate) fn result(input: &Query, done: Done, is_repeated: bool) -> Rendered {
    let (action, Done { page, warning, is_unchanged }) = (action_of(input)?, done);
    let Some(warning) = warning else {
        let separator = if page.contains('?') { '&' } else { '?' };
        let flags = [(AGAIN, is_repeated), (UNCHANGED, is_unchanged)].into_iter();
        let flags = String::from_iter(flags.filter(|it| it.1).map(|it| ["&", it.0, "=1"].concat()));
        return Ok(View::Redirect(format!("{page}{separator}{DONE}={}{flags}", action.path)));
    };
    let body = html! {
        (heading(action, input))
        div.card.action {
            (message(action, is_unchanged, is_repeated))
            p.notice.warn { (escape::line(&warning)) }
            div.toolbar { a.button href=(page) { "Continue" } }
        }
    };
    super::page(action.title, body)
}

/// Takes the next step of an action. `input` is the link's query, or with a `claim` a POST's body.
pub(crate) fn render(
    visit: &mut Visit,
    input: &Query,
    tickets: &Tickets,
    claim: Option<Claim>,
) -> Rendered {
    let action = action_of(input)?;
    let subjects = input.only(action.subjects);
    let input = if claim.is_some() { input } else { &subjects };
    (action.permit)(visit, input)?;
    let mut unused = matches!(claim, Some(Claim::Unused(_))).then(|| input.get(TICKET));
    let step = match claim {
        None if action.form.is_some() => Ok(Step::Form),
        None => (action.plan)(visit, input).map(|it| it.question.map_or(Step::Form, Step::Preview)),
        Some(Claim::Refused(problem)) => Err(problem),
        Some(Claim::Repeated(outcome)) => outcome.map(Step::Done),
        Some(claim) => (action.plan)(visit, input).and_then(|Plan { change, question }| {
            if let Some(open) = question.filter(|it| !(it.is_named(input) && it.is_seen(input))) {
                return Ok(Step::Preview(open));
            }
            unused = None;
            let attempt = || with_doubt(change(visit));
            match claim {
                Claim::Unused(turn) => turn.spend(attempt).map(Step::Done),
                _ => attempt().map(Step::Done),
            }
        }),
    };
    let (status, content) = match step {
        Ok(Step::Done(done)) => return result(input, done, false),
        Ok(Step::Preview(question)) => preview(action, input, &question),
        Ok(Step::Form) => fields(visit, action, input, None)?,
        Err(problem) if action.form.is_none() => return Err(problem),
        Err(problem) => fields(visit, action, input, Some(&problem)).map_err(|_| problem)?,
    };
    let ticket = unused.map_or_else(|| tickets.issue(), str::to_owned);
    let body = html! {
        (heading(action, input))
        (visit.notices())
        form.card.action method="post" action=(input.path) { (form::hidden(TICKET, &ticket)) (content) }
    };
    Ok(View::Page(Page { status, title: action.title.to_owned(), body }))
}

/// Only a rejection proves that a change was not made.
fn with_doubt(outcome: Outcome) -> Outcome {
    outcome.map_err(|mut problem| {
        if problem.status.is_server_error() {
            let detail = problem.detail.trim_end_matches('.');
            problem.detail = format!("{detail}. The change may still take effect.");
        }
        problem
    })
}

fn heading(action: &Action, input: &Query) -> Markup {
    let subject = action.subjects.iter().map(|name| input.get(name)).find(|it| !it.is_empty());
    html! {
        div.title { h1 { (action.title) } span.muted.mono { (escape::line(subject.unwrap_or_default())) } }
    }
}

fn fields(
    visit: &mut Visit,
    action: &Action,
    input: &Query,
    problem: Option<&Problem>,
) -> Result<(StatusCode, Markup), Problem> {
    let fields = action.form.map(|form| form(visit, input)).transpose()?;
    let content = html! {
        @if let Some(it) = problem {
            p.notice.bad role="alert" { b { (it.title) ". " } (html::prose(&it.detail)) }
        }
        @for (name, value) in input.only(action.subjects).pairs() { (form::hidden(name, value)) }
        @if let Some(fields) = fields { (fields) }
        div.toolbar { button.primary { (action.title) } (cancel(action, input)) }
    };
    Ok((problem.map_or(StatusCode::OK, |it| it.status), content))
}

fn preview(action: &Action, input: &Query, question: &Question) -> (StatusCode, Markup) {
    let is_answer = !input.get(CONFIRM).is_empty();
    let kept = input.pairs().filter(|it| !STEP_FIELDS.contains(&it.0) && !question.is_secret(it.0));
    let content = html! {
        @if is_answer {
            p.notice.bad role="alert" {
                "Nothing was changed: "
                @if question.is_seen(input) { "the name differs." }
                @else { "the effect is no longer the one that you saw." }
            }
        }
        @for (name, value) in kept { (form::hidden(name, value)) }
        (question.fields(input))
        div.toolbar { button.danger { (action.title) } (cancel(action, input)) }
    };
    (if is_answer { StatusCode::CONFLICT } else { StatusCode::OK }, content)
}

/// Lets [`check_seen`] notice that the value has changed since the form was shown.
fn seen(value: &str) -> Markup {
    form::hidden(SEEN, &escape::line(value))
}

/// Keeps an edit form from replacing a value that it did not show. A preview has its own seal.
fn check_seen(input: &Query, value: &str) -> Result<(), Problem> {
    if !input.has(SEEN) || input.has(PLANNED) || input.get(SEEN) == escape::line(value) {
        return Ok(());
    }
    let detail = "The value is no longer the one that you saw. Send the form again to replace it.";
    Err(Problem::new(StatusCode::CONFLICT, "Nothing was changed", detail))
}

/// The value of a field that must not be empty.
fn required<'a>(input: &'a Query, name: &str) -> Result<&'a str, Problem> {
    required_as(input, name, name)
}

/// As [`required`], for a field whose label is not its name.
fn required_as<'a>(input: &'a Query, name: &str, label: &str) -> Result<&'a str, Problem> {
    // A string on the wire has at most this length.
    const BYTES_MAX: usize = 32_767;
    match input.get(name) {
        "" => Err(Problem::invalid(format!("Enter the {label}."))),
        text if text.len() > BYTES_MAX => {
            Err(Problem::invalid(format!("The input for the {label} is too long.")))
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
    let invalid =
        || Problem::invalid(format!("The form needs a number such as `3`, not `{text:.40}`."));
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

impl Visit {
    /// The link to an action, unless actions are off.
    pub(super) fn action(&self, path: &str, subjects: &[(&str, &str)], label: &str) -> Markup {
        self.action_link(path, subjects, label, None)
    }

    /// As [`Self::action`], in a table. `row` tells a screen reader which of the rows it changes.
    pub(super) fn row_action(
        &self,
        path: &str,
        subjects: &[(&str, &str)],
        label: &str,
        row: &str,
    ) -> Markup {
        self.action_link(path, subjects, label, Some(format!("{label}: {}", escape::line(row))))
    }

    fn action_link(
        &self,
        path: &str,
        subjects: &[(&str, &str)],
        label: &str,
        name: Option<String>,
    ) -> Markup {
        let target = link(&format!("{PREFIX}{path}"), subjects);
        html! { @if self.may_act { a.button href=(target) aria-label=[name] { (label) } } }
    }
}
