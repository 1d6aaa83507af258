//! The record browser: by offset or time, with filters, a live tail, JSON and an export.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use jiff::tz::Offset;
use jiff::{Timestamp, civil};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, TopicName};
use kelda_client::admin::{Partition, Place};
use kelda_client::client::text;
use kelda_client::consumer::{EARLIEST, LATEST};
use kelda_client::encoding::Encoding;
use kelda_client::filter::Filter;
use kelda_client::{CliError, escape, time};
use maud::{Markup, html};
use protocol_compat::ErrorCode;
use serde_json::json;

use super::visit::{Numbers, by_broker};
use super::{Rendered, View, Visit, page, save, topics};
use crate::content::{self, preview};
use crate::decoder::{Decoded, Decoder, Side};
use crate::format::{self, count};
use crate::marks::{Mark, Marks};
use crate::problem::Problem;
use crate::query::{Query, link};
use crate::search::{Budget, Detail, Hit, Part, Search};
use crate::{html, record_json};

const RECORDS_MAX: usize = 50;
const PARTITIONS_MAX: usize = 100;
/// The limit of one round of Fetch requests, over all brokers.
const FETCH_BYTES: i32 = 8 << 20;
/// Without `min_bytes`, a Fetch waits only for remote records. This is below the request timeout.
const REMOTE_WAIT_MS: i32 = 2_000;
/// The parameter that shows aborted and open records.
pub(super) const UNCOMMITTED: &str = "uncommitted";
/// The parameter that says that an earlier page of a search could not read all records.
pub(super) const GAPS: &str = "gaps";
const STARTS: [(&str, &str); 4] =
    [("", "Newest"), ("oldest", "Oldest"), ("offset", "From offset"), ("time", "From time")];

/// The formats of keys and values, with their labels.
pub(super) const FORMATS: [(&str, &str); 7] = [
    ("text", "Text"),
    ("schema", "Schema"),
    ("int64", "64-bit integer"),
    ("int32", "32-bit integer"),
    ("int16", "16-bit integer"),
    ("hex", "Hex"),
    ("base64", "Base64"),
];

pub(super) fn format_parameter(side: Side) -> &'static str {
    ["key_format", "value_format"][side as usize]
}

/// The parameters that choose the formats.
pub(super) fn formats(query: &Query) -> [(&str, &str); 2] {
    Side::BOTH.map(format_parameter).map(|name| (name, query.get(name)))
}

/// `None` decides by the data.
pub(super) fn format_of(query: &Query, side: Side) -> Result<Option<Encoding>, Problem> {
    let (parameter, names) = (format_parameter(side), format::list(FORMATS.map(|(name, _)| name)));
    let invalid = || Problem::invalid(format!("`{parameter}` must be one of {names}."));
    let name = Some(query.get(parameter)).filter(|name| !name.is_empty());
    name.map(|name| Encoding::from_name(name).ok_or_else(invalid)).transpose()
}

/// Offsets by partition, written as `0:17,1:4`.
type Cursor = BTreeMap<i32, i64>;

fn parse_cursor(text: &str) -> Result<Cursor, Problem> {
    let pair = |pair: &str| {
        let (partition, offset) = pair.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    };
    let pairs: Option<Cursor> = text.split_terminator(',').map(pair).collect();
    pairs.ok_or_else(|| Problem::invalid("The link's cursor is damaged."))
}

fn cursor(ranges: &BTreeMap<i32, Range<i64>>, is_end: bool) -> String {
    let offset = |range: &Range<i64>| if is_end { range.end } else { range.start };
    let pairs = ranges.iter().map(|(partition, range)| format!("{partition}:{}", offset(range)));
    pairs.collect::<Vec<_>>().join(",")
}

/// `3`, `100-199`, or nothing for all partitions.
fn parse_partitions(text: &str) -> Result<RangeInclusive<i32>, Problem> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        _ if text.is_empty() => Ok(0..=i32::MAX),
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(Problem::invalid("Enter a partition such as `3`, or a range such as `100-199`.")),
    }
}

