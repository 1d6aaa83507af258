//! DescribeProducers (61), v0. KIP-664: what the leader of a partition remembers of its producers.

use std::pin::Pin;
use std::rc::Rc;

use controller::decide::names;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, ProducerId as WireId,
};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;
use storage::log::ProducerView;

use crate::core::Core;
use crate::partition::Partition;
use crate::partition::each_partition::{map_partitions, on_partition};

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let topics = request
        .topics
        .into_iter()
        .map(|it| ((refusal(core, &it.name), it.name), it.partition_indexes));
    let topics = map_partitions(topics, async |(refusal, name), index| {
        let answer = PartitionResponse::default().with_partition_index(index);
        if let Some((code, message)) = refusal {
            let message = Some(text(message));
            return answer.with_error_code(code.code()).with_error_message(message);
        }
        let producers = on_partition(core, name, PartitionIndex(index), (), producers);
        match producers.await {
            Ok(list) => answer.with_active_producers(list.into_iter().map(state).collect()),
            Err(code) => answer.with_error_code(code.code()),
        }
    });
    let topics = topics.await.into_iter().map(|((_, name), partitions)| {
        TopicResponse::default().with_name(name).with_partitions(partitions)
    });
    DescribeProducersResponse::default().with_topics(topics.collect())
}

/// Why no partition of a topic can be described.
fn refusal(core: &Core, topic: &str) -> Option<(ErrorCode, String)> {
    if let Err(why) = names::validate(topic) {
        return Some((ErrorCode::InvalidTopicException, why));
    }
    core.partitions.topic_by_name(topic).is_none().then(|| {
        let message = "This server does not host this topic-partition.".to_owned();
        (ErrorCode::UnknownTopicOrPartition, message)
    })
}

fn producers(
    _core: Rc<Core>,
    partition: Rc<Partition>,
    (): (),
) -> Pin<Box<dyn Future<Output = Result<Vec<ProducerView>, ErrorCode>>>> {
    Box::pin(async move { Ok(partition.replica.borrow().log().producers()) })
}

fn state(producer: ProducerView) -> ProducerState {
    ProducerState::default()
        .with_producer_id(WireId(producer.producer_id.0))
        .with_producer_epoch(i32::from(producer.epoch.0))
        .with_last_sequence(producer.last_sequence.unwrap_or(-1))
        .with_last_timestamp(producer.last_timestamp.0)
        .with_coordinator_epoch(producer.coordinator_epoch.unwrap_or(-1))
        .with_current_txn_start_offset(producer.transaction_start.map_or(-1, |offset| offset.0))
}
