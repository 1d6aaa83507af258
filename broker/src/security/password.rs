//! Checks a user's password against the SASL listeners, for the login of the web console.

use std::time::Duration;

use kelda_client::clock::wall_clock;
use kelda_sasl::{ClientConfig, Credentials, Mechanism, ServerStep};

use super::listener::{ListenerSecurity, Sasl};
use super::{Security, is_of_broker};

const WITH_PASSWORD: [Mechanism; 3] =
    [Mechanism::Plain, Mechanism::ScramSha256, Mechanism::ScramSha512];

/// The SASL configuration of a listener on which a password is enough to log in.
fn password_login(listener: &ListenerSecurity) -> Option<&Sasl> {
    let sasl = listener.sasl.as_deref()?;
    let has_password = sasl.server.mechanisms().iter().any(|it| WITH_PASSWORD.contains(it));
    let needs_certificate = listener.tls().is_some_and(kelda_tls::Server::requires_certificate);
    (has_password && !needs_certificate).then_some(sasl)
}

impl Security {
    fn of_clients(&self) -> impl Iterator<Item = std::sync::Arc<ListenerSecurity>> {
        self.listeners().into_iter().filter(|it| is_of_broker(&self.config, &it.endpoint))
    }

    /// Whether any broker listener identifies its clients, by SASL or by certificate.
    pub(crate) fn authenticates_clients(&self) -> bool {
        self.of_clients().any(|listener| {
            listener.sasl.is_some()
                || listener.tls().is_some_and(kelda_tls::Server::requests_certificate)
        })
    }

    pub(crate) fn accepts_passwords(&self) -> bool {
        self.of_clients().any(|listener| password_login(&listener).is_some())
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
        self.of_clients().find_map(|listener| {
            let sasl = password_login(&listener)?;
            WITH_PASSWORD.into_iter().find_map(|mechanism| {
                let mut server = sasl.server.start(mechanism)?;
                let limit = sasl.max_reauth_ms.get(&mechanism);
                let limit =
                    limit.map_or(Duration::MAX, |ms| Duration::from_millis(ms.unsigned_abs()));
                let mut client =
                    ClientConfig::with_password(mechanism, user, password).ok()?.start("");
                let mut challenge = Vec::new();
                loop {
                    let message = client.step(&challenge).ok()??;
                    match server.step(&message, stored, wall_clock().0).ok()? {
                        ServerStep::Challenge(next) => challenge = next,
                        ServerStep::Done { identity, .. } => return Some((identity.name, limit)),
                    }
                }
            })
        })
    }
}
