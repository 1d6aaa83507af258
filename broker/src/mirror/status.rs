//! The status of a link, from the metadata and the reports of all brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use controller::mirror::{self, Cause, Difference, GroupHome, MirroredTopic, Phase, Severity};
use kelda_client::mirror::{
    BrokerProblem, Comparison, MirrorStatus, PartitionStatus, ReturnLimit, TopicStatus,
};
use protocol_compat::ids::TopicId;

use super::link::{LinkTopics, LocalLink};
use super::report::{self, ClusterReport};
use super::rules::comparison;
use crate::core::Core;
use crate::kraft::active::catch_up;
use crate::partition::mirrored::RETURN_WINDOW_MS;

/// What `kelda mirror status --json` prints: docs/mirror.md describes the fields.
pub(crate) async fn of_links(
    core: &Rc<Core>,
    name: Option<&str>,
    refresh: bool,
) -> Vec<MirrorStatus> {
    let decided = if refresh { Some(catch_up(core).await) } else { None };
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
        // The reports must be of this metadata, or newer.
        let offset = core.image().offset().0;
        let cluster = report::collect_refreshing(core, &link, decided).await;
        let mut status = of_link(core, &link, &cluster);
        let decided = cluster.responses().filter_map(|it| it.decided_offset).chain(decided).min();
        (status.metadata_offset, status.decided_offset) =
            (Some(offset), decided.filter(|it| *it >= 0));
        all.push(status);
    }
    all
}

fn of_link(core: &Core, link: &LocalLink, cluster: &ClusterReport) -> MirrorStatus {
    let (definition, topics, image) = (link.definition(), link.topics(core), core.image());
    let (health, now_ms) = (|| cluster.responses().map(|it| &it.health), core.wall_clock().0);
    let age =
        |time_ms: Option<i64>| time_ms.map(|it| now_ms.saturating_sub(it).try_into().unwrap_or(0));
    let mut status = MirrorStatus::default();
    (status.name, status.settings) = (link.name.clone(), definition.settings.clone());
    (status.is_promoting, status.promotion_failure) =
        (definition.promotion.is_some(), definition.promotion_failure.clone());
    status.is_verifying = definition.verification.is_some();
    status.is_verification_cancelled = definition.is_verification_cancelled;
    status.has_failed_over = definition.has_failed_over;
    status.awaits_partitions = cluster.responses().any(|it| it.lacks_partitions);
    let is_operating =
        status.is_promoting || topics.values().any(|(_, it)| it.phase == Phase::Returning);
    let awaited = health().find_map(|it| it.awaited.as_ref()).filter(|_| is_operating);
    status.awaited = awaited.or_else(|| health().find_map(|it| it.waits.values().next())).cloned();
    let contact_ms = health().filter_map(|it| it.contact_ms).max();
    status.contact_age_ms = age(contact_ms.or_else(|| definition.outage.map(|it| it.since_ms)));
    status.lag_at_outage = definition.outage.map(|it| it.lag_records.try_into().unwrap_or(0));
    // A broker that does not report may coordinate groups.
    let rounds = cluster.brokers.values().map(|it| it.as_ref()?.health.round_ms);
    status.offsets_age_ms = age(rounds.min().flatten());
    status.problems = problems(cluster);
    status.conflicts = health()
        .flat_map(|it| &it.conflicts)
        .filter(|it| !topics.contains_key(it.as_str()))
        .cloned()
        .collect();
    status.groups = mirror::groups_of(&image, &link.name);
    let late = BTreeMap::from_iter(
        health().flat_map(|it| &it.late_records).map(|(name, count)| (name.as_str(), *count)),
    );
    for (name, (id, topic)) in topics.iter() {
        let mut entry = TopicStatus::new(name, topic.phase);
        entry.partitions = cluster.of_topic(core, link, (name, *id));
        let late = late
            .get(&**name)
            .filter(|_| matches!(topic.phase, Phase::Promoted | Phase::FailedOver));
        entry.late_records = late.and_then(|it| u64::try_from(*it).ok());
        entry.is_tiered =
            core.partitions.topic_by_id(*id).is_some_and(|it| it.tiered.get().is_enabled);
        entry.return_limit = return_limit(core, (*id, topic), &entry.partitions);
        if topic.phase.is_copying() {
            let is_new =
                health().any(|it| it.round_topics_ms.is_some_and(|ms| ms < topic.since_ms));
            status.differences.extend(is_new.then(|| Cause::StaleOffsets.of_topic(name)));
            let causes = comparison::of_records(topic, &definition.settings, &entry.partitions);
            status.differences.extend(causes.into_iter().map(|it| it.of_topic(name)));
        }
        for (group, _) in mirror::followers(&image, *id).into_iter().filter(|it| it.1.is_none()) {
            status.following_groups.entry(group).or_default().push(name.to_string());
        }
        status.topics.push(entry);
    }
    status.differences.extend(differences(core, link, cluster, &topics));
    status.differences =
        Vec::from_iter(BTreeSet::from_iter(std::mem::take(&mut status.differences)));
    // Conflicts and late records have fields of their own.
    let is_problem = |it: &&Difference| {
        it.cause.severity() >= Severity::Problem
            && !matches!(it.cause, Cause::ExistsHere { .. } | Cause::LateRecords { .. })
    };
    for text in Difference::lines(status.differences.iter().filter(is_problem)) {
        let mut problem = BrokerProblem::default();
        (problem.text, problem.brokers) = (text, vec![core.shared.node_id().0]);
        status.problems.push(problem);
    }
    status.compares = mirror::is_upgraded(&image);
    status.checks_risks = mirror::copy_whole(&image);
    let groups = cluster.brokers.values().map(|it| it.as_ref()?.health.groups.as_ref());
    let parts =
        groups.chain([health().filter_map(|it| it.topics.as_ref()).max_by_key(|it| it.time_ms)]);
    let parts = parts.collect::<Option<Vec<_>>>();
    let schemas = Vec::from_iter(health().filter_map(|it| it.schemas.as_ref()));
    let with = |more: &[_]| {
        let parts = [parts.as_deref()?, more].concat();
        Some(Comparison {
            age_ms: age(parts.iter().map(|it| it.time_ms).min())?,
            metadata_offset: parts.iter().map(|it| it.metadata_offset).min()?,
        })
    };
    let is_note = |it: &Difference| it.cause.severity() == Severity::Note;
    let has_schemas =
        !schemas.is_empty() && schemas.iter().flat_map(|it| &it.differences).all(is_note);
    status.comparison = with(&schemas);
    status.comparison_without_schemas = with(&[]).filter(|_| has_schemas);
    status
}