/// A time or an age as the commands read it, or else any other ISO 8601 time.
fn parse_time(text: &str) -> Result<i64, Problem> {
    let in_utc = || Offset::UTC.to_timestamp(text.parse::<civil::DateTime>().ok()?).ok();
    time::parse_instant(text).or_else(|reason| {
        let time = text.parse::<Timestamp>().ok().or_else(in_utc).map(Timestamp::as_millisecond);
        // The commands refuse a number that is ambiguous.
        let time = time.filter(|ms| *ms >= 0 && text.parse::<i64>().is_err());
        time.ok_or_else(|| Problem::invalid(format!("Invalid time: {reason}.")))
    })
}

/// Whether the request reads as a read_committed consumer, which is the default in every format.
fn is_committed(query: &Query) -> Result<bool, Problem> {
    match ["committed", UNCOMMITTED].map(|name| !query.get(name).is_empty()) {
        [true, true] => Err(Problem::invalid("Give either `committed` or `uncommitted`.")),
        [_, is_uncommitted] => Ok(!is_uncommitted),
    }
}

/// The partition and the offset, if the request is that of [`html::record_path`]. JSON has pages
/// of one record instead.
fn alone(query: &Query) -> Option<(i32, i64)> {
    let is_alone = query.get("from") == "offset"
        && query.get("limit") == "1"
        && query.get("format") != "json"
        && !query.has("cursor");
    query.get("partition").parse().ok().zip(query.get("at").parse().ok()).filter(|_| is_alone)
}

/// One page of records.
pub(super) struct Found {
    pub(super) topic: String,
    pub(super) hits: Vec<Hit>,
    marks: Marks,
    /// The link to the next page.
    pub(super) next: Option<String>,
    /// The share of the selected offsets that this page and those before it have covered.
    progress: f64,
    /// Whether these partitions have further records.
    has_more: bool,
    /// The cursor after the newest records.
    ends: String,
    pub(super) is_backward: bool,
    /// Whether the search ended before the page was full.
    is_partial: bool,
    /// Whether the page has a notice about records that it could not read.
    pub(super) has_gaps: bool,
}

impl Found {
    pub(super) fn mark(&self, hit: &Hit) -> Option<Mark> {
        self.marks.of(hit.partition, hit.offset)
    }
}

pub(super) fn browse(visit: &mut Visit, query: &Query, topic: &str) -> Rendered {
    let partitions = visit.topic(topic)?;
    let found = find(visit, query, topic, &partitions);
    match query.get("format") {
        "json" => {
            let found = found?;
            let records = found.hits.iter().map(|it| record_json::shown(it, found.mark(it)));
            let (records, next) = (Vec::from_iter(records), &found.next);
            let page = json!({"records": records, "next": next, "notices": visit.notices});
            return Ok(View::Json(page.to_string()));
        }
        "export" => return Ok(save::part(visit, &found?)),
        _ => {}
    }
    let (is_live, is_alone) = (!query.get("live").is_empty(), alone(query).is_some());
    let is_absent = is_alone && found.as_ref().is_ok_and(|it| it.hits.is_empty());
    let results = match found {
        Ok(found) if is_live => {
            let next = query.with(&[("since", &found.ends)]);
            list(query, &found, Some(&next))
        }
        Ok(found) if is_alone => one_record(query, &found),
        Ok(found) => results(query, &found),
        // The form stays, so that the input can be corrected.
        Err(problem) if problem.status.as_u16() == 400 => html::problem(&problem),
        Err(problem) => return Err(problem),
    };
    let (json, saves) =
        (query.with(&[("format", "json")]), save::buttons(visit, query, topic, is_alone));
    // A search that starts at one record's page covers the topic.
    let blank = query.only(&[]);
    let query = if is_alone { &blank } else { query };
    let kept = ["partition", "q", "where", UNCOMMITTED, "key_format", "value_format"]
        .map(|name| (name, query.get(name)));
    let controls = html! {
        input type="search" name="where" value=(query.get("where")) aria-label="Field filter"
            placeholder="value.customer.id = 42" spellcheck="false"
            title="Compare fields with =, !=, <, <=, >, >= or contains. Join conditions with and, or with or.";
        input name="partition" value=(query.get("partition")) placeholder="All partitions"
            aria-label="Partition";
        (html::select(query, "from", Some("Start"), &STARTS))
        input name="at" value=(query.get("at")) placeholder="17, 2h or 2026-12-17 06:21"
            aria-label="Offset or time";
        @for (side, label) in Side::BOTH.into_iter().zip(["Key", "Value"]) {
            @let labels = FORMATS.map(|(_, name)| format!("{label}: {name}"));
            @let automatic = format!("{label}: automatic");
            @let options = FORMATS.iter().zip(&labels).map(|((name, _), label)| (*name, &**label));
            (html::select(query, format_parameter(side), Some(&format!("{label} format")), &Vec::from_iter([("", &*automatic)].into_iter().chain(options))))
        }
        (html::checkbox(query, UNCOMMITTED, "Show aborted and open"))
    };
    let body = html! {
        (topics::heading(visit, topic, &partitions, "Records"))
        div.bar {
            (html::filter(query, "Text in key, value or headers", &controls))
            div.toolbar {
                @if is_live { a.button.primary href=(link(&query.path, &kept)) { "Stop live tail" } }
                @else {
                    a.button data-applied href=(link(&query.path, &[&kept[..], &[("live", "1")]].concat())) {
                        "Live tail"
                    }
                }
                @if !is_absent {
                    a.button data-applied href=(json) { "JSON" }
                    @if !is_live { (saves) }
                }
            }
        }
        (save::status())
        div id="notices" { (visit.notices()) }
        (results)
    };
    page(topic, body)
}

