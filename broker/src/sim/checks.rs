//! Checks of the cluster's state. A violation of safety panics; a condition that may still come
//! true returns an error for [`eventually`] to retry.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use controller::image::{PartitionImage, TopicImage};
use protocol_compat::ids::{BrokerId, PartitionIndex};
use storage::disk::{DirEntry, FileSystem};
use storage::set_aside::{Entry, Reason};
use tokio::time::{Instant, sleep_until};
use tracing::Level;

use super::client::{Client, Outcome, ensure};
use super::cluster::Cluster;
use super::damage::METADATA_DIRECTORY;
use super::model::Fetched;
use super::node::Node;
use super::os::bucket::BUCKET;
use super::os::process::Process;
use super::workload::{CHURN, UNCLEAN, Workload};
use crate::log_dirs::Directory;
use crate::server::ServerError;

/// Longer than `replica.lag.time.max.ms` and the timeouts of requests between nodes.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(45);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn eventually(failure: &str, check: impl AsyncFnMut() -> Outcome) {
    within(RECOVERY_LIMIT, failure, check).await;
}

pub(super) async fn within(
    limit: Duration,
    failure: &str,
    mut check: impl AsyncFnMut() -> Outcome,
) {
    let deadline = Instant::now() + limit;
    while let Err(reason) = check().await {
        assert!(Instant::now() < deadline, "{failure}: {reason}");
        sleep_until(deadline.min(Instant::now() + CHECK_INTERVAL)).await;
    }
}

/// An injected fault must explain each error and each damage report that a node logs.
pub(super) fn log_line(process: &Process, level: Level, line: &str) {
    let mut emptied = process.machine.emptied.borrow_mut();
    let partition = line.split_once("removing the segments first partition=");
    emptied.extend(partition.map(|(_, name)| format!("/{name}/")));
    // A replica that returns after a crash finds the remains of its unfinished deletion.
    if line.contains("the segment is missing") && emptied.iter().any(|it| line.contains(it)) {
        process.machine.was_damaged.set(true);
    }
    let (exposure, was_damaged) = (&process.exposure, process.machine.was_damaged.get());
    let is_explained = if process.machine.conditions.may_refuse.is_held()
        || exposure.task_fault.get() && !line.contains("damaged")
        || BUCKET.with_borrow(|bucket| bucket.explains(line))
    {
        true
    } else if line.starts_with("rejected invalid batch from the leader") {
        // The damage is on the leader.
        true
    } else if line.starts_with("truncating below the high watermark") && line.contains(UNCLEAN) {
        // Only this topic has unclean elections without a loss of disks.
        true
    } else if line.contains("damaged") || line.contains("corrupt") {
        was_damaged
    } else if line.contains("is missing or offline") {
        // An earlier process may have been unable to create the replica.
        was_damaged
            || process.machine.had_disk_errors.get()
            || process.machine.capacity.get().is_some()
    } else if line.starts_with("broker stalled: the metadata log") {
        // Its writes are retried while descriptors or disk space are lacking.
        exposure.stall.get() || exposure.lacks_resources() || exposure.io_errors.get()
    } else if line.contains("stall") {
        exposure.stall.get()
    } else {
        let had_fault =
            exposure.io_errors.get() || exposure.lacks_resources() || exposure.stall.get();
        level == Level::WARN || was_damaged || had_fault
    };
    assert!(is_explained, "unexplained report on node {}: {line}", process.machine.id);
}

/// A process may exit after SIGTERM or a disk error, or if it lacks the descriptors to start.
/// A full disk explains no exit.
pub(super) fn exit(process: &Process, got_sigterm: bool, result: Result<(), ServerError>) {
    let could_not_start = process.exposure.shortage.get() && process.cores.borrow().is_empty();
    let is_explained = match result {
        Ok(()) => got_sigterm,
        // A fault has kept a log from opening or closing.
        Err(ServerError::Refused(ref reason)) if reason.contains("not clean") => {
            let (exposure, machine) = (&process.exposure, &process.machine);
            got_sigterm
                && (exposure.io_errors.get()
                    || exposure.lacks_resources()
                    || exposure.stall.get()
                    || machine.was_damaged.get()
                    || machine.restores_topic.get() && machine.unfinished_runs.get() > 1
                    || machine.conditions.may_refuse.is_held())
        }
        Err(_) if process.machine.conditions.may_refuse.is_held() => {
            process.machine.has_refused.set(true);
            true
        }
        Err(_) => process.exposure.io_errors.get() || could_not_start,
    };
    assert!(is_explained, "unexplained exit of node {}: {result:?}", process.machine.id);
}

