//! Replication between brokers: follower fetches, ISR changes and leadership handover.

pub mod alter_partition;
pub mod follow;
pub mod handover;
