//! The metrics of tiered storage. A broker without it has none of them.

use kelda_exposition::text::{Kind, Labels, Text};
use kelda_objects::RequestStats;

use super::view::ask_cores;
use crate::core::shared::Shared;
use crate::remote_log::replicas;
use crate::remote_log::stats::{Count, Stats, TopicStats};

const COUNTERS: [(Count, &str, &str); 10] = [
    (Count::CopyRequests, "remotecopyrequests", "Attempts to upload a segment."),
    (Count::CopyErrors, "remotecopyerrors", "Failed attempts to upload a segment."),
    (Count::CopyBytes, "remotecopybytes", "Bytes of uploaded segments."),
    (Count::FetchRequests, "remotefetchrequests", "Reads of remote segments."),
    (Count::FetchErrors, "remotefetcherrors", "Failed reads of remote segments."),
    (Count::FetchBytes, "remotefetchbytes", "Bytes of batches read from remote segments."),
    (Count::DeleteRequests, "remotedeleterequests", "Attempts to delete a remote segment."),
    (Count::DeleteErrors, "remotedeleteerrors", "Failed attempts to delete a remote segment."),
    (
        Count::RebuildRequests,
        "buildremotelogauxstaterequests",
        "Attempts to restart a follower after its remote segments.",
    ),
    (
        Count::RebuildErrors,
        "buildremotelogauxstateerrors",
        "Failed attempts to restart a follower after its remote segments.",
    ),
];

type Gauge = (&'static str, &'static str, fn(&TopicStats) -> u64);

const GAUGES: [Gauge; 6] = [
    ("remotecopylagbytes", "Bytes of sealed segments to upload.", |it| it.copy_lag.bytes),
    ("remotecopylagsegments", "Sealed segments to upload.", |it| it.copy_lag.segments),
    ("remotedeletelagbytes", "Bytes of remote segments to delete.", |it| it.delete_lag.bytes),
    ("remotedeletelagsegments", "Remote segments to delete.", |it| it.delete_lag.segments),
    ("remotelogsizebytes", "Bytes in remote storage.", |it| it.remote.bytes),
    ("remotelogmetadatacount", "Segments in remote storage.", |it| it.remote.segments),
];

type RequestCounter = (&'static str, &'static str, fn(&RequestStats) -> u64);

const REQUEST_COUNTERS: [RequestCounter; 3] = [
    ("kelda_remote_storage_requests_total", "Requests to the object store.", |it| it.requests),
    ("kelda_remote_storage_errors_total", "Failed requests to the object store.", |it| it.errors),
    ("kelda_remote_storage_bytes_total", "Bytes to and from the object store.", |it| it.bytes),
];

/// `None` without tiered storage.
pub(super) async fn collect(shared: &Shared) -> Option<Stats> {
    shared.remote_storage.as_ref()?;
    let cores = Vec::from_iter(shared.placement.cores().map(|id| (id, ())));
    let parts = ask_cores(shared, cores, |core, ()| async move { replicas::stats(&core).await });
    let mut stats = Stats::default();
    parts.await.iter().for_each(|part| stats.add(part));
    Some(stats)
}

fn topics(stats: &Stats) -> Vec<(Labels, &TopicStats)> {
    stats.topics.iter().map(|(topic, it)| (Labels::new(&[("topic", topic)]), it)).collect()
}

/// Kafka's families, with a total and a series for each tiered topic.
pub(super) fn write_jmx(text: &mut Text, stats: &Stats) {
    let mut rows = topics(stats);
    rows.insert(0, (Labels::default(), &stats.total));
    for (count, name, help) in COUNTERS {
        let name = format!("kafka_server_brokertopicmetrics_{name}_total");
        let mut family = text.family(&name, Kind::Counter, help);
        rows.iter().for_each(|(labels, it)| family.sample(labels, it.counts[count as usize]));
    }
    for (name, help, value) in GAUGES {
        text.each(&format!("kafka_server_brokertopicmetrics_{name}"), help, &rows, |it| value(it));
    }
}

pub(super) fn write_own(text: &mut Text, shared: &Shared, stats: &Stats) {
    let Some(storage) = &shared.remote_storage else { return };
    crate::remote_log::backup::write_metrics(text, storage, &shared.controller.image());
    let topics = topics(stats);
    text.each(
        "kelda_remote_upload_lag_bytes",
        "Bytes that are not in remote storage, including the active segments.",
        &topics,
        |it| it.pending_bytes,
    );
    text.each(
        "kelda_remote_upload_lag_seconds",
        "Age of the oldest record that is not in remote storage.",
        &topics,
        |it| it.pending_age_ms as f64 / 1e3,
    );
    let requests = storage.store().requests();
    for (name, help, value) in REQUEST_COUNTERS {
        let mut family = text.family(name, Kind::Counter, help);
        for stats in &requests {
            family.sample(&Labels::new(&[("kind", stats.kind)]), value(stats));
        }
    }
    let cache = storage.cache().stats();
    let mut family =
        text.family("kelda_remote_cache_reads_total", Kind::Counter, "Reads of cached parts.");
    for (result, count) in
        [("memory", cache.memory_hits), ("disk", cache.disk_hits), ("miss", cache.misses)]
    {
        family.sample(&Labels::new(&[("result", result)]), count);
    }
    text.counter(
        "kelda_remote_cache_downloaded_bytes_total",
        "Bytes that the cache downloaded, including read-ahead.",
        cache.downloaded_bytes,
    );
    text.counter(
        "kelda_remote_cache_disk_errors_total",
        "Failed reads and writes of the cache's file.",
        cache.disk_errors,
    );
    let sizes = [("memory", cache.memory_bytes), ("disk", cache.disk_bytes)];
    let sizes = sizes.map(|(place, bytes)| (Labels::new(&[("place", place)]), bytes));
    text.each("kelda_remote_cache_size_bytes", "Bytes in the cache.", &sizes, |bytes| *bytes);
}
