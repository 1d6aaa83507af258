//! A change that has been checked but not made, and the preview that confirms it.

use std::collections::BTreeMap;

use kelda_client::CliError;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::admin::{Cluster, Place};
use kelda_client::escape;
use maud::{Markup, html};

use crate::pages::Visit;
use crate::problem::Problem;
use crate::query::Query;
use crate::tickets::Outcome;
use crate::{form, html};

/// The fields of a confirmation: the name as the user entered it, and the state that was shown.
pub(super) const CONFIRM: &str = "confirm";
pub(super) const PLANNED: &str = "planned";

type Offsets = BTreeMap<Place, i64>;
pub(super) type Planned<'a> = Result<Plan<'a>, Problem>;

pub(super) struct Plan<'a> {
    /// The only part of an action that changes anything.
    pub(super) change: Box<dyn FnOnce(&mut Visit) -> Outcome + 'a>,
    pub(super) question: Option<Question>,
}

impl<'a> Plan<'a> {
    /// A change that needs no confirmation.
    pub(super) fn at_once(change: impl FnOnce(&mut Visit) -> Outcome + 'a) -> Planned<'a> {
        Ok(Self { change: Box::new(change), question: None })
    }

    /// A change that always needs a confirmation.
    pub(super) fn confirmed(
        question: impl Into<Question>,
        change: impl FnOnce(&mut Visit) -> Outcome + 'a,
    ) -> Planned<'a> {
        Ok(Self { change: Box::new(change), question: Some(question.into()) })
    }

    /// A change that needs a confirmation if it is dangerous, or was so in an earlier preview.
    pub(super) fn if_dangerous(
        input: &Query,
        question: impl Into<Question>,
        change: impl FnOnce(&mut Visit) -> Outcome + 'a,
    ) -> Planned<'a> {
        let question = Some(question.into());
        let question = question.filter(|it| it.preview.is_dangerous() || input.has(PLANNED));
        Ok(Self { change: Box::new(change), question })
    }
}

/// A preview, with what its confirmation must carry.
pub(super) struct Question {
    preview: Preview,
    offsets: Offsets,
    /// The names and labels of fields that never return to the browser, and so are entered again.
    secrets: &'static [(&'static str, &'static str)],
}

impl From<Preview> for Question {
    fn from(preview: Preview) -> Self {
        Self { preview, offsets: Offsets::new(), secrets: &[] }
    }
}

impl Question {
    /// Finds and previews offsets. A confirmation keeps those that it showed, because an age or the
    /// end of a log moves on. If their preview is stale, `find` runs again.
    pub(super) fn about_offsets(
        visit: &mut Visit,
        input: &Query,
        preview: impl Fn(&mut Cluster, &Offsets) -> Result<Preview, CliError>,
        find: impl FnOnce(&mut Visit) -> Result<Offsets, Problem>,
    ) -> Result<(Self, Offsets), Problem> {
        let question = |preview, offsets: Offsets| {
            (Self { preview, offsets: offsets.clone(), secrets: &[] }, offsets)
        };
        let (seal, shown) = planned(input);
        let shown = read_offsets(shown)?;
        if !shown.is_empty()
            && let Ok(fresh) = preview(&mut visit.cluster, &shown)
            && fresh.matches(seal)
        {
            return Ok(question(fresh, shown));
        }
        let offsets = find(visit)?;
        Ok(question(preview(&mut visit.cluster, &offsets)?, offsets))
    }

    pub(super) fn with_secrets(self, secrets: &'static [(&'static str, &'static str)]) -> Self {
        Self { secrets, ..self }
    }

    pub(super) fn is_secret(&self, field: &str) -> bool {
        self.secrets.iter().any(|(name, _)| *name == field)
    }

    /// Whether the user has entered the preview's name.
    pub(super) fn is_named(&self, input: &Query) -> bool {
        input.has(CONFIRM) && input.get(CONFIRM).trim() == escape::line(self.preview.name()).trim()
    }

    /// Whether the user has seen the current state.
    pub(super) fn is_seen(&self, input: &Query) -> bool {
        self.preview.matches(planned(input).0)
    }

    /// The preview, and the fields that confirm it.
    pub(super) fn fields(&self, input: &Query) -> Markup {
        let Self { preview, offsets, secrets } = self;
        let growing = preview.outgrowing(planned(input).0);
        let preview = growing.as_ref().unwrap_or(preview);
        html! {
            @for (weight, text) in preview.lines() {
                @match weight {
                    Weight::Plain => { p { (html::prose(text)) } }
                    Weight::Caution => { p.notice.warn { (html::prose(text)) } }
                    _ => { p.notice.bad { (html::prose(text)) } }
                }
            }
            @if let Some(table) = preview.table() { (details(table.headings(), table.rows())) }
            (form::hidden(PLANNED, &format!("{}/{}", preview.seal(), write_offsets(offsets))))
            @if !secrets.is_empty() {
                (form::row(&html! { @for (name, label) in *secrets { (form::password(name, label)) } }))
            }
            label {
                span { "To confirm, enter " code { (escape::line(preview.name())) } }
                input name=(CONFIRM) required autocomplete="off" spellcheck="false";
            }
        }
    }
}

/// The seal and the offsets of a confirmation.
fn planned(input: &Query) -> (&str, &str) {
    input.get(PLANNED).split_once('/').unwrap_or_default()
}

/// A preview's table, with all its rows.
fn details(headings: &[&str], rows: &[Vec<String>]) -> Markup {
    let rows = html! {
        @for row in rows { tr { @for cell in row { td.wrap[cell.len() > 16] { (escape::line(cell)) } } } }
    };
    html::table(headings, &rows)
}

/// Writes offsets as `orders=0:17,1:4;payments=0:9`. No topic name has these separators.
fn write_offsets(offsets: &Offsets) -> String {
    let offsets = Vec::from_iter(offsets);
    let topics = offsets.chunk_by(|a, b| a.0.0 == b.0.0).map(|all| {
        let pairs = all.iter().map(|((_, partition), offset)| format!("{partition}:{offset}"));
        format!("{}={}", all[0].0.0, Vec::from_iter(pairs).join(","))
    });
    Vec::from_iter(topics).join(";")
}

fn read_offsets(text: &str) -> Result<Offsets, Problem> {
    let mut offsets = Offsets::new();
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
    fn a_confirmation_needs_the_name_and_the_seal() {
        let confirms = |body: &str, name| {
            let body = body.replace("SEAL", &Preview::new(name).seal());
            let (question, input) =
                (Question::from(Preview::new(name)), Query::new("", body.as_bytes()));
            question.is_named(&input) && question.is_seen(&input)
        };
        assert!(confirms("confirm=+a+&planned=SEAL/", "a"));
        assert!(confirms("confirm=a%5Cn&planned=SEAL/", "a\n"));
        for body in ["confirm=a", "confirm=a&planned=", "confirm=A&planned=SEAL/"] {
            assert!(!confirms(body, "a"), "{body}");
        }
        assert!(!confirms("planned=SEAL/", " "));
    }

    #[test]
    fn a_change_that_is_no_longer_dangerous_still_checks_its_confirmation() {
        let asks = |body: &str| {
            let input = Query::new("", body.as_bytes());
            let plan = Plan::if_dangerous(&input, Preview::new("a"), |_| Err(Problem::invalid("")));
            plan.unwrap().question.is_some()
        };
        assert_eq!(["", "planned=old"].map(asks), [false, true]);
    }
}
