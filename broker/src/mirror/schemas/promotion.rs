//! Any topic's records may name any schema, so each promotion needs all of them.

use std::rc::Rc;

use controller::mirror::{Cause, Difference, Phase, Severity};
use kelda_schema::copy::Depth;
use protocol_compat::system_topics::SCHEMAS;

use crate::core::Core;
use crate::mirror::halt::{Halt, Wait};
use crate::mirror::link::LocalLink;
use crate::mirror::report;
use crate::mirror::rules::marks;
use crate::runtime::lock;

/// What the copy lacks of the schemas that the source has now. It must follow a fresh survey.
pub(in crate::mirror) async fn find_losses(
    core: &Rc<Core>,
    link: &LocalLink,
) -> Result<Vec<Difference>, Halt> {
    let (definition, phase) =
        (link.definition(), link.topics(core).get(SCHEMAS.name).map(|it| it.1.phase));
    if !definition.settings.schemas || phase == Some(Phase::Promoting) {
        return Ok(Vec::new());
    }
    if phase.is_some() || super::selects_topic(&definition.settings, &link.source) {
        return of_topic(core, link, phase).await;
    }
    link.source.schemas.urgent.notify_waiters();
    let mut losses = super::copy(core, link, Depth::Final)
        .await
        .ok_or_else(|| Wait::Reported(Cause::StaleSchemas.to_string()))?;
    losses.retain(|it| it.cause.severity() == Severity::Loss);
    Ok(losses)
}

/// The schemas come through their topic, which is no part of the promotion.
async fn of_topic(
    core: &Rc<Core>,
    link: &LocalLink,
    phase: Option<Phase>,
) -> Result<Vec<Difference>, Halt> {
    let mut found = Vec::from_iter(lock(&link.source.health).differences().cloned());
    found.retain(|it| it.topic.as_deref() == Some(SCHEMAS.name));
    let is_uncreated = found.iter().any(|it| it.cause == Cause::NotCreated);
    found.retain(|it| {
        use Cause::{AfterFailover, AfterPromotion, LateRecords, OwnAfterCut};
        it.cause.severity() == Severity::Loss
            || matches!(it.cause, LateRecords { .. } | AfterFailover | AfterPromotion | OwnAfterCut)
    });
    if found.is_empty() && is_uncreated {
        return Err(Wait::NewPartitions(SCHEMAS.name.into()).into());
    }
    if found.is_empty() && phase.is_some_and(Phase::is_copying) {
        let view = link.source.view();
        let ends = link.client.marks(&view, view.partitions(|it| it == SCHEMAS.name)).await?;
        marks::check_reached(&ends, &report::collect(core, link).await.partitions)?;
    }
    Ok(found)
}
