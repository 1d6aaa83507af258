//! Copies the source's schemas from a registry outside its cluster. One broker does this for the
//! cluster, in rounds whose rules are in [`kelda_schema::copy`].
//!
//! ```text
//! sides.rs      the I/O of one round, on a thread of its own
//! promotion.rs  what a promotion needs of the schemas, however they are copied
//! ```
//!
//! No other job of the link waits for a round, apart from a promotion. That runs its own rounds.

pub(super) mod promotion;
mod sides;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use controller::mirror::{self, Cause, Difference, LinkSettings, MirrorLink, Phase};
use kelda_client::properties::Properties;
use kelda_client::registry::Http;
use kelda_schema::copy::{Depth, Options, Settled, Stop};
use protocol_compat::system_topics::SCHEMAS;
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::sides::{Error, Outcome, Round, SAMPLE_TIME};
use super::link::{LinkTopics, LocalLink};
use super::manager::is_manager;
use super::source::{Compared, Source};
use crate::core::Core;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};
use crate::runtime::{host, lock};

const URL: &str = "schema.registry.url";
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a round. The round's own time is added to it, and a time for each request.
const PAUSE: Duration = Duration::from_secs(5);
const TIME_PER_REQUEST: Duration = Duration::from_millis(10);
/// A command shortens the pause to this part.
const ASKED_DIVISOR: u32 = 25;

/// The copy of one source's schemas, as all threads of a broker see it.
#[derive(Default)]
pub(super) struct Schemas {
    /// Rounds take turns.
    turn: tokio::sync::Mutex<()>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The last round's result, with the fingerprint of the file that it has used.
    last: Option<(u64, Compared)>,
    /// When that round ended, and the pause that it has earned.
    ended: Option<(Instant, Duration)>,
    /// The requests of the current round.
    requests: u32,
    /// Until then, the source has asked for no requests.
    not_before: Option<Instant>,
    /// What the next round can skip, with the fingerprint of the file.
    settled: Option<(u64, Arc<Settled>)>,
    /// The last verification that has begun, and the last one for which a round has read everything.
    verification: Option<i64>,
    verified: Option<i64>,
    client: Option<(Properties, Arc<Http>)>,
}

/// Identifies the content of the link's file, if that names a registry.
fn fingerprint(source: &Source) -> Option<u64> {
    let hash = |properties: &Properties| {
        let has_url = properties.get(URL).is_some_and(|it| !it.trim().is_empty());
        has_url.then(|| BuildHasherDefault::<DefaultHasher>::default().hash_one(properties))
    };
    source.with_properties(hash).flatten()
}

/// Whether the link selects the source's topic of schemas. A registry in its file replaces that.
pub(super) fn selects_topic(settings: &LinkSettings, source: &Source) -> bool {
    settings.schemas && fingerprint(source).is_none()
}

/// Whether the link must have the source's schemas, because records may still come from there.
pub(super) fn are_needed(link: &MirrorLink, topics: &LinkTopics) -> bool {
    let is_copying = topics.values().any(|(_, it)| it.phase.is_copying());
    link.settings.schemas && (is_copying || topics.is_empty() && !link.is_closed)
}

/// The fingerprint of the file, if this broker must copy from the registry in it. A link that has
/// begun to copy the topic continues with that.
fn due(core: &Core, link: &LocalLink) -> Option<u64> {
    let topics = link.topics(core);
    let is_due = are_needed(&link.definition(), &topics) && !topics.contains_key(SCHEMAS.name);
    fingerprint(&link.source).filter(|_| is_due && is_manager(core))
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let (mut refreshes, mut is_asked) = (link.source.refreshes.subscribe(), false);
    loop {
        link.resumed().await;
        is_asked |= refreshes.borrow_and_update().has_changed();
        let (file, mut wait) = (due(&core, &link), Duration::ZERO);
        let is_due = file.is_some() && link.definition().promotion.is_none();
        {
            let mut known = lock(&link.source.schemas.known);
            known.last.take_if(|it| Some(it.0) != file);
            if let Some((ended, pause)) = known.ended {
                let divisor = if is_asked || known.last.is_none() { ASKED_DIVISOR } else { 1 };
                wait = (ended + pause / divisor).saturating_duration_since(monotonic());
            }
        }
        if is_due && wait.is_zero() {
            is_asked = false;
            copy(&core, &link, Depth::News).await;
            continue;
        }
        tokio::select! {
            _ = refreshes.changed() => refreshes.mark_changed(),
            () = link.pause(if is_due { wait.min(INTERVAL) } else { INTERVAL }) => {}
        }
    }
}

