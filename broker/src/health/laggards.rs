//! Finds the slow broker, and describes what self-healing has done (docs/self-healing.md).

pub(crate) mod slowness;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use controller::facts::{Cause, Facts};
use controller::maintenance::demotion;
use kelda_client::admin::{Condition, Finding};
use kelda_client::escape;
use protocol_compat::ids::BrokerId;
use storage::mutation::Safeguard;

use self::slowness::{PATIENCE, Slowness, Timing};
use crate::core::shared::Shared;
use crate::runtime::lock;

/// The causes that a broker can find in another, with their labels in metrics.
pub(crate) const SUSPICIONS: [(Cause, &str); 3] =
    [(Cause::Silent, "silent"), (Cause::Slow, "slow"), (Cause::Unreachable, "unreachable")];
/// The lifetime of an observation that is renewed several times a second.
pub(crate) const RENEWED_WITHIN: Duration = Duration::from_secs(1);
/// A broker with one of these causes pauses or delays its replication on purpose.
const DELIBERATE: [Cause; 2] = [Cause::LowSpace, Cause::CatchingUp];

#[derive(Debug, Default)]
pub(crate) struct Laggards {
    slowness: Mutex<Slowness>,
    is_enabled: AtomicBool,
}

impl Laggards {
    /// The value of `kelda.self.healing.enable`.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    /// Takes what a core has measured.
    pub(crate) fn note(&self, samples: Vec<(BrokerId, Timing)>, now: Instant) {
        if !samples.is_empty() && self.is_enabled() && !Safeguard::SlowFollowers.is_disabled() {
            lock(&self.slowness).note(samples, now);
        }
    }

    /// Returns the slow broker, which may be this one. Call several times a second.
    pub(crate) fn judge(&self, is_enabled: bool, facts: &Facts, now: Instant) -> Option<BrokerId> {
        self.is_enabled.store(is_enabled, Relaxed);
        // Behind a link that is full, a follower accepts connections, but no wait for it ends.
        let is_reached = |id| !facts.has(id, Cause::Unreachable);
        let silent = facts.0.iter().filter(|it| it.1 == Cause::Silent && is_reached(it.0));
        self.note(silent.map(|it| (it.0, Timing::Delay(PATIENCE))).collect(), now);
        let slowness = &mut *lock(&self.slowness);
        if !is_enabled {
            *slowness = Slowness::default();
        }
        facts.0.iter().filter(|it| DELIBERATE.contains(&it.1)).for_each(|it| slowness.excuse(it.0));
        match (slowness.judge(now), slowness.verdict()) {
            (Some(id), Some((_, evidence))) => {
                tracing::warn!(broker = %id, "a broker is slow, and acks=all will not wait for it where the ISR allows: it {evidence}");
            }
            (Some(id), None) => tracing::info!(broker = %id, "the broker is no longer slow"),
            (None, _) => {}
        }
        slowness.verdict().map(|it| it.0)
    }
}

pub(super) fn findings(shared: &Shared) -> Vec<Finding> {
    let (image, me) = (&shared.controller.image(), shared.node_id());
    let (observed, slowness) = (shared.peers().observed(image), lock(&shared.laggards.slowness));
    let with = |cause| observed.iter().filter(move |it| it.2 == cause).map(|it| it.0);
    let silent = with(Cause::Silent).map(|id| (id, "has stopped fetching from this broker"));
    let excluded =
        silent.chain(slowness.verdict().filter(|it| it.0 != me)).map(|(id, evidence)| {
            let text =
                format!("broker {id} is kept out of the ISR where others suffice: it {evidence}");
            Condition::FollowerExcluded.finding(text)
        });
    // The console of a peer cannot ask an unreachable broker, so one other broker speaks for it.
    let speaker = image.brokers().find(|it| it.is_active() && demotion(image, it.id).is_none());
    let unreachable = with(Cause::Unreachable).filter(|_| speaker.is_some_and(|it| it.id == me));
    let demoted = [me].into_iter().chain(unreachable).filter_map(|id| {
        let evidence = escape::line(demotion(image, id)?);
        let subject = if id == me { "the broker".to_owned() } else { format!("broker {id}") };
        Some(Condition::Demoted.finding(format!("{subject} is demoted because {evidence}")))
    });
    excluded.chain(demoted).collect()
}
