//! Three nodes that know each other only by name, at addresses that can change.
//!
//! Clients and probes use a second, fixed address of each node and a plaintext listener, so that
//! every fault hits the connections between nodes.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use kelda_tls::ca::Authority;

use super::plan::{Answers, Change};
use crate::harness::dns::{NameServers, Records, Service};
use crate::harness::{Broker, Cluster, Network};

const DOMAIN: &str = "nodes.kelda.test";
/// The nodes' addresses are in TEST-NET-1. The namespaces have no route to anything else.
const SUBNET: [u8; 3] = [192, 0, 2];
const UNUSED: u8 = 254;
const PLAIN_LOGIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
    username=\"node\" password=\"secret\" user_node=\"secret\";";

/// The protocol between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Security {
    Plaintext,
    /// Each node has a certificate for its own name.
    Ssl,
    /// The nodes have a wildcard certificate, so TLS cannot tell them apart.
    SaslSsl,
}

pub(super) struct Site {
    pub(super) cluster: Cluster,
    names: NameServers,
    network: Network,
    /// The last byte of each node's address.
    addresses: [u8; 3],
    last_assigned: u8,
}

fn name(node: usize) -> String {
    format!("n{}.{DOMAIN}", node + 1)
}

fn ip(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(SUBNET[0], SUBNET[1], SUBNET[2], last)
}

impl Site {
    /// Starts the nodes. `None` if this process may not create namespaces.
    pub(super) fn start(security: Security, settings: &[(&str, &str)]) -> Result<Option<Self>> {
        let Some(network) = Network::new(3) else { return Ok(None) };
        let names = NameServers::start(&network)?;
        let mut cluster = Cluster::unstarted_in(crate::harness::Kind::Kelda, &network, settings);
        let authority = Authority::new("Kelda test CA")?;
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            node.set_mount_namespace(names.mount_namespace());
            configure(node, index, security, &authority)?;
        }
        let mut site = Self { cluster, names, network, addresses: [1, 2, 3], last_assigned: 3 };
        (0..3).for_each(|node| site.attach(node));
        site.publish();
        site.cluster.start_all();
        Ok(Some(site))
    }

    /// Takes a node's address away.
    pub(super) fn detach(&self, node: usize) {
        self.network.remove_address(node, ip(self.addresses[node]));
    }

    pub(super) fn attach(&self, node: usize) {
        self.network.add_address(node, ip(self.addresses[node]));
    }

    /// Chooses the next addresses of these detached nodes.
    pub(super) fn reassign(&mut self, change: Change, nodes: &[usize]) {
        let before = self.addresses;
        for (place, node) in nodes.iter().enumerate() {
            self.addresses[*node] = match change {
                Change::OneMoves | Change::AllMove => {
                    self.last_assigned += 1;
                    self.last_assigned
                }
                _ => before[nodes[(place + 1) % nodes.len()]],
            };
        }
    }

    /// Makes the name servers answer promptly and correctly.
    pub(super) fn publish(&self) {
        self.names.set(records(|node| vec![self.addresses[node]]), Service::Normal);
    }

    /// Makes the name servers misbehave. [`Answers::Stale`] keeps the published records.
    pub(super) fn answer(&self, answers: Answers) {
        let (own, other) = (|node: usize| self.addresses[node], |node| (node + 1) % 3);
        let right = records(|node| vec![own(node)]);
        let (records, service) = match answers {
            Answers::Stale => return,
            Answers::Slow => (right, Service::Slow),
            Answers::FirstServerSilent => (right, Service::FirstSilent),
            Answers::ServerFailure => (right, Service::ServerFailure),
            Answers::Silent => (right, Service::Silent),
            Answers::ExtraAddresses => {
                (records(|node| vec![UNUSED, own(other(node)), own(node)]), Service::Normal)
            }
            Answers::OtherNode => (records(|node| vec![own(other(node))]), Service::Normal),
            Answers::Nowhere => (records(|_| vec![UNUSED]), Service::Normal),
            Answers::NoSuchName => (Records::new(), Service::Normal),
        };
        self.names.set(records, service);
    }
}

fn records(addresses: impl Fn(usize) -> Vec<u8>) -> Records {
    (0..3).map(|node| (name(node), addresses(node).into_iter().map(ip).collect())).collect()
}

fn configure(node: &Broker, index: usize, security: Security, authority: &Authority) -> Result<()> {
    let (clients, own) = (format!("PLAINTEXT://{}", node.address()), name(index));
    let voters: Vec<_> = (0..3).map(|node| format!("{}@{}:9093", node + 1, name(node))).collect();
    let (protocol, certified) = match security {
        Security::Plaintext => ("PLAINTEXT", None),
        Security::Ssl => ("SSL", Some(own.clone())),
        Security::SaslSsl => ("SASL_SSL", Some(format!("*.{DOMAIN}"))),
    };
    node.set("controller.quorum.voters", &voters.join(","));
    node.set("listeners", &format!("{clients},CONTROLLER://:9093,INNER://:9094"));
    node.set(
        "advertised.listeners",
        &format!("{clients},CONTROLLER://{own}:9093,INNER://{own}:9094"),
    );
    node.set("inter.broker.listener.name", "INNER");
    let protocols = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:{protocol},INNER:{protocol}");
    node.set("listener.security.protocol.map", &protocols);
    let Some(certified) = certified else { return Ok(()) };

    let keys = authority.issue("CN=node", &[&certified])?.keystore_pem();
    for (store, pem) in [("keystore", keys), ("truststore", authority.certificate_pem())] {
        let path = node.settings().with_file_name(format!("{store}.pem"));
        fs::write(&path, pem)?;
        node.set(&format!("ssl.{store}.type"), "PEM");
        node.set(&format!("ssl.{store}.location"), path.to_str().context("not UTF-8")?);
    }
    node.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    node.set("super.users", "User:CN=node;User:node;User:ANONYMOUS");
    if security == Security::Ssl {
        node.set("ssl.client.auth", "required");
        return Ok(());
    }
    node.set("sasl.enabled.mechanisms", "PLAIN");
    for (listener, role) in [("controller", "controller"), ("inner", "inter.broker")] {
        node.set(&format!("sasl.mechanism.{role}.protocol"), "PLAIN");
        node.set(&format!("listener.name.{listener}.plain.sasl.jaas.config"), PLAIN_LOGIN);
    }
    Ok(())
}
