//! How old the records are that groups have not read: the time in the batch at the committed offset.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use protocol_compat::batch::{BatchHeader, TimestampType};
use protocol_compat::ids::{Offset, PartitionIndex, Timestamp};
use storage::log::{LogSlice, ReadError};
use tokio::sync::oneshot;

use super::exporter::Lags;
use crate::core::Core;
use crate::core::shared::Shared;
use crate::partition::{Partition, Place};

/// Where something is: topic, partition, offset.
type Position = (Arc<str>, PartitionIndex, Offset);

/// Positions looked up before other tasks of the core run.
const POSITIONS_A_STEP: usize = 32;
/// Bytes of a batch's header.
const HEADER_BYTES: usize = 61;

/// Fills in the ages of what was not read. Reads one header for each partition of a group that is behind.
pub async fn fill_ages(shared: &Arc<Shared>, lags: &mut Lags, now: Timestamp) {
    let behind: BTreeSet<Position> = lags
        .0
        .iter()
        .flat_map(|group| &group.partitions)
        .filter(|lag| lag.records.is_some_and(|records| records > 0))
        .map(|lag| (Arc::clone(&lag.topic), lag.partition, Offset(lag.committed)))
        .collect();
    if behind.is_empty() {
        return;
    }
    let behind: Arc<[Position]> = behind.into_iter().collect();
    let mut times = HashMap::new();
    for core in shared.placement.cores() {
        let (sender, receiver) = oneshot::channel();
        let behind = Arc::clone(&behind);
        shared.mailbox(core).answer(move |core| {
            let core = Rc::clone(core);
            tokio::task::spawn_local(async move { sender.send(slices(&core, &behind).await) });
        });
        let Ok(slices) = receiver.await else { continue };
        let read = shared.pool.call_long(move || slices.into_iter().filter_map(time_of).collect());
        let found: Vec<(Position, Timestamp)> = read.await.unwrap_or_default();
        times.extend(found);
    }
    for lag in lags.0.iter_mut().flat_map(|group| &mut group.partitions) {
        let position = (Arc::clone(&lag.topic), lag.partition, Offset(lag.committed));
        if let Some(time) = times.get(&position) {
            lag.seconds = Some((now.0 - time.0).max(0) as f64 / 1e3);
        }
    }
}

/// The slices that begin with these positions, of those that this core owns.
async fn slices(core: &Rc<Core>, positions: &[Position]) -> Vec<(Position, LogSlice)> {
    let mut slices = Vec::new();
    for (at, position) in positions.iter().enumerate() {
        if at % POSITIONS_A_STEP == POSITIONS_A_STEP - 1 {
            tokio::task::yield_now().await;
        }
        let (topic, index, offset) = position;
        let Some(topic) = core.partitions.topic_by_name(topic) else { continue };
        let Place::Online(partition) = topic.place(*index) else { continue };
        if let Some(slice) = slice(core, &partition, *offset).await {
            slices.push((position.clone(), slice));
        }
    }
    slices
}

async fn slice(core: &Core, partition: &Partition, offset: Offset) -> Option<LogSlice> {
    loop {
        let read = {
            let mut replica = partition.replica.borrow_mut();
            let log = replica.log_mut();
            // What retention took away before it was read is as old as what is left, at least.
            let offset = offset.max(log.log_start_offset());
            let end = log.high_watermark();
            log.read(offset, 1, end, true)
        };
        match read {
            Ok(slice) => return (slice.len as usize >= HEADER_BYTES).then_some(slice),
            Err(ReadError::Cold(cold)) => {
                core.shared.pool.call_long(move || cold.warm()).await.ok()?.ok()?;
            }
            Err(_) => return None,
        }
    }
}

/// The time of the first record in the batch at the front of a slice. Blocks.
fn time_of((position, slice): (Position, LogSlice)) -> Option<(Position, Timestamp)> {
    let mut bytes = [0; HEADER_BYTES];
    let read = slice.file.read_at(&mut bytes, slice.pos).ok()?;
    let header = BatchHeader::parse(bytes.get(..read)?).ok()?;
    // Where the broker stamped the records, or compaction took the place of the first time for a note of its own.
    let is_elsewhere = header.attributes.timestamp_type() == TimestampType::LogAppendTime
        || header.attributes.has_delete_horizon();
    let time = if is_elsewhere { header.max_timestamp } else { header.base_timestamp };
    Some((position, time)).filter(|(_, time)| time.0 >= 0)
}