/// Returns whether a log directory has failed, which only a disk error may cause.
pub(super) fn log_directories(process: &Process) -> bool {
    let has_failed = process.cores.borrow().first().is_some_and(|core| {
        let directories = &core.shared.directories;
        !directories.unreadable().is_empty() || directories.all().any(Directory::is_offline)
    });
    // A stop gives up the writes that still wait for space, and leaves them to the journal.
    let has_given_up = process.cores.borrow().first().is_some_and(|core| {
        let mut failures = core.shared.directories.all().filter_map(|it| it.log_dir.failure());
        core.shared.is_stopping() && failures.all(|it| it.is_disk_full())
    });
    let is_explained = !has_failed || has_given_up || process.exposure.io_errors.get();
    assert!(is_explained, "unexplained directory failure on node {}", process.machine.id);
    has_failed
}

pub(super) fn nodes_run(cluster: &Cluster, except: Option<BrokerId>) -> Outcome {
    let image = cluster.metadata.image();
    for node in cluster.nodes.iter().filter(|node| Some(node.id) != except) {
        let shared = node.running().ok_or_else(|| format!("node {} is not running", node.id))?;
        let broker = image.broker(node.id).filter(|it| it.incarnation_id == shared.incarnation);
        ensure!(broker.is_some_and(|it| it.is_active()), "node {} is fenced", node.id);
    }
    Ok(())
}

fn partitions(cluster: &Cluster) -> Vec<(Arc<TopicImage>, PartitionIndex, Arc<PartitionImage>)> {
    let mut all = Vec::new();
    for topic in cluster.metadata.image().topics().iter() {
        all.extend(
            topic.partitions().map(|(index, it)| (Arc::clone(topic), index, Arc::clone(it))),
        );
    }
    all
}

pub(super) fn describe(
    topic: &TopicImage,
    index: PartitionIndex,
    partition: &PartitionImage,
) -> String {
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect::<Vec<_>>();
    let directories = partition.directories.iter().map(|id| id.0.as_u128() as u16);
    format!(
        "{}-{index} leader={} epoch={} replicas={:?} isr={:?} elr={:?} last_elr={:?} dirs={:x?}",
        topic.name(),
        partition.leader.map_or(-1, |id| id.0),
        partition.leader_epoch,
        ids(&partition.replicas),
        ids(&partition.isr),
        ids(&partition.elr),
        ids(&partition.last_known_elr),
        directories.collect::<Vec<_>>(),
    )
}

fn all_partitions(cluster: &Cluster, check: impl Fn(&str, &PartitionImage) -> bool) -> Outcome {
    for (topic, index, partition) in partitions(cluster) {
        ensure!(check(topic.name(), &partition), "{}", describe(&topic, index, &partition));
    }
    Ok(())
}

pub(super) fn leads_nothing(cluster: &Cluster, node: BrokerId) -> Outcome {
    all_partitions(cluster, |_, partition| partition.leader != Some(node))
}

pub(super) fn partitions_have_leaders(cluster: &Cluster, absent: BrokerId) -> Outcome {
    // The absent node may be the only one that was ever in the ISR of a new topic.
    all_partitions(cluster, |topic, it| topic == CHURN || it.leader.is_some_and(|id| id != absent))
}

pub(super) fn replicas_are_in_sync(cluster: &Cluster) -> Outcome {
    all_partitions(cluster, |_, it| it.leader.is_some() && it.isr.len() == it.replicas.len())
}

