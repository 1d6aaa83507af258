//! The counters that the broker updates as it works. `crate::metrics` exports them.

pub(crate) mod counters;
pub(crate) mod latency;
pub(crate) mod queues;
pub(crate) mod quorum;
pub(crate) mod recent;
pub(crate) mod registry;
