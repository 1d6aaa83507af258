//! The mechanisms of a listener, and the server side of one authentication.

use std::sync::Arc;
use std::{fmt, mem};

use crate::login::{self, JAAS_CONFIG, Login, SERVER_HANDLER};
use crate::scram::{self, Hash};
use crate::settings::{Setting, Settings};
use crate::{
    AuthError, ConfigError, Credentials, JaasFile, Lookup, Mechanism, gssapi, oauth, plain,
};

/// Who a client proved to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The principal's name, without `User:`. For a delegation token, this is the owner.
    pub name: String,
    /// The id of the delegation token, if the client used one.
    pub token_id: Option<String>,
    /// When the credential expires, in milliseconds since the epoch. The session must not outlive
    /// it (KIP-368). It can be in the past by up to the allowed clock skew.
    pub expires_ms: Option<i64>,
}

impl Identity {
    pub(crate) fn user(name: impl Into<String>) -> Self {
        Self { name: name.into(), token_id: None, expires_ms: None }
    }
}

/// The server's response to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerStep {
    /// The client must send another message.
    Challenge(Vec<u8>),
    /// The client is authenticated.
    Done {
        /// The last message. The framing of SaslHandshake v0 omits it for GSSAPI only.
        response: Vec<u8>,
        /// Who the client is.
        identity: Identity,
    },
}

enum Verifier {
    Plain(plain::Users),
    Scram(scram::server::Server),
    OAuth(oauth::Server),
    Gssapi(gssapi::Server),
}

/// The SASL configuration of one listener.
#[derive(Clone)]
pub struct ServerConfig {
    verifiers: Arc<[(Mechanism, Arc<Verifier>)]>,
    warnings: Arc<[String]>,
}

impl ServerConfig {
    /// Reads `sasl.enabled.mechanisms` and the settings of each mechanism.
    ///
    /// This blocks: it checks the keytab and fetches the first JSON web key set. A thread refreshes
    /// that set until the last clone and session are dropped.
    pub fn new(listener: &str, get: Lookup, file: Option<&JaasFile>) -> Result<Self, ConfigError> {
        let settings = Settings::of_listener(listener, get);
        let enabled = settings.find("sasl.enabled.mechanisms").unwrap_or_else(|| Setting {
            key: "sasl.enabled.mechanisms".to_owned(),
            value: Mechanism::Gssapi.name().to_owned(),
        });
        let mut warnings = Vec::new();
        let prefixed =
            [JAAS_CONFIG, SERVER_HANDLER, "sasl.login.callback.handler.class", "sasl.login.class"];
        for Setting { key, .. } in prefixed.into_iter().filter_map(|name| settings.find(name)) {
            let prefix = settings.full_name("MECHANISM.");
            warnings.push(format!("{key} is ignored, as in Kafka: it needs the prefix {prefix}"));
        }
        let mut verifiers = Vec::new();
        for name in enabled.list() {
            let mechanism = enabled.mechanism(name)?;
            if verifiers.iter().all(|(other, _)| *other != mechanism) {
                let settings = settings.with_mechanism(Some(mechanism));
                let verifier = Verifier::new(mechanism, &settings, file, &mut warnings)?;
                verifiers.push((mechanism, Arc::new(verifier)));
            }
        }
        if verifiers.is_empty() {
            return Err(enabled.error("a SASL listener needs a mechanism"));
        }
        Ok(Self { verifiers: verifiers.into(), warnings: warnings.into() })
    }

    /// The enabled mechanisms, in the configured order.
    pub fn mechanisms(&self) -> Vec<Mechanism> {
        self.verifiers.iter().map(|(mechanism, _)| *mechanism).collect()
    }

    /// Settings that are ignored or unsafe, for the log.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Starts an authentication. Returns `None` if the mechanism is not enabled.
    pub fn start(&self, mechanism: Mechanism) -> Option<ServerSession> {
        let (_, verifier) = self.verifiers.iter().find(|(enabled, _)| *enabled == mechanism)?;
        Some(ServerSession { mechanism, verifier: Arc::clone(verifier), state: State::Start })
    }
}

