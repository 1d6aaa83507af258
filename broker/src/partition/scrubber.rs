//! The scrubber: reads every local replica from the disk at a limited rate, so that damage is found
//! while a healthy replica still exists. The checks are in [`storage::log::ScrubJob`].

use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use storage::log::ScrubCursor;
use tokio::time::sleep;

use super::Partition;
use super::read_error::report;
use crate::core::Core;
use crate::runtime::background::Background;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks;

/// The time from the start of the broker to the first pass.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(4);
/// Bytes that one pool job verifies.
const STEP_BYTES: u64 = 4 << 20;
/// The least that a step counts against the rate, because it also opens files and seeks.
const STEP_COST_MIN: u64 = 256 << 10;
/// The replicas that a core passes over before it serves requests again.
const REPLICAS_A_STEP: usize = 1_024;
/// The automatic rate aims at a pass of this length.
const PASS_SECONDS: u64 = 2 * 24 * 3600;
/// The lowest automatic rate, in bytes per second.
const RATE_MIN: u64 = 8 << 20;
/// The part of the time in which the scrubber may read from a disk that is always busy, and from
/// one that is idle.
const DISK_SHARES: (f64, f64) = (0.1, 0.5);
/// How often a pass adapts its rate to the size of the data.
const RESIZE_INTERVAL: Duration = Duration::from_secs(600);

/// Decides the pause after each step. It does no IO.
#[derive(Clone, Copy, Debug)]
struct Pace {
    /// `kelda.scrub.bytes.per.second`, if it is set.
    fixed: Option<u64>,
    /// What a whole pass counts against the rate.
    pass_bytes: u64,
    sized: Option<Instant>,
    /// The part of the recent steps that found no other operation on the disk.
    idle: f64,
}

impl Pace {
    fn observe(&mut self, is_busy: bool) {
        self.idle += (f64::from(u8::from(!is_busy)) - self.idle) / 16.0;
    }

    /// A step's duration includes its wait for the disk, so any load on the disk extends the pause.
    fn pause(&self, bytes: u64, took: Duration) -> Duration {
        let at =
            |rate| Duration::from_micros(bytes.max(STEP_COST_MIN).saturating_mul(1_000_000) / rate);
        if let Some(rate) = self.fixed {
            return at(rate);
        }
        let share = DISK_SHARES.0 + (DISK_SHARES.1 - DISK_SHARES.0) * self.idle;
        let for_size = at((self.pass_bytes / PASS_SECONDS).max(RATE_MIN)).saturating_sub(took);
        for_size.max(took.mul_f64(1.0 / share - 1.0)).min(at(RATE_MIN))
    }
}

/// Runs on the first core, and has each core scrub its replicas in turn.
pub(crate) async fn run(core: Rc<Core>) {
    let setting = |name| core.config().settings.optional_int(name).map(i64::unsigned_abs);
    let fixed = setting("kelda.scrub.bytes.per.second");
    let interval = Duration::from_millis(setting("kelda.scrub.interval.ms").unwrap_or(0));
    if fixed == Some(0) {
        return tasks::retire();
    }
    sleep(FIRST_PASS_DELAY.min(interval)).await;
    while !core.shared.is_stopping() {
        let mut pace = Pace { fixed, pass_bytes: 0, sized: None, idle: 0.0 };
        for owner in rotated(core.shared.placement.cores().collect()) {
            // An overloaded core is scrubbed in the next pass.
            pace = core.on_core_async(owner, move |it| scrub_core(it, pace)).await.unwrap_or(pace);
        }
        let metrics = &core.shared.metrics.scrub;
        metrics.passes.inc();
        metrics.last_pass.set(core.wall_clock().0 / 1000);
        tasks::pause(interval).await;
    }
}

/// Starts at a random item, so that a broker that restarts often still covers all its replicas.
fn rotated<T>(mut items: Vec<T>) -> Vec<T> {
    let first = uuid::Uuid::new_v4().as_u128().checked_rem(items.len() as u128);
    items.rotate_left(first.and_then(|first| usize::try_from(first).ok()).unwrap_or(0));
    items
}

async fn scrub_core(core: Rc<Core>, mut pace: Pace) -> Pace {
    // Closing a partition waits for every strong reference.
    let all = core.partitions.all().iter().map(|it| (Rc::downgrade(it), it.directory)).collect();
    for (count, (partition, directory)) in (1..).zip(rotated(all)) {
        let mut cursor = ScrubCursor::default();
        loop {
            if pace.fixed.is_none()
                && pace.sized.is_none_or(|at| at + RESIZE_INTERVAL <= core.now())
            {
                (pace.pass_bytes, pace.sized) = (pass_bytes(&core).await, Some(core.now()));
            }
            let (is_busy, began) = (core.shared.progress.is_busy(directory), monotonic());
            let Some(bytes) = step(&core, &partition, &mut cursor).await else { break };
            pace.observe(is_busy);
            tasks::pause(pace.pause(bytes, monotonic() - began)).await;
        }
        if count % REPLICAS_A_STEP == 0 {
            tokio::task::yield_now().await;
        }
    }
    pace
}

/// What the replicas of all cores count against the rate.
async fn pass_bytes(core: &Rc<Core>) -> u64 {
    let of_core = |core: Rc<Core>| async move {
        let mut bytes = 0;
        for (count, partition) in (1..).zip(core.partitions.all()) {
            bytes += partition.replica.borrow().log().size_bytes().max(STEP_COST_MIN);
            if count % REPLICAS_A_STEP == 0 {
                tokio::task::yield_now().await;
            }
        }
        bytes
    };
    let mut bytes = 0;
    for owner in core.shared.placement.cores() {
        bytes += core.on_core_async(owner, of_core).await.unwrap_or(0);
    }
    bytes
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
    let run =
        move || tasks::contain(|| job.run()).unwrap_or_else(|_| Err(super::offline::panicked()));
    match core.shared.pool.call_in(Background::Scan, run).await.ok()? {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The hours of a pass over a disk that needs `step_ms` for each step.
    fn hours(fixed: Option<u64>, gigabytes: u64, step_ms: u64, is_busy: bool) -> u64 {
        let pass_bytes = gigabytes * 1_000_000_000;
        let mut pace = Pace { fixed, pass_bytes, sized: None, idle: 0.5 };
        (0..200).for_each(|_| pace.observe(is_busy));
        let took = Duration::from_millis(step_ms);
        let step = took + pace.pause(STEP_BYTES, took);
        (step.mul_f64(pass_bytes as f64 / STEP_BYTES as f64).as_secs() + 1800) / 3600
    }

    #[test]
    fn the_automatic_rate_follows_the_size_of_the_data_and_the_idle_time_of_the_disk() {
        assert_eq!(hours(None, 100, 4, false), 3, "the lowest rate");
        assert_eq!(hours(None, 10_000, 4, false), 48);
        assert_eq!(hours(None, 10_000, 4, true), 48, "a tenth of a fast disk is enough");
        assert_eq!(hours(None, 10_000, 40, false), 53, "half of a slow, idle disk");
        assert_eq!(hours(None, 10_000, 40, true), 265, "a tenth of a slow, busy disk");
        assert_eq!(hours(None, 10_000, 400, true), hours(Some(RATE_MIN), 10_000, 400, true));
    }

    #[test]
    fn an_explicit_rate_depends_on_neither() {
        assert_eq!(hours(Some(1 << 20), 100, 0, false), 26);
        assert_eq!(hours(Some(1 << 20), 10_000, 0, true), 2649);
    }
}
