//! Collects the conditions of a broker, without asking a core.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;

use kelda_client::admin::{Condition, Finding};
use kelda_client::clock::wall_clock;
use kelda_config::topic::is_retention_paused;

use super::readiness::{Readiness, plain_cause};
use crate::core::shared::{BrokerState, Shared};
use crate::runtime::audit;
use crate::runtime::clock::monotonic;
use crate::security::Security;

/// As for the warning at startup and the alert.
const EXPIRY_WARNING_SECONDS: i64 = 14 * 24 * 3600;

pub(crate) fn of(shared: &Shared) -> Readiness {
    let cause = fatal(shared).or_else(|| shared.progress.stall());
    // The watchdog may be off, or may not have started yet.
    let cause =
        cause.or_else(|| super::tasks::outage(shared.tasks)).or_else(|| super::displaced(shared));
    let cause = cause.or_else(|| shared.is_stale().then(|| plain_cause(Condition::StaleMetadata)));
    let cause =
        cause.or_else(|| state_condition(shared.state.get(), shared.is_cut_off()).map(plain_cause));
    let image = cause.is_none().then(|| shared.controller.image());
    let dialers = [&*shared.security.to_controllers, &shared.security.to_brokers];
    let peers = super::peers::findings(&dialers, image.as_deref());
    // A starting broker has not yet asked for the leadership of its partitions.
    let problems = if shared.state.has_recovered() { super::problems(shared) } else { Vec::new() };
    let mut others = Vec::from_iter(super::disks::findings(shared).chain(problems));
    others.extend(super::tasks::findings(shared.tasks).chain(warnings(shared)));
    Readiness { node: Some(shared.node_id().0), cause, peers, others }
}

/// What fails `/livez`. A task that waits for a hung disk would also do so after a restart.
pub(crate) fn fatal(shared: &Shared) -> Option<Finding> {
    super::tasks::outage(shared.tasks).filter(|_| shared.progress.do_disks_respond())
}

fn state_condition(state: BrokerState, is_cut_off: bool) -> Option<Condition> {
    match state {
        BrokerState::Running => is_cut_off.then_some(Condition::CutOff),
        BrokerState::Recovery => Some(Condition::Recovering),
        BrokerState::PendingShutdown | BrokerState::ShuttingDown => Some(Condition::Stopping),
    }
}

pub(crate) fn set_aside_line(directory: &Path, bytes: u64) -> String {
    format!("log directory {} holds {bytes} bytes of set-aside data", directory.display())
}

/// What needs an operator, but fails no health check.
fn warnings(shared: &Shared) -> Vec<Finding> {
    let mut lines = Vec::new();
    let ahead_ms = shared.clock.error_ms(monotonic(), wall_clock());
    if ahead_ms != 0 {
        let (seconds, side) =
            (ahead_ms.unsigned_abs() / 1000, if ahead_ms > 0 { "ahead of" } else { "behind" });
        lines
            .push(Condition::WrongClock.finding(format!(
                "the wall clock is {seconds} s {side} that of the other brokers"
            )));
    }
    let mut set_aside = shared.directories.set_aside_usage();
    set_aside.retain(|_, usage| usage.entries > 0);
    // The count lasts until a restart, but there is nothing to do once the records are purged.
    if shared.directories.set_aside_count() > 0 && !set_aside.is_empty() {
        lines.push(Condition::CommittedTruncation.into());
    }
    lines.extend(
        set_aside.iter().map(|(path, usage)| {
            Condition::SetAsideData.finding(set_aside_line(path, usage.bytes))
        }),
    );
    if is_retention_paused(&shared.config, shared.controller.image().configs()) {
        lines.push(Condition::RetentionPaused.into());
    }
    if let count @ 1.. = shared.progress.uncleanable.load(Ordering::Relaxed) {
        lines.push(
            Condition::Uncleanable.finding(format!("partitions cannot be compacted: {count}")),
        );
    }
    if let hours @ 1.. = shared.progress.slow_scrub_hours.load(Ordering::Relaxed) {
        let text = format!("a pass of the scrubber takes {hours} hours, but its goal is 48");
        lines.push(Condition::ScrubTooSlow.finding(text));
    }
    lines.extend(super::disks::saturated(shared));
    lines.extend(shared.rejoin.warning());
    lines.extend(shared.dead_letters.findings());
    lines.extend(super::laggards::findings(shared));
    if shared.remote_storage.as_ref().is_some_and(|storage| storage.is_locked_out()) {
        lines.push(Condition::StoreLockedOut.into());
    }
    let image = shared.controller.image();
    if let Some(text) = shared.remote_storage.as_ref().and_then(|it| it.backup_shortfall(&image)) {
        lines.push(Condition::BackupBehind.finding(format!("the backup is behind: {text}")));
    }
    lines.extend(security_warnings(&shared.security));
    lines
}

pub(crate) fn security_warnings(security: &Security) -> impl Iterator<Item = Finding> {
    let failures = [
        security.is_failing().then_some(Condition::ReloadFailed),
        audit::is_failing().then_some(Condition::AuditLogFails),
    ];
    let expiring = expiring_certificates(security).into_iter();
    failures
        .into_iter()
        .flatten()
        .map(Finding::from)
        .chain(expiring.map(|it| Condition::CertificateExpires.finding(it)))
}

fn expiring_certificates(security: &Security) -> BTreeSet<String> {
    let (now, listeners) = (wall_clock().0 / 1000, security.listeners());
    let all = listeners.iter().filter_map(|it| it.tls()).flat_map(kelda_tls::Server::certificates);
    let expiring = all.filter(|it| it.not_after < now + EXPIRY_WARNING_SECONDS).map(|it| {
        let verb = if it.not_after < now { "expired" } else { "expires" };
        let date = jiff::Timestamp::from_second(it.not_after).unwrap_or_default();
        format!("certificate {:?} in the {} {verb} on {date}", it.subject, it.store.name())
    });
    expiring.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_broker_is_ready() {
        use BrokerState::{PendingShutdown, Recovery, Running, ShuttingDown};
        for state in [Recovery, Running, PendingShutdown, ShuttingDown] {
            assert_eq!(state_condition(state, false).is_none(), state == Running, "{state:?}");
        }
    }
}
