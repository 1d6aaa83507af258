//! The state of a link: each broker reports its leaders, and any broker can collect the reports.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::MetadataImage;
use controller::mirror::{self, Cause, Phase};
use futures_util::future::join_all;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::Request;
use kelda_client::mirror::{CopyState, PartitionStatus, Query};
use protocol_compat::ids::{BrokerId, Offset, PartitionIndex, TopicId};
use protocol_compat::system_topics::OFFSETS;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::log::LocalRetention;
use tokio::time::timeout;

use super::copier::Copier;
use super::halt::{Behind, Wait};
use super::link::{LinkTopics, LocalLink, Work};
use super::rules::cursor::Purpose;
use super::rules::expiry;
use super::rules::marks::Reports;
use super::source::LinkHealth;
use crate::core::Core;
use crate::net::nodes;
use crate::partition::{Partition, mirrored};
use crate::remote_log;
use crate::runtime::lock;

/// How long a refresh waits for the metadata that it names.
const METADATA_TIME: Duration = Duration::from_secs(1);
/// A feed that has had a response within this time is current.
const CURRENT_MS: i64 = 2_000;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BrokerReport {
    pub(crate) health: LinkHealth,
    /// The verification that all cores are running.
    pub(super) verification: Option<i64>,
    /// The source has selected partitions that do not exist here yet.
    pub(super) lacks_partitions: bool,
    /// After a refresh on the active controller's node, the offset of its last decision. Unlike the
    /// other nodes, it does not apply the NoOpRecords that follow.
    pub(super) decided_offset: Option<i64>,
    pub(crate) topics: BTreeMap<String, Vec<PartitionStatus>>,
}

/// The reports of the active brokers; `None` of one that did not respond.
pub(super) struct ClusterReport {
    pub(super) brokers: BTreeMap<BrokerId, Option<BrokerReport>>,
    pub(super) partitions: Reports,
}

impl ClusterReport {
    pub(super) fn responses(&self) -> impl Iterator<Item = &BrokerReport> {
        self.brokers.values().flatten()
    }

    /// Every local partition of a topic. One without a report is offline.
    pub(super) fn of_topic(
        &self,
        core: &Core,
        link: &LocalLink,
        (name, id): (&Arc<str>, TopicId),
    ) -> Vec<PartitionStatus> {
        let image = core.image();
        let is_promoted =
            link.topics(core).get(name).is_some_and(|(_, it)| it.phase == Phase::Promoted);
        let of_partition = |index| {
            let mut status =
                self.partitions.get(&(Arc::clone(name), index)).cloned().unwrap_or_default();
            status.partition = index;
            status.is_closing =
                is_promoted && mirror::note(&image, id, PartitionIndex(index)).is_closing;
            // A broker of an earlier release leaves this to the one that collects.
            let ahead = status.source_end.map(|end| end.saturating_sub(status.high_watermark));
            let is_back = matches!(status.state, CopyState::Returning | CopyState::Returned);
            let lag = ahead
                .map(|it| if is_back { it.saturating_neg() } else { it }.try_into().unwrap_or(0));
            status.lag = status.lag.or(lag);
            status
        };
        (0..)
            .take(image.topics().by_id(id).map_or(0, |it| it.partition_count()))
            .map(of_partition)
            .collect()
    }

