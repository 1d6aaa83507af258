//! Looks up end offsets and record timestamps of partitions that any broker may lead.
//!
//! Kafka's protocol returns the timestamp at an offset only by fetching the whole batch. Kelda
//! brokers therefore add a tagged field to ListOffsets, which other brokers ignore: each partition
//! of the request lists offsets, and the response lists one timestamp for each, in the same order.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, TopicName};
use kelda_client::client::text;
use kelda_coordinator::group::expiry::Ranges;
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader, TimestampType};
use protocol_compat::ids::{BrokerId, Offset, PartitionIndex, TopicId};
use protocol_compat::private_tags;
use storage::log::LogSlice;

use super::offsets::{Asked, Bound, find_boxed};
use crate::core::Core;
use crate::net::nodes;
use crate::net::peer::requests::{CONSUMER, EARLIEST, LATEST};
use crate::partition::each_partition::on_partition;
use crate::partition::read_error::report_io;
use crate::partition::{Partition, reader};
use crate::remote_log::read::offsets::RemoteOffsets;
use crate::runtime::concurrent;

/// A topic, a partition and an offset.
pub(crate) type Position = (Arc<str>, PartitionIndex, Offset);

/// The most positions that one request may look up.
pub(crate) const POSITIONS_MAX: usize = 4096;
const TIMESTAMPS_TAG: i32 = private_tags::TIMESTAMPS.number;
/// Positions looked up before other tasks of the core run.
const POSITIONS_A_STEP: usize = 32;
/// How long [`find_ranges`] waits for a leader.
const RANGES_TIMEOUT: Duration = Duration::from_secs(2);

/// Fills in the range of each partition whose leader reports it in time.
pub(crate) async fn find_ranges(core: &Rc<Core>, ranges: &mut Ranges) {
    let image = core.image();
    let mut by_leader: BTreeMap<_, Vec<Position>> = BTreeMap::new();
    for (topic, index) in ranges.keys() {
        if let Ok((leader, _)) = nodes::leader_of(image.topics().by_name(topic), *index) {
            by_leader.entry(leader).or_default().push((Arc::clone(topic), *index, Offset(0)));
        }
    }
    let ask = async |(leader, positions): (BrokerId, Vec<Position>)| {
        // Both offsets only rise, so in this order no record that is still there is missed.
        let both = async {
            let starts = offsets(core, leader, &positions, EARLIEST).await;
            (starts, offsets(core, leader, &positions, LATEST).await)
        };
        tokio::time::timeout(RANGES_TIMEOUT, both).await.unwrap_or_default()
    };
    for (starts, ends) in concurrent::map(by_leader, ask).await {
        let starts = BTreeMap::from_iter(starts.into_iter().map(|it| ((it.0, it.1), it.2)));
        for (topic, index, end) in ends {
            let key = (topic, index);
            if let Some((start, range)) = starts.get(&key).zip(ranges.get_mut(&key)) {
                *range = Some(*start..end);
            }
        }
    }
}

/// What a consumer's ListOffsets returns for the partitions of the sorted `positions`.
pub(crate) async fn offsets(
    core: &Rc<Core>,
    leader: BrokerId,
    positions: &[Position],
    timestamp: i64,
) -> Vec<Position> {
    if leader == core.shared.node_id() {
        let bound = Bound::HighWatermark;
        let asked = Asked { timestamp, epoch: None, bound, remote_deadline: None };
        let find = async |(topic, index, _): Position| {
            let found = on_partition(core, &topic, index, asked, find_boxed).await.ok()?;
            Some((topic, index, Offset(found.offset)))
        };
        return concurrent::map(positions.to_vec(), find).await.into_iter().flatten().collect();
    }
    let mut found = Vec::new();
    for topic in list_offsets(core, leader, positions, timestamp, false).await.topics {
        let name: Arc<str> = topic.name.as_str().into();
        for it in topic.partitions.iter().filter(|it| it.error_code == 0 && it.offset >= 0) {
            found.push((Arc::clone(&name), PartitionIndex(it.partition_index), Offset(it.offset)));
        }
    }
    found
}

/// The high watermark of one partition, from its leader.
pub(crate) async fn high_watermark(
    core: &Rc<Core>,
    topic: TopicId,
    index: PartitionIndex,
) -> Option<i64> {
    let image = core.image();
    let topic = image.topics().by_id(topic)?;
    let position = (Arc::clone(topic.name()), index, Offset(0));
    Some(offsets(core, topic.partition(index)?.leader?, &[position], LATEST).await.first()?.2.0)
}

/// The timestamps of the batches at the sorted `positions`, from a local replica or the leader.
pub(crate) async fn timestamps(
    core: &Rc<Core>,
    leader: BrokerId,
    positions: &[Position],
) -> Vec<(Position, i64)> {
    let local = positions.iter().cloned().zip(local_timestamps(core, positions.into()).await);
    let (mut found, missing): (Vec<_>, Vec<_>) = local.partition(|(_, time)| *time >= 0);
    if !missing.is_empty() && leader != core.shared.node_id() {
        let missing: Vec<_> = missing.into_iter().map(|(position, _)| position).collect();
        let response = list_offsets(core, leader, &missing, LATEST, true).await;
        let remote = missing.into_iter().zip(read_tag(&response.unknown_tagged_fields));
        found.extend(remote.filter(|(_, time)| *time >= 0));
    }
    found
}

