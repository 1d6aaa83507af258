//! What consumers from before Kafka 0.11 are answered: messages of the formats before batches, made of batches by the pool.

use std::rc::Rc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchError;
use protocol_compat::batch::message_set::{DowngradeRules, MessageSet, downgrade};
use storage::log::LogSlice;
use tokio::time::Instant;

use super::assemble::trim;
use super::long_poll::Wait;
use super::long_poll::read_enough;
use super::read::{Read, ReadRules, read};
use super::session::Planned;
use crate::core::Core;
use crate::partition::read_error::report_io_to_owner;
use crate::partition::reader::bytes_of;
use crate::runtime::stats::counters::Flow;

/// The first version of Fetch whose consumers read batches.
pub(crate) const BATCHES_SINCE: i16 = 4;
/// The first version whose consumers know timestamps: magic 1.
const TIMESTAMPS_SINCE: i16 = 2;
/// Most bytes of one answer: they are in memory until they are sent, where batches are in their files.
const ANSWER_BYTES_MAX: u32 = 4 << 20;

/// Reads records and down-converts them to messages. The wait ends once `until` has completed.
///
/// The read continues past transaction markers and compacted ranges, which an old consumer cannot
/// skip by itself.
pub(crate) async fn read_messages(
    core: &Rc<Core>,
    version: i16,
    planned: &[Planned],
    rules: ReadRules,
    Wait { min_bytes, max: wait }: Wait,
    until: impl Future<Output = ()>,
) -> Vec<Read> {
    let mut until = std::pin::pin!(futures_util::future::maybe_done(until));
    let deadline = Instant::now() + wait;
    let mut rules = ReadRules { max_bytes: rules.max_bytes.min(ANSWER_BYTES_MAX), ..rules };
    // These consumers name their partitions in the same order each time: each is to be the first at times.
    let mut planned = planned.to_vec();
    let now = usize::try_from(core.wall_clock().0).unwrap_or(0);
    let turn = now.checked_rem(planned.len()).unwrap_or(0);
    planned.rotate_left(turn);
    loop {
        let wait = deadline.saturating_duration_since(Instant::now());
        let mut reads = read_enough(core, &planned, rules, min_bytes, wait, until.as_mut()).await;
        rules.is_again = true;
        trim(&mut reads, planned.iter().map(limit), rules.max_bytes);
        // The first message has room whatever the limits.
        let mut room = (rules.max_bytes as usize).max(1);
        let mut has_skipped = false;
        for (planned, read) in planned.iter_mut().zip(&mut reads) {
            let offset = planned.partition.fetch_offset;
            convert(core, version, planned, read, rules, &mut room).await;
            has_skipped |= planned.partition.fetch_offset != offset;
        }
        let has_news = |read: &Read| read.error != ErrorCode::None || read.messages.is_some();
        // Only skipped batches justify another wait.  At the same offsets, the loop would spin.
        if !has_skipped || reads.iter().any(has_news) || Instant::now() >= deadline {
            reads.rotate_right(turn);
            return reads;
        }
    }
}

fn limit(planned: &Planned) -> u32 {
    u32::try_from(planned.partition.partition_max_bytes).unwrap_or(0)
}

/// Makes messages of a slice, or of the first one after it that has any.
async fn convert(
    core: &Rc<Core>,
    version: i16,
    planned: &mut Planned,
    result: &mut Read,
    rules: ReadRules,
    room: &mut usize,
) {
    while let Some(slice) = result.slice.take() {
        if *room == 0 {
            return;
        }
        let wanted = DowngradeRules {
            magic: u8::from(version >= TIMESTAMPS_SINCE),
            from: planned.partition.fetch_offset,
            max_bytes: (*room).min(limit(planned) as usize),
            max_decompressed_bytes: core.config().socket_request_max_bytes,
        };
        let (size, max_bytes) = (slice.len as usize, wanted.max_decompressed_bytes);
        let job = move |max_decompressed_bytes| {
            let wanted = DowngradeRules { max_decompressed_bytes, ..wanted };
            let bytes = match bytes_of(&slice) {
                Ok(bytes) => bytes,
                Err(cause) => return Ok(Err(cause)),
            };
            match messages(&slice, &bytes, &wanted) {
                // Only an outer error is retried with a higher limit.
                Err(error) if error.code != ErrorCode::UnsupportedCompressionType => Err(error),
                result => Ok(Ok(result)),
            }
        };
        let done = core.shared.memory.convert_stored(&core.shared.pool, size, max_bytes, job).await;
        let set = match done.map(|result| result.unwrap_or_else(|error| Ok(Err(error)))) {
            Ok(Ok(Ok(set))) => set,
            Ok(Err(cause)) => {
                if let Some(topic) = core.partitions.topic(&planned.topic) {
                    report_io_to_owner(core, topic.id, planned.partition.partition, cause).await;
                }
                *result = Read::failed(ErrorCode::KafkaStorageError);
                return;
            }
            Ok(Ok(Err(error))) => {
                *result = Read::failed(told(planned, &error));
                return;
            }
            Err(_) => {
                *result = Read::failed(ErrorCode::NotLeaderOrFollower);
                return;
            }
        };
        let is_first = *room >= rules.max_bytes as usize;
        if !is_first && set.bytes.len() > *room {
            // Messages can be larger than the batch that they come from.
            return;
        }
        if !set.bytes.is_empty() {
            if let Some(topic) = core.partitions.topic(&planned.topic) {
                core.count(&topic, Flow::FetchConversions, set.count);
            }
            *room = room.saturating_sub(set.bytes.len());
            result.messages = Some(set.bytes);
            return;
        }
        let Some(next_offset) = set.next_offset else {
            let error =
                BatchError::new(ErrorCode::CorruptMessage, "log slice has no complete batch");
            *result = Read::failed(told(planned, &error));
            return;
        };
        planned.partition.fetch_offset = next_offset;
        let (planned, result) = (std::slice::from_ref(planned), std::slice::from_mut(result));
        read(core, planned, 0..1, rules, None, result).await;
    }
}

/// The code for a batch that cannot be made messages.
fn told(planned: &Planned, error: &BatchError) -> ErrorCode {
    let code = match error.code {
        code @ (ErrorCode::UnsupportedCompressionType | ErrorCode::KafkaStorageError) => code,
        _ => ErrorCode::CorruptMessage,
    };
    if code != ErrorCode::UnsupportedCompressionType {
        let partition = planned.partition.partition;
        tracing::error!(topic = ?planned.topic, %partition, %error, "failed to down-convert records");
    }
    code
}

/// Runs on the pool.
fn messages(
    slice: &LogSlice,
    bytes: &Bytes,
    wanted: &DowngradeRules,
) -> Result<MessageSet, BatchError> {
    if bytes.len() < slice.len as usize {
        return Err(BatchError::new(ErrorCode::KafkaStorageError, "unexpected end of file"));
    }
    downgrade(bytes, wanted)
}
