//! The parts in memory, and the order in which they leave.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::PartId;

/// A tiny part is charged this much, for its entries in the maps.
const MIN_CHARGE_BYTES: u64 = 512;

/// Parts that a long scan has passed leave first, then the least recently used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_wanted: bool,
    used_at: u64,
}

#[derive(Default)]
pub(super) struct Memory {
    parts: BTreeMap<PartId, (Bytes, Rank)>,
    order: BTreeMap<Rank, PartId>,
    bytes: u64,
    clock: u64,
}

fn charge(part: &Bytes) -> u64 {
    (part.len() as u64).max(MIN_CHARGE_BYTES)
}

impl Memory {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn contains(&self, id: &PartId) -> bool {
        self.parts.contains_key(id)
    }

    pub(super) fn get(&mut self, id: &PartId) -> Option<Bytes> {
        self.rerank(id, true).cloned()
    }

    pub(super) fn mark_passed(&mut self, id: &PartId) {
        self.rerank(id, false);
    }

    fn rerank(&mut self, id: &PartId, is_wanted: bool) -> Option<&Bytes> {
        let (part, rank) = self.parts.get_mut(id)?;
        self.order.remove(rank);
        self.clock += 1;
        *rank = Rank { is_wanted, used_at: self.clock };
        self.order.insert(*rank, id.clone());
        Some(part)
    }

    pub(super) fn insert(&mut self, id: PartId, part: Bytes) {
        self.clock += 1;
        let rank = Rank { is_wanted: true, used_at: self.clock };
        self.bytes += charge(&part);
        self.order.insert(rank, id.clone());
        if let Some((old, rank)) = self.parts.insert(id, (part, rank)) {
            self.order.remove(&rank);
            self.bytes -= charge(&old);
        }
    }

    /// Removes the next part, and tells whether a long scan had passed it.
    pub(super) fn evict(&mut self) -> Option<(PartId, Bytes, bool)> {
        let (rank, id) = self.order.pop_first()?;
        let (part, _) = self.parts.remove(&id)?;
        self.bytes -= charge(&part);
        Some((id, part, !rank.is_wanted))
    }

    pub(super) fn remove_object(&mut self, key: &str) {
        for (_, (part, rank)) in self.parts.extract_if(PartId::all(key), |_, _| true) {
            self.order.remove(&rank);
            self.bytes -= charge(&part);
        }
    }
}
