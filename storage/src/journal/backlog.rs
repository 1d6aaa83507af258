//! The logs whose segments must be synced before the journal can reuse its space, oldest first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::drain::Drain;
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

/// What the journal's writers are doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Activity {
    /// A frame is queued or in flight.
    Writing,
    BetweenFrames,
    /// The last tick had no frame.
    Idle,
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
    /// Direct writes release their pins unasked, and those stay in `waiting` until the next tick.
    held: Arc<AtomicUsize>,
    ticks: u64,
    /// Replaces the usual number of concurrent syncs until the next tick.
    forced_syncs: Option<u64>,
    /// The next sync is urgent once the journal has consumed this much.
    urgent_bytes: u64,
    /// Urgent syncs hardly outpace the frames, so that they leave a steady part of a slow disk.
    pub(super) is_even: bool,
    pacer: Pacer,
    drain: Drain,
}

impl<O> Default for Backlog<O> {
    fn default() -> Self {
        Self {
            syncing: Vec::new(),
            waiting: VecDeque::new(),
            held: Arc::default(),
            ticks: 0,
            forced_syncs: None,
            urgent_bytes: 0,
            is_even: false,
            pacer: Pacer::default(),
            drain: Drain::default(),
        }
    }
}

impl<O> Backlog<O> {
    pub(super) fn pin(&mut self, owner: O, sequence: u64, consumed_bytes: u64) -> Pin {
        self.held.fetch_add(1, Ordering::Relaxed);
        let pin = Pin { is_released: Arc::default(), held: Arc::clone(&self.held) };
        let (is_released, tick) = (Arc::clone(&pin.is_released), self.ticks);
        self.waiting.push_back((Pinned { is_released, sequence, consumed_bytes, tick }, owner));
        pin
    }

    pub(super) fn drop_released(&mut self) {
        self.syncing.retain(|pinned| !pinned.is_released());
        while self.waiting.pop_front_if(|(pinned, _)| pinned.is_released()).is_some() {}
    }

