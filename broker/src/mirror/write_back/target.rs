//! The requests with which a return reads and writes one partition of the source.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use controller::mirror::ReturnProducer;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{self as m, TopicName, TransactionalId};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::ids::Offset;
use tokio::time::Instant;

use super::pause_within;
use crate::core::Core;
use crate::mirror::halt::{Failure, Halt, Stop, Unequal};
use crate::mirror::link::LocalLink;
use crate::mirror::rules::marks::Named;
use crate::mirror::source::Address;
use crate::net::peer::requests;
use crate::runtime::lock;

/// Kafka's default limit, and a timeout that every source should accept.
const TRANSACTION_TIMEOUTS_MS: [i32; 2] = [900_000, 60_000];
const TRANSACTION_COORDINATOR: i8 = 1;

pub(super) struct Target {
    link: Rc<LocalLink>,
    pub(super) name: Named,
    /// By transactional id.
    coordinators: BTreeMap<String, Address>,
}

impl Target {
    pub(super) fn new(link: &Rc<LocalLink>, name: Named) -> Self {
        Self { link: Rc::clone(link), name, coordinators: BTreeMap::new() }
    }

    pub(super) fn forget_coordinators(&mut self) {
        self.coordinators.clear();
    }

    fn leader(&self) -> Result<(Address, i32), Failure> {
        self.link.source.view().leader(&self.name).map(|(address, epoch)| (address.clone(), epoch))
    }

    /// Waits for metadata that the broker has asked for after this call. All partitions share it.
    pub(super) async fn await_metadata(&self, core: &Core) -> Result<(), Failure> {
        let (start, now_ms, source) = (Instant::now(), core.wall_clock().0, &self.link.source);
        while lock(&source.health).contact_ms < Some(now_ms) {
            source.outdated.notify_one();
            pause_within(start, Failure::Unreachable).await?;
        }
        Ok(())
    }

    /// One of the special offsets of ListOffsets.
    pub(super) async fn offset(&self, timestamp: i64) -> Result<Offset, Failure> {
        let (marks, failure) = self
            .link
            .client
            .offsets_at(&self.link.source.view(), [self.name.clone()], timestamp)
            .await;
        let failure = || failure.map_or(Failure::Incomplete("offset"), |it| it.cause().clone());
        marks.get(&self.name).map(|it| Offset(it.offset)).ok_or_else(failure)
    }

    pub(super) async fn end(&self) -> Result<Offset, Failure> {
        self.offset(requests::LATEST).await
    }