fn problems(cluster: &ClusterReport) -> Vec<BrokerProblem> {
    let mut by_text = BTreeMap::<&str, BrokerProblem>::new();
    for (id, report) in &cluster.brokers {
        let silent = report.is_none().then_some("the broker does not report on the mirror");
        for text in report
            .iter()
            .flat_map(|it| it.health.problems.values().map(String::as_str))
            .chain(silent)
        {
            let problem = by_text.entry(text).or_default();
            text.clone_into(&mut problem.text);
            problem.brokers.push(id.0);
        }
    }
    by_text.into_values().collect()
}

/// The brokers' comparisons. Until the manager has one, the stored omissions stand in for it.
fn differences(
    core: &Core,
    link: &LocalLink,
    cluster: &ClusterReport,
    topics: &LinkTopics,
) -> Vec<Difference> {
    let (image, health) = (core.image(), || cluster.responses().map(|it| &it.health));
    let mut all = Vec::from_iter(health().flat_map(|it| it.differences()).cloned());
    if health().all(|it| it.topics.is_none()) {
        let has_failed_over = link.definition().has_failed_over;
        for mut it in mirror::omissions(&image, &link.name).into_differences() {
            let is_own = it.topic.as_deref().is_some_and(|name| topics.contains_key(name));
            match it.cause {
                Cause::ExistsHere { .. } if is_own => continue,
                _ if has_failed_over && (is_own || it.topic.is_none()) => continue,
                _ if has_failed_over => it.cause = Cause::AfterFailover,
                _ => {}
            }
            all.push(it);
        }
    }
    let is_copied =
        |name: &&String| topics.get(name.as_str()).is_some_and(|(_, it)| it.phase.is_copying());
    all.extend(
        health()
            .flat_map(|it| &it.passed)
            .filter(is_copied)
            .map(|it| Cause::Unawaited.of_topic(it)),
    );
    let definition = link.definition();
    if definition.settings.acls && !definition.is_closed {
        let held = mirror::groups_awaiting_acls(&image, &link.name);
        all.extend(held.iter().map(|id| Cause::StaleAcls.of_group(id)));
    }
    let is_cut = topics.values().any(|(_, it)| it.cut.is_some());
    for (other, _) in mirror::links(&image).filter(|(name, _)| *name != link.name && is_cut) {
        let held =
            mirror::groups_of(&image, other).into_iter().filter(|it| it.1 == GroupHome::Source);
        let held =
            held.filter(|it| mirror::home(&image, &link.name, &it.0) == Some(GroupHome::Here));
        all.extend(
            held.map(|(id, _)| Cause::HeldByOther { mirror: other.to_owned() }.of_group(&id)),
        );
    }
    all
}

fn return_limit(
    core: &Core,
    (id, topic): (TopicId, &MirroredTopic),
    partitions: &[PartitionStatus],
) -> Option<(ReturnLimit, Option<u64>)> {
    let (_, cut_ms) = topic.cut.filter(|_| topic.phase == Phase::Promoted)?;
    let (config, age_ms) =
        (core.partitions.topic_by_id(id)?.config(), core.wall_clock().0.saturating_sub(cut_ms));
    let (log, is_unwritten) = (&config.log, partitions.iter().all(|it| it.cut == Some(it.log_end)));
    let left =
        |limit_ms: i64, age_ms: i64| Some(limit_ms.saturating_sub(age_ms).try_into().unwrap_or(0));
    let retention = log.retention_ms.filter(|_| log.cleanup_policy.delete);
    let retention = retention
        .map(|ms| (ReturnLimit::Retention, left(ms, if is_unwritten { 0 } else { age_ms })));
    let size = log
        .retention_bytes
        .filter(|_| log.cleanup_policy.delete)
        .map(|_| (ReturnLimit::Size, None));
    let compaction = log
        .cleanup_policy
        .compact
        .then(|| (ReturnLimit::Compaction, left(RETURN_WINDOW_MS, age_ms)));
    [retention, size, compaction].into_iter().flatten().min_by_key(|(_, ms)| *ms)
}
