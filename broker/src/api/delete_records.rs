//! DeleteRecords (21), v0 to v2. KIP-107: moves the start of a log, and is answered once all replicas in sync have made theirs durable: whoever leads
//! next has nothing of what was deleted.

use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use kelda_coordinator::topics::is_internal;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{Offset, PartitionIndex};
use tokio::time::sleep;

use crate::core::Core;
use crate::net::context::Context;
use crate::partition::Partition;
use crate::partition::each_partition::on_partition;
use crate::runtime::clock::monotonic;

/// Between two looks at the followers.
const PAUSE: Duration = Duration::from_millis(2);
/// The offset that stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Answers a request.
pub async fn handle(
    core: &Rc<Core>,
    context: &Context,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let patience = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let deadline = monotonic() + patience;
    // All logs start their change before the first wait, so that the waits overlap.
    let mut started = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let refused = is_internal(&topic.name) && &*context.client_id != "__admin_client"
            || topic.name.as_str() == kelda_schema::TOPIC && core.shared.schemas.is_some();
        // Of a partition that is named twice the last word counts.
        let asked: IndexMap<i32, i64> =
            topic.partitions.iter().map(|asked| (asked.partition_index, asked.offset)).collect();
        let mut starts = Vec::with_capacity(asked.len());
        for (index, offset) in asked {
            let index = PartitionIndex(index);
            let start = if refused {
                Err(ErrorCode::InvalidTopicException)
            } else {
                on_partition(core, &topic.name, index, offset, advance).await
            };
            starts.push((index, start));
        }
        started.push((topic.name, starts));
    }
    let mut topics = Vec::with_capacity(started.len());
    for (name, starts) in started {
        let mut partitions = Vec::with_capacity(starts.len());
        for (index, start) in starts {
            let start = match start {
                Ok(start) => on_partition(core, &name, index, (start, deadline), replicated).await,
                Err(code) => Err(code),
            };
            let answer = DeleteRecordsPartitionResult::default().with_partition_index(index.0);
            partitions.push(match start {
                Ok(start) => answer.with_low_watermark(start.0),
                Err(code) => answer.with_error_code(code as i16).with_low_watermark(-1),
            });
        }
        topics
            .push(DeleteRecordsTopicResult::default().with_name(name).with_partitions(partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

type LogStart = Pin<Box<dyn Future<Output = Result<Offset, ErrorCode>>>>;

/// Moves the leader's log start offset.
fn advance(core: Rc<Core>, partition: Rc<Partition>, offset: i64) -> LogStart {
    Box::pin(async move {
        let policy = partition.topic.config().log.cleanup_policy;
        if policy.compact && !policy.delete {
            return Err(ErrorCode::PolicyViolation);
        }
        partition.high_watermark_known().await?;
        let start = {
            let mut replica = partition.replica.borrow_mut();
            let log = replica.log_mut();
            let offset = if offset == HIGH_WATERMARK { log.high_watermark().0 } else { offset };
            if offset < 0 || offset > log.high_watermark().0 {
                return Err(ErrorCode::OffsetOutOfRange);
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

/// Waits until the log start offset is durable on the ISR.
fn replicated(
    _: Rc<Core>,
    partition: Rc<Partition>,
    (start, deadline): (Offset, Instant),
) -> LogStart {
    Box::pin(async move {
        loop {
            let (own, is_replicated) = {
                let replica = partition.replica.borrow();
                if replica.is_offline() {
                    // Who closes it waits for this.
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                let isr = replica.isr().ok_or(ErrorCode::NotLeaderOrFollower)?;
                // Below the minimum ISR, an eligible replica outside it may become the next leader.
                let is_replicated = isr.members().len() >= partition.min_isr()
                    && isr.lowest_start().is_none_or(|lowest| lowest >= start);
                if replica.log().log_start_offset() < start {
                    // The topic was recreated or the log was truncated in the meantime.
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                (replica.log().durable_log_start(), is_replicated)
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
