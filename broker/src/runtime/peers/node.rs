//! A node, and the outcome of a connection to it.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use kelda_client::escape;
use protocol_compat::ids::BrokerId;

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
pub(crate) enum DialError {
    Unresolved,
    Refused,
    TimedOut,
    WrongNode,
    Authentication,
    Other,
}

impl DialError {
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
    pub(crate) cause: DialError,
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
