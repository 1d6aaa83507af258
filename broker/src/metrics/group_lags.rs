//! The measured lag of groups, kept compactly until the page is written.
//!
//! Every group keeps its sums for each topic. Partitions are kept up to a limit.

use std::sync::Arc;

use kelda_exposition::text::{Kind, Labels, Text};
use protocol_compat::ids::PartitionIndex;

use super::exporter::{GroupLag, Lag};

/// The groups in the order in which they were added.
#[derive(Debug)]
pub(super) struct GroupLags {
    groups: Vec<Group>,
    /// How many more partitions may be kept.
    room: usize,
    omitted: usize,
    unknown: usize,
    size_bytes: usize,
}

#[derive(Debug)]
struct Group {
    id: Arc<str>,
    members: usize,
    max_seconds: Option<f64>,
    topics: Box<[Topic]>,
}

#[derive(Debug)]
struct Topic {
    name: Arc<str>,
    /// The sums of [`Partition::counts`]. Clients may commit offsets up to `i64::MAX`.
    sums: [Option<i128>; 2],
    /// The part of the lag that is in partitions without a commit.
    uncommitted: i64,
    /// Empty if they did not all fit.
    partitions: Box<[Partition]>,
}

/// Negative values are unknown, which saves a third of the memory that options would take.
#[derive(Debug)]
struct Partition {
    index: PartitionIndex,
    /// The committed offset and the lag in records.
    counts: [i64; 2],
    seconds: f64,
}

impl Partition {
    fn of(lag: &Lag) -> Self {
        let counts = [lag.committed, lag.records.unwrap_or(-1)];
        Self { index: lag.partition, counts, seconds: lag.seconds.unwrap_or(-1.0) }
    }

    fn count(&self, which: usize) -> Option<i128> {
        (self.counts[which] >= 0).then(|| self.counts[which].into())
    }
}

impl GroupLags {
    pub(super) fn new(partitions_max: usize) -> Self {
        Self { groups: Vec::new(), room: partitions_max, omitted: 0, unknown: 0, size_bytes: 0 }
    }

    pub(super) fn add(&mut self, group: &GroupLag) {
        let lags = &group.partitions;
        let topics = lags.chunk_by(|a, b| a.topic == b.topic).map(|lags| self.topic(lags));
        let topics = topics.collect();
        self.unknown += lags.iter().filter(|lag| lag.seconds.is_none()).count();
        self.size_bytes += size_of::<Group>();
        self.groups.push(Group {
            id: Arc::clone(&group.group),
            members: group.members,
            max_seconds: lags.iter().filter_map(|lag| lag.seconds).reduce(f64::max),
            topics,
        });
    }

    fn topic(&mut self, lags: &[Lag]) -> Topic {
        let mut partitions: Box<[_]> = lags.iter().map(Partition::of).collect();
        // A partial sum would look like progress.
        let committed = partitions.iter().filter(|it| it.counts[0] != Lag::UNCOMMITTED);
        let offsets = committed.map(|it| it.count(0)).reduce(|a, b| Some(a? + b?)).flatten();
        let sums = [offsets, partitions.iter().map(|it| it.count(1)).sum()];
        let uncommitted = lags.iter().filter(|it| it.committed == Lag::UNCOMMITTED);
        let uncommitted = uncommitted.filter_map(|it| it.records).fold(0, i64::saturating_add);
        match self.room.checked_sub(lags.len()) {
            Some(room) => self.room = room,
            None => self.omitted += std::mem::take(&mut partitions).len(),
        }
        self.size_bytes += size_of::<Topic>() + size_of_val(&*partitions);
        Topic { name: Arc::clone(&lags[0].topic), sums, uncommitted, partitions }
    }

