//! Advances the log start of the metadata partitions that this broker leads, as [`trim`] allows.
//!
//! A pass removes only what the pass before it also found removable. The replicas of the tiered
//! partitions were in their ISR both times, so they have learned the log start that the removed
//! records could have told them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kelda_config::topic::is_retention_paused;
use kelda_tiered::record::TOPIC;
use kelda_tiered::{Record, TopicIdPartition};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::Shard;
use super::trim::{self, Batch, LogStarts};
use crate::core::Core;
use crate::partition::Partition;
use crate::partition::each_partition::on_partition;
use crate::partition_client::{self, Fetched, OnLeader, Position, TailEvent, TopicTail};
use crate::remote_log::{RemoteStorage, lock, may_expire};
use crate::runtime::clock::monotonic;

/// The task intervals between two passes: ten minutes by default. A simulation lasts seconds.
const PASS_INTERVALS: u32 = if cfg!(test) { 2 } else { 20 };
/// The newest records stay, so that a reader or a snapshot seldom falls below the log start.
const KEPT_RECORDS: i64 = if cfg!(test) { 8 } else { 1_000 };
/// The fetches of one pass over a partition, and the records that one of them holds in memory.
const STEPS_MAX: usize = 16;
const STEP_RECORDS_MAX: usize = 32_768;

/// One broker's leadership of a metadata partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Leadership {
    topic_id: TopicId,
    index: PartitionIndex,
    epoch: LeaderEpoch,
}

#[derive(Debug, Default)]
pub(in crate::remote_log) struct Trimmer {
    next_pass: Option<Instant>,
    /// The offsets below which the last pass found every record removable.
    candidates: BTreeMap<Leadership, Offset>,
}

impl Trimmer {
    /// Makes a pass if one is due.
    pub(in crate::remote_log) async fn run(&mut self, core: &Rc<Core>, storage: &RemoteStorage) {
        let interval = storage.config().task_interval.min(Duration::from_secs(3_600));
        let next_pass = || monotonic() + interval * PASS_INTERVALS;
        if monotonic() < *self.next_pass.get_or_insert_with(next_pass) {
            return;
        }
        let earlier = std::mem::take(&mut self.candidates);
        for leadership in leaderships(core) {
            if !may_expire(core) {
                break;
            }
            let shard = storage.metadata.shard(leadership.topic_id, leadership.index);
            let pass = async {
                let Some(end) = removable_end(core, &shard).await? else { return Ok(()) };
                self.candidates.insert(leadership, end);
                let Some(confirmed) = earlier.get(&leadership) else { return Ok(()) };
                let argument = (leadership, end.min(*confirmed));
                on_partition(core, TOPIC, leadership.index, argument, advance).await
            };
            if let Err(error) = Box::pin(pass).await {
                let error = error.name();
                tracing::debug!(partition = %leadership.index, error, "failed to trim {TOPIC}");
            }
        }
        self.next_pass = Some(next_pass());
    }
}

fn leaderships(core: &Core) -> Vec<Leadership> {
    let image = core.image();
    let Some(topic) = image.topics().by_name(TOPIC) else { return Vec::new() };
    let led = topic.partitions().filter(|(_, it)| it.leader == Some(core.shared.node_id()));
    led.map(|(index, it)| Leadership { topic_id: topic.id(), index, epoch: it.leader_epoch })
        .collect()
}

