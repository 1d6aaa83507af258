//! TLS of the HTTP listeners, and the optional login of the admin listener.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelda_config::{BrokerConfig, Listener};
use kelda_console::Visitor;
use kelda_tls::Side;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::security::events::{Attempt, Events};
use crate::security::{ADMIN, Security, http_protocol};

/// Probes of orchestrators and load balancers carry no credentials.
const OPEN_ROUTES: [&str; 4] = ["/livez", "/readyz", "/readyz/news", "/healthz"];

/// Marks a request to an open route whose response must have no topics, paths or addresses.
#[derive(Clone, Copy)]
pub(super) struct WithoutLogin;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// What an HTTP listener requires of its clients. The default is nothing.
#[derive(Clone, Default)]
pub(crate) struct Protection {
    /// With the listener's name.
    tls: Option<(Arc<Security>, &'static str)>,
    login: Option<Arc<Login>>,
}

struct Login {
    /// Of `user:password`. Digests have one length, so the comparison reveals none.
    digest: Vec<u8>,
    events: Events,
    failure_delay: Duration,
}

/// Logs and audits logins on the admin listener.
pub(super) fn events(config: &BrokerConfig) -> Events {
    events_of(config, ADMIN)
}

pub(super) fn events_of(config: &BrokerConfig, name: &str) -> Events {
    let security_protocol = http_protocol(&config.settings, name);
    Events::new(&Listener {
        name: name.to_owned(),
        host: String::new(),
        port: 0,
        security_protocol,
    })
}

pub(super) fn failure_delay(config: &BrokerConfig) -> Duration {
    let delay_ms = config.settings.int("connection.failed.authentication.delay.ms");
    Duration::from_millis(u64::try_from(delay_ms).unwrap_or(0))
}

impl Protection {
    pub(crate) fn new(config: &BrokerConfig, security: &Arc<Security>) -> Self {
        let settings = &config.settings;
        let user = settings.text("kelda.admin.username");
        let login = (!user.is_empty()).then(|| {
            let digest =
                Sha256::digest(format!("{user}:{}", settings.text("kelda.admin.password")));
            Arc::new(Login {
                digest: digest.to_vec(),
                events: events(config),
                failure_delay: failure_delay(config),
            })
        });
        Self { login, ..Self::without_login(config, security, ADMIN) }
    }

    pub(super) fn without_login(
        config: &BrokerConfig,
        security: &Arc<Security>,
        name: &'static str,
    ) -> Self {
        let uses_tls = http_protocol(&config.settings, name).uses_tls();
        Self { tls: uses_tls.then(|| (Arc::clone(security), name)), login: None }
    }

    /// Runs the TLS handshake, if the listener has TLS.
    pub(super) async fn open(
        &self,
        stream: TcpStream,
        address: SocketAddr,
    ) -> io::Result<(Box<dyn Stream>, Visitor)> {
        let (is_tls, has_admin_login) = (self.tls.is_some(), self.login.is_some());
        let visitor = Visitor { address, is_tls, certificate: None, has_admin_login };
        let Some((security, name)) = &self.tls else { return Ok((Box::new(stream), visitor)) };
        let not_loaded = || io::Error::other("the key store is not loaded");
        let listener = security.listener(name).ok_or_else(not_loaded)?;
        let server = listener.tls().ok_or_else(not_loaded)?;
        let acceptor = TlsAcceptor::from(server.config());
        let stream = acceptor.accept(stream).await.inspect_err(|error| {
            if let Some(cause) = kelda_tls::explain_io(error, Side::Server) {
                listener.events.failed(
                    Attempt::first(address),
                    None,
                    &format!("TLS handshake: {cause}"),
                );
            }
        })?;
        // A certificate that no mapping rule matches has no principal, but may read metrics.
        let certificate = server.principal(stream.get_ref().1.peer_certificates()).ok().flatten();
        Ok((Box::new(stream), Visitor { certificate, ..visitor }))
    }

    /// The routes behind the login, if there is one.
    pub(super) fn guard(&self, routes: Router) -> Router {
        match &self.login {
            Some(login) => routes.layer(from_fn_with_state(Arc::clone(login), check)),
            None => routes,
        }
    }
}

async fn check(
    State(login): State<Arc<Login>>,
    Extension(visitor): Extension<Visitor>,
    mut request: Request,
    next: Next,
) -> Response {
    if login.accepts(basic_credentials(request.headers()), visitor.address).await {
        return next.run(request).await;
    }
    if OPEN_ROUTES.contains(&request.uri().path()) {
        request.extensions_mut().insert(WithoutLogin);
        return next.run(request).await;
    }
    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"kelda\", charset=\"UTF-8\"")];
    (StatusCode::UNAUTHORIZED, challenge, "login required\n").into_response()
}

impl Login {
    /// A wrong password is logged and delayed on every route, because every route reveals it.
    async fn accepts(&self, given: Option<Vec<u8>>, address: SocketAddr) -> bool {
        let Some(given) = given else { return false };
        if Sha256::digest(given).as_slice().ct_eq(&self.digest).into() {
            return true;
        }
        let cause = "the credentials differ from kelda.admin.username and kelda.admin.password";
        self.events.failed(Attempt::first(address), None, cause);
        tokio::time::sleep(self.failure_delay).await;
        false
    }
}

pub(super) fn basic_credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
}