fn find(
    visit: &mut Visit,
    query: &Query,
    topic: &str,
    all: &[(Place, Partition)],
) -> Result<Found, Problem> {
    let filter = &Filter::new(query.get("q"), query.get("where")).map_err(Problem::invalid)?;
    let formats = [format_of(query, Side::Key)?, format_of(query, Side::Value)?];
    let wanted = parse_partitions(query.get("partition").trim())?;
    let mut partitions: Vec<_> =
        all.iter().filter(|it| wanted.contains(&it.0.1)).cloned().collect();
    if partitions.is_empty() {
        let last = all.len().saturating_sub(1);
        return Err(Problem::invalid(format!("The topic's partitions are 0 to {last}.")));
    }
    // The next page continues with the next partitions once these are read.
    let (selected, skipped) = (partitions.len(), query.get("skip").parse().unwrap_or(0));
    let skipped = skipped.min(selected - 1);
    partitions.drain(..skipped);
    partitions.truncate(PARTITIONS_MAX);
    let next_skip = Some(skipped + partitions.len()).filter(|it| *it < selected);
    let alone = alone(query);
    let shown = if alone.is_some() { Detail::Record } else { Detail::Row };
    let detail = save::detail(query).unwrap_or(shown);
    let is_exact = detail.is_whole();
    if selected > PARTITIONS_MAX && !is_exact {
        let effect = if query.get("live").is_empty() {
            "and merges only those by time"
        } else {
            "so the live tail shows only those"
        };
        visit.note(format!(
            "The browser reads {PARTITIONS_MAX} partitions at a time, {effect}. To choose them, enter a range such \
             as `100-199` as the partition."
        ));
    }
    let remarks = visit.notices.len();
    if let Some(((_, index), _)) = partitions.iter().find(|(_, it)| it.leader.is_none()) {
        visit.note(format!("Offline partitions, such as partition {index}, are left out."));
    }
    let is_committed = is_committed(query)?;
    let ends = ends(visit, &partitions, is_committed);
    let starts = visit.offsets(&partitions, EARLIEST, is_committed);
    let range = |(place, end): (&Place, &i64)| Some((place.1, *starts.get(place)?..*end));
    let mut remaining: BTreeMap<_, _> = ends.iter().filter_map(range).collect();
    note_missing(visit, &partitions, |place| remaining.contains_key(&place.1));
    let since = parse_cursor(query.get("since"))?;
    // A partition without a leader keeps its place in the live tail.
    let kept = since.iter().map(|(partition, offset)| (*partition, *offset..*offset));
    let ends = cursor(&kept.chain(remaining.clone()).collect(), true);
    let (from, at) = (query.get("from"), query.get("at").trim());
    let is_backward = from.is_empty();
    let mut lowest = match from {
        "offset" => {
            let offset = at.replace(',', "").parse::<i64>();
            let offset = offset.map_err(|_| Problem::invalid("Enter an offset such as `17`."))?;
            remaining.keys().map(|partition| (*partition, offset)).collect()
        }
        "time" => {
            let offsets = visit.offsets(&partitions, parse_time(at)?, is_committed);
            note_missing(visit, &partitions, |place| offsets.contains_key(place));
            let offset = |place: &Place| offsets.get(place).copied().filter(|it| *it >= 0);
            partitions
                .iter()
                .map(|(place, _)| (place.1, offset(place).unwrap_or(i64::MAX)))
                .collect()
        }
        "" | "oldest" => since,
        _ => return Err(Problem::invalid("`from` must be `oldest`, `offset` or `time`.")),
    };
    let length = |range: &Range<i64>, lowest: i64| {
        range.end.saturating_sub(range.start.max(lowest)).max(0) as f64
    };
    let total: f64 =
        remaining.iter().map(|(at, range)| length(range, *lowest.get(at).unwrap_or(&0))).sum();
    if from == "offset" && !query.has("cursor") {
        note_unreachable(visit, &remaining, &lowest, alone.is_some());
    }
    let mut highest = Cursor::from_iter(alone.map(|(at, offset)| (at, offset.saturating_add(1))));
    let side = if is_backward { &mut highest } else { &mut lowest };
    let resumed = parse_cursor(query.get("cursor"))?;
    if resumed.iter().any(|(at, offset)| remaining.get(at).is_some_and(|it| *offset < it.start)) {
        visit.note("Some records were deleted since the previous page was read.".to_owned());
    }
    side.extend(resumed);
    for (partition, range) in &mut remaining {
        range.end = range.end.min(*highest.get(partition).unwrap_or(&i64::MAX));
        range.start = range.start.max(*lowest.get(partition).unwrap_or(&0)).min(range.end);
    }
    let limit = match query.get("limit") {
        "" => RECORDS_MAX,
        text => text.parse().map_err(|_| Problem::invalid("`limit` must be a number."))?,
    };
    let limit = limit.clamp(1, RECORDS_MAX);
    let (budget, errors) = (Budget::start(), Vec::new());
    let decoder = Decoder::new(visit.registry.as_ref(), topic, formats);
    let mut search =
        Search { remaining, is_backward, filter, decoder, limit, detail, budget, errors };
    let unread = search.remaining.clone();
    let mut marks = Marks::default();
    let hits = search.run(&mut |wanted| {
        let fetched = fetch(visit, topic, &partitions, is_committed, wanted)?;
        if !is_committed && fetched.iter().filter(|data| marks.add(data)).count() > 0 {
            // The same request gets the same batches, as far as they are stable.
            fetch(visit, topic, &partitions, true, wanted)?.iter().for_each(|it| marks.settle(it));
        }
        Ok(fetched)
    })?;
    filter.check().map_err(Problem::invalid)?;
    let has_more = search.remaining.values().any(|range| !range.is_empty());
    if has_more && search.remaining == unread {
        if visit.notices.is_empty() {
            visit.note(
                "If they are in remote storage, reload the page when the download is done."
                    .to_owned(),
            );
        }
        // The next page would be this one again.
        let detail = format!("No records could be read. {}", visit.notices.join(" "));
        return Err(CliError::Failed(detail).into());
    }
    if alone.is_some() && !hits.is_empty() {
        // Whatever hides other records does not matter for this one.
        visit.notices.truncate(remarks);
    }
    let needs_schemas =
        filter.has_conditions() || (search.is_filtered() && visit.registry.is_some());
    if let Some(failure) = &search.decoder.failure {
        visit.note(format!("Some records are not decoded: {failure}"));
    } else if needs_schemas && let Some(reason) = &search.decoder.first_error {
        visit.note(format!("The filter may miss records that are not decoded: {reason}"));
    }
    search.errors.into_iter().for_each(|error| visit.note(error));
    let has_gaps = visit.notices.len() > remarks;
    filter.doubt().into_iter().for_each(|doubt| visit.note(doubt));
    if has_more && partitions.len() > 1 && !hits.is_empty() && search.budget.is_spent() && !is_exact
    {
        visit.note(
            "The search reached its limit, so later pages may have records from this period."
                .to_owned(),
        );
    }
    let gaps = (GAPS, if has_gaps { "1" } else { query.get(GAPS) });
    let next = match has_more {
        true => Some(query.with(&[("cursor", &cursor(&search.remaining, is_backward)), gaps])),
        false => {
            next_skip.map(|skip| query.with(&[("cursor", ""), ("skip", &skip.to_string()), gaps]))
        }
    };
    let unread =
        search.remaining.values().map(|range| length(range, 0)).sum::<f64>() / total.max(1.0);
    Ok(Found {
        topic: topic.to_owned(),
        is_partial: next.is_some() && hits.len() < limit,
        progress: (skipped as f64 + (1.0 - unread) * partitions.len() as f64) / selected as f64,
        has_more,
        has_gaps,
        hits,
        marks,
        next,
        ends,
        is_backward,
    })
}

