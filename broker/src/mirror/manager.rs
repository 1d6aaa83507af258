//! Ends the operations that need all leaders: promotions, returns and verifications. One broker does
//! this for the cluster. The controller ignores a decision that another manager has made obsolete.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use controller::mirror::{
    self, Cause, Change, Difference, Outage, Phase, Promotion, Risk, Severity, Unaccepted,
};
use kelda_client::mirror::CopyState;
use protocol_compat::system_topics::OFFSETS;
use storage::mutation::Safeguard;
use tokio::time::{Instant, sleep, timeout_at};

use super::halt::{Failure, Halt, Subject, Wait};
use super::link::LocalLink;
use super::report::{self, ClusterReport};
use super::rules::comparison;
use super::rules::marks::{self, Marks};
use super::survey::{self, Depth};
use super::{rewind, schemas};
use crate::core::Core;
use crate::runtime::{lock, tasks};

const INTERVAL: Duration = Duration::from_millis(500);
/// The silence of the source after which the metadata records it.
const OUTAGE_MS: i64 = 10_000;

pub(super) fn is_manager(core: &Core) -> bool {
    let first = core.image().brokers().filter(|it| it.is_active()).map(|it| it.id).min();
    first == Some(core.shared.node_id())
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    loop {
        link.pause(INTERVAL).await;
        let definition = link.definition();
        if !is_manager(&core) || definition.settings.paused {
            lock(&link.source.health).awaited = None;
            continue;
        }
        rewind::end(&core, &link).await;
        if let Some(promotion) = definition.promotion {
            promote(&core, &link, promotion).await;
        }
        let awaited = end_returns(&core, &link).await.err();
        lock(&link.source.health).awaited = awaited.map(|it| it.to_string());
        if let Some(id) = definition.verification {
            end_verification(&core, &link, id).await;
        }
        note_outage(&core, &link).await;
    }
}

/// The time that a promotion has left. It counts from when the copy last came closer than ever.
struct Patience {
    limit: Duration,
    deadline: Instant,
    least: i64,
}

impl Patience {
    fn note(&mut self, remaining: i64) {
        if remaining < self.least {
            (self.least, self.deadline) = (remaining, Instant::now() + self.limit);
        }
    }
}

async fn promote(core: &Rc<Core>, link: &LocalLink, promotion: Promotion) {
    let limit =
        Duration::from_millis(promotion.timeout_ms.saturating_add(promotion.quiet_ms).min(1 << 40));
    let mut patience = Patience { limit, deadline: Instant::now() + limit, least: i64::MAX };
    let (first_id, mut obstacle) = (promotion.first_id, Halt::from(Failure::Unreachable));
    let mut schemas = schemas::promotion::Check::new(core, link);
    while let Some(promotion) = link.definition().promotion.filter(|it| it.first_id == first_id)
        && is_manager(core)
    {
        rewind::end(core, link).await;
        let outcome = match timeout_at(
            patience.deadline,
            await_records(core, link, promotion, (&mut patience, &mut schemas)),
        )
        .await
        {
            // The time of a survey follows the source's size, and its requests have their own timeouts.
            Ok(Ok((marks, cluster))) => {
                find_losses(core, link, promotion, (&marks, &cluster), &mut schemas).await
            }
            Ok(Err(halt)) => Err(halt),
            Err(_) => Err(obstacle.clone()),
        };
        let failure = match outcome {
            Ok(losses) if losses.is_empty() => None,
            Ok(losses) => Some(losses.join("; ")),
            Err(found) => {
                lock(&link.source.health).awaited = Some(found.to_string());
                obstacle = found;
                sleep(INTERVAL / 2).await;
                if Instant::now() < patience.deadline {
                    continue;
                }
                Some(obstacle.to_string())
            }
        };
        let outcome = if failure.is_some() { "not_promoted" } else { "promoted" };
        let change = failure.map_or(Change::Promoted { id: promotion.id }, |reason| {
            Change::NotPromoted { id: first_id, reason }
        });
        if link.submit(core, &change).await.is_ok() {
            tracing::info!(mirror = %link.name, outcome, "promotion ended");
        }
        sleep(INTERVAL).await;
    }
}

