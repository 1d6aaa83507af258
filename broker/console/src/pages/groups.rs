//! The list of groups, and the lag, members and timeline of one group.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::ListGroupsRequest;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kelda_client::admin::{ConfigOwner, Group, Lag, Lags, Listed, Member, Place};
use kelda_client::{CliError, escape, report};
use kelda_coordinator::group::timeline::{Happening, Told};
use maud::{Markup, html};
use protocol_compat::system_topics;

use super::{Rendered, Visit, activity, configs, page};
use crate::format::{self, UNKNOWN, count, plural};
use crate::html::{self, badge, stat};
use crate::problem::Problem;
use crate::query::{Query, link};

/// The list measures the lag of its groups for this long. Each group's own page always has it.
const LAG_TIME_MAX: Duration = Duration::from_millis(400);
/// The same for the list that is sorted by lag, which needs all groups.
const SORT_TIME_MAX: Duration = Duration::from_secs(2);
/// A batch grows to about [`BATCH_OFFSETS`], if its groups are as wide as those of the previous one.
const FIRST_BATCH_GROUPS: usize = 4;
const BATCH_GROUPS_MAX: usize = 100;
const BATCH_OFFSETS: usize = 10_000;

pub(super) fn state(name: &str) -> Markup {
    let tone = match name {
        "Stable" => "good",
        "Empty" | "Dead" => "",
        _ => "warn",
    };
    badge(tone, name)
}

pub(super) fn total(lags: &Lags) -> String {
    let (min, max) = (lags.records_min(), lags.records());
    if lags.values().all(|lag| lag.records().is_none()) {
        UNKNOWN.to_owned()
    } else if !lags.is_whole() {
        format!("≥ {}", count(min))
    } else if min < max {
        format!("{} to {}", count(min), count(max))
    } else {
        count(max)
    }
}

fn age(seconds: Option<f64>) -> String {
    seconds.map_or_else(|| UNKNOWN.to_owned(), |seconds| format::millis(seconds * 1e3))
}

/// The groups in the order of their ids, with their coordinators.
pub(super) fn all(visit: &mut Visit) -> Vec<(ListedGroup, i32)> {
    let mut groups = Vec::new();
    for id in visit.coordinators(&system_topics::OFFSETS, "groups") {
        let Some(response) = visit.call(id, &ListGroupsRequest::default()) else { continue };
        visit.accepts(id, response.error_code);
        groups.extend(response.groups.into_iter().map(|group| (group, id)));
    }
    groups.sort_by(|a, b| a.0.group_id.cmp(&b.0.group_id));
    groups
}

/// What the list shows of a group's lag.
struct Summary {
    records: i64,
    total: String,
    topics: Markup,
}

impl Summary {
    fn of(lags: &Lags) -> Self {
        Self {
            records: lags.records(),
            total: total(lags),
            topics: topic_links(lags.keys().map(|(topic, _)| topic).collect()),
        }
    }
}

/// One summary for each group, which is `None` after an error or after the deadline.
fn measure(
    visit: &mut Visit,
    groups: &[(ListedGroup, i32)],
    deadline: Instant,
) -> Vec<Option<Summary>> {
    let (mut summaries, mut size) = (Vec::new(), FIRST_BATCH_GROUPS);
    while summaries.len() < groups.len() && Instant::now() < deadline {
        let batch = groups.iter().skip(summaries.len()).take(size);
        let batch = Vec::from_iter(batch.map(|(group, _)| Listed::from(group)));
        let found = visit.cluster.lags_of_groups(&Vec::from_iter(&batch)).unwrap_or_default();
        summaries.extend(batch.iter().map(|group| match found.get(&group.id) {
            Some(lags) => Some(Summary::of(lags)),
            None if Instant::now() >= deadline => None,
            None => visit.cluster.lags_of_listed(group).ok().as_ref().map(Summary::of),
        }));
        let widest = found.values().map(|it| it.len()).max().unwrap_or_default();
        size = (BATCH_OFFSETS / widest.max(1)).clamp(1, BATCH_GROUPS_MAX.min(size * 4));
    }
    summaries.resize_with(groups.len(), || None);
    summaries
}