/// Reads every replica to its end, and compares it with the model and the other replicas.
pub(super) async fn replicas_are_equal(workload: &Workload) -> Outcome {
    let logs = workload.logs();
    let mut client = Client::new(&workload.cluster);
    for (topic, index, partition) in partitions(&workload.cluster) {
        let name = format!("{}-{index}", topic.name());
        let log = logs.iter().find(|log| log.topic_id == topic.id() && log.index == index);
        let start = match log {
            Some(log) => log.kept_from.get(),
            None if &**topic.name() == kelda_tiered::record::TOPIC => {
                super::tiered::checks::metadata_start(&workload.cluster)
            }
            None => 0,
        };
        let mut copies = Vec::new();
        for replica in &partition.replicas {
            let mut copy = Fetched { end: start, ..Fetched::default() };
            loop {
                let part = client
                    .fetch(*replica, (topic.id(), index), partition.leader_epoch, copy.end)
                    .await;
                let part = part.map_err(|error| format!("{name} on node {replica}: {error}"))?;
                if let Some(log) = log {
                    log.check_fetch(*replica, copy.end, &part);
                }
                let has_advanced = part.end > copy.end;
                copy = Fetched { records: [copy.records, part.records].concat(), ..part };
                if copy.end >= copy.high_watermark {
                    break;
                }
                ensure!(has_advanced, "{name} on node {replica} is not readable at {}", copy.end);
            }
            if let Some(log) = log {
                log.check_replica(*replica, &copy)?;
            }
            // Replicas compact independently, so only the last record of each key must match.
            let is_compacted = log.is_none_or(|log| log.is_compacted);
            let records = copy.records.into_iter().filter(|it| !(is_compacted && it.is_aborted));
            let records =
                records.map(|it| ((it.key.clone(), (!is_compacted).then_some(it.offset)), it));
            let mut records: BTreeMap<_, _> = records.collect();
            records.retain(|_, it| it.value.is_some());
            copies.push((copy.end, records));
        }
        ensure!(copies.windows(2).all(|pair| pair[0] == pair[1]), "the replicas of {name} differ");
    }
    Ok(())
}

fn list(node: &Node, dir: &Path) -> Vec<DirEntry> {
    node.machine.disk.borrow().list(dir).expect("a readable directory")
}

/// A crash can leave uncommitted records, records behind a gap, or half of a deletion, and no proof
/// that they are obsolete.
fn is_kept_after_crash(node: &Node, dir: &Path, name: &str) -> bool {
    use Reason::{
        Duplicate, JournalConflict, LeaderLacksRecords, Replaced, Truncated, UnfinishedMove,
        Unreplayed,
    };
    let entry = Entry::read(&*node.machine.disk.borrow(), dir, name.to_owned());
    let reason = entry.expect("a readable directory").map(|entry| entry.reason);
    let has_crashed = node.machine.unfinished_runs.get() > 1 || node.machine.had_disk_errors.get();
    // A leader that shuts down cleanly can have uncommitted records too.
    reason == Some(LeaderLacksRecords)
        || has_crashed
            && matches!(
                reason,
                Some(
                    Duplicate
                        | Replaced
                        | Truncated
                        | Unreplayed
                        | JournalConflict
                        | UnfinishedMove
                )
            )
}

/// Each node holds one directory for each of its replicas, and no segment below the log start.
pub(super) fn deleted_data_is_gone(workload: &Workload) -> Outcome {
    let (cluster, logs) = (&workload.cluster, workload.logs());
    for node in &cluster.nodes {
        let mut expected = BTreeMap::new();
        for (topic, index, partition) in partitions(cluster) {
            let log = logs.iter().find(|log| log.topic_id == topic.id() && log.index == index);
            if partition.replicas.contains(&node.id) {
                let start = log.map_or(0, |log| log.deleted_below.get());
                expected.insert(format!("{}-{index}", topic.name()), start);
            }
        }
        // A node keeps data that it has set aside, and data whose deletion a snapshot has hidden.
        let may_have_strays = cluster.takes_snapshots || node.machine.was_damaged.get();
        for dir in &node.log_dirs {
            for DirEntry { name, .. } in list(node, dir).into_iter().filter(|entry| entry.is_dir) {
                let is_stray = name.ends_with("-stray");
                if name == METADATA_DIRECTORY
                    || is_stray && (may_have_strays || is_kept_after_crash(node, dir, &name))
                {
                    continue;
                }
                let path = dir.join(&name);
                let found = format!("node {} has {}", node.id, path.display());
                let files = list(node, &path);
                // A crash can leave a new directory without a segment, which a node ignores.
                if !files.iter().any(|it| it.name.ends_with(".log")) {
                    continue;
                }
                let start = expected.remove(&name).ok_or_else(|| found.clone())?;
                let mut bases =
                    files.iter().filter_map(|it| it.name.strip_suffix(".log")?.parse::<i64>().ok());
                ensure!(
                    bases.nth(1).is_none_or(|base| base > start),
                    "{found} below offset {start}"
                );
                ensure!(
                    !files.iter().any(|it| it.name.ends_with(".log.deleted")),
                    "{found}/*.log.deleted"
                );
            }
        }
    }
    Ok(())
}