/// Leaves a notice if a partition no longer has the wanted offset. For one record, also if it does
/// not have it yet.
fn note_unreachable(
    visit: &mut Visit,
    logs: &BTreeMap<i32, Range<i64>>,
    wanted: &Cursor,
    is_alone: bool,
) {
    let text = logs.iter().find_map(|(partition, Range { start, end })| match wanted.get(partition)? {
        offset if (0..*start).contains(offset) => Some(format!(
            "The record at offset {offset} of partition {partition} is deleted. The partition starts at offset {start}."
        )),
        offset if is_alone && offset >= end => {
            Some(format!("The readable records of partition {partition} end before offset {end}."))
        }
        _ => None,
    });
    if let Some(text) = text {
        visit.note(text);
    }
}

/// The last stable offsets or the high watermarks. A difference between them leaves a notice.
fn ends(visit: &mut Visit, partitions: &[(Place, Partition)], is_committed: bool) -> Numbers {
    // In this order, records that arrive in between make no difference.
    let high_watermarks = visit.offsets(partitions, LATEST, false);
    if !is_committed {
        return high_watermarks;
    }
    let stable = visit.offsets(partitions, LATEST, true);
    let held = stable.iter().filter(|(place, end)| high_watermarks.get(*place) > Some(*end));
    let held = Vec::from_iter(held.map(|(place, _)| place.1.to_string()));
    if !held.is_empty() {
        visit.note(format!(
            "An open transaction hides its records, and all later ones, in partition {}.",
            kelda_client::admin::examples(held)
        ));
    }
    stable
}

