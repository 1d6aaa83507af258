//! The failure of a request that `kelda` and Kafka's tools both send, but report differently.

use protocol_compat::ErrorCode;

use crate::client::{ClientError, refusal};
use crate::connect::Failure;
use crate::error::CliError;

/// Why a request failed.
#[derive(Debug)]
pub enum Refusal {
    /// There was no response.
    Connection(ClientError),
    /// The broker's error code and message.
    Broker(i16, Option<String>),
}

impl Refusal {
    /// Whether the broker does not offer the API.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        match self {
            Self::Connection(error) => matches!(error, ClientError::Unsupported { .. }),
            Self::Broker(code, _) => *code == ErrorCode::UnsupportedVersion.code(),
        }
    }
}

/// Turns the error code and message of a response into a result.
pub fn check(code: i16, message: Option<&str>) -> Result<(), Refusal> {
    if code == 0 { Ok(()) } else { Err(Refusal::Broker(code, message.map(str::to_owned))) }
}

impl From<ClientError> for Refusal {
    fn from(error: ClientError) -> Self {
        Self::Connection(error)
    }
}

impl From<Refusal> for CliError {
    fn from(error: Refusal) -> Self {
        match error {
            Refusal::Connection(error) => error.into(),
            Refusal::Broker(code, message) => Self::Failed(refusal(code, message.as_deref())),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(error: Refusal) -> Self {
        match error {
            Refusal::Connection(error) => error.into(),
            Refusal::Broker(code, message)
                if ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) =>
            {
                Self::Passing(refusal(code, message.as_deref()))
            }
            Refusal::Broker(..) => Self::Lasting(error.into()),
        }
    }
}
