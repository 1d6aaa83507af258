//! The broker: cores, connections, APIs, partitions, coordinators, configuration and the `kelda` commands.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own tasks"))]

mod api;
mod authorization;
pub mod cli;
mod cluster;
mod coordination;
mod core;
mod fetch;
mod health;
mod kraft;
mod log_dirs;
mod maintenance;
mod metrics;
mod mirror;
mod net;
mod partition;
mod partition_client;
mod produce;
mod quota;
mod remote_log;
mod replica;
mod replication;
mod runtime;
mod schema_registry;
mod security;
mod server;
mod share;
#[cfg(test)]
mod sim;
mod telemetry;

pub use runtime::budget::set_allocator_purge;