/// Leaves a notice if a partition that has a leader is left out.
fn note_missing(
    visit: &mut Visit,
    partitions: &[(Place, Partition)],
    is_known: impl Fn(&Place) -> bool,
) {
    if let Some((place, _)) = partitions.iter().find(|it| it.1.leader.is_some() && !is_known(&it.0))
    {
        visit.note(format!(
            "Partitions without offsets, such as partition {}, are left out.",
            place.1
        ));
    }
}

fn fetch(
    visit: &mut Visit,
    topic: &str,
    partitions: &[(Place, Partition)],
    is_committed: bool,
    wanted: &[(i32, i64)],
) -> Result<Vec<PartitionData>, Problem> {
    let share = FETCH_BYTES / i32::try_from(wanted.len().max(8)).unwrap_or(i32::MAX);
    let by_leader = by_broker(wanted.iter().filter_map(|(index, offset)| {
        let (_, partition) = partitions.iter().find(|(place, _)| place.1 == *index)?;
        let wanted = FetchPartition::default().with_partition(*index).with_fetch_offset(*offset);
        Some((partition.leader?, wanted.with_partition_max_bytes(share)))
    }));
    let mut fetched = Vec::new();
    for (id, wanted) in by_leader {
        let wanted =
            FetchTopic::default().with_topic(TopicName(text(topic))).with_partitions(wanted);
        let request = FetchRequest::default()
            .with_max_wait_ms(REMOTE_WAIT_MS)
            .with_max_bytes(FETCH_BYTES)
            .with_isolation_level(is_committed.into())
            .with_topics(vec![wanted]);
        let topics = visit.call(id, &request).into_iter().flat_map(|it| it.responses);
        for data in topics.flat_map(|it| it.partitions) {
            if data.error_code == ErrorCode::TopicAuthorizationFailed.code() {
                Problem::check(data.error_code, &format!("Reading topic {topic}"))?;
            }
            if visit.accepts(id, data.error_code) {
                fetched.push(data);
            }
        }
    }
    Ok(fetched)
}

