//! EndTxn (26), v0 to v5. KIP-98, KIP-890 (each end raises the producer's epoch).

use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse};
use kelda_coordinator::txn::transaction::{Producer, RAISES_EPOCHS};
use kelda_coordinator::txn::{TxnRequest, TxnResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{ProducerEpoch, ProducerId};

use crate::coordination::transactions;
use crate::core::Core;

/// The first version of clients that leave it to the brokers to add partitions.
const RAISES_SINCE: i16 = 5;

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    version: i16,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let id: Arc<str> = (&**request.transactional_id).into();
    let end = TxnRequest::End {
        id: Arc::clone(&id),
        producer: Producer {
            id: ProducerId(request.producer_id.0),
            epoch: ProducerEpoch(request.producer_epoch),
        },
        commit: request.committed,
        client_version: if version >= RAISES_SINCE { RAISES_EPOCHS } else { 0 },
        fresh_id: None,
    };
    let code = match transactions::ask(core, &id, end).await {
        TxnResponse::Producer(producer) => {
            return EndTxnResponse::default()
                .with_producer_id(producer.id.0.into())
                .with_producer_epoch(producer.epoch.0);
        }
        TxnResponse::Failed(code) => code,
        _ => ErrorCode::UnknownServerError,
    };
    EndTxnResponse::default()
        .with_error_code(code.code())
        .with_producer_id((-1).into())
        .with_producer_epoch(-1)
}
