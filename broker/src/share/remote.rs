//! Share coordinators on other brokers: the leaders of partitions, and the coordinators of groups, ask them as Kafka's brokers do.

use std::rc::Rc;

use kafka_protocol::messages as m;
use kelda_client::client::text;
use kelda_coordinator::share::{
    DeliveryState, ShareKey, ShareRequest, ShareResponse, ShareState, StateBatch,
};
use kelda_coordinator::topics::SHARE_STATE_TOPIC;
use protocol_compat::ErrorCode;
use protocol_compat::codec::share_state as s;
use protocol_compat::ids::BrokerId;

use crate::coordination::host::ask_share;
use crate::core::Core;
use crate::net::nodes;
use crate::net::peer::check;

/// The broker that coordinates a share partition.
fn coordinator(core: &Core, key: &ShareKey) -> Option<BrokerId> {
    let image = core.image();
    let topic = image.topics().by_name(SHARE_STATE_TOPIC)?;
    let index = key.shard(i32::try_from(topic.partition_count()).ok()?)?;
    topic.partition(index)?.leader
}

/// Asks the coordinator of a share partition, wherever it is.
///
/// # Errors
/// The coordinator's.
pub(super) async fn ask_anywhere(
    core: &Rc<Core>,
    key: &ShareKey,
    request: ShareRequest,
) -> ShareResponse {
    let Some(to) = coordinator(core, key).filter(|id| *id != core.shared.node_id()) else {
        return ask_share(core, key, request).await;
    };
    match request {
        ShareRequest::Make { start_offset, .. } => match look(core, to, key).await? {
            Some(_) => Ok(None),
            None => initialize(core, to, key, 0, start_offset).await,
        },
        ShareRequest::Initialize { state_epoch, start_offset, .. } => {
            let state_epoch = match state_epoch {
                Some(epoch) => epoch,
                // A state in epoch 0 without a start offset looks like no state.
                None => look(core, to, key)
                    .await?
                    .map_or(1, |state| state.state_epoch.saturating_add(1)),
            };
            initialize(core, to, key, state_epoch, start_offset).await
        }
        ShareRequest::Read { leader_epoch, .. } => read(core, to, key, leader_epoch).await,
        ShareRequest::Write { changes, .. } => write(core, to, key, &changes).await,
        ShareRequest::Delete(_) => delete(core, to, key).await,
        ShareRequest::Look(_) => look(core, to, key).await,
        // Each coordinator cuts its own log.
        ShareRequest::Snapshot => Err(ErrorCode::NotCoordinator),
    }
}

/// The outcome for the one partition that was asked about.
fn outcome<T>(found: Option<T>, code: impl Fn(&T) -> i16) -> Result<T, ErrorCode> {
    let found = found.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    check(code(&found))?;
    Ok(found)
}

async fn initialize(
    core: &Rc<Core>,
    to: BrokerId,
    key: &ShareKey,
    state_epoch: i32,
    start_offset: i64,
) -> ShareResponse {
    use m::initialize_share_group_state_request as q;
    let partition = q::PartitionData::default()
        .with_partition(key.partition.0)
        .with_state_epoch(state_epoch)
        .with_start_offset(start_offset);
    let topic = q::InitializeStateData::default()
        .with_topic_id(key.topic.0)
        .with_partitions(vec![partition]);
    let request = m::InitializeShareGroupStateRequest::default()
        .with_group_id(text(&key.group))
        .with_topics(vec![topic]);
    let answer: Option<m::InitializeShareGroupStateResponse> =
        nodes::ask(core, to, (83, 0), &request).await;
    let results = answer.into_iter().flat_map(|answer| answer.results);
    outcome(results.flat_map(|topic| topic.partitions).next(), |it| it.error_code).map(|_| None)
}

