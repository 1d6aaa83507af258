//! The groups that consume one topic, with their lag.
//!
//! Kafka's APIs have no index from a topic to its groups. A page requests the offsets of the groups
//! in batches, in the order of their ids, and links to the rest when its time is up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{OffsetFetchRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use kelda_client::admin::{Lag, Lags, Listed, Partition, Place, SHARE};
use kelda_client::client::text;
use maud::{Markup, html};
use protocol_compat::codec::share_offsets::{
    DescribeShareGroupOffsetsRequest, GroupRequest, TopicRequest,
};

use super::visit::{Numbers, by_broker};
use super::{Visit, groups};
use crate::format::{count, plural};
use crate::html::{self, ROWS_PER_PAGE};
use crate::query::Query;

const TIME_MAX: Duration = Duration::from_millis(400);
/// The limits of one batch.
const GROUPS_MAX: usize = 250;
const OFFSETS_MAX: usize = 10_000;

struct Scan<'a> {
    topic: &'a str,
    partitions: Vec<i32>,
    /// The log start offsets and the high watermarks.
    bounds: &'a [Numbers; 2],
    lags: BTreeMap<StrBytes, Lags>,
}

pub(super) fn of_topic(
    visit: &mut Visit,
    query: &Query,
    topic: &str,
    partitions: &[(Place, Partition)],
    bounds: &[Numbers; 2],
) -> Markup {
    let partitions = Vec::from_iter(partitions.iter().map(|(place, _)| place.1));
    let (all, first) = (groups::all(visit), query.get("group"));
    let rest = &all[all.partition_point(|(it, _)| it.group_id.as_str() < first)..];
    let batch_size = (OFFSETS_MAX / partitions.len().max(1)).clamp(1, GROUPS_MAX);
    let mut scan = Scan { topic, partitions, bounds, lags: BTreeMap::new() };
    let (began, mut scanned) = (Instant::now(), 0);
    for batch in rest.chunks(batch_size) {
        for (broker, groups) in by_broker(batch.iter().map(|(group, broker)| (*broker, group))) {
            let (share, other): (Vec<_>, Vec<_>) =
                groups.into_iter().partition(|it| it.group_type.as_str() == SHARE);
            scan.fetch_committed(visit, broker, &other);
            scan.fetch_share(visit, broker, &share);
        }
        scan.add_uncommitted(visit, batch);
        scanned += batch.len();
        if scan.lags.len() > ROWS_PER_PAGE || began.elapsed() >= TIME_MAX {
            break;
        }
    }
    let mut found = rest.iter().filter_map(|(it, _)| Some((it, scan.lags.get(&it.group_id.0)?)));
    let rows = html! {
        @for (group, lags) in found.by_ref().take(ROWS_PER_PAGE) {
            tr {
                td.wrap { (html::group_link(&group.group_id)) }
                td { (groups::state(&group.group_state)) }
                td { (group.group_type.as_str()) }
                td.number { (count(lags.len())) }
                td.number { (groups::total(lags)) }
            }
        }
    };
    let next = found.next().map(|it| it.0).or_else(|| rest.get(scanned).map(|it| &it.0));
    html! {
        h2 id="groups" { "Consumer groups" }
        @if !scan.lags.is_empty() {
            (html::table(&["Group", "State", "Type", ">Partitions", ">Lag"], &rows))
        } @else if next.is_some() {
            (html::empty("No group so far", "One page checks a limited number of groups."))
        } @else {
            @let title = if first.is_empty() { "No groups" } else { "No further groups" };
            (html::empty(title, "A group appears when it consumes this topic or has an offset in it, if you may describe the group."))
        }
        @if let Some(next) = next {
            nav.pager {
                span { "Checked " (count(all.len() - rest.len() + scanned)) " of " (plural(all.len(), "group")) }
                a.button rel="next" href={ (query.with(&[("group", &next.group_id)])) "#groups" } { "More groups" }
            }
        }
    }
}