    /// The partitions that have no series of their own.
    pub(super) fn omitted(&self) -> usize {
        self.omitted
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(super) fn write(&self, text: &mut Text) {
        let mut family =
            text.family("kafka_consumergroup_members", Kind::Gauge, "Members of the group.");
        for group in &self.groups {
            family.sample(&Labels::new(&[("consumergroup", &group.id)]), group.members);
        }
        for (which, name, help) in [
            (0, "kafka_consumergroup_current_offset", "Committed offset of the group"),
            (1, "kafka_consumergroup_lag", "Lag of the group in records"),
        ] {
            let each = format!("{help}.");
            self.write_partitions(text, (name, &each), "consumergroup", |it| it.count(which));
            let (name, help) = (format!("{name}_sum"), format!("{help}, summed over the topic."));
            let mut family = text.family(&name, Kind::Gauge, &help);
            for (group, topic) in self.topics() {
                if let Some(sum) = topic.sums[which] {
                    let labels = [("consumergroup", group), ("topic", &topic.name)];
                    family.sample(&Labels::new(&labels), sum);
                }
            }
        }
        let mut family = text.family(
            "kelda_group_lag_uncommitted_records",
            Kind::Gauge,
            "Lag of the group in partitions without a commit, which is only an upper bound.",
        );
        for (group, topic) in self.topics().filter(|(_, topic)| topic.uncommitted > 0) {
            let labels = [("consumergroup", group), ("topic", &topic.name)];
            family.sample(&Labels::new(&labels), topic.uncommitted);
        }
        text.gauge(
            "kelda_group_lag_unknown_partitions",
            "Group partitions whose lag in records or in seconds is unknown.",
            self.unknown,
        );
        let seconds = (
            "kafka_consumergroup_group_lag_seconds",
            "Age of the first batch that the group has not consumed.",
        );
        self.write_partitions(text, seconds, "group", |it| Some(it.seconds).filter(|s| *s >= 0.0));
        let mut family = text.family(
            "kafka_consumergroup_group_max_lag_seconds",
            Kind::Gauge,
            "Maximum lag of the group in seconds.",
        );
        for group in &self.groups {
            if let Some(max) = group.max_seconds {
                family.sample(&Labels::new(&[("group", &group.id)]), max);
            }
        }
    }

    fn topics(&self) -> impl Iterator<Item = (&str, &Topic)> {
        self.groups.iter().flat_map(|group| group.topics.iter().map(|topic| (&*group.id, topic)))
    }

    fn write_partitions<V: std::fmt::Display>(
        &self,
        text: &mut Text,
        (name, help): (&str, &str),
        group_label: &str,
        value: impl Fn(&Partition) -> Option<V>,
    ) {
        let mut family = text.family(name, Kind::Gauge, help);
        for (group, topic) in self.topics().filter(|(_, topic)| !topic.partitions.is_empty()) {
            let labels = Labels::new(&[(group_label, group), ("topic", &topic.name)]);
            for partition in &topic.partitions {
                if let Some(value) = value(partition) {
                    family.numbered(&labels, ("partition", partition.index.0), value);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Offset;

    use super::*;

    fn group(id: &str, partitions: i32) -> GroupLag {
        let lags = (0..partitions).map(|index| {
            let mut lag = Lag::new(&"t".into(), PartitionIndex(index), 3);
            lag.set_end(None, Some(Offset(10)), 0);
            Lag { seconds: Some(index.into()), ..lag }
        });
        GroupLag { group: id.into(), members: 1, partitions: lags.collect() }
    }

    #[test]
    fn a_group_above_the_limit_keeps_its_sums_and_takes_no_memory_for_partitions() {
        let measured = |partitions| {
            let mut lags = GroupLags::new(3);
            [group("a", 2), group("b", partitions), group("c", 1)]
                .iter()
                .for_each(|it| lags.add(it));
            lags
        };
        let (lags, mut text) = (measured(1000), Text::default());
        assert_eq!((lags.omitted(), lags.size_bytes()), (1000, measured(2).size_bytes()));
        lags.write(&mut text);
        let page = text.finish();
        let of_b = Vec::from_iter(page.lines().filter(|line| line.contains("group=\"b\"")));
        assert_eq!(
            of_b,
            [
                r#"kafka_consumergroup_members{consumergroup="b"} 1"#,
                r#"kafka_consumergroup_current_offset_sum{consumergroup="b",topic="t"} 3000"#,
                r#"kafka_consumergroup_lag_sum{consumergroup="b",topic="t"} 7000"#,
                r#"kafka_consumergroup_group_max_lag_seconds{group="b"} 999"#,
            ]
        );
        assert_eq!(page.matches("partition=").count(), 3 * 3);
        assert!(page.contains(r#"_lag{consumergroup="c",topic="t",partition="0"} 7"#), "{page}");
    }
}
