//! A Kafka client: connections, a producer and a consumer.

pub mod client;
pub mod clock;
pub mod connect;
pub mod consumer;
pub mod error;
pub mod escape;
pub mod lines;
pub mod membership;
pub mod producer;
pub mod properties;
mod security;
mod stream;
pub mod transport;

pub use client::{Client, ClientError};
pub use error::CliError;
pub use security::Security;
pub use stream::Stream;
