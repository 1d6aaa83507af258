//! The state of share groups, as brokers ask each other's share coordinators for it (KIP-932): InitializeShareGroupState (83),
//! ReadShareGroupState (84), WriteShareGroupState (85), DeleteShareGroupState (86), ReadShareGroupStateSummary (87).

use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages as m;
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use kelda_coordinator::share::{DeliveryState, ShareKey, ShareRequest, ShareState, StateBatch};
use protocol_compat::ErrorCode;
use protocol_compat::codec::share_state as s;
use protocol_compat::ids::{TopicId, Uuid};

use super::share_groups::UNKNOWN_PARTITION;
use crate::coordination::host::ask_share;
use crate::core::Core;
use crate::net::context::Context;
use crate::runtime::tasks::{self, Task};
use crate::share::state::key;

/// Kafka's code and text for a partition that is refused.
type Refusal = (ErrorCode, &'static str);

const NEGATIVE_PARTITION: Refusal =
    (ErrorCode::InvalidRequest, "The partition id cannot be a negative number.");
const NEGATIVE_LEADER_EPOCH: Refusal =
    (ErrorCode::InvalidRequest, "The leader epoch cannot be a negative number.");
const NEGATIVE_STATE_EPOCH: Refusal =
    (ErrorCode::InvalidRequest, "The state epoch cannot be a negative number.");
const NO_SUCH_RECORDS: Refusal =
    (ErrorCode::InvalidRequest, "Invalid offset range, delivery state or delivery count.");

fn not_negative(number: i32, refusal: Refusal) -> Result<i32, Refusal> {
    if number < 0 { Err(refusal) } else { Ok(number) }
}

/// Only partitions that there are.
fn known(core: &Core, key: ShareKey) -> Result<ShareKey, Refusal> {
    match core.image().topics().partition(key.topic, key.partition) {
        Some(_) => Ok(key),
        None => Err((ErrorCode::UnknownTopicOrPartition, UNKNOWN_PARTITION)),
    }
}

/// What the coordinator's codes mean.
fn explained(code: ErrorCode) -> Refusal {
    let text = match code {
        ErrorCode::InvalidRequest => {
            "Read or write operation on uninitialized share partition not allowed."
        }
        ErrorCode::FencedLeaderEpoch => {
            "The leader epoch in the request is older than the epoch on the broker."
        }
        ErrorCode::FencedStateEpoch => {
            "The coordinator rejected the request because the state epoch did not match."
        }
        _ => "This is not the correct coordinator, or the coordinator is not available.",
    };
    (code, text)
}

type Outcome = Result<Option<ShareState>, Refusal>;

/// How it went, on the wire.
fn code_and_message<T>(outcome: &Result<T, Refusal>) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(_) => (0, None),
        Err((code, message)) => (*code as i16, Some(text(message))),
    }
}

/// Asks the coordinators of all partitions side by side, and gives the outcomes in the order of the request. Where no group is named,
/// or a topic without partitions, nothing is answered, as in Kafka.
async fn ask_all<P>(
    core: &Rc<Core>,
    group: &str,
    topics: Vec<(Uuid, Vec<P>)>,
    index: impl Fn(&P) -> i32,
    request: impl Fn(ShareKey, P) -> Result<ShareRequest, Refusal>,
) -> Vec<(Uuid, Vec<(i32, Outcome)>)> {
    if group.is_empty() || topics.iter().any(|(_, partitions)| partitions.is_empty()) {
        return Vec::new();
    }
    let group: Arc<str> = group.into();
    let begin = |topic, partition| {
        let index = index(&partition);
        let key = key(&group, TopicId(topic), index);
        let request =
            not_negative(index, NEGATIVE_PARTITION).and_then(|_| request(key.clone(), partition));
        let core = Rc::clone(core);
        let asked = tasks::spawn(Task::Request, async move {
            ask_share(&core, &key, request?).await.map_err(explained)
        });
        (index, asked)
    };
    let waiting: Vec<(Uuid, Vec<_>)> = topics
        .into_iter()
        .map(|(topic, partitions)| {
            (topic, partitions.into_iter().map(|partition| begin(topic, partition)).collect())
        })
        .collect();
    let mut answers = Vec::with_capacity(waiting.len());
    for (topic, asked) in waiting {
        let mut outcomes = Vec::with_capacity(asked.len());
        for (index, asked) in asked {
            let outcome = asked.await.unwrap_or_else(|_| Err(explained(ErrorCode::NotCoordinator)));
            outcomes.push((index, outcome));
        }
        answers.push((topic, outcomes));
    }
    answers
}

