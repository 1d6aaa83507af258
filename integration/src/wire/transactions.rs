//! A transactional producer, request by request, in any version.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use kafka_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use kafka_protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnTopicResult;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, DescribeTransactionsRequest, EndTxnRequest,
    FindCoordinatorRequest, GroupId, InitProducerIdRequest, ProducerId, TransactionalId,
    TxnOffsetCommitRequest, WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::{Encodable, Request};
use protocol_compat::ErrorCode;

use super::batch::{Batch, Record, TRANSACTIONAL, now_ms};
use super::requests::{produce_request, text, topic_name};
use super::{Client, unique};
use crate::harness::wait_for;

const LIMIT: Duration = Duration::from_secs(60);
/// CONCURRENT_TRANSACTIONS: the last transaction is still being ended, and clients ask again.
const CONCURRENT: i16 = 51;
/// What a coordinator says until it serves, and while the last transaction is being ended.
const NOT_YET: [i16; 4] = [14, 15, 16, CONCURRENT];

/// Which protocol a producer speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Generation {
    /// Clients before Kafka 4.0 add each partition before they write to it, and keep their epoch.
    First,
    /// KIP-890: Produce adds partitions, and each transaction has an epoch of its own.
    Second,
}

/// Partitions by topic.
pub type Partitions<'a> = &'a [(&'a str, &'a [i32])];

/// What a transactional producer knows of itself. A clone that is used later is a zombie.
#[derive(Clone, Debug)]
pub struct Transactional {
    /// Which protocol it speaks, where no version is asked for.
    pub generation: Generation,
    /// Its transactional id.
    pub id: String,
    /// After how many milliseconds its transactions are aborted.
    pub timeout_ms: i32,
    /// Its producer id.
    pub producer_id: i64,
    /// Its epoch.
    pub epoch: i16,
    /// The sequence that each partition is due.
    pub sequences: BTreeMap<(String, i32), i32>,
}

impl Transactional {
    /// A producer with a new id that begins with `prefix`, once it has a coordinator.
    pub fn new(client: &mut Client, prefix: &str, generation: Generation) -> Self {
        Self::named(client, &unique(prefix), generation, 60_000)
    }

    /// As [`Self::new`], with this very id and time-out.
    ///
    /// # Panics
    /// When it gets no coordinator, or no producer id.
    pub fn named(client: &mut Client, id: &str, generation: Generation, timeout_ms: i32) -> Self {
        let find = FindCoordinatorRequest::default().with_key(text(id)).with_key_type(1);
        let found = wait_for(LIMIT, || (client.call(3, &find).error_code == 0).then_some(()));
        assert!(found.is_some(), "{id} has a coordinator");
        let (id, sequences) = (id.to_owned(), BTreeMap::new());
        let mut new = Self { generation, id, timeout_ms, producer_id: -1, epoch: -1, sequences };
        new.restart(client);
        new
    }

    /// Begins anew, as a new instance with the same transactional id: whoever had it before is fenced.
    ///
    /// # Panics
    /// When it gets no producer id.
    pub fn restart(&mut self, client: &mut Client) {
        let told = wait_for(LIMIT, || {
            let told = self.init(client, 5, (-1, -1));
            (!NOT_YET.contains(&told.0)).then_some(told)
        });
        let (code, id, epoch) = told.expect("the last transaction is aborted in time");
        assert_eq!(code, 0, "{}", self.id);
        self.become_instance(id, epoch);
    }

    /// Goes on with this producer id and epoch, under which all sequences begin at 0.
    pub fn become_instance(&mut self, producer_id: i64, epoch: i16) {
        (self.producer_id, self.epoch) = (producer_id, epoch);
        self.sequences.clear();
    }

    /// An InitProducerId that expects this producer id and epoch; -1 and -1: any.
    #[must_use]
    pub fn init_request(&self, version: i16, expected: (i64, i16)) -> InitProducerIdRequest {
        // Before version 3 there is nothing to expect.
        let (producer_id, epoch) = if version >= 3 { expected } else { (-1, -1) };
        InitProducerIdRequest::default()
            .with_transactional_id(Some(self.transactional_id()))
            .with_transaction_timeout_ms(self.timeout_ms)
            .with_producer_id(ProducerId(producer_id))
            .with_producer_epoch(epoch)
    }

    /// One InitProducerId: code, producer id, epoch.
    pub fn init(&self, client: &mut Client, version: i16, expected: (i64, i16)) -> (i16, i64, i16) {
        let answer = client.call(version, &self.init_request(version, expected));
        (answer.error_code, answer.producer_id.0, answer.producer_epoch)
    }

    /// One AddPartitionsToTxn: the codes in the order of the partitions.
    pub fn add(&self, client: &mut Client, version: i16, partitions: Partitions<'_>) -> Vec<i16> {
        if version >= 4 {
            return add_all(client, version, &[(self, false)], partitions).remove(0);
        }
        let answer = client.call(version, &self.add_request(partitions));
        codes(&answer.results_by_topic_v3_and_below, partitions)
    }

