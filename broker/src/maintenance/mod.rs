//! Background work on the logs of all partitions.

pub(crate) mod checkpoints;
pub(crate) mod cleaner;
pub(crate) mod reclaim;
