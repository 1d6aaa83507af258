//! Compares the replicas and the model with the objects in the store, and never with the brokers'
//! own metadata about those objects.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kelda_tiered::record::{Change, TOPIC};
use kelda_tiered::{Record, TopicIdPartition};
use protocol_compat::ids::{BrokerId, PartitionIndex};
use tokio::time::sleep;

use crate::sim::client::{Client, Outcome, ensure};
use crate::sim::cluster::Cluster;
use crate::sim::coverage::Case;
use crate::sim::model::{Fetched, LogModel, RETENTION_MS, Retention};
use crate::sim::node::Node;
use crate::sim::os::bucket::{BUCKET, Segment};
use crate::sim::workload::{RETAINED, Workload};

const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// A broker with a wrong clock reads the others' to within half a round trip of at most 2 s.
const REMOTE_CLOCK_ERROR_MS: i64 = 1000;

/// The offsets of one replica.
#[derive(Clone, Copy, Default, Debug)]
struct Offsets {
    start: i64,
    local_start: i64,
    active_segment: i64,
    end: i64,
}

fn offsets(node: &Node, log: &LogModel) -> Option<Offsets> {
    let process = node.process()?;
    let cores = process.cores.borrow();
    cores.iter().find_map(|core| {
        let topic = core.partitions.topic_by_name(&log.topic).filter(|it| it.id == log.topic_id)?;
        let place = topic.place(log.index);
        let replica = place.here()?.replica.borrow();
        let log = replica.log();
        (!log.is_cutting()).then(|| Offsets {
            start: log.log_start_offset().0,
            local_start: log.local_log_start_offset().0,
            active_segment: log.active_segment_offset().0,
            end: log.staged().0,
        })
    })
}

pub(super) fn leader(cluster: &Cluster, log: &LogModel) -> Option<BrokerId> {
    cluster.metadata.image().topics().partition(log.topic_id, log.index)?.leader
}

fn leader_offsets(cluster: &Cluster, log: &LogModel) -> Outcome<Offsets> {
    let offsets = leader(cluster, log).and_then(|id| offsets(cluster.node(id), log));
    Ok(offsets.ok_or_else(|| format!("{log} has no leader"))?)
}

fn with_segments<T>(log: &LogModel, read: impl FnOnce(Vec<&Segment>) -> T) -> T {
    let name = TopicIdPartition::new(Arc::clone(&log.topic), log.topic_id, log.index);
    BUCKET.with_borrow(|bucket| {
        read(bucket.segments.get(&name).into_iter().flat_map(BTreeMap::values).collect())
    })
}

/// The first record that the log must keep, and that no complete segment in the store holds.
fn first_not_remote(log: &LogModel, offsets: Range<i64>) -> Option<i64> {
    let remote: BTreeSet<_> = with_segments(log, |all| {
        all.iter().filter(|it| it.is_complete()).flat_map(|it| it.records.clone()).collect()
    });
    log.kept_records(offsets).into_iter().find(|it| !remote.contains(it)).map(|(offset, _)| offset)
}

/// How long a record must stay under time-based retention, given the nodes' clocks.
fn certain_retention_ms(cluster: &Cluster) -> i64 {
    let skews = || cluster.nodes.iter().map(|it| it.machine.wall_clock_skew_ms.get());
    if skews().filter(|skew| *skew > 0).count() > 1 {
        // A majority of wrong clocks decides what has expired.
        0
    } else if skews().any(|skew| skew != 0) {
        RETENTION_MS - REMOTE_CLOCK_ERROR_MS
    } else {
        RETENTION_MS
    }
}

/// Checks throughout a run that each replica has every record in one of its tiers.
pub(super) async fn watch(workload: Rc<Workload>) {
    let cluster = &workload.cluster;
    let (mut replicas, mut leaders) = (BTreeMap::new(), BTreeMap::new());
    loop {
        sleep(WATCH_INTERVAL).await;
        let (image, deletions) = (cluster.metadata.image(), BUCKET.with_borrow(|it| it.deletions));
        for log in workload.logs().iter().filter(|it| image.topics().by_id(it.topic_id).is_some()) {
            let (key, leader) = ((log.topic_id, log.index), leader(cluster, log));
            if let Some(old) = leaders.insert(key, leader).filter(|it| *it != leader).flatten() {
                let is_open = |it: &Segment| i32::from(it.node) == old.0 && !it.was_complete;
                if with_segments(log, |all| all.into_iter().any(is_open)) {
                    Case::LeaderChangeInUpload.count();
                }
            }
            if let Some(Retention::Ms(ms)) = log.retention.get() {
                log.retention.set(Some(Retention::Ms(ms.min(certain_retention_ms(cluster)))));
            }
            for node in &cluster.nodes {
                let Some(now) = offsets(node, log) else { continue };
                let (before, known) =
                    replicas.insert((key, node.id), (now, deletions)).unwrap_or((now, u64::MAX));
                if (before.start, before.local_start, known)
                    != (now.start, now.local_start, deletions)
                {
                    check_replica(log, node.id, before, now);
                }
            }
        }
    }
}

fn check_replica(log: &LogModel, node: BrokerId, before: Offsets, now: Offsets) {
    if let Some((offset, _)) = log.kept_records(0..now.start).first() {
        panic!("a committed record is lost: {log} on node {node} starts after {offset}: {now:?}");
    }
    if let Some(offset) = first_not_remote(log, now.start..now.local_start) {
        panic!("a record is in neither tier: {log} on node {node} at offset {offset}: {now:?}");
    }
    if log.retention.get().is_some() {
        log.kept_from.update(|offset| offset.max(now.start));
    }
    if now.local_start > now.start.max(before.end) {
        Case::FollowerRestart.count();
    } else if now.local_start > now.start.max(before.local_start) {
        Case::LocalDeletion.count();
    }
}