    /// The returning topics whose records the source has, with their epochs, and what the others wait
    /// for. Topics end together, but none waits for one that has a problem.
    pub(super) fn returned(
        &self,
        core: &Core,
        link: &LocalLink,
        topics: &LinkTopics,
    ) -> (BTreeMap<Arc<str>, i32>, Option<Wait>) {
        let (image, mut ready, mut wait) = (core.image(), BTreeMap::new(), None);
        for (name, (id, topic)) in topics.iter().filter(|(_, (_, it))| it.phase == Phase::Returning)
        {
            let mut open = self.of_topic(core, link, (name, *id));
            open.retain(|it| it.state != CopyState::Returned);
            let has_leader = |index| {
                image
                    .topics()
                    .partition(*id, PartitionIndex(index))
                    .is_some_and(|it| it.leader.is_some())
            };
            let troubled = open.iter().find(|it| {
                it.problem.is_some() || it.awaited.is_some() || !has_leader(it.partition)
            });
            match (troubled, open.first()) {
                (Some(it), _) => {
                    let why = it
                        .problem
                        .clone()
                        .or_else(|| it.awaited.clone())
                        .map_or(Behind::State(it.state), Behind::Reported);
                    wait = Some(Wait::Partition((Arc::clone(name), it.partition), why));
                }
                (None, Some(it)) => {
                    return (
                        BTreeMap::new(),
                        Some(Wait::Partition(
                            (Arc::clone(name), it.partition),
                            Behind::WritingBack,
                        )),
                    );
                }
                (None, None) => drop(ready.insert(Arc::clone(name), topic.epoch)),
            }
        }
        (ready, wait)
    }
}

fn of_copier(core: &Core, link: &LocalLink, copier: &Copier, report: &mut PartitionStatus) {
    let (route, now_ms) = (copier.route.borrow(), core.wall_clock().0);
    let source_end = copier.source.get().map(|(_, end)| end);
    report.problem = copier.problem();
    report.awaited.clone_from(&copier.awaited.borrow());
    (report.source_start, report.source_end) =
        (copier.source.get().map(|it| it.0.0), source_end.map(|it| it.0));
    report.lag =
        source_end.map(|it| it.0.saturating_sub(report.high_watermark).try_into().unwrap_or(0));
    report.state = match &route.feed {
        _ if copier.is_stopped.get() => CopyState::Stopped,
        _ if link.definition().settings.paused => CopyState::Paused,
        _ if copier.purpose == Purpose::Resync => CopyState::Resyncing,
        Some(_) if copier.cursor.borrow().is_copying() => CopyState::Copying,
        _ if report.problem.is_some() || report.awaited.is_some() => CopyState::Waiting,
        _ => CopyState::Checking,
    };
    let mut complete_ms = copier.complete_ms.get();
    if let (CopyState::Copying, Some(feed)) = (report.state, &route.feed) {
        report.source_epoch = Some(route.epoch);
        if source_end <= Some(copier.position()) {
            complete_ms = complete_ms
                .max(Some(feed.heard_ms.get()))
                .map(|it| if now_ms - it < CURRENT_MS { now_ms } else { it });
        }
    }
    report.lag_ms = complete_ms.map(|it| now_ms.saturating_sub(it).try_into().unwrap_or(0));
}

/// The offsets of a copy that the topic's own retention would delete now, and whether any is overdue.
fn expiring(core: &Rc<Core>, partition: &Rc<Partition>) -> (u64, bool) {
    let (config, replica) = (&partition.topic.config().log, partition.replica.borrow());
    let (log, limits) = (replica.log(), partition.topic.suspended_retention.get());
    let Some(limits) = limits.filter(|_| config.cleanup_policy.delete) else { return (0, false) };
    let count = |limits| {
        let is_tiered = log.log_start_offset() < log.local_log_start_offset();
        let start = is_tiered.then(|| remote_log::expired_under(core, partition, limits)).flatten();
        let start = start.unwrap_or_default().max(log.log_start_offset());
        let later = || log.local_segments().filter(|it| it.0.end > start && it.1 > 0);
        let segments = later().map(|(_, size, newest)| (size, newest.0));
        let local = match start >= log.local_log_start_offset() {
            true => expiry::expired(limits, (segments, log.size_bytes()), core.wall_clock().0),
            false => 0,
        };
        let end = later().take(local).last().map_or(start, |it| it.0.end);
        u64::try_from(end.min(log.high_watermark()).0 - log.log_start_offset().0).unwrap_or(0)
    };
    let (all, segment) = (count(limits), (config.segment_ms, config.segment_bytes.into()));
    // No segment of the source can have a newer record than the whole log.
    let size = log.high_watermark().0 - log.log_start_offset().0;
    let is_whole = || {
        count(expiry::overdue(LocalRetention::new(limits.ms, None), (0, 0))) == size.unsigned_abs()
    };
    (all, all > 0 && (count(expiry::overdue(limits, segment)) > 0 || is_whole()))
}

