//! The gauges that every replica has.

use kelda_exposition::dialect::Column;

use crate::metrics::view::{LedView, PartitionView};

pub(in crate::metrics) const COLUMNS: [Column<PartitionView>; 10] = [
    (
        "kafka_cluster_partition_underminisr",
        "Whether the ISR size is below min.insync.replicas.",
        |it| of_leader(it, |led| usize::from(led.in_sync < led.min_isr)),
    ),
    (
        "kafka_cluster_partition_atminisr",
        "Whether the ISR size equals min.insync.replicas.",
        |it| of_leader(it, |led| usize::from(led.in_sync == led.min_isr)),
    ),
    (
        "kafka_cluster_partition_underreplicated",
        "Whether the partition is under-replicated.",
        |it| of_leader(it, |led| usize::from(led.is_under_replicated())),
    ),
    ("kafka_cluster_partition_replicascount", "Replicas of the partition.", |it| {
        of_leader(it, |led| led.replicas)
    }),
    ("kafka_cluster_partition_insyncreplicascount", "Size of the ISR.", |it| {
        of_leader(it, |led| led.in_sync)
    }),
    (
        "kafka_cluster_partition_laststableoffsetlag",
        "High watermark minus last stable offset.",
        |it| it.high_watermark.0 - it.last_stable.0,
    ),
    ("kafka_log_log_size", "Bytes of the partition's segments.", |it| number(it.size_bytes)),
    ("kafka_log_log_logstartoffset", "Log start offset.", |it| it.log_start.0),
    ("kafka_log_log_logendoffset", "Log end offset.", |it| it.log_end.0),
    ("kafka_log_log_numlogsegments", "Segments of the partition.", |it| number(it.segments)),
];

/// As in Kafka, a follower reports 0.
fn of_leader(partition: &PartitionView, value: fn(LedView) -> usize) -> i64 {
    number(partition.led.map_or(0, value))
}

fn number(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use kelda_exposition::dialect::Dialects;
    use kelda_exposition::meters::Meters;
    use kelda_exposition::text::Text;
    use protocol_compat::ids::{Offset, PartitionIndex};

    use super::*;
    use crate::metrics::view::View;
    use crate::runtime::clock::monotonic;

    fn view(topics: &[(&str, i32)]) -> View {
        let partition = |topic: &str, index| PartitionView {
            topic: topic.into(),
            index: PartitionIndex(index),
            log_start: Offset(1),
            log_end: Offset(9),
            high_watermark: Offset(7),
            last_stable: Offset(2),
            size_bytes: 100,
            segments: 3,
            has_late_transaction: false,
            lag: 0,
            led: None,
        };
        let all = topics.iter().flat_map(|(topic, count)| (0..*count).map(|i| partition(topic, i)));
        View { partitions: all.collect(), ..View::default() }
    }

    #[test]
    fn streamed_columns_equal_their_translation_in_every_set_of_dialects() {
        let view = view(&[("a", 2), ("b", 1)]);
        let write = |dialects: Dialects| {
            let mut text = Text::default();
            dialects.write_columns(&mut text, &COLUMNS, &view.rows());
            text.finish()
        };
        let sorted = |page: String| {
            let mut families = Vec::from_iter(page.split("# HELP ").map(str::to_owned));
            families.sort_unstable();
            families
        };
        let names = ["jmx", "confluent", "strimzi", "reporter", "msk"];
        for set in 1..1 << names.len() {
            let chosen = names.into_iter().enumerate().filter(|(bit, _)| set >> bit & 1 == 1);
            let dialects = Dialects::of(chosen.map(|(_, name)| name));
            let jmx = write(Dialects::of(["jmx"].into_iter()));
            let translated = dialects.translate(jmx, &mut Meters::new(monotonic()), monotonic());
            assert_eq!(sorted(write(dialects)), sorted(translated), "{dialects:?}");
        }
    }

    #[test]
    fn the_limit_omits_whole_topics() {
        let view = view(&[("a", 2), ("b", 3), ("c", 1)]);
        for (limit, expected) in [(0, ""), (1, "c"), (4, "aac"), (5, "aabbb"), (6, "aabbbc")] {
            let rows = view.rows_within(limit);
            assert_eq!(rows.iter().map(|(_, it)| &*it.topic).collect::<String>(), expected);
        }
    }
}
