//! Runs the state machines of `kelda_coordinator` on the partitions of a core.

pub(crate) mod cuts;
pub(crate) mod host;
pub(crate) mod transactions;
