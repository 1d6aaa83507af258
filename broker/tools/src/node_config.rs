//! Loads a node's configuration for a command.

use std::io::ErrorKind;
use std::path::Path;

use kelda_client::error::CliError;
use kelda_config::{BrokerConfig, ConfigError};

/// Reads the settings: file, environment, overrides.
pub fn load(file: Option<&Path>, overrides: &[String]) -> Result<BrokerConfig, CliError> {
    BrokerConfig::load(file, overrides).map_err(to_cli_error)
}

pub(crate) fn to_cli_error(error: ConfigError) -> CliError {
    match error {
        ConfigError::Override(_) => CliError::Usage(error.to_string()),
        ConfigError::Read { ref source, .. } if source.kind() == ErrorKind::InvalidData => {
            CliError::Failed(error.to_string())
        }
        ConfigError::Read { .. } => CliError::NotFound(error.to_string()),
        ConfigError::Invalid(_) => CliError::Failed(format!("invalid configuration:\n{error}")),
    }
}
