//! The table of what this node knows of its peers (docs/self-healing.md). Connections, requests,
//! replication and the prober write to it. Heartbeats, leaders and the health routes read it.

mod node;
mod requests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use controller::facts::{Cause, Facts, Observation, Scope};
use controller::image::BrokerRegistration;
use protocol_compat::ids::BrokerId;

pub(crate) use self::node::{DialError, Node, Route, Unreachable};
use super::clock::monotonic;
use super::lock;

/// Shorter outages are normal during restarts.
const OUTAGE_MIN: Duration = Duration::from_secs(3);
/// The longest pause between a failure and its retry.
const RETRY_MAX: Duration = Duration::from_secs(3);
const LOGGED_EVERY: Duration = Duration::from_secs(60);
/// The shortest time between two log lines about one node, when the cause changes.
const LOGGED_EVERY_MIN: Duration = Duration::from_secs(5);
/// A dead leader is replaced within this time.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);
const ENTRIES_MAX: usize = 4_096;

/// Failures without a pause, and what the latest of them said.
#[derive(Debug)]
struct Streak<T> {
    latest: T,
    since: Instant,
    /// The streak is over if nothing further has failed by then.
    until: Instant,
    logged: Option<Instant>,
    count: u64,
}

impl<T> Streak<T> {
    /// Returns whether to log the streak now.
    fn is_due(&mut self, now: Instant, first: Duration, again: Duration) -> bool {
        let is_due = now >= self.logged.map_or(self.since + first, |at| at + again);
        self.logged = self.logged.max(is_due.then_some(now));
        is_due
    }
}

/// Records a failure that began and ended at these times. Returns `None` if the map is full.
fn extend<K: Ord, T>(
    streaks: &mut BTreeMap<K, Streak<T>>,
    (key, latest): (K, T),
    (began, now): (Instant, Instant),
) -> Option<&mut Streak<T>> {
    let earlier = streaks.remove(&key).filter(|it| it.until >= began);
    if earlier.is_none() {
        streaks.retain(|_, it| it.until + LOGGED_EVERY >= now);
    }
    let (since, logged, count) =
        earlier.map_or((began, None, 0), |it| (it.since, it.logged, it.count));
    let streak =
        Streak { latest, since, until: now + (now - began) + RETRY_MAX, logged, count: count + 1 };
    (streaks.len() < ENTRIES_MAX).then(|| streaks.entry(key).or_insert(streak))
}

#[derive(Debug, Default)]
struct State {
    routes: BTreeMap<Node, Route>,
    outages: BTreeMap<Node, Streak<Unreachable>>,
    /// By the peer's description and the API, with whether the peer has denied the request.
    requests: BTreeMap<(String, i16), Streak<bool>>,
    failed_requests: u64,
    /// The brokers to probe until they respond.
    doubted: BTreeSet<BrokerId>,
    /// What this node has observed, and when that expires.
    observed: BTreeMap<Observation, Instant>,
    /// How often an observation of each cause has begun.
    begun: BTreeMap<Cause, u64>,
    /// The active controller's table.
    received: Facts,
    /// A peer's metadata has fenced this broker since its last heartbeat.
    is_reported_fenced: bool,
}

impl State {
    /// Returns the outage if it is to be logged now.
    fn failed(&mut self, now: Instant, failure: Unreachable) -> Option<Unreachable> {
        let (node, began) = (failure.node.clone(), now.checked_sub(failure.duration)?);
        // Another connection succeeded while this one waited for its timeout.
        if self.routes.get(&node).is_some_and(|route| route.since > began) {
            return None;
        }
        let is_news = self.outages.get(&node).is_some_and(|it| it.latest.cause != failure.cause);
        let outage = extend(&mut self.outages, (node, failure), (began, now))?;
        outage.latest.duration = now - outage.since;
        let again = if is_news { LOGGED_EVERY_MIN } else { LOGGED_EVERY };
        outage.is_due(now, OUTAGE_MIN, again).then(|| outage.latest.clone())
    }

    /// Returns whether an outage was logged.
    fn connected(&mut self, node: &Node, route: Route) -> bool {
        if self.routes.len() >= ENTRIES_MAX {
            self.routes.pop_first();
        }
        self.routes.insert(node.clone(), route);
        if let Node::Broker(id) = node {
            self.heard(*id);
        }
        self.outages.remove(node).is_some_and(|outage| outage.logged.is_some())
    }

    fn heard(&mut self, id: BrokerId) {
        self.doubted.remove(&id);
        self.observed
            .retain(|it, _| it.0 != id || ![Cause::Unreachable, Cause::Missed].contains(&it.2));
    }
}

/// The brokers, or the controllers, that a dialer connects to.
#[derive(Debug, Default)]
pub(crate) struct Peers(Mutex<State>);

