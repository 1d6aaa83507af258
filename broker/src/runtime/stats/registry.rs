//! The metrics that all cores share.

use prometheus::core::Collector;
use prometheus::{
    Encoder, Gauge, GaugeVec, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, Opts,
    Registry, TextEncoder,
};
use storage::disk::probe::EngineReport;
use storage::journal::JournalStats;

use super::quorum::Quorum;

/// The registry's families.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    /// Connections taken, by listener.
    pub accepted: IntCounterVec,
    /// Connections that had to wait for a limit, by listener.
    pub delayed: IntCounterVec,
    /// Connections closed by the limit of their address.
    pub refused: IntCounter,
    /// Connections closed because their address makes too many in a second.
    pub throttled_connections: IntCounter,
    /// Connections ended, by reason.
    pub closed: IntCounterVec,
    /// Turns of a core that took too long.
    pub stalls: IntCounter,
    /// Partitions in Produce requests refused because little space is left.
    pub low_space_refusals: IntCounter,
    /// Log directories that failed.
    pub directory_failures: IntCounter,
    /// How long it took to answer a scrape.
    pub scrape_seconds: Histogram,
    /// What the quorum thread does.
    pub quorum: Quorum,
    pub(crate) limit_rejections: IntCounterVec,
    pub(crate) scrub: ScrubMetrics,
    pub(crate) journal: JournalMetrics,
    pub(crate) direct_written_bytes: IntCounter,
    pub(crate) cold_read_bytes: IntCounter,
    pub(crate) checkpoint_stalls: IntCounter,
    engine: GaugeVec,
}

impl Metrics {
    pub(crate) fn register(&self, families: impl Collector + 'static) -> prometheus::Result<()> {
        self.registry.register(Box::new(families))
    }

    /// All at 0, and what is known from the start.
    ///
    /// # Errors
    /// Two families of one name: a mistake in the program.
    pub(crate) fn new(cluster_id: &str, node_id: i32) -> prometheus::Result<Self> {
        let registry = Registry::new();
        let counters = |name: &str, help: &str, label: &str| {
            let family = IntCounterVec::new(Opts::new(name, help), &[label])?;
            registry.register(Box::new(family.clone()))?;
            prometheus::Result::Ok(family)
        };
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(name, help)?;
            registry.register(Box::new(counter.clone()))?;
            prometheus::Result::Ok(counter)
        };
        let scrapes = HistogramOpts::new("kelda_scrape_duration_seconds", "Duration of scrapes.")
            .buckets(vec![0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0]);
        let scrape_seconds = Histogram::with_opts(scrapes)?;
        registry.register(Box::new(scrape_seconds.clone()))?;
        let engine = GaugeVec::new(
            Opts::new("kelda_disk_engine_info", "Disk engine, and why io_uring is not used."),
            &["engine", "reason", "file_system"],
        )?;
        registry.register(Box::new(engine.clone()))?;
        let journal_size =
            IntGauge::new("kelda_journal_size_bytes", "Disk space of the journals.")?;
        registry.register(Box::new(journal_size.clone()))?;
        let info = Opts::new("kelda_build_info", "Version, cluster id and node id.")
            .const_label("version", env!("CARGO_PKG_VERSION"))
            .const_label("cluster_id", cluster_id)
            .const_label("node_id", node_id.to_string());
        let info = Gauge::with_opts(info)?;
        info.set(1.0);
        registry.register(Box::new(info))?;
        #[cfg(target_os = "linux")]
        registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()))?;
        let limit_rejections = counters(
            "kelda_limit_rejections_total",
            "Rejections by a limit on transactional ids, groups, members, share sessions or the memory of a schema.",
            "limit",
        )?;
        // An alert on the increase needs the series before the first rejection.
        for limit in ["transactional_ids", "groups", "members", "share_sessions", "schema_memory"] {
            limit_rejections.with_label_values(&[limit]);
        }
        Ok(Self {
            limit_rejections,
            accepted: counters(
                "kelda_connections_accepted_total",
                "Accepted connections.",
                "listener",
            )?,
            delayed: counters(
                "kelda_connections_delayed_total",
                "Connections that waited for max.connections or max.connection.creation.rate.",
                "listener",
            )?,
            refused: counter(
                "kelda_connections_refused_total",
                "Connections rejected by max.connections.per.ip.",
            )?,
            throttled_connections: counter(
                "kelda_connections_throttled_total",
                "Connections rejected by a connection_creation_rate quota.",
            )?,
            closed: counters("kelda_connections_closed_total", "Closed connections.", "reason")?,
            stalls: counter("kelda_core_stalls_total", "Event loop iterations over 50 ms.")?,
            low_space_refusals: counter(
                "kelda_low_space_refusals_total",
                "Partitions in Produce requests rejected because of low disk space.",
            )?,
            directory_failures: counter(
                "kelda_log_directory_failures_total",
                "Log directories that failed.",
            )?,
            scrape_seconds,
            quorum: Quorum::default(),
            scrub: ScrubMetrics::new(&registry)?,
            direct_written_bytes: counter(
                "kelda_direct_written_bytes_total",
                "Bytes written to segments past the page cache.",
            )?,
            checkpoint_stalls: counter(
                "kelda_checkpoint_stalls_total",
                "Times that appends began to wait for checkpoints, to bound the scan after a crash.",
            )?,
            cold_read_bytes: counter(
                "kelda_cold_read_bytes_total",
                "Bytes of segments that the disk engine read for verification.",
            )?,
            journal: JournalMetrics {
                frames: counter("kelda_journal_writes_total", "Durable writes to the journals.")?,
                written: counter(
                    "kelda_journal_written_bytes_total",
                    "Bytes written to the journals.",
                )?,
                deferred: counter(
                    "kelda_journal_deferred_appends_total",
                    "Appends whose segment write was left for the next sync because of a backlog.",
                )?,
                bypassed: counter(
                    "kelda_journal_bypassed_bytes_total",
                    "Bytes of records that were made durable by a sync of their segment.",
                )?,
                segment_syncs: counter(
                    "kelda_journal_segment_syncs_total",
                    "Background syncs of segments that the journals requested.",
                )?,
                size: journal_size,
            },
            engine,
            registry,
        })
    }

    /// Says which engine the cores have.
    pub(crate) fn set_engine(&self, report: &EngineReport) {
        let reason = report.refusal.as_ref().map_or_else(String::new, ToString::to_string);
        self.engine.with_label_values(&[report.engine, &reason, report.file_system]).set(1.0);
    }

    /// Writes the registry's families.
    pub(crate) fn write(&self, page: &mut Vec<u8>) {
        // Writing to memory; a family without samples is left out beforehand.
        let families = self.registry.gather();
        if let Err(error) = TextEncoder::new().encode(&families, page) {
            tracing::error!(%error, "failed to encode metrics");
        }
    }
}

