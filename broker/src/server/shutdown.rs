//! Tracks a shutdown: what it waits for, and whether it is clean.
//!
//! A shutdown that makes no progress, as on a hung disk, ends the process. That is as safe as a
//! crash, and it tells a supervisor more than a silence until its grace period ends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kelda_config::BrokerConfig;

use crate::runtime::clock::monotonic;
use crate::runtime::service_manager;

const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The deadline, as a multiple of `kelda.stall.timeout.ms`. A final sync may write a whole segment.
const STALL_TIMEOUTS: u32 = 5;
const DEADLINE_MIN: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct State {
    step: &'static str,
    advanced: Instant,
    /// The log directories that are not marked as cleanly closed.
    unclean: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Shutdown(Arc<Mutex<State>>);

impl Default for Shutdown {
    fn default() -> Self {
        let state =
            State { step: "the node's threads", advanced: monotonic(), unclean: Vec::new() };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl Shutdown {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records progress, and what the shutdown waits for next.
    pub(super) fn wait_for(&self, step: &'static str) {
        let mut state = self.lock();
        (state.step, state.advanced) = (step, monotonic());
    }

    pub(super) fn set_unclean(&self, directories: Vec<String>) {
        self.lock().unclean = directories;
    }

    /// Fails unless every log directory is closed cleanly.
    pub(super) fn outcome(&self) -> Result<(), String> {
        match &self.lock().unclean[..] {
            [] => Ok(()),
            unclean => Err(format!(
                "the shutdown was not clean, and the next start will recover {}",
                unclean.join(", ")
            )),
        }
    }

    /// How long a shutdown may make no progress. `None` is for ever.
    pub(super) fn deadline(config: &BrokerConfig) -> Option<Duration> {
        let millis = u64::try_from(config.settings.int("kelda.stall.timeout.ms")).unwrap_or(0);
        (millis > 0).then(|| (Duration::from_millis(millis) * STALL_TIMEOUTS).max(DEADLINE_MIN))
    }

    /// Watches the shutdown from another thread, until the last other handle is dropped.
    pub(super) fn watch(&self, deadline: Option<Duration>) {
        service_manager::stopping();
        self.lock().advanced = monotonic();
        let state = Arc::downgrade(&self.0);
        let watch = move || {
            std::thread::sleep(REPORT_INTERVAL);
            while let Some(shutdown) = state.upgrade().map(Self) {
                shutdown.check(deadline);
                drop(shutdown);
                std::thread::sleep(REPORT_INTERVAL);
            }
        };
        if let Err(error) = protocol_compat::threads::spawn("shutdown", None, watch) {
            tracing::warn!(%error, "failed to start a thread: the shutdown has no deadline");
        }
    }

    fn check(&self, deadline: Option<Duration>) {
        let State { step, advanced, .. } = *self.lock();
        let silence = advanced.elapsed();
        let seconds = silence.as_secs();
        if deadline.is_some_and(|deadline| silence >= deadline) {
            tracing::error!(
                seconds,
                "the shutdown timed out waiting for {step}: the next start will recover the logs"
            );
            crate::runtime::log_output::flush_briefly();
            std::process::exit(1);
        } else if silence >= REPORT_INTERVAL / 2 {
            tracing::warn!(seconds, "the shutdown is waiting for {step}");
        }
        service_manager::status(&format!("stopping: waiting for {step}"));
        // The deadline above ends a shutdown that hangs, so systemd need not end one that is long.
        if let Some(deadline) = deadline {
            service_manager::extend_timeout(deadline.saturating_add(REPORT_INTERVAL));
        }
    }
}
