//! The outcome of the latest connections to each other node, for the log and the health routes.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kelda_client::escape;
use protocol_compat::ids::BrokerId;

use super::clock::monotonic;

/// Shorter outages are normal during restarts.
const REPORTED_AFTER: Duration = Duration::from_secs(3);
/// The longest pause between a failed connection and its retry.
const RETRY_MAX: Duration = Duration::from_secs(3);
const LOGGED_EVERY: Duration = Duration::from_secs(60);
/// The shortest time between two log lines about one node, when the cause changes.
const LOGGED_EVERY_MIN: Duration = Duration::from_secs(5);
const NODES_MAX: usize = 4_096;

/// The node that a connection is meant for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Node {
    Controller(BrokerId),
    Broker(BrokerId),
    /// A controller that is known only by this address.
    Bootstrap(String),
}

impl Node {
    pub(crate) fn id(&self) -> Option<BrokerId> {
        match self {
            Self::Controller(id) | Self::Broker(id) => Some(*id),
            Self::Bootstrap(_) => None,
        }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller(id) => write!(f, "controller {id}"),
            Self::Broker(id) => write!(f, "broker {id}"),
            Self::Bootstrap(_) => f.write_str("a controller"),
        }
    }
}

/// Why a connection failed. Tools parse the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Unresolved,
    Refused,
    TimedOut,
    WrongNode,
    Authentication,
    Other,
}

impl Cause {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unresolved => "name not resolved",
            Self::Refused => "connection refused",
            Self::TimedOut => "timed out",
            Self::WrongNode => "wrong node",
            Self::Authentication => "authentication failed",
            Self::Other => "connection failed",
        }
    }
}

/// A node to which every connection has failed for some time.
#[derive(Clone, Debug)]
pub(crate) struct Unreachable {
    pub(crate) node: Node,
    /// `host:port`.
    pub(crate) address: String,
    pub(crate) duration: Duration,
    pub(crate) cause: Cause,
    pub(crate) detail: String,
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (address, detail) = (escape::line(&self.address), escape::line(&self.detail));
        let (node, seconds, cause) = (&self.node, self.duration.as_secs(), self.cause.name());
        write!(f, "cannot reach {node} at {address} for {seconds} s: {cause}: {detail}")
    }
}

/// The latest connection to a node that succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) address: SocketAddr,
    pub(crate) since: Instant,
    /// Whether the peer confirmed that it is that node.
    pub(crate) is_confirmed: bool,
}

#[derive(Debug)]
struct Outage {
    latest: Unreachable,
    since: Instant,
    /// Without another failure by then, this node has stopped connecting.
    until: Instant,
    logged: Option<(Instant, Cause)>,
}

#[derive(Debug, Default)]
struct State {
    routes: BTreeMap<Node, Route>,
    outages: BTreeMap<Node, Outage>,
}

impl State {
    /// Returns the outage if it is to be logged now.
    fn failed(&mut self, now: Instant, failure: Unreachable) -> Option<&Unreachable> {
        let (node, began) = (failure.node.clone(), now.checked_sub(failure.duration)?);
        // Another connection succeeded while this one waited for its timeout.
        if self.routes.get(&node).is_some_and(|route| route.since > began) {
            return None;
        }
        let earlier = self.outages.remove(&node).filter(|it| it.until >= began);
        if earlier.is_none() {
            self.outages.retain(|_, it| it.until + LOGGED_EVERY >= now);
            if self.outages.len() >= NODES_MAX {
                return None;
            }
        }
        let (since, logged) = earlier.map_or((began, None), |it| (it.since, it.logged));
        let until = now + failure.duration + RETRY_MAX;
        let latest = Unreachable { duration: now - since, ..failure };
        let outage = self.outages.entry(node).or_insert(Outage { latest, since, until, logged });
        let due = match logged {
            None => since + REPORTED_AFTER,
            Some((at, cause)) if cause == outage.latest.cause => at + LOGGED_EVERY,
            Some((at, _)) => at + LOGGED_EVERY_MIN,
        };
        (now >= due).then(|| {
            outage.logged = Some((now, outage.latest.cause));
            &outage.latest
        })
    }

