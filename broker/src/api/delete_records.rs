//! DeleteRecords (21), v0 to v2. KIP-107: moves the start of a log. The response waits for the ISR
//! and for every other live replica, so that neither the next leader nor a follower serves the
//! deleted records.

use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, Offset, PartitionIndex};
use protocol_compat::system_topics;
use tokio::time::sleep;

use super::metadata::is_offline;
use crate::coordination::cuts;
use crate::core::Core;
use crate::net::context::Context;
use crate::partition::Partition;
use crate::partition::each_partition::{map_partitions, on_partition};
use crate::runtime::clock::monotonic;

/// Between two looks at the followers.
const PAUSE: Duration = Duration::from_millis(2);
/// How long a full disk may take to make room for the new log start offset.
const SPACE_TIMEOUT: Duration = Duration::from_secs(5);
/// The offset that stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    context: &Context,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let patience = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let deadline = monotonic() + patience;
    let topics = request.topics.into_iter().map(|topic| {
        // The last offset counts if a partition is listed twice.
        let offsets: IndexMap<_, _> = topic
            .partitions
            .iter()
            .map(|it| (PartitionIndex(it.partition_index), it.offset))
            .collect();
        (topic.name, Vec::from_iter(offsets))
    });
    let copy_deadline = cuts::deadline(request.timeout_ms);
    // All logs start their change before the first wait, so that the waits overlap.
    let started = map_partitions(topics, async |name, (index, offset)| {
        let rules = system_topics::rules(name);
        let is_enabled = || core.config().runs_owner_of(rules);
        if !rules.delete_records.permits(Some(&*context.client_id), is_enabled) {
            return (index, Err(ErrorCode::InvalidTopicException));
        }
        (index, on_partition(core, name, index, (offset, copy_deadline), advance).await)
    });
    let topics = map_partitions(started.await, async |name, (index, start)| {
        let start = match start {
            Ok(start) => on_partition(core, name, index, (start, deadline), replicated).await,
            Err(code) => Err(code),
        };
        let result = DeleteRecordsPartitionResult::default().with_partition_index(index.0);
        match start {
            Ok(start) => result.with_low_watermark(start.0),
            Err(code) => result.with_error_code(code as i16).with_low_watermark(-1),
        }
    });
    let topics = topics.await.into_iter().map(|(name, partitions)| {
        DeleteRecordsTopicResult::default().with_name(name).with_partitions(partitions)
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

type LogStart = Pin<Box<dyn Future<Output = Result<Offset, ErrorCode>>>>;

/// Moves the leader's log start offset.
fn advance(
    core: Rc<Core>,
    partition: Rc<Partition>,
    (offset, copy_deadline): (i64, Instant),
) -> LogStart {
    Box::pin(async move {
        let policy = partition.topic.config().log.cleanup_policy;
        let is_copy = partition.topic.mirrored().is_some_and(|it| it.phase.is_read_only());
        if policy.compact && !policy.delete || is_copy {
            return Err(ErrorCode::PolicyViolation);
        }
        cuts::await_copy(&core, &partition, copy_deadline).await;
        let is_outdated = partition.is_high_watermark_outdated().await?;
        let kept_from = crate::partition::mirrored::kept_for_return(&core, &partition);
        let start = {
            let mut replica = partition.replica.borrow_mut();
            let log = replica.log_mut();
            if is_outdated && (offset == HIGH_WATERMARK || offset > log.high_watermark().0) {
                return Err(ErrorCode::OffsetNotAvailable);
            }
            let offset = if offset == HIGH_WATERMARK { log.high_watermark().0 } else { offset };
            if offset < 0 || offset > log.high_watermark().0 {
                return Err(ErrorCode::OffsetOutOfRange);
            }
            if kept_from.is_some_and(|from| offset > from.0) {
                return Err(ErrorCode::PolicyViolation);
            }
            let start = log.advance_log_start(Offset(offset));
            replica.announce();
            start
        };
        core.partitions.mark_dirty(&core, &partition);
        crate::remote_log::backup::expedite(&core.shared);
        Ok(start)
    })
}

/// Whether a replica's broker is unfenced, and its log directory online.
fn is_live(core: &Core, partition: &Partition, id: BrokerId) -> bool {
    let image = core.image();
    let state = image.topics().partition(partition.topic.id, partition.index);
    state.is_some_and(|state| !is_offline(&image, state, id))
}

/// Waits until the log start offset is durable on the ISR and on the other live replicas.
fn replicated(
    core: Rc<Core>,
    partition: Rc<Partition>,
    (start, deadline): (Offset, Instant),
) -> LogStart {
    Box::pin(async move {
        let space_deadline = deadline.min(monotonic() + SPACE_TIMEOUT);
        loop {
            let (own, is_replicated) = {
                let replica = partition.replica.borrow();
                if replica.is_offline() {
                    // Who closes it waits for this.
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                let isr = replica.isr().ok_or(ErrorCode::NotLeaderOrFollower)?;
                let lowest = isr.lowest_start(|id| is_live(&core, &partition, id));
                // Below the minimum ISR, an eligible replica outside it may become the next leader.
                let is_replicated =
                    replica.has_min_isr() && lowest.is_none_or(|lowest| lowest >= start);
                if replica.log().log_start_offset() < start {
                    // The topic was recreated or the log was truncated in the meantime.
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                let own = replica.log().durable_log_start();
                if own < start
                    && replica.log().is_log_start_deferred()
                    && monotonic() >= space_deadline
                {
                    return Err(ErrorCode::KafkaStorageError);
                }
                (own, is_replicated)
            };
            if is_replicated && own >= start {
                return Ok(start);
            }
            // As in Kafka, the timeout limits only the wait for followers.
            if !is_replicated && monotonic() >= deadline {
                return Err(ErrorCode::RequestTimedOut);
            }
            sleep(PAUSE).await;
        }
    })
}
