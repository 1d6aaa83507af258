//! What DNS says about this node's own name.
//!
//! A pod's `/etc/hosts` has that name too, so only a lookup of the absolute name shows what other
//! nodes get.

use std::net::IpAddr;

use controller::QuorumConfig;
use kelda_config::BrokerConfig;

use super::Local;
use crate::net::addresses::is_inter_broker;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Record {
    /// The node advertises an IP address, or a name without a domain.
    NotNeeded,
    Current,
    /// DNS has another address than this host has for the name.
    Outdated,
    Missing,
}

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

pub(super) async fn look_up(local: &Local) -> Record {
    let has_domain = |host: &&str| host.contains('.') && host.parse::<IpAddr>().is_err();
    let Some(host) = own_host(&local.config).filter(has_domain) else { return Record::NotNeeded };
    let resolver = &local.security.to_controllers.resolver;
    // The resolver keeps a name's addresses while name servers fail, until they deny the name.
    let published = resolver.resolve(&format!("{}.", host.trim_end_matches('.')), 0).await;
    if published.addresses.is_empty() {
        return Record::Missing;
    }
    let own = resolver.resolve(host, 0).await.addresses;
    let is_current = published.addresses.iter().any(|it| own.contains(it));
    if is_current { Record::Current } else { Record::Outdated }
}