/// InitializeShareGroupState v0: the state begins anew.
pub(crate) async fn initialize(
    core: &Rc<Core>,
    wire: m::InitializeShareGroupStateRequest,
) -> m::InitializeShareGroupStateResponse {
    use m::initialize_share_group_state_response as r;
    let topics = wire.topics.into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect();
    let request = |key, asked: m::initialize_share_group_state_request::PartitionData| {
        let state_epoch = Some(not_negative(asked.state_epoch, NEGATIVE_STATE_EPOCH)?);
        let start_offset = asked.start_offset;
        Ok(ShareRequest::Initialize { key: known(core, key)?, state_epoch, start_offset })
    };
    let asked = ask_all(core, &wire.group_id, topics, |asked| asked.partition, request).await;
    let results = asked.into_iter().map(|(topic, outcomes)| {
        let partitions = outcomes.into_iter().map(|(partition, outcome)| {
            let (code, message) = code_and_message(&outcome);
            r::PartitionResult::default()
                .with_partition(partition)
                .with_error_code(code)
                .with_error_message(message)
        });
        r::InitializeStateResult::default()
            .with_topic_id(topic)
            .with_partitions(partitions.collect())
    });
    m::InitializeShareGroupStateResponse::default().with_results(results.collect())
}

/// ReadShareGroupState v0: what a new leader of a partition must know.
pub(crate) async fn read(
    core: &Rc<Core>,
    wire: m::ReadShareGroupStateRequest,
) -> m::ReadShareGroupStateResponse {
    use m::read_share_group_state_response as r;
    let topics = wire.topics.into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect();
    let request = |key, asked: m::read_share_group_state_request::PartitionData| {
        let leader_epoch = not_negative(asked.leader_epoch, NEGATIVE_LEADER_EPOCH)?;
        Ok(ShareRequest::Read { key, leader_epoch })
    };
    let asked = ask_all(core, &wire.group_id, topics, |asked| asked.partition, request).await;
    let batch = |batch: StateBatch| {
        r::StateBatch::default()
            .with_first_offset(batch.first)
            .with_last_offset(batch.last)
            .with_delivery_state(batch.state.number())
            .with_delivery_count(batch.delivery_count)
    };
    let results = asked.into_iter().map(|(topic, outcomes)| {
        let partitions = outcomes.into_iter().map(|(partition, outcome)| {
            let (code, message) = code_and_message(&outcome);
            let answer = r::PartitionResult::default()
                .with_partition(partition)
                .with_error_code(code)
                .with_error_message(message);
            let Ok(Some(state)) = outcome else { return answer };
            answer
                .with_state_epoch(state.state_epoch)
                .with_start_offset(state.start_offset)
                .with_state_batches(state.batches.into_iter().map(batch).collect())
        });
        r::ReadStateResult::default().with_topic_id(topic).with_partitions(partitions.collect())
    });
    m::ReadShareGroupStateResponse::default().with_results(results.collect())
}