    /// An AddPartitionsToTxn up to version 3.
    #[must_use]
    pub fn add_request(&self, partitions: Partitions<'_>) -> AddPartitionsToTxnRequest {
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(ProducerId(self.producer_id))
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(topics(partitions))
    }

    /// One AddOffsetsToTxn: its code.
    pub fn add_group(&self, client: &mut Client, version: i16, group: &str) -> i16 {
        client.call(version, &self.add_group_request(group)).error_code
    }

    /// An AddOffsetsToTxn.
    #[must_use]
    pub fn add_group_request(&self, group: &str) -> AddOffsetsToTxnRequest {
        AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text(group)))
    }

    /// A TxnOffsetCommit for partition 0 of a topic, as of no member.
    #[must_use]
    pub fn offset_commit(&self, group: &str, topic: &str, offset: i64) -> TxnOffsetCommitRequest {
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(0)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(text("")));
        TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_group_id(GroupId(text(group)))
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_generation_id(-1)
            .with_topics(vec![
                TxnOffsetCommitRequestTopic::default()
                    .with_name(topic_name(topic))
                    .with_partitions(vec![partition]),
            ])
    }

    /// The next batch for a partition, of one record.
    #[must_use]
    pub fn batch(&self, topic: &str, partition: i32, value: &str) -> Batch {
        let sequence = self.sequences.get(&(topic.to_owned(), partition)).copied().unwrap_or(0);
        let mut batch = Batch::of(vec![Record::value(value).at(now_ms())]);
        batch.attributes = TRANSACTIONAL;
        batch.from_producer(self.producer_id, self.epoch, sequence)
    }

    /// One Produce of one record.
    pub fn produce(
        &mut self,
        client: &mut Client,
        version: i16,
        topic: &str,
        partition: i32,
        value: &str,
    ) -> PartitionProduceResponse {
        let batch = self.batch(topic, partition, value);
        let answer = produce(client, version, Some(&self.id), topic, partition, &batch);
        if answer.error_code == 0 {
            *self.sequences.entry((topic.to_owned(), partition)).or_default() += 1;
        }
        answer
    }

    /// Writes one record as clients of this generation do; gives its offset.
    ///
    /// # Panics
    /// When it is refused.
    pub fn write(&mut self, client: &mut Client, topic: &str, partition: i32, value: &str) -> i64 {
        let written = wait_for(LIMIT, || {
            let (version, added) = match self.generation {
                Generation::First => (11, self.add(client, 3, &[(topic, &[partition])])[0]),
                Generation::Second => (12, 0),
            };
            if added == CONCURRENT {
                return None;
            }
            assert_eq!(added, 0, "{} adds {topic}", self.id);
            let answer = self.produce(client, version, topic, partition, value);
            // The leader or the coordinator may not know a new topic yet.
            let lagging = [ErrorCode::UnknownTopicOrPartition, ErrorCode::NotEnoughReplicas];
            let is_lagging = lagging.map(ErrorCode::code).contains(&answer.error_code);
            (answer.error_code != CONCURRENT && !is_lagging).then_some(answer)
        });
        let answer = written.expect("retriable errors end in time");
        assert_eq!(answer.error_code, 0, "{} writes to {topic}: {answer:?}", self.id);
        answer.base_offset
    }

    /// One EndTxn: code, and from version 5 on the producer id and epoch to go on with.
    pub fn end_at(&self, client: &mut Client, version: i16, commits: bool) -> (i16, i64, i16) {
        let answer = client.call(version, &self.end_request(commits));
        (answer.error_code, answer.producer_id.0, answer.producer_epoch)
    }

    /// An EndTxn.
    #[must_use]
    pub fn end_request(&self, commits: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_committed(commits)
    }

    /// Ends the transaction as clients of this generation do, and waits until all partitions know.
    ///
    /// # Panics
    /// When it is refused.
    pub fn end(&mut self, client: &mut Client, commits: bool) {
        let version = if self.generation == Generation::First { 4 } else { 5 };
        let (code, id, epoch) = self.end_at(client, version, commits);
        assert_eq!(code, 0, "{} ends", self.id);
        if self.generation == Generation::Second {
            self.become_instance(id, epoch);
        }
        self.wait_for_state(client, if commits { "CompleteCommit" } else { "CompleteAbort" });
    }

    /// Waits until the coordinator says this of the transaction.
    ///
    /// # Panics
    /// When it does not.
    pub fn wait_for_state(&self, client: &mut Client, state: &str) {
        let reached = wait_for(LIMIT, || (self.state(client).0 == state).then_some(()));
        assert!(reached.is_some(), "{} never is {state}: {:?}", self.id, self.state(client));
    }

    /// State of the transaction and epoch of the producer, as the coordinator has them.
    pub fn state(&self, client: &mut Client) -> (String, i16) {
        let state = describe(client, &[&self.id]).remove(0);
        (state.transaction_state.to_string(), state.producer_epoch)
    }

    fn transactional_id(&self) -> TransactionalId {
        TransactionalId(text(&self.id))
    }
}