/// The offset below which every record may be removed; `None` if no record may.
async fn removable_end(core: &Rc<Core>, shard: &Arc<Shard>) -> Result<Option<Offset>, ErrorCode> {
    let (start, high_watermark) = on_partition(core, TOPIC, shard.index, (), bounds).await?;
    let limit = Offset(high_watermark.0.saturating_sub(KEPT_RECORDS));
    if limit <= start {
        return Ok(None);
    }
    shard.sync(core).await.map_err(|error| error.code())?;
    let (mut end, mut starts) = (start, LogStarts::new());
    for _ in 0..STEPS_MAX {
        let batches = read(core, shard.index, end).await?;
        let deleted = {
            // The catalogs are complete, and match the position, only between two reads.
            let reader = shard.reader.lock().await;
            let tail = reader.tail.as_ref().filter(|_| shard.is_loaded.load(Ordering::SeqCst));
            let applied = tail.map_or(start, |tail| tail.position.offset);
            trim::deleted(&batches, limit.min(applied), &lock(&shard.catalogs))
        };
        for (name, _) in deleted.iter().flat_map(Batch::segments) {
            if !starts.contains_key(name) {
                // This record stays, so the later partitions do not matter.
                let Some(start) = log_start(core, name).await else { break };
                starts.insert(name.clone(), start);
            }
        }
        let removable = trim::expired(deleted, &starts);
        end = removable.last().map_or(end, |batch| batch.end);
        if removable.is_empty() || removable.len() < batches.len() {
            break;
        }
    }
    Ok((end > start).then_some(end))
}

/// The batches of one fetch, without gaps.
async fn read(
    core: &Rc<Core>,
    index: PartitionIndex,
    offset: Offset,
) -> Result<Vec<Batch>, ErrorCode> {
    let fetch = |position| async move {
        match partition_client::fetch(core, (TOPIC, index), position).await? {
            // The tail reads up to this offset.
            Fetched::Records { records, .. } => {
                Ok(Fetched::Records { records, high_watermark: offset })
            }
            _ => Err(ErrorCode::OffsetOutOfRange),
        }
    };
    let (mut batches, mut room) = (Vec::new(), STEP_RECORDS_MAX);
    let mut tail = TopicTail { position: Position { offset, epoch: None } };
    tail.read_to_end(fetch, |event| {
        if let TailEvent::Records(records, end) = event {
            let values = records.take(room).map(|it| it.value.unwrap_or_default());
            let records = Vec::from_iter(values.map(|value| Record::decode(&value).ok()));
            room -= records.len();
            // A batch that has used up the room may be incomplete.
            batches.extend((room > 0).then_some(Batch { records, end }));
        }
    })
    .await?;
    Ok(batches)
}

/// The log start of a tiered partition, unless a replica is outside the ISR and may not know it.
async fn log_start(core: &Rc<Core>, name: &TopicIdPartition) -> Option<Offset> {
    let image = core.image();
    let Some(topic) = image.topics().by_id(name.topic_id) else { return Some(Offset(i64::MAX)) };
    topic.partition(name.partition).filter(|it| it.isr.len() == it.replicas.len())?;
    let start = partition_client::log_start(core, (topic.name(), name.partition)).await.ok();
    // The request names the topic, which may have been created again meanwhile.
    start.filter(|_| core.image().topics().by_id(name.topic_id).is_some())
}

/// The log start and the high watermark.
fn bounds(_: Rc<Core>, partition: Rc<Partition>, (): ()) -> OnLeader<(Offset, Offset)> {
    Box::pin(async move {
        let replica = partition.replica.borrow();
        Ok((replica.log().log_start_offset(), replica.log().high_watermark()))
    })
}

fn advance(
    core: Rc<Core>,
    partition: Rc<Partition>,
    (leadership, offset): (Leadership, Offset),
) -> OnLeader<()> {
    Box::pin(async move {
        let mut replica = partition.replica.borrow_mut();
        let is_same =
            (partition.topic.id, replica.leader_epoch()) == (leadership.topic_id, leadership.epoch);
        if !is_same || !replica.leads() || replica.is_offline() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let (index, from) = (leadership.index, replica.log().log_start_offset());
        if is_retention_paused(core.config(), core.image().configs()) {
            tracing::info!(partition = %index, "did not trim {TOPIC}: retention is paused");
        } else if replica.log_mut().advance_log_start(offset) > from {
            tracing::info!(partition = %index, %from, to = %offset, "trimmed {TOPIC}");
            replica.announce();
            core.partitions.mark_dirty(&core, &partition);
        }
        Ok(())
    })
}
