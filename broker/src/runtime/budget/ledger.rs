//! The counters of the budget, and the charges that wait for room. Only waiting takes a lock.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::oneshot;

use super::kinds::{Kind, MemoryPool};
use super::queue::{FairQueue, Owner, Ticket};
use crate::runtime::clock::monotonic;

type Queue = FairQueue<(Instant, oneshot::Sender<Charge>)>;

#[derive(Debug, Default)]
#[repr(align(128))]
struct KindState {
    used: AtomicUsize,
    waiting: AtomicUsize,
    waits: AtomicU64,
    /// Charges must fit into this.
    ceiling: usize,
    /// No charge is admitted once this much is in use. At most `ceiling`.
    threshold: usize,
    queue: Mutex<Queue>,
}

#[derive(Debug)]
#[repr(align(128))]
struct PoolState {
    used: AtomicUsize,
    floor: usize,
}

impl PoolState {
    fn borrowed(&self) -> usize {
        self.used.load(SeqCst).saturating_sub(self.floor)
    }
}

/// The next charge that an owner waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiting {
    pub(crate) owner: Owner,
    pub(crate) bytes: usize,
    pub(crate) since: Instant,
}

#[derive(Debug)]
pub(super) struct Ledger {
    kinds: [KindState; Kind::ALL.len()],
    pools: [PoolState; MemoryPool::FLOORS.len()],
    shared_bytes: usize,
    /// The waiters of all kinds.
    waiting: AtomicUsize,
}

impl Ledger {
    /// `threshold` can lower the limit of a kind.
    pub(super) fn new(bytes: usize, threshold: impl Fn(Kind) -> usize) -> Self {
        let part = |percent| bytes / 100 * percent;
        let kinds = Kind::ALL.map(|(kind, .., percent)| KindState {
            ceiling: part(percent),
            threshold: threshold(kind).min(part(percent)),
            ..KindState::default()
        });
        let pools = MemoryPool::FLOORS
            .map(|percent| PoolState { used: AtomicUsize::new(0), floor: part(percent) });
        let shared_bytes = part(MemoryPool::SHARED_PERCENT);
        Self { kinds, pools, shared_bytes, waiting: AtomicUsize::new(0) }
    }

    fn of(&self, kind: Kind) -> &KindState {
        &self.kinds[kind as usize]
    }

    fn pool_of(&self, kind: Kind) -> &PoolState {
        &self.pools[kind.pool() as usize]
    }

    pub(super) fn limit(&self, kind: Kind) -> usize {
        self.of(kind).threshold
    }

    pub(super) fn used(&self, kind: Kind) -> usize {
        self.of(kind).used.load(SeqCst)
    }

    pub(super) fn total_used(&self) -> usize {
        self.pools.iter().map(|pool| pool.used.load(SeqCst)).sum()
    }

    pub(super) fn waiting(&self, kind: Kind) -> usize {
        self.of(kind).waiting.load(SeqCst)
    }

    /// How many charges have had to wait.
    pub(super) fn waits(&self, kind: Kind) -> u64 {
        self.of(kind).waits.load(Relaxed)
    }

    /// The floor of a kind's pool, plus the shared bytes that no other pool has borrowed.
    fn pool_capacity(&self, kind: Kind) -> usize {
        let own = self.pool_of(kind);
        let others = self.pools.iter().filter(|pool| !std::ptr::eq(*pool, own));
        own.floor + self.shared_bytes.saturating_sub(others.map(PoolState::borrowed).sum())
    }

    /// The limit of a kind, or less while other pools borrow.
    pub(super) fn capacity(&self, kind: Kind) -> usize {
        let limit = self.limit(kind);
        if limit <= self.pool_of(kind).floor { limit } else { limit.min(self.pool_capacity(kind)) }
    }

    fn is_within_limit(&self, kind: Kind, used: usize, bytes: usize) -> bool {
        used < self.of(kind).threshold && used.saturating_add(bytes) <= self.of(kind).ceiling
    }

    /// A kind that holds nothing admits any one charge, so no kind depends on another for progress.
    fn admits(&self, kind: Kind, used: usize, bytes: usize) -> bool {
        let pool = self.pool_of(kind);
        let fits_pool = || {
            let after = pool.used.load(SeqCst).saturating_add(bytes);
            after <= pool.floor || after <= self.pool_capacity(kind)
        };
        used == 0 || self.is_within_limit(kind, used, bytes) && fits_pool()
    }

    /// Whether [`Self::try_add`] would succeed. Writes nothing.
    pub(super) fn has_room(&self, kind: Kind, bytes: usize) -> bool {
        self.waiting(kind) == 0 && self.admits(kind, self.used(kind), bytes)
    }

    pub(super) fn try_add(&self, kind: Kind, bytes: usize) -> bool {
        self.waiting(kind) == 0 && self.add_if_room(kind, bytes)
    }

    fn add_if_room(&self, kind: Kind, bytes: usize) -> bool {
        let add = |used| self.admits(kind, used, bytes).then(|| used + bytes);
        let is_added = self.of(kind).used.fetch_update(SeqCst, SeqCst, add).is_ok();
        if is_added {
            self.pool_of(kind).used.fetch_add(bytes, SeqCst);
        }
        is_added
    }

    pub(super) fn add(&self, kind: Kind, bytes: usize) {
        self.of(kind).used.fetch_add(bytes, SeqCst);
        self.pool_of(kind).used.fetch_add(bytes, SeqCst);
    }