pub(super) fn list(visit: &mut Visit, query: &Query) -> Rendered {
    let mut groups = all(visit);
    let at_least = if visit.notices.is_empty() { "" } else { "at least " };
    groups.retain(|(it, _)| query.matches(&[&it.group_id, &it.group_state, &it.group_type]));
    let (began, is_sorted) = (Instant::now(), query.get("sort") == "lag");
    let (page_range, pager) = html::page_range(query, "page", groups.len(), html::ROWS_PER_PAGE);
    let (measured, time_max) = if is_sorted {
        (&groups[..], SORT_TIME_MAX)
    } else {
        (&groups[page_range.clone()], LAG_TIME_MAX)
    };
    let mut shown = Vec::from_iter(measured.iter().zip(measure(visit, measured, began + time_max)));
    if is_sorted {
        shown.sort_by_key(|(_, lag)| Reverse(lag.as_ref().map(|it| it.records)));
        if let unmeasured @ 1.. = shown.iter().filter(|(_, lag)| lag.is_none()).count() {
            let groups = plural(unmeasured, "group");
            visit.note(format!(
                "The lag of {groups} is not measured. Narrow the filter, or run `kelda group lag`."
            ));
        }
        shown = shown.drain(page_range).collect();
    }
    let rows = html! {
        @for ((group, coordinator), lag) in &shown {
            tr {
                td.wrap { (html::group_link(&group.group_id)) }
                td { (state(&group.group_state)) }
                td { (group.group_type.as_str()) }
                td.nowrap { "Broker " (coordinator) }
                @if let Some(lag) = lag {
                    td.wrap { (lag.topics) }
                    td.number { (lag.total) }
                } @else {
                    td.wrap { (UNKNOWN) }
                    td.number { span.muted { "not measured" } }
                }
            }
        }
    };
    let body = html! {
        div.title { h1 { "Groups" } span.muted { (at_least) (plural(groups.len(), "group")) } }
        (visit.notices())
        (visit.scope("groups and topics"))
        (html::filter(query, "Group id, state or type", &html::select(query, "sort", Some("Order"), &[("", "By id"), ("lag", "By lag")])))
        @if shown.is_empty() {
            (html::no_rows(query, "No groups", "A group appears when a consumer joins it."))
        } @else {
            (html::table(&["Group", "State", "Type", "Coordinator", "Topics", ">Lag"], &rows))
            (pager)
        }
    };
    page("Groups", body)
}

/// The first few of the sorted names, each once.
fn topic_links(mut topics: Vec<&String>) -> Markup {
    const SHOWN: usize = 3;
    topics.dedup();
    html! {
        @for (index, topic) in topics.iter().take(SHOWN).enumerate() {
            @if index > 0 { ", " }
            (html::topic_link(topic))
        }
        @if topics.len() > SHOWN { " and " (count(topics.len() - SHOWN)) " more" }
        @if topics.is_empty() { (UNKNOWN) }
    }
}

pub(super) fn describe(visit: &mut Visit, id: &str) -> Result<Group, Problem> {
    let group = match visit.cluster.describe(id) {
        Err(error) if error.to_string().ends_with("GROUP_ID_NOT_FOUND") => None,
        described => described?,
    };
    group.ok_or_else(|| Problem::not_found(format!("Group {id} does not exist.")))
}

pub(super) fn configs(visit: &mut Visit, query: &Query) -> Rendered {
    let id = query.get("id");
    let table = configs::table(visit, query, ConfigOwner::Group(id))?;
    let title =
        html! { a href="/console/groups" { "Groups" } " / " (html::group_link(id)) " / Configs" };
    page(id, html! { div.title { h1 { (title) } } (table) })
}

