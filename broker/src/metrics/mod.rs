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

pub mod cleaner;
pub mod exporter;
pub(crate) mod history;
pub mod jmx;
pub mod lag;
pub mod own;
pub(crate) mod peers;
pub(crate) mod security;
pub mod view;

#[doc(hidden)]
pub use crate::runtime::stats::{counters, latency, quorum, recent};
#[doc(hidden)]
pub use kelda_exposition::{beans, dialect, meters, text};

use std::sync::Arc;
use std::time::{Duration, Instant};

use kelda_exposition::meters::Meters;
use kelda_exposition::text::Text;

use crate::core::shared::Shared;
use crate::runtime::clock::monotonic;

pub use crate::runtime::stats::counters::{Counters, Flow, Traffic};
pub use crate::runtime::stats::registry::Metrics;

/// How long a scrape waits for a core that does not run at all.
const BLOCKED_AFTER: Duration = Duration::from_millis(1_500);

/// The whole page.
pub async fn page(shared: &Arc<Shared>, meters: &mut Meters) -> Vec<u8> {
    let began = monotonic();
    let scrape = tokio::select! {
        scrape = view::scrape(shared) => Some(scrape),
        () = shared.progress.core_blocked(BLOCKED_AFTER) => None,
    };
    let mut text = match scrape {
        Some(scrape) => of_cores(shared, scrape, meters, began).await,
        // Sums over only some of the cores would look like counter resets.
        None => Text::default(),
    };
    crate::health::write_metrics(&mut text, shared);
    security::write(&mut text, &shared.security);
    peers::write(&mut text, &shared.security);
    shared.telemetry.write(&mut text, began);
    shared.metrics.scrape_seconds.observe((monotonic() - began).as_secs_f64());
    let mut page = text.finish().into_bytes();
    shared.metrics.write(&mut page);
    page
}

/// The families that need the state of every core.
async fn of_cores(
    shared: &Arc<Shared>,
    mut scrape: view::Scrape,
    meters: &mut Meters,
    began: Instant,
) -> Text {
    let dialects = shared.config.metrics_dialects;
    // Other brokers take over, and report, the partitions and groups of an isolated broker.
    let is_exported = dialects.exporter && !shared.is_cut_off();
    let lags = if is_exported { Some(lag::measure(shared, &mut scrape).await) } else { None };
    let mut rows = scrape.view.rows();
    let mut text = Text::default();
    if dialects.needs_jmx() {
        jmx::write(&mut text, shared, &scrape, &rows);
        text = text.map(|page| dialects.translate(page, meters, began));
    }
    rows.retain(|(_, partition)| partition.led.is_some());
    if let Some(lags) = lags {
        exporter::write(&mut text, shared, &scrape, &rows, &lags);
    }
    own::write(&mut text, shared, &scrape);
    text
}
