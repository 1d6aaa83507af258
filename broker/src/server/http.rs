//! HTTP for operators, on a thread and a port of its own: `/metrics`, `/livez`, `/readyz`, `/healthz`,
//! `/groups/GROUP/timeline` and the web console. Reads only.

pub(super) mod listener;
pub(super) mod probes;
mod scrapes;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use futures_util::FutureExt;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use kelda_client::admin::Condition;
use kelda_client::escape;
use tokio::sync::oneshot;

use self::listener::{Handler, HttpListener, Limits};
use self::probes::Probe;
use self::scrapes::Scrapes;
use super::http_security::admin::Guard;
use crate::cluster::restart::Local;
use crate::coordination::host;
use crate::core::shared::Shared;
use crate::health;
use crate::health::readiness::Readiness;
use crate::security::dialer::Dialer;

/// Prometheus refuses an answer that does not say what it is.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const LIMITS: Limits = Limits {
    threads: ["admin", "scrape"],
    connections: 32,
    header_bytes: 400 << 10,
    idle: Duration::from_secs(5),
    lifetime: Duration::from_secs(30),
};

/// What requests are answered from.
#[derive(Clone, Debug)]
struct Served {
    shared: Arc<Shared>,
    scrapes: Arc<Scrapes>,
    /// Whether a watcher has heard that the broker is ready.
    is_told: Arc<AtomicBool>,
}

/// The running thread.
#[derive(Debug)]
pub(crate) struct Admin {
    listener: HttpListener,
}

impl Admin {
    /// Reports on a socket that the broker is alive and waits for the metadata quorum.
    /// The response names the controllers that `dialer` cannot reach.
    pub(super) fn wait_with(
        socket: &std::net::TcpListener,
        guard: Guard,
        dialer: Arc<Dialer>,
    ) -> io::Result<Self> {
        Self::wait_for_quorum(socket, guard, dialer, Arc::default(), Arc::default())
    }

    /// As [`Self::wait_with`]. Once `quorum` is set, the response names a conflict of histories.
    pub(super) fn wait_for_quorum(
        socket: &std::net::TcpListener,
        guard: Guard,
        dialer: Arc<Dialer>,
        quorum: Arc<std::sync::OnceLock<crate::kraft::ActiveController>>,
        space: Arc<super::room::Wait>,
    ) -> io::Result<Self> {
        let waits = move |request: Request| {
            let for_quorum = || probes::quorum_cause(quorum.get(), Condition::WaitingForQuorum);
            let cause = Some(space.cause().unwrap_or_else(for_quorum));
            let health = Readiness {
                cause,
                peers: health::peers::findings(&[&dialer], None),
                ..Readiness::default()
            };
            std::future::ready(probes::respond(Probe::Ready, &request, health))
        };
        let routes = Router::new().route("/livez", get(|| async { "ok\n" })).fallback(waits);
        Self::serve_with(routes, socket.try_clone()?, guard)
    }

    /// Starts to answer on a socket that does not block.
    ///
    /// # Errors
    /// The operating system gives no thread.
    pub(crate) fn start(shared: Arc<Shared>, socket: std::net::TcpListener) -> io::Result<Self> {
        let scrapes = Arc::new(Scrapes::new(Arc::clone(&shared)));
        let guard = Guard::new(&shared.config, &shared.security);
        let console = super::console::routes(&shared);
        let [checked, live] = [(); 2].map(|()| Arc::clone(&shared));
        let probes = probes::routes(
            Local::of(&shared),
            move || health::report::of(&checked),
            move || health::report::fatal(&live).is_none(),
        );
        let has_console = console.is_some();
        if has_console {
            super::console::announce(&shared.config, socket.local_addr()?);
        }
        let routes = Router::new()
            .route("/", get(move |headers: HeaderMap| async move { index(&headers, has_console) }))
            .route("/metrics", get(page))
            .route("/readyz/news", get(news))
            .route("/groups/{group}/timeline", get(timeline))
            .with_state(Served { shared, scrapes, is_told: Arc::default() })
            .merge(probes)
            .merge(console.unwrap_or_default());
        Self::serve_with(routes, socket, guard)
    }

    pub(super) fn serve_with(
        routes: Router,
        socket: std::net::TcpListener,
        guard: Guard,
    ) -> io::Result<Self> {
        let protection = guard.protection.clone();
        let routes = TowerToHyperService::new(guard.around(routes));
        let handler: Handler = Arc::new(move |mut request, visitor| {
            request.extensions_mut().insert(visitor);
            Box::pin(routes.call(request).map(IntoResponse::into_response))
        });
        let listener = HttpListener::start(socket, handler, protection, LIMITS, async {})?;
        Ok(Self { listener })
    }

    /// Ends the thread; scrapes under way are cut off.
    pub(crate) fn stop(self) {
        self.listener.stop();
    }
}

/// Lists the routes, or sends a browser to the console.
fn index(headers: &HeaderMap, has_console: bool) -> Response {
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    if has_console && accepted.is_some_and(|types| types.contains("text/html")) {
        return Redirect::to("/console").into_response();
    }
    "/metrics\n/readyz\n/healthz\n/livez\n".into_response()
}

async fn page(State(served): State<Served>) -> Response {
    served.scrapes.respond().await
}

/// As `/readyz`, for `kelda health --watch`: readiness is news once, and then there is no content.
async fn news(State(served): State<Served>, request: Request) -> Response {
    let response = probes::respond(Probe::Ready, &request, health::report::of(&served.shared));
    if response.status() == StatusCode::OK && served.is_told.swap(true, Ordering::Relaxed) {
        return StatusCode::NO_CONTENT.into_response();
    }
    response
}

/// What happened in a group, as JSON; `kelda group timeline` asks for it.
async fn timeline(State(served): State<Served>, Path(group): Path<String>) -> impl IntoResponse {
    let json = [(header::CONTENT_TYPE, "application/json")];
    let shared = served.shared;
    for core in shared.placement.cores() {
        let (sender, receiver) = oneshot::channel();
        let wanted = group.clone();
        shared
            .mailbox(core)
            .answer(move |core| drop(sender.send(core.coordinators.timeline(&wanted))));
        if let Ok(Some(told)) = receiver.await {
            let text = serde_json::to_string(&told).unwrap_or_default();
            return (StatusCode::OK, json, format!("{}\n", escape::line(&text)));
        }
    }
    let coordinator = host::coordinator(&shared.controller.image(), &group);
    let group = escape::line(&group);
    let text = match coordinator {
        Some(broker) if broker != shared.node_id() => {
            format!(
                "group {group} is coordinated by broker {broker}: query that broker's admin \
                 listener\n"
            )
        }
        _ => format!(
            "no events in group {group} since this broker became its coordinator; `kelda group \
             list` shows the existing groups\n"
        ),
    };
    (StatusCode::NOT_FOUND, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], text)
}