    pub(super) fn release(self: &Arc<Self>, kind: Kind, bytes: usize) {
        let pool = self.pool_of(kind);
        self.of(kind).used.fetch_sub(bytes, SeqCst);
        let had_borrowed = pool.used.fetch_sub(bytes, SeqCst) > pool.floor;
        if self.waiting.load(SeqCst) > 0 {
            // The later kinds complete work that is already admitted, so they are served first.
            for (other, _, other_pool, _) in Kind::ALL.into_iter().rev() {
                if (had_borrowed || other_pool == kind.pool()) && self.waiting(other) > 0 {
                    self.grant(other);
                }
            }
        }
    }

    /// The kinds whose bytes would help a waiter if they were released, as a bit for each kind.
    pub(super) fn needed(&self) -> u32 {
        let mut needed = 0;
        for (kind, _, pool, _) in Kind::ALL.into_iter().filter(|it| self.waiting(it.0) > 0) {
            needed |= 1 << kind as u32;
            let (used, waiters) = (self.used(kind), self.waiters(kind));
            if waiters.iter().any(|it| self.is_within_limit(kind, used, it.bytes)) {
                let helps =
                    |other: Kind| other.pool() == pool || self.pool_of(other).borrowed() > 0;
                let helping = Kind::ALL.into_iter().map(|it| it.0).filter(|other| helps(*other));
                needed |= helping.fold(0, |bits, other| bits | 1 << other as u32);
            }
        }
        needed
    }

    pub(super) fn waiters(&self, kind: Kind) -> Vec<Waiting> {
        let queue = self.lock(kind);
        queue.fronts().map(|(owner, bytes, it)| Waiting { owner, bytes, since: it.0 }).collect()
    }

    pub(super) fn set_sated(self: &Arc<Self>, kind: Kind, owners: BTreeSet<Owner>) {
        let before = std::mem::replace(&mut self.lock(kind).sated, owners.clone());
        if before != owners {
            self.grant(kind);
        }
    }

    fn guard(self: &Arc<Self>, kind: Kind, bytes: usize) -> Charge {
        Charge { ledger: Arc::clone(self), kind, bytes }
    }

    pub(super) fn try_charge(self: &Arc<Self>, kind: Kind, bytes: usize) -> Option<Charge> {
        self.try_add(kind, bytes).then(|| self.guard(kind, bytes))
    }

    pub(super) fn force(self: &Arc<Self>, kind: Kind, bytes: usize) -> Charge {
        self.add(kind, bytes);
        self.guard(kind, bytes)
    }

    pub(super) async fn wait_for(
        self: &Arc<Self>,
        kind: Kind,
        bytes: usize,
        owner: Owner,
    ) -> Charge {
        let (sender, granted) = oneshot::channel();
        self.of(kind).waits.fetch_add(1, Relaxed);
        self.of(kind).waiting.fetch_add(1, SeqCst);
        self.waiting.fetch_add(1, SeqCst);
        let ticket = self.lock(kind).push(owner, bytes, (monotonic(), sender));
        let _waiter = Waiter { ledger: self, kind, ticket };
        // A release before the push has not seen this waiter.
        self.grant(kind);
        granted.await.expect("only a grant or the waiter itself removes the sender")
    }

    fn lock(&self, kind: Kind) -> MutexGuard<'_, Queue> {
        self.of(kind).queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end_wait(&self, kind: Kind) {
        self.of(kind).waiting.fetch_sub(1, SeqCst);
        self.waiting.fetch_sub(1, SeqCst);
    }

    /// Serves the front of the queue while there is room.
    fn grant(self: &Arc<Self>, kind: Kind) {
        let mut granted = Vec::new();
        let mut queue = self.lock(kind);
        let fits = |bytes, is_sated: bool| {
            // A sated owner leaves a quarter, so that another owner's request finds room at once.
            let leaves_room = || {
                let used = self.used(kind);
                used == 0 || used + bytes <= self.capacity(kind) / 4 * 3
            };
            (!is_sated || leaves_room()) && self.add_if_room(kind, bytes)
        };
        while let Some((bytes, (_, sender))) = queue.pop_if(fits) {
            self.end_wait(kind);
            granted.push((sender, self.guard(kind, bytes)));
        }
        // The charge of a cancelled waiter is released here, which takes the lock.
        drop(queue);
        granted.into_iter().for_each(|(sender, charge)| drop(sender.send(charge)));
    }
}

/// Leaves the queue when a wait is cancelled.
struct Waiter<'a> {
    ledger: &'a Arc<Ledger>,
    kind: Kind,
    ticket: Ticket,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let removed = self.ledger.lock(self.kind).remove(self.ticket);
        if removed.is_some() {
            self.ledger.end_wait(self.kind);
            self.ledger.grant(self.kind);
        }
    }
}

/// Bytes of the budget, held until the charge is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct Charge {
    ledger: Arc<Ledger>,
    kind: Kind,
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
            self.ledger.add(self.kind, bytes - before);
        } else if bytes < before {
            self.ledger.release(self.kind, before - bytes);
        }
    }

    /// Changes the size unless the growth does not fit. Returns whether it did.
    pub(super) fn try_grow(&mut self, bytes: usize) -> bool {
        if bytes > self.bytes && self.ledger.try_add(self.kind, bytes - self.bytes) {
            self.bytes = bytes;
        }
        self.bytes >= bytes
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
