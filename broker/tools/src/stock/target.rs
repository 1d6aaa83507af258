//! The connection options of tools that work through a broker or a controller.

use std::path::{Path, PathBuf};

use clap::Args;
use kelda_client::admin::{Broker, Cluster};
use kelda_client::connect::{Connect, Failure, retry};
use kelda_client::error::CliError;

use super::failed;
use super::properties::Properties;
use crate::refusal::Refusal;

// No `///`: clap would use it as the description of the tool.
#[derive(Debug, Args)]
pub(super) struct Target {
    /// Comma-separated bootstrap servers.
    #[arg(long, conflicts_with = "bootstrap_controller")]
    bootstrap_server: Option<String>,
    /// Comma-separated controller listeners.
    #[arg(long)]
    bootstrap_controller: Option<String>,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
}

/// Connects to a broker, and waits until one is there.
pub(super) fn connect(
    bootstrap: &str,
    config: Option<&Path>,
    id: &str,
) -> Result<Cluster, CliError> {
    Cluster::connect(&Properties::of_client(config, &[])?.connect(bootstrap, id)?)
}

impl Target {
    /// Connects to a broker, or to the active controller.
    pub(super) fn connect(&self, client_id: &str) -> Result<Cluster, CliError> {
        let config = self.command_config.as_deref();
        let controllers = match (&self.bootstrap_server, &self.bootstrap_controller) {
            (Some(servers), _) => return connect(servers, config, client_id),
            (_, Some(controllers)) => controllers,
            _ => {
                return Err(failed(
                    "You must specify either --bootstrap-controller or --bootstrap-server.",
                ));
            }
        };
        let connect = Properties::of_client(config, &[])?.connect(controllers, client_id)?;
        let active = retry(connect.patience(), || {
            let (id, all) = Cluster::connect(&connect)?.controllers()?;
            let active = all.into_iter().find(|controller| controller.id == id);
            active.ok_or_else(|| Failure::Passing("no active controller".to_owned()))
        })?;
        Cluster::connect(&Connect { bootstrap_server: active.address, ..connect })
    }

    /// The unfenced brokers, or the controllers if the tool is connected to one.
    pub(super) fn nodes(&self, cluster: &mut Cluster) -> Result<Vec<Broker>, Refusal> {
        match self.bootstrap_controller {
            Some(_) => Ok(cluster.controllers()?.1),
            None => live_brokers(cluster),
        }
    }
}

pub(super) fn live_brokers(cluster: &mut Cluster) -> Result<Vec<Broker>, Refusal> {
    Ok(cluster.brokers()?.into_iter().filter(|broker| !broker.is_fenced).collect())
}
