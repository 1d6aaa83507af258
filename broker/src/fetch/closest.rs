//! Consumers read from the replica that is closest to them (KIP-392): the leader sends them there.
//!
//! As `RackAwareReplicaSelector` of Apache Kafka: who is in the leader's rack, or has no replica in its own, reads from the leader.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ErrorCode;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::ids::BrokerId;
use storage::log::Log;

use super::long_poll::read_enough;
use super::read::{Read, ReadRules};
use super::session::Planned;
use crate::core::Core;
use crate::net::addresses;
use crate::net::connection::Peer;
use crate::partition::each_partition::check_epoch;
use crate::partition::{Partition, Place};
use crate::runtime::stats::counters::Flow;

/// Brokers in a client's rack that it can reach; none where this one is among them.
fn near(core: &Core, peer: &Peer, rack: &str) -> Vec<BrokerId> {
    if core.config().rack.as_deref() == Some(rack) {
        return Vec::new();
    }
    let image = core.image();
    let near = image.brokers().filter(|broker| {
        let is_there = !broker.fenced && broker.rack.as_deref() == Some(rack);
        is_there && addresses::has_listener(core, broker, peer)
    });
    near.map(|broker| broker.id).collect()
}

/// The answer that sends a consumer to another replica, where one has what it wants.
fn sent_away(partition: &Partition, asked: &FetchPartition, near: &[BrokerId]) -> Option<Read> {
    check_epoch(partition, asked.current_leader_epoch).ok()?;
    let replica = partition.replica.borrow();
    if replica.is_offline() || !replica.knows_high_watermark() {
        return None;
    }
    let to = replica.isr()?.best_to_read(asked.fetch_offset, |id| near.contains(&id))?;
    Some(Read { preferred: Some(to), ..Read::nothing_of(replica.log()) })
}

/// A follower's response that makes a consumer fetch from the leader again.
///
/// Several clients keep their preferred read replica after NOT_LEADER_OR_FOLLOWER, and
/// OFFSET_OUT_OF_RANGE makes some reset their offset. All of them follow a new preferred read
/// replica. Any other consumer is here because its metadata is outdated, and must refresh it.
pub(super) fn back_to_leader(
    core: &Core,
    partition: &Partition,
    log: &Log,
    rules: ReadRules,
) -> Read {
    let image = core.image();
    let leader =
        image.topics().partition(partition.topic.id, partition.index).and_then(|it| it.leader);
    match leader.filter(|id| rules.is_rack_aware && *id != core.shared.node_id()) {
        Some(leader) => Read { preferred: Some(leader), ..Read::nothing_of(log) },
        None => Read::failed(ErrorCode::NotLeaderOrFollower),
    }
}

/// The redirect of each planned partition, or `None` if this broker serves it.
async fn redirects(core: &Rc<Core>, planned: &[Planned], near: Vec<BrokerId>) -> Vec<Option<Read>> {
    let parts = planned.iter().enumerate().filter_map(|(at, planned)| {
        let topic = core.partitions.topic(&planned.topic)?.id;
        let request = planned.partition;
        Some((core.owner_of(topic, request.partition), (at, topic, request)))
    });
    let near: Arc<[BrokerId]> = near.into();
    let found = core.on_owners(parts, move |core, (at, topic, request)| {
        let place = core.partitions.topic_by_id(topic)?.place(request.partition);
        let Place::Online(partition) = place else { return None };
        Some((at, sent_away(&partition, &request, &near)?))
    });
    let mut redirects = vec![None; planned.len()];
    for (at, read) in found.await.into_iter().flatten() {
        redirects[at] = Some(read);
    }
    redirects
}

/// Answers at once where a replica in the consumer's rack had better be read: those partitions have nothing but its id. `None` where all
/// are read here.
pub(crate) async fn send_away(
    core: &Rc<Core>,
    peer: &Peer,
    rack: &str,
    planned: &[Planned],
    rules: ReadRules,
) -> Option<Vec<Read>> {
    let near = near(core, peer, rack);
    if near.is_empty() {
        return None;
    }
    let found = redirects(core, planned, near).await;
    if found.iter().all(Option::is_none) {
        return None;
    }
    let mut others = Vec::new();
    for (planned, found) in planned.iter().zip(&found) {
        if found.is_none() {
            others.push(planned.clone());
        } else if let Some(topic) = core.partitions.topic(&planned.topic) {
            core.count(&topic, Flow::FetchRequests, 1);
        }
    }
    let until = std::future::pending();
    let mut read = read_enough(core, &others, rules, 0, Duration::ZERO, until).await.into_iter();
    let mut next = || read.next().unwrap_or_else(|| Read::failed(ErrorCode::UnknownServerError));
    Some(found.into_iter().map(|found| found.unwrap_or_else(&mut next)).collect())
}
