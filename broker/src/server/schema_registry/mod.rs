//! The HTTP listener of the schema registry.

mod login;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{self, HeaderMap, HeaderValue, Method, StatusCode, header};
use bytes::Bytes;
use futures_util::StreamExt;
use hyper::body::Incoming;
use kelda_config::BrokerConfig;
use kelda_console::Visitor;
use kelda_schema::{BODY_BYTES_MAX, Request, Response};
use tokio::time::timeout;

use self::login::Logins;
use super::ServerError;
use super::http::listener::{Handler, HttpListener, Limits};
use super::http_security::Protection;
use crate::core::shared::Shared;
use crate::net::memory::SILENCE_MAX;
use crate::runtime::bind::{self, SocketOptions};
use crate::runtime::budget::{Arrival, Charge, Kind, Owner};
use crate::runtime::clock::monotonic;
use crate::runtime::host::serves_http;
use crate::schema_registry::{REQUEST_TIMEOUT, Service, UNAVAILABLE};
use crate::security::{SCHEMA_REGISTRY, http_protocol};

const LIMITS: Limits = Limits {
    threads: ["schemas", "schemas-work"],
    connections: 512,
    header_bytes: 32 << 10,
    idle: Duration::from_secs(120),
    lifetime: Duration::from_secs(600),
};
/// Smaller bodies bypass the memory budget, so that large ones cannot stop the serializers.
const UNCHARGED_BYTES: usize = 32 << 10;
/// How long a client may transfer nothing of a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a body that is arriving checks whether its memory is needed.
const MEMORY_CHECK: Duration = Duration::from_millis(500);
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const CONTENT_TYPES: [&str; 3] =
    [CONTENT_TYPE, "application/vnd.schemaregistry+json", "application/json"];

struct Served {
    shared: Arc<Shared>,
    service: Service,
    logins: Logins,
    protection: Protection,
}

/// `None` if the registry is off.
pub(super) fn bind(config: &BrokerConfig) -> Result<Option<TcpListener>, ServerError> {
    let listener = config.schema_registry_listener().filter(|_| serves_http());
    let Some((host, port)) = listener else { return Ok(None) };
    let options =
        SocketOptions { backlog: 1_024, send_buffer_bytes: None, receive_buffer_bytes: None };
    bind::bind(&host, port, options).map(Some).map_err(|error| {
        ServerError::Refused(format!(
            "kelda.schema.registry.listener={host}:{port} cannot be opened: {error}"
        ))
    })
}

pub(super) fn start(shared: &Arc<Shared>, socket: TcpListener) -> io::Result<HttpListener> {
    let service = Service::of(shared).ok_or_else(|| io::Error::other("the registry is off"))?;
    let (address, config) = (socket.local_addr()?, &shared.config);
    // Accepted sockets inherit this. A client that stops reading would keep its response in memory.
    socket2::SockRef::from(&socket).set_tcp_user_timeout(Some(BODY_TIMEOUT))?;
    let uses_tls = http_protocol(&config.settings, SCHEMA_REGISTRY).uses_tls();
    tracing::info!("schema registry: {}://{address}", if uses_tls { "https" } else { "http" });
    let offers_tls = uses_tls || shared.security.tls_of_clients().is_some();
    if !offers_tls && !address.ip().is_loopback() && shared.security.authenticates_clients() {
        tracing::warn!(
            "logins to the schema registry cross the network in clear text: set \
             kelda.schema.registry.security.protocol=SSL"
        );
    }
    let reader = service.clone().follow_topic();
    let protection = Protection::new(config, &shared.security, SCHEMA_REGISTRY);
    let logins = Logins::new(shared);
    let served =
        Served { shared: Arc::clone(shared), service, logins, protection: protection.clone() };
    let served = Arc::new(served);
    let handler: Handler =
        Arc::new(move |request, visitor| Box::pin(handle(Arc::clone(&served), request, visitor)));
    HttpListener::start(socket, handler, protection, LIMITS, reader)
}

