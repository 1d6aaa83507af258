//! Tiered storage, object stores and the restore of a cluster.

mod cluster;
mod erasure;
mod log;
mod operator;
mod restore;
mod takeover;
pub(crate) mod tiers;