/// Runs a round that begins after this call, and publishes its result. `None` if the link has
/// changed meanwhile, or a promotion has taken the turn.
async fn copy(core: &Core, link: &LocalLink, depth: Depth) -> Option<Vec<Difference>> {
    let schemas = &link.source.schemas;
    let _turn = tasks::idle(schemas.turn.lock()).await;
    let (file, definition, start) = (due(core, link)?, link.definition(), monotonic());
    let (verification, depth, settled) = {
        let known = lock(&schemas.known);
        let verification = definition.verification.or(known.verification);
        let depth = if verification == known.verified { depth } else { Depth::Full };
        (verification, depth, known.settled.clone().filter(|it| it.0 == file).map(|it| it.1))
    };
    // The promotion's round would have to repeat the work of a longer one.
    let is_short = depth == Depth::News && settled.is_some();
    let plan = (depth, settled.unwrap_or_default());
    let (time_ms, metadata_offset) = (core.wall_clock().0, core.image().offset().0);
    let changed = async {
        let is_wanted =
            |it: &MirrorLink| !(it.settings.paused || is_short && it.promotion.is_some());
        while due(core, link) == Some(file) && is_wanted(&link.definition()) {
            link.pause(INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        outcome = round(core, (&link.name, &definition.settings), &link.source, plan) => outcome,
        () = changed => return None,
    };
    let (differences, mut known) = (differences(&outcome), lock(&schemas.known));
    if let Some(settled) = outcome.0.settled {
        (known.settled, known.verified) = (Some((file, settled)), verification);
        known.verification = known.verification.max(verification);
    }
    let is_failure = |it: &Difference| matches!(it.cause, Cause::FailedSchemas { .. });
    let had_failure = known.last.iter().flat_map(|it| &it.1.differences).any(is_failure);
    if let Some(failure) = differences.iter().find(|it| is_failure(it) && !had_failure) {
        let problem = failure.cause.to_string();
        tracing::warn!(mirror = %link.name, "{}", kelda_client::escape::line(&problem));
    }
    let pause = PAUSE + start.elapsed() + TIME_PER_REQUEST * std::mem::take(&mut known.requests);
    known.ended = Some((monotonic(), pause));
    known.last =
        Some((file, Compared { time_ms, metadata_offset, differences: differences.clone() }));
    Some(differences)
}

/// Dropping the future ends the round before its next request or write.
async fn round(
    core: &Core,
    (name, settings): (&str, &LinkSettings),
    source: &Source,
    (depth, settled): (Depth, Arc<Settled>),
) -> Outcome {
    let max_bytes = core.config().settings.int("kelda.schema.registry.max.bytes");
    let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
    let options = Options::new(name, &core.shared.cluster_id, max_bytes, depth);
    let ((_wants, wanted), (sender, outcome)) = (mpsc::channel(), oneshot::channel());
    let round = Round {
        shared: Arc::clone(&core.shared),
        schemas: Arc::clone(&source.schemas),
        properties: source.with_properties(Properties::clone).unwrap_or_default(),
        options: options.with_keep(settings.keep).after(settled),
        depth,
        wanted,
    };
    // The thread waits for the source for as long as that responds, so it belongs to no pool.
    let respond = move |outcome: Result<_, _>| drop(sender.send(outcome.ok()));
    drop(host::spawn_background(move || tasks::run_job(Task::Request, || round.run(), respond)));
    let outcome = tasks::idle(outcome).await.ok().flatten();
    outcome.unwrap_or_else(|| Error::Thread.into_outcome())
}

fn differences((report, outcome): &Outcome) -> Vec<Difference> {
    let stop = outcome.as_ref().err().filter(|it| !matches!(it, Stop::Sides(Error::Ended)));
    let losses = stop.map(ToString::to_string).into_iter().chain(report.losses.lines());
    let losses = losses.map(|reason| Cause::FailedSchemas { reason });
    let notes = report.notes.lines().map(|reason| Cause::OtherSchemas { reason });
    let causes = losses.chain(notes).chain(report.is_empty.then_some(Cause::NoSubjects));
    causes.map(Cause::of_link).collect()
}

/// This broker's part of the comparison. It is as old as the last round.
pub(super) fn compared(core: &Core, link: &LocalLink) -> Option<Compared> {
    let file = fingerprint(&link.source).filter(|_| is_manager(core))?;
    let (definition, topics) = (link.definition(), link.topics(core));
    if topics.contains_key(SCHEMAS.name) {
        return None;
    }
    let (time_ms, metadata_offset) = (core.wall_clock().0, core.image().offset().0);
    let mut compared = Compared { time_ms, metadata_offset, differences: Vec::new() };
    if are_needed(&definition, &topics) {
        let mut known = lock(&link.source.schemas.known);
        known.verification = definition.verification.or(known.verification);
        match known.last.as_ref().filter(|it| it.0 == file) {
            Some((_, last)) => compared.clone_from(last),
            None => {
                compared.metadata_offset = -1;
                compared.differences.push(Cause::StaleSchemas.of_link());
            }
        }
    }
    let is_written = |phase: Phase| !phase.is_copying() && phase != Phase::FailedOver;
    let note = match definition.settings.schemas {
        true => topics.values().any(|(_, it)| is_written(it.phase)).then_some(Cause::SchemasStay),
        false => (!definition.is_closed).then_some(Cause::UnselectedRegistry),
    };
    compared.differences.extend(note.map(Cause::of_link));
    Some(compared)
}

/// What a copy of the first subjects would find. Nothing is written.
pub(super) async fn predict(
    core: &Core,
    (name, settings): (&str, &LinkSettings),
    source: &Source,
) -> Vec<Difference> {
    if fingerprint(source).is_none()
        || mirror::topics_of(&core.image(), name).contains_key(SCHEMAS.name)
    {
        return Vec::new();
    }
    if !settings.schemas {
        return vec![Cause::UnselectedRegistry.of_link()];
    }
    let plan = (Depth::Sample, Arc::default());
    let outcome = timeout(2 * SAMPLE_TIME, round(core, (name, settings), source, plan));
    differences(&outcome.await.unwrap_or_else(|_| Error::Silent.into_outcome()))
}
