//! The logs whose segments must be synced before the journal can reuse its space, oldest first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::log::Pin;

/// A sync should cover about this much of a segment, to amortise its fixed cost.
const BYTES_PER_SYNC: u64 = 256 << 10;
/// A frame waits for the sync that is ahead of it at the device, so few logs must not sync much more.
const LAG_BYTES_MIN: u64 = 2 << 20;
const AGE_TICKS_MAX: u64 = 60;
const SYNCS_MAX: u64 = 32;

#[derive(Debug)]
struct Pinned {
    is_released: Arc<AtomicBool>,
    sequence: u64,
    consumed_bytes: u64,
    tick: u64,
}

impl Pinned {
    fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Acquire)
    }
}

#[derive(Debug)]
pub(super) struct Backlog<O> {
    syncing: Vec<Pinned>,
    waiting: VecDeque<(Pinned, O)>,
    ticks: u64,
    /// Replaces the usual number of concurrent syncs until the next tick.
    forced_syncs: Option<u64>,
}

impl<O> Default for Backlog<O> {
    fn default() -> Self {
        Self { syncing: Vec::new(), waiting: VecDeque::new(), ticks: 0, forced_syncs: None }
    }
}

impl<O> Backlog<O> {
    pub(super) fn pin(&mut self, owner: O, sequence: u64, consumed_bytes: u64) -> Pin {
        let pin = Pin(Arc::default());
        let (is_released, tick) = (Arc::clone(&pin.0), self.ticks);
        self.waiting.push_back((Pinned { is_released, sequence, consumed_bytes, tick }, owner));
        pin
    }

    pub(super) fn drop_released(&mut self) {
        self.syncing.retain(|pinned| !pinned.is_released());
        while self.waiting.pop_front_if(|(pinned, _)| pinned.is_released()).is_some() {}
    }

    /// About how many logs need the journal.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.syncing.len()
    }

    pub(super) fn oldest_sequence(&self) -> Option<u64> {
        let waiting = self.waiting.front().map(|(pinned, _)| pinned);
        self.syncing.first().or(waiting).map(|pinned| pinned.sequence)
    }

    /// The next log that should sync its segment. Syncs delay frames, so they run one at a time
    /// until they fall behind.
    pub(super) fn next(&mut self, consumed_bytes: u64, capacity: u64, is_idle: bool) -> Option<O> {
        let (oldest, _) = self.waiting.front()?;
        let logs = self.len() as u64;
        let target = (logs * BYTES_PER_SYNC).max(LAG_BYTES_MIN).min(capacity / 2).max(1);
        let allowed = match (consumed_bytes - oldest.consumed_bytes).checked_sub(target) {
            Some(excess) => (1 + SYNCS_MAX * excess / target).min(SYNCS_MAX),
            None => u64::from(is_idle || self.ticks - oldest.tick >= AGE_TICKS_MAX),
        };
        let is_due = (self.syncing.len() as u64) < self.forced_syncs.unwrap_or(allowed);
        let (pinned, owner) = self.waiting.pop_front_if(|_| is_due)?;
        self.syncing.push(pinned);
        Some(owner)
    }

    /// Makes all logs sync as soon as possible, or none, until the next tick.
    pub(super) fn force(&mut self, may_sync: bool) {
        self.forced_syncs = Some(if may_sync { SYNCS_MAX } else { 0 });
    }

    pub(super) fn tick(&mut self) {
        (self.ticks, self.forced_syncs) = (self.ticks + 1, None);
        self.waiting.retain(|(pinned, _)| !pinned.is_released());
    }
}
