//! What a node tells over HTTP that is a controller and no broker: `/metrics`, `/livez`, `/readyz`, `/healthz`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use kelda_client::admin::Condition;
use kelda_exposition::dialect::Dialects;
use kelda_exposition::meters::Meters;
use kelda_exposition::text::Text;
use tokio::sync::Mutex;

use super::http::CONTENT_TYPE;
use super::http::probes::{self, Probe};
use crate::cluster::restart::Local;
use crate::health;
use crate::health::readiness::Readiness;
use crate::health::rejoin::Rejoin;
use crate::kraft::ActiveController;
use crate::metrics::jmx::controller::{Member, write};
use crate::metrics::security;
use crate::runtime::clock::monotonic;
use crate::runtime::host::supervisor;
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
    rejoin: Arc<Rejoin>,
}

/// The pages.
pub(super) fn routes(local: Local, metrics: Metrics) -> Router {
    let (controller, security) = (local.controller.clone(), Arc::clone(&local.security));
    let dialects = local.config.metrics_dialects;
    let meters = Arc::new(Mutex::new(Meters::new(monotonic())));
    let (has_caught_up, rejoin) = (Arc::default(), Arc::clone(&local.rejoin));
    let served = Served { controller, metrics, dialects, security, meters, has_caught_up, rejoin };
    Router::new()
        .route("/", get(|| async { "/metrics\n/readyz\n/healthz\n/livez\n" }))
        .route("/console", get(|| async { (StatusCode::NOT_FOUND, NO_CONSOLE) }))
        .route("/metrics", get(page))
        .route("/readyz/news", get(news))
        .with_state(served.clone())
        .merge(probes::routes(
            local,
            move || readiness(&served),
            || health::tasks::outage(supervisor()).is_none(),
        ))
}

async fn news(State(served): State<Served>, request: Request) -> Response {
    probes::respond(Probe::Ready, &request, readiness(&served))
}

fn readiness(served: &Served) -> Readiness {
    let Served { controller, security, has_caught_up, rejoin, .. } = served;
    let leadership = *controller.leadership().borrow();
    has_caught_up.fetch_or(leadership.is_current || controller.is_here(), Ordering::Relaxed);
    let condition = match leadership.leader {
        Some(_) => (!has_caught_up.load(Ordering::Relaxed)).then_some(Condition::CatchingUp),
        None => Some(Condition::NoQuorumLeader),
    };
    let cause = health::tasks::outage(supervisor())
        .or_else(|| Some(probes::quorum_cause(Some(controller), condition?)));
    let image = cause.is_none().then(|| controller.image());
    let peers = health::peers::findings(&[&security.to_controllers], image.as_deref());
    let others =
        health::tasks::findings(supervisor()).chain(health::report::security_warnings(security));
    Readiness { node: None, cause, peers, others: others.chain(rejoin.warning()).collect() }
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
    health::tasks::write_metrics(&mut text, supervisor());
    let mut page = text.finish().into_bytes();
    served.metrics.write(&mut page);
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], page)
}
