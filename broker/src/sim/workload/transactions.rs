//! A producer that commits and aborts transactions across partitions.

use std::rc::Rc;

use kafka_protocol::messages::{EndTxnRequest, InitProducerIdRequest, TransactionalId};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::batch::ProducerStamp;
use protocol_compat::ids::BrokerId;

use super::records::{PRODUCE_VERSION, produce_request, stamp};
use super::{ABANDONED_TIMEOUT, Actor, TRANSACTIONAL, Workload};
use crate::sim::client::{Client, Outcome, check};
use crate::sim::model::{LogModel, Transaction};
use crate::sim::random;

const ID: &str = "transactions";
const KEY_TYPE: i8 = 1;

/// A clock jump can time a transaction out, and a delayed InitProducerId can fence the producer.
const FENCED: &[ErrorCode] = &[
    ErrorCode::ConcurrentTransactions,
    ErrorCode::InvalidProducerEpoch,
    ErrorCode::InvalidTxnState,
    ErrorCode::ProducerFenced,
    ErrorCode::TransactionAbortable,
];

#[derive(Default)]
pub(super) struct TransactionalProducer {
    /// The coordinator and the producer's epoch. After any error the producer initialises again.
    session: Option<(BrokerId, ProducerStamp)>,
}

async fn initialise(
    workload: &Workload,
    client: &mut Client,
) -> Outcome<(BrokerId, ProducerStamp)> {
    let coordinator = client.coordinator(KEY_TYPE, ID).await?;
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(ID))))
        .with_transaction_timeout_ms(10_000);
    let response = client.call(coordinator, 5, &request).await?;
    check(response.error_code, FENCED)?;
    workload.note_issued(response.producer_id.0, response.producer_epoch);
    Ok((coordinator, stamp(response.producer_id.0, response.producer_epoch)))
}

/// Writes one batch in a transaction that only its timeout can end. Returns the coordinator.
pub(super) async fn abandon(client: &mut Client, log: &LogModel) -> Outcome<BrokerId> {
    let id = TransactionalId(text("abandoned"));
    let (coordinator, leader) =
        (client.coordinator(KEY_TYPE, &id).await?, client.leader(log).await?);
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(ABANDONED_TIMEOUT.as_millis().try_into()?);
    let response = client.call(coordinator, 5, &request).await?;
    check(response.error_code, FENCED)?;
    let mut producer = stamp(response.producer_id.0, response.producer_epoch);
    let batch = log.next_batch(&mut producer, Some(&Rc::default()));
    let request = produce_request(log, &batch).with_transactional_id(Some(id));
    let response = client.call(leader, PRODUCE_VERSION, &request).await?;
    check(response.responses[0].partition_responses[0].error_code, FENCED)?;
    Ok(coordinator)
}

impl Actor for TransactionalProducer {
    const NAME: &str = "transactional producer";
    const PAUSE_MS: u64 = 900;

    async fn step(&mut self, workload: &Workload, client: &mut Client) -> Outcome {
        let (coordinator, producer) = match self.session.take() {
            Some(session) => session,
            None => initialise(workload, client).await?,
        };
        let transaction = Rc::new(Transaction::default());
        for log in workload.logs_of(&[TRANSACTIONAL]) {
            let leader = client.leader(&log).await?;
            // Each transaction has a new epoch, so sequence numbers restart at 0.
            let batch = log.next_batch(&mut { producer }, Some(&transaction));
            let request = produce_request(&log, &batch)
                .with_transactional_id(Some(TransactionalId(text(ID))));
            let response = client.call(leader, PRODUCE_VERSION, &request).await?;
            let response = &response.responses[0].partition_responses[0];
            check(response.error_code, FENCED)?;
            log.acknowledged(&batch, response.base_offset);
            random::pause(0..300).await;
        }
        let commits = random::one_in(2);
        if commits {
            transaction.request_commit();
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(TransactionalId(text(ID)))
            .with_producer_id(producer.id.0.into())
            .with_producer_epoch(producer.epoch.0)
            .with_committed(commits);
        let response = client.call(coordinator, 5, &request).await?;
        check(response.error_code, FENCED)?;
        tracing::debug!(commits, epoch = producer.epoch.0, "SIM transaction ended");
        transaction.observe(commits, format_args!("EndTxn on node {coordinator}"));
        workload.note_issued(response.producer_id.0, response.producer_epoch);
        self.session = Some((coordinator, stamp(response.producer_id.0, response.producer_epoch)));
        Ok(())
    }
}
