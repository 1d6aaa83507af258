//! DescribeTransactions (65), v0, and ListTransactions (66), v0 to v2. KIP-664, KIP-994 (by duration), KIP-1152 (by pattern).

use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::list_transactions_response::TransactionState as ListedState;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, TopicName, TransactionalId,
};
use kelda_client::client::text;
use kelda_coordinator::group::consumer::regex;
use kelda_coordinator::txn::transaction::{State, Transaction};
use kelda_coordinator::txn::{Listed, TxnRequest, TxnResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::Timestamp;

use crate::coordination::transactions;
use crate::core::Core;

/// Answers DescribeTransactions.
pub(crate) async fn handle(
    core: &Rc<Core>,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut states = Vec::with_capacity(request.transactional_ids.len());
    for transactional_id in request.transactional_ids {
        let id: Arc<str> = (&**transactional_id).into();
        let describe = TxnRequest::Describe(Arc::clone(&id));
        let state = match transactions::ask(core, &id, describe).await {
            TxnResponse::Described(transaction) => described(&transaction),
            TxnResponse::Failed(code) => failed(code),
            _ => failed(ErrorCode::UnknownServerError),
        };
        states.push(state.with_transactional_id(transactional_id));
    }
    DescribeTransactionsResponse::default().with_transaction_states(states)
}

fn failed(code: ErrorCode) -> TransactionState {
    TransactionState::default().with_error_code(code.code())
}

fn described(transaction: &Transaction) -> TransactionState {
    let topics = transaction.partitions.iter().map(|(topic, indexes)| {
        TopicData::default()
            .with_topic(TopicName(text(topic)))
            .with_partitions(indexes.iter().map(|index| index.0).collect())
    });
    TransactionState::default()
        .with_transaction_state(text(transaction.state.name()))
        .with_transaction_timeout_ms(transaction.timeout_ms)
        .with_transaction_start_time_ms(transaction.started.map_or(-1, |time| time.0))
        .with_producer_id(transaction.producer.id.0.into())
        .with_producer_epoch(transaction.producer.epoch.0)
        .with_topics(topics.collect())
}

/// Answers ListTransactions.
pub(crate) async fn list(
    core: &Rc<Core>,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let failed = |code: ErrorCode| ListTransactionsResponse::default().with_error_code(code.code());
    let mut listed = Vec::new();
    for shard in transactions::ask_all(core, TxnRequest::List).await {
        match shard {
            TxnResponse::Listed(list) => listed.extend(list),
            TxnResponse::Failed(code) => return failed(code),
            _ => {}
        }
    }
    let now = core.wall_clock();
    // There may be many, and the pattern may be costly.
    let done = core.shared.pool.call_heavy(move || filter(listed, request, now));
    done.await.unwrap_or_else(|_| failed(ErrorCode::CoordinatorNotAvailable))
}

fn filter(
    mut listed: Vec<Listed>,
    request: ListTransactionsRequest,
    now: Timestamp,
) -> ListTransactionsResponse {
    let answer = ListTransactionsResponse::default();
    let pattern = request.transactional_id_pattern.as_ref().filter(|pattern| !pattern.is_empty());
    let pattern = match pattern.map(|pattern| regex::compile(pattern)).transpose() {
        Ok(pattern) => pattern,
        Err(_) => return answer.with_error_code(ErrorCode::InvalidRegularExpression.code()),
    };
    let any_state = request.state_filters.is_empty();
    let (states, unknown): (Vec<_>, Vec<_>) =
        request.state_filters.into_iter().partition(|name| State::is_name(name));
    listed.retain(|listed| {
        let open_ms = now.0 - listed.started.map_or(-1, |time| time.0);
        (any_state || states.iter().any(|name| **name == *listed.state.name()))
            && (request.producer_id_filters.is_empty()
                || request.producer_id_filters.iter().any(|id| id.0 == listed.producer_id.0))
            && (request.duration_filter < 0 || open_ms > request.duration_filter)
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(&listed.id))
    });
    let states = listed.iter().map(|listed| {
        ListedState::default()
            .with_transactional_id(TransactionalId(text(&listed.id)))
            .with_producer_id(listed.producer_id.0.into())
            .with_transaction_state(text(listed.state.name()))
    });
    answer.with_unknown_state_filters(unknown).with_transaction_states(states.collect())
}
