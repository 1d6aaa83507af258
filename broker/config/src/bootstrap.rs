//! The settings that format a node's log directories.

use std::collections::BTreeMap;

use controller::bootstrap::{BootstrapConfig, InitialController, ScramUser, prepare};
use controller::image::Endpoint;
use storage::disk::plain::PlainFs;

use crate::BrokerConfig;
use crate::listener::Listener;

/// The settings with which the controller prepares the log directories.
pub fn bootstrap_config(config: &BrokerConfig) -> BootstrapConfig {
    BootstrapConfig {
        node_id: config.node_id,
        cluster_id: config.cluster_id.clone(),
        log_dirs: config.log_dirs.clone(),
        metadata_log_dir: config.metadata_log_dir.clone(),
        quorum: config.quorum.clone(),
        controller_endpoints: controller_endpoints(config),
        initial_controllers: None,
        levels: BTreeMap::new(),
        users: Vec::new(),
    }
}

/// The addresses at which other nodes reach this node's controller.
pub fn controller_endpoints(config: &BrokerConfig) -> Vec<Endpoint> {
    let endpoint = |listener: &Listener| Endpoint {
        name: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port,
        security_protocol: listener.security_protocol.id(),
    };
    config.controller_listeners.iter().map(endpoint).collect()
}

/// Formats the log directories. Returns false if they were already formatted.
///
/// # Errors
/// A directory cannot be written, or belongs to another node or cluster.
pub fn format(
    config: &BrokerConfig,
    voters: Option<Vec<InitialController>>,
    levels: BTreeMap<String, i16>,
    users: Vec<ScramUser>,
) -> Result<bool, controller::ControllerError> {
    let bootstrap =
        BootstrapConfig { initial_controllers: voters, levels, users, ..bootstrap_config(config) };
    Ok(prepare(&bootstrap, &PlainFs)?.formatted)
}
