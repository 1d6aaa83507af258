//! Whether this broker does its work: the state of its replicas, and the progress of its cores
//! and disks. Heartbeats, `/readyz`, `/healthz` and `/metrics` read it without asking a core.

pub(crate) mod dead_letters;
mod disks;
pub(crate) mod failover;
pub(crate) mod laggards;
pub(crate) mod peers;
pub(crate) mod readiness;
pub(crate) mod rejoin;
pub(crate) mod replicas;
pub(crate) mod report;
pub(crate) mod stall;
pub(crate) mod tasks;
pub(crate) mod watchdog;

use kelda_client::admin::{Condition, Finding};
use kelda_client::clock::wall_clock;
use kelda_client::escape;
use kelda_config::topic::is_retention_paused;
use kelda_exposition::text::{Kind, Labels, Text};

use crate::core::shared::{BrokerState, Shared};
use crate::runtime::clock::monotonic;

/// The number of partitions that a health response names for each kind of problem.
const LISTED_MAX: usize = 20;

/// Describes the process that has registered with this broker's `node.id` after it, if one has.
/// The controller rejects this process until the session of that one ends.
fn displaced(shared: &Shared) -> Option<Finding> {
    let (image, id) = (shared.controller.image(), shared.node_id());
    let other = image.broker(id).filter(|it| {
        it.incarnation_id != shared.incarnation
            && it.epoch.0 > shared.broker_epoch()
            && shared.state.get() == BrokerState::Running
    })?;
    let at =
        other.endpoints.first().map(|it| format!(", at {}:{}", escape::line(&it.host), it.port));
    let details = format!("another process has taken over node.id {id}{}", at.unwrap_or_default());
    Some(readiness::cause(Condition::Displaced, &details))
}

/// Problems that do not stop the broker from serving its other partitions.
fn problems(shared: &Shared) -> Vec<Finding> {
    let failed = shared.directories.all().filter(|it| it.is_offline()).map(|it| it.path());
    let failed = failed.chain(shared.directories.unreadable().iter().map(AsRef::as_ref));
    let mut lines: Vec<_> = failed
        .map(|path| {
            Condition::LogDirOffline.finding(format!("log directory {} is offline", path.display()))
        })
        .collect();

    let (listed, offline) = shared.replicas.first_offline(LISTED_MAX);
    let lacks_space = |it: &replicas::Offline| it.cause == replicas::Cause::NoSpace;
    lines.extend(listed.iter().map(|it| {
        if lacks_space(it) {
            return Condition::DiskFull.finding(format!("replica {} waits for space", it.name));
        }
        offline_condition(&it.reason)
            .finding(format!("replica {} is offline: {}", it.name, it.reason))
    }));
    if offline > LISTED_MAX {
        let is_full = listed.iter().all(lacks_space);
        let condition = if is_full { Condition::DiskFull } else { Condition::ReplicaOffline };
        lines
            .push(condition.finding(format!("{} more replicas are offline", offline - LISTED_MAX)));
    }

    let image = shared.controller.image();
    let mut leaderless =
        image.topics().leaderless().filter(|(.., it)| it.replicas.contains(&shared.node_id()));
    for (topic, index, partition) in leaderless.by_ref().take(LISTED_MAX) {
        let topic = topic.name();
        let [elr, last_known] = [&partition.elr, &partition.last_known_elr]
            .map(|ids| ids.iter().map(|id| id.0).collect::<Vec<_>>());
        lines.push(Condition::NoPartitionLeader.finding(format!(
            "partition {topic}-{index} has no leader: ELR {elr:?}, last known ELR {last_known:?}"
        )));
    }
    match leaderless.count() {
        0 => {}
        more => lines.push(
            Condition::NoPartitionLeader.finding(format!("{more} more partitions have no leader")),
        ),
    }
    lines
}

/// A log's marker of damage stores only the text of the error, and two errors have their own fix.
fn offline_condition(reason: &str) -> Condition {
    let is_specific =
        |it: &Condition| matches!(it, Condition::OldCopy | Condition::HiddenFilesMissing);
    Condition::recognize(reason).filter(is_specific).unwrap_or(Condition::ReplicaOffline)
}

pub(crate) fn write_metrics(text: &mut Text, shared: &Shared) {
    tasks::write_metrics(text, shared.tasks);
    text.gauge(
        "kelda_stalled",
        "Whether a core or a log directory has stopped making progress.",
        u8::from(shared.progress.stall().is_some()),
    );
    text.gauge(
        "kelda_clock_error_seconds",
        "How far the wall clock is ahead of the time that the brokers agree on; 0 within 2 s.",
        shared.clock.error_ms(monotonic(), wall_clock()) as f64 / 1000.0,
    );
    text.gauge(
        "kelda_retention_paused",
        "Whether kelda.retention.paused suspends retention and compaction.",
        u8::from(is_retention_paused(&shared.config, shared.controller.image().configs())),
    );
    text.gauge(
        "kelda_damaged_replicas",
        "Replicas that are offline because their log is damaged.",
        shared.replicas.damaged_count(),
    );
    for (name, help, count) in [
        (
            "kelda_replica_repairs_total",
            "Damaged logs that were repaired from the leader.",
            shared.replicas.repair_count(),
        ),
        (
            "kelda_committed_truncations_total",
            "Truncations below the high watermark. The truncated records were set aside.",
            shared.directories.set_aside_count(),
        ),
    ] {
        text.family(name, Kind::Counter, help).sample(&Labels::new(&[]), count);
    }
}
