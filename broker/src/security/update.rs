//! Validates a change of dynamic broker configs against the running listeners, as Kafka does.

use std::collections::BTreeMap;
use std::sync::Arc;

use kelda_config::security::prefixed;
use kelda_config::{Listener, Settings};
use kelda_tls::Server;

use super::Security;
use super::listener::Sources;
use crate::runtime::bind::SocketOptions;
use crate::runtime::host;

/// The prefixed settings that can change on a running listener, besides its key and trust stores.
const LIMITS: [&str; 3] =
    ["max.connections", "max.connection.creation.rate", "num.network.threads"];

/// Kafka's words.
pub(super) const FAILED: &str = "Validation of dynamic config update failed: ";

impl Security {
    /// Checks that a reload would apply `new`, and changes nothing. Blocks.
    pub(crate) fn validate(&self, new: Settings) -> Result<(), String> {
        let (current, new) = (self.wanted(), Arc::new(new));
        let endpoints = self.endpoints(&new)?;
        let jaas = self.jaas_file(&endpoints)?;
        let sources = Sources::new(&new, jaas.as_ref());
        let failed = |error| format!("{FAILED}{error}");
        for endpoint in &endpoints {
            let old = self.listener(&endpoint.name);
            if let Some(old) = &old {
                check_unchanged((&old.endpoint, &current), (endpoint, &new))?;
            }
            let of_listener = |error| failed(format!("listener {}: {error}", endpoint.name));
            self.build(endpoint, sources, old.as_deref(), true).map_err(of_listener)?;
            let listeners = self.listeners();
            let holder = listeners.iter().find(|it| it.endpoint.port == endpoint.port);
            if holder.is_none_or(|it| it.endpoint.host != endpoint.host) {
                // While this node holds the port, only the host can be checked.
                let port = if holder.is_some() { 0 } else { endpoint.port };
                let options = SocketOptions {
                    backlog: 1,
                    send_buffer_bytes: None,
                    receive_buffer_bytes: None,
                };
                let bound = host::bind(&endpoint.host, port, options);
                bound.map_err(|error| of_listener(error.to_string()))?;
            }
        }
        self.dialers().iter().try_for_each(|it| it.next(sources, true).map(drop)).map_err(failed)
    }
}

/// Checks that `new` may replace the stores of a running node. On a listener that connects nodes,
/// the old and the new stores must accept each other, unless the old ones have stopped working.
pub(super) fn check_replacement(
    old: &Server,
    new: &Server,
    connects_nodes: bool,
) -> Result<(), String> {
    if old.fingerprint() == new.fingerprint() {
        return Ok(());
    }
    if let Some(subject) = expired(new).filter(|_| expired(old).is_none()) {
        return Err(format!("certificate {subject:?} in the new key store has expired"));
    }
    let must_match = connects_nodes && old.verify_inter_broker().is_ok();
    old.validate_update(new, must_match).map_err(|error| error.to_string())
}

/// The subject of the listener's own certificate, if that has expired.
fn expired(server: &Server) -> Option<&str> {
    let own = server.certificates().iter().find(|it| it.store == kelda_tls::Store::Key)?;
    (own.not_after < kelda_client::clock::wall_clock().0 / 1000).then_some(&*own.subject)
}

fn check_unchanged(old: (&Listener, &Settings), new: (&Listener, &Settings)) -> Result<(), String> {
    let name = &new.0.name;
    if old.0.security_protocol != new.0.security_protocol {
        return Err(format!("Security protocol cannot be updated for existing listener {name}"));
    }
    if fixed_settings(name, old.1) != fixed_settings(name, new.1) {
        return Err(format!(
            "Configs cannot be updated dynamically for existing listener {name}, restart broker or \
             create a new listener for update"
        ));
    }
    Ok(())
}

fn fixed_settings<'a>(listener: &str, settings: &'a Settings) -> BTreeMap<&'a str, &'a str> {
    let prefix = prefixed(listener, "");
    let own =
        settings.iter().filter_map(|(name, it)| Some((name.strip_prefix(&prefix)?, &*it.value)));
    own.filter(|(name, _)| !kelda_tls::RECONFIGURABLE.contains(name) && !LIMITS.contains(name))
        .collect()
}
