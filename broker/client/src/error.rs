//! The errors of commands, with their exit codes.

use crate::client::ClientError;

/// Why a command failed, with its exit code.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// Something failed: 1.
    #[error("{0}")]
    Failed(String),
    /// Something failed, and has been told already: 1.
    #[error("")]
    Said,
    /// The command makes no sense: 2.
    #[error("{0}")]
    Usage(String),
    /// What was named does not exist: 3.
    #[error("{0}")]
    NotFound(String),
    /// The command printed a result, but a part of it is missing: 4.
    #[error("{0}")]
    Incomplete(String),
    /// The broker is not ready: 6.
    #[error("{0}")]
    Unhealthy(String),
    /// The broker could not be reached or did not answer in time: 5.
    #[error("{0}")]
    TimedOut(String),
}

impl CliError {
    /// The exit code.
    #[must_use]
    pub fn code(&self) -> u8 {
        match self {
            Self::Failed(_) | Self::Said => 1,
            Self::Usage(_) => 2,
            Self::NotFound(_) => 3,
            Self::Incomplete(_) => 4,
            Self::TimedOut(_) => 5,
            Self::Unhealthy(_) => 6,
        }
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unreachable { .. } | ClientError::TimedOut { .. } => {
                Self::TimedOut(error.to_string())
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}
