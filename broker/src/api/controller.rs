//! Requests on a controller listener: from Raft peers, brokers and administrators (KIP-919).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use controller::decide::reassignments;
use controller::{Asked, ControllerHandle};
use kafka_protocol::messages as m;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::protocol::Encodable;
use kelda_client::client::text;
use kelda_config::SecurityProtocol;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::{Api, ListenerKind, Route};
use protocol_compat::ids::{BrokerEpoch, BrokerId};
use tokio::sync::{mpsc, oneshot};

use super::api_versions::{advertised, describe, unsupported_version};
use super::handlers::{Handled, handler};
use super::route::{admit, read_header};
use super::{client_quotas, configs};
use crate::kraft::Links;
use crate::kraft::active::Forwarded;
use crate::net::connection::{CloseReason, Peer};
use crate::net::context::RequestContext;
use crate::net::principal::Principal;
use crate::runtime::host;

const CONTROLLERS: i8 = 2;

/// The frame of a response, or `None` if Raft sends it later.
pub(super) type Response = Result<Option<Bytes>, CloseReason>;
pub(super) type Reply<'a> = Pin<Box<dyn Future<Output = Response> + Send + 'a>>;

/// One connection to a controller listener.
pub(crate) struct Session {
    links: Links,
    peer: Peer,
    principal: Principal,
    protocol: SecurityProtocol,
    responses: mpsc::Sender<Bytes>,
    broker: Option<(BrokerId, BrokerEpoch)>,
}

impl Session {
    pub(crate) fn new(
        links: Links,
        peer: Peer,
        principal: Principal,
        protocol: SecurityProtocol,
        responses: mpsc::Sender<Bytes>,
    ) -> Self {
        Self { links, peer, principal, protocol, responses, broker: None }
    }

    /// The broker that sent its heartbeats on this connection.
    pub(crate) fn into_broker(self) -> Option<(BrokerId, BrokerEpoch)> {
        self.broker
    }

    pub(crate) async fn handle(&mut self, frame: Bytes) -> Handled {
        let (header, body) = read_header(frame)?;
        let request =
            admit(ListenerKind::Controller, &self.peer, &self.principal, self.protocol, header)?;
        // Every version of a heartbeat starts with the broker's id and epoch.
        if request.spec.api == Api::BrokerHeartbeat
            && let Some(mut start) = body.get(..12)
        {
            self.broker = Some((BrokerId(start.get_i32()), BrokerEpoch(start.get_i64())));
        }
        let Some(frame) = self.run(request, body).await? else { return Ok(()) };
        self.responses.send(frame).await.map_err(|_| CloseReason::Eof)
    }

    async fn run(&self, request: RequestContext<'_>, body: Bytes) -> Response {
        let handle = handler(request.spec.api).controller.ok_or(CloseReason::Closed)?;
        handle(&ControllerCall { request, session: self }, body).await
    }
}

/// A request on a controller listener.
pub(super) struct ControllerCall<'a> {
    request: RequestContext<'a>,
    session: &'a Session,
}

impl<'a> Deref for ControllerCall<'a> {
    type Target = RequestContext<'a>;

    fn deref(&self) -> &Self::Target {
        &self.request
    }
}

impl ControllerCall<'_> {
    pub(super) fn config(&self) -> &kelda_config::BrokerConfig {
        self.session.links.config()
    }

    pub(super) fn controller(&self) -> io::Result<&ControllerHandle> {
        self.session
            .links
            .controller()
            .ok_or_else(|| io::Error::other("the controller is starting"))
    }

    pub(super) fn respond(&self, response: &impl Encodable) -> Response {
        self.encode(response).map(Some)
    }
}

pub(super) async fn raft(call: &ControllerCall<'_>, body: Bytes) -> Response {
    call.session
        .links
        .receive(&call.peer.listener, &call.header, &body, &call.session.responses)
        .await?;
    Ok(None)
}

/// Passes a request to this node's controller, which responds with NOT_CONTROLLER unless active.
pub(super) fn decide<'a, Q: Forwarded>(call: &'a ControllerCall<'a>, body: Bytes) -> Reply<'a> {
    Box::pin(async move { decide_as(call, call.decode::<Q>(body)?, Asked::default()).await })
}

pub(super) async fn decide_as(
    call: &ControllerCall<'_>,
    request: impl Forwarded,
    asked: Asked,
) -> Response {
    let refused = request.not_controller();
    let asked = Asked { version: Some(call.version()), ..asked };
    let decided = call.controller()?.decide(request, asked).await;
    call.respond(&decided.unwrap_or(refused))
}

pub(super) async fn alter_client_quotas(call: &ControllerCall<'_>, body: Bytes) -> Response {
    let (request, mut asked) = (call.decode(body)?, Asked::default());
    if let Some(lookup) = client_quotas::host_lookup(&request) {
        // This thread also carries the Raft traffic, and a controller-only node has no pool.
        let (sender, unknown) = oneshot::channel();
        host::spawn_low_priority(move || drop(sender.send(lookup())))?;
        asked.unknown_hosts = unknown.await.map_err(io::Error::other)?;
    }
    decide_as(call, request, asked).await
}

