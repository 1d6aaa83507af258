//! The health routes of every kind of node: `/livez`, `/readyz`, `/healthz`, `/diagnosis` and
//! `/can-stop`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use kelda_client::admin::{Condition, Finding};

use crate::cluster::restart::{Local, Verdict, assess};
use crate::health::readiness::{self, Readiness};
use crate::kraft::ActiveController;
use crate::server::http_security::admin::WithoutLogin;

const JSON: &str = "format=json";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Probe {
    Live,
    Ready,
    Healthy,
    Diagnosis,
}

type Handler = Arc<dyn Fn(Probe, &Request) -> Response + Send + Sync>;

/// The routes of a node whose health `check` returns. `is_live` must wait for nothing.
pub(in crate::server) fn routes(
    local: Local,
    check: impl Fn() -> Readiness + Send + Sync + 'static,
    is_live: impl Fn() -> bool + Send + Sync + 'static,
) -> Router {
    let own = local.clone();
    let handle: Handler = Arc::new(move |probe, request| match probe {
        Probe::Live if is_live() => "ok\n".into_response(),
        Probe::Ready if has_parameter(request, "rejoined") => rejoined(&own, request, check()),
        _ => respond(probe, request, check()),
    });
    let route = |probe| {
        let handle = Arc::clone(&handle);
        get(move |request: Request| std::future::ready(handle(probe, &request)))
    };
    Router::new()
        .route("/livez", route(Probe::Live))
        .route("/readyz", route(Probe::Ready))
        .route("/healthz", route(Probe::Healthy))
        .route("/diagnosis", route(Probe::Diagnosis))
        .route("/can-stop", get(move |hidden| can_stop(local.clone(), hidden)))
}

fn has_parameter(request: &Request, wanted: &str) -> bool {
    request.uri().query().is_some_and(|query| query.split('&').any(|it| it == wanted))
}

/// The first line tells this response from that of an earlier release, which ignores the parameter.
fn rejoined(local: &Local, request: &Request, mut health: Readiness) -> Response {
    let missing = || local.rejoin.missing(&local.controller.image(), local.config.node_id);
    health.cause = health.cause.or_else(missing);
    if health.cause.is_none() && !has_parameter(request, JSON) {
        return "rejoined\n".into_response();
    }
    respond(Probe::Ready, request, health)
}

async fn can_stop(local: Local, hidden: Option<Extension<WithoutLogin>>) -> Response {
    let costs = assess(&local).await;
    let (status, summary) = match costs.verdict {
        Verdict::Safe => (StatusCode::OK, "safe to stop"),
        Verdict::Wait => (StatusCode::SERVICE_UNAVAILABLE, "not safe to stop yet"),
        Verdict::Unavoidable => (StatusCode::CONFLICT, "not safe to stop, and waiting cannot help"),
    };
    let mut reasons = costs.reasons;
    if hidden.is_some() && !reasons.is_empty() {
        reasons = vec![Condition::DetailsHidden.summary().to_owned()];
    }
    let lines = [summary.to_owned()].into_iter().chain(reasons);
    (status, String::from_iter(lines.map(|line| line + "\n"))).into_response()
}

pub(in crate::server) fn respond(
    probe: Probe,
    request: &Request,
    mut health: Readiness,
) -> Response {
    let fails = match probe {
        Probe::Live | Probe::Ready => health.cause.is_some(),
        Probe::Healthy => health.cause.is_some() || health.is_degraded(),
        Probe::Diagnosis => false,
    };
    let status = if fails { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    if request.extensions().get::<WithoutLogin>().is_some() {
        health = health.without_details();
    }
    if probe == Probe::Diagnosis || has_parameter(request, JSON) {
        return (status, [(header::CONTENT_TYPE, "application/json")], health.report().encode())
            .into_response();
    }
    (status, health.text()).into_response()
}

/// A conflict of histories explains any `condition` of a node without a quorum.
pub(in crate::server) fn quorum_cause(
    quorum: Option<&ActiveController>,
    condition: Condition,
) -> Finding {
    match quorum.and_then(ActiveController::history_conflict) {
        Some(conflict) => readiness::cause(Condition::OtherHistory, &conflict),
        None => readiness::plain_cause(condition),
    }
}