/// The tagged fields of the response to `request`: none, unless [`timestamps`] sent it.
pub(crate) async fn response_tags(
    core: &Rc<Core>,
    request: &ListOffsetsRequest,
) -> BTreeMap<i32, Bytes> {
    let positions = request.topics.iter().flat_map(|topic| {
        let name: Arc<str> = topic.name.as_str().into();
        let offsets = topic.partitions.iter().flat_map(|it| {
            read_tag(&it.unknown_tagged_fields).map(|offset| (it.partition_index, Offset(offset)))
        });
        offsets.map(move |(index, offset)| (Arc::clone(&name), PartitionIndex(index), offset))
    });
    let positions: Arc<[Position]> = positions.take(POSITIONS_MAX).collect();
    if positions.is_empty() {
        return BTreeMap::new();
    }
    write_tag(local_timestamps(core, positions).await)
}

fn read_tag(tags: &BTreeMap<i32, Bytes>) -> impl Iterator<Item = i64> {
    let numbers = tags.get(&TIMESTAMPS_TAG).into_iter().flat_map(|bytes| bytes.as_chunks().0);
    numbers.copied().map(i64::from_be_bytes)
}

fn write_tag(numbers: impl IntoIterator<Item = i64>) -> BTreeMap<i32, Bytes> {
    BTreeMap::from([(TIMESTAMPS_TAG, numbers.into_iter().flat_map(i64::to_be_bytes).collect())])
}

/// The response is empty if the request fails.
async fn list_offsets(
    core: &Rc<Core>,
    leader: BrokerId,
    positions: &[Position],
    timestamp: i64,
    with_timestamps: bool,
) -> ListOffsetsResponse {
    let topics = positions.chunk_by(|a, b| a.0 == b.0).map(|topic| {
        let partitions = topic.chunk_by(|a, b| a.1 == b.1).map(|partition| {
            let tags = with_timestamps.then(|| write_tag(partition.iter().map(|it| it.2.0)));
            ListOffsetsPartition::default()
                .with_partition_index(partition[0].1.0)
                .with_timestamp(timestamp)
                .with_unknown_tagged_fields(tags.unwrap_or_default())
        });
        ListOffsetsTopic::default()
            .with_name(TopicName(text(&topic[0].0)))
            .with_partitions(partitions.collect())
    });
    nodes::peer(core, leader).list_offsets(CONSUMER, topics.collect()).await.unwrap_or_default()
}

/// One timestamp for each position; -1 if this broker has no committed batch there.
async fn local_timestamps(core: &Rc<Core>, positions: Arc<[Position]>) -> Vec<i64> {
    let mut times = vec![-1; positions.len()];
    for owner in core.shared.placement.cores() {
        let positions = Arc::clone(&positions);
        let found = core.on_core_async(owner, |core| owned_timestamps(core, positions)).await;
        for (index, time) in found.unwrap_or_default() {
            times[index] = time;
        }
    }
    times
}

/// The timestamps at the positions that this core owns, by index into `positions`.
async fn owned_timestamps(core: Rc<Core>, positions: Arc<[Position]>) -> Vec<(usize, i64)> {
    let (mut slices, mut sources, mut times) = (Vec::new(), Vec::new(), Vec::new());
    for (index, (topic, partition, offset)) in positions.iter().enumerate() {
        if index % POSITIONS_A_STEP == POSITIONS_A_STEP - 1 {
            tokio::task::yield_now().await;
        }
        let Some(topic) = core.partitions.topic_by_name(topic) else { continue };
        let place = topic.place(*partition);
        let Some(partition) = place.here() else { continue };
        if let Some(time) = tiered_timestamp(&core, partition, *offset) {
            times.push((index, time));
            continue;
        }
        if let Some(header) = header_slice(&core, partition, *offset).await {
            slices.push(header);
            sources.push((index, Rc::downgrade(partition)));
        }
    }
    let read =
        core.shared.pool.call_long(move || Vec::from_iter(slices.iter().map(reader::bytes_of)));
    for ((index, partition), header) in sources.into_iter().zip(read.await.unwrap_or_default()) {
        match (header, partition.upgrade()) {
            (Ok(header), _) => times.extend(time_of(&header).map(|time| (index, time))),
            (Err(cause), Some(partition)) => drop(report_io(&core, &partition, cause)),
            (Err(_), None) => {}
        }
    }
    times
}

/// For an offset that is only in remote storage, the largest timestamp of its segment. A scrape must
/// not wait for the object store.
fn tiered_timestamp(core: &Rc<Core>, partition: &Rc<Partition>, offset: Offset) -> Option<i64> {
    let replica = partition.replica.borrow();
    let offset = offset.max(replica.log().log_start_offset());
    if offset >= replica.log().local_log_start_offset() {
        return None;
    }
    RemoteOffsets::of(core, partition, None)?.segment_timestamp(offset)
}

/// Where the header of the batch at `offset` is.
async fn header_slice(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    offset: Offset,
) -> Option<LogSlice> {
    let first_batch = |partition: &Partition| {
        let mut replica = partition.replica.borrow_mut();
        let log = replica.log_mut();
        // Records that retention has deleted were at least as old as the first one that is left.
        log.read(offset.max(log.log_start_offset()), 1, log.high_watermark(), true)
    };
    let slice = reader::read(core, &Rc::downgrade(partition), None, first_batch).await.ok()?;
    let len = u32::try_from(BATCH_OVERHEAD_BYTES).ok()?;
    (slice.len >= len).then_some(LogSlice { len, ..slice })
}

/// The time of the first record of a batch.
fn time_of(header: &[u8]) -> Option<i64> {
    let header = BatchHeader::parse(header).ok()?;
    // Where the broker stamped the records, or compaction took the place of the first time for a note of its own.
    let is_elsewhere = header.attributes.timestamp_type() == TimestampType::LogAppendTime
        || header.attributes.has_delete_horizon();
    let time = if is_elsewhere { header.max_timestamp } else { header.base_timestamp };
    Some(time.0)
}
