//! The broker as a client of a partition, whether this broker or another leads it.

mod tail;

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex};
use storage::log::Appended;

pub(crate) use self::tail::{TailEvent, TopicTail};
use crate::core::Core;
use crate::net::link::{PeerError, transfer_time};
use crate::net::nodes;
use crate::net::peer::requests::{EARLIEST, FETCH_BYTES, LATEST};
use crate::net::peer::{CONSUMER, PeerPartition, ProduceOptions, check};
use crate::partition::each_partition::{OnPartition, on_partition};
use crate::partition::{Partition, reader};

/// Below the time after which a link gives up.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);
/// The first flexible version.
const PRODUCE_VERSION: i16 = 9;

pub(crate) type OnLeader<T> = Pin<Box<dyn Future<Output = Result<T, ErrorCode>>>>;

pub(crate) enum Fetched {
    Records {
        records: Bytes,
        high_watermark: Offset,
    },
    /// Retention has deleted the records at the position.
    StartsAt(Offset),
    /// The log no longer has the records before the position.
    Truncated,
}

/// Where the next read continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Position {
    pub(crate) offset: Offset,
    /// The leader epoch of the last batch, by which the leader detects a truncation.
    pub(crate) epoch: Option<LeaderEpoch>,
}

pub(crate) fn leader(
    core: &Core,
    (topic, index): (&str, PartitionIndex),
) -> Result<(BrokerId, PeerPartition), ErrorCode> {
    nodes::leader_of(core.image().topics().by_name(topic), index)
}

/// Commits one batch, and returns its base offset. If this broker is the leader, `here` appends it
/// within `local_timeout`.
pub(crate) async fn append(
    core: &Rc<Core>,
    (topic, index): (&str, PartitionIndex),
    batch: Bytes,
    here: OnPartition<Bytes, Appended>,
    local_timeout: Duration,
) -> Result<Offset, ErrorCode> {
    let (leader, partition) = leader(core, (topic, index))?;
    if leader == core.shared.node_id() {
        let outcome =
            tokio::time::timeout(local_timeout, on_partition(core, topic, index, batch, here))
                .await;
        return Ok(outcome.unwrap_or(Err(ErrorCode::RequestTimedOut))?.base_offset);
    }
    let timeout = COMMIT_TIMEOUT + transfer_time(batch.len());
    let options = ProduceOptions { version: PRODUCE_VERSION, awaits_commit: true, timeout };
    let response = nodes::peer(core, leader).produce(&partition, batch, options).await?;
    check(response.error_code)?;
    Ok(Offset(response.base_offset))
}

/// Reads committed records without waiting for new ones.
pub(crate) async fn fetch(
    core: &Rc<Core>,
    partition: (&str, PartitionIndex),
    position: Position,
) -> Result<Fetched, ErrorCode> {
    fetch_with(core, partition, position, |core, partition, position| {
        Box::pin(async move {
            partition.high_watermark_known().await?;
            fetch_here(core, partition, position).await
        })
    })
    .await
}

/// As [`fetch`], even if this broker is a new leader whose high watermark may be outdated.
pub(crate) async fn fetch_unconfirmed(
    core: &Rc<Core>,
    partition: (&str, PartitionIndex),
    position: Position,
) -> Result<Fetched, ErrorCode> {
    fetch_with(core, partition, position, fetch_here).await
}

async fn fetch_with(
    core: &Rc<Core>,
    (topic, index): (&str, PartitionIndex),
    position: Position,
    here: OnPartition<Position, Fetched>,
) -> Result<Fetched, ErrorCode> {
    let (leader, partition) = leader(core, (topic, index))?;
    if leader == core.shared.node_id() {
        return on_partition(core, topic, index, position, here).await;
    }
    let peer = nodes::peer(core, leader);
    match peer.fetch(&partition, position.offset, position.epoch).await {
        Ok(fetched) if fetched.diverging_epoch.is_some() => Ok(Fetched::Truncated),
        Ok(it) => Ok(Fetched::Records { records: it.records, high_watermark: it.high_watermark }),
        Err(PeerError::Rejected(ErrorCode::OffsetOutOfRange)) => {
            let start = peer.list_offset(core.shared.node_id(), &partition, EARLIEST).await?;
            Ok(if start > position.offset { Fetched::StartsAt(start) } else { Fetched::Truncated })
        }
        Err(error) => Err(error.into()),
    }
}

fn fetch_here(core: Rc<Core>, partition: Rc<Partition>, position: Position) -> OnLeader<Fetched> {
    Box::pin(async move {
        let high_watermark = {
            let replica = partition.replica.borrow();
            let log = replica.log();
            if position.offset < log.log_start_offset() {
                return Ok(Fetched::StartsAt(log.log_start_offset()));
            }
            let has_diverged = |epoch| replica.parts_from(epoch, position.offset) != Ok(None);
            if position.offset > log.staged() || position.epoch.is_some_and(has_diverged) {
                return Ok(Fetched::Truncated);
            }
            log.high_watermark()
        };
        let weak = Rc::downgrade(&partition);
        drop(partition);
        let read = |partition: &Partition| {
            let mut replica = partition.replica.borrow_mut();
            replica.log_mut().read(
                position.offset,
                FETCH_BYTES.cast_unsigned(),
                high_watermark,
                true,
            )
        };
        let records = reader::read_bytes(&core, &weak, None, read).await?;
        Ok(Fetched::Records { records, high_watermark })
    })
}

/// The leader's log start offset.
pub(crate) async fn log_start(
    core: &Rc<Core>,
    (topic, index): (&str, PartitionIndex),
) -> Result<Offset, ErrorCode> {
    let (leader, partition) = leader(core, (topic, index))?;
    if leader != core.shared.node_id() {
        let peer = nodes::peer(core, leader);
        return Ok(peer.list_offset(core.shared.node_id(), &partition, EARLIEST).await?);
    }
    on_partition(core, topic, index, (), |_, partition, ()| {
        let start = partition.replica.borrow().log().log_start_offset();
        Box::pin(std::future::ready(Ok(start)))
    })
    .await
}

/// The high watermark of a partition that another broker leads.
pub(crate) async fn high_watermark_on(
    core: &Core,
    leader: BrokerId,
    partition: &PeerPartition,
) -> Result<Offset, ErrorCode> {
    // A follower's latest offset would be the log end offset.
    Ok(nodes::peer(core, leader).list_offset(CONSUMER, partition, LATEST).await?)
}
