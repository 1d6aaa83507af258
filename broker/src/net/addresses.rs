//! Addresses that clients are told.
//!
//! A broker's address is normally the one in its registration. Without `advertised.listeners`, a
//! single broker on a wildcard address gives each client the address that the client reached,
//! which is right both inside and outside a container.

use std::sync::Arc;

use controller::image::BrokerRegistration;
use kelda_config::{BrokerConfig, SecurityProtocol};

use crate::core::Core;
use crate::net::connection::Peer;

const MECHANISMS: &str = "sasl.enabled.mechanisms";

/// Where a broker can be reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Address {
    /// Host name or address.
    pub host: Arc<str>,
    /// Port.
    pub port: u16,
}

/// Where other brokers reach one: at its inter-broker listener. If that listener is a plaintext one
/// that was chosen by default, a broker without it is reached at its first plaintext listener.
#[must_use]
pub(crate) fn between_brokers(
    config: &BrokerConfig,
    broker: &BrokerRegistration,
) -> Option<Address> {
    let own = config.advertised_listeners.iter().find(|it| is_inter_broker(config, &it.name));
    let name = config.inter_broker_listener.as_ref().or_else(|| own.map(|own| &own.name));
    let is_default = config.inter_broker_listener.is_none()
        || config.settings.text("inter.broker.listener.name").is_empty()
            && own.is_some_and(|own| own.security_protocol == SecurityProtocol::Plaintext);
    let plaintext = SecurityProtocol::Plaintext.id();
    let endpoint = name.and_then(|name| broker.endpoint(name)).or_else(|| {
        broker.endpoints.iter().find(|it| is_default && it.security_protocol == plaintext)
    })?;
    Some(Address { host: endpoint.host.as_str().into(), port: endpoint.port })
}

/// The address of a broker for a client, on the listener that the client came by; `None` where the broker has no such listener.
#[must_use]
pub(crate) fn of_broker(core: &Core, broker: &BrokerRegistration, peer: &Peer) -> Option<Address> {
    let endpoint = broker.endpoint(&peer.listener);
    if is_own_choice(core, broker) {
        let reached = peer.local.ip().to_string();
        if !endpoint.is_some_and(|it| prefers_name(core, peer, &it.host, &reached)) {
            return Some(Address { host: reached.into(), port: peer.local.port() });
        }
    }
    endpoint.map(|it| Address { host: it.host.as_str().into(), port: it.port })
}

/// Whether [`of_broker`] returns an address.
pub(crate) fn has_listener(core: &Core, broker: &BrokerRegistration, peer: &Peer) -> bool {
    is_own_choice(core, broker) || broker.endpoint(&peer.listener).is_some()
}

fn is_own_choice(core: &Core, broker: &BrokerRegistration) -> bool {
    broker.id == core.shared.node_id() && !core.config().has_advertised_listeners
}

/// Whether a client gets the registered name, as from Kafka, instead of the address that it reached.
fn prefers_name(core: &Core, peer: &Peer, name: &str, reached: &str) -> bool {
    let Some(listener) = core.shared.security.listener(&peer.listener) else { return false };
    if let Some(tls) = listener.tls() {
        let names_it = tls.is_valid_for(name);
        if names_it != tls.is_valid_for(reached) {
            return names_it;
        }
    }
    let settings = &core.config().settings;
    let mechanisms = settings.of_listener(&peer.listener, MECHANISMS);
    // A Kerberos service principal contains the host name.
    let uses_kerberos = listener.protocol().uses_sasl()
        && mechanisms.unwrap_or_else(|| settings.text(MECHANISMS)).contains("GSSAPI");
    let is_wildcard = matches!(&*listener.endpoint.host, "" | "0.0.0.0" | "::");
    // Other brokers return the name, and clients reconnect whenever a broker's address changes.
    !is_wildcard || uses_kerberos || core.image().brokers().nth(1).is_some()
}

/// Whether other brokers connect to this listener.
pub(crate) fn is_inter_broker(config: &BrokerConfig, listener: &str) -> bool {
    let first = config.advertised_listeners.first().map(|first| &first.name);
    config.inter_broker_listener.as_ref().or(first).is_some_and(|name| name == listener)
}
