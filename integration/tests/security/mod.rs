//! Encryption, authentication and authorization.

mod apis;
mod authorization;
mod clients;
pub(crate) mod listeners;
mod providers;
mod tls;