/// Succeeds if the copies have all records and offsets, and the source has got none for the quiet time.
async fn await_records(
    core: &Rc<Core>,
    link: &LocalLink,
    promotion: Promotion,
    (patience, schemas): (&mut Patience, &mut schemas::promotion::Check<'_>),
) -> Result<(Marks, ClusterReport), Halt> {
    let first = promoted_marks(core, link, promotion).await?;
    if Safeguard::PromotionWait.is_disabled() {
        return Ok((first, report::collect(core, link).await));
    }
    let quiet = Duration::from_millis(promotion.quiet_ms.min(1 << 40));
    schemas.during(&first, tasks::pause(quiet)).await;
    let cluster = report::collect(core, link).await;
    patience.note(marks::remaining(&first, &cluster.partitions));
    let second = promoted_marks(core, link, promotion).await?;
    marks::check_quiet(&first, &second)?;
    marks::check_reached(&second, &cluster.partitions)?;
    // Each group must be known, or its members could start here without its offsets.
    for (id, report) in &cluster.brokers {
        let health = &report.as_ref().ok_or(Failure::SilentBroker(*id))?.health;
        if health.round_promotion != Some(promotion.id) {
            let reported = health.problems.values().chain(health.waits.values()).next();
            // The time of a census follows the number of groups, and its requests have their own timeouts.
            if reported.is_none() && health.is_reading_groups {
                patience.deadline = Instant::now() + patience.limit;
            }
            return Err(reported
                .map_or(Wait::Offsets(*id), |it| Wait::Reported(it.clone()))
                .into());
        }
    }
    Ok((second, cluster))
}

/// Compares everything but the records once more, which the source must not have changed meanwhile.
/// Returns the reasons against the promotion.
async fn find_losses(
    core: &Rc<Core>,
    link: &LocalLink,
    promotion: Promotion,
    (marks, cluster): (&Marks, &ClusterReport),
    schemas: &mut schemas::promotion::Check<'_>,
) -> Result<Vec<String>, Halt> {
    if Safeguard::PromotionWait.is_disabled() {
        return Ok(Vec::new());
    }
    let mut differences = survey::survey(core, link, Depth::Asked).await?;
    differences.extend(
        cluster.responses().flat_map(|it| &it.health.groups).flat_map(|it| it.differences.clone()),
    );
    let topics = link.topics(core);
    let is_promoted = |name: &str| {
        topics.get(name).map_or(promotion.is_whole, |(_, it)| it.phase == Phase::Promoting)
    };
    differences.retain(|it| it.concerns(is_promoted));
    let of = |severity| {
        Vec::from_iter(differences.iter().filter(|it| it.cause.severity() == severity).cloned())
    };
    if let Some(line) = Difference::lines(&of(Severity::Pending)).pop() {
        return Err(Wait::Reported(line).into());
    }
    let of_schemas = schemas.find_losses(marks).await?;
    marks::check_quiet(marks, &promoted_marks(core, link, promotion).await?)?;
    let mut losses = Difference::lines(&[of(Severity::Loss), of_schemas].concat());
    let definition = link.definition();
    for (name, (id, topic)) in topics.iter().filter(|it| is_promoted(it.0)) {
        let partitions = cluster.of_topic(core, link, (name, *id));
        let causes = comparison::of_records(topic, &definition.settings, &partitions);
        differences.extend(causes.into_iter().map(|it| it.of_topic(name)));
    }
    let mut accepted = definition.accepted.clone();
    accepted.extend(Risk::EXPIRY.into_iter().filter(|_| promotion.allows_expiry));
    // A controller of an earlier release stores only `allows_expiry`.
    let is_stored = mirror::copy_whole(&core.image());
    let risk_of = |cause: &Cause| {
        Risk::of_promotion(cause, &definition.settings)
            .filter(|it| is_stored || *it == Risk::OverdueRecords)
    };
    let unaccepted = Unaccepted::check(&differences, risk_of, &accepted).err();
    losses.extend(unaccepted.map(|it| it.to_string()));
    Ok(losses)
}

async fn promoted_marks(
    core: &Core,
    link: &LocalLink,
    promotion: Promotion,
) -> Result<Marks, Halt> {
    let view = link.client.view_of(link.source.view().brokers.values()).await?;
    let (topics, selection, image) = (link.topics(core), link.selection()?, core.image());
    let is_promoting =
        |name: &str| topics.get(name).is_some_and(|(_, it)| it.phase == Phase::Promoting);
    if let Some(name) = topics.keys().find(|it| is_promoting(it) && !view.topics.contains_key(*it))
    {
        return Err(Failure::NoTopic.of(Subject::Topic(name.clone())).into());
    }
    let is_open = promotion.is_whole && !link.definition().is_closed;
    for (name, source) in &view.topics {
        let is_missing = match image.topics().by_name(name) {
            Some(local) => is_promoting(name) && local.partition_count() < source.partitions.len(),
            None => is_open && view.selects(&selection, name),
        };
        if is_missing {
            link.source.outdated.notify_one();
            return Err(Wait::NewPartitions(name.clone()).into());
        }
    }
    Ok(link.client.marks(&view, view.partitions(is_promoting)).await?)
}

/// Ends the return of each topic whose records and groups are back. The error is what the others wait for.
async fn end_returns(core: &Rc<Core>, link: &LocalLink) -> Result<(), Halt> {
    let topics = link.topics(core);
    if topics.values().all(|(_, it)| it.phase != Phase::Returning) {
        return Ok(());
    }
    let cluster = report::collect(core, link).await;
    let ((mut ready, mut wait), mut shards) =
        (cluster.returned(core, link, &topics), BTreeMap::<_, BTreeSet<_>>::new());
    for (own, done) in cluster.responses().filter_map(|it| it.health.handed_back.as_ref()) {
        done.iter().for_each(|(name, epoch)| {
            shards.entry((name.as_str(), *epoch)).or_default().extend(own)
        });
    }
    let count = core.image().topics().by_name(OFFSETS.name).map_or(0, |it| it.partition_count());
    ready.retain(|name, epoch| {
        let is_done = shards.get(&(&**name, *epoch)).map_or(0, BTreeSet::<&i32>::len) >= count;
        if !is_done {
            let problem = cluster.responses().find_map(|it| it.health.problems.values().next());
            wait = Some(problem.map_or(Wait::HandBack, |it| Wait::Reported(it.clone())));
        }
        is_done
    });
    if !ready.is_empty() {
        let topics = ready.into_iter().map(|(name, epoch)| (name.to_string(), epoch)).collect();
        link.submit(core, &Change::TopicsReturned { topics }).await?;
    }
    wait.map_or(Ok(()), |it| Err(it.into()))
}

/// A partition that the source lacks cannot be verified. The comparison names it.
async fn end_verification(core: &Rc<Core>, link: &LocalLink, id: i64) {
    let (cluster, topics) = (report::collect(core, link).await, link.topics(core));
    let has_begun = cluster
        .brokers
        .values()
        .all(|it| it.as_ref().is_some_and(|it| it.verification == Some(id)));
    let absent = cluster.responses().flat_map(|it| it.health.differences());
    let absent = absent.filter(|it| matches!(it.cause, Cause::Deleted | Cause::ExtraPartitions));
    let absent = BTreeSet::from_iter(absent.filter_map(|it| it.topic.as_deref()));
    let copied =
        topics.iter().filter(|(name, (_, it))| it.phase.is_copying() && !absent.contains(&***name));
    let mut partitions =
        copied.flat_map(|(name, (id, _))| cluster.of_topic(core, link, (name, *id)));
    if has_begun && partitions.all(|it| it.state != CopyState::Offline && it.unverified.is_none()) {
        let _ = link.submit(core, &Change::Verified { id }).await;
    }
}

/// The leaders know the source's end offsets only until they restart.
async fn note_outage(core: &Rc<Core>, link: &LocalLink) {
    let (definition, is_lost) = (link.definition(), link.source.is_lost());
    let Some(since_ms) = lock(&link.source.health).contact_ms else { return };
    let outage = match definition.outage {
        Some(_) if !is_lost => None,
        None if is_lost && core.wall_clock().0 - since_ms >= OUTAGE_MS && !definition.is_closed => {
            let reports = report::collect(core, link).await.partitions;
            let lag =
                reports.values().filter_map(|it| it.lag).fold(0, i64::saturating_add_unsigned);
            Some(Outage::new(since_ms, lag))
        }
        _ => return,
    };
    let _ = link.submit(core, &Change::Outage { outage }).await;
}
