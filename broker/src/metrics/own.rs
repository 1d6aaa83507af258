//! What only Kelda has to tell, named `kelda_*`: fixed families in a registry of the prometheus crate, counted where the
//! events are few, and what the cores tell.

use prometheus::{
    Encoder, Gauge, GaugeVec, Histogram, HistogramOpts, IntCounter, IntCounterVec, Opts, Registry,
    TextEncoder,
};
use protocol_compat::api_table;
use storage::disk::probe::EngineReport;

use super::latency::BOUNDS_US;
use super::quorum::Quorum;
use super::text::{Kind, Labels, Text};
use super::view::Scrape;
use crate::core::shared::Shared;

/// The registry's families.
#[derive(Clone, Debug)]
pub struct Metrics {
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
    pub(crate) scrub: crate::scrubber::ScrubMetrics,
    engine: GaugeVec,
}

impl Metrics {
    /// All at 0, and what is known from the start.
    ///
    /// # Errors
    /// Two families of one name: a mistake in the program.
    pub fn new(cluster_id: &str, node_id: i32) -> prometheus::Result<Self> {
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
        let scrapes =
            HistogramOpts::new("kelda_scrape_duration_seconds", "How long a scrape took.")
                .buckets(vec![0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0]);
        let scrape_seconds = Histogram::with_opts(scrapes)?;
        registry.register(Box::new(scrape_seconds.clone()))?;
        let engine = GaugeVec::new(
            Opts::new("kelda_disk_engine_info", "The disk engine, and why it is not the ring."),
            &["engine", "reason", "file_system"],
        )?;
        registry.register(Box::new(engine.clone()))?;
        let info = Opts::new("kelda_build_info", "This program and what it serves.")
            .const_label("version", env!("CARGO_PKG_VERSION"))
            .const_label("cluster_id", cluster_id)
            .const_label("node_id", node_id.to_string());
        let info = Gauge::with_opts(info)?;
        info.set(1.0);
        registry.register(Box::new(info))?;
        #[cfg(target_os = "linux")]
        registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()))?;
        Ok(Self {
            accepted: counters("kelda_connections_accepted_total", "Connections.", "listener")?,
            delayed: counters(
                "kelda_connections_delayed_total",
                "Connections that waited for max.connections or max.connection.creation.rate.",
                "listener",
            )?,
            refused: counter(
                "kelda_connections_refused_total",
                "Connections closed because their address has max.connections.per.ip.",
            )?,
            throttled_connections: counter(
                "kelda_connections_throttled_total",
                "Connections closed because their address has a quota, connection_creation_rate.",
            )?,
            closed: counters("kelda_connections_closed_total", "Connections ended.", "reason")?,
            stalls: counter("kelda_core_stalls_total", "Turns that held a core up for 50 ms.")?,
            low_space_refusals: counter(
                "kelda_low_space_refusals_total",
                "Partitions in Produce requests refused because little space is left.",
            )?,
            directory_failures: counter(
                "kelda_log_directory_failures_total",
                "Log directories that failed.",
            )?,
            scrape_seconds,
            quorum: Quorum::default(),
            scrub: crate::scrubber::ScrubMetrics::new(&registry)?,
            engine,
            registry,
        })
    }

    /// Says which engine the cores have.
    pub fn set_engine(&self, report: &EngineReport) {
        let reason = report.refusal.as_ref().map_or_else(String::new, ToString::to_string);
        self.engine.with_label_values(&[report.engine, &reason, report.file_system]).set(1.0);
    }

    /// Writes the registry's families.
    pub fn write(&self, page: &mut Vec<u8>) {
        // Writing to memory; a family without samples is left out beforehand.
        let families = self.registry.gather();
        if let Err(error) = TextEncoder::new().encode(&families, page) {
            tracing::error!(%error, "metrics cannot be written");
        }
    }
}

/// What happened in groups; nothing of those in which nothing did.
fn groups(text: &mut Text, scrape: &Scrape) {
    let groups = &scrape.view.groups;
    let busy = || groups.iter().filter(|group| group.past.rebalances > 0);
    let mut family = text.family(
        "kelda_group_rebalances_total",
        Kind::Counter,
        "Rebalances of the group that came to an end.",
    );
    for group in busy() {
        family.sample(&Labels::new(&[("group", &group.id)]), group.past.rebalances);
    }
    let mut family = text.family(
        "kelda_group_rebalance_seconds_total",
        Kind::Counter,
        "How long they took together.",
    );
    for group in busy() {
        let seconds = group.past.rebalance_time.as_secs_f64();
        family.sample(&Labels::new(&[("group", &group.id)]), seconds);
    }
    let mut family = text.family(
        "kelda_group_lost_records_total",
        Kind::Counter,
        "Records that were removed before the group had committed them.",
    );
    for group in groups {
        for (topic, records) in &group.past.lost {
            family.sample(&Labels::new(&[("group", &group.id), ("topic", topic)]), records);
        }
    }
}

/// Writes what the cores tell.
pub fn write(text: &mut Text, shared: &Shared, scrape: &Scrape) {
    let view = &scrape.view;
    let directories = shared.directories.all().map(|directory| {
        let path = directory.path().display().to_string();
        (Labels::new(&[("logDirectory", &path)]), directory.space())
    });
    let directories: Vec<_> = directories.collect();
    text.each(
        "kelda_log_dir_usable_bytes",
        "Space that is left in the log directory.",
        &directories,
        |space| space.usable_bytes(),
    );
    text.each(
        "kelda_log_dir_low_space",
        "Whether producers are refused because little of it is left.",
        &directories,
        |space| u8::from(space.is_low()),
    );
    let mut family =
        text.family("kelda_core_idle_ratio", Kind::Gauge, "Part of the last seconds without work.");
    for (core, idle) in view.idle.iter().enumerate() {
        family.sample(&Labels::new(&[("core", &core.to_string())]), idle);
    }
    text.gauge(
        "kelda_produce_in_flight_bytes",
        "Bytes of Produce requests whose logs do not have them yet.",
        view.in_flight_bytes,
    );
    groups(text, scrape);
    let mut family = text.family(
        "kelda_request_duration_seconds",
        Kind::Histogram,
        "From a request's arrival to its answer.",
    );
    for (key, api) in &view.apis {
        let Some(row) = api_table::lookup(*key) else { continue };
        let mut below = 0;
        for (bound, count) in BOUNDS_US.iter().zip(api.total.counts) {
            below += count;
            let bound = (*bound as f64 / 1e6).to_string();
            let labels = Labels::new(&[("request", row.name), ("le", &bound)]);
            family.suffixed("_bucket", &labels, below);
        }
        let count = api.total.count();
        let labels = Labels::new(&[("request", row.name), ("le", "+Inf")]);
        family.suffixed("_bucket", &labels, count);
        let labels = Labels::new(&[("request", row.name)]);
        family.suffixed("_sum", &labels, api.total.sum_us as f64 / 1e6);
        family.suffixed("_count", &labels, count);
    }
}
