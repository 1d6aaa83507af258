//! Background work on the logs of all partitions.

pub(crate) mod checkpoints;
pub mod cleaner;
pub(crate) mod reclaim;