/// Connections.
impl Peers {
    /// Records one failed connection, which took `failure.duration`.
    pub(crate) fn failed(&self, failure: Unreachable) {
        let logged = lock(&self.0).failed(monotonic(), failure);
        logged.inspect(|outage| tracing::warn!("{outage}"));
    }

    pub(crate) fn connected(&self, node: &Node, address: SocketAddr, is_confirmed: bool) {
        let route = Route { address, since: monotonic(), is_confirmed };
        if lock(&self.0).connected(node, route) {
            tracing::info!(%address, "reached {node} again");
        }
    }

    pub(crate) fn route(&self, node: &Node) -> Option<Route> {
        lock(&self.0).routes.get(node).copied()
    }

    /// The nodes whose latest connection failed, however recently.
    pub(crate) fn failing(&self) -> Vec<Unreachable> {
        let (state, now) = (lock(&self.0), monotonic());
        state.outages.values().filter(|it| it.until >= now).map(|it| it.latest.clone()).collect()
    }

    /// Whether a broker's port has just refused a connection.
    pub(crate) fn refuses(&self, id: BrokerId) -> bool {
        let is_refused = |it: &Streak<Unreachable>| it.latest.cause == DialError::Refused;
        lock(&self.0).outages.get(&Node::Broker(id)).is_some_and(is_refused)
    }

    /// The nodes whose connections have failed for long enough to report them.
    pub(crate) fn unreachable(&self) -> Vec<Unreachable> {
        self.failing().into_iter().filter(|it| it.duration >= OUTAGE_MIN).collect()
    }
}

/// Facts about brokers.
impl Peers {
    /// Has the prober check a broker until it responds.
    pub(crate) fn doubt(&self, id: BrokerId) {
        lock(&self.0).doubted.insert(id);
    }

    /// As [`Self::doubt`], for a leader whose connection has broken or whose response is late.
    pub(crate) fn miss(&self, image: &MetadataImage, id: BrokerId) {
        self.doubt(id);
        image.broker(id).inspect(|it| _ = self.observe(it, Cause::Missed, REPLACED_WITHIN));
    }

    /// A broker has responded.
    pub(crate) fn heard(&self, id: BrokerId) {
        lock(&self.0).heard(id);
    }

    pub(crate) fn is_doubted(&self, id: BrokerId) -> bool {
        lock(&self.0).doubted.contains(&id)
    }

    /// Records an observation that lasts for this time. Returns whether it has just begun.
    pub(crate) fn observe(
        &self,
        broker: &BrokerRegistration,
        cause: Cause,
        lasts: Duration,
    ) -> bool {
        let (mut state, now) = (lock(&self.0), monotonic());
        state.observed.retain(|_, until| now < *until);
        let is_new = state.observed.insert((broker.id, broker.epoch, cause), now + lasts).is_none();
        *state.begun.entry(cause).or_default() += u64::from(is_new);
        is_new
    }

    /// The current observations of registered incarnations. A fenced broker can only be stale.
    pub(crate) fn observed(&self, image: &MetadataImage) -> Vec<Observation> {
        let (mut state, now) = (lock(&self.0), monotonic());
        let holds = |&(id, epoch, cause): &Observation| {
            image
                .broker(id)
                .is_some_and(|it| it.epoch == epoch && it.is_active() != (cause == Cause::Stale))
        };
        // Otherwise a broker that has returned and then died would count as stale again.
        state.observed.retain(|it, _| it.2 != Cause::Stale || holds(it));
        state.observed.iter().filter(|it| now < *it.1).map(|it| *it.0).filter(holds).collect()
    }

    /// How often an observation of this cause has begun.
    pub(crate) fn begun(&self, cause: Cause) -> u64 {
        lock(&self.0).begun.get(&cause).copied().unwrap_or(0)
    }

    /// Takes the table of a heartbeat's response, and whether that has the broker fenced.
    pub(crate) fn receive(&self, facts: Facts, is_fenced: bool) {
        let mut state = lock(&self.0);
        (state.received, state.is_reported_fenced) = (facts, state.is_reported_fenced && is_fenced);
    }

    /// A peer's metadata has fenced this broker. Returns whether that is new.
    pub(crate) fn report_fenced(&self) -> bool {
        !std::mem::replace(&mut lock(&self.0).is_reported_fenced, true)
    }

    pub(crate) fn is_reported_fenced(&self) -> bool {
        lock(&self.0).is_reported_fenced
    }

    /// The controller's table, with the current observations of this broker, `me`.
    pub(crate) fn facts(&self, image: &MetadataImage, me: BrokerId) -> Facts {
        let mut facts = lock(&self.0).received.clone();
        facts.0.retain(|it| it.2 != Scope::SeenBy(me));
        facts.0.extend(self.observed(image).into_iter().map(|it| (it.0, it.2, Scope::SeenBy(me))));
        facts
    }
}
