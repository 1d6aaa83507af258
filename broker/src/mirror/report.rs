//! The state of a link: each broker reports its leaders, and any broker can collect the reports.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use controller::mirror::{self, Phase};
use futures_util::future::join_all;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::Request;
use kelda_client::report::MIRROR_TAG;
use protocol_compat::ids::BrokerId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::copier::Copier;
use super::link::{LinkTopics, LocalLink, Work};
use super::rules::cursor::Purpose;
use super::rules::marks::{CopyState, Named, PartitionReport, Reports};
use super::source::LinkHealth;
use super::topics::{self, first_missing};
use crate::core::Core;
use crate::net::nodes;
use crate::partition::{Partition, mirrored};
use crate::runtime::lock;

/// A feed that has had a response within this time is current.
const CURRENT_MS: i64 = 2_000;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BrokerReport {
    pub(crate) health: LinkHealth,
    /// The verification that all cores are running.
    pub(super) verification: Option<i64>,
    /// The source has selected partitions that do not exist here yet.
    lacks_partitions: bool,
    pub(crate) topics: BTreeMap<String, Vec<PartitionReport>>,
}

/// The reports of the active brokers; `None` of one that did not respond.
pub(super) struct ClusterReport {
    pub(super) brokers: BTreeMap<BrokerId, Option<BrokerReport>>,
    partitions: Reports,
}

impl ClusterReport {
    pub(super) fn responses(&self) -> impl Iterator<Item = &BrokerReport> {
        self.brokers.values().flatten()
    }

    pub(super) fn partitions(&self) -> Reports {
        self.partitions.clone()
    }

    /// Every local partition of the topics in some phases, with its leader's report.
    pub(super) fn each<'a>(
        &'a self,
        core: &Core,
        topics: &'a LinkTopics,
        is_included: impl Fn(Phase) -> bool + 'a,
    ) -> impl Iterator<Item = (Named, Option<&'a PartitionReport>)> {
        let image = core.image();
        let included = topics.iter().filter(move |(_, (_, it))| is_included(it.phase));
        included.flat_map(move |(name, (id, _))| {
            let count = image.topics().by_id(*id).map_or(0, |it| it.partition_count());
            let names = (0..).take(count).map(|index| (name.clone(), index));
            names.map(|name| (name.clone(), self.partitions.get(&name)))
        })
    }

    /// The epoch of the final step of a return, once the source has all of its records.
    pub(super) fn returned_epoch(&self, core: &Core, topics: &LinkTopics) -> Result<i32, String> {
        for ((name, index), report) in self.each(core, topics, |phase| phase == Phase::Returning) {
            let problem = match report {
                Some(it) if it.state == CopyState::Returned => continue,
                Some(it) => it.problem.as_deref().unwrap_or("its records are being written back"),
                None => "it has no leader",
            };
            return Err(format!("{name}-{index}: {problem}"));
        }
        let returning = topics.values().filter(|(_, it)| it.phase == Phase::Returning);
        Ok(returning.map(|(_, it)| it.epoch).max().unwrap_or(0))
    }
}