impl Scan<'_> {
    fn add(&mut self, group: &StrBytes, partition: i32, offset: i64, told: Option<i64>) {
        if offset >= 0 {
            let lag = self.entry(group, partition);
            (lag.committed, lag.told) = (Some(offset), told);
        }
    }

    fn entry(&mut self, group: &StrBytes, partition: i32) -> &mut Lag {
        let place = (self.topic.to_owned(), partition);
        let [start, end] = self.bounds.each_ref().map(|it| it.get(&place).copied());
        let lags = &mut self.lags.entry(group.clone()).or_default().partitions;
        lags.entry(place).or_insert_with(|| Lag { start, end, ..Lag::default() })
    }

    /// Adds the partitions in which a group that consumes the whole topic has no offset.
    fn add_uncommitted(&mut self, visit: &mut Visit, groups: &[(ListedGroup, i32)]) {
        let listed = Vec::from_iter(groups.iter().map(|(group, _)| Listed::from(group)));
        let is_new = |it: &&Listed| !self.lags.contains_key(&text(&it.id));
        let held = visit.cluster.held_topics(&Vec::from_iter(listed.iter().filter(is_new)));
        for group in listed.iter().filter(|it| it.consumes_whole_topics()) {
            let (id, held) = (text(&group.id), held.get(&group.id));
            if self.lags.contains_key(&id) || held.is_some_and(|it| it.contains(self.topic)) {
                self.partitions.clone().into_iter().for_each(|index| _ = self.entry(&id, index));
            }
        }
    }

    fn fetch_committed(&mut self, visit: &mut Visit, broker: i32, groups: &[&ListedGroup]) {
        if groups.is_empty() {
            return;
        }
        let topic = OffsetFetchRequestTopics::default()
            .with_name(TopicName(text(self.topic)))
            .with_partition_indexes(self.partitions.clone());
        let wanted = OffsetFetchRequestGroup::default().with_topics(Some(vec![topic]));
        let groups = groups.iter().map(|it| wanted.clone().with_group_id(it.group_id.clone()));
        let request = OffsetFetchRequest::default().with_groups(groups.collect());
        for group in visit.call(broker, &request).into_iter().flat_map(|it| it.groups) {
            check(visit, broker, group.error_code);
            for it in group.topics.iter().flat_map(|topic| &topic.partitions) {
                if visit.accepts(broker, it.error_code) {
                    self.add(&group.group_id, it.partition_index, it.committed_offset, None);
                }
            }
        }
    }

    fn fetch_share(&mut self, visit: &mut Visit, broker: i32, groups: &[&ListedGroup]) {
        if groups.is_empty() {
            return;
        }
        let groups = groups.iter().map(|it| {
            let topic =
                TopicRequest { topic_name: text(self.topic), partitions: self.partitions.clone() };
            GroupRequest { group_id: it.group_id.0.clone(), topics: Some(vec![topic]) }
        });
        let request = DescribeShareGroupOffsetsRequest { groups: groups.collect() };
        for group in visit.call(broker, &request).into_iter().flat_map(|it| it.groups) {
            check(visit, broker, group.error_code);
            for it in group.topics.iter().flat_map(|topic| &topic.partitions) {
                if visit.accepts(broker, it.error_code) {
                    let lag = Some(it.lag).filter(|lag| *lag >= 0);
                    self.add(&group.group_id, it.partition_index, it.start_offset, lag);
                }
            }
        }
    }
}

/// Leaves a notice for a group's error.
fn check(visit: &mut Visit, broker: i32, code: i16) {
    // DESCRIBE on the cluster lists all groups, but does not allow reading their offsets.
    if code == protocol_compat::ErrorCode::GroupAuthorizationFailed.code() {
        visit.note("The ACLs deny DESCRIBE on some groups, so those are left out.".to_owned());
    } else {
        visit.accepts(broker, code);
    }
}