/// The body of a response, which counts against the budget until it is sent.
struct Charged {
    body: Vec<u8>,
    _charge: Option<Charge>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

fn out_of_memory() -> Response {
    Response::error(
        UNAVAILABLE,
        "Other requests hold the registry's part of kelda.memory.bytes: retry",
    )
}

async fn handle(
    served: Arc<Served>,
    request: http::Request<Incoming>,
    visitor: Visitor,
) -> http::Response<Body> {
    let parents = request.uri().path().rsplit('/').skip(1).take(2);
    let is_lookup = ["ids", "guids"].iter().any(|it| parents.clone().eq([it, "schemas"]));
    let kind = if is_lookup { Kind::SchemaLookup } else { Kind::SchemaRegistry };
    let accepted = request.headers().get(header::ACCEPT).and_then(|it| it.to_str().ok());
    let is_accepted = |name: &&str| accepted.is_some_and(|it| it.contains(name));
    let content_type = CONTENT_TYPES.into_iter().find(is_accepted).unwrap_or(CONTENT_TYPE);
    let (Ok(mut response) | Err(mut response)) = served.respond(request, &visitor).await;
    let mut charge = None;
    if response.body.len() > UNCHARGED_BYTES {
        charge = served.shared.memory.try_charge(kind, response.body.len());
        if charge.is_none() {
            response = out_of_memory();
        }
    }
    served.service.count(response.status);
    let body = Bytes::from_owner(Charged { body: response.body, _charge: charge });
    let mut sent = http::Response::new(Body::from(body));
    *sent.status_mut() =
        StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut set = |name, value| sent.headers_mut().insert(name, HeaderValue::from_static(value));
    set(header::CONTENT_TYPE, content_type);
    set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    if response.status == 401 {
        set(header::WWW_AUTHENTICATE, "Basic realm=\"kelda\", charset=\"UTF-8\"");
    }
    sent
}

/// Whether any web page could have made a browser send this POST request.
fn is_cross_site_form(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let is_json =
        |it: &str| ["application/json", "application/vnd."].iter().any(|json| it.starts_with(json));
    headers.contains_key(header::ORIGIN)
        && !content_type.is_some_and(|it| is_json(it) && !it.contains(','))
}

impl Served {
    async fn respond(
        &self,
        request: http::Request<Incoming>,
        visitor: &Visitor,
    ) -> Result<Response, Response> {
        let (head, body) = request.into_parts();
        // A web site knows no login, so a request with one may use any name.
        if !self.logins.checks(&head.headers) {
            let checked = self.protection.check_host(visitor, &head.headers);
            checked.map_err(|text| Response::error(421, &text))?;
        }
        let principal = self.logins.principal(visitor, &head.headers).await?;
        if head.method == Method::POST && is_cross_site_form(&head.headers) {
            return Err(Response::error(415, &format!("The Content-Type must be {CONTENT_TYPE}")));
        }
        let (body, _charge) = if body.is_end_stream() {
            (Vec::new(), None)
        } else {
            Box::pin(self.read(Body::new(body), principal.owner(visitor.address.ip()))).await?
        };
        let method = if head.method == Method::HEAD { "GET" } else { head.method.as_str() };
        let request =
            Request::new(method, head.uri.path_and_query().map_or("", |it| it.as_str()), body);
        Ok(self.service.respond(principal, visitor.address, request).await)
    }

    async fn read(&self, body: Body, owner: Owner) -> Result<(Vec<u8>, Option<Charge>), Response> {
        let too_large =
            || Response::error(413, &format!("A request body has at most {BODY_BYTES_MAX} bytes"));
        let declared = body.size_hint().exact().map_or(Ok(BODY_BYTES_MAX), usize::try_from);
        let declared =
            declared.ok().filter(|size| *size <= BODY_BYTES_MAX).ok_or_else(too_large)?;
        let (mut chunks, mut body) = (body.into_data_stream(), Vec::new());
        let open = Some(Kind::SchemaRegistry);
        let mut arrival = Arrival::new(&self.shared.memory, open, Kind::SchemaReserve, owner);
        let mut since = monotonic();
        loop {
            let (next, now) = (timeout(MEMORY_CHECK, chunks.next()).await, monotonic());
            if arrival.must_yield(next.is_err() && now - since > SILENCE_MAX, now) {
                return Err(out_of_memory());
            }
            let chunk = match next {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break,
                Err(_) if now - since < BODY_TIMEOUT => continue,
                Err(_) => return Err(Response::error(408, "Reading the request body timed out")),
            };
            body.extend_from_slice(
                &chunk.map_err(|_| Response::error(400, "The request body is incomplete"))?,
            );
            if body.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }
            if body.len() > UNCHARGED_BYTES {
                let grown = timeout(REQUEST_TIMEOUT, arrival.grow(body.len(), declared)).await;
                grown.map_err(|_| out_of_memory())?;
            }
            since = monotonic();
        }
        let mut charge = arrival.into_charge();
        charge.iter_mut().for_each(|charge| charge.resize(body.len()));
        Ok((body, charge))
    }
}