/// The page of one record never shows another one in its place.
fn one_record(query: &Query, found: &Found) -> Markup {
    let (partition, offset) = alone(query).unwrap_or_default();
    html! {
        @if found.hits.is_empty() {
            @let hint = match found.has_gaps {
                true => "See the notice above.",
                false => "Compaction has removed it, its transaction was aborted, or the offset is that of a transaction marker.",
            };
            (html::empty(&format!("No record at offset {offset} of partition {partition}"), hint))
        } @else { (list(query, found, None)) }
        nav.pager { a.button href=(html::records_path(&found.topic, (partition, offset))) { "Show the records from this offset on" } }
    }
}

fn results(query: &Query, found: &Found) -> Markup {
    let is_everything =
        matches!(query.get("from"), "" | "oldest") && !query.has("cursor") && !query.has("skip");
    let is_narrowed =
        !query.get("partition").is_empty() || !matches!(query.get("from"), "" | "oldest");
    let whole =
        query.with(&["partition", "from", "at", "cursor", "skip", GAPS].map(|name| (name, "")));
    let is_search = !query.get("q").is_empty()
        || !query.get("where").is_empty()
        || found.is_partial
        || query.has("skip");
    html! {
        @if !found.hits.is_empty() || found.is_partial {
            (list(query, found, None))
        } @else if found.has_gaps {
            (html::empty("No records to show", "The partitions may have others: see the notice above."))
        } @else if is_everything {
            (html::no_rows(query, if is_committed(query).unwrap_or(true) { "No committed records" } else { "No records" }, "Write some with `kelda produce TOPIC`, or wait for them with the live tail."))
        } @else {
            (html::no_rows(query, "No further records", "The partitions have no records from this position on."))
        }
        div.results {
            nav.pager id="more" data-search=[found.next.as_ref().filter(|_| found.is_partial)] {
                @if found.next.is_some() || is_search {
                    span role="status" {
                        "Records on this page: " b { (found.hits.len()) }
                        @if is_search {
                            " · " progress aria-hidden="true" value=(format!("{:.3}", found.progress)) {}
                            @if found.next.is_some() { (format!("{:.0}% searched", (found.progress * 100.0).floor())) }
                            @else if found.has_gaps || query.has(GAPS) { "The search has ended, but could not read all records" }
                            @else if is_narrowed { "The search has covered only the chosen partitions and offsets. " a href=(whole) { "Search the whole topic" } }
                            @else { "The search is complete" }
                        }
                    }
                }
                @if let Some(next) = &found.next {
                    a.button rel="next" href=(next) {
                        @if found.is_partial { "Continue the search" }
                        @else if found.is_backward { "Older records" }
                        @else { "Newer records" }
                    }
                }
            }
            button id="stop" hidden { "Stop the search" }
        }
    }
}

