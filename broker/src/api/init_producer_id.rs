//! InitProducerId (22), v0 to v5. KIP-98, KIP-360 (a producer that goes on after an error).

use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use kelda_coordinator::txn::transaction::{Beginner, Producer};
use kelda_coordinator::txn::{TxnRequest, TxnResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{ProducerEpoch, ProducerId};

use crate::coordination::transactions;
use crate::core::Core;
use crate::kraft::producer_ids::next_id;

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let answer = InitProducerIdResponse::default();
    match begin(core, &request).await {
        Ok(producer) => {
            answer.with_producer_id(producer.id.0.into()).with_producer_epoch(producer.epoch.0)
        }
        Err(code) => answer
            .with_error_code(code.code())
            .with_producer_id((-1).into())
            .with_producer_epoch(-1),
    }
}

async fn begin(core: &Rc<Core>, request: &InitProducerIdRequest) -> Result<Producer, ErrorCode> {
    let expected = match (request.producer_id.0, request.producer_epoch) {
        (-1, -1) => None,
        (-1, _) | (_, -1) => return Err(ErrorCode::InvalidRequest),
        (id, epoch) => Some(Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }),
    };
    let Some(transactional_id) = &request.transactional_id else {
        return Ok(Producer { id: next_id(core).await?, epoch: ProducerEpoch(0) });
    };
    if transactional_id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let timeout_ms = request.transaction_timeout_ms;
    if timeout_ms <= 0 || timeout_ms > core.config().transactions.timeout_max_ms {
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    let id: Arc<str> = (&***transactional_id).into();
    let by = Beginner { expected, timeout_ms, fresh_id: None };
    match transactions::ask(core, &id, TxnRequest::Begin { id: Arc::clone(&id), by }).await {
        TxnResponse::Producer(producer) => Ok(producer),
        TxnResponse::Failed(code) => Err(code),
        _ => Err(ErrorCode::UnknownServerError),
    }
}
