//! Ends the operations that need all leaders: promotions, returns and verifications. One broker does
//! this for the cluster. The controller ignores a decision that another manager has made obsolete.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use controller::mirror::{self, Phase, Promotion};
use protocol_compat::ids::PartitionIndex;
use protocol_compat::system_topics::OFFSETS;
use serde_json::json;
use storage::mutation::Protection;
use tokio::time::{Instant, sleep, timeout_at};

use super::link::LocalLink;
use super::report::{self, ClusterReport};
use super::rewind;
use super::rules::marks::{self, CopyState, Marks};
use super::source::refresh;
use super::topics::source_partitions;
use crate::core::Core;
use crate::runtime::lock;
use crate::runtime::tasks;

const INTERVAL: Duration = Duration::from_millis(500);
/// How often the source is checked for writes after the cut, and the time that a partition adds.
const LATE_INTERVAL: Duration = Duration::from_secs(5);
const TIME_PER_PARTITION: Duration = Duration::from_millis(2);
/// The silence of the source after which the metadata records it.
const OUTAGE_MS: i64 = 10_000;

pub(super) fn is_manager(core: &Core) -> bool {
    let first = core.image().brokers().filter(|it| it.is_active()).map(|it| it.id).min();
    first == Some(core.shared.node_id())
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let mut next_late_check = Instant::now();
    loop {
        link.pause(INTERVAL).await;
        let definition = link.definition();
        if !is_manager(&core) {
            let mut health = lock(&link.source.health);
            (health.awaited, health.late_records) = (None, BTreeMap::new());
            continue;
        }
        rewind::end(&core, &link).await;
        if let Some(promotion) = definition.promotion {
            promote(&core, &link, promotion).await;
        }
        let awaited =
            if definition.settings.paused { None } else { end_return(&core, &link).await.err() };
        lock(&link.source.health).awaited = awaited;
        if definition.settings.paused {
            continue;
        }
        if let Some(id) = definition.verification {
            end_verification(&core, &link, id).await;
        }
        note_outage(&core, &link).await;
        let topics = link.topics(&core);
        let is_cut = |name: &str| topics.get(name).is_some_and(|(_, it)| it.cut.is_some());
        lock(&link.source.health).late_records.retain(|name, _| is_cut(name));
        if next_late_check <= Instant::now() {
            let _ = count_late_records(&core, &link).await;
            next_late_check = Instant::now()
                + LATE_INTERVAL
                + TIME_PER_PARTITION * link.source.view().partition_count();
        }
    }
}

async fn promote(core: &Rc<Core>, link: &LocalLink, promotion: Promotion) {
    // The timeout counts from the last time that the copy came closer than ever.
    let limit =
        Duration::from_millis(promotion.timeout_ms.saturating_add(promotion.quiet_ms).min(1 << 40));
    let (mut least, mut deadline) = (i64::MAX, Instant::now() + limit);
    let mut obstacle = "the source does not respond".to_owned();
    let first_id = promotion.first_id;
    while let Some(promotion) = link.definition().promotion.filter(|it| it.first_id == first_id)
        && is_manager(core)
    {
        rewind::end(core, link).await;
        let mut remaining = i64::MAX;
        let change = match timeout_at(
            deadline,
            find_obstacle(core, link, promotion, &mut remaining),
        )
        .await
        {
            Ok(Ok(())) => json!({"op": "promoted", "id": promotion.id}),
            Err(_) => json!({"op": "not_promoted", "id": first_id, "reason": obstacle}),
            Ok(Err(found)) => {
                if remaining < least {
                    (least, deadline) = (remaining, Instant::now() + limit);
                }
                lock(&link.source.health).awaited = Some(found.clone());
                obstacle = found;
                sleep(INTERVAL / 2).await;
                if Instant::now() < deadline {
                    continue;
                }
                json!({"op": "not_promoted", "id": first_id, "reason": obstacle})
            }
        };
        if link.submit(core, &change).await.is_ok() {
            tracing::info!(mirror = %link.name, outcome = change["op"].as_str(), "promotion ended");
        }
        sleep(INTERVAL).await;
    }
}

/// Succeeds if the copies have all records, and the source has got none for the quiet time.
async fn find_obstacle(
    core: &Rc<Core>,
    link: &LocalLink,
    promotion: Promotion,
    remaining: &mut i64,
) -> Result<(), String> {
    if link.definition().settings.paused {
        return Err("the mirror is paused".to_owned());
    }
    let first = promoted_marks(core, link, promotion).await?;
    if Protection::PromotionWait.is_disabled() {
        return Ok(());
    }
    tasks::pause(Duration::from_millis(promotion.quiet_ms.min(1 << 40))).await;
    let cluster = report::collect(core, link).await;
    let reports = cluster.partitions();
    *remaining = marks::remaining(&first, &reports);
    let second = promoted_marks(core, link, promotion).await?;
    marks::promotion_obstacle(&first, &reports, &second).map_or(Ok(()), Err)?;
    // Each group must be known, or its members could start here without its offsets.
    let behind = cluster.brokers.iter().find_map(|(id, report)| match report {
        Some(it) if it.health.round_promotion == Some(promotion.id) => None,
        Some(it) => Some(
            it.health
                .problems
                .values()
                .next()
                .cloned()
                .unwrap_or_else(|| format!("broker {id} has not copied the group offsets yet")),
        ),
        None => Some(format!("broker {id} does not respond")),
    });
    behind.map_or(Ok(()), Err)
}

