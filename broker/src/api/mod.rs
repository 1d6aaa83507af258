//! The request pipeline ([`route`]), the handler of each API (`handlers`), and their modules.

mod acls;
pub mod add_to_txn;
pub mod alter_replica_log_dirs;
pub mod api_versions;
pub mod client_quotas;
pub mod configs;
pub mod consumer_groups;
pub mod controlled;
pub(crate) mod controller;
mod delegation_tokens;
pub mod delete_records;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod end_txn;
pub mod fetch;
pub mod find_coordinator;
mod gate;
pub mod groups;
mod handlers;
pub mod init_producer_id;
pub mod list_config_resources;
pub mod list_offsets;
mod listener_configs;
pub mod metadata;
pub mod offset_delete;
pub mod offset_for_leader_epoch;
pub mod offsets;
pub mod produce;
pub(crate) mod relay;
mod report;
pub mod route;
mod sasl;
mod scram_credentials;
pub mod share_fetch;
pub mod share_groups;
pub mod share_state;
pub mod streams_groups;
pub mod telemetry;
pub mod topics;
pub mod write_txn_markers;

pub use protocol_compat::frame::RequestHeader;

pub use self::route::handle;

/// Operations that a client may do on the cluster, as a set of bits: without authorisation, all that exist.
pub const CLUSTER_OPERATIONS: i32 = operations(&[5, 7, 8, 9, 10, 11, 12]);
/// The same for a topic.
pub const TOPIC_OPERATIONS: i32 = operations(&[3, 4, 5, 6, 7, 8, 10, 11]);
/// The same for a group.
pub const GROUP_OPERATIONS: i32 = operations(&[3, 6, 8, 10, 11]);
/// What stands there when they were not asked for.
pub const OPERATIONS_NOT_ASKED: i32 = i32::MIN;

const fn operations(list: &[u8]) -> i32 {
    let mut bits = 0;
    let mut at = 0;
    while at < list.len() {
        bits |= 1 << list[at];
        at += 1;
    }
    bits
}
