//! A real OpenID Connect provider on loopback. `integration/oidc/server.js` lists its clients.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::Duration;

use kelda_tls::ca::Authority;
use tempfile::TempDir;

use super::broker::temporary;
use super::{free_port_pair, repository, spawn_bound, wait_for};

/// The callback handler with which a listener accepts unsigned tokens.
pub const UNSECURED_VALIDATOR: &str = "org.apache.kafka.common.security.oauthbearer.internals.\
    unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
/// Includes the first installation.
const LIMIT: Duration = Duration::from_secs(300);
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

/// A provider that issues tokens for the audience `kafka`. Killed when dropped.
#[derive(Debug)]
pub struct Oidc {
    folder: TempDir,
    port: u16,
    child: Option<Child>,
}

impl Oidc {
    /// Starts a provider.
    ///
    /// # Panics
    /// When the provider does not start.
    #[must_use]
    pub fn start() -> Self {
        let mut oidc = Self { folder: temporary(), port: free_port_pair(), child: None };
        let authority = Authority::new("OIDC test CA").expect("a CA");
        let server = authority.issue("CN=oidc", &["127.0.0.1"]).expect("a certificate");
        for (name, pem) in
            [("ca.pem", authority.certificate_pem()), ("server.pem", server.keystore_pem())]
        {
            fs::write(oidc.path(name), pem).expect("the file is written");
        }
        oidc.restart();
        oidc
    }

    /// Starts the provider again on the same ports, with a new signing key.
    ///
    /// # Panics
    /// When the provider does not start.
    pub fn restart(&mut self) {
        self.stop();
        let mut command = Command::new(repository().join("integration/oidc/oidc.sh"));
        command.arg(self.port.to_string()).arg(self.folder.path());
        command.env("KELDA_TEST_LOG", self.path("oidc.log"));
        let child = self.child.insert(spawn_bound(&command).expect("the provider starts"));
        let listens = wait_for(LIMIT, || match child.try_wait() {
            Ok(None) => TcpStream::connect(("127.0.0.1", self.port)).ok().map(|_| true),
            _ => Some(false),
        });
        assert!(listens == Some(true), "the provider does not listen:\n{}", self.log());
    }

    /// Kills the provider.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
        }
    }

    /// The path of `ca.pem`, of `carol.pem`, or of a test's own file.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// The issuer. It also serves `/token` and `/jwks` without TLS.
    #[must_use]
    pub fn issuer(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The HTTPS URL of `token` or `jwks`.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("https://127.0.0.1:{}/{path}", self.port + 1)
    }

    /// The JAAS entry of a client, which trusts the provider's certificate.
    #[must_use]
    pub fn jaas(&self, client: &str) -> String {
        format!(
            "{PACKAGE}.OAuthBearerLoginModule required clientId=\"{client}\" \
             clientSecret=\"{client}-secret\" scope=\"read write\" ssl.truststore.type=\"PEM\" \
             ssl.truststore.location=\"{}\";",
            self.path("ca.pem")
        )
    }

    /// The `sasl.*` properties of a client.
    #[must_use]
    pub fn client_settings(&self, client: &str) -> Vec<(String, String)> {
        let settings = [
            ("sasl.mechanism", "OAUTHBEARER".to_owned()),
            ("sasl.jaas.config", self.jaas(client)),
            (
                "sasl.login.callback.handler.class",
                format!("{PACKAGE}.OAuthBearerLoginCallbackHandler"),
            ),
            ("sasl.oauthbearer.token.endpoint.url", self.url("token")),
        ];
        settings.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// The settings with which a listener validates tokens and logs in to other nodes as `kafka`,
    /// except `sasl.enabled.mechanisms`.
    #[must_use]
    pub fn listener_settings(&self, listener: &str) -> Vec<(String, String)> {
        let own =
            |name| format!("listener.name.{}.oauthbearer.sasl.{name}", listener.to_lowercase());
        let shared = |name| format!("sasl.oauthbearer.{name}");
        vec![
            (own("jaas.config"), self.jaas("kafka")),
            (
                own("login.callback.handler.class"),
                format!("{PACKAGE}.OAuthBearerLoginCallbackHandler"),
            ),
            (
                own("server.callback.handler.class"),
                format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler"),
            ),
            (shared("token.endpoint.url"), self.url("token")),
            (shared("jwks.endpoint.url"), self.url("jwks")),
            (shared("expected.issuer"), self.issuer()),
            (shared("expected.audience"), "kafka".to_owned()),
        ]
    }

    /// The option in `KAFKA_OPTS` that lets Kafka 4 use the provider's URLs.
    #[must_use]
    pub fn java_option(&self) -> String {
        let (token, jwks) = (self.url("token"), self.url("jwks"));
        format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={token},{jwks}")
    }

    /// How many tokens a client has been issued.
    #[must_use]
    pub fn issued(&self, client: &str) -> usize {
        self.log().matches(&format!("issued a token to {client}\n")).count()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("oidc.log")).unwrap_or_default()
    }
}

impl Drop for Oidc {
    fn drop(&mut self) {
        self.stop();
    }
}