async fn promoted_marks(
    core: &Core,
    link: &LocalLink,
    promotion: Promotion,
) -> Result<Marks, String> {
    let (view, topics) =
        (link.client.view_of(link.source.view().brokers.values()).await?, link.topics(core));
    let is_promoting = |phase| phase == Phase::Promoting;
    for (name, (_, topic)) in topics.iter() {
        if is_promoting(topic.phase) {
            view.leader(&(name.clone(), 0))
                .map_err(|problem| format!("topic {name}: {problem}"))?;
        }
    }
    let partitions =
        source_partitions(core, link, &view, &topics, is_promoting, promotion.is_whole)?;
    link.client.marks(&view, partitions).await
}

/// The error is what the return waits for.
async fn end_return(core: &Rc<Core>, link: &LocalLink) -> Result<(), String> {
    let topics = link.topics(core);
    if topics.values().all(|(_, it)| it.phase != Phase::Returning) {
        return Ok(());
    }
    let cluster = report::collect(core, link).await;
    let epoch = cluster.returned_epoch(core, &topics)?;
    let returned = cluster.responses().filter_map(|it| it.health.returned_shards.as_ref());
    let shards = BTreeSet::from_iter(returned.filter(|it| it.0 == epoch).flat_map(|it| &it.1));
    if shards.len()
        < core.image().topics().by_name(OFFSETS.name).map_or(0, |it| it.partition_count())
    {
        let problem =
            cluster.responses().find_map(|it| it.health.problems.values().next().cloned());
        return Err(
            problem.unwrap_or_else(|| "the group offsets are being written back".to_owned())
        );
    }
    link.submit(core, &json!({"op": "returned", "epoch": epoch})).await
}

async fn end_verification(core: &Rc<Core>, link: &LocalLink, id: i64) {
    let (cluster, topics) = (report::collect(core, link).await, link.topics(core));
    let has_begun = cluster
        .brokers
        .values()
        .all(|it| it.as_ref().is_some_and(|it| it.verification == Some(id)));
    let is_done = cluster.each(core, &topics, Phase::is_copying).all(|(_, report)| {
        report.is_some_and(|it| {
            it.unverified.is_none() && (it.state != CopyState::Stopped || it.problem.is_some())
        })
    });
    if has_begun && is_done {
        let _ = link.submit(core, &json!({"op": "verified", "id": id})).await;
    }
}

/// The leaders know the source's end offsets only until they restart.
async fn note_outage(core: &Rc<Core>, link: &LocalLink) {
    let (definition, health) = (link.definition(), lock(&link.source.health).clone());
    let Some(since_ms) = health.contact_ms else { return };
    let is_lost = health.problems.contains_key(refresh::TASK);
    let outage = match definition.outage {
        Some(_) if !is_lost => None,
        None if is_lost && core.wall_clock().0 - since_ms >= OUTAGE_MS && !definition.is_closed => {
            let reports = report::collect(core, link).await.partitions();
            let lag = reports.values().filter_map(|it| it.lag()).fold(0, i64::saturating_add);
            Some(json!({"since_ms": since_ms, "lag_records": lag}))
        }
        _ => return,
    };
    let _ = link.submit(core, &json!({"op": "outage", "outage": outage})).await;
}

/// Only an ACL at the source could rule out a producer that is still writing there.
async fn count_late_records(core: &Rc<Core>, link: &LocalLink) -> Result<(), String> {
    let (view, topics) = (link.source.view(), link.topics(core));
    let is_cut = |phase| matches!(phase, Phase::Promoted | Phase::FailedOver);
    let mut late = BTreeMap::<String, i64>::new();
    if topics.values().any(|(_, it)| is_cut(it.phase)) {
        if lock(&link.source.health).problems.contains_key(refresh::TASK) {
            return Ok(());
        }
        let cluster: ClusterReport = report::collect(core, link).await;
        let cuts =
            cluster.each(core, &topics, is_cut).filter(|(name, _)| view.leader(name).is_ok());
        let image = core.image();
        let cuts = BTreeMap::from_iter(cuts.filter_map(|(name, report)| {
            // A cancelled return has written records beyond the cut.
            let note = mirror::note(&image, topics[&name.0].0, PartitionIndex(name.1));
            Some((name, if note.producers.is_empty() { report?.cut? } else { report?.log_end }))
        }));
        for (name, mark) in link.client.marks(&view, cuts.keys().cloned()).await? {
            if mark.offset > cuts[&name] {
                let count = late.entry(name.0.to_string()).or_default();
                *count = count.saturating_add(mark.offset - cuts[&name]);
            }
        }
    }
    let mut health = lock(&link.source.health);
    if let Some(topic) = late.keys().find(|it| !health.late_records.contains_key(*it)) {
        tracing::warn!(mirror = %link.name, %topic, "the source has records beyond the cut, which this cluster lacks");
    }
    health.late_records = late;
    Ok(())
}
