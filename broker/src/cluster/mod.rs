//! This broker's membership in the cluster: registration, heartbeats and applying metadata.

pub mod apply;
pub(crate) mod clocks;
pub mod departed;
pub(crate) mod peer_watch;
pub mod register;
pub(crate) mod restart;
mod topic_configs;
mod unsynced;
