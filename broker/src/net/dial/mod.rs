//! Opens every connection to another node.
//!
//! The addresses come from [`Resolver`], so a slow lookup never counts against a timeout. They
//! [race](race), and an address wins only with a complete connection: TCP, TLS, SASL and the
//! [identity check](super::identity). Each call looks the name up again in the background.
//!
//! A peer that cannot confirm its identity is trusted only while its name lists its address.

mod race;
#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use controller::MetadataImage;
use controller::image::BrokerRegistration;
use kelda_config::{BrokerConfig, SecurityProtocol};
use protocol_compat::ids::{BrokerEpoch, BrokerId};
use tokio::time::{Instant, sleep};

use self::race::race;
use super::identity::Identity;
use super::outbound::{FAILURE_BACKOFF, Outbound, is_rejection};
use super::{addresses, transport};
use crate::runtime::peers::{DialError, Node, Unreachable};
use crate::runtime::resolver::{Answer, Resolver};
use crate::runtime::tasks::{self, Task};
use crate::security::dialer::Dialer;

/// TCP doubles its pause between SYNs, so after this time a new connection is faster.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// The first and the longest pause between two lookups for an unconfirmed connection.
const FOLLOW_INTERVAL_MIN: Duration = Duration::from_millis(500);
const FOLLOW_INTERVAL_MAX: Duration = Duration::from_secs(4);
/// The addresses that an error names.
const FAILURES_LISTED_MAX: usize = 4;

/// A node, and where it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(super) node: Node,
    pub(super) host: Arc<str>,
    pub(super) port: u16,
    pub(super) cluster_id: Arc<str>,
    /// A broker's epoch, which changes when the broker restarts.
    pub(super) epoch: Option<BrokerEpoch>,
    /// Whether another controller of the cluster serves the purpose as well.
    pub(crate) accepts_any_controller: bool,
    /// For TLS, ApiVersions and SASL together.
    pub(super) login_timeout: Duration,
}

impl Destination {
    /// `None` if the broker lacks the inter-broker listener.
    pub(crate) fn broker(
        config: &BrokerConfig,
        cluster_id: &str,
        broker: &BrokerRegistration,
    ) -> Option<Self> {
        let addresses::Address { host, port } = addresses::between_brokers(config, broker)?;
        Some(Self::broker_at(cluster_id, broker, &host, port))
    }

    /// The other brokers that are in service.
    pub(crate) fn peers<'a>(
        config: &'a BrokerConfig,
        cluster_id: &'a str,
        image: &'a MetadataImage,
    ) -> impl Iterator<Item = (&'a BrokerRegistration, Self)> {
        let others = image.brokers().filter(|it| it.id != config.node_id && it.is_active());
        others.filter_map(|it| Some((it, Self::broker(config, cluster_id, it)?)))
    }

    /// A broker at one of its endpoints.
    pub(crate) fn broker_at(
        cluster_id: &str,
        broker: &BrokerRegistration,
        host: &str,
        port: u16,
    ) -> Self {
        let (node, epoch) = (Node::Broker(broker.id), Some(broker.epoch));
        Self { node, cluster_id: cluster_id.into(), epoch, ..Self::bootstrap(host, port) }
    }

    /// A negative `id` stands for a bootstrap server.
    pub(crate) fn controller(cluster_id: &str, id: BrokerId, host: &str, port: u16) -> Self {
        let any = Self::bootstrap(host, port);
        if id.0 < 0 {
            return any;
        }
        Self { node: Node::Controller(id), cluster_id: cluster_id.into(), ..any }
    }

    /// Whichever node is at this address.
    pub(crate) fn bootstrap(host: &str, port: u16) -> Self {
        let node = Node::Bootstrap(transport::address(host, port));
        let host = host.trim_start_matches('[').trim_end_matches(']').into();
        Self {
            node,
            host,
            port,
            cluster_id: Arc::default(),
            login_timeout: super::outbound::LOGIN_TIMEOUT,
            epoch: None,
            accepts_any_controller: false,
        }
    }

    /// As [`Self::bootstrap`], from `host:port`.
    #[cfg(test)]
    pub(super) fn parse(address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        Some(Self::bootstrap(host, port.parse().ok()?))
    }

    /// `host:port`.
    pub(crate) fn address(&self) -> String {
        transport::address(&self.host, self.port)
    }
}

/// Why one address, or a whole connection, failed.
struct Failure {
    cause: DialError,
    error: io::Error,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let kind = error.kind();
        let cause = if is_rejection(&error) {
            DialError::Authentication
        } else if kind == ErrorKind::ConnectionRefused {
            DialError::Refused
        } else if kind == ErrorKind::TimedOut {
            DialError::TimedOut
        } else {
            DialError::Other
        };
        Self { cause, error }
    }
}

