//! Connects the web console to this broker: its settings, its logins and its requests.

mod permission;
mod registry;

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use kelda_client::registry::Transport;
use kelda_config::BrokerConfig;
use kelda_console::{Backend, Logins, Permission, Settings, Visitor};

use self::registry::{Access, External};
use super::http_security::{LoginEvents, failure_delay, hosts};
use crate::api::relay::{self, Power};
use crate::core::shared::Shared;
use crate::net::authenticator::Stored;
use crate::net::principal::Principal;
use crate::security::ADMIN;
use crate::security::events::Attempt;

const ACTIONS: &str = "kelda.console.actions";

#[derive(Clone)]
struct Broker {
    /// Weak, so that a page under way does not keep a stopping broker alive.
    shared: Weak<Shared>,
    events: Arc<LoginEvents>,
    failure_delay: Duration,
    external: Option<Arc<External>>,
    power: Power,
}

/// Logs the URL of the console, whose listener is bound to `address`.
pub(super) fn announce(config: &BrokerConfig, address: SocketAddr) {
    tracing::info!(url = %url(config, address), "web console");
}

pub(super) fn url(config: &BrokerConfig, address: SocketAddr) -> String {
    let is_tls = config.settings.text("kelda.admin.security.protocol") == "SSL";
    let host = match &config.admin_listener {
        Some((host, _)) if !address.ip().is_unspecified() => host,
        _ => "localhost",
    };
    let address = crate::net::transport::address(host, address.port());
    format!("{}://{address}/console", if is_tls { "https" } else { "http" })
}

/// The routes of the console, or `None` if it is off.
pub(super) fn routes(shared: &Arc<Shared>) -> Option<Router> {
    let config = &shared.config;
    let is_open = match config.settings.text("kelda.console.access") {
        "off" => return None,
        access => access == "open",
    };
    if is_open && shared.security.authenticates_clients() {
        tracing::warn!(
            "kelda.console.access=open: anyone who reaches the admin listener can use the web \
             console as User:ANONYMOUS, without a login"
        );
    }
    if is_open && shared.authorizer.is_none() && config.settings.text(ACTIONS) == "on" {
        tracing::warn!(
            "kelda.console.access=open with {ACTIONS}=on: anyone who reaches the admin listener can \
             change and delete topics"
        );
    }
    let settings = Settings {
        node_id: shared.node_id().0,
        bootstrap: relay::BOOTSTRAP.to_owned(),
        is_open,
        hosts: hosts::known(config),
    };
    let (events, failure_delay) = (Arc::new(LoginEvents::new(ADMIN)), failure_delay(config));
    let external = External::of(config).map(Arc::new);
    let broker = Broker {
        shared: Arc::downgrade(shared),
        events,
        failure_delay,
        external,
        power: Power::Read,
    };
    Some(kelda_console::routes(Arc::new(broker), settings))
}

impl Backend for Broker {
    fn logins(&self) -> Logins {
        match self.shared.upgrade() {
            Some(shared) if shared.security.accepts_passwords() => Logins::Passwords,
            Some(shared) if !shared.security.authenticates_clients() => Logins::None,
            _ => Logins::Other,
        }
    }

    fn log_in(&self, user: &str, password: &str, visitor: &Visitor) -> Option<(String, Duration)> {
        let shared = self.shared.upgrade()?;
        let stored = Stored(&shared.controller.image());
        let login = shared.security.check_password(user, password, &stored);
        let (events, attempt) = (self.events.of(visitor), Attempt::first(visitor.address));
        if let Some((name, _)) = &login {
            events.succeeded(attempt, &Principal::user(name), false);
        } else {
            let cause = "no SASL listener accepts this user name and password";
            events.failed(attempt, Some(user), cause);
            std::thread::sleep(self.failure_delay);
        }
        login
    }

    fn credentials_digest(&self, user: &str) -> Vec<u8> {
        let Some(shared) = self.shared.upgrade() else { return Vec::new() };
        shared.security.credentials_digest(user, &Stored(&shared.controller.image()))
    }

    fn connect(&self, user: &str, client: SocketAddr, broker: &str) -> io::Result<UnixStream> {
        let shared = self.shared.upgrade().ok_or_else(|| io::Error::other("the broker stopped"))?;
        relay::connect(&shared, (Principal::user(user), self.power), client, broker)
    }

    fn for_actions(&self, is_local: bool) -> Option<Arc<dyn Backend>> {
        let is_allowed = match self.shared.upgrade()?.config.settings.text(ACTIONS) {
            "on" => true,
            "loopback" => is_local,
            _ => false,
        };
        is_allowed.then(|| Arc::new(Self { power: Power::Change, ..self.clone() }) as _)
    }

    fn is_restricted(&self, user: &str) -> bool {
        let Some(shared) = self.shared.upgrade() else { return true };
        shared.authorizer.as_ref().is_some_and(|it| !it.is_super_user(&format!("User:{user}")))
    }

    fn check_permission(
        &self,
        user: &str,
        client: SocketAddr,
        permission: Permission<'_>,
    ) -> Result<(), String> {
        if matches!(permission, Permission::Subject(..)) && self.external.is_some() {
            return Err(registry::EXTERNAL_CHANGE.to_owned());
        }
        let shared = self.shared.upgrade().ok_or("The broker has stopped.")?;
        permission::check(&shared, user, client, permission)
    }

    fn schema_registry(
        &self,
        user: &str,
        client: SocketAddr,
    ) -> Option<Arc<dyn Transport + Send + Sync>> {
        if self.external.is_none() && !crate::schema_registry::is_enabled(&*self.shared.upgrade()?)
        {
            return None;
        }
        let (shared, external) = (self.shared.clone(), self.external.clone());
        Some(Arc::new(Access {
            shared,
            external,
            user: user.to_owned(),
            client,
            power: self.power,
        }))
    }
}
