//! ListOffsets (2), v0 to v11. KIP-79, KIP-734 (max timestamp), KIP-405 (tiers), KIP-320 (epochs), KIP-207 (after a crash).

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, TopicName};
use protocol_compat::ErrorCode;
use protocol_compat::codec::{OffsetsBefore, OffsetsBeforeResponse};
use protocol_compat::ids::{LeaderEpoch, PartitionIndex, Timestamp};
use protocol_compat::mentions::{distinct, repeated};
use storage::log::Beginning;

use crate::core::Core;
use crate::fetch::offsets::{
    Asked, Bound, EARLIEST_PENDING_UPLOAD, LATEST_TIERED, MAX_TIMESTAMP, find_boxed,
};
use crate::fetch::remote_offsets;
use crate::net::context::Context;
use crate::net::peer::requests::{EARLIEST, EARLIEST_LOCAL, LATEST};
use crate::partition::Partition;
use crate::partition::each_partition::{map_partitions, on_replica_in};
use crate::runtime::clock::monotonic;

/// The replica id of consumers. The isolation level applies only to them.
const CONSUMER: i32 = -1;
/// The replica id of tools that compare replicas. A follower answers them from its own log.
const DEBUGGING: i32 = -2;

/// Whether a version knows a special timestamp; all versions know times.
fn is_known(timestamp: i64, version: i16) -> bool {
    let since = match timestamp {
        0.. => return true,
        LATEST | EARLIEST => 1,
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        _ => return false,
    };
    version >= since
}

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    context: &Context,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let places = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| (topic.name.clone(), partition.partition_index))
    });
    let repeated = repeated(places);
    let bound = match (request.replica_id.0, request.isolation_level) {
        (CONSUMER, 1) => Bound::LastStable,
        (CONSUMER, _) => Bound::HighWatermark,
        _ => Bound::LogEnd,
    };
    let from_any = request.replica_id.0 == DEBUGGING;
    let tags = remote_offsets::response_tags(core, &request).await;
    let own_timeout = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    let remote_deadline = core.shared.remote_storage.as_ref().map(|storage| {
        monotonic()
            + own_timeout
                .map_or_else(|| storage.config().list_offsets_timeout, Duration::from_millis)
    });
    let find = async |name: &TopicName, partition: ListOffsetsPartition| {
        let epoch = partition.current_leader_epoch;
        let asked = Asked {
            timestamp: partition.timestamp,
            epoch: (context.version >= 4 && epoch != -1).then_some(LeaderEpoch(epoch)),
            bound,
            remote_deadline,
        };
        let index = PartitionIndex(partition.partition_index);
        let found = if !repeated.is_empty() && repeated.contains(&(name.clone(), index.0)) {
            Err(ErrorCode::InvalidRequest)
        } else if !is_known(asked.timestamp, context.version) {
            Err(ErrorCode::UnsupportedVersion)
        } else {
            let place = (index, asked.epoch);
            on_replica_in(core, name, place, from_any, asked, find_boxed).await
        };
        let answer = ListOffsetsPartitionResponse::default().with_partition_index(index.0);
        match found {
            Ok(found) => answer
                .with_timestamp(found.timestamp)
                .with_offset(found.offset)
                .with_leader_epoch(if context.version >= 4 { found.epoch } else { -1 }),
            Err(code) => answer
                .with_error_code(code as i16)
                .with_timestamp(-1)
                .with_offset(-1)
                .with_leader_epoch(-1),
        }
    };
    let topics = request
        .topics
        .into_iter()
        .map(|it| (it.name, distinct(it.partitions, |it| it.partition_index)));
    let topics = map_partitions(topics, find).await.into_iter().map(|(name, partitions)| {
        ListOffsetsTopicResponse::default().with_name(name).with_partitions(partitions)
    });
    ListOffsetsResponse::default().with_topics(topics.collect()).with_unknown_tagged_fields(tags)
}

/// What version 0 asks of a partition.
#[derive(Clone, Copy, Debug)]
struct AskedBefore {
    timestamp: i64,
    count: usize,
    is_debugging: bool,
}

/// Answers version 0, which knows no timestamps of records: it gives up to `wanted` offsets of each partition at which segments
/// begin that were last written by a time, the newest first.
pub(crate) async fn handle_before(
    core: &Rc<Core>,
    request: ListOffsetsRequest,
    wanted: &[i32],
) -> OffsetsBeforeResponse {
    let mut wanted = wanted.iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let count = wanted.next().copied().unwrap_or(1);
            let timestamp = partition.timestamp;
            let is_debugging = request.replica_id.0 == DEBUGGING;
            let asked =
                AskedBefore { timestamp, count: usize::try_from(count).unwrap_or(0), is_debugging };
            let index = PartitionIndex(partition.partition_index);
            let found = if timestamp < EARLIEST {
                Err(ErrorCode::UnsupportedVersion)
            } else if request.replica_id.0 >= 0 {
                Err(ErrorCode::NotLeaderOrFollower)
            } else {
                on_replica_in(core, &topic.name, (index, None), is_debugging, asked, find_before)
                    .await
            };
            let (code, offsets) = match found {
                Ok(offsets) => (ErrorCode::None, offsets),
                Err(code) => (code, Vec::new()),
            };
            partitions.push(OffsetsBefore { partition: index.0, error_code: code as i16, offsets });
        }
        topics.push((topic.name, partitions));
    }
    OffsetsBeforeResponse { topics }
}

fn find_before(
    core: Rc<Core>,
    partition: Rc<Partition>,
    asked: AskedBefore,
) -> Pin<Box<dyn Future<Output = Result<Vec<i64>, ErrorCode>>>> {
    Box::pin(async move {
        let is_outdated = asked.timestamp != EARLIEST
            && !asked.is_debugging
            && partition.is_high_watermark_outdated().await?;
        let (mut list, end) = {
            let replica = partition.replica.borrow();
            let log = replica.log();
            (
                log.beginnings(),
                if asked.is_debugging { log.written() } else { log.high_watermark() },
            )
        };
        let now = core.wall_clock();
        let list = match asked.timestamp {
            LATEST => list,
            EARLIEST => list.split_off(list.len() - 1),
            time => core
                .shared
                .pool
                .call_long(move || {
                    // A segment that is gone is no place to begin.
                    let is_later =
                        |at: &Beginning| !at.is_written_by(Timestamp(time), now).unwrap_or(false);
                    let later = list.iter().take_while(|at| is_later(at)).count();
                    list.split_off(later)
                })
                .await
                .map_err(|_| ErrorCode::NotLeaderOrFollower)?,
        };
        if is_outdated && list.first().is_some_and(|newest| newest.offset > end) {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        let mut offsets: Vec<i64> =
            list.iter().take(asked.count).map(|at| at.offset.min(end).0).collect();
        offsets.dedup();
        Ok(offsets)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_timestamps_are_known_since_their_versions() {
        assert!(is_known(0, 1) && is_known(LATEST, 1) && is_known(EARLIEST, 1));
        assert!(!is_known(MAX_TIMESTAMP, 6) && is_known(MAX_TIMESTAMP, 7));
        assert!(!is_known(LATEST_TIERED, 8) && is_known(LATEST_TIERED, 9));
        assert!(!is_known(EARLIEST_PENDING_UPLOAD, 10) && !is_known(-7, 11));
    }
}
