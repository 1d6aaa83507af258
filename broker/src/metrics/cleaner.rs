//! Kafka's metrics of its log cleaner, by the names that jmx_exporter gives them.

use kelda_exposition::text::{Labels, Text};

use crate::core::shared::Shared;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::Task;

/// Writes all of them.
pub(crate) fn write(text: &mut Text, shared: &Shared) {
    let view = shared.cleaner.view();
    let percent = |part: f64| (part * 100.0) as i64;
    let name = |suffix: &str| format!("kafka_log_logcleaner_{suffix}");
    text.gauge(
        &name("max_buffer_utilization_percent"),
        "Utilization of the deduplication buffer in the last compaction.",
        percent(view.buffer_utilization),
    );
    text.gauge(
        &name("cleaner_recopy_percent"),
        "Bytes written by the last compaction, in percent of bytes read.",
        percent(view.recopied),
    );
    text.gauge(
        &name("max_clean_time_secs"),
        "Duration of the last compaction.",
        view.took.as_secs(),
    );
    text.gauge(
        &name("max_compaction_delay_secs"),
        "Longest wait for compaction beyond max.compaction.lag.ms.",
        view.delay_ms / 1000,
    );
    let stalled = shared.tasks.stalled();
    let dead = [Task::Cleaner, Task::Compaction].iter().filter_map(|task| stalled.get(task));
    text.gauge(
        &name("deadthreadcount"),
        "Stalled tasks of the cleaner.",
        dead.map(|stall| stall.count).sum::<usize>(),
    );
    let name = |suffix: &str| format!("kafka_log_logcleanermanager_{suffix}");
    text.gauge(
        &name("max_dirty_percent"),
        "Dirty ratio of the dirtiest log, in percent.",
        percent(view.dirty_ratio),
    );
    let now = monotonic();
    let since = view.looked.map_or(0, |looked| now.saturating_duration_since(looked).as_millis());
    text.gauge(
        &name("time_since_last_run_ms"),
        "Time since the cleaner last checked for dirty logs.",
        since,
    );
    let directories: Vec<_> = shared
        .directories
        .all()
        .map(|directory| {
            let path = directory.path().display().to_string();
            let uncleanable = view.uncleanable.get(&directory.id()).copied().unwrap_or_default();
            (Labels::new(&[("logDirectory", &path)]), uncleanable)
        })
        .collect();
    text.each(
        &name("uncleanable_partitions_count"),
        "Partitions that cannot be compacted.",
        &directories,
        |(count, _)| *count,
    );
    text.each(
        &name("uncleanable_bytes"),
        "Dirty bytes in partitions that cannot be compacted.",
        &directories,
        |(_, bytes)| *bytes,
    );
}
