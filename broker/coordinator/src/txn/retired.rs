//! Finds the producer ids whose latest epoch may be in lost records.
//!
//! Any epoch of such an id may belong to a fenced producer, and the next one may have been issued.
//! The coordinator therefore rejects the id, and gives its transactional id a new one. The evidence
//! is in the log and the metadata, so each load finds it until the transactional id is rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller::MetadataImage;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId};

use super::transaction::{Producer, Transaction};
use crate::topics::TRANSACTION_TOPIC;

/// The retired producer ids of one partition of `__transaction_state`.
#[derive(Debug, Default)]
pub(super) struct Retired {
    pub(super) partition: PartitionIndex,
    /// The leader epoch of the batch that is being loaded.
    pub(super) batch_epoch: LeaderEpoch,
    /// The last place where an offline repair gave records up.
    pub(super) repaired_at: Option<Offset>,
    /// During a load: where the latest record of each transactional id stands.
    positions: BTreeMap<Arc<str>, (LeaderEpoch, Offset)>,
    /// Lower producer ids precede a restore of the whole cluster.
    restore_id: Option<ProducerId>,
    ids: BTreeSet<ProducerId>,
}

impl Retired {
    /// Notes a loaded record.
    pub(super) fn observe(&mut self, id: &Arc<str>, offset: Offset, is_tombstone: bool) {
        if is_tombstone {
            self.positions.remove(id);
        } else {
            self.positions.insert(Arc::clone(id), (self.batch_epoch, offset));
        }
    }

    /// Retires the producers of the loaded records that precede a loss.
    pub(super) fn finish_load<'a>(
        &mut self,
        image: &MetadataImage,
        transaction: impl Fn(&str) -> Option<&'a Transaction>,
    ) {
        let topic = image.topics().by_name(TRANSACTION_TOPIC);
        let loss_epoch =
            topic.and_then(|it| controller::history::loss_epoch(image, it.id(), self.partition));
        for (id, (epoch, offset)) in std::mem::take(&mut self.positions) {
            if (Some(epoch) < loss_epoch || Some(offset) < self.repaired_at)
                && let Some(transaction) = transaction(&id)
            {
                self.ids.extend([transaction.producer.id, transaction.client().id]);
            }
        }
        if !self.ids.is_empty() {
            tracing::warn!(
                partition = %self.partition,
                producer_ids = self.ids.len(),
                "{TRANSACTION_TOPIC} may have lost records: fenced the producers from before the loss"
            );
        }
    }

    pub(super) fn configure(&mut self, image: &MetadataImage) {
        self.restore_id = controller::history::restore_producer_id(image);
    }

    pub(super) fn contains(&self, id: ProducerId) -> bool {
        id.0 >= 0 && Some(id) < self.restore_id || self.ids.contains(&id)
    }

    /// Uses up the epochs of a retired producer, so that its record fences it after the next load.
    pub(super) fn seal(&self, transaction: Transaction) -> Transaction {
        if !self.contains(transaction.producer.id) {
            return transaction;
        }
        let producer = Producer { epoch: ProducerEpoch(i16::MAX), ..transaction.producer };
        Transaction { producer, last_epoch: None, ..transaction }
    }
}
