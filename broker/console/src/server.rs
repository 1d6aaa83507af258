//! Handles the console's HTTP requests. Pages and logins run on a few threads of their own, so
//! that they never delay the health checks on the same listener.
#![allow(clippy::disallowed_methods, reason = "a panic fails only the request that waits")]

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::any;
use maud::Markup;
use serde_json::json;
use tokio::sync::oneshot;

use crate::access::{self, User};
use crate::html::Frame;
use crate::pages::{self, Mode, Page, Permits, Rights, View, Visit, actions};
use crate::problem::Problem;
use crate::query::{Query, link};
use crate::sessions::Sessions;
use crate::steps::{STEP, Steps};
use crate::threads::Threads;
use crate::tickets::{Claim, Tickets};
use crate::{Backend, Logins, Settings, Visitor, login};

const PAGES_MAX: usize = 4;
/// Actions have their own threads, because they wait long for a quorum that is down.
const ACTIONS_MAX: usize = 3;
const LOGINS_MAX: usize = 3;
/// How long a request waits for a thread.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Schemas are parsed and records are decoded recursively.
const STACK_BYTES: usize = 8 << 20;
const FORM_BYTES_MAX: usize = 16 << 10;
/// Fits a record of the default maximum size, in which each byte is escaped.
const ACTION_BYTES_MAX: usize = 4 << 20;

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, browsers would send forms without their origin.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
    // The listener limits the age of a connection, and would cut off a later response.
    ("connection", "close"),
];

const ASSETS: [(&str, &str, &str); 3] = [
    ("/console/console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("/console/console.js", "text/javascript; charset=utf-8", include_str!("../assets/console.js")),
    ("/console/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

struct Console {
    backend: Arc<dyn Backend>,
    settings: Settings,
    sessions: Mutex<Sessions>,
    tickets: Arc<Tickets>,
    steps: Arc<Steps>,
    pages: Threads,
    actions: Threads,
    logins: Threads,
}

/// The routes under `/console`.
pub fn routes(backend: Arc<dyn Backend>, settings: Settings) -> Router {
    let [pages, actions, logins] = [PAGES_MAX, ACTIONS_MAX, LOGINS_MAX].map(Threads::new);
    let (sessions, tickets, steps) = (Mutex::default(), Arc::new(Tickets::new()), Arc::default());
    let console = Console { backend, settings, sessions, tickets, steps, pages, actions, logins };
    let paths = ["/console", "/console/", "/console/{*rest}"].into_iter();
    paths
        .fold(Router::new(), |all, path| all.route(path, any(handle)))
        .with_state(Arc::new(console))
}

async fn handle(State(console): State<Arc<Console>>, request: Request) -> Response {
    let path = request.uri().path();
    let mut response = match ASSETS.iter().find(|(asset, ..)| *asset == path) {
        Some((_, kind, content)) => {
            let headers = [(header::CONTENT_TYPE, *kind), (header::CACHE_CONTROL, "max-age=300")];
            (headers, *content).into_response()
        }
        None => {
            let (node_id, path) = (console.settings.node_id, path.to_owned());
            let done = actions::outcome(&query_of(request.uri()));
            let mut frame =
                Frame { node_id, path, user: None, has_login_form: false, may_act: false, done };
            let is_json = wants_json(request.uri());
            console.respond(&mut frame, request).await.unwrap_or_else(|it| match is_json {
                true => json_error(&it),
                false => response_of(&frame, View::Page(it.into())),
            })
        }
    };
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn page(frame: &Frame, status: StatusCode, title: &str, body: &Markup) -> Response {
    (status, Html(frame.around(title, body).into_string())).into_response()
}

fn response_of(frame: &Frame, view: View) -> Response {
    match view {
        View::Page(Page { status, title, body }) => page(frame, status, &title, &body),
        View::Redirect(to) => Redirect::to(&to).into_response(),
        View::Json(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
    }
}

fn query_of(uri: &Uri) -> Query {
    Query::new(uri.path(), uri.query().unwrap_or_default().as_bytes())
}

fn wants_json(uri: &Uri) -> bool {
    matches!(query_of(uri).get("format"), "json" | "export")
}

/// Whether a browser will show the response, and so add the request to its history.
fn is_navigation(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).is_some_and(|it| it.as_bytes().starts_with(b"text/html"))
}

fn json_error(problem: &Problem) -> Response {
    let text = json!({"error": problem.title, "message": problem.detail}).to_string();
    (problem.status, [(header::CONTENT_TYPE, "application/json")], text).into_response()
}

fn internal(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "Internal error", detail)
}

fn visitor_of(request: &Parts) -> Result<&Visitor, Problem> {
    request.extensions.get().ok_or_else(|| internal("No visitor."))
}

/// Runs a job on a new thread, once its owner has a turn.
async fn on_thread<R: Send + 'static>(
    threads: &Threads,
    owner: String,
    job: impl FnOnce() -> R + Send + 'static,
) -> Result<R, Problem> {
    let permit = tokio::time::timeout(QUEUE_TIMEOUT, threads.enter(owner)).await;
    let Ok(Some(permit)) = permit else {
        let detail = "Too many requests are in progress. Try again in a moment.";
        return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "The console is busy", detail));
    };
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("console".to_owned()).stack_size(STACK_BYTES);
    let thread = thread.spawn(move || {
        let _permit = permit;
        let _ = sender.send(job());
    });
    thread.map_err(|error| internal(format!("Failed to start a thread: {error}")))?;
    result.await.map_err(|_| internal("The request failed. The broker's log has the cause."))
}

