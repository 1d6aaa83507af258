//! The failure of a request that `kelda` and Kafka's tools both send, but report differently.

use kelda_client::client::{ClientError, refusal};
use kelda_client::error::CliError;

#[derive(Debug)]
pub(crate) enum Refusal {
    /// There was no response.
    Connection(ClientError),
    /// The broker's error code and message.
    Broker(i16, Option<String>),
}

pub(crate) fn check(code: i16, message: Option<&str>) -> Result<(), Refusal> {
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
