//! The metadata quorum: its machine, and the log, snapshots and promises of a node.

pub(crate) mod batch;
mod disk;
#[cfg(test)]
mod golden_tests;
mod lane;
pub(crate) mod lineage;
pub(crate) mod log_port;
pub(crate) mod markers;
pub(crate) mod memory_log;
pub(crate) mod node;
pub(crate) mod quorum;
pub mod quorum_store;
mod recent;
pub(crate) mod recovery;
mod scan;
pub(crate) mod snapshot;
pub(crate) mod storage_log;
mod voters;
mod watchdog;

/// The log that a controller uses unless it is told otherwise.
pub(crate) use storage_log::open as default_log;
