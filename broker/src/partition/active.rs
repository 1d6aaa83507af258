//! Tracks the partitions that need periodic work, so that an idle partition costs almost nothing.
//!
//! A partition is active from a change until it has been at rest for a few ticks. Idle partitions
//! are visited in rotation, for slow work such as producer expiry and the removal of deleted files.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use super::{Partition, Partitions};

/// A log empties its write buffer within this many ticks of an append.
const TICKS_UNTIL_IDLE: u8 = 3;
/// The rotation visits at least this many partitions in each tick,
const ROTATION_MIN: usize = 128;
/// and all of them in this many ticks.
const ROTATION_TICKS: usize = 60;

/// Partitions by slot. A strong reference would keep a partition from being closed.
#[derive(Debug, Default)]
pub(super) struct Active {
    slots: RefCell<BTreeSet<u32>>,
    /// The logs that a restart after a crash would have to scan.
    unscanned: RefCell<BTreeSet<u32>>,
    /// See [`Partitions::take_changed`]; `None` on a broker that makes no backups.
    changed: RefCell<Option<BTreeSet<u32>>>,
    rotation: Cell<usize>,
}

impl Partition {
    fn is_at_rest(&self) -> bool {
        let replica = self.replica.borrow();
        let log = replica.log();
        let awaits_flush = log.config().flush_ms.is_some() && log.flushed() < log.staged();
        replica.is_offline()
            || log.is_idle()
                && !awaits_flush
                && !log.needs_tick()
                && !replica.is_waited_for()
                && replica.is_isr_at_rest()
                && self.noted.get() == Some(log.positions())
    }
}

impl Partitions {
    /// Makes the next ticks visit a partition.
    pub(crate) fn activate(&self, partition: &Partition) {
        if partition.active_ticks.replace(TICKS_UNTIL_IDLE) == 0 {
            self.active.slots.borrow_mut().insert(partition.slot);
            if let Some(changed) = &mut *self.active.changed.borrow_mut() {
                changed.insert(partition.slot);
            }
        }
    }

    /// The partitions that have been active since the last call. The first call returns all.
    pub(crate) fn take_changed(&self) -> Vec<Rc<Partition>> {
        match self.active.changed.replace(Some(self.active.slots.borrow().clone())) {
            Some(changed) => self.resolve(&RefCell::new(changed), |_| true),
            None => self.all(),
        }
    }

    /// The active partitions. They include all on which a request or an ISR change waits.
    pub(crate) fn active(&self) -> Vec<Rc<Partition>> {
        self.resolve(&self.active.slots, |it| it.active_ticks.get() > 0)
    }

    /// Calls `tick` for the active partitions, and for the idle ones whose turn it is.
    pub(crate) fn tick(&self, mut tick: impl FnMut(&Rc<Partition>)) {
        let mut due = self.active();
        let slots = self.slots.borrow();
        let count = slots.len().div_ceil(ROTATION_TICKS).max(ROTATION_MIN).min(slots.len());
        let first = self.active.rotation.get();
        self.active.rotation.set((first + count) % slots.len().max(1));
        let in_turn = (first..first + count).filter_map(|at| slots[at % slots.len()].as_ref());
        due.extend(in_turn.filter(|it| it.active_ticks.get() == 0).cloned());
        drop(slots);
        for partition in due {
            partition.active_ticks.update(|ticks| ticks.saturating_sub(1));
            tick(&partition);
            if !partition.is_at_rest() {
                self.activate(&partition);
            }
        }
    }

    /// Adds the active partitions to those that [`Self::unscanned`] visits. Returns their number.
    pub(crate) fn track_unscanned(&self) -> usize {
        let mut unscanned = self.active.unscanned.borrow_mut();
        unscanned.extend(self.active.slots.borrow().iter());
        unscanned.len()
    }

    /// The tracked partitions that have records above their recovery point.
    pub(crate) fn unscanned(&self) -> Vec<Rc<Partition>> {
        self.resolve(&self.active.unscanned, |it| it.replica.borrow().log().unscanned_bytes() > 0)
    }

    /// Drops the slots that `keep` rejects, and returns the partitions of the others.
    fn resolve(
        &self,
        set: &RefCell<BTreeSet<u32>>,
        keep: impl Fn(&Partition) -> bool,
    ) -> Vec<Rc<Partition>> {
        let (slots, mut kept) = (self.slots.borrow(), Vec::new());
        set.borrow_mut().retain(|slot| {
            let partition = slots[*slot as usize].as_ref().filter(|it| keep(it));
            kept.extend(partition.cloned());
            partition.is_some()
        });
        kept
    }
}
