//! Asks a peer whether it can connect to a node's advertised address (docs/upgrades.md).
//!
//! The request names only a node id. The peer takes the address from its own metadata, and resolves
//! it as it would for replication. Its resolver then remembers the address that worked.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::Request as _;
use kelda_client::admin::{Finding, NodeHealth};
use kelda_client::report::HEALTH_TAG;
use protocol_compat::ids::BrokerId;
use protocol_compat::private_tags;
use tokio::time::timeout;

use super::dial::{self, Destination};
use super::link::{Link, PeerError};
use crate::runtime::peers::Node;
use crate::security::dialer::Dialer;

pub(crate) const TAG: i32 = private_tags::PROBE.number;
const DESCRIBE_CLUSTER: (i16, i16) = (DescribeClusterRequest::KEY, 1);
const CONTROLLERS: i8 = 2;
/// The kernel accepts a connection however busy its node is. This allows one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// For TCP, TLS and SASL together.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(6);
/// A starting broker waits for this probe. A longer one follows if it fails.
const START_TIMEOUT: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Request {
    pub(crate) target: BrokerId,
    /// The peer needs the metadata up to here, which has the target's registration.
    pub(crate) metadata_offset: i64,
    /// Whether the target responds to requests. Until then, only its kernel accepts connections.
    pub(crate) is_serving: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Reached,
    /// With the peer's reason.
    Unreached(String),
    /// The peer has no address for the target.
    UnknownNode,
    /// The peer runs Kafka or an earlier release.
    Unsupported,
    /// The peer itself was not reached.
    Silent,
}

impl Request {
    /// The probe of a broker that has long been registered, and serves requests.
    pub(crate) fn of_serving(target: BrokerId) -> Self {
        Self { target, metadata_offset: -1, is_serving: true }
    }

    fn encode(self) -> Bytes {
        let mut field = Vec::new();
        field.put_i32(self.target.0);
        field.put_i64(self.metadata_offset);
        field.put_u8(self.is_serving.into());
        field.into()
    }

    pub(crate) fn read(request: &DescribeClusterRequest) -> Option<Self> {
        let mut field = request.unknown_tagged_fields.get(&TAG)?.clone();
        Some(Self {
            target: BrokerId(field.try_get_i32().ok()?),
            metadata_offset: field.try_get_i64().ok()?,
            is_serving: field.try_get_u8().ok()? != 0,
        })
    }

    /// The peer's side.
    pub(crate) async fn run(self, dialer: &Arc<Dialer>, to: Option<Destination>) -> Outcome {
        let Some(to) = to else { return Outcome::UnknownNode };
        let result =
            if self.is_serving { log_in(dialer, &to).await } else { connect(dialer, &to).await };
        result.map_or_else(
            |why| Outcome::Unreached(format!("{}: {why}", to.address())),
            |()| Outcome::Reached,
        )
    }

    /// Has a peer run the probe.
    pub(crate) async fn send(self, dialer: &Arc<Dialer>, peer: Destination) -> Outcome {
        let is_controller = matches!(peer.node, Node::Controller(_));
        self.send_on(&link(dialer, peer), is_controller).await
    }

    pub(crate) async fn send_on(self, link: &Link, is_controller: bool) -> Outcome {
        let mut request =
            DescribeClusterRequest::default().with_unknown_tagged_field(TAG, self.encode());
        if is_controller {
            request.endpoint_type = CONTROLLERS;
        }
        match link.call(DESCRIBE_CLUSTER, &request).await {
            Ok(response) => Outcome::of(&response),
            Err(PeerError::UnsupportedVersion) => Outcome::Unsupported,
            Err(_) => Outcome::Silent,
        }
    }
}

/// A connection for probes.
pub(crate) fn link(dialer: &Arc<Dialer>, peer: Destination) -> Link {
    Link::start(Arc::clone(dialer), Box::new(move || Some(peer.clone())), RESPONSE_TIMEOUT)
}

/// The findings of a broker, or `None` if it does not respond. Kafka has none.
pub(crate) async fn health(broker: &Link) -> Option<Vec<Finding>> {
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(HEALTH_TAG, Bytes::new());
    let response: DescribeClusterResponse = broker.call(DESCRIBE_CLUSTER, &request).await.ok()?;
    let report = response.unknown_tagged_fields.get(&HEALTH_TAG);
    Some(report.and_then(|it| NodeHealth::decode(it)).map(|it| it.findings).unwrap_or_default())
}

impl Outcome {
    /// The field of the peer's response.
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Reached => Bytes::from_static(&[1]),
            Self::Unreached(reason) => [&[2], reason.as_bytes()].concat().into(),
            _ => Bytes::from_static(&[0]),
        }
    }

    fn of(response: &DescribeClusterResponse) -> Self {
        match response.unknown_tagged_fields.get(&TAG).map(|field| &field[..]) {
            Some([0]) => Self::UnknownNode,
            Some([1]) => Self::Reached,
            Some([2, reason @ ..]) => Self::Unreached(String::from_utf8_lossy(reason).into_owned()),
            _ => Self::Unsupported,
        }
    }
}

/// Opens a complete connection, in which the node confirms its identity.
pub(crate) async fn log_in(dialer: &Arc<Dialer>, to: &Destination) -> Result<(), String> {
    match timeout(LOGIN_TIMEOUT, dial::connect(dialer, to, CONNECT_TIMEOUT)).await {
        Ok(result) => result.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err("timed out".to_owned()),
    }
}

async fn connect(dialer: &Dialer, to: &Destination) -> Result<(), String> {
    let connect = async {
        let answer = dialer.resolver.resolve(&to.host, to.port).await;
        let result = dial::probe(&answer.addresses, START_TIMEOUT).await;
        result.map(drop).map_err(|kind| answer.error.unwrap_or_else(|| kind.to_string()))
    };
    timeout(START_TIMEOUT, connect).await.unwrap_or_else(|_| Err("timed out".to_owned()))
}
