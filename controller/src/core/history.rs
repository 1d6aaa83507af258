//! What the active controller writes so that no id or epoch of lost metadata is issued again, and
//! so that its history differs from that of every other quorum.

use kafka_protocol::messages::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse, BrokerHeartbeatRequest,
};
use protocol_compat::ids::BrokerId;
use storage::mutation::Safeguard;

use super::Core;
use crate::decide::epochs::Cause;
use crate::decide::{brokers, epochs, producer_ids};
use crate::error::ControllerError;
use crate::records::MetadataRecord;
use crate::{bootstrap, clock, history, log_report};

impl Core {
    /// Runs before the first decision of an epoch.
    pub(super) fn record_history(&mut self) -> Result<(), ControllerError> {
        self.has_skipped_ids = false;
        if history::quorum_id(self.replay.image()).is_none() {
            // A repair may have dropped the record of an id that other nodes know.
            let id = self.node.quorum_id().unwrap_or_else(bootstrap::random_id);
            self.append(&[history::record(history::QUORUM_ID, &id)])?;
        }
        let recorded = history::epoch_floor(self.replay.image());
        let floor = self.node.epoch_after_last_loss().filter(|floor| Some(*floor) > recorded);
        let Some(floor) = floor.filter(|_| !Safeguard::UniqueIds.is_disabled()) else {
            return Ok(());
        };
        // Every floor that was recorded after the backup is above the backup's epoch.
        let is_restore = self.node.restored_from().is_some_and(|epoch| recorded <= Some(epoch));
        if is_restore {
            let now_ms = clock::now_ms();
            let mut records = self.with_context(|it, _, _| producer_ids::retire_all(it, now_ms));
            records.push(history::record(history::RESTORE_EPOCH, &floor.0));
            self.append(&records)?;
            tracing::warn!("restored from a backup: fenced all transactional producers");
        }
        let cause = if is_restore { Cause::Restore } else { Cause::Loss };
        let records = self.with_context(|context, _, _| epochs::raise_all(context, floor, cause));
        tracing::warn!(epoch = %floor, "metadata was restored or repaired: raised all leader epochs");
        self.append(&records)
    }

    /// Runs before every append, so that a new leader learns of a loss no later than of its election.
    pub(super) fn record_losses(&mut self, next: &[MetadataRecord]) -> Result<(), ControllerError> {
        if Safeguard::UniqueIds.is_disabled() {
            return Ok(());
        }
        if epochs::may_lose_schemas(self.replay.image(), next) {
            self.append(&history::note_schema_loss(self.replay.image(), clock::now_ms()))?;
        }
        self.append(&epochs::transaction_losses(self.replay.image(), next))
    }

    /// Runs before a heartbeat can make its broker a leader.
    pub(super) fn raise_epochs_above_logs(
        &mut self,
        request: &BrokerHeartbeatRequest,
    ) -> Result<(), ControllerError> {
        let (broker, logs) = (BrokerId(request.broker_id.0), log_report::read_epochs(request));
        if logs.is_empty() {
            return Ok(());
        }
        let records = self.with_context(|context, _, _| {
            match brokers::check_epoch(context, broker, request.broker_epoch) {
                Ok(_) => epochs::raise_above_logs(context, broker, &logs, clock::now_ms()),
                Err(_) => Vec::new(),
            }
        });
        if !records.is_empty() {
            tracing::warn!(
                %broker,
                partitions = records.len() - 1,
                "the metadata is older than a broker's logs: raised the leader epochs"
            );
        }
        self.append(&records)
    }

    pub(crate) fn allocate_producer_ids(
        &mut self,
        request: &AllocateProducerIdsRequest,
    ) -> Result<AllocateProducerIdsResponse, ControllerError> {
        let skips = !self.has_skipped_ids && !Safeguard::UniqueIds.is_disabled();
        let skip_at_ms = skips.then(clock::now_ms);
        let response = self.decide(|it, _, _| producer_ids::allocate(it, request, skip_at_ms))?;
        self.has_skipped_ids |= response.error_code == 0;
        Ok(response)
    }
}
