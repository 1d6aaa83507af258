//! Kafka's on-disk log. Knows partitions by directory, not topics by policy; serves no requests.

pub mod ballast;
pub mod checkpointer;
pub mod copy;
pub mod dirs;
pub mod disk;
mod durable_offsets;
mod failure;
pub mod format;
pub mod journal;
pub mod log;
pub mod mutation;
pub mod prefetch;
pub mod set_aside;
mod small_files;
mod syncs;
#[cfg(any(test, feature = "testkit"))]
pub mod testkit;
pub mod unreadable;
pub mod unsynced_topics;
