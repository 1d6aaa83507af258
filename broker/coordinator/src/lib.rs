//! Coordinators: the owners of state that lives in the partitions of an internal topic.
//!
//! A *shard* is one partition of `__consumer_offsets`, `__share_group_state` or `__transaction_state` and the
//! state that its records make. [`runtime::Runtime`] holds the shards of one core and is the same for every kind of
//! coordinator; [`group::GroupShard`] is the group coordinator, [`share::ShareShard`] that of
//! share partitions, [`txn::TxnShard`] that of transactions. Everything here is a machine without IO, clock, locks or
//! randomness: the shell (the core that owns the partition) feeds [`runtime::Event`]s and carries out
//! [`runtime::Action`]s. It holds no rule of Kafka's.
//!
//! Deliberately absent: finding the coordinator of a group (`protocol_compat::hashing::coordinator_partition` and the
//! metadata image), authorisation, and the creation of the internal topic; those are the API handlers'.

pub mod group;
pub mod marker;
mod record_codec;
pub mod runtime;
pub mod shard;
pub mod share;
pub mod share_partition;
pub mod topics;
pub mod txn;
pub mod view;

pub use group::GroupShard;
pub use runtime::{Action, AppendId, Event, LoadId, Loading, Runtime, RuntimeConfig};
pub use shard::{Now, Token};
pub use share::ShareShard;
pub use txn::TxnShard;
