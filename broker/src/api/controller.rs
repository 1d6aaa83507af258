//! Requests on a controller listener: from Raft peers, brokers and administrators (KIP-919).

use std::future::ready;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use controller::acl::AclOperation;
use controller::decide::reassignments;
use controller::{Asked, ControllerHandle, ControllerRequest, NotController};
use kafka_protocol::messages as m;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::protocol::{Decodable, Encodable};
use kelda_client::client::text;
use kelda_config::SecurityProtocol;
use protocol_compat::ErrorCode;
use protocol_compat::access::Access;
use protocol_compat::api_table::{Api, ListenerKind, Route};
use protocol_compat::codec::ExpectedNode;
use protocol_compat::ids::{BrokerEpoch, BrokerId};
use tokio::sync::{mpsc, oneshot};

use super::api_versions::{advertised, describe, unsupported_version};
use super::gate::{Body, Call};
use super::handlers::{Handled, handler};
use super::route::{admit, origin, read_header};
use super::{client_quotas, configs};
use crate::authorization::{
    Authorizer, Caller, Origin, Rule, UNENFORCED_ACLS, has_unenforced_acls,
};
use crate::kraft::active::Forwarded;
use crate::kraft::codes::Codes;
use crate::kraft::{Links, answer_header};
use crate::net::connection::{CloseReason, Peer};
use crate::net::context::RequestContext;
use crate::net::link::{CLIENT_ID, frame};
use crate::net::principal::Principal;
use crate::net::{identity, probe};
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
    authorizer: Option<Authorizer>,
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
        let authorizer = Authorizer::of(links.config());
        Self { links, peer, principal, protocol, authorizer, responses, broker: None }
    }

    /// The broker that sent its heartbeats on this connection.
    pub(crate) fn into_broker(self) -> Option<(BrokerId, BrokerEpoch)> {
        self.broker
    }

    pub(crate) async fn handle(&mut self, frame: Bytes) -> Handled {
        let (header, body) = read_header(frame)?;
        let request =
            admit(ListenerKind::Controller, &self.peer, &self.principal, self.protocol, header)?;
        self.check_acls_are_loaded(&request)?;
        // Every version of a heartbeat starts with the broker's id and epoch.
        if request.spec.api == Api::BrokerHeartbeat
            && self.caller(&request).is_none_or(|it| it.may_cluster(AclOperation::ClusterAction))
            && let Some(mut start) = body.get(..12)
        {
            self.broker = Some((BrokerId(start.get_i32()), BrokerEpoch(start.get_i64())));
        }
        let Some(frame) = self.run(request, body).await? else { return Ok(()) };
        self.responses.send(frame).await.map_err(|_| CloseReason::Eof)
    }

    async fn run(&self, request: RequestContext<'_>, body: Bytes) -> Response {
        let handle = handler(request.spec.api).controller.ok_or(CloseReason::Closed)?;
        handle(&ControllerCall { request, session: self }, Body::new(body)).await
    }

    fn caller<'a>(&'a self, request: &'a RequestContext<'_>) -> Option<Caller<'a>> {
        let authorizer = self.authorizer.as_ref()?;
        let image = self.links.controller().map(ControllerHandle::image).unwrap_or_default();
        let origin = origin(ListenerKind::Controller, request);
        Some(Caller::new(authorizer, origin, image, None))
    }

    /// The listener opens before the node has the current ACLs, because the quorum needs it to get
    /// them. Until then it serves only super users, as in Kafka.
    fn check_acls_are_loaded(&self, request: &RequestContext<'_>) -> Result<(), CloseReason> {
        let Some(authorizer) = &self.authorizer else { return self.check_no_acls(request) };
        if request.spec.access == Access::Open
            || self.links.controller().is_some_and(ControllerHandle::is_loaded)
        {
            return Ok(());
        }
        authorizer.admit_before_acls(origin(ListenerKind::Controller, request))
    }

    /// A node without an authorizer exits once it knows that the cluster's ACLs are current. Until
    /// then it serves only what nodes need in order to learn that.
    fn check_no_acls(&self, request: &RequestContext<'_>) -> Result<(), CloseReason> {
        let is_of_client =
            matches!(request.spec.access, Access::Needs(_)) || request.spec.api == Api::Envelope;
        let controller = self.links.controller().filter(|_| is_of_client);
        match controller.is_some_and(|it| has_unenforced_acls(self.links.config(), &it.image())) {
            true => Err(CloseReason::BadRequest(UNENFORCED_ACLS.to_owned())),
            false => Ok(()),
        }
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

impl Call for ControllerCall<'_> {
    fn origin(&self) -> Origin<'_> {
        origin(ListenerKind::Controller, self)
    }

    fn caller(&self) -> Option<Caller<'_>> {
        self.session.caller(self)
    }
}

