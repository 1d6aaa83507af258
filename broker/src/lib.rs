//! The broker: cores, connections, APIs, partitions, coordinators, configuration and the `kelda` commands.

pub mod admin;
pub mod api;
pub mod append_queue;
pub mod bench;
pub mod cleaner;
pub mod cli;
pub mod config;
pub mod coordinator;
pub mod core;
pub mod directories;
pub mod fetch;
pub mod follow;
pub mod groups;
pub mod handover;
mod health;
mod host;
pub mod in_sync;
pub mod logging;
pub mod metadata;
pub mod metrics;
pub mod moves;
pub mod nearest;
pub mod net;
pub mod nodes;
pub mod partitions;
pub mod quorum;
pub mod quota;
pub mod replica;
pub mod server;
pub mod share;
#[cfg(test)]
mod sim;
pub mod space;
pub mod telemetry;
pub mod timers;
pub mod topic;
pub mod transactions;
