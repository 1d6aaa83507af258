//! The lag and the problems of mirrors, on the overview.

use kelda_client::mirror::{MirrorStatus, Query};
use maud::{Markup, html};

use super::Visit;
use crate::format::{self, UNKNOWN};
use crate::html;

/// The topics of a mirror that are listed, those with the most lag first.
const ROWS_MAX: usize = 20;
const PROBLEMS_MAX: usize = 3;

/// Empty without a mirror.
pub(super) fn overview(visit: &mut Visit) -> Markup {
    let query = Query::Status { name: None, refresh: false };
    let all = visit.cluster.bootstrap().and_then(|it| query.ask::<Vec<MirrorStatus>>(it));
    let all = all.unwrap_or_else(|error| {
        visit.note(format!("The mirrors are missing: {error}"));
        None
    });
    html! { @for it in all.iter().flatten() { (mirror(it)) } }
}

fn mirror(status: &MirrorStatus) -> Markup {
    let mut topics = Vec::from_iter(&status.topics);
    topics.sort_by_cached_key(|it| std::cmp::Reverse(it.lag().unwrap_or(u64::MAX)));
    let rows = html! {
        @for topic in topics.iter().take(ROWS_MAX) {
            tr {
                td.wrap { (html::topic_link(&topic.name)) }
                td { (topic.phase_name()) }
                td.number { (topic.lag().map_or_else(|| UNKNOWN.to_owned(), format::count)) }
                td.number { (topic.lag_ms().map_or_else(|| UNKNOWN.to_owned(), |ms| format::millis(ms as f64))) }
            }
        }
    };
    html! {
        h2 { "Mirror " (status.name) @if status.settings.paused { " (paused)" } }
        @for problem in status.problems().iter().take(PROBLEMS_MAX) { p.notice.warn { (problem) } }
        @for note in status.notes().iter().take(PROBLEMS_MAX) { p.muted { "Note: " (note) } }
        @if status.problems().len().max(status.notes().len()) > PROBLEMS_MAX {
            p.muted { (html::prose("`kelda mirror status` lists further problems and notes.")) }
        }
        (html::table(&["Topic", "Phase", ">Lag", ">Behind"], &rows))
        @if topics.len() > ROWS_MAX {
            p.muted { (html::prose(&format!("`kelda mirror status` lists all {} topics.", topics.len()))) }
        }
    }
}
