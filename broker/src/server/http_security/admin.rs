//! Who gets which route of the admin listener. A route that is not listed here is protected.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use kelda_config::BrokerConfig;
use kelda_console::Visitor;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::{Protection, USE_HTTPS, basic_credentials, failure_delay};
use crate::security::events::Attempt;
use crate::security::{ADMIN, Security};

/// Probes of orchestrators and load balancers carry no credentials, and any host name.
const HEALTH_CHECKS: [&str; 5] = ["/livez", "/readyz", "/readyz/news", "/healthz", "/can-stop"];

const NAMES_HIDDEN: &str = "This route names topics, groups and clients, so another machine needs \
    the admin login: set kelda.admin.username and kelda.admin.password on the node";

/// Marks a request to an open route whose response must have no topics, paths or addresses.
#[derive(Clone, Copy)]
pub(in crate::server) struct WithoutLogin;

enum Refusal {
    UnknownHost(String),
    NeedsTls,
    NeedsLogin,
    NoLoginIsSet,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let line = |status, text: &str| (status, format!("{text}\n")).into_response();
        match self {
            Self::UnknownHost(text) => line(StatusCode::MISDIRECTED_REQUEST, &text),
            Self::NeedsTls => line(StatusCode::FORBIDDEN, USE_HTTPS),
            Self::NoLoginIsSet => line(StatusCode::FORBIDDEN, NAMES_HIDDEN),
            Self::NeedsLogin => {
                let challenge =
                    [(header::WWW_AUTHENTICATE, "Basic realm=\"kelda\", charset=\"UTF-8\"")];
                (challenge, line(StatusCode::UNAUTHORIZED, "login required")).into_response()
            }
        }
    }
}

/// What the admin listener requires of its clients.
pub(crate) struct Guard {
    pub(in crate::server) protection: Protection,
    /// The digest of `user:password`. Digests have one length, so the comparison reveals none.
    login: Option<Vec<u8>>,
    failure_delay: Duration,
    is_console_open: bool,
    has_authorizer: bool,
}

impl Guard {
    pub(in crate::server) fn new(config: &BrokerConfig, security: &Arc<Security>) -> Self {
        let settings = &config.settings;
        let [user, password] =
            ["kelda.admin.username", "kelda.admin.password"].map(|it| settings.text(it));
        Self {
            protection: Protection::new(config, security, ADMIN),
            login: (!user.is_empty())
                .then(|| Sha256::digest(format!("{user}:{password}")).to_vec()),
            failure_delay: failure_delay(config),
            is_console_open: settings.text("kelda.console.access") == "open",
            has_authorizer: config.authorizer().is_some(),
        }
    }

    pub(in crate::server) fn around(self, routes: Router) -> Router {
        routes.layer(from_fn_with_state(Arc::new(self), check))
    }

    /// A wrong password is logged and delayed on every route, because every route reveals it.
    async fn accepts_login(&self, visitor: &Visitor, headers: &HeaderMap) -> bool {
        let given = basic_credentials(headers).filter(|_| !visitor.must_use_tls(headers));
        let Some((digest, given)) = self.login.as_ref().zip(given) else { return false };
        if Sha256::digest(given).as_slice().ct_eq(digest).into() {
            return true;
        }
        let cause = "the credentials differ from kelda.admin.username and kelda.admin.password";
        self.protection.events.of(visitor).failed(Attempt::first(visitor.address), None, cause);
        tokio::time::sleep(self.failure_delay).await;
        false
    }

    /// Why a request without the admin login may not see names.
    fn refusal(&self, visitor: &Visitor, request: &Request) -> Option<Refusal> {
        let (protection, headers) = (&self.protection, request.headers());
        if let Err(text) = protection.check_host(visitor, headers) {
            return Some(Refusal::UnknownHost(text));
        }
        if self.login.is_some() {
            let must_use_tls = visitor.must_use_tls(headers);
            return Some(if must_use_tls { Refusal::NeedsTls } else { Refusal::NeedsLogin });
        }
        let hides_names = self.has_authorizer || protection.security.requires_login();
        let is_trusted =
            visitor.is_local(request.version(), headers) || protection.requires_certificate();
        (hides_names && !is_trusted).then_some(Refusal::NoLoginIsSet)
    }

    /// Whether the console decides by itself whom it serves. Its users must not need the admin
    /// login, which shows more than their ACLs do.
    fn trusts_console(&self) -> bool {
        self.login.is_none()
            || (self.protection.security.authenticates_clients() && !self.is_console_open)
    }
}

async fn check(
    State(guard): State<Arc<Guard>>,
    Extension(visitor): Extension<Visitor>,
    mut request: Request,
    next: Next,
) -> Response {
    if guard.accepts_login(&visitor, request.headers()).await {
        request.extensions_mut().insert(Visitor { has_admin_login: true, ..visitor });
    } else if let Some(refusal) = guard.refusal(&visitor, &request) {
        let path = request.uri().path();
        let is_console = matches!(path, "/" | "/console") || path.starts_with("/console/");
        let is_open = HEALTH_CHECKS.contains(&path)
            || (is_console
                && guard.trusts_console()
                && !matches!(refusal, Refusal::UnknownHost(_)));
        if !is_open {
            return refusal.into_response();
        }
        request.extensions_mut().insert(WithoutLogin);
    }
    next.run(request).await
}
