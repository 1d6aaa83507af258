//! Kafka's on-disk log. Knows partitions by directory, not topics by policy; serves no requests.

pub mod checkpointer;
pub mod copy;
pub mod dirs;
pub mod disk;
mod durable_offsets;
mod failure;
pub mod format;
pub mod journal;
pub mod log;
#[doc(hidden)]
pub mod mutation;
pub mod set_aside;
mod small_files;
pub mod unreadable;
pub mod unsynced_topics;
