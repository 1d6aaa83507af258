//! The logs whose segments must be synced before the journal can reuse its space, oldest first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::log::Pin;

/// A sync should cover about this much of a segment, to amortise its fixed cost.
const BYTES_PER_SYNC: u64 = 256 << 10;
/// A frame waits for the sync that is ahead of it at the device, so few logs must not sync much more.
const LAG_BYTES_MIN: u64 = 2 << 20;
const AGE_TICKS_MAX: u64 = 60;
const SYNCS_MAX: u64 = 32;
/// Syncs that are not urgent get a budget for each tick: this many,
const PACED_SYNCS_MIN: u64 = 48;
/// or enough to sync all logs in this many ticks.
const PACED_TICKS: u64 = 30;

/// Spreads the syncs that are not urgent over the frames of a tick. Each starts when a frame has
/// become durable, so under a light load it ends before the next frame begins.
#[derive(Debug, Default)]
struct Pacer {
    frames: u64,
    /// The syncs that the rest of this tick may start.
    budget: u64,
    frames_per_sync: u64,
    /// The value of `frames` from which the next sync may start.
    next_frame: u64,
}

impl Pacer {
    fn is_due(&self) -> bool {
        self.budget > 0 && self.frames >= self.next_frame
    }

    fn sync_started(&mut self) {
        self.budget = self.budget.saturating_sub(1);
        self.next_frame = self.frames + self.frames_per_sync;
    }

    fn tick(&mut self, logs: u64) {
        let budget = PACED_SYNCS_MIN.max(logs / PACED_TICKS);
        let frames_per_sync = self.frames / budget;
        *self = Self { frames: 0, budget, frames_per_sync, next_frame: frames_per_sync };
    }
}

#[derive(Debug)]
struct Pinned {
    is_released: Arc<AtomicBool>,
    sequence: u64,
    consumed_bytes: u64,
    tick: u64,
}

impl Pinned {
    fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Acquire)
    }
}

#[derive(Debug)]
pub(super) struct Backlog<O> {
    syncing: Vec<Pinned>,
    waiting: VecDeque<(Pinned, O)>,
    ticks: u64,
    /// Replaces the usual number of concurrent syncs until the next tick.
    forced_syncs: Option<u64>,
    /// The largest target since the lag was last within its target. Only a lag above this is urgent.
    peak_target: u64,
    pacer: Pacer,
}

impl<O> Default for Backlog<O> {
    fn default() -> Self {
        Self {
            syncing: Vec::new(),
            waiting: VecDeque::new(),
            ticks: 0,
            forced_syncs: None,
            peak_target: 0,
            pacer: Pacer::default(),
        }
    }
}

impl<O> Backlog<O> {
    pub(super) fn pin(&mut self, owner: O, sequence: u64, consumed_bytes: u64) -> Pin {
        let pin = Pin(Arc::default());
        let (is_released, tick) = (Arc::clone(&pin.0), self.ticks);
        self.waiting.push_back((Pinned { is_released, sequence, consumed_bytes, tick }, owner));
        pin
    }

    pub(super) fn drop_released(&mut self) {
        self.syncing.retain(|pinned| !pinned.is_released());
        while self.waiting.pop_front_if(|(pinned, _)| pinned.is_released()).is_some() {}
    }

