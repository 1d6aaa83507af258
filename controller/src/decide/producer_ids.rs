//! Blocks of producer ids.
//!
//! A controller cannot tell whether its metadata was put back from a backup, and producers outlive
//! such a loss. The first block of every controller epoch therefore starts at a floor from the
//! clock plus a random distance. With a wrong clock, the distance alone separates the blocks.

use crate::records::metadata::{MetadataRecord, ProducerIdsRecord};
use kafka_protocol::messages::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, ProducerId};

use super::{Context, Decision, brokers};
use crate::history;

/// Ids of one block.
const BLOCK_COUNT: i32 = 1_000;

/// The floor rises by a million ids per second. Ids stay below 2^53, which JSON readers keep exact.
const IDS_PER_MS: i64 = 1 << 10;
/// Keeps a clock that is far ahead from using up the ids.
const FLOOR_MAX: i64 = 1 << 52;
const RANDOM_SKIP_MASK: u128 = (1 << 34) - 1;
/// Exceeds the random distances of many lost epochs.
const RESTORE_SKIP: i64 = 1 << 38;

fn next_id(context: &Context<'_>) -> i64 {
    context.image.next_producer_id().unwrap_or(ProducerId(0)).0
}

fn skip(context: &mut Context<'_>, now_ms: i64) -> i64 {
    let floor = now_ms.saturating_mul(IDS_PER_MS).min(FLOOR_MAX);
    let distance = i64::try_from((context.new_id)().as_u128() & RANDOM_SKIP_MASK).unwrap_or(0);
    next_id(context).max(floor).saturating_add(distance)
}

/// Records that every id so far, known or lost, precedes a restore.
pub(crate) fn retire_all(context: &mut Context<'_>, now_ms: i64) -> Vec<MetadataRecord> {
    let first = skip(context, now_ms).saturating_add(RESTORE_SKIP);
    let record = ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id: first };
    vec![MetadataRecord::ProducerIds(record), history::record(history::RESTORE_PRODUCER_ID, &first)]
}

/// AllocateProducerIds. `skip_at_ms` is the wall clock time for the first block of an epoch.
pub(crate) fn allocate(
    context: &mut Context<'_>,
    request: &AllocateProducerIdsRequest,
    skip_at_ms: Option<i64>,
) -> Decision<AllocateProducerIdsResponse> {
    let refuse = |code: ErrorCode| {
        Decision::answer(AllocateProducerIdsResponse::default().with_error_code(code.code()))
    };
    let id = BrokerId(request.broker_id.0);
    if let Err(error) = brokers::check_epoch(context, id, request.broker_epoch) {
        return refuse(error.code());
    }
    let start = match skip_at_ms {
        Some(now_ms) => skip(context, now_ms),
        None => next_id(context),
    };
    let Some(next) = start.checked_add(i64::from(BLOCK_COUNT)) else {
        return refuse(ErrorCode::UnknownServerError);
    };
    let record = ProducerIdsRecord {
        broker_id: id.0,
        broker_epoch: request.broker_epoch,
        next_producer_id: next,
    };
    Decision {
        records: vec![MetadataRecord::ProducerIds(record)],
        response: AllocateProducerIdsResponse::default()
            .with_producer_id_start(kafka_protocol::messages::ProducerId(start))
            .with_producer_id_len(BLOCK_COUNT),
    }
}