impl fmt::Debug for ServerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServerConfig").field(&self.mechanisms()).finish()
    }
}

impl Verifier {
    fn new(
        mechanism: Mechanism,
        settings: &Settings,
        file: Option<&JaasFile>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        let login = Login::select(settings, file)?;
        login::login_handler(settings, mechanism)?;
        let handler = login::server_handler(settings, mechanism)?;
        let scram = |hash| {
            let secret = settings.global("delegation.token.secret.key");
            Self::Scram(scram::server::Server::new(hash, secret))
        };
        Ok(match mechanism {
            Mechanism::Plain => Self::Plain(plain::Users::new(&login, warnings)?),
            Mechanism::ScramSha256 => scram(Hash::Sha256),
            Mechanism::ScramSha512 => scram(Hash::Sha512),
            Mechanism::OAuthBearer => {
                Self::OAuth(oauth::Server::new(handler, settings, &login, warnings)?)
            }
            Mechanism::Gssapi => Self::Gssapi(gssapi::Server::new(settings, &login, warnings)?),
        })
    }
}

enum State {
    Start,
    Scram(Box<scram::server::Exchange>),
    /// The client has been sent the error, and must acknowledge it.
    Rejected(AuthError),
    Gssapi(gssapi::Accepted),
    /// Succeeded or failed. Every further message is an error.
    Ended,
}

/// The server side of one authentication.
pub struct ServerSession {
    mechanism: Mechanism,
    verifier: Arc<Verifier>,
    state: State,
}

impl ServerSession {
    /// The mechanism of this session.
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Whether the next step may block. Such a step does not use its `credentials`.
    pub fn blocks(&self) -> bool {
        self.mechanism == Mechanism::Gssapi
    }

    /// The failure that the last challenge announced. OAUTHBEARER fails one step later, so this
    /// has the cause if the client disconnects instead.
    pub fn pending_failure(&self) -> Option<&AuthError> {
        match &self.state {
            State::Rejected(error) => Some(error),
            _ => None,
        }
    }

    /// Processes the client's next message. `now_ms` is the wall clock.
    pub fn step(
        &mut self,
        message: &[u8],
        credentials: &dyn Credentials,
        now_ms: i64,
    ) -> Result<ServerStep, AuthError> {
        let done = |identity| (State::Ended, ServerStep::Done { response: Vec::new(), identity });
        let kerberos = |reply| match reply {
            gssapi::Reply::Challenge(accepted, token) => {
                (State::Gssapi(accepted), ServerStep::Challenge(token))
            }
            gssapi::Reply::Done(identity) => done(identity),
        };
        let state = mem::replace(&mut self.state, State::Ended);
        let (state, step) = match (&*self.verifier, state) {
            (Verifier::Plain(users), State::Start) => done(users.authenticate(message)?),
            (Verifier::Scram(server), State::Start) => {
                let nonce = scram::random_text();
                let (exchange, challenge) = server.first(message, &nonce, credentials, now_ms)?;
                (State::Scram(Box::new(exchange)), ServerStep::Challenge(challenge))
            }
            (Verifier::Scram(server), State::Scram(exchange)) => {
                (State::Ended, server.last(*exchange, message, credentials, now_ms)?)
            }
            (Verifier::OAuth(server), State::Start) => {
                match server.authenticate(message, now_ms)? {
                    oauth::Verdict::Accepted(identity) => done(identity),
                    oauth::Verdict::Rejected(error) => {
                        let challenge = error.message.clone().into_bytes();
                        (State::Rejected(error), ServerStep::Challenge(challenge))
                    }
                }
            }
            (_, State::Rejected(error)) => return Err(error),
            (Verifier::Gssapi(server), State::Start) => kerberos(server.first(message)?),
            (Verifier::Gssapi(server), State::Gssapi(accepted)) => {
                kerberos(server.next(accepted, message)?)
            }
            _ => return Err(AuthError::invalid(self.mechanism, "the exchange has already ended")),
        };
        self.state = state;
        Ok(step)
    }
}

impl fmt::Debug for ServerSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServerSession").field(&self.mechanism).finish()
    }
}
