//! The request pipeline.
//!
//! ```text
//! transport > frame > header > table row > context > rule > handler > error table > throttle, metrics > encode
//! ```
//!
//! Every request enters through `admit`: on a broker listener, on a controller listener, or inside
//! an Envelope.

use std::future::poll_fn;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use controller::acl::AclOperation;
use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::protocol::{Decodable, Encodable, Request};
use kelda_config::SecurityProtocol;
use protocol_compat::ErrorCode;
use protocol_compat::access::Access;
use protocol_compat::api_table::{Api, ListenerKind, Route};
use protocol_compat::frame::{self, RequestHeader};

use super::gate::{Body, Call};
use super::handlers::{Handled, Handling, OnBroker, handler};
use crate::authorization::{Caller, Origin, Rule};
use crate::core::Core;
use crate::kraft::codes::Codes;
use crate::kraft::envelope;
use crate::net::connection::{CloseReason, Connection, Peer, PeerKind};
use crate::net::context::{RequestContext, spec_of};
use crate::net::cost::Cost;
use crate::net::memory::SMALL_BYTES;
use crate::net::principal::Principal;
use crate::net::{addresses, link};
use crate::quota::limit::Limit;
use crate::quota::{self, ClientLimits};
use crate::runtime::clock::monotonic;

/// Only brokers send AddPartitionsToTxn from this version on (KIP-890).
const VERIFICATION_SINCE: i16 = 4;

pub(super) fn read_header(frame: Bytes) -> Result<(RequestHeader, Bytes), CloseReason> {
    frame::read_header(frame)
        .map_err(|error| CloseReason::BadRequest(format!("invalid request header: {error}")))
}

/// Checks that the listener serves a request, and builds its context.
#[inline(always)]
pub(super) fn admit<'a>(
    listener: ListenerKind,
    peer: &'a Peer,
    principal: &'a Principal,
    protocol: SecurityProtocol,
    header: RequestHeader,
) -> Result<RequestContext<'a>, CloseReason> {
    let spec = spec_of(listener, &header)?;
    tracing::trace!(
        api = %spec.wire.name, version = header.api_version, listener = %peer.listener,
        peer = %peer.address, %principal, client_id = header.client_id.as_deref(),
        "received request"
    );
    Ok(RequestContext { spec, header, peer, principal, protocol, is_forwarded: false })
}

fn admit_on(
    connection: &Connection,
    header: RequestHeader,
) -> Result<RequestContext<'_>, CloseReason> {
    let Connection { peer, protocol, .. } = connection;
    admit(ListenerKind::Broker, peer, connection.principal(), *protocol, header)
}

/// Handles one frame of a broker listener.
///
/// # Errors
/// A malformed or unsupported request closes the connection, as in Kafka.
pub(crate) async fn handle(core: &Rc<Core>, connection: &Rc<Connection>, frame: Bytes) -> Handled {
    let (header, body) = read_header(frame)?;
    let request = admit_on(connection, header)?;
    if matches!(connection.kind.get(), PeerKind::Unknown | PeerKind::ClaimsBroker)
        && let Some(is_broker) = identify(core, connection, &request)
    {
        Box::pin(connection.identify(core, is_broker)).await?;
    }
    let cost = core.shared.costs.estimate(request.spec, request.version(), &body, || core.image());
    if cost != Cost::default() || connection.memory.has_admitted() {
        if cost.element_bytes > core.shared.memory.decoded_bytes_max() && !connection.is_broker() {
            let name = request.spec.wire.name;
            let reason = format!("{name} request has too many elements for kelda.memory.bytes");
            return Err(CloseReason::BadRequest(reason));
        }
        let is_produce = request.spec.api == Api::Produce;
        connection.memory.admit_handling(cost, is_produce, connection.is_broker()).await;
        if matches!(request.spec.api, Api::JoinGroup | Api::SyncGroup) && body.len() <= SMALL_BYTES
        {
            // An ordinary request counts as the state of its group. If it held memory until the
            // rebalance ends, the other members might wait for that memory.
            connection.memory.end_request();
        }
    }
    let limits = connection.limits(core, request.header.client_id.as_deref());
    let limits = limits.filter(|_| !is_exempt(core, &request));
    BrokerCall { request, core, connection, limits: limits.as_deref() }.run(body).await
}

/// Whether the peer is a broker, once the first requests of its connection show that.
fn identify(core: &Core, connection: &Connection, request: &RequestContext<'_>) -> Option<bool> {
    let client_id = request.header.client_id.as_deref().unwrap_or_default();
    let is_kafka_fetcher = client_id.starts_with("broker-") && client_id.contains("-fetcher-");
    let claims_broker = connection.kind.get() == PeerKind::ClaimsBroker
        || (client_id == link::CLIENT_ID || is_kafka_fetcher)
            && addresses::is_inter_broker(core.config(), &request.peer.listener);
    // ApiVersions may precede the login.
    if request.spec.api == Api::ApiVersions {
        if claims_broker {
            connection.kind.set(PeerKind::ClaimsBroker);
        }
        return None;
    }
    Some(claims_broker && may_act_as_broker(core, request) || is_exempt(core, request))
}

fn may_act_as_broker(core: &Core, request: &RequestContext<'_>) -> bool {
    Caller::on_core(core, origin(ListenerKind::Broker, request))
        .is_none_or(|caller| caller.may_cluster(AclOperation::ClusterAction))
}