fn of_partition(core: &Rc<Core>, link: &LocalLink, partition: &Rc<Partition>) -> PartitionStatus {
    let replica = partition.replica.borrow();
    let (log, topic) = (replica.log(), partition.topic.mirrored());
    // The records of an earlier cut stay if a failover has ended their resync.
    let is_noted = topic.as_ref().is_some_and(|it| it.phase == Phase::FailedOver)
        || partition.topic.is_resyncing(partition.index);
    let note = is_noted.then(|| mirror::note(&core.image(), partition.topic.id, partition.index));
    let cut_epoch = note.and_then(|it| it.cut_epoch).or_else(|| Some(topic.as_ref()?.cut?.0));
    let mut report = PartitionStatus::default();
    (report.partition, report.state) = (partition.index.0, CopyState::Writable);
    (report.leader_epoch, report.log_start) = (replica.leader_epoch().0, log.log_start_offset().0);
    (report.log_end, report.high_watermark) = (log.staged().0, log.high_watermark().0);
    report.last_stable = log.last_stable_offset().0;
    report.cut = cut_epoch.and_then(|it| mirrored::start_of_epoch(log, it)).map(|it| it.0);
    match link.work.borrow().get(&(partition.topic.id, partition.index)) {
        Some(Work::Copy(copier, verifier)) => {
            of_copier(core, link, copier, &mut report);
            (report.expiring, report.is_overdue) = expiring(core, partition);
            // A verification of a partition begins after its resync.
            let is_due = link.definition().verification.is_some() && !copier.is_stopped.get();
            if is_due && verifier.as_ref().is_none_or(|it| !it.cursor.borrow().is_copying()) {
                let from = verifier.as_ref().map_or(0, |it| it.position().0).max(report.log_start);
                report.unverified =
                    Some(report.high_watermark.saturating_sub(from).try_into().unwrap_or(0));
                report.problem = report.problem.take().or_else(|| verifier.as_ref()?.problem());
            }
        }
        Some(Work::WriteBack(work)) => {
            topic.iter().for_each(|it| work.report(it.phase, &mut report))
        }
        None if topic.is_some_and(|it| it.phase.is_copying() || it.phase.is_writing_back()) => {
            report.state = CopyState::Checking;
        }
        None => {
            report.has_transactions =
                report.cut.is_some_and(|cut| log.has_transaction_from(Offset(cut)));
        }
    }
    report
}

/// This broker's report, if it knows the link. See [`Query::Report`] for `refresh_at`.
pub(crate) async fn of_broker(
    core: &Rc<Core>,
    name: &str,
    refresh_at: Option<i64>,
) -> Option<BrokerReport> {
    let controller = &core.shared.controller;
    let decided_offset =
        (refresh_at.is_some() && controller.is_here()).then(|| controller.image().offset().0);
    if let Some(offset) = decided_offset.or(refresh_at) {
        let _ = timeout(METADATA_TIME, core.shared.wait_applied(offset)).await;
    }
    let link = core.mirrors.link(name)?;
    if refresh_at.is_some() {
        link.source.outdated.notify_one();
        link.source.refreshes.send_modify(|count| *count += 1);
    }
    let mut health = lock(&link.source.health).clone();
    health.is_reading_groups =
        link.definition().promotion.is_some_and(|it| health.census_promotion != Some(it.id));
    health.schemas = super::schemas::compared(core, &link);
    let lacks_partitions = health.differences().any(|it| it.cause == Cause::NotCreated);
    let verification = link.definition().verification;
    let mut report = BrokerReport {
        health,
        lacks_partitions,
        verification,
        decided_offset,
        topics: BTreeMap::new(),
    };
    let cores = core.shared.placement.cores().map(|id| (id, name.to_owned()));
    let parts = core.on_owners(cores, |core, name| {
        let link = core.mirrors.link(&name)?;
        let topics = link.topics(core);
        let topics = topics.values().filter_map(|(id, _)| core.partitions.topic_by_id(*id));
        let reports = topics.map(|topic| {
            (
                topic.name.to_string(),
                Vec::from_iter(topic.online().iter().map(|it| of_partition(core, &link, it))),
            )
        });
        Some((
            link.definition().verification,
            Vec::from_iter(reports.filter(|it| !it.1.is_empty())),
        ))
    });
    for part in parts.await {
        let (verification, topics) = part.unwrap_or_default();
        report.verification = report.verification.filter(|it| Some(*it) == verification);
        for (topic, partitions) in topics {
            report.topics.entry(topic).or_default().extend(partitions);
        }
    }
    Some(report)
}

