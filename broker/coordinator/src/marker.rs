//! A transactional producer, and the marker that ends its transaction.

use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::{ProducerEpoch, ProducerId, Timestamp};
use storage::format::marker::{self, EndTxnMarker};

/// How a producer's transaction ended, for one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Marker {
    /// The producer.
    pub producer_id: ProducerId,
    /// Its epoch: from transactions of version 2 on one above that of the records.
    pub producer_epoch: ProducerEpoch,
    /// The epoch of the coordinator that decided.
    pub coordinator_epoch: i32,
    /// Whether the records count.
    pub commit: bool,
    /// `transaction.version` of the client.
    pub transaction_version: i16,
}

impl Marker {
    /// The control batch that says it.
    #[must_use]
    pub fn batch(&self, now: Timestamp) -> Bytes {
        let marker = EndTxnMarker {
            aborted: !self.commit,
            coordinator_epoch: self.coordinator_epoch,
            timestamp: now,
        };
        marker::build(self.producer_id, self.producer_epoch, &marker)
    }
}

/// Who writes in a transaction.
#[derive(Clone, Debug)]
pub struct Transactional {
    /// The transactional id.
    pub id: Arc<str>,
    /// The producer's id.
    pub producer_id: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
}
