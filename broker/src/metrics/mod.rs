//! What the broker tells of itself: `GET /metrics`.
//!
//! ```text
//!   counters.rs, latency.rs, recent.rs   plain cells on each core, bumped where things happen; quorum.rs for its thread
//!        │ view.rs            each core tells what it owns, once a scrape
//!        ▼
//!   jmx/          Kafka's own metrics by the names that dashboards know      text.rs   the format
//!   dialect.rs    the same by other names (beans.rs: Kafka's own, meters.rs: rates)
//!   exporter.rs   kafka_exporter's names, lag in records and, by lag.rs, in seconds
//!   own.rs        kelda_*
//! ```

pub(crate) mod cleaner;
pub(crate) mod exporter;
mod group_lags;
pub(crate) mod history;
pub(crate) mod jmx;
pub(crate) mod lag;
mod mirrors;
pub(crate) mod own;
pub(crate) mod peers;
pub(crate) mod security;
mod tiered;
pub(crate) mod view;

use std::sync::Arc;
use std::time::{Duration, Instant};

use kelda_exposition::text::{Labels, Text};

use self::group_lags::GroupLags;
use crate::core::shared::Shared;
use crate::remote_log::stats::Stats;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::Task;

/// How long a scrape waits for a core that does not run at all.
const BLOCKED_AFTER: Duration = Duration::from_millis(1_500);

/// The memory of a partition in a scrape: its view, its labels and its high watermark.
const PARTITION_BYTES: usize = size_of::<view::PartitionView>() + 200;

/// What one scrape has collected. Writing it asks no core.
#[derive(Debug)]
pub(crate) struct Snapshot {
    began: Instant,
    /// `None` while a core is blocked: sums over only some cores would look like counter resets.
    cores: Option<Cores>,
}

#[derive(Debug)]
struct Cores {
    scrape: view::Scrape,
    /// The number of committed offsets.
    offsets: usize,
    /// `None` if the `exporter` dialect is omitted.
    lags: Option<GroupLags>,
    /// `None` without tiered storage.
    tiered: Option<Stats>,
    mirrors: mirrors::MirrorReports,
}

impl Snapshot {
    pub(crate) async fn take(shared: &Arc<Shared>) -> Self {
        Self { began: monotonic(), cores: Cores::ask(shared).await }
    }

    /// An estimate of the memory that the snapshot holds until it is written.
    pub(crate) fn size_bytes(&self) -> usize {
        self.cores.as_ref().map_or(0, |Cores { scrape, lags, .. }| {
            scrape.view.partitions.len() * PARTITION_BYTES
                + size_of_val(&*scrape.view.groups)
                + lags.as_ref().map_or(0, GroupLags::size_bytes)
        })
    }

    /// Writes the page. `text` may block, so families that are read under a lock are buffered.
    /// `translate` turns the `jmx` dialect into the configured dialects.
    pub(crate) fn write(
        &self,
        text: &mut Text,
        shared: &Shared,
        translate: impl FnOnce(String) -> String,
    ) {
        if let Some(cores) = &self.cores {
            cores.write(text, shared, translate);
        }
        let mut buffered = Text::default();
        crate::health::write_metrics(&mut buffered, shared);
        security::write(&mut buffered, &shared.security);
        peers::write(&mut buffered, &shared.security);
        shared.telemetry.write(&mut buffered, self.began);
        text.append(&buffered.finish());
        shared.metrics.scrape_seconds.observe((monotonic() - self.began).as_secs_f64());
        let mut registry = Vec::new();
        shared.metrics.write(&mut registry);
        text.append(&String::from_utf8_lossy(&registry));
    }
}

impl Cores {
    async fn ask(shared: &Arc<Shared>) -> Option<Self> {
        let (mut scrape, sources) = unless_blocked(shared, view::scrape_in_steps(shared)).await?;
        // Other brokers take over, and report, the partitions and groups of an isolated broker.
        let lags = if shared.config.metrics_dialects.exporter && !shared.is_cut_off() {
            Some(lag::measure(shared, &mut scrape, &sources, partitions_max(shared)).await?)
        } else {
            None
        };
        let tiered = unless_blocked(shared, tiered::collect(shared)).await?;
        Some(Self {
            scrape,
            offsets: sources.iter().map(|group| group.offsets).sum(),
            lags,
            tiered,
            mirrors: unless_blocked(shared, mirrors::collect(shared)).await?,
        })
    }

    fn write(&self, text: &mut Text, shared: &Shared, translate: impl FnOnce(String) -> String) {
        let (scrape, dialects) = (&self.scrape, shared.config.metrics_dialects);
        let mut rows = scrape.view.rows_within(partitions_max(shared));
        let omitted = [
            ("replica", scrape.view.partitions.len() - rows.len()),
            ("group", self.lags.as_ref().map_or(0, GroupLags::omitted)),
        ];
        if dialects.needs_jmx() {
            let mut buffered = Text::default();
            jmx::broker(&mut buffered, shared, scrape, self.offsets);
            self.tiered.iter().for_each(|stats| tiered::write_jmx(&mut buffered, stats));
            jmx::topics(if dialects.is_translated() { &mut buffered } else { text }, scrape);
            text.append(&translate(buffered.finish()));
            dialects.write_columns(text, &jmx::partitions::COLUMNS, &rows);
        }
        rows.retain(|(_, partition)| partition.led.is_some());
        if let Some(lags) = &self.lags {
            exporter::write_measured(text, shared, scrape, &rows, lags);
        }
        own::write(text, shared, scrape);
        mirrors::write(text, &self.mirrors);
        shared.schemas.iter().for_each(|registry| registry.write_metrics(text));
        self.tiered.iter().for_each(|stats| tiered::write_own(text, shared, stats));
        text.each(
            "kelda_metrics_omitted_partitions",
            "Partitions that have no series of their own because of kelda.metrics.partitions.max.",
            &omitted.map(|(kind, count)| (Labels::new(&[("kind", kind)]), count)),
            |count| *count,
        );
    }
}

fn partitions_max(shared: &Shared) -> usize {
    usize::try_from(shared.config.settings.int("kelda.metrics.partitions.max")).unwrap_or(0)
}

/// Waits for results from the cores, unless one of them does not run at all.
async fn unless_blocked<T>(shared: &Shared, results: impl Future<Output = T>) -> Option<T> {
    let mailbox_stalled = async {
        while !shared.tasks.stalled().contains_key(&Task::Mailbox) {
            tokio::time::sleep(BLOCKED_AFTER).await;
        }
    };
    tokio::select! {
        results = results => Some(results),
        () = shared.progress.core_blocked(BLOCKED_AFTER) => None,
        () = mailbox_stalled => None,
    }
}
