//! The names of kafka_exporter, and kafka-lag-exporter's lag in seconds: lag without a second process.
//!
//! Partitions are told by their leader and groups by their coordinator, so that sums over brokers are right.

use std::sync::Arc;

use kelda_exposition::text::{Kind, Labels, Text};
use protocol_compat::ids::{Offset, PartitionIndex};

use super::view::{Row, Scrape};
use crate::core::shared::Shared;

/// Writes all of them.
pub fn write(text: &mut Text, shared: &Shared, scrape: &Scrape, rows: &[Row<'_>], lags: &Lags) {
    cluster(text, shared, scrape);
    partitions(text, shared, rows);
    groups(text, lags);
}

fn cluster(text: &mut Text, shared: &Shared, scrape: &Scrape) {
    let brokers: Vec<_> = scrape.image.brokers().filter(|broker| broker.is_active()).collect();
    text.gauge("kafka_brokers", "Brokers in the cluster.", brokers.len());
    let mut family =
        text.family("kafka_broker_info", Kind::Gauge, "Id and address of this broker.");
    for broker in &brokers {
        // Every broker tells of itself alone.
        if broker.id != shared.node_id() {
            continue;
        }
        if let Some(endpoint) = broker.endpoints.first() {
            let (id, address) =
                (broker.id.to_string(), format!("{}:{}", endpoint.host, endpoint.port));
            family.sample(&Labels::new(&[("id", &id), ("address", &address)]), 1);
        }
    }
    let mut family = text.family("kafka_topic_partitions", Kind::Gauge, "Partitions of the topic.");
    for topic in scrape.image.topics().iter() {
        // One broker reports each topic, so that a sum over brokers counts it once.
        let leader = topic.partitions().find_map(|(_, partition)| partition.leader);
        if leader.or_else(|| brokers.iter().map(|it| it.id).min()) == Some(shared.node_id()) {
            family.sample(&Labels::new(&[("topic", topic.name())]), topic.partition_count());
        }
    }
}

fn partitions(text: &mut Text, shared: &Shared, rows: &[Row<'_>]) {
    let node = shared.node_id();
    text.each("kafka_topic_partition_current_offset", "High watermark.", rows, |p| {
        p.high_watermark.0
    });
    text.each("kafka_topic_partition_oldest_offset", "Log start offset.", rows, |p| p.log_start.0);
    text.each("kafka_topic_partition_leader", "Broker that leads the partition.", rows, |_p| node);
    let led: Vec<_> =
        rows.iter().filter_map(|(labels, p)| Some((labels.clone(), p.led?))).collect();
    text.each(
        "kafka_topic_partition_leader_is_preferred",
        "Whether the preferred replica is the leader.",
        &led,
        |p| u8::from(p.is_preferred),
    );
    text.each("kafka_topic_partition_replicas", "Replicas of the partition.", &led, |p| p.replicas);
    text.each("kafka_topic_partition_in_sync_replica", "Size of the ISR.", &led, |p| p.in_sync);
    text.each(
        "kafka_topic_partition_under_replicated_partition",
        "Whether the partition is under-replicated.",
        &led,
        |p| u8::from(p.is_under_replicated()),
    );
}

/// How far one group is behind in one partition.
#[derive(Clone, PartialEq, Debug)]
pub struct Lag {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// What was committed.
    pub committed: i64,
    /// Committed records that the group has not read; `None` if the high watermark is unknown.
    pub records: Option<i64>,
    /// Age of the oldest of them in seconds; 0 without any.
    pub seconds: Option<f64>,
}

impl Lag {
    pub(super) fn new(topic: &Arc<str>, partition: PartitionIndex, committed: i64) -> Self {
        Self { topic: Arc::clone(topic), partition, committed, records: None, seconds: None }
    }

    /// Sets the lag from the high watermark, less the records that a share group has `completed`.
    pub(super) fn set_end(&mut self, end: Option<Offset>, completed: i64) {
        let end = end.filter(|_| self.committed >= 0);
        self.records = end.map(|end| (end.0 - self.committed).saturating_sub(completed).max(0));
        self.seconds = (self.records == Some(0)).then_some(0.0);
    }
}

/// What groups are behind, by group in order of their names.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Lags(pub Vec<GroupLag>);

/// How far one group is behind.
#[derive(Clone, PartialEq, Debug)]
pub struct GroupLag {
    /// The group.
    pub group: Arc<str>,
    /// Its members.
    pub members: usize,
    /// Its partitions in order.
    pub partitions: Vec<Lag>,
}

impl Lags {
    /// The lags in records, without their ages.
    #[must_use]
    pub fn of(scrape: &Scrape) -> Self {
        let ends = scrape.view.high_watermarks();
        let groups = scrape.view.groups.iter().map(|group| {
            // Committing -1 means that the group has no offset.
            let offsets = group.offsets.iter().filter(|(.., committed)| committed.0 >= 0);
            let partitions = offsets.map(|(topic, partition, committed)| {
                let mut lag = Lag::new(topic, *partition, committed.0);
                lag.set_end(ends.get(&(&**topic, *partition)).copied(), 0);
                lag
            });
            GroupLag {
                group: Arc::clone(&group.id),
                members: group.members,
                partitions: partitions.collect(),
            }
        });
        Self(groups.collect())
    }
}

fn groups(text: &mut Text, lags: &Lags) {
    let mut family =
        text.family("kafka_consumergroup_members", Kind::Gauge, "Members of the group.");
    for group in &lags.0 {
        family.sample(&Labels::new(&[("consumergroup", &group.group)]), group.members);
    }
    // One entry for each topic of a group: its label, then each partition's.
    let mut topics: Vec<(Labels, &[Lag])> = Vec::new();
    let mut partitions: Vec<(Labels, &Lag)> = Vec::new();
    for group in &lags.0 {
        for same in group.partitions.chunk_by(|a, b| a.topic == b.topic) {
            let Some(first) = same.first() else { continue };
            topics.push((
                Labels::new(&[("consumergroup", &group.group), ("topic", &first.topic)]),
                same,
            ));
            for lag in same {
                let partition = lag.partition.to_string();
                let labels = [
                    ("consumergroup", &*group.group),
                    ("topic", &*lag.topic),
                    ("partition", &*partition),
                ];
                partitions.push((Labels::new(&labels), lag));
            }
        }
    }
    let committed: fn(&Lag) -> Option<i64> = |lag| (lag.committed >= 0).then_some(lag.committed);
    for (name, help, value) in [
        ("kafka_consumergroup_current_offset", "Committed offset of the group", committed),
        ("kafka_consumergroup_lag", "Lag of the group in records", |lag| lag.records),
    ] {
        let each = format!("{help}.");
        let mut family = text.family(name, Kind::Gauge, &each);
        let known = partitions.iter().filter_map(|(labels, lag)| Some((labels, value(lag)?)));
        known.for_each(|(labels, value)| family.sample(labels, value));
        let (name, help) = (format!("{name}_sum"), format!("{help}, summed over the topic."));
        let mut family = text.family(&name, Kind::Gauge, &help);
        for (labels, lags) in &topics {
            // A partial sum would look like progress. Clients may commit offsets up to `i64::MAX`.
            let sum: Option<i128> = lags.iter().map(|lag| value(lag).map(i128::from)).sum();
            if let Some(sum) = sum {
                family.sample(labels, sum);
            }
        }
    }
    text.gauge(
        "kelda_group_lag_unknown_partitions",
        "Group partitions whose lag is unknown because a leader or share coordinator is unavailable.",
        partitions.iter().filter(|(_, lag)| lag.records.is_none()).count(),
    );
    lag_seconds(text, lags);
}

fn lag_seconds(text: &mut Text, lags: &Lags) {
    let mut family = text.family(
        "kafka_consumergroup_group_lag_seconds",
        Kind::Gauge,
        "Age of the first batch that the group has not consumed.",
    );
    for group in &lags.0 {
        for lag in &group.partitions {
            let (Some(seconds), partition) = (lag.seconds, lag.partition.to_string()) else {
                continue;
            };
            let labels =
                [("group", &*group.group), ("topic", &*lag.topic), ("partition", &*partition)];
            family.sample(&Labels::new(&labels), seconds);
        }
    }
    let mut family = text.family(
        "kafka_consumergroup_group_max_lag_seconds",
        Kind::Gauge,
        "Maximum lag of the group in seconds.",
    );
    for group in &lags.0 {
        let known = group.partitions.iter().filter_map(|lag| lag.seconds);
        if let Some(max) = known.reduce(f64::max) {
            family.sample(&Labels::new(&[("group", &group.group)]), max);
        }
    }
}
