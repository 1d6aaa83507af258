//! The broker: cores, connections, APIs, partitions, coordinators, configuration and the `kelda` commands.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own tasks"))]

pub mod api;
mod authorization;
pub mod cli;
mod cluster;
mod coordination;
pub mod core;
pub mod fetch;
mod health;
mod kraft;
mod log_dirs;
mod maintenance;
pub mod metrics;
mod mirror;
pub mod net;
mod partition;
mod partition_client;
mod produce;
pub mod quota;
mod remote_log;
pub mod replica;
mod replication;
mod runtime;
mod schema_registry;
mod security;
pub mod server;
pub mod share;
#[cfg(test)]
mod sim;
pub mod telemetry;

pub use runtime::budget::set_allocator_purge;
