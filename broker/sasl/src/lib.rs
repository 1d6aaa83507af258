//! SASL mechanisms and JAAS configuration for brokers and clients.
//!
//! A [`ServerConfig`] or [`ClientConfig`] is built once from Kafka's settings, and starts one
//! session for each authentication. A session turns the peer's message into the next message. The
//! caller frames the messages, and runs a step on a thread that may block when `blocks` says so.

mod aws;
mod client;
mod error;
mod gs2;
mod gssapi;
pub mod http;
mod jaas;
mod java;
mod login;
mod mechanism;
mod oauth;
mod plain;
mod scram;
mod server;
mod settings;

pub use client::{ClientConfig, ClientSession};
pub use error::{AuthError, ClientError, ConfigError};
pub use gssapi::{PrincipalRules, kerberos_config};
pub use jaas::JaasFile;
pub use mechanism::Mechanism;
pub use scram::{
    Credentials, Decoy, DelegationToken, SaltForms, ScramCredential, random_salt, salted_password,
    token_hmac,
};
pub use server::{Identity, ServerConfig, ServerSession, ServerStep};
pub use settings::Lookup;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a cache. No panic leaves one inconsistent, so poisoning is ignored.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
