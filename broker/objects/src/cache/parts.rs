//! Names the cached ranges of objects, and orders them for eviction.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// A tiny part is charged this much, for its entries in the maps.
const MIN_CHARGE_BYTES: u64 = 512;

/// A range of an object that one request downloads. The parts of an object do not overlap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PartId {
    pub(super) key: Arc<str>,
    pub(super) object_size: u64,
    pub(super) start: u64,
    pub(super) end: u64,
}

impl PartId {
    /// The ids of all parts of an object.
    pub(super) fn all(key: &str) -> RangeInclusive<Self> {
        let id = |bound| Self { key: key.into(), object_size: bound, start: bound, end: bound };
        id(0)..=id(u64::MAX)
    }

    pub(super) fn len(&self) -> u64 {
        self.end - self.start
    }

    /// Another range of the same object.
    pub(super) fn with(&self, range: Range<u64>) -> Self {
        Self { start: range.start, end: range.end, ..self.clone() }
    }

    /// The first of this object's parts in `map` that ends after `position`.
    pub(super) fn first_after<V>(&self, map: &BTreeMap<Self, V>, position: u64) -> Option<Self> {
        let here = self.with(position..u64::MAX);
        let before = map.range(&self.with(0..0)..=&here).next_back();
        let found = before.filter(|(id, _)| id.end > position);
        let found = found.or_else(|| map.range(here..=self.with(u64::MAX..u64::MAX)).next());
        found.map(|(id, _)| id.clone())
    }
}

/// Parts that a scan has passed leave first, then the least recently used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_wanted: bool,
    used_at: u64,
}

/// The parts in memory, or those on disk.
pub(super) struct Parts<V> {
    parts: BTreeMap<PartId, (V, Rank)>,
    order: BTreeMap<Rank, PartId>,
    bytes: u64,
    clock: u64,
}

fn charge(id: &PartId) -> u64 {
    id.len().max(MIN_CHARGE_BYTES)
}

impl<V: Clone> Parts<V> {
    pub(super) fn new() -> Self {
        Self { parts: BTreeMap::new(), order: BTreeMap::new(), bytes: 0, clock: 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn first_after(&self, object: &PartId, position: u64) -> Option<PartId> {
        object.first_after(&self.parts, position)
    }

    pub(super) fn get(&mut self, id: &PartId) -> Option<V> {
        self.rerank(id, true).cloned()
    }

    /// Marks the parts that end within `passed`.
    pub(super) fn mark_passed(&mut self, passed: &PartId) {
        let mut position = passed.start;
        while let Some(id) = self.first_after(passed, position).filter(|it| it.end <= passed.end) {
            self.rerank(&id, false);
            position = id.end;
        }
    }

    fn rerank(&mut self, id: &PartId, is_wanted: bool) -> Option<&V> {
        let (part, rank) = self.parts.get_mut(id)?;
        self.order.remove(rank);
        self.clock += 1;
        *rank = Rank { is_wanted, used_at: self.clock };
        self.order.insert(*rank, id.clone());
        Some(part)
    }

    pub(super) fn insert(&mut self, id: PartId, part: V) {
        self.remove(&id);
        self.clock += 1;
        let rank = Rank { is_wanted: true, used_at: self.clock };
        self.bytes += charge(&id);
        self.order.insert(rank, id.clone());
        self.parts.insert(id, (part, rank));
    }

    /// Removes the next part, and tells whether a scan had passed it.
    pub(super) fn evict(&mut self) -> Option<(PartId, V, bool)> {
        let (rank, id) = self.order.pop_first()?;
        let part = self.remove(&id)?;
        Some((id, part, !rank.is_wanted))
    }

    pub(super) fn remove(&mut self, id: &PartId) -> Option<V> {
        let (part, rank) = self.parts.remove(id)?;
        self.order.remove(&rank);
        self.bytes -= charge(id);
        Some(part)
    }

    pub(super) fn remove_object(&mut self, key: &str) {
        for (id, (_, rank)) in self.parts.extract_if(PartId::all(key), |_, _| true) {
            self.order.remove(&rank);
            self.bytes -= charge(&id);
        }
    }
}
