//! Any topic's records may name any schema, so each promotion needs all of them.

use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use controller::mirror::{Cause, Difference, Phase, Severity};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};
use kelda_schema::copy::Depth;
use protocol_compat::system_topics::SCHEMAS;
use tokio::time::Instant;

use crate::core::Core;
use crate::mirror::halt::{Halt, Wait};
use crate::mirror::link::LocalLink;
use crate::mirror::report;
use crate::mirror::rules::marks::{self, Marks};
use crate::runtime::lock;

/// A round that has ended longer ago is repeated, as after a long wait for the records.
const RESULT_AGE_MAX: Duration = Duration::from_secs(10);

/// Yields the result of [`super::copy`], and when it has ended.
type Round<'a> = Shared<LocalBoxFuture<'a, (Option<Vec<Difference>>, Instant)>>;

/// A promotion's check of the schemas. Its round of the source's registry runs during the quiet time.
///
/// A producer registers a schema before it writes a record with it. So a round that begins after
/// the source's end offsets were read covers all records, for as long as those offsets stay.
pub(in crate::mirror) struct Check<'a> {
    core: &'a Rc<Core>,
    link: &'a LocalLink,
    round: Option<(Marks, Round<'a>)>,
}

impl<'a> Check<'a> {
    pub(in crate::mirror) fn new(core: &'a Rc<Core>, link: &'a LocalLink) -> Self {
        Self { core, link, round: None }
    }

    /// A round that covers the records below these marks. It begins when it is first polled.
    fn round_after(&mut self, marks: &Marks) -> Round<'a> {
        self.round.take_if(|it| marks::check_quiet(&it.0, marks).is_err());
        let (core, link) = (self.core, self.link);
        let run = async move { (super::copy(core, link, Depth::Final).await, Instant::now()) };
        self.round.get_or_insert_with(|| (marks.clone(), run.boxed_local().shared())).1.clone()
    }

    /// Runs the round for these marks beside `work`. An unfinished round continues afterwards.
    pub(in crate::mirror) async fn during(
        &mut self,
        marks: &Marks,
        work: impl Future<Output = ()>,
    ) {
        let round = self.round_after(marks).then(|_| pending());
        tokio::select! {
            biased;
            () = round => {}
            () = work => {}
        }
    }

    /// What the copy lacks of the schemas for the records below the marks. It must follow a fresh survey.
    pub(in crate::mirror) async fn find_losses(
        &mut self,
        marks: &Marks,
    ) -> Result<Vec<Difference>, Halt> {
        let (core, link) = (self.core, self.link);
        let (definition, phase) =
            (link.definition(), link.topics(core).get(SCHEMAS.name).map(|it| it.1.phase));
        if !definition.settings.schemas || phase == Some(Phase::Promoting) {
            return Ok(Vec::new());
        }
        if phase.is_some() || super::selects_topic(&definition.settings, &link.source) {
            return of_topic(core, link, phase).await;
        }
        self.round.take_if(|(_, round)| {
            round.peek().is_some_and(|it| it.0.is_none() || it.1.elapsed() > RESULT_AGE_MAX)
        });
        let (differences, _) = self.round_after(marks).await;
        let mut losses =
            differences.ok_or_else(|| Wait::Reported(Cause::StaleSchemas.to_string()))?;
        losses.retain(|it| it.cause.severity() == Severity::Loss);
        Ok(losses)
    }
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
