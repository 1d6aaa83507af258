//! SASL logins and re-authentication (KIP-368), and the diagnosis of a wrong `security.protocol`.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use kelda_sasl::{ClientConfig, Mechanism};
use kelda_tls::Side;
use protocol_compat::ErrorCode;

use super::{Client, ClientError, name_of, text};
use crate::escape;
use crate::security::{Security, host, protocol};

/// The share of a session's lifetime after which the client logs in again, as in Java's clients.
const RENEWAL: f64 = 0.85;
/// The timeout of a connection that only diagnoses a failure.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A failure that a retry does not fix.
pub(super) fn rejected(address: &str, reason: String) -> ClientError {
    let source = io::Error::new(ErrorKind::PermissionDenied, reason);
    ClientError::Broken { address: address.to_owned(), source, hint: "" }
}

/// The cause and fix of a TLS error.
pub(super) fn tls_failure(address: &str, error: &io::Error) -> Option<ClientError> {
    let reason = kelda_tls::explain_io(error, Side::Client)?;
    Some(rejected(address, format!("TLS failed: {}", escape::line(&reason))))
}

fn wrong_protocol(address: &str, cause: &str, has_tls: bool, has_sasl: bool) -> ClientError {
    let due = protocol(has_tls, has_sasl).name();
    rejected(address, format!("{cause}; set security.protocol={due} in the client properties"))
}

/// Explains a failed TLS handshake, if the listener responds to a plaintext request.
pub(super) fn lacks_tls(address: &str, timeout: Duration) -> Option<ClientError> {
    let has_sasl = mechanisms(address, timeout, &Security::default()).ok()?.is_some();
    Some(wrong_protocol(address, "the listener does not use TLS", false, has_sasl))
}

/// The mechanisms of a listener, or `None` if it does not use SASL. `security` has no login.
fn mechanisms(
    address: &str,
    timeout: Duration,
    security: &Security,
) -> Result<Option<String>, ClientError> {
    let mut probe = Client::connect_with(address, timeout.min(PROBE_TIMEOUT), security)?;
    if !probe.serves::<SaslHandshakeRequest>() {
        return Ok(None);
    }
    let response = probe.exchange(&SaslHandshakeRequest::default(), 1)?;
    let has_sasl = response.error_code == ErrorCode::UnsupportedSaslMechanism.code();
    Ok(has_sasl.then(|| listed(&response.mechanisms)))
}

fn listed(mechanisms: &[StrBytes]) -> String {
    mechanisms.iter().map(|name| escape::line(name)).collect::<Vec<_>>().join(", ")
}

impl Client {
    /// Logs in again on this connection. It does nothing without SASL.
    ///
    /// # Errors
    /// The broker rejects the login, or the connection fails.
    pub fn reauthenticate(&mut self) -> Result<(), ClientError> {
        let Some(config) = self.security.sasl() else { return Ok(()) };
        let (mechanism, mut session) = (config.mechanism_name(), config.start(host(&self.address)));
        let fix = fix(config);
        let version = self.version(SaslAuthenticateRequest::KEY, 0, 2)?;
        self.select(mechanism)?;
        let (mut challenge, mut renewal) = (Vec::new(), None);
        while let Some(message) = session.step(&challenge).map_err(|error| {
            let kind = if error.retriable { ErrorKind::Other } else { ErrorKind::PermissionDenied };
            let reason = format!("{mechanism} login failed: {}", escape::line(&error.message));
            let source = io::Error::new(kind, reason);
            ClientError::Broken { address: self.address.clone(), source, hint: "" }
        })? {
            let sent = Instant::now();
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let response = self.exchange(&request, version)?;
            if response.error_code != 0 {
                let reason = response.error_message.as_deref().map(escape::line);
                let reason = reason.unwrap_or_else(|| name_of(response.error_code).into());
                let reason = format!("{}; {fix}", reason.trim_end_matches('.'));
                return Err(rejected(&self.address, reason));
            }
            if let Ok(lifetime @ 1..) = u64::try_from(response.session_lifetime_ms) {
                renewal = sent.checked_add(Duration::from_millis(lifetime).mul_f64(RENEWAL));
            }
            challenge = response.auth_bytes.to_vec();
        }
        self.renewal = renewal;
        Ok(())
    }

    /// Whether the client must re-authenticate before its next request.
    #[must_use]
    pub fn must_reauthenticate(&self) -> bool {
        self.renewal.is_some_and(|renewal| Instant::now() >= renewal)
    }

    fn select(&mut self, mechanism: &str) -> Result<(), ClientError> {
        let request = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
        let response = self.exchange(&request, 1)?;
        let reason = match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => return Ok(()),
            Some(ErrorCode::UnsupportedSaslMechanism) => format!(
                "the listener does not enable {mechanism}; set sasl.mechanism to one of: {}",
                listed(&response.mechanisms)
            ),
            Some(ErrorCode::IllegalSaslState) if !self.is_proven => {
                let cause = "the listener does not use SASL";
                return Err(wrong_protocol(&self.address, cause, self.security.has_tls(), false));
            }
            _ => format!("SaslHandshake failed: {}", name_of(response.error_code)),
        };
        Err(rejected(&self.address, reason))
    }

    /// Explains why the broker closed the connection at the first request, if it wants a login.
    pub(super) fn lacks_login(&self) -> Option<ClientError> {
        if self.is_proven || self.security.sasl().is_some() {
            return None;
        }
        self.serves::<SaslHandshakeRequest>().then_some(())?;
        let mechanisms = mechanisms(&self.address, self.timeout, &self.security).ok()??;
        let cause = format!("the listener requires a SASL login ({mechanisms})");
        Some(wrong_protocol(&self.address, &cause, self.security.has_tls(), true))
    }
}

fn fix(config: &ClientConfig) -> &'static str {
    match config.mechanism() {
        _ if config.is_aws() => {
            "check the AWS keys, the region, this machine's clock, and that the IAM policy allows \
             kafka-cluster:Connect"
        }
        Mechanism::Plain => "check the user name and password",
        Mechanism::ScramSha256 | Mechanism::ScramSha512 => {
            "check the user name and password, and that the user has a credential for this \
             mechanism (`kelda user list`)"
        }
        Mechanism::OAuthBearer => "check the token's issuer, audience, scope and expiry",
        Mechanism::Gssapi => "check the Kerberos principal and sasl.kerberos.service.name",
    }
}
