//! Delays the stop of a node until it is safe.

use std::sync::Mutex;
use std::time::Duration;

use controller::restarts::{Claim, Restarts};
use storage::mutation::Safeguard;
use tokio::time::{Instant, sleep, timeout};

use super::Local;
use super::assess::{ask, assess};
use super::costs::Verdict;
use super::patience::{Futility, Observation, Patience};
use crate::runtime::tasks::{self, AbortOnDrop, Task};
use crate::runtime::{lock, service_manager};

/// Between two checks, and between two renewals of a claim.
const PAUSE: Duration = Duration::from_millis(500);
/// A check has each broker connect to up to all others, so this allows each ten connections a second.
const PAUSE_PER_BROKER: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// What systemd must leave for the shutdown after the longest wait, as in the unit.
const SHUTDOWN_TIME: Duration = Duration::from_secs(300);

/// Delays the stop of a node that serves, and holds the node's turn until it is dropped.
#[derive(Default)]
pub(crate) struct SafeStop {
    guard: Mutex<Option<Guard>>,
    turn: Mutex<Option<AbortOnDrop>>,
}

impl SafeStop {
    /// Call this once the node serves. Until then, it stops at once.
    pub(crate) fn arm(&self, local: Local, is_ready: impl Fn() -> bool + Send + Sync + 'static) {
        *lock(&self.guard) = Some(Guard { local, is_ready: Box::new(is_ready) });
    }

    /// Returns when the node should stop.
    pub(crate) async fn wait(&self) {
        let Some(guard) = lock(&self.guard).take() else { return };
        let Local { config, controller, .. } = &guard.local;
        let limit_ms = config.settings.int("kelda.safe.stop.timeout.ms").unsigned_abs();
        let has_peers = !config.is_alone || controller.image().brokers().count() > 1;
        if limit_ms == 0 || !has_peers || Safeguard::SafeStop.is_disabled() {
            return;
        }
        let limit = Duration::from_millis(limit_ms);
        service_manager::extend_timeout(limit.saturating_add(SHUTDOWN_TIME));
        let decide = async {
            tokio::select! {
                biased;
                turn = guard.take_turn() => Ok(turn),
                futility = guard.find_futility() => Err(futility),
            }
        };
        match timeout(limit, decide).await.unwrap_or(Err(Futility::TimedOut)) {
            Ok(turn) => *lock(&self.turn) = Some(turn),
            Err(futility) => tracing::warn!("stopping although that is not safe: {futility}"),
        }
    }
}

struct Guard {
    local: Local,
    is_ready: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Guard {
    /// Returns once the stop is safe, with the task that renews this node's turn.
    async fn take_turn(&self) -> AbortOnDrop {
        let (local, mut logged) = (&self.local, None::<Instant>);
        loop {
            let mut costs = assess(local).await;
            if costs.verdict != Verdict::Wait
                && let Some(turn) = claim_turn(local).await
            {
                // The previous holder may have stopped since the first check.
                costs = assess(local).await;
                if costs.verdict == Verdict::Unavoidable {
                    let reasons = costs.reasons.join("; ");
                    tracing::warn!("waiting cannot make this stop safe: {reasons}");
                }
                if costs.verdict != Verdict::Wait {
                    return turn;
                }
            }
            let is_due = logged.is_none_or(|it| it.elapsed() >= LOG_INTERVAL);
            if costs.verdict == Verdict::Wait && is_due {
                logged = Some(Instant::now());
                let reasons = costs.reasons.join("; ");
                service_manager::status(&format!("stopping: waiting until it is safe: {reasons}"));
                tracing::warn!(
                    "serving until it is safe to stop, or until a second signal: {reasons}"
                );
            }
            let brokers = u32::try_from(local.controller.image().brokers().count()).unwrap_or(0);
            sleep(PAUSE.max(PAUSE_PER_BROKER * brokers)).await;
        }
    }

    /// Tells the controller that this node waits. Returns once waiting protects nothing.
    async fn find_futility(&self) -> Futility {
        let (start, mut patience) = (Instant::now(), Patience::default());
        loop {
            let quorum = ask(&self.local, Claim::Wait).await;
            if quorum.is_none() && self.local.security.to_brokers.peers.is_reported_fenced() {
                return Futility::Fenced;
            }
            // The holder of the turn may only be slow to close its logs.
            let is_stuck = |it: Restarts| it.is_cluster_stopping && it.holder.is_none();
            let observation = Observation {
                is_ready: (self.is_ready)(),
                is_controller: self.local.config.roles.controller,
                is_cluster_stopping: quorum.map(|it| it.restarts.is_some_and(is_stuck)),
            };
            if let Some(futility) = patience.observe(observation, start.elapsed()) {
                return futility;
            }
            sleep(PAUSE).await;
        }
    }
}

/// Under a controller that grants no turns, every node has one.
async fn claim_turn(local: &Local) -> Option<AbortOnDrop> {
    let restarts = ask(local, Claim::Take).await?.restarts;
    let is_granted = restarts.is_none_or(|it| it.holder == Some(local.config.node_id));
    let local = local.clone();
    let renew = async move {
        loop {
            sleep(PAUSE).await;
            ask(&local, Claim::Keep).await;
        }
    };
    (is_granted || Safeguard::StopTurns.is_disabled())
        .then(|| AbortOnDrop(tasks::spawn_send(Task::Step, renew)))
}