/// One AddPartitionsToTxn of version 4 or later for several transactions, each of which gets the partitions, or (`true`) is
/// asked whether it has them: the codes of each in the order of the partitions.
///
/// # Panics
/// When the whole is refused.
pub fn add_all(
    client: &mut Client,
    version: i16,
    transactions: &[(&Transactional, bool)],
    partitions: Partitions<'_>,
) -> Vec<Vec<i16>> {
    let asked = transactions.iter().map(|(producer, verify_only)| {
        AddPartitionsToTxnTransaction::default()
            .with_transactional_id(producer.transactional_id())
            .with_producer_id(ProducerId(producer.producer_id))
            .with_producer_epoch(producer.epoch)
            .with_verify_only(*verify_only)
            .with_topics(topics(partitions))
    });
    let request = AddPartitionsToTxnRequest::default().with_transactions(asked.collect());
    let answer = client.call(version, &request);
    assert_eq!(answer.error_code, 0, "{answer:?}");
    let results = transactions.iter().map(|(producer, _)| {
        let mut results = answer.results_by_transaction.iter();
        let own = results.find(|result| result.transactional_id == producer.transactional_id());
        codes(&own.expect("an answer for each").topic_results, partitions)
    });
    results.collect()
}

/// What the coordinator says of these transactional ids.
pub fn describe(client: &mut Client, ids: &[&str]) -> Vec<TransactionState> {
    let ids = ids.iter().map(|id| TransactionalId(text(id))).collect();
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    client.call(0, &request).transaction_states
}

/// One Produce of one batch in the name of a transactional id.
pub fn produce(
    client: &mut Client,
    version: i16,
    transactional_id: Option<&str>,
    topic: &str,
    partition: i32,
    batch: &Batch,
) -> PartitionProduceResponse {
    let mut request = produce_request(topic, partition, -1, batch.bytes());
    request.transactional_id = transactional_id.map(|id| TransactionalId(text(id)));
    if version >= 13 {
        let known = client.metadata(12, &[topic], false);
        request.topic_data[0].topic_id = known.topics[0].topic_id;
    }
    client.call(version, &request).responses.remove(0).partition_responses.remove(0)
}

/// What ends a transaction in the logs of its partitions, as a coordinator writes it.
#[derive(Clone, Copy, Debug)]
pub struct Marker {
    /// Of the producer.
    pub producer_id: i64,
    /// Of the producer, or what follows it.
    pub epoch: i16,
    /// Or aborts.
    pub commits: bool,
    /// Of the coordinator.
    pub coordinator_epoch: i32,
    /// 2 where each transaction has an epoch; told from version 2 of the request on.
    pub transaction_version: u8,
}

impl Marker {
    /// The first coordinator's for the open transaction of a producer of the first generation.
    #[must_use]
    pub fn of(producer: &Transactional, commits: bool) -> Self {
        let (producer_id, epoch) = (producer.producer_id, producer.epoch);
        Self { producer_id, epoch, commits, coordinator_epoch: 0, transaction_version: 0 }
    }

    /// One WriteTxnMarkers for partitions of a topic: their codes.
    ///
    /// # Panics
    /// When there is no answer.
    pub fn write(&self, client: &mut Client, version: i16, topic: &str, to: &[i32]) -> Vec<i16> {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(topic_name(topic))
            .with_partition_indexes(to.to_vec());
        let marker = WritableTxnMarker::default()
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_transaction_result(self.commits)
            .with_coordinator_epoch(self.coordinator_epoch)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        let mut body = BytesMut::new();
        request.encode(&mut body, 1).expect("encodes");
        if version >= 2 {
            // The crate has version 1 alone: what is new stands before the tags of the marker and of the request.
            body.truncate(body.len() - 2);
            body.extend_from_slice(&[self.transaction_version, 0, 0]);
        }
        let id = client.send_body(WriteTxnMarkersRequest::KEY, version, 2, &body).expect("sends");
        let answer = client.receive::<WriteTxnMarkersRequest>(1, id).expect("an answer");
        let results = &answer.markers[0].topics[0].partitions;
        let code = |index: &i32| {
            let result = results.iter().find(|result| result.partition_index == *index);
            result.expect("an answer for each partition").error_code
        };
        to.iter().map(code).collect()
    }
}

fn topics(partitions: Partitions<'_>) -> Vec<AddPartitionsToTxnTopic> {
    let topics = partitions.iter().map(|(topic, partitions)| {
        AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.to_vec())
    });
    topics.collect()
}

/// The order of the answer is nobody's promise.
fn codes(results: &[AddPartitionsToTxnTopicResult], partitions: Partitions<'_>) -> Vec<i16> {
    let code = |topic: &str, index: i32| {
        let topic = results.iter().find(|result| result.name.as_str() == topic)?;
        let mut results = topic.results_by_partition.iter();
        results.find(|result| result.partition_index == index)
    };
    let asked = partitions
        .iter()
        .flat_map(|(topic, indexes)| indexes.iter().map(move |index| (*topic, *index)));
    asked
        .map(|(topic, index)| {
            code(topic, index).expect("an answer for each partition").partition_error_code
        })
        .collect()
}
