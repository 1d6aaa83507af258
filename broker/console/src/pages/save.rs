//! The buttons that save records, and the pages from which `console.js` assembles their file.

use maud::{Markup, html};
use serde_json::json;

use super::records::{Found, GAPS, formats};
use super::{View, Visit};
use crate::query::Query;
use crate::record_json;
use crate::search::Detail;

const DECODE: &str = "decode";

/// What a request for a part of a file keeps of each record.
pub(super) fn detail(query: &Query) -> Option<Detail> {
    let detail = if query.get(DECODE).is_empty() { Detail::Exact } else { Detail::Readable };
    (query.get("format") == "export").then_some(detail)
}

/// A choice is offered where decoding can make a difference.
pub(super) fn buttons(visit: &Visit, query: &Query, topic: &str, is_alone: bool) -> Markup {
    let may_decode =
        visit.registry.is_some() || formats(query).iter().any(|it| !matches!(it.1, "" | "text"));
    let choices: &[_] = match may_decode {
        true => &[("Save exact bytes", "", ""), ("Save readable values", "1", "-readable")],
        false => &[("Save", "", "")],
    };
    // A file starts with the first page, whichever one is shown.
    let first =
        [("cursor", ""), ("skip", ""), (GAPS, ""), ("limit", if is_alone { "1" } else { "" })];
    html! {
        @for (label, decode, suffix) in choices {
            @let file = query.with(&[&first[..], &[("format", "export"), (DECODE, decode)]].concat());
            button hidden data-applied data-save=(file) data-name={ (topic) (suffix) } { (label) }
        }
    }
}

/// The progress and the result of a save.
pub(super) fn status() -> Markup {
    html! {
        div.notice.toolbar id="saving" hidden {
            span role="status" {}
            button hidden { "Stop saving" }
            a.button hidden { "Download the incomplete file" }
        }
    }
}

/// One part of a file. Each notice says why the file is incomplete, or why a replay would differ
/// from the topic.
pub(super) fn part(visit: &mut Visit, found: &Found) -> View {
    if found.hits.iter().any(|hit| found.mark(hit).is_some()) {
        visit.note(
            "The file has aborted or open records, which `kelda produce` would write as ordinary \
             ones."
                .to_owned(),
        );
    }
    let parts = found.hits.iter().flat_map(|hit| hit.key.iter().chain(&hit.value));
    let failure = parts.filter_map(|it| it.decoded.as_ref()).find_map(|it| {
        let dropped = it.dropped.as_ref().map(|it| format!("the schema does not declare {it}"));
        it.json.as_ref().err().cloned().or(dropped)
    });
    if let Some(reason) = &failure {
        visit.note(format!("Some keys or values are not readable: {reason}"));
    }
    let lines = found.hits.iter().map(|hit| record_json::exported(&found.topic, hit));
    let part = json!({
        "lines": Vec::from_iter(lines),
        "next": found.next,
        "notices": visit.notices,
        "has_gaps": found.has_gaps || failure.is_some(),
        "is_backward": found.is_backward,
    });
    View::Json(part.to_string())
}
