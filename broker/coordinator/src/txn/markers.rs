//! [`Markers`]: the job that tells the partitions of a transaction how it has ended.

use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;

use super::transaction::{Partitions, Producer, State, Transaction};

/// Markers to be written: how a producer's transaction ended, told to each partition in it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Markers {
    /// The transactional id.
    pub id: Arc<str>,
    /// Whom they name.
    pub producer: Producer,
    /// Whether what it wrote counts.
    pub commit: bool,
    /// `transaction.version` that the client speaks.
    pub client_version: i16,
    /// Where to; those that have one are taken out.
    pub partitions: Partitions,
}

impl Markers {
    /// Those of a transaction that is decided.
    pub(super) fn of(id: &Arc<str>, transaction: &Transaction) -> Self {
        Self {
            id: Arc::clone(id),
            producer: transaction.producer,
            commit: transaction.state == State::PrepareCommit,
            client_version: transaction.client_version,
            partitions: transaction.partitions.clone(),
        }
    }

    /// What became of the marker for one partition.
    pub fn told(&mut self, topic: &Arc<str>, partition: PartitionIndex, code: ErrorCode) {
        let is_done = match code {
            // The partition is gone, or has heard of a later epoch of the producer: it needs none.
            ErrorCode::None
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::InvalidProducerEpoch => true,
            _ => false,
        };
        if let Some(partitions) = self.partitions.get_mut(topic).filter(|_| is_done) {
            partitions.remove(&partition);
            if partitions.is_empty() {
                self.partitions.remove(topic);
            }
        }
    }
}
