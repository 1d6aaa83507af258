//! What this broker contributes to the diagnosis of `kelda cluster status`, `doctor` and `health`.
//!
//! The commands recognise each line by a phrase: see `kelda_client::admin::Problem::recognize`.

use std::collections::BTreeSet;
use std::path::Path;

use kelda_client::clock::wall_clock;
use kelda_config::topic::is_retention_paused;
use serde_json::json;

use crate::core::shared::Shared;
use crate::runtime::audit;
use crate::runtime::clock::monotonic;

/// As for the warning at startup and the alert.
const EXPIRY_WARNING_SECONDS: i64 = 14 * 24 * 3600;

/// The JSON of `/diagnosis` and of `kelda_client::report::HEALTH_TAG`.
pub(crate) fn encode(shared: &Shared) -> String {
    let stall = shared.progress.stall().map(|stall| format!("stalled: {stall}"));
    let cut_off = || "cut off: no controller or other broker is reachable".to_owned();
    let outage = stall.or_else(|| super::displaced(shared));
    let mut problems = Vec::from_iter(outage.or_else(|| shared.is_cut_off().then(cut_off)));
    problems.extend(super::problems(shared));
    json!({"node": shared.node_id().0, "problems": problems, "warnings": warnings(shared)})
        .to_string()
}

pub(crate) fn set_aside_line(directory: &Path, bytes: u64) -> String {
    format!("log directory {} holds {bytes} bytes of set-aside data", directory.display())
}

/// What needs an operator, but fails no health check.
fn warnings(shared: &Shared) -> Vec<String> {
    let dialers = [&*shared.security.to_controllers, &shared.security.to_brokers];
    let peers = super::peers::lines(&dialers, Some(&shared.controller.image()));
    let mut lines: Vec<_> = peers.lines().map(str::to_owned).collect();
    let ahead_ms = shared.clock.error_ms(monotonic(), wall_clock());
    if ahead_ms != 0 {
        let (seconds, side) =
            (ahead_ms.unsigned_abs() / 1000, if ahead_ms > 0 { "ahead of" } else { "behind" });
        lines.push(format!("the wall clock is {seconds} s {side} that of the other brokers"));
    }
    let mut set_aside = shared.directories.set_aside_usage();
    set_aside.retain(|_, usage| usage.entries > 0);
    // The count lasts until a restart, but there is nothing to do once the records are purged.
    if shared.directories.set_aside_count() > 0 && !set_aside.is_empty() {
        lines.push("a log was truncated below the high watermark".to_owned());
    }
    lines.extend(set_aside.iter().map(|(path, usage)| set_aside_line(path, usage.bytes)));
    if is_retention_paused(&shared.config, shared.controller.image().configs()) {
        lines.push("retention and compaction are paused".to_owned());
    }
    if shared.security.is_failing() {
        lines.push("the security configuration failed to reload".to_owned());
    }
    if audit::is_failing() {
        lines.push("the audit log cannot be written".to_owned());
    }
    if shared.remote_storage.as_ref().is_some_and(|storage| storage.is_locked_out()) {
        lines.push("the broker cannot write to the object store".to_owned());
    }
    lines.extend(expiring_certificates(shared));
    lines
}

fn expiring_certificates(shared: &Shared) -> BTreeSet<String> {
    let (now, listeners) = (wall_clock().0 / 1000, shared.security.listeners());
    let all = listeners.iter().filter_map(|it| it.tls()).flat_map(kelda_tls::Server::certificates);
    let expiring = all.filter(|it| it.not_after < now + EXPIRY_WARNING_SECONDS).map(|it| {
        let verb = if it.not_after < now { "expired" } else { "expires" };
        let date = jiff::Timestamp::from_second(it.not_after).unwrap_or_default();
        format!("certificate {:?} in the {} {verb} on {date}", it.subject, it.store.name())
    });
    expiring.collect()
}
