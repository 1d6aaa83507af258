//! The brokers that this one has found silent, slow or unreachable (docs/self-healing.md).
//!
//! The cores report their evidence in steps, and read the verdict from atomics.

mod slowness;
pub(crate) mod timing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use controller::MetadataImage;
use controller::accusations::{Accusation, Reason};
use controller::decide::maintenance::demotion;
use kelda_client::admin::{Condition, Finding};
use kelda_client::escape;
use protocol_compat::ids::{BrokerEpoch, BrokerId};
use storage::mutation::Safeguard;

pub(crate) use self::slowness::Samples;
use self::slowness::{Change, Slowness};
use self::timing::{PATIENCE, Timing};
use crate::runtime::lock;
use crate::runtime::placement::CoreId;

const NOBODY: i32 = -1;

/// What a broker has noticed of another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trouble {
    /// As a follower it holds the high watermark, and sends no Fetch request.
    Silent,
    /// Its replicas acknowledge much later than the others.
    Slow,
    /// It is silent, and a new connection fails.
    Unreachable,
}

impl Trouble {
    pub(crate) const ALL: [Self; 3] = [Self::Silent, Self::Slow, Self::Unreachable];

    /// The label in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::Slow => "slow",
            Self::Unreachable => "unreachable",
        }
    }
}

#[derive(Debug, Default)]
struct State {
    slowness: Slowness,
    /// Each silent follower, with the cores that wait for it.
    silent: BTreeMap<BrokerId, BTreeSet<CoreId>>,
    unreachable: BTreeMap<BrokerId, BrokerEpoch>,
}

#[derive(Debug)]
pub(crate) struct Laggards {
    state: Mutex<State>,
    is_enabled: AtomicBool,
    slow: AtomicI32,
    /// How often each [`Trouble`] has begun.
    counts: [AtomicU64; 3],
}

impl Default for Laggards {
    fn default() -> Self {
        let (state, is_enabled, counts) = Default::default();
        Self { state, is_enabled, slow: AtomicI32::new(NOBODY), counts }
    }
}

impl Laggards {
    /// The value of `kelda.self.healing.enable`.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    /// The slow broker, which may be this one.
    pub(crate) fn slow(&self) -> Option<BrokerId> {
        Some(self.slow.load(Relaxed)).filter(|id| *id != NOBODY).map(BrokerId)
    }

    /// Takes what a core has measured.
    pub(crate) fn note(&self, samples: Samples, now: Instant) {
        if !samples.is_empty() && self.is_enabled() && !Safeguard::SlowFollowers.is_disabled() {
            lock(&self.state).slowness.note(samples, now);
        }
    }

    pub(crate) fn is_silent(&self, id: BrokerId) -> bool {
        lock(&self.state).silent.contains_key(&id)
    }

    pub(crate) fn is_unreachable(&self, id: BrokerId) -> bool {
        lock(&self.state).unreachable.contains_key(&id)
    }

    /// Call several times a second.
    pub(crate) fn judge(&self, is_enabled: bool, now: Instant) {
        let State { slowness, silent, unreachable } = &mut *lock(&self.state);
        self.is_enabled.store(is_enabled, Relaxed);
        // Behind a link that is full, a follower accepts connections, but no wait for it ends.
        let mut samples = Samples::default();
        for id in silent.keys().filter(|id| !unreachable.contains_key(id)) {
            samples.add(*id, Timing::Delay(PATIENCE));
        }
        if !Safeguard::SlowFollowers.is_disabled() {
            slowness.note(samples, now);
        }
        if !is_enabled {
            *slowness = Slowness::default();
        }
        match slowness.judge(now) {
            Some(Change::Slow(id, evidence)) => {
                self.counts[Trouble::Slow as usize].fetch_add(1, Relaxed);
                tracing::warn!(broker = %id, "a broker is slow, and acks=all will not wait for it where the ISR allows: it {evidence}");
            }
            Some(Change::Recovered(id)) => {
                tracing::info!(broker = %id, "the broker is no longer slow")
            }
            None => {}
        }
        self.slow.store(slowness.verdict().map_or(NOBODY, |it| it.0.0), Relaxed);
    }

    /// A core has begun or ceased to wait for a silent follower.
    pub(crate) fn set_silent(&self, core: CoreId, id: BrokerId, is_silent: bool) {
        let silent = &mut lock(&self.state).silent;
        if is_silent && !silent.contains_key(&id) {
            self.counts[Trouble::Silent as usize].fetch_add(1, Relaxed);
            tracing::warn!(broker = %id, "a follower holds the high watermark, and has stopped fetching: removing it where the ISR allows");
        }
        let cores = silent.entry(id).or_default();
        if is_silent {
            cores.insert(core)
        } else {
            cores.remove(&core)
        };
        silent.retain(|_, cores| !cores.is_empty());
    }

    /// Takes the result of a round of probes. Returns whether it differs from the last.
    pub(crate) fn set_unreachable(&self, brokers: BTreeMap<BrokerId, BrokerEpoch>) -> bool {
        let known = &mut lock(&self.state).unreachable;
        let count = brokers.keys().filter(|id| !known.contains_key(id)).count();
        self.counts[Trouble::Unreachable as usize].fetch_add(count as u64, Relaxed);
        std::mem::replace(known, brokers) != *known
    }

    /// What the next heartbeat reports.
    pub(crate) fn accusations(&self, image: &MetadataImage) -> Vec<Accusation> {
        if Safeguard::Demotion.is_disabled() {
            return Vec::new();
        }
        let slow = self.slow().and_then(|id| Some((id, image.broker(id)?.epoch, Reason::Slow)));
        let state = lock(&self.state);
        state
            .unreachable
            .iter()
            .map(|(id, epoch)| (*id, *epoch, Reason::Unreachable))
            .chain(slow)
            .collect()
    }

    /// The brokers that have a trouble now, and how often it has begun.
    pub(crate) fn counts(&self, trouble: Trouble) -> (usize, u64) {
        let current = match trouble {
            Trouble::Silent => lock(&self.state).silent.len(),
            Trouble::Slow => usize::from(self.slow().is_some()),
            Trouble::Unreachable => lock(&self.state).unreachable.len(),
        };
        (current, self.counts[trouble as usize].load(Relaxed))
    }

    pub(super) fn findings(&self, image: &MetadataImage, me: BrokerId) -> Vec<Finding> {
        let state = lock(&self.state);
        let silent = state.silent.keys().map(|id| {
            format!("broker {id} is kept out of the ISR where others suffice: it has stopped fetching from this broker")
        });
        let slow = state.slowness.verdict().filter(|(id, _)| *id != me);
        let slow = slow.map(|(id, evidence)| {
            format!("broker {id} is kept out of the ISR where others suffice: it {evidence}")
        });
        let demoted = demotion(image, me).map(|evidence| {
            Condition::Demoted
                .finding(format!("the broker is demoted because {}", escape::line(evidence)))
        });
        // The console of a peer cannot ask an unreachable broker, so one other broker speaks for it.
        let speaker =
            || image.brokers().find(|it| it.is_active() && demotion(image, it.id).is_none());
        let unreachable =
            state.unreachable.keys().filter(|_| speaker().is_some_and(|it| it.id == me));
        let unreachable = unreachable.filter_map(|id| {
            let evidence = escape::line(demotion(image, *id)?);
            Some(Condition::Demoted.finding(format!("broker {id} is demoted because {evidence}")))
        });
        silent
            .chain(slow)
            .map(|text| Condition::FollowerExcluded.finding(text))
            .chain(demoted)
            .chain(unreachable)
            .collect()
    }
}
