//! This broker's membership in the cluster: registration, heartbeats and applying metadata.

pub(crate) mod apply;
pub(crate) mod clocks;
pub(crate) mod departed;
pub(crate) mod peer_watch;
pub(crate) mod register;
pub(crate) mod restart;
mod topic_configs;
mod unsynced;
