//! `kelda pod`: what the Helm chart's init containers and hooks ask Kubernetes and the cluster.

mod api;
mod lookup;
mod removal;
mod rollout;

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, value_parser};
use kelda_client::CliError;
use kelda_client::connect::ConnectArgs;

use self::api::{Api, Kind, Name};
use self::lookup::{AddressType, Node, Service};
use crate::consent::Acts;
use crate::say;

/// `kelda pod`.
#[derive(Debug, Args)]
pub struct Pod {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print the zone of a Kubernetes node.
    Zone {
        /// The Kubernetes node.
        #[arg(long, value_name = "NAME")]
        node: Name,
        /// The label that holds the zone.
        #[arg(long, value_name = "KEY", default_value = "topology.kubernetes.io/zone")]
        label: String,
        #[command(flatten)]
        server: ApiArgs,
    },
    /// Print the address of a LoadBalancer Service, once it has one, or of a Kubernetes node.
    #[command(group(ArgGroup::new("object").required(true)))]
    Address {
        /// A Service of type LoadBalancer.
        #[arg(long, value_name = "NAME", group = "object")]
        service: Option<Name>,
        /// A Kubernetes node.
        #[arg(long, value_name = "NAME", group = "object")]
        node: Option<Name>,
        /// The type of the node's address. Default: ExternalIP, or else InternalIP.
        #[arg(long = "type", value_name = "TYPE", conflicts_with = "service")]
        address_type: Option<AddressType>,
        #[command(flatten)]
        server: ApiArgs,
    },
    /// Print the first node port of a Service.
    NodePort {
        /// A Service of type NodePort or LoadBalancer.
        #[arg(long, value_name = "NAME")]
        service: Name,
        #[command(flatten)]
        server: ApiArgs,
    },
    /// Delete the pods of a StatefulSet that are outdated and not ready, so that its rollout continues.
    ReplaceStuck {
        /// The StatefulSet.
        #[arg(long, value_name = "NAME")]
        statefulset: Name,
        #[command(flatten)]
        acts: Acts,
        #[command(flatten)]
        server: ApiArgs,
    },
    /// Fail if a broker that a scale-down would remove holds a replica.
    CheckRemoval {
        /// The number of brokers that remain: those with the ids below N.
        #[arg(long, value_name = "N", value_parser = value_parser!(i32).range(0..))]
        keep: i32,
        #[command(flatten)]
        connect: ConnectArgs,
    },
}

/// The options for the Kubernetes API server.
#[derive(Debug, Args)]
struct ApiArgs {
    /// The directory with the ServiceAccount's token, ca.crt and namespace.
    #[arg(long, value_name = "DIR", default_value = api::CREDENTIALS)]
    credentials: PathBuf,
    /// How long to wait for the API server, a load balancer or the StatefulSet's controller: seconds,
    /// or a duration such as 2min.
    #[arg(long, default_value_t = 120, value_parser = crate::time::parse_seconds)]
    timeout: u64,
}

impl ApiArgs {
    fn open(&self) -> Result<Api, CliError> {
        Api::in_cluster(&self.credentials, Duration::from_secs(self.timeout))
    }
}

impl Pod {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        let value = match self.action {
            Action::Zone { node, label, server } => {
                server.open()?.read(Kind::Node, &node, |it: Node| it.label(&label))?
            }
            Action::Address { service: Some(service), server, .. } => {
                server.open()?.read(Kind::Service, &service, Service::ingress)?
            }
            Action::Address { node: Some(node), address_type, server, .. } => {
                server.open()?.read(Kind::Node, &node, |it: Node| it.address(address_type))?
            }
            Action::Address { .. } => {
                return Err(CliError::Usage("pass --service or --node".to_owned()));
            }
            Action::NodePort { service, server } => {
                server.open()?.read(Kind::Service, &service, Service::node_port)?.to_string()
            }
            Action::ReplaceStuck { statefulset, acts, server } => {
                return rollout::replace_stuck(&server.open()?, &statefulset, acts.consent());
            }
            Action::CheckRemoval { keep, connect } => return removal::check(keep, &connect),
        };
        say!("{value}");
        Ok(())
    }
}