async fn read(core: &Rc<Core>, to: BrokerId, key: &ShareKey, leader_epoch: i32) -> ShareResponse {
    use m::read_share_group_state_request as q;
    let partition =
        q::PartitionData::default().with_partition(key.partition.0).with_leader_epoch(leader_epoch);
    let topic =
        q::ReadStateData::default().with_topic_id(key.topic.0).with_partitions(vec![partition]);
    let request = m::ReadShareGroupStateRequest::default()
        .with_group_id(text(&key.group))
        .with_topics(vec![topic]);
    let answer: Option<m::ReadShareGroupStateResponse> =
        nodes::ask(core, to, (84, 0), &request).await;
    let results = answer.into_iter().flat_map(|answer| answer.results);
    let found = outcome(results.flat_map(|topic| topic.partitions).next(), |it| it.error_code)?;
    let batches = found.state_batches.iter().filter_map(|batch| {
        Some(StateBatch {
            first: batch.first_offset,
            last: batch.last_offset,
            state: DeliveryState::from_number(batch.delivery_state)?,
            delivery_count: batch.delivery_count,
        })
    });
    Ok(Some(ShareState {
        state_epoch: found.state_epoch,
        leader_epoch,
        start_offset: found.start_offset,
        batches: batches.collect(),
        ..ShareState::default()
    }))
}

async fn write(
    core: &Rc<Core>,
    to: BrokerId,
    key: &ShareKey,
    changes: &ShareState,
) -> ShareResponse {
    let batches = changes.batches.iter().map(|batch| s::StateBatch {
        first_offset: batch.first,
        last_offset: batch.last,
        delivery_state: batch.state.number(),
        delivery_count: batch.delivery_count,
    });
    let partition = s::WritePartition {
        partition: key.partition.0,
        state_epoch: changes.state_epoch,
        leader_epoch: changes.leader_epoch,
        start_offset: changes.start_offset,
        delivery_complete_count: changes.done_count,
        state_batches: batches.collect(),
    };
    let topic = s::WriteState { topic_id: key.topic.0, partitions: vec![partition] };
    let request =
        s::WriteShareGroupStateRequest { group_id: text(&key.group), topics: vec![topic] };
    let answer: Option<s::WriteShareGroupStateResponse> =
        nodes::ask(core, to, (85, 1), &request).await;
    let results = answer.into_iter().flat_map(|answer| answer.results);
    outcome(results.flat_map(|topic| topic.partitions).next(), |it| it.error_code).map(|_| None)
}

async fn delete(core: &Rc<Core>, to: BrokerId, key: &ShareKey) -> ShareResponse {
    use m::delete_share_group_state_request as q;
    let partition = q::PartitionData::default().with_partition(key.partition.0);
    let topic =
        q::DeleteStateData::default().with_topic_id(key.topic.0).with_partitions(vec![partition]);
    let request = m::DeleteShareGroupStateRequest::default()
        .with_group_id(text(&key.group))
        .with_topics(vec![topic]);
    let answer: Option<m::DeleteShareGroupStateResponse> =
        nodes::ask(core, to, (86, 0), &request).await;
    let results = answer.into_iter().flat_map(|answer| answer.results);
    outcome(results.flat_map(|topic| topic.partitions).next(), |it| it.error_code).map(|_| None)
}

async fn look(core: &Rc<Core>, to: BrokerId, key: &ShareKey) -> ShareResponse {
    let partition = s::ReadSummaryPartition { partition: key.partition.0, leader_epoch: -1 };
    let topic = s::ReadSummary { topic_id: key.topic.0, partitions: vec![partition] };
    let request =
        s::ReadShareGroupStateSummaryRequest { group_id: text(&key.group), topics: vec![topic] };
    let answer: Option<s::ReadShareGroupStateSummaryResponse> =
        nodes::ask(core, to, (87, 1), &request).await;
    let results = answer.into_iter().flat_map(|answer| answer.results);
    let found = outcome(results.flat_map(|topic| topic.partitions).next(), |it| it.error_code)?;
    Ok((found.start_offset >= 0 || found.state_epoch > 0).then(|| ShareState {
        state_epoch: found.state_epoch,
        leader_epoch: found.leader_epoch,
        start_offset: found.start_offset,
        done_count: found.delivery_complete_count,
        ..ShareState::default()
    }))
}
