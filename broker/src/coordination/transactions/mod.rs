//! Transactions as the partitions and APIs of this broker see them: questions to coordinators ([`ask`]), partitions on their way
//! into a transaction ([`entry`]), and the markers that end one ([`markers`]). The rules are in [`kelda_coordinator::txn`].

pub(crate) mod markers;
pub(crate) mod remote;
pub(crate) mod verification;

use std::rc::Rc;

use kelda_coordinator::TxnShard;
use kelda_coordinator::topics::TRANSACTION_TOPIC;
use kelda_coordinator::txn::{TxnRequest, TxnResponse};
use protocol_compat::ErrorCode;
use protocol_compat::hashing::coordinator_partition;
use protocol_compat::ids::PartitionIndex;

use super::host::{ask_in, shards_of};
use crate::core::Core;
use crate::kraft::producer_ids::next_id;
use crate::quota::limit::Limit;

pub(crate) use self::verification::{Entry, admit};

/// Asks the coordinator of a transactional id.
pub(crate) async fn ask(core: &Rc<Core>, id: &str, request: TxnRequest) -> TxnResponse {
    if id.is_empty() {
        return TxnResponse::Failed(ErrorCode::InvalidRequest);
    }
    let count =
        core.image().topics().by_name(TRANSACTION_TOPIC).map(|topic| topic.partition_count());
    let count = count.and_then(|count| i32::try_from(count).ok()).unwrap_or(0);
    let Some(partition) = coordinator_partition(id, count).map(PartitionIndex) else {
        return TxnResponse::Failed(ErrorCode::NotCoordinator);
    };
    let answer = ask_in::<TxnShard>(core, partition, request.clone()).await;
    let adds = matches!(request, TxnRequest::Add { .. });
    if adds && answer == TxnResponse::Failed(ErrorCode::PolicyViolation) {
        Limit::TransactionalIds.report(core, None);
    }
    if answer != TxnResponse::NeedsId {
        return answer;
    }
    match next_id(core).await {
        Ok(fresh) => ask_in::<TxnShard>(core, partition, request.with_id(fresh)).await,
        Err(code) => TxnResponse::Failed(code),
    }
}

/// Asks every coordinator of this broker.
pub(crate) async fn ask_all(core: &Rc<Core>, request: TxnRequest) -> Vec<TxnResponse> {
    let mut answers = Vec::new();
    for partition in shards_of(core, TRANSACTION_TOPIC) {
        answers.push(ask_in::<TxnShard>(core, partition, request.clone()).await);
    }
    answers
}
