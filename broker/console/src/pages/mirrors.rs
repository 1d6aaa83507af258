//! The lag and the problems of mirrors, on the overview.

use kelda_client::report;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::Visit;
use crate::format::{self, UNKNOWN};
use crate::html;

/// The topics of a mirror that are listed, those with the most lag first.
const ROWS_MAX: usize = 20;
const PROBLEMS_MAX: usize = 3;

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Empty without a mirror.
pub(super) fn overview(visit: &mut Visit) -> Markup {
    let status =
        visit.cluster.bootstrap().and_then(|it| report::mirror(it, &json!({"op": "status"})));
    html! { @for it in items(&status.unwrap_or_default().unwrap_or_default()) { (mirror(it)) } }
}

fn mirror(status: &Value) -> Markup {
    let values = |topic: &Value, field: &str| {
        items(&topic["partitions"]).map(|it| it[field].as_u64()).collect::<Option<Vec<_>>>()
    };
    let lag = |topic: &Value| Some(values(topic, "lag")?.into_iter().fold(0, u64::saturating_add));
    let mut topics = Vec::from_iter(items(&status["topics"]));
    topics.sort_by_cached_key(|it| std::cmp::Reverse(lag(it).unwrap_or(u64::MAX)));
    let of_brokers =
        items(&status["problems"]).filter_map(|it| Some(it["text"].as_str()?.to_owned()));
    let of_topics = topics.iter().filter_map(|topic| {
        let problem = items(&topic["partitions"]).find_map(|it| it["problem"].as_str());
        let late =
            || topic["late_records"].as_u64().map(|_| "the source has records beyond the cut");
        Some(format!("{}: {}", topic["name"].as_str()?, problem.or_else(late)?))
    });
    let conflicts = items(&status["conflicts"]).filter_map(|it| {
        Some(format!("{}: the topic exists here, and is copied only after a resync", it.as_str()?))
    });
    let of_brokers = of_brokers.filter(|_| status["has_failed_over"] != true);
    let problems = of_brokers.chain(of_topics).chain(conflicts);
    let rows = html! {
        @for topic in topics.iter().take(ROWS_MAX) {
            tr {
                td.wrap { (html::topic_link(topic["name"].as_str().unwrap_or_default())) }
                td { (topic["phase"].as_str().unwrap_or_default().replace('_', " ")) }
                td.number { (lag(topic).map_or_else(|| UNKNOWN.to_owned(), format::count)) }
                td.number {
                    (values(topic, "lag_ms").and_then(|it| it.into_iter().max()).map_or_else(|| UNKNOWN.to_owned(), |ms| format::millis(ms as f64)))
                }
            }
        }
    };
    html! {
        h2 { "Mirror " (status["name"].as_str().unwrap_or_default()) @if status["settings"]["paused"] == true { " (paused)" } }
        @for problem in problems.take(PROBLEMS_MAX) { p.notice.warn { (problem) } }
        (html::table(&["Topic", "Phase", ">Lag", ">Behind"], &rows))
        @if topics.len() > ROWS_MAX {
            p.muted { (html::prose(&format!("`kelda mirror status` lists all {} topics.", topics.len()))) }
        }
    }
}
