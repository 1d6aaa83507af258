//! The nodes that `kelda security init` generates files for.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use kelda_tls::rustls::pki_types::ServerName;
use serde_json::{Value, json};

const DEFAULT_PORT: u16 = 9092;

/// A node's ports, as offsets from the port in its address.
#[derive(Clone, Copy)]
pub(super) enum Port {
    Certificates = 0,
    Controller = 1,
    Passwords = 2,
    /// Used only by nodes that share a host.
    Admin = 3,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    host: String,
    port: u16,
}

impl Node {
    pub(super) fn port(&self, port: Port) -> u16 {
        self.port + port as u16
    }

    pub(super) fn address(&self, port: Port) -> String {
        self.address_at(self.port(port))
    }

    pub(super) fn address_at(&self, port: u16) -> String {
        let host = &self.host;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
    }

    fn shares_host_with(&self, other: &Self) -> bool {
        self.host == other.host || (self.is_loopback() && other.is_loopback())
    }
}

impl FromStr for Node {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') && text.parse::<Ipv6Addr>().is_err() => {
                (host, port.parse().ok())
            }
            _ => (text, Some(DEFAULT_PORT)),
        };
        let last = u16::MAX - Port::Admin as u16;
        let port = port.filter(|port| (1..=last).contains(port));
        let port = port.ok_or_else(|| format!("expected a port from 1 to {last}"))?;
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        check_host(&host)?;
        Ok(Self { host, port })
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address(Port::Certificates))
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    /// The voters, of which there is at least one, and then the added brokers.
    pub(super) nodes: Vec<Node>,
    voter_count: usize,
    alt_names: Vec<String>,
    pub(super) install_dir: Option<String>,
    /// `None` for a single node, which makes its own id, and in directories of earlier releases.
    pub(super) cluster_id: Option<String>,
}

impl Plan {
    pub(super) fn new(
        mut nodes: Vec<Node>,
        alt_names: Vec<String>,
        install_dir: Option<String>,
    ) -> Result<Self, String> {
        if nodes.is_empty() {
            nodes.push(Node { host: "localhost".to_owned(), port: DEFAULT_PORT });
        }
        alt_names.iter().try_for_each(|name| check_host(name.trim_start_matches("*.")))?;
        if install_dir.as_ref().is_some_and(|directory| !directory.starts_with('/')) {
            return Err("--install-dir must be an absolute path".to_owned());
        }
        let mut plan = Self {
            nodes: Vec::new(),
            voter_count: nodes.len(),
            alt_names,
            install_dir,
            cluster_id: None,
        };
        nodes.into_iter().try_for_each(|node| plan.push(node))?;
        Ok(plan)
    }

    /// Adds a broker that is no voter, unless it was added before. Returns its index.
    pub(super) fn add_broker(&mut self, node: Node) -> Result<usize, String> {
        if self.voter_count == 1 {
            return Err("a single node has no controller listener that a broker could join".into());
        }
        match self.nodes.iter().position(|other| *other == node) {
            Some(index) if self.is_voter(index) => Err(format!("{node} is already a node")),
            Some(index) => Ok(index),
            None => self.push(node).map(|()| self.nodes.len() - 1),
        }
    }

    fn push(&mut self, node: Node) -> Result<(), String> {
        for other in self.nodes.iter().filter(|other| other.shares_host_with(&node)) {
            if other.port.abs_diff(node.port) <= Port::Admin as u16 {
                return Err(format!("{other} and {node} overlap: each node needs four ports"));
            }
            if self.install_dir.is_some() && other.host == node.host {
                return Err("--install-dir needs a host for each node".to_owned());
            }
        }
        self.nodes.push(node);
        Ok(())
    }

    pub(super) fn voters(&self) -> &[Node] {
        &self.nodes[..self.voter_count]
    }

    pub(super) fn is_voter(&self, index: usize) -> bool {
        index < self.voter_count
    }

    /// Returns whether the name is new. No name is ever removed, because a running node rejects a
    /// certificate that lacks a name of its previous one.
    pub(super) fn add_alt_name(&mut self, name: &str) -> bool {
        let is_new = !self.alt_names.iter().any(|it| it.eq_ignore_ascii_case(name));
        self.alt_names.extend(is_new.then(|| name.to_owned()));
        is_new
    }

    pub(super) fn from_json(text: &str) -> Option<Self> {
        let json: Value = serde_json::from_str(text).ok()?;
        let list = |name: &str| -> Option<Vec<String>> {
            json.get(name)?.as_array()?.iter().map(|it| it.as_str().map(str::to_owned)).collect()
        };
        let nodes = list("nodes")?.iter().map(|node| node.parse().ok()).collect::<Option<_>>()?;
        let install_dir = json.get("install_dir")?.as_str().map(str::to_owned);
        let mut plan = Self::new(nodes, list("alt_names")?, install_dir).ok()?;
        plan.cluster_id = json["cluster_id"].as_str().map(str::to_owned);
        if json.get("brokers").is_some() {
            for broker in list("brokers")? {
                plan.add_broker(broker.parse().ok()?).ok()?;
            }
        }
        Some(plan)
    }

    pub(super) fn to_json(&self) -> String {
        let nodes: Vec<_> = self.nodes.iter().map(Node::to_string).collect();
        let (voters, brokers) = nodes.split_at(self.voter_count);
        let json = json!({
            "nodes": voters,
            "brokers": brokers,
            "alt_names": self.alt_names,
            "install_dir": self.install_dir,
            "cluster_id": self.cluster_id,
        });
        format!("{json:#}\n")
    }

    /// The name of a node's directory and of its user.
    pub(super) fn node_name(index: usize) -> String {
        format!("node-{}", index + 1)
    }

    /// The names in a node's certificate. Loopback is included for commands on the node's host.
    pub(super) fn hosts<'a>(&'a self, node: &'a Node) -> Vec<&'a str> {
        let mut hosts = vec![node.host.as_str()];
        for host in
            self.alt_names.iter().map(String::as_str).chain(["localhost", "127.0.0.1", "::1"])
        {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        hosts
    }

    /// Whether the node needs a data directory and an admin port of its own.
    pub(super) fn shares_machine(&self, node: &Node) -> bool {
        self.install_dir.is_none()
            && self.nodes.iter().any(|other| other != node && other.shares_host_with(node))
    }

    pub(super) fn admin_port(&self, node: &Node) -> u16 {
        if self.shares_machine(node) { node.port(Port::Admin) } else { crate::admin::DEFAULT_PORT }
    }

    /// The voters' addresses. Added brokers are left out, because they may have been removed again.
    pub(super) fn addresses(&self, port: Port) -> String {
        self.voters().iter().map(|node| node.address(port)).collect::<Vec<_>>().join(",")
    }
}

fn check_host(host: &str) -> Result<(), String> {
    if ServerName::try_from(host).is_err()
        || host.parse().is_ok_and(|it: IpAddr| it.is_unspecified())
    {
        return Err(format!(
            "{host:?} is not a host name or IP address that clients can connect to"
        ));
    }
    Ok(())
}
