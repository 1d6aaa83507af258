//! The scrubber: reads every local replica from the disk at a limited rate, so that damage is found
//! while a healthy replica still exists. The checks are in [`storage::log::ScrubJob`].
//!
//! It goes round the replicas in a fixed order, and saves its position after each step. A pass is
//! one round from the position that the broker found at its start.

mod pace;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::Offset;
use storage::log::ScrubCursor;
use tokio::time::sleep;

use self::pace::{Pace, STEP_BYTES, STEP_COST_MIN};
use super::Partition;
use super::read_error::report;
use crate::core::Core;
use crate::log_dirs::Directories;
use crate::runtime::background::Background;
use crate::runtime::clock::monotonic;
use crate::runtime::device::Priority;
use crate::runtime::tasks;

/// The time from the start of the broker to the first pass.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(4);
/// The replicas that a core passes over before it serves requests again.
const REPLICAS_A_STEP: usize = 1_024;
/// How often the scrubber adapts its rate to the size of the data, and checks the logs opened since.
const SURVEY_INTERVAL: Duration = Duration::from_secs(600);

/// The part of one replica that is verified in one go.
#[derive(Clone, Debug)]
struct Stage {
    key: Key,
    cursor: ScrubCursor,
    /// Where the pass began, if the stage completes it.
    end: Option<Offset>,
    /// The stage makes the checks that opening the log has deferred, and is no part of a pass.
    is_quick: bool,
}

/// What the cores hold.
#[derive(Default)]
struct Survey {
    keys: Vec<Key>,
    /// The replicas with deferred checks.
    unchecked: Vec<Key>,
    /// What all replicas count against the rate.
    bytes: u64,
}

/// Runs on the first core, and has the owner of each replica scrub it.
pub(crate) async fn run(core: Rc<Core>) {
    let setting = |name| core.config().settings.optional_int(name).map(i64::unsigned_abs);
    let fixed = setting("kelda.scrub.bytes.per.second");
    let interval = Duration::from_millis(setting("kelda.scrub.interval.ms").unwrap_or(0));
    if fixed == Some(0) {
        return tasks::retire();
    }
    sleep(FIRST_PASS_DELAY.min(interval)).await;
    let directories = Arc::clone(&core.shared.directories);
    let read = move || directories.all().find_map(|it| it.log_dir.scrub_position());
    let saved = core.shared.pool.call_in(Background::Scan, read).await.ok().flatten();
    let start = saved.map(|(topic, index, offset)| ((topic, index), offset));
    let mut pace = Pace::new(fixed);
    while !core.shared.is_stopping() {
        pass(&core, start, &mut pace).await;
        if core.shared.is_stopping() {
            return;
        }
        let metrics = &core.shared.metrics.scrub;
        metrics.passes.inc();
        metrics.last_pass.set(core.wall_clock().0 / 1000);
        let mut rest = interval;
        while rest > SURVEY_INTERVAL {
            tasks::pause(SURVEY_INTERVAL).await;
            check_opened(&core, &mut pace).await;
            rest -= SURVEY_INTERVAL;
        }
        tasks::pause(rest).await;
    }
}

/// One round of `keys` from `start`.
fn stages(mut keys: Vec<Key>, start: Option<(Key, Offset)>) -> Vec<Stage> {
    keys.sort_unstable();
    let stage = |key| Stage { key, cursor: ScrubCursor::default(), end: None, is_quick: false };
    let first = start.map_or(0, |(key, _)| keys.partition_point(|it| *it < key));
    keys.rotate_left(first);
    let mut stages = Vec::from_iter(keys.into_iter().map(stage));
    if let Some(((key, offset), first)) = start.zip(stages.first_mut())
        && first.key == key
    {
        first.cursor = ScrubCursor::at(offset);
        stages.push(Stage { end: Some(offset), ..stage(key) });
    }
    stages
}

async fn pass(core: &Rc<Core>, start: Option<(Key, Offset)>, pace: &mut Pace) {
    let keys = check_opened(core, pace).await;
    let mut next_survey = core.now() + SURVEY_INTERVAL;
    for (count, stage) in (1..).zip(stages(keys, start)) {
        let mut rest = Some(stage);
        while let Some(stage) = rest {
            if next_survey <= core.now() {
                check_opened(core, pace).await;
                next_survey = core.now() + SURVEY_INTERVAL;
            }
            rest = on_owner(core, stage, pace, Some(next_survey)).await;
        }
        if count % REPLICAS_A_STEP == 0 {
            tokio::task::yield_now().await;
        }
    }
}

/// Measures the replicas, and makes the checks that opening their logs has deferred. Returns them.
async fn check_opened(core: &Rc<Core>, pace: &mut Pace) -> Vec<Key> {
    let Survey { keys, unchecked, bytes } = survey(core).await;
    pace.pass_bytes = bytes;
    publish(core, pace);
    for key in unchecked {
        let stage =
            Stage { key, cursor: ScrubCursor::of_deferred_checks(), end: None, is_quick: true };
        on_owner(core, stage, pace, None).await;
    }
    keys
}

