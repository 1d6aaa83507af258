//! Transactional producers that send offsets, with the requests of Java 2.8 and of Java 4.

use std::rc::Rc;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, TopicName, TransactionalId, TxnOffsetCommitRequest,
};
use kelda_client::client::text;
use protocol_compat::batch::ProducerStamp;

use super::members::fetch_offset;
use super::{INPUT, Router, Target};
use crate::sim::cluster::Cluster;
use crate::sim::model::{LogModel, Transaction};
use crate::sim::random;
use crate::sim::workload::{produce_request, stamp};

const TRANSACTION_TIMEOUT_MS: i32 = 900_000;

pub(super) struct Producer {
    /// The transactional id, the topic, and the group that gets the offsets.
    name: &'static str,
    /// Whether the client adds partitions itself, as before KIP-890.
    adds_partitions: bool,
    pub(super) router: Router,
    log: Rc<LogModel>,
    stamp: ProducerStamp,
    /// The number of committed transactions, which is also the group's offset.
    committed: i64,
}

impl Producer {
    /// Initialises a producer that writes to the topic `name`.
    pub(super) async fn start(
        cluster: &Rc<Cluster>,
        (name, log): (&'static str, Rc<LogModel>),
        adds_partitions: bool,
    ) -> Self {
        let mut router = Router::new(cluster);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(name))))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let response = router.insist(Target::Transaction(name), 4, &request).await;
        let stamp = stamp(response.producer_id.0, response.producer_epoch);
        Self { name, adds_partitions, router, log, stamp, committed: 0 }
    }

    fn id(&self) -> TransactionalId {
        TransactionalId(text(self.name))
    }

    async fn produce(&mut self, transaction: &Rc<Transaction>) {
        let name = TopicName(text(self.name));
        if self.adds_partitions {
            let topic = AddPartitionsToTxnTopic::default().with_name(name.clone());
            let request = AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(self.id())
                .with_v3_and_below_producer_id(self.stamp.id.0.into())
                .with_v3_and_below_producer_epoch(self.stamp.epoch.0)
                .with_v3_and_below_topics(vec![topic.with_partitions(vec![0])]);
            self.router.insist(Target::Transaction(self.name), 3, &request).await;
        }
        let batch = self.log.next_batch(&mut self.stamp, Some(transaction));
        let mut request = produce_request(&self.log, &batch).with_transactional_id(Some(self.id()));
        request.topic_data[0].name = name;
        let version = if self.adds_partitions { 9 } else { 12 };
        let response = self.router.insist(Target::Leader(self.name), version, &request).await;
        self.log.acknowledged(&batch, response.responses[0].partition_responses[0].base_offset);
    }

    async fn send_offset(&mut self) {
        let group = GroupId(text(self.name));
        if self.adds_partitions {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.id())
                .with_producer_id(self.stamp.id.0.into())
                .with_producer_epoch(self.stamp.epoch.0)
                .with_group_id(group.clone());
            self.router.insist(Target::Transaction(self.name), 3, &request).await;
        }
        let partition =
            TxnOffsetCommitRequestPartition::default().with_committed_offset(self.committed + 1);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(TopicName(text(INPUT)));
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id())
            .with_group_id(group)
            .with_producer_id(self.stamp.id.0.into())
            .with_producer_epoch(self.stamp.epoch.0)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let version = if self.adds_partitions { 3 } else { 5 };
        self.router.insist(Target::Group(self.name), version, &request).await;
    }

    pub(super) async fn run_transaction(&mut self) {
        let transaction = Rc::new(Transaction::default());
        self.produce(&transaction).await;
        self.send_offset().await;
        let commits = !random::one_in(4);
        if commits {
            transaction.request_commit();
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id())
            .with_producer_id(self.stamp.id.0.into())
            .with_producer_epoch(self.stamp.epoch.0)
            .with_committed(commits);
        let version = if self.adds_partitions { 3 } else { 5 };
        let response = self.router.insist(Target::Transaction(self.name), version, &request).await;
        transaction.observe(commits, format_args!("EndTxn of the {}", self.name));
        if !self.adds_partitions {
            self.stamp = stamp(response.producer_id.0, response.producer_epoch);
        }
        self.committed += i64::from(commits);
        // A coordinator that has been replaced may not know that yet, and return an older offset.
        if let Ok(offset) = fetch_offset(&mut self.router, self.name).await {
            assert!(offset <= self.committed, "an aborted offset is committed: {offset}");
        }
    }
}