    /// Returns whether an outage was logged.
    fn connected(&mut self, node: &Node, route: Route) -> bool {
        if self.routes.len() >= NODES_MAX {
            self.routes.pop_first();
        }
        self.routes.insert(node.clone(), route);
        self.outages.remove(node).is_some_and(|outage| outage.logged.is_some())
    }

    fn current(&self, now: Instant) -> impl Iterator<Item = &Outage> {
        self.outages.values().filter(move |outage| outage.until >= now)
    }
}

/// Which brokers, or which controllers, this node can connect to.
#[derive(Debug, Default)]
pub(crate) struct Reachability(Mutex<State>);

impl Reachability {
    /// Records one failed connection, which took `failure.duration`.
    pub(crate) fn failed(&self, failure: Unreachable) {
        let logged = self.state().failed(monotonic(), failure).cloned();
        if let Some(outage) = logged {
            tracing::warn!("{outage}");
        }
    }

    pub(crate) fn connected(&self, node: &Node, address: SocketAddr, is_confirmed: bool) {
        let route = Route { address, since: monotonic(), is_confirmed };
        if self.state().connected(node, route) {
            tracing::info!(%address, "reached {node} again");
        }
    }

    pub(crate) fn route(&self, node: &Node) -> Option<Route> {
        self.state().routes.get(node).copied()
    }

    /// The nodes whose latest connection failed, however recently.
    pub(crate) fn failing(&self) -> Vec<Unreachable> {
        self.state().current(monotonic()).map(|it| it.latest.clone()).collect()
    }

    /// The nodes whose connections have failed for long enough to report them.
    pub(crate) fn unreachable(&self) -> Vec<Unreachable> {
        self.failing().into_iter().filter(|it| it.duration >= REPORTED_AFTER).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Node = Node::Controller(BrokerId(2));

    fn failure(cause: Cause, seconds: u64) -> Unreachable {
        let (address, detail) = ("n2:9093".to_owned(), "one\ntwo".to_owned());
        Unreachable { node: NODE, address, duration: Duration::from_secs(seconds), cause, detail }
    }

    #[test]
    fn an_outage_is_logged_when_it_persists_or_its_cause_changes() {
        let (mut state, begin) = (State::default(), Instant::now());
        let at = |second| begin + Duration::from_secs(second);
        let mut logged = |seconds: std::ops::Range<u64>, cause| -> Vec<u64> {
            seconds.filter(|it| state.failed(at(*it), failure(cause, 0)).is_some()).collect()
        };
        assert!(logged(0..3, Cause::Refused).is_empty());
        assert_eq!(logged(10..75, Cause::Refused), [13, 73]);
        assert_eq!(logged(75..90, Cause::WrongNode), [78]);
        let lines: Vec<_> = state.current(at(90)).map(|it| it.latest.to_string()).collect();
        assert_eq!(lines, [r"cannot reach controller 2 at n2:9093 for 79 s: wrong node: one\ntwo"]);
        assert_eq!(state.current(at(100)).count(), 0);
    }

    #[test]
    fn a_connection_ends_the_outage_despite_a_slower_failure() {
        let (mut state, begin) = (State::default(), Instant::now());
        let at = |second| begin + Duration::from_secs(second);
        assert!(state.failed(at(4), failure(Cause::TimedOut, 4)).is_some());
        let address = SocketAddr::from(([127, 0, 0, 1], 9093));
        assert!(state.connected(&NODE, Route { address, since: at(6), is_confirmed: true }));
        assert!(state.failed(at(8), failure(Cause::TimedOut, 4)).is_none());
        assert_eq!(state.current(at(8)).count(), 0);
    }
}