/// WriteShareGroupState v0 to v1: what has changed.
pub(crate) async fn write(
    core: &Rc<Core>,
    context: &Context,
    wire: s::WriteShareGroupStateRequest,
) -> s::WriteShareGroupStateResponse {
    let topics = wire.topics.into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect();
    let request = |key, asked: s::WritePartition| {
        let batches = asked.state_batches.iter().map(batch).collect::<Option<_>>();
        let changes = ShareState {
            leader_epoch: not_negative(asked.leader_epoch, NEGATIVE_LEADER_EPOCH)?,
            state_epoch: not_negative(asked.state_epoch, NEGATIVE_STATE_EPOCH)?,
            start_offset: asked.start_offset,
            done_count: if context.version == 0 { -1 } else { asked.delivery_complete_count },
            batches: batches.ok_or(NO_SUCH_RECORDS)?,
            ..ShareState::default()
        };
        Ok(ShareRequest::Write { key, changes })
    };
    let asked = ask_all(core, &wire.group_id, topics, |asked| asked.partition, request).await;
    let results = asked.into_iter().map(|(topic_id, outcomes)| {
        let partitions = outcomes.into_iter().map(|(partition, outcome)| {
            let (error_code, error_message) = code_and_message(&outcome);
            s::WritePartitionResult { partition, error_code, error_message }
        });
        s::WriteResult { topic_id, partitions: partitions.collect() }
    });
    s::WriteShareGroupStateResponse { results: results.collect() }
}

fn batch(wire: &s::StateBatch) -> Option<StateBatch> {
    let (first, last) = (wire.first_offset, wire.last_offset);
    let state = DeliveryState::from_number(wire.delivery_state)?;
    let delivery_count = wire.delivery_count;
    let is_valid = 0 <= first && first <= last && last < i64::MAX && delivery_count >= 0;
    is_valid.then_some(StateBatch { first, last, state, delivery_count })
}

/// DeleteShareGroupState v0.
pub(crate) async fn delete(
    core: &Rc<Core>,
    wire: m::DeleteShareGroupStateRequest,
) -> m::DeleteShareGroupStateResponse {
    use m::delete_share_group_state_response as r;
    let topics = wire.topics.into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect();
    let request = |key, _| Ok(ShareRequest::Delete(known(core, key)?));
    let index = |asked: &m::delete_share_group_state_request::PartitionData| asked.partition;
    let asked = ask_all(core, &wire.group_id, topics, index, request).await;
    let results = asked.into_iter().map(|(topic, outcomes)| {
        let partitions = outcomes.into_iter().map(|(partition, outcome)| {
            let (code, message) = code_and_message(&outcome);
            r::PartitionResult::default()
                .with_partition(partition)
                .with_error_code(code)
                .with_error_message(message)
        });
        r::DeleteStateResult::default().with_topic_id(topic).with_partitions(partitions.collect())
    });
    m::DeleteShareGroupStateResponse::default().with_results(results.collect())
}

/// ReadShareGroupStateSummary v0 to v1: where a group is, for whom it does not matter who leads.
pub(crate) async fn summary(
    core: &Rc<Core>,
    wire: s::ReadShareGroupStateSummaryRequest,
) -> s::ReadShareGroupStateSummaryResponse {
    let topics = wire.topics.into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect();
    let request = |key, _| Ok(ShareRequest::Look(known(core, key)?));
    let index = |asked: &s::ReadSummaryPartition| asked.partition;
    let asked = ask_all(core, &wire.group_id, topics, index, request).await;
    let results = asked.into_iter().map(|(topic_id, outcomes)| {
        let partitions = outcomes.into_iter().map(|(partition, outcome)| {
            let (error_code, error_message) = code_and_message(&outcome);
            let unknown = s::Summary {
                partition,
                error_code,
                error_message,
                delivery_complete_count: -1,
                ..s::Summary::default()
            };
            match outcome {
                Ok(Some(state)) => s::Summary {
                    state_epoch: state.state_epoch,
                    leader_epoch: state.leader_epoch,
                    start_offset: state.start_offset,
                    delivery_complete_count: state.done_count,
                    ..unknown
                },
                Ok(None) => s::Summary { start_offset: -1, ..unknown },
                Err(_) => unknown,
            }
        });
        s::SummaryResult { topic_id, partitions: partitions.collect() }
    });
    s::ReadShareGroupStateSummaryResponse { results: results.collect() }
}