async fn survey(core: &Rc<Core>) -> Survey {
    let of_core = |core: Rc<Core>| async move {
        let mut survey = Survey::default();
        for (count, partition) in (1..).zip(core.partitions.all()) {
            let key = (partition.topic.id, partition.index);
            {
                let replica = partition.replica.borrow();
                let quick = replica.log().scrub(&ScrubCursor::of_deferred_checks(), 0);
                survey.unchecked.extend(quick.map(|_| key));
                survey.bytes += replica.log().size_bytes().max(STEP_COST_MIN);
            }
            survey.keys.push(key);
            if count % REPLICAS_A_STEP == 0 {
                tokio::task::yield_now().await;
            }
        }
        survey
    };
    let mut all = Survey::default();
    for owner in core.shared.placement.cores() {
        // An overloaded core is scrubbed in the next pass.
        let Survey { keys, unchecked, bytes } =
            core.on_core_async(owner, of_core).await.unwrap_or_default();
        all.keys.extend(keys);
        all.unchecked.extend(unchecked);
        all.bytes += bytes;
    }
    all
}

fn publish(core: &Core, pace: &Pace) {
    let time = pace.pass_time().unwrap_or_default();
    core.shared.metrics.scrub.pass_seconds.set(time.as_secs().try_into().unwrap_or(i64::MAX));
    let hours = if pace::is_too_slow(time) { time.as_secs() / 3600 } else { 0 };
    core.shared.progress.slow_scrub_hours.store(hours, Ordering::Relaxed);
}

/// Returns what is left of the stage at `deadline`.
async fn on_owner(
    core: &Rc<Core>,
    mut stage: Stage,
    pace: &mut Pace,
    deadline: Option<Instant>,
) -> Option<Stage> {
    let (owner, mut own) = (core.owner_of(stage.key.0, stage.key.1), *pace);
    let scrub = move |core: Rc<Core>| async move {
        while deadline.is_none_or(|deadline| core.now() < deadline) {
            if step(&core, &mut stage, &mut own).await.is_none() {
                return (None, own);
            }
        }
        (Some(stage), own)
    };
    let rest;
    (rest, *pace) = core.on_core_async(owner, scrub).await.ok()?;
    rest
}

/// Closing a partition waits for every strong reference, so none is kept across an `await`.
fn online(core: &Core, (topic, index): Key) -> Option<Rc<Partition>> {
    let place = core.partitions.topic_by_id(topic)?.place(index);
    let partition = place.here().filter(|_| !core.shared.is_stopping())?;
    (!partition.replica.borrow().is_offline()).then(|| Rc::clone(partition))
}

/// Makes one step, and the pause after it. Returns `None` when the stage is over.
async fn step(core: &Rc<Core>, stage: &mut Stage, pace: &mut Pace) -> Option<()> {
    let Stage { key, is_quick, .. } = *stage;
    stage.end.is_none_or(|end| stage.cursor.offset() < end).then_some(())?;
    let (job, directory, space) = online(core, key).and_then(|it| {
        let bytes = it.space.device.piece_bytes().unwrap_or(STEP_BYTES);
        let job = it.replica.borrow().log().scrub(&stage.cursor, bytes)?;
        Some((job, it.directory, Arc::clone(&it.space)))
    })?;
    let (is_busy, began) = (core.shared.progress.is_busy(directory), monotonic());
    let (metrics, directories) = (&core.shared.metrics.scrub, Arc::clone(&core.shared.directories));
    let run = move || {
        let step =
            tasks::contain(|| job.run()).unwrap_or_else(|_| Err(super::offline::panicked()))?;
        if !is_quick {
            save_position(&directories, key, step.cursor.offset());
        }
        Ok::<_, storage::log::DirectoryFailed>(step)
    };
    let bytes = match core.shared.pool.call_in(Background::Scan, run).await.ok()? {
        Ok(step) => {
            metrics.bytes.inc_by(step.bytes);
            metrics.rebuilt.inc_by(step.rebuilt_files.into());
            stage.cursor = step.cursor;
            (step.bytes + step.other_bytes).max(if is_quick { 0 } else { STEP_COST_MIN })
        }
        // The step is retried after the pause.
        Err(failure) if failure.is_shortage() => STEP_BYTES,
        Err(failure) => {
            let partition = online(core, key)?;
            metrics.damaged.inc_by(failure.damage().is_some().into());
            report(core, &partition, &failure.into());
            return None;
        }
    };
    let turn = space.device.join(Priority::Maintenance, bytes);
    tasks::pause(pace.pause(bytes, monotonic() - began, is_busy)).await;
    tasks::idle(space.device.wait(turn)).await;
    if !is_quick {
        pace.note_progress(bytes, monotonic() - began);
        publish(core, pace);
    }
    Some(())
}

/// The first log directory that works has the position. Blocks.
fn save_position(directories: &Directories, (topic, index): Key, offset: Offset) {
    if let Some(directory) = directories.all().find(|it| !it.is_offline()) {
        directory.log_dir.save_scrub_position(topic, index, offset);
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};

    use super::*;

    #[test]
    fn a_pass_goes_once_round_from_the_saved_position() {
        let key = |index| (TopicId(Uuid::from_u128(1)), PartitionIndex(index));
        let round = |start: Option<(i32, i64)>| {
            let start = start.map(|(index, offset)| (key(index), Offset(offset)));
            let brief = |it: Stage| (it.key.1.0, it.cursor.offset().0, it.end.map(|end| end.0));
            Vec::from_iter(stages([4, 0, 2].map(key).into(), start).into_iter().map(brief))
        };
        assert_eq!(round(None), [(0, 0, None), (2, 0, None), (4, 0, None)]);
        assert_eq!(
            round(Some((2, 70))),
            [(2, 70, None), (4, 0, None), (0, 0, None), (2, 0, Some(70))]
        );
        assert_eq!(round(Some((3, 70))), [(4, 0, None), (0, 0, None), (2, 0, None)]);
        assert_eq!(round(Some((9, 70))), round(None));
    }
}
