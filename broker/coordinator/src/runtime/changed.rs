//! The shards that have changed in a turn.

use protocol_compat::ids::PartitionIndex;

/// A sorted set that keeps its memory, because most turns fill and empty it.
#[derive(Default)]
pub(super) struct Changed(Vec<PartitionIndex>);

impl Changed {
    pub(super) fn insert(&mut self, partition: PartitionIndex) {
        if let Err(at) = self.0.binary_search(&partition) {
            self.0.insert(at, partition);
        }
    }

    pub(super) fn insert_all<'a>(&mut self, partitions: impl Iterator<Item = &'a PartitionIndex>) {
        partitions.for_each(|partition| self.insert(*partition));
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&PartitionIndex) -> bool) {
        self.0.retain(keep);
    }

    pub(super) fn partitions(&self) -> &[PartitionIndex] {
        &self.0
    }
}