impl ControllerCall<'_> {
    /// Decodes and authorizes the request, runs `handle`, and encodes the response.
    pub(super) async fn serve<Q, F>(&self, body: Body, handle: impl FnOnce(Q) -> F) -> Response
    where
        Q: Decodable + Rule<Response: Encodable + Codes>,
        F: Future<Output = Result<Q::Response, CloseReason>>,
    {
        self.respond(&body.serve(self, |body| self.decode(body), handle).await?)
    }

    pub(super) fn config(&self) -> &kelda_config::BrokerConfig {
        self.session.links.config()
    }

    pub(super) fn controller(&self) -> io::Result<&ControllerHandle> {
        self.session
            .links
            .controller()
            .ok_or_else(|| io::Error::other("the controller is starting"))
    }

    fn respond(&self, response: &impl Encodable) -> Response {
        self.encode(response).map(Some)
    }
}

pub(super) async fn raft(call: &ControllerCall<'_>, body: Body) -> Response {
    match body.for_raft(call, call.spec.api) {
        Ok(body) => {
            call.session
                .links
                .receive(&call.peer.listener, &call.header, &body, &call.session.responses)
                .await?;
            Ok(None)
        }
        Err(denial) => Ok(Some(frame(&answer_header(call.header.correlation_id), &denial))),
    }
}

/// Passes a request to this node's controller, which responds with NOT_CONTROLLER unless active.
pub(super) fn decide<'a, Q>(call: &'a ControllerCall<'a>, body: Body) -> Reply<'a>
where
    Q: Forwarded + Rule<Response = <Q as NotController>::Response>,
{
    Box::pin(call.serve(body, |request: Q| decide_as(call, request, Asked::default())))
}

pub(super) async fn decide_as<Q: ControllerRequest>(
    call: &ControllerCall<'_>,
    request: Q,
    asked: Asked,
) -> Result<Q::Response, CloseReason> {
    let refused = request.not_controller();
    let asked = Asked { version: Some(call.version()), ..asked };
    Ok(call.controller()?.decide(request, asked).await.unwrap_or(refused))
}

pub(super) async fn alter_client_quotas(call: &ControllerCall<'_>, body: Body) -> Response {
    let handle = |request| async move {
        let mut asked = Asked::default();
        if let Some(lookup) = client_quotas::host_lookup(&request) {
            // This thread also carries the Raft traffic, and a controller-only node has no pool.
            let (sender, unknown) = oneshot::channel();
            host::spawn_low_priority(move || drop(sender.send(lookup())))?;
            asked.unknown_hosts = unknown.await.map_err(io::Error::other)?;
        }
        decide_as::<m::AlterClientQuotasRequest>(call, request, asked).await
    };
    call.serve(body, handle).await
}

pub(super) async fn api_versions(call: &ControllerCall<'_>, body: Body) -> Response {
    if !call.spec.wire.supports(call.version()) {
        return unsupported_version(&call.header).map(Some).map_err(|error| call.invalid(&error));
    }
    let apis = advertised(ListenerKind::Controller).collect();
    // A voter that is still loading its log must not look unreachable to an election.
    let image = call.controller().map(ControllerHandle::image).unwrap_or_default();
    let response = describe(&image, call.version(), apis);
    let is_logged_in = !call.protocol.uses_sasl() || *call.principal != Principal::anonymous();
    let is_node = call.header.client_id.as_deref() == Some(CLIENT_ID);
    if call.version() >= identity::VERSION && is_node && is_logged_in {
        if let Some(expected) = ExpectedNode::read(&body.unscreened(call.spec)?) {
            call.session.links.note_expected(&expected);
        }
        let own = call.session.links.speaker();
        return call.respond(&identity::stated(response, &own.cluster_id, own.id));
    }
    call.respond(&response)
}

