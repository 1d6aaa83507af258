//! What DNS says about this node's own name.
//!
//! A pod's `/etc/hosts` has that name too, so only a lookup of the absolute name shows what other
//! nodes get.

use std::net::IpAddr;

use controller::QuorumConfig;
use kelda_config::BrokerConfig;

use super::Local;
use crate::net::addresses::is_inter_broker;

/// The host name at which other nodes connect to this one.
fn own_host(config: &BrokerConfig) -> Option<&str> {
    if config.roles.broker {
        let mut listeners = config.advertised_listeners.iter();
        return listeners.find(|it| is_inter_broker(config, &it.name)).map(|it| &*it.host);
    }
    if let QuorumConfig::Static(voters) = &config.quorum {
        return voters.iter().find(|(id, ..)| *id == config.node_id).map(|(_, host, _)| &**host);
    }
    config.controller_listeners.first().map(|it| &*it.host)
}

/// The node's name, if DNS provides its address. An IP address, or a name without a domain, is
/// taken to outlast a restart.
pub(super) fn in_dns(config: &BrokerConfig) -> Option<&str> {
    own_host(config).filter(|host| host.contains('.') && host.parse::<IpAddr>().is_err())
}

/// Whether DNS has the address that this host has for its name.
pub(super) async fn is_published(local: &Local) -> bool {
    let Some(host) = in_dns(&local.config) else { return true };
    let resolver = &local.security.to_controllers.resolver;
    let published = resolver.resolve(&format!("{}.", host.trim_end_matches('.')), 0).await;
    let own = resolver.resolve(host, 0).await.addresses;
    published.addresses.iter().any(|it| own.contains(it))
}