/// The `kelda_scrub_*` metrics.
#[derive(Clone, Debug)]
pub(crate) struct ScrubMetrics {
    pub(crate) bytes: IntCounter,
    pub(crate) passes: IntCounter,
    pub(crate) damaged: IntCounter,
    pub(crate) rebuilt: IntCounter,
    pub(crate) last_pass: IntGauge,
    pub(crate) pass_seconds: IntGauge,
}

impl ScrubMetrics {
    pub(crate) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(name, help)?;
            registry.register(Box::new(counter.clone())).map(|()| counter)
        };
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        Ok(Self {
            bytes: counter("kelda_scrub_bytes_total", "Bytes that the scrubber verified.")?,
            passes: counter("kelda_scrub_passes_total", "Completed scrub passes.")?,
            damaged: counter(
                "kelda_scrub_damaged_logs_total",
                "Logs that the scrubber found damaged.",
            )?,
            rebuilt: counter(
                "kelda_scrub_rebuilt_files_total",
                "Derived files that the scrubber rebuilt or removed.",
            )?,
            last_pass: gauge(
                "kelda_scrub_last_pass_timestamp_seconds",
                "When the last scrub pass ended; 0 before the first.",
            )?,
            pass_seconds: gauge(
                "kelda_scrub_estimated_pass_seconds",
                "How long a scrub pass takes at the recent rate; 0 while that is unknown.",
            )?,
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct JournalMetrics {
    frames: IntCounter,
    written: IntCounter,
    bypassed: IntCounter,
    deferred: IntCounter,
    segment_syncs: IntCounter,
    size: IntGauge,
}

impl JournalMetrics {
    pub(crate) fn add(&self, stats: JournalStats) {
        self.frames.inc_by(stats.frames);
        self.written.inc_by(stats.written_bytes);
        self.deferred.inc_by(stats.deferred_appends);
        self.segment_syncs.inc_by(stats.segment_syncs);
        self.bypassed.inc_by(stats.bypassed_bytes);
        self.size.add(stats.allocated_bytes.cast_signed());
    }
}