/// The reports of all links, for metrics.
pub(crate) async fn of_all_links(core: &Rc<Core>) -> Vec<(String, BrokerReport)> {
    let (names, mut reports) =
        (Vec::from_iter(core.mirrors.0.borrow().keys().cloned()), Vec::new());
    for name in names {
        reports.extend(of_broker(core, &name, None).await.map(|report| (name, report)));
    }
    reports
}

pub(super) async fn ask<T: DeserializeOwned>(
    core: &Rc<Core>,
    broker: BrokerId,
    query: &Query,
) -> Option<T> {
    let response: DescribeClusterResponse =
        nodes::ask(core, broker, (DescribeClusterRequest::KEY, 1), &query.request()).await?;
    Query::result(&response)
}

pub(super) async fn collect(core: &Rc<Core>, link: &LocalLink) -> ClusterReport {
    collect_refreshing(core, link, None).await
}

/// Leaves out a leader that has been replaced, or that has not seen its topic's last change.
pub(super) async fn collect_refreshing(
    core: &Rc<Core>,
    link: &LocalLink,
    refresh_at: Option<i64>,
) -> ClusterReport {
    let ids = Vec::from_iter(core.image().brokers().filter(|it| it.is_active()).map(|it| it.id));
    let report = async |id: &BrokerId| match *id == core.shared.node_id() {
        true => of_broker(core, &link.name, refresh_at).await,
        false => ask(core, *id, &Query::Report { name: link.name.clone(), refresh_at }).await,
    };
    let responses = join_all(ids.iter().map(report)).await;
    let (mut brokers, mut partitions) =
        (BTreeMap::from_iter(ids.into_iter().zip(responses)), Reports::new());
    let (image, topics) = (core.image(), link.topics(core));
    for (name, reports) in
        brokers.values_mut().flatten().flat_map(|it| std::mem::take(&mut it.topics))
    {
        let Some((name, (id, _))) = topics.get_key_value(name.as_str()) else { continue };
        for report in reports {
            let current = image.topics().partition(*id, PartitionIndex(report.partition));
            if current.is_some_and(|it| it.leader_epoch.0 == report.leader_epoch) {
                partitions.insert((name.clone(), report.partition), report);
            }
        }
    }
    discard_partial_rounds(&image, &mut brokers);
    ClusterReport { brokers, partitions }
}

/// A round says nothing of the groups whose coordinator has changed since, or that have none.
fn discard_partial_rounds(
    image: &MetadataImage,
    brokers: &mut BTreeMap<BrokerId, Option<BrokerReport>>,
) {
    let Some(offsets) = image.topics().by_name(OFFSETS.name) else { return };
    for (id, report) in brokers {
        let Some(BrokerReport { health, .. }) = report else { continue };
        let Some(covered) = &health.round_shards else { continue };
        let mut due = offsets.partitions().filter(|(_, it)| it.leader.is_none_or(|it| it == *id));
        if due.any(|(index, _)| !covered.contains(&index.0)) {
            (health.round_ms, health.round_promotion) = (None, None);
        }
    }
}
