//! The counters that the broker updates as it works. `crate::metrics` exports them.

pub mod counters;
pub mod latency;
pub(crate) mod queues;
pub mod quorum;
pub mod recent;
pub(crate) mod registry;
