//! The APIs: one file for each key. [`handle`] takes a frame, [`route`] knows which function answers it.

pub mod add_to_txn;
pub mod alter_replica_log_dirs;
pub mod api_versions;
pub mod client_quotas;
pub mod configs;
pub mod consumer_groups;
pub mod controlled;
pub(crate) mod controller;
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
pub mod groups;
pub mod init_producer_id;
pub mod list_config_resources;
pub mod list_offsets;
pub mod metadata;
pub mod offset_delete;
pub mod offset_for_leader_epoch;
pub mod offsets;
pub mod produce;
pub mod route;
pub mod share_fetch;
pub mod share_groups;
pub mod share_state;
pub mod streams_groups;
pub mod telemetry;
pub mod topics;
pub mod write_txn_markers;

#[doc(hidden)]
pub use crate::kraft::{changes, codes};
#[doc(hidden)]
pub use crate::partition::each_partition;

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use protocol_compat::api_table;

use crate::core::Core;
use crate::net::connection::{CloseReason, Connection};
#[doc(hidden)]
pub use crate::net::context::is_produce;
use crate::net::context::{FETCH, PRODUCE};
use crate::net::link;
use crate::quota::ClientLimits;
use crate::runtime::clock::monotonic;

#[doc(hidden)]
pub use crate::net::context::Context;

pub use protocol_compat::frame::RequestHeader;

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

/// Answers one frame, or sees to it that it will be answered.
///
/// # Errors
/// A frame that is no request, or of an API or version that is not served, ends the connection, as in Kafka.
pub async fn handle(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    frame: Bytes,
) -> Result<(), CloseReason> {
    let (header, body) = route::open(frame)?;
    let key = header.api_key;
    // A version that is not served is answered by ApiVersions; it makes no series of its own.
    let version =
        api_table::lookup(key).map_or(0, |row| header.api_version.clamp(row.min, row.max));
    // Brokers have limits of their own, and have counted what they bring.
    let client_id = header.client_id.as_deref();
    let is_broker = client_id == Some(link::CLIENT_ID);
    let limits = (!is_broker).then(|| connection.limits(core, client_id)).flatten();
    match key {
        // Answered, and timed, by whoever has the last word on its partitions.
        PRODUCE => produce::handle(core, connection, &header, body, limits.as_deref()),
        // The futures of the rest are large: on the heap, so that those of idle connections are small.
        FETCH => {
            let limits = limits.as_deref();
            let handler = Box::pin(fetch::handle(core, connection, &header, body, limits));
            timed(core, key, version, limits, handler).await
        }
        _ => {
            let limits = limits.as_deref();
            let handler = Box::pin(route::answer(core, connection, header, body, limits));
            timed(core, key, version, limits, handler).await
        }
    }
}

/// Runs a handler and counts how long it took, and how long until it first had to wait.
async fn timed<R>(
    core: &Rc<Core>,
    key: i16,
    version: i16,
    limits: Option<&ClientLimits>,
    mut handler: Pin<Box<impl Future<Output = Result<R, CloseReason>>>>,
) -> Result<R, CloseReason> {
    let began = monotonic();
    let mut local = None;
    let limits = limits.filter(|limits| limits.are_timed());
    if let Some(limits) = limits {
        limits.begin();
    }
    let answered = poll_fn(|context| {
        if let Some(limits) = limits {
            limits.resume(monotonic());
        }
        let polled = handler.as_mut().poll(context);
        if let Some(limits) = limits {
            limits.pause(monotonic());
        }
        local.get_or_insert_with(|| monotonic().saturating_duration_since(began));
        polled
    })
    .await;
    let local = local.unwrap_or_default();
    let now = monotonic();
    core.counters.answered(key, version, now, local, now.saturating_duration_since(began));
    answered
}