pub(super) async fn describe_configs(call: &ControllerCall<'_>, body: Body) -> Response {
    let (config, image) =
        (call.session.links.security().reloaded_config(), call.controller()?.image());
    call.serve(body, |r| ready(Ok(configs::describe(&config, &image, call.version(), &r)))).await
}

pub(super) async fn list_reassignments(call: &ControllerCall<'_>, body: Body) -> Response {
    let image = call.controller()?.image();
    call.serve(body, |r| ready(Ok(reassignments::list(image.topics(), &r)))).await
}

pub(super) async fn describe_cluster(call: &ControllerCall<'_>, body: Body) -> Response {
    let handle = |request| async move {
        let (mut response, links) = (controllers(call, &request)?, &call.session.links);
        if let Some(probe) = probe::Request::read(&request) {
            let to = links.controllers().remove(&probe.target);
            let outcome = probe.run(&links.security().to_controllers, to).await.encode();
            response.unknown_tagged_fields.insert(probe::TAG, outcome);
        }
        Ok(response)
    };
    call.serve(body, handle).await
}

fn controllers(
    call: &ControllerCall<'_>,
    request: &m::DescribeClusterRequest,
) -> Result<m::DescribeClusterResponse, CloseReason> {
    let answer = m::DescribeClusterResponse::default().with_controller_id(m::BrokerId(-1));
    if request.endpoint_type != CONTROLLERS {
        let message = "The request was sent to an endpoint of type CONTROLLER, but we wanted an endpoint of type BROKER";
        // Version 0 has no endpoint type, and no error code for a wrong one.
        let code = match call.version() {
            0 => ErrorCode::InvalidRequest,
            _ => ErrorCode::MismatchedEndpointType,
        };
        return Ok(answer
            .with_error_code(code as i16)
            .with_error_message(Some(text(message)))
            .with_endpoint_type(if call.version() > 0 { CONTROLLERS } else { 1 }));
    }
    let image = call.controller()?.image();
    let controllers = image.cluster().controllers().filter_map(|controller| {
        let endpoint = controller.endpoints.iter().find(|it| *it.name == *call.peer.listener)?;
        let node = DescribeClusterBroker::default().with_broker_id(m::BrokerId(controller.id.0));
        Some(node.with_host(text(&endpoint.host)).with_port(i32::from(endpoint.port)))
    });
    let leader = call.controller()?.leadership().borrow().leader;
    Ok(answer
        .with_endpoint_type(CONTROLLERS)
        .with_cluster_id(text(&call.session.links.speaker().cluster_id))
        .with_controller_id(m::BrokerId(leader.map_or(-1, |id| id.0)))
        .with_brokers(controllers.collect()))
}

pub(super) async fn envelope(call: &ControllerCall<'_>, body: Body) -> Response {
    let leader = call.controller()?.leadership().borrow().leader;
    let handle = |envelope| async move {
        let response = m::EnvelopeResponse::default();
        Ok(match run_forwarded(call.session, leader, envelope).await {
            // The embedded response has no length prefix.
            Ok(frame) => response.with_response_data(frame.map(|frame| frame.slice(4..))),
            Err(code) => response.with_error_code(code.code()),
        })
    };
    call.serve(body, handle).await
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
    // The broker retries until this controller has the ACLs.
    session.check_acls_are_loaded(&request).map_err(|_| ErrorCode::NotController)?;
    session.run(RequestContext { is_forwarded: true, ..request }, body).await.map_err(unsupported)
}

#[cfg(test)]
mod tests {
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
