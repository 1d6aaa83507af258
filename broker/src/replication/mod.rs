//! Replication between brokers: follower fetches, ISR changes and leadership handover.

pub(crate) mod alter_partition;
pub(crate) mod follow;
pub(crate) mod handover;
