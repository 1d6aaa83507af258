//! The names of kafka_exporter, and kafka-lag-exporter's lag in seconds: lag without a second process.
//!
//! Partitions are told by their leader and groups by their coordinator, so that sums over brokers are right.

use std::sync::Arc;

use kelda_coordinator::view::GroupView;
use kelda_exposition::text::{Kind, Labels, Text};
use protocol_compat::ids::{Offset, PartitionIndex};

use super::group_lags::GroupLags;
use super::view::{LedView, PartitionView, Row, Scrape};
use crate::core::shared::Shared;

/// `rows` are the partitions that this broker leads.
pub(super) fn write_measured(
    text: &mut Text,
    shared: &Shared,
    scrape: &Scrape,
    rows: &[Row<'_>],
    groups: &GroupLags,
) {
    cluster(text, shared, scrape);
    partitions(text, shared, rows);
    groups.write(text);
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
    let mut column = |suffix: &str, help: &str, value: &dyn Fn(&PartitionView) -> Option<i64>| {
        text.integers(&format!("kafka_topic_partition_{suffix}"), help, rows, |row| value(row));
    };
    column("current_offset", "High watermark.", &|it| Some(it.high_watermark.0));
    column("oldest_offset", "Log start offset.", &|it| Some(it.log_start.0));
    column("leader", "Broker that leads the partition.", &|_| Some(node.0.into()));
    let mut each = |suffix: &str, help: &str, value: fn(LedView) -> usize| {
        column(suffix, help, &|it| value(it.led?).try_into().ok());
    };
    each("leader_is_preferred", "Whether the preferred replica is the leader.", |led| {
        usize::from(led.is_preferred)
    });
    each("replicas", "Replicas of the partition.", |led| led.replicas);
    each("in_sync_replica", "Size of the ISR.", |led| led.in_sync);
    each("under_replicated_partition", "Whether the partition is under-replicated.", |led| {
        usize::from(led.is_under_replicated())
    });
}

/// How far one group is behind in one partition.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Lag {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The committed offset, or [`Self::UNCOMMITTED`]. Another negative one is unknown.
    pub committed: i64,
    /// Committed records that the group has not read; `None` if the high watermark is unknown.
    pub records: Option<i64>,
    /// Age of the oldest of them in seconds; 0 without any.
    pub seconds: Option<f64>,
}

impl Lag {
    pub(super) const UNCOMMITTED: i64 = -1;

    pub(super) fn new(topic: &Arc<str>, partition: PartitionIndex, committed: i64) -> Self {
        Self { topic: Arc::clone(topic), partition, committed, records: None, seconds: None }
    }

    /// Sets the lag from the high watermark, less the records that a share group has `completed`.
    /// Without a committed offset, it counts from the log start offset.
    pub(super) fn set_end(&mut self, start: Option<Offset>, end: Option<Offset>, completed: i64) {
        let next = match self.committed {
            Self::UNCOMMITTED => start.map(|it| it.0),
            committed => Some(committed).filter(|it| *it >= 0),
        };
        self.records =
            end.zip(next).map(|(end, next)| (end.0 - next).saturating_sub(completed).max(0));
        self.seconds = (self.records == Some(0)).then_some(0.0);
    }
}

/// What groups are behind, by group in order of their names.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Lags(pub Vec<GroupLag>);

/// How far one group is behind.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct GroupLag {
    /// The group.
    pub group: Arc<str>,
    /// Its members.
    pub members: usize,
    /// Its partitions in order.
    pub partitions: Vec<Lag>,
}

impl GroupLag {
    pub(super) fn unmeasured(
        group: &GroupView,
        positions: &[(Arc<str>, PartitionIndex, Option<Offset>)],
    ) -> Self {
        let partitions = positions.iter().map(|(topic, index, offset)| {
            Lag::new(topic, *index, offset.map_or(Lag::UNCOMMITTED, |it| it.0))
        });
        let (group, members) = (Arc::clone(&group.id), group.members);
        Self { group, members, partitions: partitions.collect() }
    }
}