/// Each leader has uploaded its sealed segments, and retention has caught up.
pub(super) fn tiers_are_settled(workload: &Workload) -> Outcome {
    for log in workload.logs() {
        let now = leader_offsets(&workload.cluster, &log)?;
        let pending = first_not_remote(&log, now.start..now.active_segment);
        ensure!(pending.is_none(), "{log} does not upload offset {pending:?}: {now:?}");
        ensure!(!log.is_overdue(now.start), "{log} keeps expired records: {now:?}");
    }
    Ok(())
}

/// No object belongs to a deleted topic, lies below a log start, or is left of a replaced upload.
pub(super) fn deleted_objects_are_gone(workload: &Workload) -> Outcome {
    let image = workload.cluster.metadata.image();
    BUCKET.with_borrow(|bucket| {
        for (name, segments) in &bucket.segments {
            let now = match image.topics().by_id(name.topic_id) {
                Some(topic) => {
                    let log = LogModel::new(topic, name.partition, false);
                    Some(leader_offsets(&workload.cluster, &log)?)
                }
                None => None,
            };
            for (id, it) in segments.iter().filter(|(_, it)| !it.objects.is_empty()) {
                let now = now.ok_or_else(|| format!("{id} of the deleted {name}"))?;
                let limit = if it.is_complete() { now.start } else { now.active_segment };
                ensure!(
                    it.end > limit,
                    "{:?} of {id} in {name} end at {}: {now:?}",
                    it.objects,
                    it.end
                );
            }
        }
        Ok(())
    })
}

/// No object has a record below the log start.
pub(super) fn trimmed_records_are_gone(workload: &Workload) -> Outcome {
    for log in workload.logs().iter().filter(|it| it.retention.get().is_none()) {
        let start = leader_offsets(&workload.cluster, log)?.start;
        let first = with_segments(log, |all| {
            let stored = all.into_iter().filter(|it| it.is_complete());
            stored.filter_map(|it| Some(it.records.first()?.0)).min()
        });
        ensure!(first.is_none_or(|it| it >= start), "{log} starts at {start}, and has {first:?}");
    }
    Ok(())
}

/// A broker that replays the metadata from its log start finds each complete segment in the store.
pub(super) async fn metadata_lists_the_segments(cluster: &Rc<Cluster>) -> Outcome {
    let (image, index) = (cluster.metadata.image(), PartitionIndex(0));
    let topic = image.topics().by_name(TOPIC).expect("the metadata topic");
    let partition = topic.partition(index).expect("one partition");
    let leader = partition.leader.ok_or_else(|| format!("{TOPIC} has no leader"))?;
    let (mut client, mut end, mut added) =
        (Client::new(cluster), metadata_start(cluster), BTreeSet::new());
    loop {
        let part = client.fetch(leader, (topic.id(), index), partition.leader_epoch, end).await?;
        for value in part.records.iter().filter_map(|it| it.value.as_ref()) {
            if let Ok(Change::Add(segment)) = Record::decode(value).map(|it| it.change) {
                added.insert(segment.id);
            }
        }
        if std::mem::replace(&mut end, part.end) >= part.end {
            break;
        }
    }
    BUCKET.with_borrow(|bucket| {
        for (name, segments) in &bucket.segments {
            let lost = segments.iter().find(|(id, it)| it.is_complete() && !added.contains(*id));
            ensure!(lost.is_none(), "{TOPIC} lacks {:?} of {name}", lost.map(|it| it.0));
        }
        Ok(())
    })
}

/// Whether a Fetch from `offset` needs the store.
pub(in crate::sim) fn is_remote(node: &Node, log: &LogModel, offset: i64) -> bool {
    offsets(node, log).is_some_and(|now| (now.start..now.local_start).contains(&offset))
}

pub(in crate::sim) fn count_remote_fetch(fetched: &Fetched) {
    if !fetched.records.is_empty() {
        Case::RemoteFetch.count();
    }
    if fetched.records.iter().any(|record| record.is_aborted) {
        Case::AbortedRemoteFetch.count();
    }
}

pub(super) fn count_diverged(log: &LogModel, shared_end: i64) {
    with_segments(log, |all| {
        let diverged = all.iter().filter(|it| it.is_complete() && it.end > shared_end);
        diverged.for_each(|_| Case::DivergedSegment.count());
    });
}

/// The leader's log start of the only partition of the remote log metadata.
pub(in crate::sim) fn metadata_start(cluster: &Cluster) -> i64 {
    let image = cluster.metadata.image();
    let log = image.topics().by_name(TOPIC).map(|it| LogModel::new(it, PartitionIndex(0), false));
    log.and_then(|log| leader_offsets(cluster, &log).ok()).map_or(0, |now| now.start)
}

pub(super) fn count_deleted(cluster: &Cluster) {
    let image = cluster.metadata.image();
    if metadata_start(cluster) > 0 {
        Case::TrimmedMetadata.count();
    }
    BUCKET.with_borrow(|bucket| {
        for (name, segments) in &bucket.segments {
            let case = match image.topics().by_id(name.topic_id) {
                None => Case::DeletedTopicSegment,
                Some(_) if &*name.topic == RETAINED => Case::ExpiredSegment,
                Some(_) => continue,
            };
            let deleted = segments.values().filter(|it| it.was_complete && it.objects.is_empty());
            deleted.for_each(|_| case.count());
        }
    });
}
