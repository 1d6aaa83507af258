//! The list of topics, and the partitions and configs of one topic.

use std::cmp::Reverse;

use kelda_client::CliError;
use kelda_client::admin::{ConfigOwner, Partition, Place};
use kelda_client::consumer::{EARLIEST, LATEST};
use maud::{Markup, html};
use protocol_compat::system_topics;

use super::visit::Numbers;
use super::{Rendered, Visit, activity, configs, consumers, page, schemas};
use crate::format::{self, count, plural};
use crate::html::{self, badge, stat, topic_path};
use crate::query::{Query, link};

type Partitions = [(Place, Partition)];

const COUNTING: &str = "A number of records is a difference of offsets, so it includes transaction \
    markers and compacted records. A dash stands for a number that not all leaders have reported.";

/// Metadata does not mark every system topic as internal.
pub(super) fn is_internal(topic: &str) -> bool {
    system_topics::rules(topic).owner.is_some()
}

fn is_unhealthy(partition: &Partition) -> bool {
    partition.leader.is_none() || partition.isr.len() < partition.replicas.len()
}

fn health(partitions: &Partitions) -> Markup {
    let offline = partitions.iter().filter(|(_, it)| it.leader.is_none()).count();
    match partitions.iter().filter(|(_, it)| is_unhealthy(it)).count() {
        0 => badge("good", "In sync"),
        _ if offline > 0 => badge("bad", &format!("{} offline", count(offline))),
        behind => badge("warn", &format!("{} under-replicated", count(behind))),
    }
}

/// The sum over the partitions, unless some of them has no number.
pub(super) fn total(partitions: &Partitions, numbers: &Numbers) -> Option<i64> {
    partitions.iter().try_fold(0_i64, |sum, (place, _)| sum.checked_add(*numbers.get(place)?))
}

/// The log start offsets and the high watermarks.
pub(super) fn bounds(visit: &mut Visit, partitions: &Partitions) -> [Numbers; 2] {
    [EARLIEST, LATEST].map(|timestamp| visit.offsets(partitions, timestamp, false))
}

/// The number of offsets. Compaction and transaction markers make the records fewer.
pub(super) fn records(partitions: &Partitions, [starts, ends]: &[Numbers; 2]) -> String {
    let offsets = total(partitions, ends).zip(total(partitions, starts));
    count(offsets.map_or(-1, |(end, start)| end.saturating_sub(start)))
}

