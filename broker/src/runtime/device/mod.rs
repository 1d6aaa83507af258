//! [`Device`]: the disk below a file system, as all cores see it (docs/volumes.md).
//!
//! The first core measures it. The [model](model) learns its [limits], decides how logs write, and
//! gives each [`Priority`] its [share](shares). An append reads only atomics.

pub(crate) mod counters;
mod limits;
mod model;
mod shares;
#[cfg(test)]
mod tests;

use std::num::NonZeroU32;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use self::counters::{Counters, Counts};
use self::limits::Interval;
pub(crate) use self::limits::Resource;
use self::model::Model;
pub(crate) use self::model::{Admitted, Policy, SYNC_OPERATIONS, View};
pub(crate) use self::shares::{Priority, Turn};
use super::clock::monotonic;
use super::{host, lock};

/// The shortest time between two measurements. The caller's timer makes it a tenth of a second.
const INTERVAL: Duration = Duration::from_millis(80);
/// Other work has the device to itself once no log has synced anything for this long.
const QUIET: Duration = Duration::from_secs(10);
/// Work that waits for its turn reads the counters at most this often.
const STEP: Duration = Duration::from_micros(500);
/// A waiting turn notices after this time that the device is no longer paced.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// The most that background work transfers at a time while it takes turns.
pub(crate) const PIECE_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
struct State {
    model: Model,
    counters: Option<Counters>,
    /// The counts when the interval began, and the newest ones.
    counts: Option<(Instant, Counts)>,
    newest: Option<(Instant, Counts)>,
    last_write: Option<Instant>,
    /// When the device would have finished the transfers that were spaced out.
    spaced_until: Option<Instant>,
}

/// The default has no limits and is never measured.
#[derive(Debug, Default)]
pub(crate) struct Device {
    state: Mutex<State>,
    /// The fields of the [`Policy`].
    sync_bytes: [AtomicU32; 2],
    gathers: AtomicBool,
    prefers_page_cache: AtomicBool,
    shares_journal: AtomicBool,
    is_pacing: AtomicBool,
    /// A log has waited for the device since the last measurement.
    is_written: AtomicBool,
    /// Without the kernel's counters, stated limits are compared with the broker's own estimate.
    is_estimated: AtomicBool,
    estimate: [AtomicU64; 2],
    /// What work with a priority has asked for since the last measurement.
    job_bytes: AtomicU64,
}

impl Device {
    /// Starts to measure the device with this number. `stated` has a setting for each [`Resource`].
    /// Returns false if its limits can neither be learned nor are stated.
    pub(crate) fn start(&self, number: Option<u64>, stated: [Option<u64>; 2], cores: u16) -> bool {
        let (model, counters) = (Model::new(stated, cores), number.and_then(Counters::open));
        let has_limit = model.view().limits.iter().any(Option::is_some);
        self.is_estimated.store(counters.is_none() && has_limit, Relaxed);
        // The quiet after a start shows the latency of the idle device.
        self.is_written.store(true, Relaxed);
        let mut state = lock(&self.state);
        *state = State { model, counters, ..State::default() };
        self.publish(&state.model);
        state.counters.is_some() || stated.iter().any(Option::is_some)
    }

    /// Notes a log's write. It has `operations` if it waits for the device.
    #[inline]
    pub(crate) fn note_write(&self, bytes: usize, operations: u64) {
        if operations > 0 && !self.is_written.load(Relaxed) {
            self.is_written.store(true, Relaxed);
        }
        self.count([bytes as u64, operations]);
    }

    #[inline]
    fn count(&self, amounts: [u64; 2]) {
        if self.is_estimated.load(Relaxed) {
            self.estimate.iter().zip(amounts).for_each(|(sum, it)| _ = sum.fetch_add(it, Relaxed));
        }
    }

    /// Call about twenty times a second. Returns the views before and after a measurement.
    pub(crate) fn measure(&self, now: Instant) -> Option<[View; 2]> {
        let mut state = lock(&self.state);
        if state.counts.is_some_and(|(at, _)| now < at + INTERVAL) {
            return None;
        }
        if self.is_written.swap(false, Relaxed) {
            state.last_write = Some(now);
        }
        let is_used = state.last_write.is_some_and(|at| now <= at + QUIET);
        if is_used {
            self.advance(&mut state, now);
        }
        let newest = state.newest.filter(|_| is_used);
        let before = std::mem::replace(&mut state.counts, newest);
        let job_bytes = self.job_bytes.swap(0, Relaxed) as f64;
        let view = before.map(|_| state.model.view())?;
        match before.zip(newest).and_then(|(before, newest)| between(before, newest)) {
            Some(interval) => state.model.add(Interval { job_bytes, ..interval }),
            None => state.model.interrupt(),
        }
        self.publish(&state.model);
        Some([view, state.model.view()])
    }

    /// Reads the counters, and lets the waiting work drain.
    fn advance(&self, state: &mut State, now: Instant) {
        if state.newest.is_some_and(|(at, _)| now < at + STEP) {
            return;
        }
        let amounts = || self.estimate.each_ref().map(|it| it.load(Relaxed));
        let counts = match &state.counters {
            Some(counters) => counters.read(),
            None => self
                .is_estimated
                .load(Relaxed)
                .then(|| Counts { amounts: amounts(), request_ms: 0 }),
        };
        let before = std::mem::replace(&mut state.newest, counts.map(|it| (now, it)));
        match before.zip(state.newest).and_then(|(before, newest)| between(before, newest)) {
            Some(step) => state.model.advance(step),
            None => state.model.shares.release(),
        }
    }

