//! What a node tells over HTTP that is a controller and no broker: `/metrics`, `/livez`, `/readyz`, `/healthz`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use kelda_exposition::dialect::Dialects;
use kelda_exposition::meters::Meters;
use kelda_exposition::text::Text;
use tokio::sync::Mutex;

use super::http::CONTENT_TYPE;
use crate::health;
use crate::kraft::ActiveController;
use crate::metrics::jmx::controller::{Member, write};
use crate::metrics::security;
use crate::runtime::clock::monotonic;
use crate::runtime::stats::registry::Metrics;
use crate::security::Security;

const NO_CONSOLE: &str = "this node is only a controller: open /console on any broker\n";

#[derive(Clone)]
struct Served {
    controller: ActiveController,
    metrics: Metrics,
    dialects: Dialects,
    security: Arc<Security>,
    meters: Arc<Mutex<Meters>>,
    /// A controller that lost its disk votes only once it has caught up.
    has_caught_up: Arc<AtomicBool>,
}

/// The pages.
pub(super) fn routes(
    controller: ActiveController,
    metrics: Metrics,
    dialects: Dialects,
    security: Arc<Security>,
) -> Router {
    let meters = Arc::new(Mutex::new(Meters::new(monotonic())));
    Router::new()
        .route("/", get(|| async { "/metrics\n/readyz\n/healthz\n/livez\n" }))
        .route("/console", get(|| async { (StatusCode::NOT_FOUND, NO_CONSOLE) }))
        .route("/metrics", get(page))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/readyz/news", get(ready))
        .route("/healthz", get(ready))
        .with_state(Served {
            controller,
            metrics,
            dialects,
            security,
            meters,
            has_caught_up: Arc::default(),
        })
}

async fn ready(State(served): State<Served>) -> (StatusCode, String) {
    let (status, text) = readiness(&served);
    let conflict = served.controller.history_conflict().filter(|_| status != StatusCode::OK);
    let image = (status == StatusCode::OK).then(|| served.controller.image());
    let peers = health::peers::lines(&[&served.security.to_controllers], image.as_deref());
    (status, conflict.unwrap_or_else(|| text.to_owned()) + &peers)
}

fn readiness(served: &Served) -> (StatusCode, &'static str) {
    let leadership = *served.controller.leadership().borrow();
    served
        .has_caught_up
        .fetch_or(leadership.is_current || served.controller.is_here(), Ordering::Relaxed);
    match leadership.leader {
        Some(_) if !served.has_caught_up.load(Ordering::Relaxed) => {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready: this controller is catching up\n")
        }
        Some(_) => (StatusCode::OK, "ready\n"),
        None => (StatusCode::SERVICE_UNAVAILABLE, "not ready: the metadata quorum has no leader\n"),
    }
}

async fn page(State(served): State<Served>) -> impl IntoResponse {
    let image = served.controller.image();
    let work = served.metrics.quorum.view();
    let member =
        Member { controller: &served.controller, is_controller: true, image: &image, work };
    let mut text = Text::default();
    if served.dialects.needs_jmx() {
        write(&mut text, &member);
        security::write_jmx(&mut text, &served.security);
        let mut meters = served.meters.lock().await;
        text = text.map(|page| served.dialects.translate(page, &mut meters, monotonic()));
    }
    security::write(&mut text, &served.security);
    crate::metrics::peers::write(&mut text, &served.security);
    let mut page = text.finish().into_bytes();
    served.metrics.write(&mut page);
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], page)
}
