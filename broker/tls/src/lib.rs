//! TLS settings, key stores and principals for brokers and clients.
//!
//! [`Settings`] parses Kafka's `ssl.*` settings. [`Server`] and [`Client`] load the stores that the
//! settings name and build rustls configurations that accept what Java accepts. The caller owns the
//! sockets.

mod alt_name;
pub mod ca;
mod certificate;
mod client;
mod explain;
mod host_name;
mod java;
mod mapping;
mod name;
mod protocols;
mod repeat;
mod server;
mod settings;
mod signature;
mod stores;
mod trust;
mod verifier;

pub use certificate::{CertificateInfo, Store};
pub use client::{Client, client_config};
pub use explain::{Side, explain, explain_io, looks_like_tls};
pub use java::java_property;
pub use repeat::repeatable_path;
pub use rustls;
pub use server::Server;
pub use settings::{RECONFIGURABLE, SETTINGS, Settings};
pub use stores::Fingerprint;

/// A setting that cannot be honoured. The text holds no password and no key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {reason}")]
pub struct Error {
    /// The setting's name, without a listener prefix.
    pub setting: &'static str,
    /// The cause and, where there is one, the fix.
    pub reason: String,
}

impl Error {
    fn new(setting: &'static str, reason: impl Into<String>) -> Self {
        Self { setting, reason: reason.into() }
    }
}
