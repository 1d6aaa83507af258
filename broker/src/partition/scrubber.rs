//! The scrubber: reads every local replica from the disk at a limited rate, so that damage is found
//! while a healthy replica still exists. The checks are in [`storage::log::ScrubJob`].

use std::rc::{Rc, Weak};
use std::time::Duration;

use storage::log::ScrubCursor;
use tokio::time::sleep;

use super::Partition;
use super::read_error::report;
use crate::core::Core;

/// The time from the start of the broker to the first pass.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(5);
/// Bytes that one pool job verifies.
const STEP_BYTES: u64 = 4 << 20;
/// The least that a step counts against the rate, because it also opens files and seeks.
const STEP_COST_MIN: u64 = 256 << 10;

/// Runs on the first core, and has each core scrub its replicas in turn.
pub(crate) async fn run(core: Rc<Core>) {
    let setting = |name| u64::try_from(core.config().settings.int(name)).unwrap_or(0);
    let rate = setting("kelda.scrub.bytes.per.second");
    let interval = Duration::from_millis(setting("kelda.scrub.interval.ms"));
    if rate == 0 {
        return;
    }
    sleep(FIRST_PASS_DELAY.min(interval)).await;
    while !core.shared.is_stopping() {
        for owner in rotated(core.shared.placement.cores().collect()) {
            // An overloaded core is scrubbed in the next pass.
            let _ = core.on_core_async(owner, move |core| scrub_core(core, rate)).await;
        }
        let metrics = &core.shared.metrics.scrub;
        metrics.passes.inc();
        metrics.last_pass.set(core.wall_clock().0 / 1000);
        sleep(interval).await;
    }
}

/// Starts at a random item, so that a broker that restarts often still covers all its replicas.
fn rotated<T>(mut items: Vec<T>) -> Vec<T> {
    let first = uuid::Uuid::new_v4().as_u128().checked_rem(items.len() as u128);
    items.rotate_left(first.and_then(|first| usize::try_from(first).ok()).unwrap_or(0));
    items
}

async fn scrub_core(core: Rc<Core>, rate: u64) {
    // Closing a partition waits for every strong reference.
    let partitions = core.partitions.all().iter().map(Rc::downgrade).collect();
    for partition in rotated(partitions) {
        let mut cursor = ScrubCursor::default();
        while let Some(bytes) = step(&core, &partition, &mut cursor).await {
            let micros = bytes.max(STEP_COST_MIN).saturating_mul(1_000_000) / rate;
            sleep(Duration::from_micros(micros)).await;
        }
    }
}

/// Returns the bytes read, or `None` when the pass over this replica is over.
async fn step(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    cursor: &mut ScrubCursor,
) -> Option<u64> {
    let online = || {
        let partition = partition.upgrade().filter(|_| !core.shared.is_stopping());
        partition.filter(|partition| !partition.replica.borrow().is_offline())
    };
    let job = online()?.replica.borrow().log().scrub(cursor, STEP_BYTES)?;
    let metrics = &core.shared.metrics.scrub;
    match core.shared.pool.call_long(move || job.run()).await.ok()? {
        Ok(step) => {
            metrics.bytes.inc_by(step.bytes);
            metrics.rebuilt.inc_by(step.rebuilt_files.into());
            *cursor = step.cursor;
            Some(step.bytes)
        }
        // The step is retried after the pause.
        Err(failure) if failure.is_shortage() => Some(STEP_BYTES),
        Err(failure) => {
            let partition = online()?;
            metrics.damaged.inc_by(failure.damage().is_some().into());
            report(core, &partition, &failure.into());
            None
        }
    }
}
