//! One share of the budget: a counter of bytes with a fair queue.
//!
//! Only waiting takes the lock. The queue divides the share's throughput equally by bytes, so a
//! small charge overtakes large ones, but only a bounded number of times.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// The virtual time at which a waiter is due, and its arrival number.
type Position = (u64, u64);

#[derive(Debug, Default)]
struct Queue {
    waiters: BTreeMap<Position, (usize, oneshot::Sender<Charge>)>,
    /// The bytes that a task would have got if it had always waited.
    virtual_time: u64,
}

#[derive(Debug)]
#[repr(align(128))]
pub(super) struct Share {
    used: AtomicUsize,
    waiting: AtomicUsize,
    waits: AtomicU64,
    /// Charges must fit into this.
    size: usize,
    /// No charge is admitted once this much is in use. At most `size`.
    threshold: usize,
    queue: Mutex<Queue>,
}

impl Share {
    pub(super) fn new(size: usize, threshold: usize) -> Self {
        let (used, waiting, waits, queue) = Default::default();
        Self { used, waiting, waits, size, threshold, queue }
    }

    pub(super) fn limit(&self) -> usize {
        self.threshold
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.load(SeqCst)
    }

    /// How many charges have had to wait.
    pub(super) fn waits(&self) -> u64 {
        self.waits.load(Relaxed)
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.waiting() > 0 || self.size > 0 && self.used() > self.size
    }

    fn admits(&self, used: usize, bytes: usize) -> bool {
        used == 0 || used < self.threshold && used.saturating_add(bytes) <= self.size
    }

    /// Whether [`Self::try_add`] would succeed. Writes nothing.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.waiting() == 0 && self.admits(self.used(), bytes)
    }

    pub(super) fn try_add(&self, bytes: usize) -> bool {
        self.waiting() == 0 && self.add_if_room(bytes)
    }

    fn add_if_room(&self, bytes: usize) -> bool {
        let add = |used| self.admits(used, bytes).then(|| used + bytes);
        self.used.fetch_update(SeqCst, SeqCst, add).is_ok()
    }

    pub(super) fn add(&self, bytes: usize) {
        self.used.fetch_add(bytes, SeqCst);
    }

    pub(super) fn release(self: &Arc<Self>, bytes: usize) {
        self.used.fetch_sub(bytes, SeqCst);
        if self.waiting() > 0 {
            self.grant();
        }
    }

    fn guard(self: &Arc<Self>, bytes: usize) -> Charge {
        Charge { share: Arc::clone(self), bytes }
    }

    pub(super) fn try_charge(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        self.try_add(bytes).then(|| self.guard(bytes))
    }

    pub(super) fn force(self: &Arc<Self>, bytes: usize) -> Charge {
        self.add(bytes);
        self.guard(bytes)
    }

    pub(super) async fn wait_for(self: &Arc<Self>, bytes: usize) -> Charge {
        let (sender, granted) = oneshot::channel();
        let position = {
            let mut queue = self.lock();
            let position = (queue.virtual_time + bytes as u64, self.waits.fetch_add(1, Relaxed));
            queue.waiters.insert(position, (bytes, sender));
            self.waiting.store(queue.waiters.len(), SeqCst);
            position
        };
        let _waiter = Waiter { share: self, position };
        // A release before `waiting` was stored has not looked at the queue.
        self.grant();
        granted.await.expect("only a grant or the waiter itself removes the sender")
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves the front of the queue while there is room.
    fn grant(self: &Arc<Self>) {
        let mut granted = Vec::new();
        let mut queue = self.lock();
        while let Some(first) = queue.waiters.first_entry()
            && self.add_if_room(first.get().0)
        {
            let (bytes, sender) = first.remove();
            queue.virtual_time += bytes.div_ceil(queue.waiters.len() + 1) as u64;
            granted.push((sender, self.guard(bytes)));
        }
        self.waiting.store(queue.waiters.len(), SeqCst);
        // The charge of a cancelled waiter is released here, which takes the lock.
        drop(queue);
        granted.into_iter().for_each(|(sender, charge)| drop(sender.send(charge)));
    }
}

/// Leaves the queue when a wait is cancelled.
struct Waiter<'a> {
    share: &'a Arc<Share>,
    position: Position,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let removed = self.share.lock().waiters.remove(&self.position);
        if removed.is_some() {
            self.share.grant();
        }
    }
}

/// Bytes of the budget, held until the charge is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct Charge {
    share: Arc<Share>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, even above the limit.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.share.add(bytes - before);
        } else if bytes < before {
            self.share.release(before - bytes);
        }
    }

    /// Makes the caller responsible for releasing the bytes.
    pub(super) fn forget(mut self) {
        self.bytes = 0;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}
