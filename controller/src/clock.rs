//! The clocks, in one place: decisions get times as arguments.

use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Most milliseconds between two looks of a thread at its [`Monotonic`].
pub(crate) const STEP_MS_MAX: u64 = 250;

/// What is longer between two looks is a pause: others may have done without this node.
const PAUSE: Duration = Duration::from_millis(STEP_MS_MAX * 2);

/// The monotonic clock: that of tokio, which simulations turn.
fn instant() -> Instant {
    tokio::time::Instant::now().into_std()
}

#[cfg(test)]
thread_local! {
    /// Replaces the wall clock of a simulation's thread, so that a seed repeats its run.
    pub(crate) static WALL_MS: Cell<Option<i64>> = const { Cell::new(None) };
}

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> i64 {
    #[cfg(test)]
    if let Some(now_ms) = WALL_MS.get() {
        return now_ms;
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// A clock that never goes back and runs while its thread does, from its own start.
///
/// What is longer than [`STEP_MS_MAX`] between two looks counts as that: a process that was stopped, as by a paused container or
/// a virtual machine that moved, or that waited for its disk, heard no heartbeats meanwhile. No broker is to be fenced for it.
#[derive(Debug)]
pub(crate) struct Monotonic {
    looked_at: Cell<Instant>,
    passed: Cell<Duration>,
    /// Its time when it last looked after such a pause.
    paused_ms: Cell<u64>,
    /// A test says what time it is.
    #[cfg(test)]
    told: Option<std::sync::Arc<std::sync::atomic::AtomicU64>>,
}

impl Monotonic {
    pub(crate) fn start() -> Self {
        Self {
            looked_at: Cell::new(instant()),
            passed: Cell::default(),
            paused_ms: Cell::default(),
            #[cfg(test)]
            told: None,
        }
    }

    /// The milliseconds that a test says.
    #[cfg(test)]
    pub(crate) fn told(now: std::sync::Arc<std::sync::atomic::AtomicU64>) -> Self {
        Self { told: Some(now), ..Self::start() }
    }

    /// Milliseconds since [`Monotonic::start`].
    pub(crate) fn now_ms(&self) -> u64 {
        #[cfg(test)]
        if let Some(told) = &self.told {
            return told.load(std::sync::atomic::Ordering::Relaxed);
        }
        self.at(instant())
    }

    fn at(&self, now: Instant) -> u64 {
        let step = now.saturating_duration_since(self.looked_at.replace(now));
        let most = Duration::from_millis(STEP_MS_MAX);
        let passed = self.passed.get() + step.min(most);
        self.passed.set(passed);
        let now_ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        if step > PAUSE {
            self.paused_ms.set(now_ms);
        }
        now_ms
    }

    /// When the process last went on after a pause: others may have done without it meanwhile.
    pub(crate) fn paused_ms(&self) -> u64 {
        self.paused_ms.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_process_hardly_counts() {
        let clock = Monotonic::start();
        let start = clock.looked_at.get();
        let seconds = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(clock.at(start + Duration::from_millis(200)), 200);
        assert_eq!(clock.at(start + Duration::from_millis(400)), 400);
        assert_eq!(clock.paused_ms(), 0);
        assert_eq!(clock.at(seconds(60)), 650, "a minute away");
        assert_eq!(clock.at(seconds(61)), 900);
        assert_eq!(clock.at(start), 900, "never back");
        assert_eq!(clock.paused_ms(), 900);
    }
}
