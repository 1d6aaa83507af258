//! AddPartitionsToTxn (24), v0 to v5, and AddOffsetsToTxn (25), v0 to v4. KIP-98, KIP-890 (many transactions, from brokers).

use std::rc::Rc;
use std::sync::Arc;

use controller::mirror::Phase;
use kafka_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, ProducerId as WireId,
};
use kelda_coordinator::topics::{OFFSETS_TOPIC, is_internal};
use kelda_coordinator::txn::transaction::{Partitions, Producer, RAISES_EPOCHS};
use kelda_coordinator::txn::{TxnRequest, TxnResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, ProducerEpoch, ProducerId};

use crate::coordination::host::shard_of;
use crate::coordination::transactions;
use crate::core::Core;
use crate::runtime::concurrent;

/// The first version that brokers send for several producers.
const MANY_SINCE: i16 = 4;

/// One transaction of a request.
struct Asked {
    id: Arc<str>,
    producer: Producer,
    verify_only: bool,
    topics: Vec<AddPartitionsToTxnTopic>,
}

fn producer(id: WireId, epoch: i16) -> Producer {
    Producer { id: ProducerId(id.0), epoch: ProducerEpoch(epoch) }
}

/// Answers AddPartitionsToTxn.
pub(crate) async fn handle(
    core: &Rc<Core>,
    version: i16,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    if version < MANY_SINCE {
        let asked = Asked {
            id: (&**request.v3_and_below_transactional_id).into(),
            producer: producer(
                request.v3_and_below_producer_id,
                request.v3_and_below_producer_epoch,
            ),
            verify_only: false,
            topics: request.v3_and_below_topics,
        };
        let results = add(core, version, asked).await;
        return AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results);
    }
    let add_one = async |asked: AddPartitionsToTxnTransaction| {
        let transactional_id = asked.transactional_id;
        let asked = Asked {
            id: (&**transactional_id).into(),
            producer: producer(asked.producer_id, asked.producer_epoch),
            verify_only: asked.verify_only,
            topics: asked.topics,
        };
        let topics = add(core, version, asked).await;
        AddPartitionsToTxnResult::default()
            .with_transactional_id(transactional_id)
            .with_topic_results(topics)
    };
    let results =
        concurrent::map_writes(request.transactions, |it| it.transactional_id.clone(), add_one)
            .await;
    AddPartitionsToTxnResponse::default().with_results_by_transaction(results)
}

async fn add(core: &Rc<Core>, version: i16, asked: Asked) -> Vec<AddPartitionsToTxnTopicResult> {
    let image = core.image();
    // During a promotion, the producer's batches are retried instead.
    let is_read_only = |topic: &str| {
        let mirrored = core.partitions.topic_by_name(topic).and_then(|it| it.mirrored());
        mirrored.is_some_and(|it| it.phase.is_read_only() && it.phase != Phase::Promoting)
    };
    let refusal = |topic: &str, index: i32| {
        if version < MANY_SINCE && is_internal(topic) {
            Some(ErrorCode::TopicAuthorizationFailed)
        } else if is_read_only(topic) {
            Some(ErrorCode::PolicyViolation)
        } else {
            let is_there = image.topics().has(topic, PartitionIndex(index));
            (!is_there).then_some(ErrorCode::UnknownTopicOrPartition)
        }
    };
    let mut places = asked.topics.iter().flat_map(|t| t.partitions.iter().map(|i| (&t.name, *i)));
    if places.any(|(topic, index)| refusal(topic, index).is_some()) {
        // All or nothing.
        return results(asked.topics, |topic, index| {
            refusal(topic, index).unwrap_or(ErrorCode::OperationNotAttempted).code()
        });
    }
    let partitions: Partitions = asked
        .topics
        .iter()
        .map(|topic| {
            let indexes = topic.partitions.iter().copied().map(PartitionIndex);
            ((&**topic.name).into(), indexes.collect())
        })
        .collect();
    let answer = ask(core, version, &asked, partitions).await;
    results(asked.topics, |topic, index| match &answer {
        TxnResponse::Failed(code) => code.code(),
        TxnResponse::Missing(missing)
            if missing.get(topic).is_some_and(|set| set.contains(&PartitionIndex(index))) =>
        {
            ErrorCode::TransactionAbortable.code()
        }
        _ => ErrorCode::None.code(),
    })
}

async fn ask(core: &Rc<Core>, version: i16, asked: &Asked, partitions: Partitions) -> TxnResponse {
    let (id, producer) = (Arc::clone(&asked.id), asked.producer);
    let request = if asked.verify_only {
        TxnRequest::Verify { id, producer, partitions }
    } else {
        // Only brokers speak these versions, for producers whose epochs rise.
        let client_version = if version >= MANY_SINCE { RAISES_EPOCHS } else { 0 };
        TxnRequest::Add { id, producer, partitions, client_version }
    };
    transactions::ask(core, &asked.id, request).await
}

fn results(
    topics: Vec<AddPartitionsToTxnTopic>,
    code: impl Fn(&str, i32) -> i16,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let result = |topic: AddPartitionsToTxnTopic| {
        let partitions = topic.partitions.iter().map(|index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code(&topic.name, *index))
        });
        let partitions = partitions.collect();
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name)
            .with_results_by_partition(partitions)
    };
    topics.into_iter().map(result).collect()
}

/// Answers AddOffsetsToTxn: the partition that keeps the group's offsets comes into the transaction.
pub(crate) async fn offsets(
    core: &Rc<Core>,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let asked = Asked {
        id: (&**request.transactional_id).into(),
        producer: producer(request.producer_id, request.producer_epoch),
        verify_only: false,
        topics: Vec::new(),
    };
    // The producer looks for the group's coordinator after this.
    crate::kraft::auto_create::create_own(core, OFFSETS_TOPIC).await;
    let code = match shard_of(core, &request.group_id) {
        None => ErrorCode::CoordinatorNotAvailable,
        Some(index) => {
            let partitions = Partitions::from([(OFFSETS_TOPIC.into(), [index].into())]);
            match ask(core, 0, &asked, partitions).await {
                TxnResponse::Failed(code) => code,
                _ => ErrorCode::None,
            }
        }
    };
    AddOffsetsToTxnResponse::default().with_error_code(code.code())
}
