//! TLS of the HTTP listeners, and the optional login of the admin listener.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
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
const HEALTH_BYTES_MAX: usize = 1 << 20;
/// A phrase in a line of a health response, and the line for a client without the login. The first
/// match applies.
const PROBLEMS: [(&str, &str); 14] = [
    ("has taken over node.id", "another process has taken over this node.id"),
    ("lacks CLUSTER_ACTION", "this node lacks CLUSTER_ACTION"),
    ("cannot reach ", "a node is unreachable"),
    (" is offline: ", "replicas are offline"),
    ("replicas are offline", "replicas are offline"),
    (" is offline", "a log directory is offline"),
    ("another history", "a controller belongs to another history of the metadata quorum"),
    ("waiting for the metadata quorum", "waiting for the metadata quorum"),
    ("the metadata quorum has no leader", "the metadata quorum has no leader"),
    (" no leader", "partitions have no leader"),
    ("catching up", "this controller is catching up"),
    ("recovering logs", "recovering logs"),
    ("cut off", "no controller or other broker is reachable"),
    ("stalled", "a core or a log directory makes no progress"),
];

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
    request: Request,
    next: Next,
) -> Response {
    if login.accepts(basic_credentials(request.headers()), visitor.address).await {
        return next.run(request).await;
    }
    if OPEN_ROUTES.contains(&request.uri().path()) {
        return without_details(next.run(request).await).await;
    }
    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"kelda\", charset=\"UTF-8\"")];
    (StatusCode::UNAUTHORIZED, challenge, "login required\n").into_response()
}

/// Removes topics, paths and addresses from the response of a health check.
async fn without_details(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, HEALTH_BYTES_MAX).await.unwrap_or_default();
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, summary(&String::from_utf8_lossy(&body)).into())
}

/// The state that starts a health response, such as `degraded`, and its kinds of problem. Only
/// fixed texts pass, so a new kind of line discloses nothing.
fn summary(text: &str) -> String {
    let state = text.split([':', '\n']).next().unwrap_or_default();
    if state == text.trim_end() {
        return text.to_owned();
    }
    let kind = |line: &str| PROBLEMS.iter().position(|(phrase, _)| line.contains(phrase));
    let mut kinds = text.lines().map(kind);
    let reason = kinds.next().flatten().map(|index| format!(": {}", PROBLEMS[index].1));
    let mut summary = format!("{state}{}\n", reason.unwrap_or_default());
    for index in BTreeSet::from_iter(kinds.flatten()) {
        summary.extend([PROBLEMS[index].1, "\n"]);
    }
    summary + "the details require the admin login\n"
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_keeps_the_state_and_the_kinds_of_problem() {
        for text in ["", "ok\n", "ready\n", "stopping\n"] {
            assert_eq!(summary(text), text);
        }
        for (text, expected) in [
            ("starting: recovering logs\n", "starting: recovering logs\n"),
            ("not ready: /secret is new\n", "not ready\n"),
            (
                "stalled: log directory /secret made no progress for 6000 ms\n",
                "stalled: a core or a log directory makes no progress\n",
            ),
            (
                "degraded\npartition secret-0 has no leader: ELR []\n2 more partitions have no \
                 leader\na new line about secret\n",
                "degraded\npartitions have no leader\n",
            ),
        ] {
            assert_eq!(summary(text), format!("{expected}the details require the admin login\n"));
        }
    }
}