/// `tail` is the link to the records that come after these.
fn list(query: &Query, found: &Found, tail: Option<&str>) -> Markup {
    html! {
        div.card.scroll.records {
            div.row {
                span.number { "Partition" } span.number { "Offset" } span { "Time" }
                span { "Key" } span { "Value" } span.number { "Size" }
            }
            div id="records" data-tail=[tail] {
                @for hit in &found.hits { (record(query, &found.topic, hit, found.mark(hit))) }
                @if found.has_more && !query.get("since").is_empty() {
                    p.gap { "The live tail skipped some records here" }
                }
            }
        }
    }
}

/// A key or a value in full, with its schema or the reason why it is not decoded.
fn full(part: Option<&Part>, subject: &str) -> Markup {
    html! {
        (content::full(part.map(Part::shown)))
        @if let Some(Decoded { is_plain: true, json, .. }) = part.and_then(|it| it.decoded.as_ref()) {
            @if let Err(reason) = json { p.muted.origin { "Not decoded: " (escape::line(reason)) } }
        } @else if let Some(Decoded { id, json, dropped, .. }) = part.and_then(|it| it.decoded.as_ref()) {
            @if let Some(field) = dropped { p.notice.warn { "This lacks " (escape::line(field)) ", which the schema does not declare." } }
            @let schema = html! {
                @match id {
                    Some(id) => { a href=(html::schema_path(*id, subject)) { "schema " (id) } }
                    None => { "its schema" }
                }
            };
            p.muted.origin {
                @match json {
                    Ok((kind, _)) => { (format::schema_type(kind)) ", decoded with " (schema) }
                    Err(reason) => { "Not decoded with " (schema) ": " (escape::line(reason)) }
                }
            }
        }
    }
}

fn record(query: &Query, topic: &str, hit: &Hit, mark: Option<Mark>) -> Markup {
    let (key, value) = (hit.key.as_ref(), hit.value.as_ref());
    let kept = [&formats(query)[..], &[(UNCOMMITTED, query.get(UNCOMMITTED))]].concat();
    let path = html::record_path(topic, (hit.partition, hit.offset), &kept);
    let size: usize = key.iter().chain(&value).map(|it| it.raw.size).sum();
    html! {
        details open[query.get("limit") == "1"] {
            summary.row {
                span.number { (hit.partition) }
                span.number { (count(hit.offset)) }
                span.muted { (format::time(hit.timestamp)) }
                span.mono { (preview(key.map(Part::shown))) }
                span.mono {
                    @if let Some(mark) = mark {
                        (html::badge(if mark == Mark::Aborted { "bad" } else { "warn" }, mark.name())) " "
                    }
                    (preview(value.map(Part::shown)))
                }
                span.number.muted { (format::bytes(size as f64)) }
            }
            dl {
                dt { "Key" } dd { (full(key, &Side::Key.subject(topic))) }
                dt { "Value" } dd { (full(value, &Side::Value.subject(topic))) }
                @for (name, value) in &hit.headers {
                    dt { "Header" }
                    dd.mono { span.name { (content::inline(Some(name))) } ": " (content::inline(value.as_ref())) }
                }
                @if hit.header_count > hit.headers.len() {
                    dt {} dd.muted { "and " (count(hit.header_count - hit.headers.len())) " more. Save has all headers." }
                }
                dt { "Offset" }
                dd { (hit.offset) " in partition " (hit.partition) " · " a href=(path) { "Link to this record" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc_unless_they_have_an_offset() {
        for text in ["60000", "1970-01-01 00:01", "1970-01-01T00:01:00Z", "1970-01-01T01:01+01:00"]
        {
            assert_eq!(parse_time(text).ok(), Some(60_000), "{text}");
        }
        assert_eq!(parse_time("19700101T000100").ok(), Some(60_000));
        for text in ["", "yesterday", "8,760h"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_format_reads_only_committed_records_by_default() {
        let committed = |query: &str| is_committed(&Query::new("", query.as_bytes())).ok();
        for query in ["", "committed=1", "format=export", "format=json"] {
            assert_eq!(committed(query), Some(true), "{query}");
        }
        assert_eq!(["format=json&uncommitted=1", "uncommitted=1"].map(committed), [Some(false); 2]);
        assert_eq!(committed("committed=1&uncommitted=1"), None);
    }
}