impl Console {
    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn respond(&self, frame: &mut Frame, request: Request) -> Result<Response, Problem> {
        let (request, body) = request.into_parts();
        let Parts { method, uri, version, headers, .. } = &request;
        let visitor = visitor_of(&request)?;
        access::check_site(&self.settings, method, headers)?;
        let logins = self.backend.logins();
        let needs_https = logins == Logins::Passwords && visitor.must_use_tls(headers);
        frame.has_login_form = logins == Logins::Passwords && !needs_https;
        let token = login::token(self.settings.node_id, headers).filter(|_| !needs_https);
        let token = token.unwrap_or_default();
        let is_https = visitor.is_tls
            || headers.get(header::ORIGIN).is_some_and(|it| it.as_bytes().starts_with(b"https:"));
        let is_local = visitor.is_local(*version, headers);
        let (is_exposed, actor) = (!is_https && !is_local, self.backend.for_actions(is_local));
        frame.may_act = actor.is_some();
        let is_action = uri.path().starts_with(actions::PREFIX);
        let redirect = |token: &str, to: &str| {
            let cookie = login::cookie(self.settings.node_id, token, is_https);
            ([(header::SET_COOKIE, cookie)], Redirect::to(to)).into_response()
        };
        let form = |frame: &Frame, status, next: &str, has_failed| {
            page(frame, status, "Log in", &login::form(next, has_failed, is_exposed))
        };
        match (method.as_str(), uri.path()) {
            (_, "/console/login") if needs_https => return Err(access::needs_https(headers)),
            ("POST", "/console/login") if frame.has_login_form => {
                let body = to_bytes(body, FORM_BYTES_MAX).await;
                let fields = Query::new("", &body.map_err(|it| Problem::invalid(it.to_string()))?);
                let next = login::destination(fields.get("next")).to_owned();
                let (backend, client) = (Arc::clone(&self.backend), visitor.clone());
                // Read first, so that a change during the check also ends the session.
                let digest = backend.credentials_digest(fields.get("user"));
                let check =
                    move || backend.log_in(fields.get("user"), fields.get("password"), &client);
                return Ok(
                    match on_thread(&self.logins, visitor.address.ip().to_string(), check).await? {
                        Some((name, limit)) => {
                            let token = self.sessions().open(&name, digest, limit, Instant::now());
                            redirect(&token, &next)
                        }
                        None if is_navigation(headers) => {
                            let again = link("/console/login", &[("next", &next), ("failed", "1")]);
                            Redirect::to(&again).into_response()
                        }
                        None => form(frame, StatusCode::FORBIDDEN, &next, true),
                    },
                );
            }
            ("POST", "/console/logout") => {
                self.sessions().close(token);
                return Ok(redirect("", "/console"));
            }
            ("GET", "/console/login") if frame.has_login_form => {
                let query = query_of(uri);
                return Ok(form(frame, StatusCode::OK, query.get("next"), query.has("failed")));
            }
            ("POST", _) if is_action => {}
            _ if matches!(*method, Method::GET | Method::HEAD) => {}
            _ => {
                let status = StatusCode::METHOD_NOT_ALLOWED;
                return Err(Problem::new(status, "Not supported", "This page can only be read."));
            }
        }
        let digest_of = |user: &str| self.backend.credentials_digest(user);
        let session = self.sessions().user(token, digest_of, Instant::now());
        frame.user = session
            .map(User::Session)
            .or_else(|| access::user(&self.settings, logins, visitor, is_local));
        let query = query_of(uri);
        match (frame.user.clone(), actor) {
            (Some(_), None) if is_action => Err(access::actions_off()),
            (Some(user), Some(actor)) if *method == Method::POST => {
                let too_large = |_| Problem::invalid("The form is incomplete, or exceeds 4 MiB.");
                let input = Query::new(
                    uri.path(),
                    &to_bytes(body, ACTION_BYTES_MAX).await.map_err(too_large)?,
                );
                self.render((actor, Mode::Act), frame.clone(), user, &request, input).await
            }
            (Some(user), _) if is_action && query.has(STEP) => {
                let kept = self.steps.get(user.name(), query.get(STEP));
                Ok(response_of(
                    frame,
                    View::Page(kept.map_or_else(|| actions::expired(&query), Ok)?),
                ))
            }
            (Some(user), actor) => {
                let mode = if actor.is_some() { Mode::OfferActions } else { Mode::Read };
                self.render((Arc::clone(&self.backend), mode), frame.clone(), user, &request, query)
                    .await
            }
            (None, _) if frame.has_login_form && wants_json(uri) => Err(Problem::new(
                StatusCode::FORBIDDEN,
                "Not logged in",
                "Log in at /console/login, and send the session cookie.",
            )),
            (None, _)
                if frame.has_login_form && *method == Method::POST && is_navigation(headers) =>
            {
                Ok(Redirect::to("/console/login").into_response())
            }
            (None, _) if frame.has_login_form => {
                let next = if *method == Method::POST { String::new() } else { query.with(&[]) };
                Ok(form(frame, StatusCode::FORBIDDEN, &next, false))
            }
            (None, _) if needs_https => Err(access::needs_https(headers)),
            (None, _) => Err(access::refusal(logins)),
        }
    }

