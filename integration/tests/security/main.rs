//! Encryption, authentication and authorization.

mod apis;
mod authorization;
mod clients;
mod listeners;
mod providers;
mod tls;
