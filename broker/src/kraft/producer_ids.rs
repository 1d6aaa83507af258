//! Producer ids, allocated from the controller in blocks.

use std::rc::Rc;

use kafka_protocol::messages::{AllocateProducerIdsRequest, BrokerId};
use protocol_compat::ErrorCode;
use protocol_compat::ids::ProducerId;
use tokio::time::timeout;

use super::active::BRIEF_PATIENCE;
use crate::core::Core;

/// Ids that the controller gave to this core and that no producer has yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProducerIdBlock {
    next: i64,
    end: i64,
}

impl ProducerIdBlock {
    pub(crate) fn take(&mut self) -> Option<i64> {
        let id = self.next;
        (id < self.end).then(|| {
            self.next += 1;
            id
        })
    }
}

/// An id that no producer has.
///
/// # Errors
/// The controller gives none now.
pub(crate) async fn next_id(core: &Rc<Core>) -> Result<ProducerId, ErrorCode> {
    loop {
        // A broker that ran through a restore of the controllers holds a retired block.
        let first = controller::history::restore_producer_id(&core.image());
        let next = core.producer_ids.borrow_mut().take().map(ProducerId);
        if let Some(id) = next.filter(|id| Some(*id) >= first) {
            return Ok(id);
        }
        let request = AllocateProducerIdsRequest::default()
            .with_broker_id(BrokerId(core.shared.node_id().0))
            .with_broker_epoch(core.shared.broker_epoch());
        let block = timeout(BRIEF_PATIENCE, core.shared.controller.ask(request)).await;
        let block = block.map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
        if block.error_code != 0 {
            // Clients try again; the code of the controller means nothing to them.
            tracing::warn!(code = block.error_code, "AllocateProducerIds request failed");
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        let start = block.producer_id_start.0;
        let fresh = ProducerIdBlock { next: start, end: start + i64::from(block.producer_id_len) };
        // Another request may have brought a block meanwhile: ids of the older one are skipped, never given twice.
        *core.producer_ids.borrow_mut() = fresh;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_gives_each_id_once() {
        let mut block = ProducerIdBlock { next: 1000, end: 1002 };
        assert_eq!([block.take(), block.take(), block.take()], [Some(1000), Some(1001), None]);
    }
}