pub(super) fn detail(visit: &mut Visit, query: &Query) -> Rendered {
    let id = query.get("id");
    let group = describe(visit, id)?;
    let lags = visit.cluster.lags(&group).unwrap_or_else(|error| {
        visit.note(format!("The lag is unknown: {error}"));
        Lags::default()
    });
    let mut ranked: Vec<_> = lags.iter().collect();
    ranked.sort_by_key(|(_, lag)| Reverse(lag.records()));
    let (shown, pager) = html::paginate(query, "page", &ranked);
    let mut aged: BTreeMap<Place, Lag> =
        shown.iter().map(|(place, lag)| ((*place).clone(), (*lag).clone())).collect();
    // An age needs READ on the topic, and is unknown without it.
    let _ = visit.cluster.add_seconds(&mut aged);
    let has_ages = aged.values().all(|lag| lag.records().is_none() || lag.seconds.is_some());
    let owners: BTreeMap<&Place, &Member> =
        group.members.iter().flat_map(|it| it.partitions.iter().map(move |at| (at, it))).collect();
    let longest = ranked.first().and_then(|(_, lag)| lag.records()).unwrap_or(0).max(1);
    let rows = html! {
        @for (place, lag) in shown {
            @let at_most = if lag.is_upper_bound() { "≤ " } else { "" };
            tr {
                td.wrap { (html::topic_link(&place.0)) }
                td.number { (place.1) }
                td.wrap { (escape::line(owners.get(*place).map_or(UNKNOWN, |it| it.client.as_str()))) }
                td.number {
                    @if let Some(offset) = lag.committed.filter(|_| lag.records() > Some(0)) {
                        a href=(html::records_path(&place.0, (place.1, offset))) title="The next record" { (count(offset)) }
                    } @else { (count(lag.committed.unwrap_or(-1))) }
                }
                td.number { (count(lag.end.unwrap_or(-1))) }
                td.nowrap {
                    progress.warn aria-hidden="true" max=(longest) value=(lag.records().unwrap_or(0)) {}
                    (at_most) (count(lag.records().unwrap_or(-1)))
                    @if lag.lost() > 0 { " " (badge("bad", &format!("{} lost", count(lag.lost())))) }
                }
                td.number { (at_most) (age(aged.get(*place).and_then(|it| it.seconds))) }
            }
        }
    };
    let headings =
        ["Topic", ">Partition", "Client", ">Committed", ">End offset", "Lag", ">Oldest unread"];
    let coordinator = visit.brokers.iter().find(|it| it.address == group.coordinator);
    let coordinator =
        coordinator.map_or_else(|| UNKNOWN.to_owned(), |it| format!("Broker {}", it.id));
    let assignor = if group.protocol.is_empty() { UNKNOWN } else { group.protocol.as_str() };
    let timeline = timeline(visit, query, &group);
    let plot = activity::of_group(visit, id, lags.keys().map(|(topic, _)| topic).collect());
    let body = html! {
        // Each refresh would log a denial.
        div id="live" data-refresh[has_ages] {
            div.title {
                h1 { a href="/console/groups" { "Groups" } " / " (escape::line(id)) }
                (state(&group.state))
                div.actions {
                    a.button href=(link("/console/groups/configs", &[("id", id)])) { "Configs" }
                    (visit.action("group/reset", &[("group", id)], "Reset offsets"))
                    (visit.action("group/delete", &[("group", id)], "Delete group"))
                }
            }
            (visit.notices())
            dl.stats {
                (stat("Lag in records", &total(&lags), ""))
                (stat("Members", &count(group.members.len()), ""))
                (stat("Type", group.kind, ""))
                (stat("Assignor", assignor, ""))
                (stat("Coordinator", &coordinator, ""))
            }
            h2 { "Lag" }
            @if lags.values().any(Lag::is_upper_bound) {
                p.notice { "In a partition without a commit, the table and the plot count from the log start offset. A consumer with " code { "auto.offset.reset=latest" } " lags less." }
            }
            (plot)
            @if shown.is_empty() {
                (html::empty("No offsets", "The group has committed no offset in a topic that you may describe."))
            } @else { (html::table(&headings, &rows)) (pager) }
            @if !group.members.is_empty() { h2 { "Members" } (members(query, &group.members)) }
            h2 { "Rebalance timeline" }
            (timeline)
            (visit.scope("topics"))
        }
    };
    page(id, body)
}

fn members(query: &Query, members: &[Member]) -> Markup {
    let (shown, pager) = html::paginate(query, "members", members);
    let rows = html! {
        @for member in shown {
            tr {
                td.wrap.mono { (escape::line(&member.id)) }
                td.wrap { (escape::line(&member.client)) }
                td.wrap { (escape::line(member.instance.as_deref().unwrap_or(UNKNOWN))) }
                td { (member.host) }
                td.number { (count(member.partitions.len())) }
            }
        }
    };
    html! { (html::table(&["Member", "Client", "Instance", "Host", ">Partitions"], &rows)) (pager) }
}

fn timeline(visit: &mut Visit, query: &Query, group: &Group) -> Markup {
    let client = visit.cluster.connection(&group.coordinator);
    let json = match client.and_then(|client| report::timeline(client, &group.id)) {
        Ok(json) => json,
        Err(error) => return html::problem(&error.into()),
    };
    let (events, dropped) = match json.map(|json| serde_json::from_slice::<Told>(&json)) {
        None => (Vec::new(), 0),
        Some(Ok(timeline)) => (timeline.events.into_iter().rev().collect(), timeline.dropped),
        Some(Err(error)) => {
            return html::problem(&CliError::Failed(format!("invalid timeline: {error}")).into());
        }
    };
    if events.is_empty() {
        let hint = "A Kelda broker records events from the time that it becomes the coordinator.";
        return html::empty("No events", hint);
    }
    let (shown, pager) = html::paginate(query, "events", &events);
    let rows = html! {
        @for event in shown {
            @let tone = match event.what {
                Happening::Stable { .. } => "good",
                Happening::Rebalancing { .. } => "warn",
                Happening::TimedOut { .. } | Happening::Lost { .. } => "bad",
                _ => "",
            };
            tr {
                td.nowrap.muted { (format::time(event.at_ms)) }
                td { (badge(tone, &event.what.kind().replace('_', " "))) }
                td.wrap { (escape::line(&event.text)) }
            }
        }
    };
    html! {
        (html::table(&["Time", "Event", "Details"], &rows))
        (pager)
        @if dropped > 0 { p.muted { "Older events that the coordinator has dropped: " (count(dropped)) } }
    }
}