    /// About how many logs need the journal.
    pub(super) fn len(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    pub(super) fn oldest_sequence(&self) -> Option<u64> {
        let waiting = self.waiting.front().map(|(pinned, _)| pinned);
        self.syncing.first().or(waiting).map(|pinned| pinned.sequence)
    }

    /// The next log that should sync its segment. Syncs delay frames, so they run one at a time
    /// until they fall behind. New frames make twice as many syncs urgent as they need themselves.
    /// The others are paced, unless the journal is nearly full.
    pub(super) fn next(
        &mut self,
        consumed_bytes: u64,
        capacity: u64,
        activity: Activity,
    ) -> Option<O> {
        let (oldest, _) = self.waiting.front()?;
        let (logs, lag) = (self.len().max(1) as u64, consumed_bytes - oldest.consumed_bytes);
        let target = (logs * BYTES_PER_SYNC).max(LAG_BYTES_MIN).min(capacity / 2).max(1);
        let excess = lag.checked_sub(target);
        if excess.is_none() {
            self.urgent_bytes = consumed_bytes;
        }
        let is_urgent = consumed_bytes >= self.urgent_bytes || lag >= capacity / 4 * 3;
        let is_old = excess.is_some() || self.ticks - oldest.tick >= AGE_TICKS_MAX;
        let is_unhindered = match activity {
            Activity::Writing => false,
            Activity::BetweenFrames => self.drain.is_due(oldest.consumed_bytes),
            Activity::Idle => true,
        };
        let allowed = match excess.filter(|_| is_urgent) {
            Some(excess) => (1 + SYNCS_MAX * excess / target).min(SYNCS_MAX),
            None => u64::from(is_unhindered || (is_old && self.pacer.is_due())),
        };
        let is_due = (self.syncing.len() as u64) < self.forced_syncs.unwrap_or(allowed);
        let (pinned, owner) = self.waiting.pop_front_if(|_| is_due)?;
        self.syncing.push(pinned);
        self.pacer.sync_started();
        self.drain.sync_started();
        // A slow disk saves up for one round of concurrent syncs, and a paced sync leaves no debt.
        let step = target / logs * if self.is_even { 7 } else { 4 } / 8;
        let least = consumed_bytes.saturating_sub(SYNCS_MAX * step);
        self.urgent_bytes = self.urgent_bytes.clamp(least, consumed_bytes) + step;
        Some(owner)
    }

    pub(super) fn note_durable_frame(&mut self) {
        self.pacer.frames += 1;
        self.drain.note_durable_frame();
    }

    /// Returns whether a burst has left logs to sync.
    pub(super) fn step(&mut self, consumed_bytes: u64, capacity: u64) -> bool {
        self.drain.step(consumed_bytes, capacity);
        self.waiting.front().is_some_and(|(oldest, _)| self.drain.is_due(oldest.consumed_bytes))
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
    const FRAMES_PER_TICK: u64 = 250;

    /// Logs that write in turn, and whose syncs complete before the next frame.
    #[derive(Default)]
    struct Load {
        backlog: Backlog<u64>,
        pins: std::collections::BTreeMap<u64, Pin>,
        consumed_bytes: u64,
        writes: u64,
        /// Whether the disk is ever free between two frames.
        has_gaps: bool,
        gap_syncs_max: u64,
    }

    impl Load {
        /// A tick in which each frame has batches of ten of these logs. Returns its syncs.
        fn tick(&mut self, logs: u64, megabytes: u64) -> u64 {
            let mut syncs = 0;
            for frame in 1..=FRAMES_PER_TICK {
                for log in (self.writes..).take(10).map(|write| write % logs) {
                    let pin = || self.backlog.pin(log, self.writes, self.consumed_bytes);
                    self.pins.entry(log).or_insert_with(pin);
                }
                self.writes += 10;
                self.consumed_bytes += (megabytes << 20) / FRAMES_PER_TICK;
                self.backlog.note_durable_frame();
                let activity =
                    if self.has_gaps { Activity::BetweenFrames } else { Activity::Writing };
                let before = syncs;
                while let Some(log) = self.backlog.next(self.consumed_bytes, CAPACITY, activity) {
                    self.pins.remove(&log).expect("pinned").release();
                    self.backlog.drop_released();
                    syncs += 1;
                }
                self.gap_syncs_max = self.gap_syncs_max.max(syncs - before);
                if frame * 20 % FRAMES_PER_TICK < 20 {
                    self.backlog.step(self.consumed_bytes, CAPACITY);
                }
            }
            self.backlog.tick();
            syncs
        }

        fn lag(&self) -> u64 {
            self.backlog
                .waiting
                .front()
                .map_or(0, |(it, _)| self.consumed_bytes - it.consumed_bytes)
        }
    }

    #[test]
    fn the_gaps_of_a_light_load_take_the_syncs_of_a_burst_within_two_ticks() {
        for burst_ticks in [1, 3, 10] {
            let mut load = Load { has_gaps: true, ..Load::default() };
            (0..50).for_each(|_| _ = load.tick(100, 3));
            (0..burst_ticks).for_each(|_| _ = load.tick(1000, 100));
            load.gap_syncs_max = 0;
            (0..2).for_each(|_| _ = load.tick(100, 3));
            assert!(load.backlog.len() <= 100 && load.lag() < 8 << 20, "{}", load.lag());
            assert!(load.gap_syncs_max <= 5, "{}", load.gap_syncs_max);
            assert!((0..90).all(|_| load.tick(100, 3) <= PACED_SYNCS_MIN + 3));
        }
    }

    #[test]
    fn gaps_add_no_syncs_to_a_steady_load_and_few_after_a_stall() {
        for (megabytes, has_stalls) in [(3, true), (30, false), (100, false), (100, true)] {
            let [with, without] = [true, false].map(|has_gaps| {
                let mut load = Load { has_gaps, ..Load::default() };
                let tick = |tick| {
                    for _ in (0..6).filter(|_| has_stalls && tick % 5 == 4) {
                        load.backlog.step(load.consumed_bytes, CAPACITY);
                    }
                    load.tick(1000, megabytes)
                };
                (0..30).map(tick).sum::<u64>()
            });
            let extra = if has_stalls { without / 5 } else { 0 };
            assert!(
                with.abs_diff(without) <= extra,
                "{megabytes} MB/s: {with} and {without} syncs"
            );
        }
    }

    #[test]
    fn a_light_load_without_gaps_meets_few_syncs_of_a_burst_until_none_is_left() {
        for burst_ticks in [1, 3, 10] {
            let mut load = Load::default();
            (0..burst_ticks).for_each(|_| _ = load.tick(1000, 100));
            let syncs = Vec::from_iter((0..90).map(|_| load.tick(100, 3)));
            assert!(syncs.iter().all(|it| *it <= PACED_SYNCS_MIN + 3), "{syncs:?}");
            assert!(load.backlog.len() <= 100, "{syncs:?}");
        }
    }

    #[test]
    fn pins_that_a_fast_log_has_released_do_not_postpone_the_sync_of_a_slow_one() {
        let mut backlog = Backlog::default();
        let _slow = backlog.pin("slow", 0, 0);
        let due = (1..100).map(|writes| writes * (200 << 10)).find(|&consumed| {
            backlog.pin("fast", consumed, consumed).release();
            backlog.next(consumed, CAPACITY, Activity::Writing) == Some("slow")
        });
        assert_eq!((due, backlog.len()), (Some(LAG_BYTES_MIN.next_multiple_of(200 << 10)), 1));
    }

    #[test]
    fn even_syncs_come_at_a_steady_rate() {
        let spread = |is_even| {
            let mut load = Load::default();
            load.backlog.is_even = is_even;
            let syncs = Vec::from_iter((0..200).map(|_| load.tick(1000, 40)).skip(100));
            syncs.iter().max().expect("ticks") - syncs.iter().min().expect("ticks")
        };
        assert!(spread(true) < spread(false) * 2 / 3, "{} and {}", spread(true), spread(false));
    }

    #[test]
    fn syncs_keep_up_with_a_heavy_load_whatever_came_before() {
        for (logs, is_even) in
            [6, 100, 1000, 10_000].into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            let mut load = Load::default();
            load.backlog.is_even = is_even;
            (0..10).for_each(|_| _ = load.tick(1000, 100));
            (0..20).for_each(|_| _ = load.tick(logs, 100));
            let lag_max = (2 * (logs * BYTES_PER_SYNC).max(LAG_BYTES_MIN)).min(CAPACITY / 5 * 4);
            for _ in 0..10 {
                load.tick(logs, 100);
                assert!(load.lag() <= lag_max, "{logs} logs: {}", load.lag());
            }
        }
    }
}
