//! Rules of the APIs of idempotent and transactional producers.

use controller::acl::AclOperation::{
    ClusterAction, Describe, IdempotentWrite, Read, TwoPhaseCommit, Write,
};
use controller::acl::ResourceType::{Group, Topic, TransactionalId};
use kafka_protocol::messages as m;
use kelda_coordinator::topics::is_internal;
use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;

use super::{CLUSTER_DENIED, GROUP_DENIED, Rule, TOPIC_DENIED, TRANSACTION_DENIED, Verdict};
use crate::authorization::Caller;

impl Rule for m::InitProducerIdRequest {
    type Response = m::InitProducerIdResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let (is_allowed, code) = match &self.transactional_id {
            Some(id) => (
                caller.allows(Write, TransactionalId, id)
                    && (!self.enable_2_pc || caller.allows(TwoPhaseCommit, TransactionalId, id)),
                TRANSACTION_DENIED,
            ),
            // WRITE on any topic includes idempotence (KIP-679).
            None => (
                caller.may_any(Write, Topic) || caller.allows_cluster(IdempotentWrite),
                CLUSTER_DENIED,
            ),
        };
        Verdict::allow_if(is_allowed, || {
            Self::Response::default().with_error_code(code).with_producer_epoch(-1)
        })
    }
}

impl Rule for m::AddPartitionsToTxnRequest {
    type Response = m::AddPartitionsToTxnResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::add_partitions_to_txn_response as r;
        // Only brokers send these versions (KIP-890).
        if caller.version() >= 4 {
            return Verdict::allow_if(caller.allows_cluster(ClusterAction), || {
                Self::Response::default().with_error_code(CLUSTER_DENIED)
            });
        }
        let topics = &self.v3_and_below_topics;
        let errors = if caller.allows(Write, TransactionalId, &self.v3_and_below_transactional_id) {
            let is_denied = |name: &str| is_internal(name) || !caller.allows(Write, Topic, name);
            topics.iter().map(|topic| is_denied(&topic.name).then_some(TOPIC_DENIED)).collect()
        } else if topics.is_empty() {
            return Verdict::Deny(Self::Response::default());
        } else {
            vec![Some(TRANSACTION_DENIED); topics.len()]
        };
        // One denied topic fails the whole request.
        Verdict::allow_if(errors.iter().all(Option::is_none), || {
            let results = topics.iter().zip(&errors).map(|(topic, error)| {
                let partitions = topic.partitions.iter().map(|&index| {
                    let other = if caller.image().topics().has(&topic.name, PartitionIndex(index)) {
                        ErrorCode::OperationNotAttempted
                    } else {
                        ErrorCode::UnknownTopicOrPartition
                    };
                    r::AddPartitionsToTxnPartitionResult::default()
                        .with_partition_index(index)
                        .with_partition_error_code(error.unwrap_or(other as i16))
                });
                r::AddPartitionsToTxnTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_results_by_partition(partitions.collect())
            });
            Self::Response::default().with_results_by_topic_v3_and_below(results.collect())
        })
    }
}

impl Rule for m::AddOffsetsToTxnRequest {
    type Response = m::AddOffsetsToTxnResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let failed = |code| Self::Response::default().with_error_code(code);
        if !caller.allows(Write, TransactionalId, &self.transactional_id) {
            return Verdict::Deny(failed(TRANSACTION_DENIED));
        }
        Verdict::allow_if(caller.allows(Read, Group, &self.group_id), || failed(GROUP_DENIED))
    }
}

impl Rule for m::EndTxnRequest {
    type Response = m::EndTxnResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        Verdict::allow_if(caller.allows(Write, TransactionalId, &self.transactional_id), || {
            Self::Response::default().with_error_code(TRANSACTION_DENIED)
        })
    }
}

impl Rule for m::DescribeTransactionsRequest {
    type Response = m::DescribeTransactionsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let ids = &mut self.transactional_ids;
        let denied = caller.remove_denied(Describe, TransactionalId, ids, |id| id);
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for state in &mut response.transaction_states {
                state.topics.retain(|topic| caller.may(Describe, Topic, &topic.topic));
            }
            response.transaction_states.extend(denied.into_iter().map(|id| {
                m::describe_transactions_response::TransactionState::default()
                    .with_transactional_id(id)
                    .with_error_code(TRANSACTION_DENIED)
            }));
        })
    }
}

impl Rule for m::ListTransactionsRequest {
    type Response = m::ListTransactionsResponse;

    fn screen(&mut self, _: &Caller<'_>) -> Verdict<Self::Response> {
        Verdict::amend(|caller, response: &mut Self::Response| {
            let states = &mut response.transaction_states;
            states.retain(|state| caller.may(Describe, TransactionalId, &state.transactional_id));
        })
    }
}