/// Whether a request is inter-broker traffic, to which client quotas do not apply.
///
/// Clients can share the listener of brokers, and without an authorizer their permissions too.
fn is_exempt(core: &Core, request: &RequestContext<'_>) -> bool {
    let is_inter_broker = match request.spec.api {
        Api::AddPartitionsToTxn => request.version() >= VERIFICATION_SINCE,
        _ => request.spec.access == Access::InterBroker,
    };
    is_inter_broker
        && addresses::is_inter_broker(core.config(), &request.peer.listener)
        && may_act_as_broker(core, request)
}

pub(super) fn origin<'a>(listener: ListenerKind, request: &'a RequestContext<'_>) -> Origin<'a> {
    Origin { listener, header: &request.header, peer: request.peer, principal: request.principal }
}

/// A request on a broker listener.
pub(super) struct BrokerCall<'a> {
    request: RequestContext<'a>,
    pub(super) core: &'a Rc<Core>,
    pub(super) connection: &'a Rc<Connection>,
    pub(super) limits: Option<&'a ClientLimits>,
}

impl<'a> Deref for BrokerCall<'a> {
    type Target = RequestContext<'a>;

    fn deref(&self) -> &Self::Target {
        &self.request
    }
}

impl Call for BrokerCall<'_> {
    fn origin(&self) -> Origin<'_> {
        origin(ListenerKind::Broker, self)
    }

    fn caller(&self) -> Option<Caller<'_>> {
        Caller::on_core(self.core, self.origin())
    }
}

impl BrokerCall<'_> {
    async fn run(&self, body: Bytes) -> Handled {
        let body = Body::new(body);
        let mut handling = match handler(self.spec.api).broker.ok_or(CloseReason::Closed)? {
            OnBroker::Inline(handle) => return handle(self, body),
            OnBroker::Async(handle) => handle(self, body),
        };
        if let Some(key) = self.forwarded_api() {
            let acls =
                self.core.shared.authorizer.as_ref().map(|_| self.core.acls.borrow().version());
            handling = Box::pin(envelope::on_behalf_of(self, key, acls, handling));
        }
        let row = &self.spec.wire;
        // An unsupported ApiVersions version must not create a metric series.
        let version = self.version().clamp(row.min, row.max);
        timed(self.core, row.key, version, self.limits, handling).await
    }

    /// The API whose requests the handler sends to the controller under the client's principal.
    fn forwarded_api(&self) -> Option<i16> {
        match self.spec.api {
            // Auto-creation needs the client's permission, and not the broker's.
            Api::Metadata | Api::StreamsGroupHeartbeat => {
                self.core.shared.authorizer.is_some().then_some(CreateTopicsRequest::KEY)
            }
            _ => (self.spec.route == Route::Forwarded).then_some(self.header.api_key),
        }
    }

    /// Decodes and authorizes the request, runs `handle`, and sends the response.
    pub(super) fn serve<Q, F>(
        &self,
        body: Body,
        handle: impl FnOnce(Q) -> F,
    ) -> impl Future<Output = Handled>
    where
        Q: Decodable + Rule<Response: Encodable + Codes>,
        F: Future<Output = Result<Q::Response, CloseReason>>,
    {
        self.serve_with(body, |body| self.decode(body), handle)
    }

    /// As [`Self::serve`], for a request with its own decoder.
    pub(super) async fn serve_with<Q, F>(
        &self,
        body: Body,
        decode: impl FnOnce(Bytes) -> Result<Q, CloseReason>,
        handle: impl FnOnce(Q) -> F,
    ) -> Handled
    where
        Q: Rule<Response: Encodable + Codes>,
        F: Future<Output = Result<Q::Response, CloseReason>>,
    {
        self.respond(body.serve(self, decode, handle).await?)
    }

    pub(super) fn respond(&self, mut response: impl Encodable + Codes) -> Handled {
        self.throttle(&mut response);
        response.codes(&mut |code| self.count(code));
        self.send(self.encode(&response)?);
        Ok(())
    }

    /// Tells the client to wait where it went over a limit, and sees to it that it does.
    fn throttle(&self, response: &mut dyn Codes) {
        let Some(limits) = self.limits else { return };
        let now = monotonic();
        let mut wait = limits.worked(now);
        if let Some(told) = response.throttle_time_ms() {
            // What the API itself has found.
            wait = wait.max(Duration::from_millis(u64::try_from(*told).unwrap_or(0)));
            *told = quota::millis(wait);
        }
        self.connection.mute(now, wait);
    }

    pub(super) fn count(&self, code: i16) {
        let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        self.core.counters.told(self.header.api_key, self.core.now(), code, 1);
        self.connection.coordinator_use.note(self.spec.api, code, self.core.now());
        if let Some(limit) = Limit::of(self.spec.api, code) {
            limit.report(self.core, self.header.client_id.as_deref());
        }
    }

    pub(super) fn send(&self, frame: Bytes) {
        self.core.shared.costs.record(self.header.api_key, frame.len());
        self.connection.respond(self.core, frame);
    }
}

/// Runs a handler and counts how long it took, and how long until it first had to wait.
async fn timed(
    core: &Rc<Core>,
    key: i16,
    version: i16,
    limits: Option<&ClientLimits>,
    mut handler: Handling<'_>,
) -> Handled {
    let began = monotonic();
    let mut local = None;
    let limits = limits.filter(|limits| limits.are_timed());
    if let Some(limits) = limits {
        limits.begin();
    }
    let answered = poll_fn(|context| {
        if let Some(limits) = limits {
            limits.resume(monotonic());
        }
        let polled = handler.as_mut().poll(context);
        if let Some(limits) = limits {
            limits.pause(monotonic());
        }
        local.get_or_insert_with(|| monotonic().saturating_duration_since(began));
        polled
    })
    .await;
    let local = local.unwrap_or_default();
    let now = monotonic();
    core.counters.answered(key, version, now, local, now.saturating_duration_since(began));
    answered
}
