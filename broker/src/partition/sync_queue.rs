//! The logs of one core that wait to sync their segments on a device with known limits.
//!
//! Only a few milliseconds of syncs are at the device. The journal's writes therefore stay quick,
//! and each waiting log gathers appends, which its sync then writes once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};

use protocol_compat::ids::DirectoryId;

use super::Partition;
use crate::runtime::device::Admitted;

/// A smaller sync delays nobody, and does not wait.
const QUEUED_BYTES_MIN: usize = 8 << 10;

/// What the queue knows of one partition.
#[derive(Default)]
pub(super) struct Entry {
    is_waiting: Cell<bool>,
    in_flight: Cell<Option<Admitted>>,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").field("is_waiting", &self.is_waiting).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Weak<Partition>>,
    in_flight: usize,
}

#[derive(Debug, Default)]
pub(super) struct SyncQueue(RefCell<BTreeMap<DirectoryId, Queue>>);

impl SyncQueue {
    /// Whether a log must not start a sync of so many bytes yet. It `has_turn` after [`Self::pop`].
    #[inline]
    pub(super) fn holds(&self, partition: &Rc<Partition>, bytes: usize, has_turn: bool) -> bool {
        let must_queue = bytes >= QUEUED_BYTES_MIN && !has_turn;
        if must_queue {
            self.push(partition);
        }
        must_queue
    }

    fn push(&self, partition: &Rc<Partition>) {
        if !partition.queued_sync.is_waiting.replace(true) {
            let mut queues = self.0.borrow_mut();
            queues
                .entry(partition.directory)
                .or_default()
                .waiting
                .push_back(Rc::downgrade(partition));
        }
    }

    /// The next partition that may sync. A core can always have one sync in flight, so only its own
    /// completions need to wake it.
    #[inline]
    pub(super) fn pop(&self) -> Option<Rc<Partition>> {
        self.0.borrow_mut().values_mut().find_map(|queue| {
            while queue.waiting.pop_front_if(|it| it.strong_count() == 0).is_some() {}
            let partition = queue.waiting.front()?.upgrade()?;
            let has_room = queue.in_flight == 0 || partition.space.device.has_room_for_sync();
            queue.waiting.pop_front_if(|_| has_room)?;
            partition.queued_sync.is_waiting.set(false);
            Some(partition)
        })
    }

    pub(super) fn started(&self, partition: &Partition, bytes: usize) {
        if bytes < QUEUED_BYTES_MIN {
            return;
        }
        self.0.borrow_mut().entry(partition.directory).or_default().in_flight += 1;
        partition.queued_sync.in_flight.set(Some(partition.space.device.start_sync(bytes as u64)));
    }

    /// Call at the end of any sync, also of a failed one.
    pub(super) fn ended(&self, partition: &Partition) {
        if let Some(sync) = partition.queued_sync.in_flight.take() {
            partition.space.device.end_sync(sync);
            self.0.borrow_mut().entry(partition.directory).and_modify(|it| it.in_flight -= 1);
        }
    }
}
