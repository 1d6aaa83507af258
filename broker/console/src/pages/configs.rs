//! The configs of a topic, a broker or a group, with units and descriptions.

use kelda_client::admin::{ConfigEntry, ConfigOwner};
use kelda_client::{escape, units};
use maud::{Markup, html};

use super::Visit;
use super::actions::owner_parameters;
use crate::format::UNKNOWN;
use crate::html::{self, badge};
use crate::problem::Problem;
use crate::query::Query;

/// Kafka's `ConfigSource` of a value that nobody set.
const DEFAULT_SOURCE: i8 = 5;
/// The configs of a topic that users change most often.
const COMMON: [&str; 5] = [
    "retention.ms",
    "retention.bytes",
    "cleanup.policy",
    "min.insync.replicas",
    "max.message.bytes",
];

/// A value with its unit, and then as the broker has it.
pub(super) fn with_unit(name: &str, value: &str) -> Markup {
    let exact = html! { span.mono { (escape::line(value)) } };
    html! {
        @match units::readable(name, value) {
            Some(readable) => { b { (readable) } " " span.muted { "(" (exact) ")" } }
            None if value.is_empty() => { i.muted { "empty" } }
            None => { (exact) }
        }
    }
}

pub(super) fn value(name: &str, entry: &ConfigEntry) -> Markup {
    html! {
        @if entry.config.is_sensitive { i.muted { "hidden" } }
        @else { (with_unit(name, entry.config.value.as_deref().unwrap_or(UNKNOWN))) }
    }
}

pub(super) fn source(entry: &ConfigEntry) -> Markup {
    match entry.config.source {
        1 => badge("good", "Topic"),
        2 => badge("good", "Broker"),
        3 => badge("good", "Cluster"),
        4 => badge("", "Properties file"),
        8 => badge("good", "Group"),
        _ => html! { span.muted { "Default" } },
    }
}

/// The config that the filter names comes first, then the owner's own, and then the common ones.
pub(super) fn table(
    visit: &mut Visit,
    query: &Query,
    owner: ConfigOwner<'_>,
) -> Result<Markup, Problem> {
    if let ConfigOwner::Topic(topic) = owner {
        visit.topic(topic)?;
    }
    let mut configs = Vec::from_iter(visit.cluster.config_entries(owner)?);
    configs.retain(|(name, _)| query.matches(&[name]));
    configs.sort_by_key(|(name, it)| {
        let rank = COMMON.iter().position(|common| common == name).unwrap_or(COMMON.len());
        (name != query.get("q").trim(), !it.is_own, rank, it.config.source.min(DEFAULT_SOURCE))
    });
    let (shown, pager) = html::paginate(query, "page", &configs);
    let (kind, subject) = owner_parameters(owner);
    let rows = html! {
        @for (name, entry) in shown {
            tr {
                td.wrap.config { span.mono { (escape::line(name)) } small.muted { (html::prose(&entry.help)) } }
                td.wrap { (value(name, entry)) }
                td { (source(entry)) }
                td.actions { @if !entry.is_read_only { (visit.row_action("config", &[(kind, &subject), ("name", name)], "Edit", name)) } }
            }
        }
    };
    let group = html! { @if kind == "group" { (crate::form::hidden("id", &subject)) } };
    Ok(html! {
        (html::filter(query, "Config name", &group))
        @if shown.is_empty() { (html::no_rows(query, "No configs", "The broker reported none.")) }
        @else { (html::table(&["Name", "Value", "Source", ""], &rows)) (pager) }
    })
}
