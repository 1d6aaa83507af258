//! Checks a password or a token against the SASL listeners, for logins over HTTP.

use std::sync::Arc;
use std::time::Duration;

use kelda_client::clock::wall_clock;
use kelda_sasl::{ClientConfig, Credentials, Identity, Mechanism, ServerStep};
use sha2::{Digest, Sha256};

use super::listener::{ListenerSecurity, Sasl};
use super::{Security, is_http, is_of_broker};

const WITH_PASSWORD: [Mechanism; 3] =
    [Mechanism::Plain, Mechanism::ScramSha256, Mechanism::ScramSha512];

/// The SASL configuration of a listener on which SASL is enough to log in.
fn sasl_login(listener: &ListenerSecurity) -> Option<&Sasl> {
    let needs_certificate = listener.tls().is_some_and(kelda_tls::Server::requires_certificate);
    listener.sasl.as_deref().filter(|_| !needs_certificate)
}

/// The messages of a client, each in response to a challenge.
fn messages(client: &ClientConfig) -> impl FnMut(&[u8]) -> Option<Vec<u8>> + use<> {
    let mut session = client.start("");
    move |challenge| session.step(challenge).ok()?
}

impl Security {
    fn of_clients(&self) -> impl Iterator<Item = Arc<ListenerSecurity>> {
        self.listeners().into_iter().filter(|it| is_of_broker(&self.config, &it.endpoint))
    }

    /// Whether any broker listener identifies its clients, by SASL or by certificate.
    pub(crate) fn authenticates_clients(&self) -> bool {
        self.of_clients().any(|listener| {
            listener.sasl.is_some()
                || listener.tls().is_some_and(kelda_tls::Server::requests_certificate)
        })
    }

    /// The broker listeners, or the listeners of a node that is only a controller.
    fn of_own_role(&self) -> impl Iterator<Item = Arc<ListenerSecurity>> {
        self.listeners().into_iter().filter(|it| match self.config.roles.broker {
            true => is_of_broker(&self.config, &it.endpoint),
            false => !is_http(&it.endpoint),
        })
    }

    /// Whether no listener serves a client without a login.
    pub(crate) fn requires_login(&self) -> bool {
        self.anonymous_listener().is_none()
    }

    /// A listener that serves clients without a login.
    pub(crate) fn anonymous_listener(&self) -> Option<Arc<ListenerSecurity>> {
        self.of_own_role().find(|listener| {
            listener.sasl.is_none()
                && !listener.tls().is_some_and(kelda_tls::Server::requires_certificate)
        })
    }

    /// The listener whose TLS settings an HTTP listener without its own uses: preferably one that
    /// asks for no certificate, and that is not meant for the nodes.
    pub(crate) fn tls_of_clients(&self) -> Option<Arc<ListenerSecurity>> {
        self.of_own_role().filter(|it| it.tls().is_some()).min_by_key(|it| {
            let asks = it.tls().map(|tls| (tls.requires_certificate(), tls.requests_certificate()));
            (asks, self.config.inter_broker_listener.as_ref() == Some(&it.endpoint.name))
        })
    }

    pub(crate) fn accepts_passwords(&self) -> bool {
        let has_password =
            |sasl: &Sasl| sasl.server.mechanisms().iter().any(|it| WITH_PASSWORD.contains(it));
        self.of_clients().any(|listener| sasl_login(&listener).is_some_and(has_password))
    }

    /// The name of the user's principal and `connections.max.reauth.ms`, if some broker listener
    /// accepts the password. Blocks.
    pub(crate) fn check_password(
        &self,
        user: &str,
        password: &str,
        stored: &dyn Credentials,
    ) -> Option<(String, Duration)> {
        // PLAIN separates its fields with this character.
        if user.contains('\0') || password.contains('\0') {
            return None;
        }
        let client = |it| Some(messages(&ClientConfig::with_password(it, user, password).ok()?));
        self.log_in(&WITH_PASSWORD, client, stored)
    }

    /// A digest of all that [`Self::check_password`] reads for a user: the SCRAM credentials, and
    /// the listeners' SASL settings, which hold the users of PLAIN.
    pub(crate) fn credentials_digest(&self, user: &str, stored: &dyn Credentials) -> Vec<u8> {
        let mut digest = Sha256::new();
        let mut add = |field: &[u8]| {
            digest.update(field.len().to_be_bytes());
            digest.update(field);
        };
        for listener in self.of_clients() {
            for (name, value) in sasl_login(&listener).into_iter().flat_map(|it| &it.built_from) {
                add(name.as_bytes());
                add(value.as_bytes());
            }
        }
        for mechanism in WITH_PASSWORD {
            add(&stored.scram(mechanism, user).map(|it| it.stored_key).unwrap_or_default());
        }
        digest.finalize().to_vec()
    }

    /// As [`Self::check_password`], for a delegation token.
    pub(crate) fn check_delegation_token(
        &self,
        id: &str,
        hmac: &str,
        stored: &dyn Credentials,
    ) -> Option<(String, Duration)> {
        let client = |it| Some(messages(&ClientConfig::with_token(it, id, hmac)?));
        self.log_in(&WITH_PASSWORD, client, stored)
    }

    /// As [`Self::check_password`], for an OAuth access token.
    pub(crate) fn check_bearer_token(&self, token: &str) -> Option<(String, Duration)> {
        let client = |_| {
            let mut message = Some(format!("n,,\x01auth=Bearer {token}\x01\x01").into_bytes());
            Some(move |_: &[u8]| message.take())
        };
        self.log_in(&[Mechanism::OAuthBearer], client, &())
    }

    /// Runs a client against each listener's mechanisms. A session ends when its token expires.
    fn log_in<C: FnMut(&[u8]) -> Option<Vec<u8>>>(
        &self,
        mechanisms: &[Mechanism],
        client: impl Fn(Mechanism) -> Option<C>,
        stored: &dyn Credentials,
    ) -> Option<(String, Duration)> {
        self.of_clients().find_map(|listener| {
            let sasl = sasl_login(&listener)?;
            mechanisms.iter().find_map(|&mechanism| {
                let (mut server, mut client) = (sasl.server.start(mechanism)?, client(mechanism)?);
                let (mut challenge, now_ms) = (Vec::new(), wall_clock().0);
                let Identity { name, expires_ms, .. } = loop {
                    match server.step(&client(&challenge)?, stored, now_ms).ok()? {
                        ServerStep::Challenge(next) => challenge = next,
                        ServerStep::Done { identity, .. } => break identity,
                    }
                };
                let left_ms = expires_ms.map(|at| at.saturating_sub(now_ms).max(0));
                let limit =
                    sasl.max_reauth_ms.get(&mechanism).copied().into_iter().chain(left_ms).min();
                Some((
                    name,
                    limit.map_or(Duration::MAX, |ms| Duration::from_millis(ms.unsigned_abs())),
                ))
            })
        })
    }
}