fn of_copier(core: &Core, link: &LocalLink, copier: &Copier, report: &mut PartitionReport) {
    let (route, now_ms) = (copier.route.borrow(), core.wall_clock().0);
    let source_end = copier.source.get().map(|(_, end)| end);
    report.problem.clone_from(&copier.problem.borrow());
    report.source_end = source_end.map(|it| it.0);
    report.state = match &route.feed {
        _ if copier.is_stopped.get() => CopyState::Stopped,
        _ if link.definition().settings.paused => CopyState::Paused,
        _ if copier.purpose == Purpose::Resync => CopyState::Resyncing,
        Some(_) if copier.cursor.borrow().is_copying() => CopyState::Copying,
        _ if report.problem.is_some() => CopyState::Waiting,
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
    report.lag_ms = complete_ms.map(|it| (now_ms - it).max(0));
}

fn of_partition(core: &Core, link: &LocalLink, partition: &Partition) -> PartitionReport {
    let replica = partition.replica.borrow();
    let (log, topic) = (replica.log(), partition.topic.mirrored());
    // The records of an earlier cut stay if a failover has ended their resync.
    let is_noted = topic.as_ref().is_some_and(|it| it.phase == Phase::FailedOver)
        || partition.topic.is_resyncing(partition.index);
    let note = is_noted.then(|| mirror::note(&core.image(), partition.topic.id, partition.index));
    let cut_epoch = note.and_then(|it| it.cut_epoch).or_else(|| Some(topic?.cut?.0));
    let mut report = PartitionReport {
        partition: partition.index.0,
        state: CopyState::Writable,
        leader_epoch: replica.leader_epoch().0,
        log_end: log.staged().0,
        high_watermark: log.high_watermark().0,
        last_stable: log.last_stable_offset().0,
        cut: cut_epoch.and_then(|it| mirrored::start_of_epoch(log, it)).map(|it| it.0),
        ..PartitionReport::default()
    };
    match link.work.borrow().get(&(partition.topic.id, partition.index)) {
        Some(Work::Copy(copier, verifier)) => {
            of_copier(core, link, copier, &mut report);
            let running = verifier
                .as_ref()
                .filter(|it| !it.cursor.borrow().is_copying() && !copier.is_stopped.get());
            report.unverified = running.map(|it| {
                (report.high_watermark - it.position().max(log.local_log_start_offset()).0).max(0)
            });
            report.problem = report.problem.take().or_else(|| running?.problem.borrow().clone());
        }
        Some(Work::WriteBack(work)) => work.report(partition, &mut report),
        None => {}
    }
    report
}

/// This broker's report, if it knows the link.
pub(crate) async fn of_broker(core: &Rc<Core>, name: &str) -> Option<BrokerReport> {
    let link = core.mirrors.link(name)?;
    let health = lock(&link.source.health).clone();
    let (view, topics) = (link.source.view(), link.topics(core));
    let mut report = BrokerReport {
        health,
        lacks_partitions: first_missing(core, &link, &view, &topics, Phase::is_copying, true)
            .is_some(),
        verification: link.definition().verification,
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
        reports.extend(of_broker(core, &name).await.map(|report| (name, report)));
    }
    reports
}

async fn ask(core: &Rc<Core>, broker: BrokerId, name: &str) -> Option<BrokerReport> {
    if broker == core.shared.node_id() {
        return of_broker(core, name).await;
    }
    let query = Bytes::from(json!({"op": "report", "name": name}).to_string());
    let request = DescribeClusterRequest::default().with_unknown_tagged_field(MIRROR_TAG, query);
    let response: DescribeClusterResponse =
        nodes::ask(core, broker, (DescribeClusterRequest::KEY, 1), &request).await?;
    serde_json::from_slice::<Option<BrokerReport>>(response.unknown_tagged_fields.get(&MIRROR_TAG)?)
        .ok()?
}

/// Leaves out a leader that has been replaced, or that has not seen its topic's last change.
pub(super) async fn collect(core: &Rc<Core>, link: &LocalLink) -> ClusterReport {
    let ids = Vec::from_iter(core.image().brokers().filter(|it| it.is_active()).map(|it| it.id));
    let responses = join_all(ids.iter().map(|id| ask(core, *id, &link.name))).await;
    let (mut brokers, mut partitions) =
        (BTreeMap::from_iter(ids.into_iter().zip(responses)), Reports::new());
    let (image, topics) = (core.image(), link.topics(core));
    for (name, reports) in
        brokers.values_mut().flatten().flat_map(|it| std::mem::take(&mut it.topics))
    {
        let Some((name, (id, _))) = topics.get_key_value(name.as_str()) else { continue };
        for report in reports {
            let current = image
                .topics()
                .partition(*id, protocol_compat::ids::PartitionIndex(report.partition));
            if current.is_some_and(|it| it.leader_epoch.0 == report.leader_epoch) {
                partitions.insert((name.clone(), report.partition), report);
            }
        }
    }
    ClusterReport { brokers, partitions }
}

/// What `kelda mirror status --json` prints: docs/mirror.md describes the fields.
pub(crate) async fn status(core: &Rc<Core>, name: Option<&str>, refresh: bool) -> Value {
    let links = Vec::from_iter(
        core.mirrors
            .0
            .borrow()
            .values()
            .filter(|it| name.is_none_or(|name| it.name == name))
            .cloned(),
    );
    let mut all = Vec::new();
    for link in links {
        if refresh {
            link.source.outdated.notify_one();
        }
        all.push(status_of(core, &link).await);
    }
    all.into()
}

async fn status_of(core: &Rc<Core>, link: &LocalLink) -> Value {
    let cluster = collect(core, link).await;
    let (definition, topics, now_ms) = (link.definition(), link.topics(core), core.wall_clock().0);
    let mut problems = BTreeMap::<String, Vec<i32>>::new();
    for (id, report) in &cluster.brokers {
        let silent = || vec!["the broker does not report on the mirror".to_owned()];
        let own = report
            .as_ref()
            .map_or_else(silent, |it| it.health.problems.values().cloned().collect());
        own.into_iter().for_each(|problem| problems.entry(problem).or_default().push(id.0));
    }
    let mut partitions = BTreeMap::<_, Vec<Value>>::new();
    for ((name, partition), report) in cluster.each(core, &topics, |_| true) {
        let report = report
            .cloned()
            .unwrap_or_else(|| PartitionReport { partition, ..PartitionReport::default() });
        let mut value = json!(report);
        value["lag"] = json!(report.lag());
        partitions.entry(name).or_default().push(value);
    }
    let health = || cluster.responses().map(|it| &it.health);
    let age = |time_ms: Option<i64>| time_ms.map(|it| (now_ms - it).max(0));
    let contact_ms = health()
        .filter_map(|it| it.contact_ms)
        .max()
        .or_else(|| definition.outage.map(|it| it.since_ms));
    let late = BTreeMap::from_iter(health().flat_map(|it| &it.late_records));
    // A topic that cannot be created is among the problems instead.
    let awaits_partitions = cluster.responses().any(|it| it.lacks_partitions)
        && !health().any(|it| it.problems.contains_key(topics::TASK));
    let is_waiting = definition.promotion.is_some()
        || topics.values().any(|(_, it)| it.phase == Phase::Returning);
    let topics = partitions.into_iter().map(|(name, partitions)| {
        let phase = topics[&name].1.phase;
        let late = late
            .get(&name.to_string())
            .filter(|_| matches!(phase, Phase::Promoted | Phase::FailedOver));
        json!({"name": &*name, "phase": phase, "late_records": late, "partitions": partitions})
    });
    json!({
        "name": link.name,
        "settings": definition.settings,
        "is_promoting": definition.promotion.is_some(),
        "promotion_failure": definition.promotion_failure,
        "is_verifying": definition.verification.is_some(),
        "is_verification_cancelled": definition.is_verification_cancelled,
        "awaits_partitions": awaits_partitions,
        "has_failed_over": definition.has_failed_over,
        "awaited": health().find_map(|it| it.awaited.as_ref()).filter(|_| is_waiting),
        "contact_age_ms": age(contact_ms),
        "lag_at_outage": definition.outage.map(|it| it.lag_records),
        "offsets_age_ms": age(health().map(|it| it.round_ms).min().flatten()),
        "problems": Vec::from_iter(problems.iter().map(|(text, brokers)| json!({"text": text, "brokers": brokers}))),
        "conflicts": Vec::from_iter(health().flat_map(|it| &it.conflicts)),
        "topics": Vec::from_iter(topics),
        "groups": mirror::groups_of(&core.image(), &link.name),
    })
}
