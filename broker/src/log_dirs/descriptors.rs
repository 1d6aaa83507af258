//! Sizes the cache of open segment files from the limit on descriptors, and exports its metrics.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use prometheus::{IntCounter, IntGauge};
use storage::disk::{FileSystem, OpenFiles};

use crate::core::Core;
use crate::runtime::file_limit::FileLimit;
use crate::runtime::stats::registry::Metrics;

/// The share of the descriptors that segment files get.
pub(crate) struct Descriptors {
    cache: Arc<OpenFiles>,
    /// The limit of the process when it started.
    limit: FileLimit,
    open: IntGauge,
    capacity: IntGauge,
    misses: IntCounter,
    evictions: IntCounter,
}

impl Descriptors {
    /// Bounds the cache of a file system that has one. Call before any log is opened.
    pub(crate) fn new(
        fs: &dyn FileSystem,
        limit: FileLimit,
        metrics: &Metrics,
    ) -> prometheus::Result<Option<Self>> {
        let Some(cache) = fs.open_files().cloned() else { return Ok(None) };
        cache.set_capacity(limit.cache_capacity(0, 0));
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            metrics.register(gauge.clone()).map(|()| gauge)
        };
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(name, help)?;
            metrics.register(counter.clone()).map(|()| counter)
        };
        Ok(Some(Self {
            cache,
            limit,
            open: gauge("kelda_file_cache_open_files", "Open segment and index files.")?,
            capacity: gauge("kelda_file_cache_capacity_files", "Capacity of the file cache.")?,
            misses: counter("kelda_file_cache_misses_total", "Files that the cache opened.")?,
            evictions: counter("kelda_file_cache_evictions_total", "Files closed to make room.")?,
        }))
    }

    /// Follows the number of connections until the broker stops.
    pub(crate) async fn run(self: Rc<Self>, core: Rc<Core>) {
        let signed = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        while !core.shared.is_stopping() {
            let cache = Arc::clone(&self.cache);
            let others = core.image().brokers().count().saturating_sub(1);
            cache.set_capacity(self.limit.cache_capacity(core.shared.connections.open(), others));
            self.open.set(signed(cache.open()));
            self.capacity.set(signed(cache.capacity()));
            self.misses.inc_by(cache.misses() - self.misses.get());
            self.evictions.inc_by(cache.evictions() - self.evictions.get());
            if cache.open() > cache.capacity() {
                let _ = core.shared.pool.call_long(move || cache.trim()).await;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
