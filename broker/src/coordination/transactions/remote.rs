//! Transactions over several brokers: a partition's leader asks the coordinator of its producer, and the coordinator has leaders write
//! markers, each wherever the other is.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, ProducerId as WireId, TopicName,
    TransactionalId,
};
use kelda_client::client::text;
use kelda_coordinator::marker::{Marker, Transactional};
use kelda_coordinator::topics::TRANSACTION_TOPIC;
use kelda_coordinator::txn::transaction::{Partitions, Producer, RAISES_EPOCHS};
use kelda_coordinator::txn::{TxnRequest, TxnResponse};
use protocol_compat::ErrorCode;
use protocol_compat::codec::txn_markers::{
    TaggedMarkersRequest, WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersResponse,
};
use protocol_compat::hashing::coordinator_partition;
use protocol_compat::ids::{BrokerId, PartitionIndex};

use super::{Entry, ask};
use crate::coordination::cuts::Serial;
use crate::core::Core;
use crate::net::nodes;
use crate::net::peer::check;

/// AddPartitionsToTxn, as brokers speak it.
const ADD_PARTITIONS: (i16, i16) = (24, 5);
/// WriteTxnMarkers. Kafka has version 2 since 4.2.
pub(crate) const WRITE_MARKERS: (i16, i16) = (27, 2);

/// The broker that coordinates a transactional id.
fn coordinator(core: &Core, id: &str) -> Option<BrokerId> {
    let image = core.image();
    let topic = image.topics().by_name(TRANSACTION_TOPIC)?;
    let index = coordinator_partition(id, i32::try_from(topic.partition_count()).ok()?)?;
    topic.partition(PartitionIndex(index))?.leader
}

/// Has the coordinator of a producer see to it that partitions are in its transaction.
pub(super) async fn ask_anywhere(
    core: &Rc<Core>,
    who: &Transactional,
    entry: Entry,
    partitions: &Partitions,
) -> TxnResponse {
    if let Some(to) = coordinator(core, &who.id).filter(|id| *id != core.shared.node_id()) {
        return ask_other(core, to, who, entry, partitions).await;
    }
    let producer = Producer { id: who.producer_id, epoch: who.epoch };
    let (id, partitions) = (Arc::clone(&who.id), partitions.clone());
    let request = match entry {
        Entry::Verify => TxnRequest::Verify { id, producer, partitions },
        Entry::Add => TxnRequest::Add { id, producer, partitions, client_version: RAISES_EPOCHS },
    };
    ask(core, &who.id, request).await
}

async fn ask_other(
    core: &Rc<Core>,
    to: BrokerId,
    who: &Transactional,
    entry: Entry,
    partitions: &Partitions,
) -> TxnResponse {
    let topics = partitions.iter().map(|(name, indexes)| {
        AddPartitionsToTxnTopic::default()
            .with_name(TopicName(text(name)))
            .with_partitions(indexes.iter().map(|index| index.0).collect())
    });
    let transaction = AddPartitionsToTxnTransaction::default()
        .with_transactional_id(TransactionalId(text(&who.id)))
        .with_producer_id(WireId(who.producer_id.0))
        .with_producer_epoch(who.epoch.0)
        .with_verify_only(entry == Entry::Verify)
        .with_topics(topics.collect());
    let request = AddPartitionsToTxnRequest::default().with_transactions(vec![transaction]);
    let answer: Option<AddPartitionsToTxnResponse> =
        nodes::ask(core, to, ADD_PARTITIONS, &request).await;
    let Some(answer) = answer else {
        return TxnResponse::Failed(ErrorCode::CoordinatorNotAvailable);
    };
    let mut missing = Partitions::new();
    let topics = answer.results_by_transaction.iter().flat_map(|result| &result.topic_results);
    for topic in topics {
        for partition in &topic.results_by_partition {
            match check(partition.partition_error_code) {
                Ok(()) => {}
                Err(ErrorCode::TransactionAbortable) => {
                    let index = PartitionIndex(partition.partition_index);
                    missing.entry((&**topic.name).into()).or_default().insert(index);
                }
                Err(code) => return TxnResponse::Failed(code),
            }
        }
    }
    if answer.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
        // The error is about this broker, and would be fatal to the producer.
        tracing::warn!(coordinator = %to, "AddPartitionsToTxn was denied: this broker needs CLUSTER_ACTION");
        return TxnResponse::Failed(ErrorCode::InvalidTxnState);
    }
    if let Err(code) = check(answer.error_code) {
        return TxnResponse::Failed(code);
    }
    match entry {
        Entry::Add if missing.is_empty() => TxnResponse::Added,
        Entry::Add | Entry::Verify => TxnResponse::Missing(missing),
    }
}

/// A partition that a marker is for.
pub(super) type Place = (Arc<str>, PartitionIndex);

/// Splits partitions by who leads them; those of this broker, and those that nobody leads, are the first.
pub(super) fn by_leader(
    core: &Core,
    places: &[Place],
) -> (Vec<Place>, BTreeMap<BrokerId, Vec<Place>>) {
    let (image, me) = (core.image(), core.shared.node_id());
    let (mut own, mut others) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for (topic, index) in places {
        let partition = image.topics().by_name(topic).and_then(|topic| topic.partition(*index));
        let place = (Arc::clone(topic), *index);
        match partition.and_then(|partition| partition.leader).filter(|leader| *leader != me) {
            Some(leader) => others.entry(leader).or_default().push(place),
            None => own.push(place),
        }
    }
    (own, others)
}

/// Has another broker write markers; what became of each.
pub(super) async fn write_markers(
    core: Rc<Core>,
    to: BrokerId,
    (marker, serial): (Marker, Serial),
    places: Vec<Place>,
) -> Vec<(Place, ErrorCode)> {
    let mut topics: Vec<WritableTxnMarkerTopic> = Vec::new();
    for (topic, index) in &places {
        match topics.last_mut().filter(|last| *last.name == **topic) {
            Some(last) => last.partition_indexes.push(index.0),
            None => topics.push(WritableTxnMarkerTopic {
                name: text(topic),
                partition_indexes: vec![index.0],
            }),
        }
    }
    let asked = WritableTxnMarker {
        producer_id: marker.producer_id.0,
        producer_epoch: marker.producer_epoch.0,
        transaction_result: marker.commit,
        topics,
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: i8::try_from(marker.transaction_version).unwrap_or(0),
    };
    let mut request = TaggedMarkersRequest::default();
    (request.markers, request.transaction) = (vec![asked], serial);
    let answer: Option<WriteTxnMarkersResponse> =
        nodes::ask(&core, to, WRITE_MARKERS, &request).await;
    let answer = answer.unwrap_or_default();
    let mut codes = BTreeMap::new();
    for topic in answer.markers.iter().flat_map(|marker| &marker.topics) {
        let partitions = topic.partitions.iter();
        codes.extend(partitions.map(|it| ((&*topic.name, it.partition_index), it.error_code)));
    }
    let code = |(topic, index): &Place| {
        match codes.get(&(&**topic, index.0)).copied().map(ErrorCode::from_code) {
            // Nobody knows: a marker may be written twice.
            None => ErrorCode::NetworkException,
            // The leader may not have loaded the partition yet. Only this broker's own metadata
            // shows that a topic was deleted.
            Some(Some(ErrorCode::UnknownTopicOrPartition)) => ErrorCode::NotLeaderOrFollower,
            Some(code) => code.unwrap_or(ErrorCode::UnknownServerError),
        }
    };
    places.iter().map(|place| (place.clone(), code(place))).collect()
}
