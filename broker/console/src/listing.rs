//! Shows a schema's text with line numbers, and the difference between two texts.

use std::time::{Duration, Instant};

use kelda_client::escape;
use maud::{Markup, html};
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::{ChangeTag, group_diff_ops};

use crate::format::{count, plural};
use crate::html::{self, badge};
use crate::query::Query;

const LINES_PER_PAGE: usize = 2_000;
/// Longer texts are not compared.
const DIFF_LINES_MAX: usize = 200_000;
/// After this time the difference is still correct, but may not be the smallest.
const DIFF_TIME_MAX: Duration = Duration::from_millis(300);
/// The unchanged lines around a change.
const CONTEXT_LINES: usize = 8;

pub(crate) fn numbered(query: &Query, text: &str) -> Markup {
    let (shown, pager) = html::page_range(query, "lines", text.lines().count(), LINES_PER_PAGE);
    html! {
        div.card.listing {
            @for (index, line) in text.lines().enumerate().take(shown.end).skip(shown.start) {
                div { span { (index + 1) } pre { (escape::line(line)) } }
            }
        }
        (pager)
    }
}

pub(crate) fn difference(query: &Query, old: &str, new: &str) -> Markup {
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.lines().take(DIFF_LINES_MAX + 1)));
    if old.len().max(new.len()) > DIFF_LINES_MAX {
        let hint = format!("A version has more than {} lines.", count(DIFF_LINES_MAX));
        return html::empty("Too long to compare", &hint);
    }
    // `TextDiff` would link every algorithm of the library, which takes a megabyte.
    let mut hook = Compact::new(Replace::new(Capture::new()), &old, &new);
    let deadline = Some(Instant::now() + DIFF_TIME_MAX);
    let Ok(()) = myers::diff_deadline(&mut hook, &old, 0..old.len(), &new, 0..new.len(), deadline);
    // `None` separates two groups of changes.
    let mut rows = Vec::new();
    for group in group_diff_ops(hook.into_inner().into_inner().into_ops(), CONTEXT_LINES) {
        rows.extend(
            group.iter().flat_map(|it| it.iter_changes(&old, &new)).map(Some).chain([None]),
        );
    }
    if rows.pop().is_none() {
        return html::empty("No differences", "Both versions have the same text and references.");
    }
    let lines = |tag| plural(rows.iter().flatten().filter(|it| it.tag() == tag).count(), "line");
    let (shown, pager) = html::page_range(query, "lines", rows.len(), LINES_PER_PAGE);
    html! {
        div.toolbar {
            (badge("good", &format!("{} added", lines(ChangeTag::Insert))))
            (badge("bad", &format!("{} removed", lines(ChangeTag::Delete))))
        }
        div.card.listing {
            @for row in &rows[shown] {
                @if let Some(change) = row {
                    div.good[change.tag() == ChangeTag::Insert].bad[change.tag() == ChangeTag::Delete] {
                        @for index in [change.old_index(), change.new_index()] {
                            span { @if let Some(index) = index { (index + 1) } }
                        }
                        b { (change.tag()) }
                        pre { (escape::line(change.value())) }
                    }
                } @else { p.gap { "Unchanged lines" } }
            }
        }
        (pager)
    }
}