    /// About how many logs need the journal.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.syncing.len()
    }

    pub(super) fn oldest_sequence(&self) -> Option<u64> {
        let waiting = self.waiting.front().map(|(pinned, _)| pinned);
        self.syncing.first().or(waiting).map(|pinned| pinned.sequence)
    }

    /// The next log that should sync its segment. Syncs delay frames, so they run one at a time
    /// until they fall behind. The target falls with each log that a finished burst has left, but
    /// that alone makes no sync urgent.
    pub(super) fn next(&mut self, consumed_bytes: u64, capacity: u64, is_idle: bool) -> Option<O> {
        let (oldest, _) = self.waiting.front()?;
        let logs = self.len() as u64;
        let (lag, lag_max) = (consumed_bytes - oldest.consumed_bytes, (capacity / 2).max(1));
        let target = (logs * BYTES_PER_SYNC).max(LAG_BYTES_MIN).min(lag_max);
        let is_behind = lag >= target;
        let peak = if is_behind { self.peak_target.clamp(target, lag_max) } else { target };
        self.peak_target = peak;
        let is_old = self.ticks - oldest.tick >= AGE_TICKS_MAX;
        let allowed = match lag.checked_sub(peak) {
            Some(excess) => (1 + SYNCS_MAX * excess / peak).min(SYNCS_MAX),
            None => u64::from(is_idle || ((is_behind || is_old) && self.pacer.is_due())),
        };
        let is_due = (self.syncing.len() as u64) < self.forced_syncs.unwrap_or(allowed);
        let (pinned, owner) = self.waiting.pop_front_if(|_| is_due)?;
        self.syncing.push(pinned);
        self.pacer.sync_started();
        Some(owner)
    }

    pub(super) fn note_durable_frame(&mut self) {
        self.pacer.frames += 1;
    }

    /// Makes all logs sync as soon as possible, or none, until the next tick.
    pub(super) fn force(&mut self, may_sync: bool) {
        self.forced_syncs = Some(if may_sync { SYNCS_MAX } else { 0 });
    }

    pub(super) fn tick(&mut self) {
        (self.ticks, self.forced_syncs) = (self.ticks + 1, None);
        self.waiting.retain(|(pinned, _)| !pinned.is_released());
        self.pacer.tick(self.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 1 << 30;
    const LOGS: u64 = 1000;
    const BURST_BYTES: u64 = LOGS * BYTES_PER_SYNC;

    /// Each log has written in turn, until the first one was due.
    fn after_burst() -> (Backlog<u64>, Vec<Option<Pin>>) {
        let mut backlog = Backlog::default();
        let pins = (0..LOGS).map(|log| Some(backlog.pin(log, log, log * BYTES_PER_SYNC))).collect();
        (backlog, pins)
    }

    /// Completes the syncs that start at once, and returns their number.
    fn sync(backlog: &mut Backlog<u64>, pins: &mut [Option<Pin>], consumed_bytes: u64) -> u64 {
        let logs =
            Vec::from_iter(std::iter::from_fn(|| backlog.next(consumed_bytes, CAPACITY, false)));
        for log in &logs {
            pins[usize::try_from(*log).expect("small")].take().expect("pinned").release();
        }
        backlog.drop_released();
        logs.len() as u64
    }

    #[test]
    fn a_light_load_after_a_burst_meets_few_syncs_until_none_is_left() {
        let (mut backlog, mut pins) = after_burst();
        let mut consumed_bytes = BURST_BYTES;
        for _tick in 0..30 {
            let mut syncs = 0;
            for _frame in 0..250 {
                consumed_bytes += 12 << 10;
                backlog.note_durable_frame();
                let started = sync(&mut backlog, &mut pins, consumed_bytes);
                assert!(started <= 1 && sync(&mut backlog, &mut pins, consumed_bytes) == 0);
                syncs += started;
            }
            assert!(syncs <= PACED_SYNCS_MIN, "{syncs}");
            backlog.tick();
        }
        assert_eq!(backlog.len(), 0);
    }

    #[test]
    fn syncs_that_fall_behind_a_heavy_load_are_not_paced() {
        let (mut backlog, mut pins) = after_burst();
        assert_eq!(sync(&mut backlog, &mut pins, BURST_BYTES), 1);
        assert_eq!(sync(&mut backlog, &mut pins, BURST_BYTES), 0);
        assert_eq!(sync(&mut backlog, &mut pins, 3 * BURST_BYTES), SYNCS_MAX);
    }
}
