//! Follows a node's backups by `kelda_backup_age_seconds`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::harness::{Cluster, http};

const LIMIT: Duration = Duration::from_secs(180);

/// Waits until a node has completed a backup that began after `time`.
///
/// The poll interval is fixed, because a growing one would let idle backups pass unnoticed.
pub(super) fn await_backup(
    cluster: &Cluster,
    id: i32,
    time: Instant,
    poll_interval: Duration,
) -> Result<()> {
    loop {
        // Taken before the scrape, so that a slow response cannot make a backup look newer.
        let waited = time.elapsed();
        let page = http::get(cluster.pages(id), "/metrics")?.body;
        let age = page.lines().find_map(|it| it.strip_prefix("kelda_backup_age_seconds "));
        let age: f64 = age.with_context(|| format!("node {id} reports no backup age"))?.parse()?;
        if age < waited.as_secs_f64() {
            return Ok(());
        }
        ensure!(waited < LIMIT, "the backup of node {id} is {age:.0} s old");
        sleep(poll_interval);
    }
}
