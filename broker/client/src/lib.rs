//! A Kafka client: connections, a producer, a consumer and an admin client.

// The print macros panic if the write fails.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[macro_use]
mod stderr;

pub mod admin;
mod ambiguity;
pub mod client;
pub mod clock;
pub mod connect;
mod connections;
pub mod consumer;
pub mod encoding;
pub mod error;
pub mod escape;
pub mod filter;
pub mod history;
pub mod lines;
pub mod membership;
pub mod mirror;
pub mod producer;
pub mod profiles;
pub mod properties;
pub mod refusal;
pub mod registry;
pub mod report;
mod security;
mod stream;
pub mod time;
pub mod transport;
pub mod units;

pub use client::{Client, ClientError};
pub use error::CliError;
pub use kelda_config::url_login;
pub use security::Security;
pub use stream::Stream;