    pub(super) async fn fetch(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<PartitionData, Failure> {
        self.link.client.fetch((&self.link.source.view(), &self.name), from, is_committed).await
    }

    /// As [`Self::fetch`], below the source's end. A service may throttle with empty responses, so
    /// only one that stays empty for a while is returned.
    pub(super) async fn fetch_existing(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<PartitionData, Failure> {
        let start = Instant::now();
        loop {
            let data = self.fetch(from, is_committed).await?;
            if has_batches(&data)
                || is_committed && data.last_stable_offset <= from.0
                || pause_within(start, Failure::NoBatch(from)).await.is_err()
            {
                return Ok(data);
            }
        }
    }

    /// Whether the source has no batch at an offset below its end. A service that throttles
    /// returns none of its earlier batches either.
    pub(super) async fn hides(&self, offset: Offset) -> Result<bool, Failure> {
        let start = self.offset(requests::EARLIEST).await?;
        let is_serving = start >= offset || has_batches(&self.fetch(start, false).await?);
        Ok(is_serving && !has_batches(&self.fetch(offset, false).await?))
    }

    /// Returns the batch's offset at the source.
    pub(super) async fn produce(
        &self,
        transactional_id: Option<&str>,
        batch: Bytes,
    ) -> Result<Offset, Halt> {
        let request = requests::foreign_produce(&self.name, transactional_id, batch);
        // Later versions would change the producer's epoch with each transaction.
        let response = self.link.client.call(&self.leader()?.0, 9, |_| request).await?;
        let result = response.responses.into_iter().flat_map(|it| it.partition_responses).next();
        match result.ok_or(Failure::Incomplete("partition"))? {
            it if it.error_code == 0 => Ok(Offset(it.base_offset)),
            it => Err(rejected(it.error_code)),
        }
    }

    async fn coordinator(&mut self, id: &str) -> Result<Address, Failure> {
        if !self.coordinators.contains_key(id) {
            let found = self
                .link
                .client
                .coordinator(&self.leader()?.0, TRANSACTION_COORDINATOR, id)
                .await?;
            self.coordinators.insert(id.to_owned(), found);
        }
        Ok(self.coordinators[id].clone())
    }

    /// For a known transactional id, this aborts its open transaction and fences its producer.
    pub(super) async fn init_producer(
        &mut self,
        id: Option<String>,
    ) -> Result<ReturnProducer, Failure> {
        let (to, operation) = match &id {
            Some(id) => (self.coordinator(id).await?, "WRITE"),
            None => (self.leader()?.0, "WRITE on the topics, or before Kafka 2.8 IDEMPOTENT_WRITE"),
        };
        let (start, mut timeouts) = (Instant::now(), &TRANSACTION_TIMEOUTS_MS[..]);
        loop {
            let request = m::InitProducerIdRequest::default()
                .with_transactional_id(id.as_deref().map(|it| TransactionalId(text(it))))
                .with_transaction_timeout_ms(timeouts[0]);
            let response = self.link.client.call(&to, 2, |_| request).await?;
            match ErrorCode::from_code(response.error_code) {
                Some(ErrorCode::None) => {
                    return Ok((id, response.producer_id.0, response.producer_epoch));
                }
                Some(ErrorCode::InvalidTransactionTimeout) if timeouts.len() > 1 => {
                    timeouts = &timeouts[1..]
                }
                Some(ErrorCode::ConcurrentTransactions) => {
                    pause_within(start, Failure::UnendedTransaction).await?
                }
                _ => return Err(Failure::Source(response.error_code, operation)),
            }
        }
    }

    /// Ends the transactions of these producers, which can write no more afterwards.
    pub(super) async fn fence(&mut self, producers: &[ReturnProducer]) -> Result<(), Failure> {
        for id in producers.iter().filter_map(|it| it.0.clone()) {
            self.init_producer(Some(id)).await?;
        }
        Ok(())
    }

    /// Fails for a source without transactions.
    pub(super) async fn check_transactions(&self) -> Result<(), Halt> {
        match self.link.client.lacks::<m::AddPartitionsToTxnRequest>(&self.leader()?.0).await {
            true => Err(Unequal::NoTransactions.into()),
            false => Ok(()),
        }
    }

    pub(super) async fn begin_transaction(
        &mut self,
        (id, producer_id, epoch): &ReturnProducer,
    ) -> Result<(), Failure> {
        let id = id.as_deref().unwrap_or_default();
        let topic = AddPartitionsToTxnTopic::default().with_name(TopicName(text(&self.name.0)));
        let request = m::AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(TransactionalId(text(id)))
            .with_v3_and_below_producer_id(m::ProducerId(*producer_id))
            .with_v3_and_below_producer_epoch(*epoch)
            .with_v3_and_below_topics(vec![topic.with_partitions(vec![self.name.1])]);
        let to = self.coordinator(id).await?;
        until_idle(async || {
            let topics = self
                .link
                .client
                .call(&to, 3, |_| request.clone())
                .await?
                .results_by_topic_v3_and_below;
            let result = topics.iter().flat_map(|it| &it.results_by_partition).next();
            Ok(result.ok_or(Failure::Incomplete("partition"))?.partition_error_code)
        })
        .await
    }

    pub(super) async fn end_transaction(
        &mut self,
        (id, producer_id, epoch): &ReturnProducer,
        commits: bool,
    ) -> Result<(), Failure> {
        let id = id.as_deref().unwrap_or_default();
        let request = m::EndTxnRequest::default()
            .with_transactional_id(TransactionalId(text(id)))
            .with_producer_id(m::ProducerId(*producer_id))
            .with_producer_epoch(*epoch)
            .with_committed(commits);
        let to = self.coordinator(id).await?;
        until_idle(async || {
            Ok(self.link.client.call(&to, 3, |_| request.clone()).await?.error_code)
        })
        .await
    }
}

fn has_batches(data: &PartitionData) -> bool {
    data.records.as_ref().is_some_and(|it| !it.is_empty())
}

/// Repeats a request while the coordinator is completing the producer's last transaction.
async fn until_idle(request: impl AsyncFn() -> Result<i16, Failure>) -> Result<(), Failure> {
    let start = Instant::now();
    loop {
        match request().await? {
            0 => return Ok(()),
            code if code == ErrorCode::ConcurrentTransactions.code() => {
                pause_within(start, Failure::UnendedTransaction).await?;
            }
            code => return Err(Failure::Source(code, "WRITE")),
        }
    }
}

/// A batch that the source's configs rule out needs an operator.
fn rejected(code: i16) -> Halt {
    let config = match ErrorCode::from_code(code) {
        Some(ErrorCode::InvalidTimestamp) => "message.timestamp.before.max.ms",
        Some(ErrorCode::MessageTooLarge) => "max.message.bytes",
        Some(ErrorCode::RecordListTooLarge) => "segment.bytes",
        Some(ErrorCode::InvalidRecord) => "rules for records",
        _ => return Failure::Source(code, "WRITE").into(),
    };
    Stop::Rejected(code, config).into()
}

/// Whether the source has lost or fenced a producer's state, so that only a new one can continue.
pub(super) fn is_fenced(failure: &Failure) -> bool {
    use ErrorCode::*;
    matches!(
        failure.source_code(),
        Some(
            OutOfOrderSequenceNumber
                | DuplicateSequenceNumber
                | UnknownProducerId
                | InvalidProducerEpoch
        ) | Some(ProducerFenced | InvalidTxnState | InvalidProducerIdMapping)
    )
}

/// What follows from a failure that no retry has ended.
pub(super) fn lasting(failure: Failure, cut: Offset) -> Stop {
    match failure {
        Failure::Shorter(end, _) if end < cut => Stop::SourceLost(cut),
        Failure::Shorter(..) => Unequal::Fenced(failure).into(),
        _ if is_fenced(&failure) => Unequal::Fenced(failure).into(),
        _ => Stop::Lasting(failure),
    }
}