/// Appends the headings of the sizes. Only a page with a tiered topic has a remote size.
fn with_sizes(headings: &[&'static str], remote: &Numbers) -> Vec<&'static str> {
    [headings, if remote.is_empty() { &[">Size"] } else { &[">Local size", ">Remote size"] }]
        .concat()
}

fn replication_factor(partitions: &Partitions) -> usize {
    partitions.iter().map(|(_, it)| it.replicas.len()).min().unwrap_or(0)
}

pub(super) fn list(visit: &mut Visit, query: &Query) -> Rendered {
    let mut all = Vec::from_iter(visit.cluster.partitions(&[]).map_err(CliError::from)?);
    let shows_internal = !query.get("internal").is_empty();
    all.retain(|((topic, _), _)| shows_internal || !is_internal(topic));
    let mut topics: Vec<_> = all.chunk_by(|a, b| a.0.0 == b.0.0).collect();
    topics.retain(|topic| query.matches(&[&topic[0].0.0]));
    let only_unhealthy = !query.get("unhealthy").is_empty();
    topics.retain(|topic| !only_unhealthy || topic.iter().any(|(_, it)| is_unhealthy(it)));
    let mut sizes = None;
    match query.get("sort") {
        "partitions" => topics.sort_by_key(|topic| Reverse(topic.len())),
        "size" => {
            let (local, remote) = sizes.insert(visit.leader_sizes(&topics.concat()));
            topics
                .sort_by_cached_key(|topic| Reverse(total(topic, local).max(total(topic, remote))));
            if let unknown @ 1.. = topics.iter().filter(|it| total(it, local).is_none()).count() {
                visit.note(format!(
                    "The order leaves out {} of unknown size. A size needs a leader of each \
                     partition, and DESCRIBE on the cluster.",
                    plural(unknown, "topic")
                ));
            }
        }
        _ => {}
    }
    let (shown, pager) = html::paginate(query, "page", &topics);
    let partitions = shown.concat();
    let (sizes, remote) = sizes.unwrap_or_else(|| visit.leader_sizes(&partitions));
    let bounds = bounds(visit, &partitions);
    let rows = html! {
        @for topic in shown {
            @let name = &topic[0].0.0;
            tr {
                td.wrap { (html::topic_link(name)) }
                td { (health(topic)) }
                td.number { (count(topic.len())) }
                td.number { (replication_factor(topic)) }
                td.number { @let records = records(topic, &bounds); a href=(topic_path(name, "/records")) aria-label={ "Records of " (name) ": " (records) } { (records) } }
                td.number { (format::size(total(topic, &sizes))) }
                @if !remote.is_empty() { td.number { (format::size(total(topic, &remote))) } }
            }
        }
    };
    let orders = [("", "By name"), ("size", "By size"), ("partitions", "By partitions")];
    let controls = html! {
        (html::select(query, "sort", Some("Order"), &orders))
        (html::checkbox(query, "unhealthy", "Only unhealthy"))
        (html::checkbox(query, "internal", "Internal topics"))
    };
    let headings = with_sizes(&["Topic", "State", ">Partitions", ">Replicas", ">Records"], &remote);
    let partition_count = topics.iter().map(|topic| topic.len()).sum();
    let body = html! {
        div.title {
            h1 { "Topics" }
            span.muted { (plural(topics.len(), "topic")) ", " (plural(partition_count, "partition")) }
            div.actions { (visit.action("topic/create", &[], "Create topic")) }
        }
        (visit.notices())
        (visit.scope("topics"))
        (html::filter(query, "Topic name", &controls))
        @if !shown.is_empty() {
            (html::table(&headings, &rows))
            (pager)
            p.muted { (COUNTING) }
        } @else if only_unhealthy {
            (html::no_rows(query, "All topics are in sync", "Each partition has a leader and a full ISR."))
        } @else {
            (html::no_rows(query, "No topics", "Create one with `kelda topic create NAME`."))
        }
    };
    page("Topics", body)
}

/// The title and the tabs of a topic's pages.
pub(super) fn heading(
    visit: &Visit,
    topic: &str,
    partitions: &Partitions,
    current: &str,
) -> Markup {
    let actions = [
        ("topic/produce", "Produce record"),
        ("topic/partitions", "Add partitions"),
        ("topic/trim", "Delete records"),
        ("topic/delete", "Delete topic"),
    ];
    html! {
        div.title {
            h1 { a href="/console/topics" { "Topics" } " / " (topic) }
            (health(partitions))
            @if is_internal(topic) { (badge("", "System topic")) } @else {
                div.actions { @for (path, label) in actions { (visit.action(path, &[("topic", topic)], label)) } }
            }
        }
        nav.tabs aria-label="Topic" {
            @for (suffix, name) in [("", "Partitions"), ("/records", "Records"), ("/traffic", "Traffic"), ("/configs", "Configs")] {
                (html::tab(&topic_path(topic, suffix), name, name == current))
            }
        }
    }
}

pub(super) fn partitions(visit: &mut Visit, query: &Query, topic: &str) -> Rendered {
    let all = visit.topic(topic)?;
    let ((sizes, remote), bounds) = (visit.leader_sizes(&all), bounds(visit, &all));
    let only_unhealthy = !query.get("unhealthy").is_empty();
    let selected: Vec<_> =
        all.iter().filter(|(_, it)| !only_unhealthy || is_unhealthy(it)).collect();
    let (shown, pager) = html::paginate(query, "page", &selected);
    let rows = html! {
        @for (place, partition) in shown.iter().copied() {
            @let index = place.1.to_string();
            tr {
                td {
                    a href=(link(&topic_path(topic, "/records"), &[("partition", &index)])) {
                        "Partition " (index)
                    }
                }
                td {
                    @if let Some(id) = partition.leader { "Broker " (id) }
                    @else { (badge("bad", "Offline")) }
                }
                td { @for id in &partition.replicas { (replica(partition, *id)) } }
                @for offsets in &bounds { td.number { (count(*offsets.get(place).unwrap_or(&-1))) } }
                td.number { (format::size(sizes.get(place).copied())) }
                @if !remote.is_empty() { td.number { (format::size(remote.get(place).copied())) } }
                td.actions { (visit.row_action("reassignment/start", &[("topic", topic), ("partition", &index)], "Reassign", &format!("partition {index}"))) }
            }
        }
    };
    let mut headings =
        with_sizes(&["Partition", "Leader", "Replicas", ">Start offset", ">End offset"], &remote);
    headings.push("");
    let groups = consumers::of_topic(visit, query, topic, &all, &bounds);
    let subjects = schemas::of_topic(visit, topic);
    let body = html! {
        (heading(visit, topic, &all, "Partitions"))
        (visit.notices())
        dl.stats {
            (stat("Partitions", &count(all.len()), ""))
            (stat("Replication factor", &count(replication_factor(&all)), ""))
            (stat("Records", &records(&all, &bounds), ""))
            (stat("Size of one replica", &format::size(total(&all, &sizes)), ""))
            @if !remote.is_empty() { (stat("Remote size", &format::size(total(&all, &remote)), "")) }
            (subjects)
        }
        @if only_unhealthy {
            div.toolbar { a.button href=(query.path) { "Show all partitions" } }
        } @else if all.iter().any(|(_, it)| is_unhealthy(it)) {
            div.toolbar { a.button href="?unhealthy=1" { "Show only unhealthy partitions" } }
        }
        (html::table(&headings, &rows))
        (pager)
        p.muted { (COUNTING) }
        (groups)
        (visit.scope("groups and subjects"))
    };
    page(topic, body)
}

fn replica(partition: &Partition, id: i32) -> Markup {
    html! {
        @if partition.offline.contains(&id) { span.badge.replica.bad { (id) " offline" } }
        @else if !partition.isr.contains(&id) { span.badge.replica.warn { (id) " out of sync" } }
        @else { span.badge.replica.good title="In sync" { (id) } }
    }
}

pub(super) fn traffic(visit: &mut Visit, topic: &str) -> Rendered {
    let (partitions, plots) = (visit.topic(topic)?, activity::of_topic(visit, topic));
    let heading = heading(visit, topic, &partitions, "Traffic");
    page(topic, html! { (heading) div id="live" data-refresh { (visit.notices()) (plots) } })
}

pub(super) fn configs(visit: &mut Visit, query: &Query, topic: &str) -> Rendered {
    let partitions = visit.topic(topic)?;
    let table = configs::table(visit, query, ConfigOwner::Topic(topic))?;
    page(topic, html! { (heading(visit, topic, &partitions, "Configs")) (table) })
}