    async fn render(
        &self,
        (backend, mode): (Arc<dyn Backend>, Mode),
        frame: Frame,
        user: User,
        request: &Parts,
        query: Query,
    ) -> Result<Response, Problem> {
        let (bootstrap, address) = (self.settings.bootstrap.clone(), visitor_of(request)?.address);
        let owner = match user {
            User::Anonymous => address.ip().to_string(),
            _ => format!("User:{}", user.name()),
        };
        // A repeated submission waits here, without a thread. The job owns the claim, because it
        // continues when a browser abandons the first request of a double click.
        let claim = match mode {
            Mode::Act => Some(actions::claim(&self.tickets, user.name(), &query).await),
            Mode::Read | Mode::OfferActions => None,
        };
        let is_action = query.path.starts_with(actions::PREFIX);
        let steps = (is_action && is_navigation(&request.headers)).then(|| Arc::clone(&self.steps));
        let name = user.name().to_owned();
        let respond = move |query: &Query, view: Result<View, Problem>| {
            let (page, steps) = match (view, steps) {
                (Ok(View::Page(page)), Some(steps)) => (page, steps),
                (Err(problem), Some(steps)) if mode == Mode::Act => (problem.into(), steps),
                (view, _) => return Ok(response_of(&frame, view?)),
            };
            let address = actions::address(query, &steps.keep(&name, page))?;
            Ok::<_, Problem>(Redirect::to(&address).into_response())
        };
        if let Some(Claim::Repeated(Ok(done))) = claim {
            return respond(&query, actions::result(&query, done, true));
        }
        let tickets = Arc::clone(&self.tickets);
        let job = move || {
            let registry = backend.schema_registry(user.name(), address);
            let (judge, name) = (Arc::clone(&backend), user.name().to_owned());
            let permits: Permits = Box::new(move |it| judge.check_permission(&name, address, it));
            let rights = Rights { permits, is_restricted: backend.is_restricted(user.name()) };
            let connect = move |broker: &str| backend.connect(user.name(), address, broker);
            let visit = Visit::new(bootstrap, mode, registry, rights, connect);
            let view = visit.and_then(|mut visit| match is_action {
                true => actions::render(&mut visit, &query, &tickets, claim),
                false => pages::render(&mut visit, &query),
            });
            respond(&query, view)
        };
        on_thread(if mode == Mode::Act { &self.actions } else { &self.pages }, owner, job).await?
    }
}