pub(super) async fn api_versions(call: &ControllerCall<'_>, _: Bytes) -> Response {
    if !call.spec.wire.supports(call.version()) {
        return unsupported_version(&call.header).map(Some).map_err(|error| call.invalid(&error));
    }
    let apis = advertised(ListenerKind::Controller).collect();
    call.respond(&describe(&call.controller()?.image(), call.version(), apis))
}

pub(super) async fn describe_configs(call: &ControllerCall<'_>, body: Bytes) -> Response {
    let (config, image) = (call.session.links.config(), call.controller()?.image());
    call.respond(&configs::describe(config, &image, call.version(), &call.decode(body)?))
}

pub(super) async fn list_reassignments(call: &ControllerCall<'_>, body: Bytes) -> Response {
    call.respond(&reassignments::list(call.controller()?.image().topics(), &call.decode(body)?))
}

pub(super) async fn describe_cluster(call: &ControllerCall<'_>, body: Bytes) -> Response {
    let request: m::DescribeClusterRequest = call.decode(body)?;
    let answer = m::DescribeClusterResponse::default().with_controller_id(m::BrokerId(-1));
    if request.endpoint_type != CONTROLLERS {
        let message = "The request was sent to an endpoint of type CONTROLLER, but we wanted an endpoint of type BROKER";
        return call.respond(
            &answer
                .with_error_code(ErrorCode::MismatchedEndpointType as i16)
                .with_error_message(Some(text(message)))
                .with_endpoint_type(if call.version() > 0 { CONTROLLERS } else { 1 }),
        );
    }
    let image = call.controller()?.image();
    let controllers = image.cluster().controllers().filter_map(|controller| {
        let endpoint = controller.endpoints.iter().find(|it| *it.name == *call.peer.listener)?;
        let node = DescribeClusterBroker::default().with_broker_id(m::BrokerId(controller.id.0));
        Some(node.with_host(text(&endpoint.host)).with_port(i32::from(endpoint.port)))
    });
    let leader = call.controller()?.leadership().borrow().leader;
    call.respond(
        &answer
            .with_endpoint_type(CONTROLLERS)
            .with_cluster_id(text(&call.session.links.speaker().cluster_id))
            .with_controller_id(m::BrokerId(leader.map_or(-1, |id| id.0)))
            .with_brokers(controllers.collect()),
    )
}

pub(super) async fn envelope(call: &ControllerCall<'_>, body: Bytes) -> Response {
    let leader = call.controller()?.leadership().borrow().leader;
    let response = m::EnvelopeResponse::default();
    call.respond(&match run_forwarded(call.session, leader, call.decode(body)?).await {
        // The embedded response has no length prefix.
        Ok(frame) => response.with_response_data(frame.map(|frame| frame.slice(4..))),
        Err(code) => response.with_error_code(code.code()),
    })
}

/// Runs a forwarded request with the principal and address of the original client.
async fn run_forwarded(
    session: &Session,
    leader: Option<BrokerId>,
    envelope: m::EnvelopeRequest,
) -> Result<Option<Bytes>, ErrorCode> {
    let principal = envelope
        .request_principal
        .as_deref()
        .and_then(Principal::decode)
        .ok_or(ErrorCode::PrincipalDeserializationFailure)?;
    let host = &envelope.client_host_address[..];
    let ip = <[u8; 4]>::try_from(host)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(host).map(IpAddr::from));
    let address = SocketAddr::new(ip.map_err(|_| ErrorCode::InvalidRequest)?, 0);
    let peer = Peer::new(address, session.peer.local, Arc::clone(&session.peer.listener));
    let (header, body) =
        read_header(envelope.request_data).map_err(|_| ErrorCode::InvalidRequest)?;
    let unsupported = |error: CloseReason| {
        tracing::debug!(%error, "rejected a forwarded request");
        ErrorCode::UnsupportedVersion
    };
    let route = protocol_compat::api_table::served(ListenerKind::Controller, header.api_key)
        .map(|spec| spec.route);
    if !matches!(route, Some(Route::Forwarded | Route::Both)) {
        return Err(ErrorCode::InvalidRequest);
    }
    if leader != Some(session.links.speaker().id) {
        return Err(ErrorCode::NotController);
    }
    let request = admit(ListenerKind::Controller, &peer, &principal, session.protocol, header)
        .map_err(unsupported)?;
    session.run(RequestContext { is_forwarded: true, ..request }, body).await.map_err(unsupported)
}

#[cfg(test)]
mod tests {
    use controller::NotController;
    use protocol_compat::api_table::APIS;

    use super::*;
    use crate::kraft::active::is_refused;

    #[test]
    fn the_table_advertises_the_versions_of_the_raft_codec() {
        let rows = APIS.iter().filter(|spec| spec.route == Route::Quorum).map(|spec| spec.wire);
        let versions: Vec<_> = rows.map(|row| (row.key, row.min, row.max)).collect();
        assert_eq!(versions, controller::peers::wire::VERSIONS);
    }

    #[test]
    fn a_refusal_is_known_by_its_code() {
        let request = m::UnregisterBrokerRequest::default();
        assert!(is_refused(&request.not_controller()));
        assert!(!is_refused(&m::UnregisterBrokerResponse::default()));
    }
}