    fn publish(&self, model: &Model) {
        let policy = model.policy();
        for (published, bytes) in self.sync_bytes.iter().zip(policy.sync_bytes) {
            published.store(bytes.map_or(0, NonZeroU32::get), Relaxed);
        }
        self.gathers.store(policy.gathers, Relaxed);
        self.prefers_page_cache.store(policy.prefers_page_cache, Relaxed);
        self.shares_journal.store(policy.shares_journal, Relaxed);
        self.is_pacing.store(model.is_pacing(), Relaxed);
    }

    #[inline]
    pub(crate) fn policy(&self) -> Policy {
        Policy {
            sync_bytes: self.sync_bytes.each_ref().map(|it| NonZeroU32::new(it.load(Relaxed))),
            gathers: self.gathers.load(Relaxed),
            prefers_page_cache: self.prefers_page_cache.load(Relaxed),
            shares_journal: self.shares_journal.load(Relaxed),
        }
    }

    pub(crate) fn has_room_for_sync(&self) -> bool {
        lock(&self.state).model.has_room_for_sync()
    }

    pub(crate) fn start_sync(&self, bytes: u64) -> Admitted {
        lock(&self.state).model.start_sync(bytes)
    }

    pub(crate) fn end_sync(&self, sync: Admitted) {
        lock(&self.state).model.end_sync(sync);
    }

    pub(crate) fn view(&self) -> View {
        lock(&self.state).model.view()
    }

    /// Whether the device has a known limit, and producers use it.
    #[inline]
    pub(crate) fn is_pacing(&self) -> bool {
        self.is_pacing.load(Relaxed)
    }

    /// What background work should transfer at a time, while it takes turns.
    pub(crate) fn piece_bytes(&self) -> Option<u64> {
        let [_, queue_bytes] = self.policy().sync_bytes;
        let bytes = queue_bytes.map_or(PIECE_BYTES, |it| PIECE_BYTES.min(u64::from(it.get()) / 2));
        self.is_pacing().then_some(bytes)
    }

    /// Notes a transfer that has a priority, but takes no turn.
    pub(crate) fn note_job(&self, bytes: u64) {
        self.job_bytes.fetch_add(bytes, Relaxed);
    }

    /// Queues a transfer; `None` if it need not wait. A job that learns its size afterwards waits
    /// before its next one instead.
    pub(crate) fn join(&self, priority: Priority, bytes: u64) -> Option<Turn> {
        self.note_job(bytes);
        (self.is_pacing() && bytes > 0).then(|| {
            self.count([bytes, Model::operations(bytes)]);
            let mut state = lock(&self.state);
            self.advance(&mut state, monotonic());
            state.model.join(priority, bytes)
        })
    }

    /// How long to wait before asking again; `None` once the turn has come.
    pub(crate) fn delay(&self, turn: Turn) -> Option<Duration> {
        let mut state = lock(&self.state);
        self.advance(&mut state, monotonic());
        Some(state.model.shares.delay(turn)?.min(WAIT_MAX))
    }

    /// How long a transfer should wait, so that such transfers arrive no faster than the device
    /// takes them. That is at most [`WAIT_MAX`].
    pub(crate) fn space_out(&self, bytes: u64) -> Option<Duration> {
        let (mut state, now) = (lock(&self.state), monotonic());
        let start = state.spaced_until.map_or(now, |at| at.clamp(now, now + WAIT_MAX));
        let seconds = state.model.transfer_seconds(bytes).min(WAIT_MAX.as_secs_f64());
        state.spaced_until = Some(start + Duration::from_secs_f64(seconds));
        (start > now).then(|| start - now)
    }

    pub(crate) async fn wait(&self, turn: Option<Turn>) {
        while let Some(delay) = turn.and_then(|turn| self.delay(turn)) {
            tokio::time::sleep(delay).await;
        }
    }

    /// Blocks a maintenance thread for what it has transferred since its last call, unless the
    /// job `is_stopped`.
    pub(crate) fn pace_thread(&self, is_stopped: impl Fn() -> bool) {
        let turn = self.join(Priority::Maintenance, host::take_thread_bytes());
        while let Some(delay) = turn.and_then(|turn| self.delay(turn)).filter(|_| !is_stopped()) {
            std::thread::sleep(delay);
        }
    }
}

/// `None` if a counter has wrapped, or no time has passed.
fn between(
    (start, before): (Instant, Counts),
    (end, after): (Instant, Counts),
) -> Option<Interval> {
    let amount = |at: usize| Some(after.amounts[at].checked_sub(before.amounts[at])? as f64);
    Some(Interval {
        seconds: Some((end - start).as_secs_f64()).filter(|it| *it > 0.0)?,
        amounts: [amount(0)?, amount(1)?],
        request_seconds: after.request_ms.checked_sub(before.request_ms)? as f64 / 1e3,
        job_bytes: 0.0,
    })
}