/// Connects to a node. `timeout` limits the TCP connection to each address.
pub(crate) async fn connect(
    dialer: &Arc<Dialer>,
    to: &Destination,
    timeout: Duration,
) -> io::Result<Outbound> {
    let (begin, resolver) = (Instant::now(), &dialer.resolver);
    let first = resolver.resolve(&to.host, to.port).await;
    let addresses = || candidates(dialer, to, resolver.cached(&to.host, to.port));
    let attempt = |address| attempt(dialer, to, address, timeout.min(CONNECT_TIMEOUT_MAX));
    match race(addresses, attempt).await {
        Ok(connection) => {
            let (address, is_confirmed) = (connection.socket_address(), connection.is_confirmed());
            dialer.peers.connected(&to.node, address, is_confirmed);
            if is_confirmed {
                resolver.set_confirmed(&to.host, Some(address));
            } else if to.host.parse::<std::net::IpAddr>().is_err() {
                let moved = connection.moved_flag();
                tasks::spawn_send(
                    Task::Step,
                    follow_name(Arc::clone(resolver), to.clone(), address, moved),
                );
            }
            Ok(connection)
        }
        Err(failures) => {
            let Failure { cause, error } = summarize(failures, first.error);
            let (node, address, detail) = (to.node.clone(), to.address(), error.to_string());
            let duration = begin.elapsed();
            dialer.peers.failed(Unreachable { node, address, duration, cause, detail });
            Err(error)
        }
    }
}

/// The addresses to try: first the one that last worked, if the name still lists it.
///
/// The address at which the node last confirmed its identity comes last even if the name does not
/// list it, because the answer may be wrong. A login without TLS is never sent there.
fn candidates(dialer: &Dialer, to: &Destination, answer: Answer) -> Vec<SocketAddr> {
    let Answer { mut addresses, confirmed, .. } = answer;
    let preferred = dialer.peers.route(&to.node).map(|route| route.address);
    addresses.sort_by_key(|address| Some(*address) != preferred);
    if to.node.id().is_some() && dialer.protocol() != SecurityProtocol::SaslPlaintext {
        addresses.extend(confirmed);
    }
    addresses
}

async fn attempt(
    dialer: &Arc<Dialer>,
    to: &Destination,
    address: SocketAddr,
    timeout: Duration,
) -> Result<Outbound, Failure> {
    let is_listed = dialer.resolver.cached(&to.host, to.port).addresses.contains(&address);
    let stream = transport::connect(address, timeout).await?;
    let opened = Outbound::open(dialer, to, address, stream).await;
    if !is_listed && !opened.as_ref().is_ok_and(Outbound::is_confirmed) {
        dialer.resolver.set_confirmed(&to.host, None);
    }
    let connection = opened?;
    let found = match connection.identity() {
        Identity::Confirmed => return Ok(connection),
        Identity::Unknown if is_listed => return Ok(connection),
        Identity::OtherController(_) if is_listed && to.accepts_any_controller => {
            return Ok(connection);
        }
        Identity::Unknown => "the name no longer has this address".to_owned(),
        Identity::OtherController(id) => format!("this is controller {id}"),
        Identity::OtherBroker => "this is another broker".to_owned(),
        Identity::OtherCluster => {
            dialer.other_cluster(&to.address(), &to.cluster_id);
            "this is a controller of another cluster".to_owned()
        }
    };
    drop(connection);
    sleep(FAILURE_BACKOFF).await;
    Err(Failure { cause: DialError::WrongNode, error: io::Error::other(found) })
}

/// One error for all addresses. The cause is that of the address that got furthest.
fn summarize(failures: Vec<(SocketAddr, Failure)>, lookup_error: Option<String>) -> Failure {
    let listed = failures.iter().take(FAILURES_LISTED_MAX);
    let mut details: Vec<_> = listed.map(|(at, it)| format!("{at}: {}", it.error)).collect();
    let order =
        [DialError::Authentication, DialError::WrongNode, DialError::Refused, DialError::TimedOut];
    let rank =
        |it: &Failure| order.iter().position(|cause| *cause == it.cause).unwrap_or(usize::MAX);
    let main = failures.into_iter().map(|(_, failure)| failure).min_by_key(rank);
    let (mut cause, kind) = main
        .map_or((DialError::Unresolved, ErrorKind::AddrNotAvailable), |it| {
            (it.cause, it.error.kind())
        });
    if let Some(error) = lookup_error {
        // The addresses that failed may be outdated.
        cause = DialError::Unresolved;
        details.insert(0, error);
    }
    Failure { cause, error: io::Error::new(kind, details.join("; ")) }
}

/// Sets `moved` once the name has dropped `address`, and one of its new addresses accepts
/// connections. Ends with the connection.
async fn follow_name(
    resolver: Arc<Resolver>,
    to: Destination,
    address: SocketAddr,
    moved: Weak<AtomicBool>,
) {
    let mut pause = FOLLOW_INTERVAL_MIN;
    loop {
        sleep(pause).await;
        pause = (pause * 2).min(FOLLOW_INTERVAL_MAX);
        let Some(moved) = moved.upgrade() else { return };
        let listed = resolver.resolve(&to.host, to.port).await.addresses;
        if !listed.contains(&address) && probe(&listed, FOLLOW_INTERVAL_MAX).await.is_ok() {
            return moved.store(true, Ordering::Relaxed);
        }
    }
}

/// Finds one of the addresses that accepts connections, and sends nothing. The error is
/// `ConnectionRefused` only if an address refused and none was silent.
pub(crate) async fn probe(
    addresses: &[SocketAddr],
    timeout: Duration,
) -> Result<SocketAddr, ErrorKind> {
    let attempt =
        |address| async move { transport::connect(address, timeout).await.map(|_| address) };
    race(|| addresses.to_vec(), attempt).await.map_err(|failures| {
        let occurred = |kind: &ErrorKind| failures.iter().any(|(_, error)| error.kind() == *kind);
        let kinds = [ErrorKind::TimedOut, ErrorKind::HostUnreachable, ErrorKind::ConnectionRefused];
        kinds.into_iter().find(occurred).unwrap_or(ErrorKind::Other)
    })
}
