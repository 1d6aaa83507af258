//! Stock clients and the frameworks built on them.

mod aged;
mod compat;
#[cfg(feature = "kafka")]
mod connect;
#[cfg(feature = "kafka")]
mod jobs;
mod restarts;
#[cfg(feature = "kafka")]
mod share_consumers;
#[cfg(feature = "kafka")]
mod streams;
