//! Who the controllers are: `controller.quorum.voters`, or some of them that know it.

use controller::QuorumConfig;
use protocol_compat::ids::BrokerId;

use super::{Network, Reader, Roles, host_name, is_any};
use crate::listener::is_loopback;

impl Reader<'_> {
    pub(super) fn bootstrap_controllers(&mut self) -> Vec<(String, u16)> {
        self.parsed("controller.quorum.bootstrap.servers", address, "HOST:PORT")
    }

    /// The items of a list. Those that are none are refused.
    fn parsed<T>(&mut self, name: &str, parse: fn(&str) -> Option<T>, form: &str) -> Vec<T> {
        let (mut parsed, mut wrong) = (Vec::new(), Vec::new());
        for item in self.settings.list(name) {
            match parse(item) {
                Some(item) => parsed.push(item),
                None => wrong.push(format!("{item} is not {form}")),
            }
        }
        for problem in wrong {
            self.refuse(name, problem);
        }
        parsed
    }

    pub(super) fn quorum(
        &mut self,
        node_id: BrokerId,
        roles: Roles,
        can_ask: bool,
    ) -> QuorumConfig {
        const NAME: &str = "controller.quorum.voters";
        let voters = self.parsed(NAME, voter, "ID@HOST:PORT");
        if voters.is_empty() {
            if !roles.controller && !can_ask {
                self.refuse(NAME, "expected the controllers, such as 1@controller-1:9093, unless controller.quorum.bootstrap.servers is set");
            }
            return QuorumConfig::Dynamic;
        }
        let is_voter = voters.iter().any(|(id, ..)| *id == node_id);
        if roles.controller && !is_voter {
            self.refuse(
                NAME,
                format!("node {node_id} is a controller and must be among the voters"),
            );
        } else if !roles.controller && is_voter {
            self.refuse(
                NAME,
                format!("node {node_id} is a voter, but process.roles lacks the controller role"),
            );
        }
        QuorumConfig::Static(voters)
    }
}

impl Network {
    /// A controller that is told no name of its own has the one that the voters are told, or that of its machine.
    pub(super) fn name_controllers(&mut self, node_id: BrokerId, quorum: &QuorumConfig) {
        let own = match quorum {
            QuorumConfig::Static(voters) => voters.iter().find(|(id, ..)| *id == node_id),
            QuorumConfig::Dynamic | QuorumConfig::Joined(_) => None,
        };
        for listener in self.controllers.iter_mut().filter(|listener| is_any(&listener.host)) {
            listener.host = own.map_or_else(host_name::canonical, |(_, host, _)| host.clone());
        }
    }
}

/// Whether the settings name controllers, and all of them by a loopback address.
pub(super) fn is_on_loopback(quorum: &QuorumConfig, bootstrap: &[(String, u16)]) -> bool {
    match quorum {
        QuorumConfig::Static(voters) => voters.iter().all(|(_, host, _)| is_loopback(host)),
        QuorumConfig::Dynamic | QuorumConfig::Joined(_) => {
            !bootstrap.is_empty() && bootstrap.iter().all(|(host, _)| is_loopback(host))
        }
    }
}

fn voter(item: &str) -> Option<(BrokerId, String, u16)> {
    let (id, at) = item.split_once('@')?;
    let (host, port) = address(at)?;
    Some((BrokerId(id.trim().parse().ok()?), host, port))
}

fn address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.trim().parse().ok()?))
}
