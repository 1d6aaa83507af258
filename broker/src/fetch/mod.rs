//! Fetch: sessions, reading partitions wherever they live, trimming to what was asked for.

pub mod assemble;
pub mod closest;
pub mod long_poll;
pub mod messages;
pub(crate) mod offsets;
pub mod read;
pub(crate) mod remote_offsets;
pub mod session;
